#!/usr/bin/env python3
"""Checks that a cluster loses no acknowledged write while its nodes fail.

    redis-tests/programs/chaos.py [options] PROGRAM

The test runs a cluster of three primaries with one replica each. Clients write about 1000 times a
second. Meanwhile the test kills and restarts nodes, and suspends and resumes nodes. The test also
sends CLUSTER FAILOVER to replicas, and moves slots with their keys. At the end, all nodes run and
all moves are complete. Then the test reads every key. The test needs redis-cli.

Each key has one writer, which writes increasing numbers. A write is acknowledged, refused or
unknown. A write is unknown if the node does not reply, or if too few replicas confirm the write.
The node may execute an unknown write later, so the writer does not write this key again. The
final number of a key must be at least the last acknowledged number.

`--ack 1` sets min-replicas-to-ack. Then the exit code is 1 if a write is lost. Omit `--ack` to test
redis-server, because Redis does not have this directive.
"""

import argparse
import binascii
import collections
import random
import re
import sys
import threading
import time

from client import Connection, Refused
from cluster_processes import Cluster, ask, wait

WRITERS = 50
KEYS_PER_WRITER = 20
SLOTS = 16_384
CLIENT_TIMEOUT_S = 0.5
REDIRECTS_MAX = 5
MIGRATE_TIMEOUT_MS = 1000
LOST_TRIES = 20
# The largest number of nodes that are killed or suspended at the same time.
FAILED_MAX = 2
PERSISTENCE = {
    "everysec": {"appendonly": "yes", "appendfsync": "everysec"},
    "always": {"appendonly": "yes", "appendfsync": "always"},
    "none": {"appendonly": "no"},
}
LOST_SHOWN_MAX = 20


class Key:
    """A key and the numbers that were written to it."""

    def __init__(self, name):
        self.name = name
        self.sent = 0
        self.acknowledged = []
        # The port and the time of the last acknowledgement.
        self.place = None


class Writer(threading.Thread):
    """Writes keys of one slot. Follows redirects."""

    def __init__(self, ports, number, per_second, seed):
        super().__init__(daemon=True)
        self.ports = ports
        self.tag = f"{{writer:{number}}}"
        self.slot = binascii.crc_hqx(self.tag[1:-1].encode(), 0) % SLOTS
        self.pause_s = 1 / per_second
        self.random = random.Random(f"{seed} writer {number}")
        self.connections = {}
        self.owner = None
        self.keys = []
        self.counts = collections.Counter()
        self.errors = collections.Counter()
        self.stopped = threading.Event()

    def new_key(self):
        self.keys.append(Key(f"{self.tag}:{len(self.keys)}"))
        return self.keys[-1]

    def run(self):
        written = [self.new_key() for _ in range(KEYS_PER_WRITER)]
        due = time.monotonic()
        while not self.stopped.is_set():
            at = self.random.randrange(len(written))
            outcome = self.write(written[at])
            self.counts[outcome] += 1
            if outcome == "unknown":
                written[at] = self.new_key()
            # A writer that was delayed does not catch up.
            due = max(due + self.pause_s, time.monotonic())
            self.stopped.wait(due - time.monotonic())

    def write(self, key):
        key.sent += 1
        port, asking = self.owner or self.random.choice(self.ports), False
        for _ in range(REDIRECTS_MAX):
            try:
                connection = self.connection(port)
            except OSError:
                break
            try:
                if asking:
                    connection.ask("ASKING")
                connection.ask("SET", key.name, key.sent)
            except Refused as error:
                kind, *rest = str(error).split()
                if kind in ("MOVED", "ASK"):
                    port, asking = int(rest[1].rsplit(":")[-1]), kind == "ASK"
                    self.owner = self.owner if asking else port
                    continue
                self.errors[str(error)[:60]] += 1
                # "have a change" is an error of min-replicas-to-ack. The node has already executed
                # the write.
                return self.give_up(port) if "have a change" in str(error) else "refused"
            except OSError:
                return self.give_up(port)
            key.acknowledged.append(key.sent)
            key.place = port, time.time()
            return "acknowledged"
        self.owner = None
        return "refused"

    def connection(self, port):
        if port not in self.connections:
            self.connections[port] = Connection(port, CLIENT_TIMEOUT_S)
        return self.connections[port]

    def give_up(self, port):
        self.connections.pop(port).close()
        self.owner = None
        return "unknown"


class View:
    """The id, role, shard, epoch and slots of a running node, as the node reports them."""

    def __init__(self, port):
        line = next(line for line in ask(port, "CLUSTER", "NODES").splitlines() if "myself" in line)
        self.port = port
        self.id, _, flags, _, _, _, epoch, _, *slots = line.split()
        self.shard = ask(port, "CLUSTER", "MYSHARDID")
        self.is_primary = "master" in flags
        self.epoch = int(epoch)
        self.ranges = [[int(slot) for slot in part.split("-")] for part in slots if part[0] != "["]

    def owns(self, slot):
        return self.is_primary and any(part[0] <= slot <= part[-1] for part in self.ranges)

    def keys(self, slot):
        return int(ask(self.port, "CLUSTER", "COUNTKEYSINSLOT", slot))


