#!/usr/bin/env python3
"""Measures what the change feed costs writers.

With the feed off, a pipelined SET must take under 1% more instructions than with --baseline, a
release from before the feed (this needs valgrind). Retaining 1 GB must add under 15% CPU time and
32 MB of memory to a primary with a replica. Use release builds and an idle machine.
"""

import socket
import statistics
import sys
from pathlib import Path

from deployment import HOST, Lab, Node, arguments, wait_until

sys.path.append(str(Path(__file__).resolve().parent.parent))
from instructions import measure
from servers import encode

MB = 1 << 20
CONNECTIONS = 50
PIPELINE = 16
ROUNDS = 9
VALUE = b"x" * 100


def set_command(number):
    return encode([b"SET", b"key:%08d" % number, VALUE])


class Writers:
    """Sends SETs as `redis-benchmark -c 50 -P 16` does, cycling through `keys` keys."""

    def __init__(self, node, keys):
        self.sockets = [socket.create_connection((HOST, node.port)) for _ in range(CONNECTIONS)]
        firsts = range(0, keys, PIPELINE)
        self.pipelines = [b"".join(map(set_command, range(n, n + PIPELINE))) for n in firsts]
        self.sent = 0

    def write(self, count):
        """Sends at least `count` commands, and returns their number."""
        replies = b"+OK\r\n" * PIPELINE
        first = self.sent
        while self.sent < first + count:
            for connection in self.sockets:
                connection.sendall(self.pipelines[self.sent // PIPELINE % len(self.pipelines)])
                self.sent += PIPELINE
            for connection in self.sockets:
                assert connection.recv(len(replies), socket.MSG_WAITALL) == replies
        return self.sent - first


class Primary:
    """A primary with a replica and with writers."""

    def __init__(self, lab, feed_bytes, keys):
        options = ["--change-feed-size", feed_bytes]
        self.node = Node(lab, options)
        replica = Node(lab, [*options, "--replicaof", HOST, self.node.port])
        wait_until(lambda: replica.info()["master_link_status"] == "up", "the replica")
        self.writers = Writers(self.node, keys)
        self.costs_ns = []
        self.rss_bytes = 0

    def cpu_seconds(self):
        """The CPU time of all threads, once the replica has caught up."""
        self.node.call("SET", "barrier", 1)
        assert self.node.call("WAIT", 1, 20_000) == 1
        info = self.node.info("cpu")
        return float(info["used_cpu_sys"]) + float(info["used_cpu_user"])

    def run_round(self, count):
        before = self.cpu_seconds()
        count = self.writers.write(count)
        self.rss_bytes = max(self.rss_bytes, int(self.node.info("memory")["used_memory_rss"]))
        self.costs_ns.append((self.cpu_seconds() - before) * 1e9 / count)


def check_feed_off(server, baseline, scale):
    requests = PIPELINE * max(1, int(4000 * scale))
    # Periodic work only ever adds instructions, so the lowest count is the most accurate.
    old, new = (
        min(measure(binary, PIPELINE, requests, False)[0] for _ in range(3)) for binary in (baseline, server)
    )
    print(f"feed off: {new} instructions per SET, and {old} before ({new / old - 1:+.2%})")
    return new < old * 1.01


def check_retention(server, scale):
    feed_bytes = int(1024 * MB * scale)
    count = feed_bytes // len(set_command(0))
    with Lab(server, feed_size=None) as lab:
        off, on = (Primary(lab, size, int(1_000_000 * scale)) for size in (0, feed_bytes))

        # The retention is filled first, so that releasing the old log is measured as well.
        for primary in off, on:
            primary.writers.write(count)
        for _ in range(ROUNDS):
            for primary in off, on:
                primary.run_round(count // 8)
        retained_bytes = int(on.node.info()["change_feed_retained_bytes"])

    off_ns, on_ns = statistics.median(off.costs_ns), statistics.median(on.costs_ns)
    added_mb = (on.rss_bytes - off.rss_bytes) / MB
    print(f"retaining {retained_bytes / MB:.0f} MB: {on_ns:.0f} ns of CPU time per SET instead of "
          f"{off_ns:.0f} ({on_ns / off_ns - 1:+.1%}), and {added_mb:+.1f} MB of resident memory")
    return retained_bytes >= feed_bytes and on_ns < off_ns * 1.15 and added_mb < 32


def main():
    parser = arguments(__doc__)
    parser.add_argument("--baseline", help="a release binary without the change feed")
    options = parser.parse_args()

    results = [check_retention(options.server, options.scale)]
    if options.baseline:
        results.append(check_feed_off(options.server, options.baseline, options.scale))
    else:
        print("feed off: not measured, because there is no --baseline")
    if not all(results):
        sys.exit("A target was missed.")


if __name__ == "__main__":
    main()
