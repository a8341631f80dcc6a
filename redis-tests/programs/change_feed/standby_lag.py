"""A standby of five shards follows three, at 20,000 writes per second and 80 ms round trip, with a
p99 lag under 500 ms. It then catches up after an outage of the link, without a copy.

The lag is the age of the newest timestamp that a client can read from the standby, for the slowest
pair of shards. --scale multiplies the rate.
"""

import socket
import time

from deployment import HOST, Lab, arguments, assert_same, connect, wait_until
from following import CopyDetector, follow, keys_in, wait_until_complete, wait_until_drained
from proxy import Proxy, in_background

ONE_WAY_SECONDS = 0.04
TICK_SECONDS = 0.01


class SteadyWriter:
    """Sends 100-byte SETs and INCRs to one primary, and the time to each of `clocks`."""

    def __init__(self, node, rate, clocks):
        self.count = 0
        self.is_stopped = False
        self.thread = in_background(self.run, node, rate, clocks)

    def run(self, node, rate, clocks):
        keys = keys_in(node.slots(), "key", 1000)
        writes = [f"SET {key} {'x' * 100}\r\n" if n % 10 else f"INCR {key}\r\n" for n, key in enumerate(keys)]
        link = socket.create_connection((HOST, node.port))
        started = time.monotonic()
        while not self.is_stopped:
            due = int((time.monotonic() - started) * rate)
            batch = [writes[n % len(writes)] for n in range(self.count, due)]
            batch += [f"SET {key} {time.monotonic()}\r\n" for key in clocks]
            link.sendall("".join(batch).encode())

            replies = b""
            while replies.count(b"\n") < len(batch):
                received = link.recv(1 << 16)
                assert received and b"-" not in received, received
                replies += received
            self.count += len(batch)
            time.sleep(TICK_SECONDS)


def main():
    parser = arguments(__doc__)
    parser.add_argument("--seconds", type=float, default=30, help="how long the lag is measured")
    parser.add_argument("--outage", type=float, default=12, help="in seconds; the full test has 300")
    args = parser.parse_args()
    rate = 20_000 * args.scale

    with Lab(args.server, feed_size="1gb") as lab:
        source = lab.cluster(3)
        standby = lab.cluster(5)
        source.client().mset(dict.fromkeys(CopyDetector.KEYS, 1))

        # Without CLUSTER SLOTS, the follower learns no address that bypasses the proxy.
        for node in source.nodes:
            node.call("ACL", "SETUSER", "follower", "on", ">secret", "~*", "+@all", "-cluster|slots")
        proxy = Proxy(source.nodes[0].port, ONE_WAY_SECONDS)
        lab.tool("demote", standby.address)
        wait_until_complete(follow(lab, standby, f"redis://follower:secret@{proxy.address}"))
        detector = CopyDetector(standby)

        writers = []
        probes = []
        for node in source.nodes:
            clocks = []
            for other in standby.nodes:
                if common := set(node.slots()) & set(other.slots()):
                    clocks += keys_in(common, "clock")
                    probes.append((connect(other.port), clocks[-1]))
            writers.append(SteadyWriter(node, rate / len(source.nodes), clocks))

        def lag():
            return max(time.monotonic() - float(client.get(key) or 0) for client, key in probes)

        wait_until(lambda: lag() < 60, "the first timestamps")
        started = time.monotonic()
        written = sum(writer.count for writer in writers)
        lags = []
        while time.monotonic() - started < args.seconds:
            lags.append(lag() * 1000)
            time.sleep(2 * TICK_SECONDS)
        achieved = (sum(writer.count for writer in writers) - written) / (time.monotonic() - started)
        lags.sort()
        p99 = lags[len(lags) * 99 // 100]
        print(f"{achieved:.0f} writes/s; lag: median {lags[len(lags) // 2]:.0f} ms, p99 {p99:.0f} ms, max {lags[-1]:.0f} ms")

        proxy.is_cut = True
        time.sleep(args.outage)
        assert lag() > args.outage - 1, "The follower has bypassed the proxy"
        proxy.is_cut = False
        healed = time.monotonic()
        wait_until(lambda: lag() < 0.5, "the standby to catch up", 90 + args.outage)
        print(f"Caught up {time.monotonic() - healed:.1f} s after an outage of {args.outage:.0f} s")

        for writer in writers:
            assert writer.thread.is_alive()
            writer.is_stopped = True
            writer.thread.join()
        wait_until_drained(source, standby)
        assert_same(source.contents(), standby.contents())
        assert not detector.has_seen_copy()
        print("The data is identical, and nothing was copied again")
        assert achieved > 0.97 * rate and p99 < 500


if __name__ == "__main__":
    main()
