#!/usr/bin/env python3
"""Runs a full node in a container of 128 MB, with 1000 clients that never read.

    redis-tests/programs/unread_replies.py [--seconds N] PROGRAM [LOAD ...]

The node has `maxmemory 80%`. Each load runs over TCP and over a Unix socket, for a cache and for a
node without eviction. Meanwhile another client must get its replies.

Version 1 of control groups counts TCP buffers apart from the limit. The test adds them, as version 2
does. The test needs root. The exit code is 1 if the node ends or exceeds the container.
"""

import argparse
import itertools
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time

from client import Connection, Refused, encode
from full_container import MB, Container, free_ports, is_closed

MEMORY_MB = 128
CLIENTS = 1000
LOADS = {
    "large": encode(["GET", "large"]) * 20,
    "medium": encode(["GET", "medium"]) * 100,
    "small": encode(["GET", "small"]) * 500,
    "quit": encode(["GET", "large"]) + encode(["QUIT"]),
    "subscribe": encode(["SUBSCRIBE", "news"]),
}


class Peak(threading.Thread):
    """Samples the memory of a container."""

    def __init__(self, container):
        super().__init__(daemon=True)
        self.container, self.bytes, self.ended = container, 0, threading.Event()
        if container.is_v1:
            # TCP buffers are counted only if they have a limit.
            (container.path / "memory.kmem.tcp.limit_in_bytes").write_text(str(1024 * MB))

    def run(self):
        while not self.ended.wait(0.005):
            tcp = self.container.path / "memory.kmem.tcp.usage_in_bytes"
            tcp_bytes = int(tcp.read_text()) if self.container.is_v1 else 0
            self.bytes = max(self.bytes, self.container.held() + tcp_bytes)


def connect(port):
    for _ in range(500):
        try:
            return Connection(port, 60)
        except OSError:
            time.sleep(0.02)
    raise OSError("the node does not start")


def fill(connection):
    """Writes until the node is full."""
    for name, size in ("large", 500_000), ("medium", 10_000), ("small", 100):
        connection.ask("SET", name, "x" * size)
    try:
        for n in range(MEMORY_MB * 100):
            connection.ask("SET", str(n), "x" * 10_000, "EX", "3600")
    except Refused:
        pass


def attack(connection, family, address, load, seconds):
    """Returns the number of connections. A closed client connects again once."""
    clients, until = [], time.monotonic() + seconds
    while time.monotonic() < until:
        live = [client for client in clients if not is_closed(client)]
        for _ in range(min(CLIENTS - len(live), 2 * CLIENTS - len(clients))):
            client = socket.socket(family)
            client.connect(address)
            client.setblocking(False)
            clients.append(client)
            live.append(client)
        for client in live:
            try:
                client.send(LOADS[load])
            except OSError:
                pass
        for _ in range(100 if load == "subscribe" else 0):
            connection.ask("PUBLISH", "news", "x" * 400)
        assert len(connection.ask("GET", "medium")) == 10_000
    return len(clients)


def survives(options, load, family, policy):
    container = Container(MEMORY_MB)
    peak = Peak(container)
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/socket"
        node = subprocess.Popen(
            [options.program, "--port", str(port), "--unixsocket", path, "--save", "",
             "--dir", directory, "--maxmemory", "80%", "--maxmemory-policy", policy,
             "--tcp-backlog", "4096"], stdout=subprocess.DEVNULL, preexec_fn=container.enter)
        peak.start()
        try:
            connection = connect(port)
            fill(connection)
            address = path if family == socket.AF_UNIX else ("127.0.0.1", port)
            count = attack(connection, family, address, load, options.seconds)
            outcome, is_up = f"{count} connections, {connection.ask('DBSIZE')} keys left", True
        except OSError as error:
            outcome, is_up = f"{error!r}, killed {container.kills()} times", False
        finally:
            peak.ended.set()
            peak.join()
            node.kill()
            node.wait()
            container.remove()
    is_ok = is_up and peak.bytes < MEMORY_MB * MB
    print("ok    " if is_ok else "FAILED", load, family.name, policy,
          f"peak {peak.bytes // MB} MB, {outcome}", flush=True)
    return is_ok


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=5, help="duration of each load")
    parser.add_argument("program")
    parser.add_argument("loads", nargs="*", default=list(LOADS), help=", ".join(LOADS))
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (5 * CLIENTS, 5 * CLIENTS))
    cases = itertools.product(
        options.loads, (socket.AF_INET, socket.AF_UNIX), ("volatile-lru", "noeviction"))
    sys.exit(0 if all([survives(options, *case) for case in cases]) else 1)


if __name__ == "__main__":
    main()
