#!/usr/bin/env python3
"""Upgrades a cluster and a failover group node by node, while a client writes.

    redis-tests/programs/upgrade.py OLD NEW

Both have seeds, a secret, members and append-only files. While the programs are mixed, each program
takes over from the other, and gets slots from the other. After each step, all nodes must be ready,
and no acknowledged write may be lost. A failed run keeps the files and the logs of its nodes.
"""

import argparse
import contextlib
import http.client
import itertools
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
import time

from client import Connection, Refused
from cluster_processes import WAIT_S, ask, free_ports, wait

MEMBERS = 3
NODE_TIMEOUT_MS = 3000
REPLY_S = 5
WRITE_PAUSE_S = 0.01
# The hash tags of all keys. Each third of the slots has two of them.
TAGS = "abcdeg"
# Errors after which a client tries another node.
TRANSIENT = ("MOVED", "CLUSTERDOWN", "MASTERDOWN", "READONLY", "NOREPLICAS", "LOADING")
LIBRARY = "#!lua name=kept\nredis.register_function('kept', function(keys) return keys[1] end)"
# Commands that make a value of each type, and commands that read it. `@` stands for a hash tag.
SAMPLE_WRITES = [
    "SET @string text EX 86400", "SADD @set 1 2 3", "ZADD @zset 1.5 a 2 b", "HSET @hash a 1 b 2",
    "HEXPIRE @hash 86400 FIELDS 1 a", "XADD @stream * a 1", "XGROUP CREATE @stream readers 0",
    "XREADGROUP GROUP readers first STREAMS @stream >",
]
SAMPLE_READS = [
    "GET @string", "PEXPIRETIME @string", "SMEMBERS @set", "ZRANGE @zset 0 -1 WITHSCORES",
    "HMGET @hash a b", "HPEXPIRETIME @hash FIELDS 2 a b", "XRANGE @stream - +",
    "XPENDING @stream readers", "FCALL kept 1 @string",
]


def require(condition, failure):
    if not condition:
        raise SystemExit(failure)


class Node:
    def __init__(self, port, http_port, directory, directives):
        self.port, self.http_port = port, http_port
        self.directory = directory / str(port)
        self.directory.mkdir()
        self.arguments = f"--port {port} --http-port {http_port} {directives}".split()
        self.program = self.process = None

    def start(self, program):
        self.program = program
        with open(self.directory / "log", "ab") as log:
            command = [program, *self.arguments, "--dir", self.directory]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def ask(self, *words):
        return ask(self.port, *words, timeout_s=REPLY_S)

    def info(self, section):
        with contextlib.closing(Connection(self.port, REPLY_S)) as connection:
            return connection.info(section)

    def is_ready(self):
        require(self.process.poll() is None, f"node {self.port} has ended")
        probe = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=REPLY_S)
        with contextlib.closing(probe):
            probe.request("GET", "/readyz")
            return probe.getresponse().status == 200

    def serves(self, tag):
        try:
            return self.ask("DEL", f"{{{tag}}}absent") == "0"
        except (OSError, Refused):
            return False


class Writer(threading.Thread):
    """Appends rising numbers to the list with the name of a tag. It sends each number once."""

    def __init__(self, tag, ports):
        super().__init__(daemon=True)
        self.tag, self.ports = tag, ports
        self.acknowledged, self.errors = [], []
        self.longest_pause_s = 0
        self.is_stopped = False

    def run(self):
        numbers, ports, last = itertools.count(), itertools.cycle(self.ports), time.monotonic()
        while not self.is_stopped:
            try:
                with contextlib.closing(Connection(next(ports), REPLY_S)) as connection:
                    while not self.is_stopped:
                        connection.ask("RPUSH", self.tag, number := next(numbers))
                        pause_s, last = time.monotonic() - last, time.monotonic()
                        self.longest_pause_s = max(self.longest_pause_s, pause_s)
                        self.acknowledged.append(number)
                        time.sleep(WRITE_PAUSE_S)
            except Refused as error:
                if not str(error).startswith(TRANSIENT):
                    self.errors.append(error)
            except OSError:
                pass
            time.sleep(WRITE_PAUSE_S)

    def check(self, read_list):
        before = len(self.acknowledged)
        wait(lambda: self.errors or len(self.acknowledged) > before + 5, f"writes to {self.tag}")
        require(not self.errors, f"the client has got {self.errors[:1]}")
        promised = self.acknowledged[:]
        stored = [int(number) for number in read_list()]
        lost = set(promised) - set(stored)
        require(not lost, f"list {self.tag} has lost {len(lost)} acknowledged writes")
        require(len(set(stored)) == len(stored), f"list {self.tag} has a write twice")


