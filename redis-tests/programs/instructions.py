#!/usr/bin/env python3
"""Counts the CPU instructions that a server spends on one SET and one GET, with callgrind.

    instructions.py SERVER...

The count is much more repeatable than a time, so it can show whether a change has made the request
path 1% slower. It includes the server's periodic work, however, which grows with the duration of a
run, so use an idle machine. Each SERVER is the path of a release binary. Needs valgrind.
"""

import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

VALUE = b"x" * 64
START_SECONDS = 120

# The name of a case, the requests in one pipeline, the number of requests, and cluster mode.
CASES = [
    ("pipelines of 16", 16, 64_000, False),
    ("single requests", 1, 8_000, False),
    ("cluster mode", 16, 64_000, True),
]


def encode(*arguments):
    parts = (b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in arguments)
    return b"*%d\r\n" % len(arguments) + b"".join(parts)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def connect(port, is_cluster):
    """Returns a connection, as a file, as soon as the server accepts writes."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        try:
            client = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
        except ConnectionRefusedError:
            time.sleep(0.2)
            continue

        if is_cluster:
            client.write(encode(b"CLUSTER", b"ADDSLOTSRANGE", b"0", b"16383"))
            client.flush()
            client.readline()
        client.write(encode(b"SET", b"ready", b"1"))
        client.flush()
        if client.readline() == b"+OK\r\n":
            return client
        client.close()
        time.sleep(0.2)
    sys.exit("the server does not accept writes")


def send_load(client, command, pipeline, requests):
    expected = b"+OK\r\n" if command == b"SET" else b"$%d\r\n%s\r\n" % (len(VALUE), VALUE)
    values = [VALUE] if command == b"SET" else []
    for first in range(0, requests, pipeline):
        for key in range(first, first + pipeline):
            client.write(encode(command, b"key:%08d" % key, *values))
        client.flush()
        if client.read(len(expected) * pipeline) != expected * pipeline:
            sys.exit(f"a wrong reply to {command.decode()}")


def measure(binary, pipeline, requests, is_cluster):
    """Returns the instructions per SET and per GET."""
    with tempfile.TemporaryDirectory() as directory:
        port = free_port()
        command = ["valgrind", "-q", "--tool=callgrind", "--callgrind-out-file=counts"]
        command += [Path(binary).resolve(), "--port", str(port), "--save", "", "--hz", "1"]
        if is_cluster:
            command += ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
        server = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL)

        def control(option):
            subprocess.run(["callgrind_control", option, str(server.pid)],
                           check=True, capture_output=True)

        try:
            client = connect(port, is_cluster)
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
            server.wait()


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
