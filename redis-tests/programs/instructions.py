#!/usr/bin/env python3
"""Counts the CPU instructions that a server spends on one SET and one GET, with callgrind.

    instructions.py SERVER...

The count is much more repeatable than a time, so it can show whether a change has made the request
path 1% slower. It includes the server's periodic work, however, which grows with the duration of a
run, so use an idle machine. Each SERVER is the path of a release binary. Needs valgrind.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "lib"))

from servers import ChildProcess, free_port, server_options, wait_until

VALUE = b"x" * 64
START_SECONDS = 120

# The name of a case, the requests in one pipeline, the number of requests, and cluster mode.
CASES = [
    ("pipelines of 16", 16, 64_000, False),
    ("single requests", 1, 8_000, False),
    ("cluster mode", 16, 64_000, True),
]


def connect(server, port, is_cluster):
    """Returns a connection as soon as the server accepts writes."""
    client = server.connect_when_ready(port, ["PING"], START_SECONDS)
    if is_cluster:
        client.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: client.call("SET", "ready", 1), "the first write", START_SECONDS)
    return client


def send_load(client, command, pipeline, requests):
    expected = b"OK" if command == b"SET" else VALUE
    values = [VALUE] if command == b"SET" else []
    for first in range(0, requests, pipeline):
        batch = [(command, b"key:%08d" % key, *values) for key in range(first, first + pipeline)]
        if client.pipeline(batch) != [expected] * pipeline:
            sys.exit(f"a wrong reply to {command.decode()}")


def measure(binary, pipeline, requests, is_cluster):
    """Returns the instructions per SET and per GET."""
    with tempfile.TemporaryDirectory() as directory:
        port = free_port()
        command = ["valgrind", "-q", "--tool=callgrind", "--callgrind-out-file=counts"]
        command += [Path(binary).resolve(), *server_options(port), "--hz", "1"]
        if is_cluster:
            command += ["--cluster-enabled", "yes", "--cluster-port", free_port()]
        server = ChildProcess(command, directory, Path(directory, "log"))

        def control(option):
            subprocess.run(["callgrind_control", option, str(server.process.pid)],
                           check=True, capture_output=True)

        try:
            client = connect(server, port, is_cluster)
            # The first pass creates the keys, so that the growth of the table is not counted.
            send_load(client, b"SET", pipeline, requests)

            counts = []
            for dump, name in enumerate([b"SET", b"GET"], start=1):
                control("--zero")
                send_load(client, name, pipeline, requests)
                control("--dump")
                text = Path(directory, f"counts.{dump}").read_text(errors="replace")
                counts.append(int(re.search(r"^(?:summary|totals): (\d+)", text, re.M)[1]))
            return [count // requests for count in counts]
        finally:
            server.kill()


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)

    for binary in sys.argv[1:]:
        print(binary)
        for name, *case in CASES:
            per_set, per_get = measure(binary, *case)
            print(f"  {name:<16} SET {per_set:>6}   GET {per_get:>6}", flush=True)


if __name__ == "__main__":
    main()