class Mover(threading.Thread):
    """Moves slots to other shards, as redis-cli does. Repeats each move until it succeeds. After a
    failed try, the target shard may have the only copies of some keys. So the next try moves the
    slot to the same shard."""

    def __init__(self, cluster, slots, seed):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.slots = slots
        self.random = random.Random(f"{seed} mover")
        self.stopped = threading.Event()
        self.moved = 0
        self.fixes = 0
        # The number of consecutive tries in which all nodes answered, but no node owned the slot.
        self.lost_for = 0
        self.trouble = None

    def run(self):
        while not self.stopped.is_set():
            slot = self.random.choice(self.slots)
            shards = {view.shard for view in self.primaries() if not view.owns(slot)}
            if not shards:
                self.stopped.wait(0.2)
                continue
            shard = self.random.choice(sorted(shards))
            # The thread completes the move even if `stopped` is set in the meantime.
            while not self.try_to_move(slot, shard):
                time.sleep(0.2)
            self.moved += 1
            self.stopped.wait(self.random.uniform(0, 2))

    def try_to_move(self, slot, shard):
        try:
            return self.move(slot, shard)
        except (OSError, Refused) as error:
            if self.trouble != (slot, str(error)):
                self.trouble = slot, str(error)
                log(f"slot {slot} does not move yet: {error}")
            return False

    def move(self, slot, shard):
        """Moves a slot. Returns whether the shard has the slot."""
        views = self.views()
        primaries = sorted((view for view in views if view.is_primary), key=lambda view: view.epoch)
        owners = [view for view in primaries if view.owns(slot)]
        targets = [view for view in primaries if view.shard == shard]
        is_lost = not owners and len(views) == len(self.cluster.ports)
        self.lost_for = self.lost_for + 1 if is_lost else 0
        if self.lost_for == LOST_TRIES:
            # With Redis, a slot may lose its owner.
            log(f"slot {slot} has no owner: redis-cli --cluster fix")
            self.fixes += 1
            self.lost_for = 0
            self.cluster.fix()
        if not owners or not targets:
            return False
        owner, target = owners[-1], targets[-1]
        if owner is target:
            return True
        # After a failover of the source, a target that runs Redis may not know the owner.
        ask(target.port, "CLUSTER", "SETSLOT", slot, "NODE", owner.id)
        ask(target.port, "CLUSTER", "SETSLOT", slot, "IMPORTING", owner.id)
        ask(owner.port, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        while keys := ask(owner.port, "CLUSTER", "GETKEYSINSLOT", slot, 10):
            # After an interrupted move, the target may have old copies.
            ask(owner.port, "MIGRATE", "127.0.0.1", target.port, "", 0, MIGRATE_TIMEOUT_MS,
                "REPLACE", "KEYS", *keys, timeout_s=5)
        for view in [target, *(view for view in primaries if view is not target)]:
            ask(view.port, "CLUSTER", "SETSLOT", slot, "NODE", target.id, timeout_s=5)
        return True

    def primaries(self):
        return [view for view in self.views() if view.is_primary]

    def views(self):
        views = []
        for port in self.cluster.ports:
            try:
                views.append(View(port))
            except (OSError, Refused):
                continue
        return views

    def log_leftovers(self):
        """Logs each primary that has keys of a slot, but does not own the slot."""
        for view in self.primaries():
            for slot in self.slots:
                if not view.owns(slot) and view.keys(slot) > 0:
                    log(f"{view.port} has keys of slot {slot}, which it does not own")


class Faults:
    """Lets nodes fail and return."""

    def __init__(self, cluster, keeps_files, seed):
        self.cluster = cluster
        self.keeps_files = keeps_files
        self.random = random.Random(f"{seed} faults")
        self.counts = collections.Counter()
        self.shards = {port: ask(port, "CLUSTER", "MYSHARDID") for port in cluster.ports}
        # For each failed node: the time of its return, and the function that restarts or resumes
        # the node.
        self.failed = {}

    def run(self, seconds):
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(self.random.uniform(0.5, 6))
            self.end_faults(time.monotonic())
            faults = [self.kill, self.kill, self.pause, self.pause, self.hand_over]
            fault = self.random.choice(faults)
            if len(self.failed) < FAILED_MAX:
                fault(self.choose_node())

    def choose_node(self):
        """Returns a working node. Often chooses a node of a shard in which the other node has
        failed, because two failures in one shard can lose writes."""
        working = [port for port in self.cluster.ports if port not in self.failed]
        shards = {self.shards[port] for port in self.failed}
        partners = [port for port in working if self.shards[port] in shards]
        return self.random.choice(partners if partners and self.random.random() < 0.5 else working)

    def end_faults(self, now=float("inf")):
        for port, (at, back) in list(self.failed.items()):
            if at <= now:
                log(f"{port} returns")
                back(port)
                del self.failed[port]

    def fail(self, port, back):
        timeout_s = self.cluster.timeout_ms / 1000
        self.failed[port] = time.monotonic() + self.random.uniform(0.1, 4 * timeout_s), back

    def kill(self, port):
        if self.keeps_files or self.has_copy(port):
            log(f"{port} is killed")
            self.cluster.kill(port)
            self.fail(port, self.cluster.start)
            self.counts["killed"] += 1

    def has_copy(self, port):
        """Whether the other node of the shard works, and the replication link is up."""
        try:
            role, *rest = ask(port, "ROLE")
            replicas = [] if role == "slave" else [int(replica[1]) for replica in rest[1]]
            replica, other = (port, int(rest[1])) if role == "slave" else (*replicas, *replicas)
            synced = "master_link_status:up" in ask(replica, "INFO", "replication")
            return synced and other not in self.failed
        except (OSError, Refused, ValueError):
            return False

    def pause(self, port):
        log(f"{port} is suspended")
        self.cluster.pause(port)
        self.fail(port, self.cluster.resume)
        self.counts["suspended"] += 1

    def hand_over(self, port):
        """Lets the node take over if it is a replica."""
        try:
            ask(port, "CLUSTER", "FAILOVER")
            log(f"{port} takes over")
            self.counts["failovers requested"] += 1
        except (OSError, Refused):
            pass


def log(event):
    print(f"{time.time():.3f} {event}", file=sys.stderr, flush=True)


def final_values(cluster, writer):
    """Returns the final values of a writer's keys. Reads them from the owner of the slot."""
    values = []

    def read():
        port = next(port for port in cluster.ports if View(port).owns(writer.slot))
        connection = Connection(port, timeout_s=5)
        values[:] = [connection.ask("GET", key.name) for key in writer.keys]
        connection.close()
        return True

    wait(read, f"slot {writer.slot} is served")
    return values


def check(cluster, writers):
    """Returns the number of lost writes, and the number of keys that have lost a write."""
    lost = []
    for writer in writers:
        for key, value in zip(writer.keys, final_values(cluster, writer)):
            lost.append(sum(number > int(value or 0) for number in key.acknowledged))
            if lost[-1] and sum(map(bool, lost)) <= LOST_SHOWN_MAX:
                port, at = key.place
                log(f"{key.name} is {value} instead of {key.acknowledged[-1]}, which {port} "
                    f"acknowledged at {at:.3f}")
    return sum(lost), sum(map(bool, lost))


def arguments():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--writes", type=int, default=1000, help="writes per second")
    parser.add_argument("--timeout", type=int, default=2000, help="cluster-node-timeout")
    parser.add_argument("--ack", type=int, default=0, help="min-replicas-to-ack")
    parser.add_argument("--persistence", choices=PERSISTENCE, default="everysec",
                        help="without files, a node is killed only while another one has its data")
    parser.add_argument("--keep", action="store_true", help="keep the files even after a success")
    parser.add_argument("program")
    return parser.parse_args()


def main():
    options = arguments()
    print(f"seed {options.seed}", flush=True)
    directives = {"save": "", **PERSISTENCE[options.persistence]}
    if options.ack:
        directives["min-replicas-to-ack"] = options.ack
    cluster = Cluster(options.program, options.timeout, directives)
    has_failed = True
    try:
        per_second = options.writes / WRITERS
        writers = [Writer(cluster.ports, number, per_second, options.seed)
                   for number in range(WRITERS)]
        mover = Mover(cluster, [writer.slot for writer in writers], options.seed)
        faults = Faults(cluster, options.persistence != "none", options.seed)
        for thread in [*writers, mover]:
            thread.start()
        faults.run(options.seconds)
        faults.end_faults()
        mover.stopped.set()
        for writer in writers:
            writer.stopped.set()
            writer.join()
        wait(lambda: not mover.is_alive(), "the last move is complete")
        cluster.wait_until_whole()
        mover.log_leftovers()
        lost, keys = check(cluster, writers)
        counts = sum((writer.counts for writer in writers), collections.Counter())
        errors = sum((writer.errors for writer in writers), collections.Counter())
        print(f"writes: {dict(counts)}, errors: {dict(errors)}")
        print(f"faults: {dict(faults.counts)}, slots moved: {mover.moved}, fixes: {mover.fixes}")
        print(f"lost: {lost} acknowledged writes of {keys} keys")
        has_failed = bool(lost and options.ack)
    finally:
        keeps_files = options.keep or has_failed
        if keeps_files:
            log(f"the files are in {cluster.directory}")
        cluster.stop(keeps_files)
    sys.exit(1 if has_failed else 0)


if __name__ == "__main__":
    main()
