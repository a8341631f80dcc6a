#!/usr/bin/env python3
"""Measures how fast one shard delivers the change feed, and how long other clients wait meanwhile.

A reader must get 200,000 records with values of 100 bytes per second, and no PING may take over
20 ms during a snapshot or while the reader catches up from disk. The reader counts the records of
ordinary replies without parsing them, because Python could not keep up. Use a release build and an
idle machine.
"""

import multiprocessing
import socket
import sys
import time

from deployment import HOST, Lab, arguments
from servers import encode
from write_cost import Writers

RECORDS_PER_SECOND_MIN = 200_000
PING_MS_MAX = 20
STALL_SECONDS = 60
PONG = b"+PONG\r\n"


def ping_until(stop, port, slowest_ms):
    connection = socket.create_connection((HOST, port))
    while not stop.wait(0.001):
        started = time.monotonic()
        connection.sendall(encode([b"PING"]))
        assert connection.recv(len(PONG), socket.MSG_WAITALL) == PONG
        slowest_ms.value = max(slowest_ms.value, (time.monotonic() - started) * 1000)


def read_commands(port, cursor, count):
    """Reads the feed until it has delivered `count` SETs."""
    connection = socket.create_connection((HOST, port), STALL_SECONDS)
    progressed = time.monotonic()
    while count > 0:
        # The PONG marks the end of the reply.
        connection.sendall(encode([b"CHANGES", b"READ", cursor, b"BLOCK", b"1000"]) + encode([b"PING"]))
        reply = bytearray()
        while not reply.endswith(PONG):
            received = connection.recv(1 << 20)
            assert received, "the server has closed the connection"
            reply += received

        assert reply.startswith(b"*3\r\n"), reply[:200]
        cursor = bytes(reply.split(b"\r\n", 3)[2])
        if commands := reply.count(b"\r\nSET\r\n"):
            count -= commands
            progressed = time.monotonic()
        assert time.monotonic() < progressed + STALL_SECONDS, f"{count} commands are missing"
    assert count == 0, "commands were repeated"


def measure(name, node, cursor, count):
    """Returns the commands per second, and the slowest PING in milliseconds."""
    stop = multiprocessing.Event()
    slowest_ms = multiprocessing.Value("d", 0)
    pinger = multiprocessing.Process(target=ping_until, args=(stop, node.port, slowest_ms), daemon=True)
    pinger.start()
    while slowest_ms.value == 0 and pinger.is_alive():
        time.sleep(0.01)

    started = time.monotonic()
    read_commands(node.port, cursor, count)
    rate = count / (time.monotonic() - started)
    stop.set()
    pinger.join()
    assert pinger.exitcode == 0

    print(f"{name}: {count} commands at {rate:.0f} per second, slowest PING {slowest_ms.value:.1f} ms")
    return rate, slowest_ms.value


def main():
    options = arguments(__doc__).parse_args()
    keys = int(2_000_000 * options.scale)
    is_met = True
    for shape in "single node", "shard":
        with Lab(options.server, feed_size="1gb") as lab:
            node = (lab.cluster(shards=1) if shape == "shard" else lab.single()).primary()
            cursor = node.call("CHANGES", "READ", "$")[0]
            writes = Writers(node, keys).write(keys)

            rate, catch_up_ms = measure(f"{shape}, catch-up", node, cursor, writes)
            _, snapshot_ms = measure(f"{shape}, snapshot", node, b"0", node.call("DBSIZE"))
            is_met &= rate >= RECORDS_PER_SECOND_MIN and max(catch_up_ms, snapshot_ms) <= PING_MS_MAX
    if not is_met:
        sys.exit("A target was missed.")


if __name__ == "__main__":
    main()
