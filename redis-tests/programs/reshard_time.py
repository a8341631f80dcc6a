#!/usr/bin/env python3
"""Measures how long `redis-cli --cluster reshard` takes, which moves slots key by key.

    redis-tests/programs/reshard_time.py [--slots N] [--keys N] [--replicas N] PROGRAM ...

Each program runs a cluster of three primaries. The programs take turns, and move a fifth of the
slots in each turn. Needs redis-cli.
"""

import argparse
import subprocess
import time

from client import Connection, Refused
from cluster_processes import WAIT_S, Cluster, ask, wait

TURNS = 5
TIMEOUT_MS = 5000
OPTIONS = {"save": "", "appendonly": "no"}


def fill(port, keys):
    """Writes the share of `keys` keys that belongs to one primary."""
    connection = Connection(port, WAIT_S)
    for number in range(keys):
        try:
            connection.ask("SET", f"key:{number}", "x" * 100)
        except Refused:
            continue
    connection.close()


def count_keys(cluster):
    return sum(int(ask(port, "DBSIZE", timeout_s=WAIT_S)) for port in cluster.ports[:2])


def reshard(cluster, slots):
    """Moves slots from the first primary to the second. Returns the seconds."""
    source, target = (ask(port, "CLUSTER", "MYID", timeout_s=WAIT_S) for port in cluster.ports[:2])
    wait(lambda: cluster_cli(cluster, "check"), "all nodes agree")
    keys, began = count_keys(cluster), time.monotonic()
    is_done = cluster_cli(cluster, "reshard", "--cluster-from", source, "--cluster-to", target,
                          "--cluster-slots", str(slots), "--cluster-yes")
    seconds = time.monotonic() - began
    if not is_done or count_keys(cluster) != keys:
        raise SystemExit(f"{cluster.program}: the reshard has failed, or has lost keys")
    return seconds


def cluster_cli(cluster, command, *options):
    """Returns whether the command has succeeded."""
    words = ["redis-cli", "--cluster", command, f"127.0.0.1:{cluster.ports[0]}", *options]
    return subprocess.run(words, stdout=subprocess.DEVNULL).returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--slots", type=int, default=5000)
    parser.add_argument("--keys", type=int, default=100_000, help="in all slots together")
    parser.add_argument("--replicas", type=int, default=1, help="of each primary")
    parser.add_argument("programs", nargs="+")
    options = parser.parse_args()
    seconds = {}
    try:
        for program in options.programs:
            cluster = Cluster(program, TIMEOUT_MS, OPTIONS, options.replicas)
            seconds[cluster] = 0
            fill(cluster.ports[0], options.keys)
        for _ in range(TURNS):
            for cluster in seconds:
                seconds[cluster] += reshard(cluster, options.slots // TURNS)
        for cluster, total in seconds.items():
            print(f"{cluster.program}: {total:.1f} s")
    finally:
        for cluster in seconds:
            cluster.stop()


if __name__ == "__main__":
    main()
