"""A planned switchover and its return lose nothing, copy nothing, and stop writes for under two
seconds each. A source that restarts empty deletes nothing on the standby.
"""

import threading
import time

import redis

from deployment import Lab, Workload, arguments, assert_same, wait_until
from following import CopyDetector, follow, wait_for_line, wait_until_complete

LISTS = 20
LIBRARY = "#!lua name=orders\nredis.register_function('one', function() return 1 end)"


class Application(threading.Thread):
    """Appends consecutive numbers to lists, on whichever side accepts them."""

    def __init__(self, sides):
        super().__init__(daemon=True)
        self.clients = [side.client() for side in sides]
        self.count = 0
        self.longest_pause = 0
        self.is_stopped = False

    def run(self):
        written_at = time.monotonic()
        while not self.is_stopped:
            time.sleep(0.002)
            try:
                self.clients[0].rpush(f"numbers:{self.count % LISTS}", self.count)
            except redis.ReadOnlyError:
                self.clients.reverse()
                continue
            self.longest_pause = max(self.longest_pause, time.monotonic() - written_at)
            written_at = time.monotonic()
            self.count += 1

    def wait_for_writes(self):
        goal = self.count + 50
        wait_until(lambda: self.count > goal, "the application")


def there_and_back(lab, scale):
    source = lab.cluster(3, 1)
    standby = lab.cluster(2, 1)
    source.client().mset(dict.fromkeys(CopyDetector.KEYS, 1))
    lab.tool("demote", standby.address)
    follower = follow(lab, standby, source.proxy_address)
    wait_until_complete(follower)
    detectors = [CopyDetector(source), CopyDetector(standby)]

    application = Application([source, standby])
    application.start()
    pauses = []
    for _ in range(2 * max(1, round(5 * scale))):
        with Workload(source, rate=5000 * scale):
            application.wait_for_writes()
            application.longest_pause = 0
            lab.tool("promote", standby.address, "--cluster-from", source.proxy_address)
            application.wait_for_writes()
            pauses.append(application.longest_pause)

        assert follower.process.wait(30) == 0, follower.output()
        source, standby = standby, source
        follower = follow(lab, standby, source.proxy_address)
        wait_until_complete(follower)

    application.is_stopped = True
    application.join()
    lab.tool("promote", standby.address, "--cluster-from", source.address)
    assert_same(source.contents(), standby.contents())
    for index in range(LISTS):
        numbers = standby.client().lrange(f"numbers:{index}", 0, -1)
        assert list(map(int, numbers)) == list(range(index, application.count, LISTS))
    assert not any(detector.has_seen_copy() for detector in detectors)

    print(f"{len(pauses)} switchovers lost none of {application.count} writes, and copied nothing")
    print("Pauses in ms:", *(round(pause * 1000) for pause in pauses))
    assert max(pauses) < 2


def interruptions(lab):
    source = lab.single()
    standby = lab.cluster(2)
    lab.tool("demote", standby.address)
    follower = follow(lab, standby, source.address)
    wait_until_complete(follower)
    follower.kill()
    switch = ["promote", standby.address, "--cluster-from", source.address]
    call = source.nodes[0].call

    # The pause holds the demotion back until the signal has arrived.
    call("CLIENT", "PAUSE", 60_000, "WRITE")
    tool = lab.start_tool(*switch)
    wait_until(lambda: source.nodes[0].info("clients")["blocked_clients"] == "1" and "Stopping" in tool.output(), "DEMOTE")
    tool.process.terminate()
    call("CLIENT", "UNPAUSE")
    wait_for_line(tool, "The source accepts writes again")
    call("MSET", "a", 1, "b", 2)

    # Only one shard can be promoted at first.
    standby.nodes[1].call("ACL", "SETUSER", "default", "-changes|promote")
    assert "The source stays read-only" in lab.tool(*switch, succeeds=False)
    standby.nodes[1].call("ACL", "SETUSER", "default", "+@all")
    lab.tool(*switch)
    assert standby.client().incr("a") == 2 and standby.client().incr("b") == 3
    print("An interrupted switchover was undone, and a half-finished one was completed")


def empty_restart(lab, source):
    standby = lab.group()
    with Workload(source) as workload:
        workload.write(1000)
    call = source.client().execute_command
    call("FUNCTION", "LOAD", LIBRARY)
    call("FT.CREATE", "books", "SCHEMA", "title", "TEXT")
    call("ACL", "SETUSER", "app", "on", ">password")

    lab.tool("demote", standby.address)
    follower = follow(lab, standby, source.address, "--cluster-users", "--cluster-resync")
    primary = standby.primary()
    wait_until(lambda: b"app" in primary.call("ACL", "USERS"), "the user")
    expected = source.contents()
    items = primary.call("CHANGES", "ITEMS")
    assert {b"orders", b"0/index/books"} <= {name for _, name, _ in items}

    # Without persistence, a cluster node keeps its slots but loses its keys.
    for node in source.nodes:
        node.restart()
    wait_for_line(follower, "Holding 16384 slots")
    # Leaves time for several polls of the items.
    time.sleep(4)
    assert not source.contents()
    assert_same(expected, standby.contents())
    assert primary.call("CHANGES", "ITEMS") == items
    print(f"After an empty restart of {len(source.nodes)} nodes, the standby has all {len(expected)} keys and its items")


def main():
    args = arguments(__doc__).parse_args()
    with Lab(args.server) as lab:
        there_and_back(lab, args.scale)
    with Lab(args.server) as lab:
        interruptions(lab)
    for start_source in (Lab.single, Lab.cluster):
        with Lab(args.server) as lab:
            empty_restart(lab, start_source(lab))


if __name__ == "__main__":
    main()