class Deployment:
    def __init__(self, shards, directives, directory):
        count = shards * MEMBERS
        ports = free_ports(2 * count)
        ports, http_ports = ports[:count], ports[count:]
        directives += f"""
            --bind 127.0.0.1 --cluster-seeds {" ".join(f"127.0.0.1:{port}" for port in ports)}
            --cluster-bootstrap-nodes {count} --cluster-node-timeout {NODE_TIMEOUT_MS}
            --cluster-secret the-secret-of-the-test-in-{directory.name}
            --min-replicas-to-ack majority --appendonly yes --enable-debug-command yes"""
        self.shards = shards
        self.nodes = [Node(*pair, directory, directives) for pair in zip(ports, http_ports)]
        self.writers = [Writer(tag, ports) for tag in TAGS]
        self.samples = None
        self.last_primary = {}

    def primary(self, tag):
        nodes = sorted(self.nodes, key=lambda it: it is not self.last_primary.get(tag))
        self.last_primary[tag] = wait(lambda: next((it for it in nodes if it.serves(tag)), None),
                                      f"a primary of {tag}")
        return self.last_primary[tag]

    def primaries(self):
        primaries = list(dict.fromkeys(map(self.primary, TAGS)))
        require(len(primaries) == self.shards, f"the keys are on {len(primaries)} primaries")
        return primaries

    def replicas(self, primary):
        port = str(primary.port)
        return [it for it in self.nodes if it.info("replication").get("master_port") == port]

    def is_whole(self):
        return all(it.is_ready() for it in self.nodes) and all(
            it.info("replication")["shard_members"] == str(MEMBERS) for it in self.nodes)

    def for_each_tag(self, commands):
        return [primary.ask(*command.replace("@", f"{{{tag}}}").split())
                for tag, primary in zip(TAGS, map(self.primary, TAGS)) for command in commands]

    def check(self, step):
        wait(self.is_whole, f"all nodes are ready after: {step}")
        for writer in self.writers:
            writer.check(lambda: self.primary(writer.tag).ask("LRANGE", writer.tag, 0, -1))
        require(self.for_each_tag(SAMPLE_READS) == self.samples, f"values differ after: {step}")
        pause_s = max(writer.longest_pause_s for writer in self.writers)
        for writer in self.writers:
            writer.longest_pause_s = 0
        print(f"  {step}: longest pause {pause_s:.1f} s", flush=True)

    def stop_writers(self):
        for writer in self.writers:
            writer.is_stopped = True

    # ---- the steps

    def form(self, program):
        for node in self.nodes:
            node.start(program)
        wait(self.is_whole, "the nodes form their shards")
        for primary in self.primaries():
            primary.ask("FUNCTION", "LOAD", LIBRARY)
        self.for_each_tag(SAMPLE_WRITES)
        self.samples = self.for_each_tag(SAMPLE_READS)
        # Then the files have the samples in a base, and the lists as commands.
        for node in self.nodes:
            wait(lambda: node.ask("BGREWRITEAOF"), "a rewrite begins")
        for writer in self.writers:
            writer.start()
        self.check("the old program runs")

    def upgrade(self, node, program):
        identity = node.ask("CLUSTER", "MYID")
        role = "primary" if node in self.primaries() else "replica"
        node.process.terminate()
        require(node.process.wait(WAIT_S) == 0, f"node {node.port} has failed to shut down")
        node.start(program)
        self.check(f"{role} {node.port} is upgraded")
        require(node.ask("CLUSTER", "MYID") == identity, f"node {node.port} has lost its ID")

    def upgrade_a_replica(self, primary, program):
        """A full synchronization would hide that the program has not understood the old files."""
        before = primary.info("stats")["sync_full"]
        self.upgrade(self.replicas(primary)[0], program)
        require(primary.info("stats")["sync_full"] == before, "the replica has needed a full copy")

    def fail_over(self, tag, program):
        successor = next(it for it in self.replicas(self.primary(tag)) if it.program is program)
        successor.ask("CLUSTER", "FAILOVER")
        wait(lambda: successor.serves(tag), f"node {successor.port} takes over")
        self.check("a new node takes over from an old one")

    def move_slot(self, tag, target, step):
        slot, identity = target.ask("CLUSTER", "KEYSLOT", tag), target.ask("CLUSTER", "MYID")
        source = self.primary(tag)
        source.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", identity)
        wait(lambda: target.serves(tag), step)
        wait(lambda: "hidden_keys:0" in source.ask("CLUSTER", "INFO"), "the source trims its copy")
        self.check(step)

    def crash_primary(self, tag):
        victim = self.primary(tag)
        victim.kill()
        self.primary(tag)
        victim.start(victim.program)
        self.check("an old node replaces a killed new one")

    def crash_all(self):
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start(node.program)
        self.check("all nodes are killed, and start from their files")

    def compare_copies(self):
        self.stop_writers()
        for primary in self.primaries():
            shard = [primary, *self.replicas(primary)]
            wait(lambda: len({it.ask("DEBUG", "DIGEST") for it in shard}) == 1,
                 f"the replicas of {primary.port} have its keys")
        print(f"  {sum(len(it.acknowledged) for it in self.writers)} writes, none lost")

    def run(self, old, new):
        tag = TAGS[0]
        self.form(old)
        for primary in self.primaries():
            self.upgrade_a_replica(primary, new)
        self.fail_over(tag, new)
        if self.shards > 1:
            home = self.primary(tag)
            away = next(it for it in self.primaries() if it.program is old)
            self.move_slot(tag, away, "a slot moves from a new node to an old one")
            self.move_slot(tag, home, "a slot moves from an old node to a new one")
        self.crash_primary(tag)
        for node in self.primaries() + self.nodes:
            if node.program is old:
                self.upgrade(node, new)
        self.crash_all()
        self.compare_copies()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("old", type=pathlib.Path)
    parser.add_argument("new", type=pathlib.Path)
    options = parser.parse_args()
    for name, shards, directives in [
        ("group", 1, "--failover-group jobs"),
        ("cluster", 3, f"--cluster-enabled yes --cluster-replicas-per-shard {MEMBERS - 1}"),
    ]:
        print(name, flush=True)
        directory = pathlib.Path(tempfile.mkdtemp(prefix="upgrade."))
        deployment = Deployment(shards, directives, directory)
        try:
            deployment.run(options.old.absolute(), options.new.absolute())
        except BaseException:
            print(f"The logs are in {directory}", file=sys.stderr)
            raise
        finally:
            deployment.stop_writers()
            for node in deployment.nodes:
                node.kill()
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
