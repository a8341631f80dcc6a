#!/usr/bin/env python3
"""Compares text search with tantivy and SQLite, and KNN with and without a filter.

All times are CPU times, and the cheapest round counts. The time of redis-rust includes parsing
the requests and writing the replies, in pipelines. The libraries run in this process on one thread,
and their time includes the call from Python. A ratio below 1 means that redis-rust needs less.

The part `text` needs `pip install -r benches/search/requirements.txt`.
"""

import argparse
import gc
import importlib
import os
import sys

PARTS = ["text", "knn"]


def parse_options():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=os.path.abspath, help="a release build of redis-rust")
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--documents", type=int, default=100_000, help="for text (%(default)s)")
    parser.add_argument("--text-file", help="one text per line, instead of generated texts")
    parser.add_argument("--vectors", type=int, default=100_000, help="for knn (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of each measurement (%(default)s)")
    parser.add_argument("--port", type=int, help="for the server, instead of any free port")
    return parser.parse_args()


def main():
    options = parse_options()
    sys.dont_write_bytecode = True
    # A garbage collection would count toward the time of a library.
    gc.disable()

    for part in [options.only] if options.only else PARTS:
        importlib.import_module(part).run(options)


if __name__ == "__main__":
    main()
