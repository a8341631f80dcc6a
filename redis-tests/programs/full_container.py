#!/usr/bin/env python3
"""Runs a node in a container whose memory is always full, and reports whether the node survives.

    redis-tests/programs/full_container.py [--minutes N] [--writes N] [other options] PROGRAM

The container is a memory control group of 256 MB. The node has `maxmemory 80%`. Two clients write
during the whole test. The node repeatedly saves snapshots, rewrites the append-only file, and sends
all keys to a new replica. 1000 other clients subscribe or send requests, but never read.

The test needs root, because it makes a control group. The exit code is 1 if the node ends, if a
snapshot or a rewrite fails, or if a client gets an error other than OOM.
"""

import argparse
import collections
import os
import pathlib
import random
import resource
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

from client import Connection, Refused, encode

MB = 1 << 20
TIMEOUT_S = 120
BATCH = 20
CHANNEL = "news"


class Container:
    """A control group (cgroup v1 or v2) with limited memory."""

    def __init__(self, megabytes):
        base = pathlib.Path("/sys/fs/cgroup")
        self.is_v1 = (base / "memory" / "memory.limit_in_bytes").exists()
        if self.is_v1:
            base /= "memory"
        else:
            (base / "cgroup.subtree_control").write_text("+memory")
        self.path = base / f"full-container-{os.getpid()}"
        self.path.mkdir()
        limit = "memory.limit_in_bytes" if self.is_v1 else "memory.max"
        (self.path / limit).write_text(str(megabytes * MB))

    def enter(self):
        (self.path / "cgroup.procs").write_text(str(os.getpid()))

    def fields(self, name):
        lines = (self.path / name).read_text().splitlines()
        return {line.split()[0]: int(line.split()[1]) for line in lines}

    def held(self):
        """Memory without the file cache, which the kernel can drop."""
        stat = self.fields("memory.stat")
        if self.is_v1:
            kernel = (self.path / "memory.kmem.usage_in_bytes").read_text()
            return stat["total_rss"] + int(kernel)
        return stat["anon"] + stat.get("kernel", 0) + stat.get("sock", 0)

    def kills(self):
        name = "memory.oom_control" if self.is_v1 else "memory.events"
        return self.fields(name)["oom_kill"]

    def remove(self):
        self.path.rmdir()


class Load:
    """The node and its clients. Counts their successes and errors."""

    def __init__(self, options):
        self.options = options
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="full-container."))
        self.container = Container(options.memory)
        self.counts = collections.Counter()
        self.errors = collections.Counter()
        self.peak = 0
        self.ended = threading.Event()
        self.port, self.replica_port = free_ports(2)
        self.node = self.start(self.port, self.container.enter, {
            "maxmemory": "80%", "maxmemory-policy": options.policy, "appendonly": "yes",
            "maxclients": 2 * options.silent + 100, "unixsocket": self.directory / "socket",
        })

    def start(self, port, prepare, more):
        directory = self.directory / str(port)
        directory.mkdir(exist_ok=True)
        settings = {"port": port, "dir": directory, "save": "", **more}
        words = [str(word) for name, value in settings.items() for word in (f"--{name}", value)]
        with open(directory / "log", "ab") as log:
            process = subprocess.Popen(
                [self.options.program, *words], stdout=log, stderr=log, preexec_fn=prepare)
        self.wait(lambda: Connection(port, TIMEOUT_S).ask("PING") == "PONG")
        return process

    def wait(self, condition, pause=0.1):
        """Waits until the condition is met. Returns false if the test ends before."""
        while not self.ended.is_set():
            try:
                if condition():
                    return True
            except (OSError, Refused):
                pass
            self.ended.wait(pause)
        return False

    def repeat(self, work):
        """Starts a thread that repeats `work` until the test ends. The thread passes its own
        connection to `work`."""
        def run():
            connection = None
            while not self.ended.is_set():
                try:
                    connection = connection or Connection(self.port, TIMEOUT_S)
                    work(connection)
                except (OSError, Refused) as error:
                    if not self.ended.is_set():
                        self.errors[f"{work.__name__}: {error}"] += 1
                        self.ended.wait(1)
                    connection = None
        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    # ---- one step of each kind of work

    def write(self, connection):
        began = time.monotonic()
        batch = [random_write() for _ in range(BATCH)]
        connection.socket.sendall(b"".join(map(encode, batch)))
        for _ in batch:
            try:
                connection.reply()
                self.counts["writes"] += 1
            except Refused as error:
                if not str(error).startswith("OOM"):
                    raise
                self.counts["refused writes"] += 1
        spent = time.monotonic() - began
        self.ended.wait(max(0, BATCH / self.options.writes - spent))

    def snapshot(self, connection):
        self.begin(connection, "BGSAVE", "SCHEDULE")
        self.finish(connection, "rdb_bgsave_in_progress", "rdb_last_bgsave_status", "snapshots")

    def rewrite(self, connection):
        self.begin(connection, "BGREWRITEAOF")
        self.finish(connection, "aof_rewrite_in_progress", "aof_last_bgrewrite_status", "rewrites")

    def begin(self, connection, *command):
        try:
            connection.ask(*command)
        except Refused as error:
            # The node also starts snapshots and rewrites by itself. The test counts the running one.
            if "already in progress" not in str(error):
                raise

    def finish(self, connection, running, status, name):
        scheduled = "aof_rewrite_scheduled"

        def is_over():
            info = connection.info("persistence")
            return info[running] == "0" and info[scheduled] == "0"

        if self.wait(is_over):
            is_ok = connection.info("persistence")[status] == "ok"
            (self.counts if is_ok else self.errors)[name if is_ok else f"failed {name}"] += 1
            self.ended.wait(self.options.pause)

    def sync(self, connection):
        """Starts an empty replica, waits until it has all keys, and ends it."""
        shutil.rmtree(self.directory / str(self.replica_port), ignore_errors=True)
        replica = self.start(self.replica_port, None, {"replicaof": f"127.0.0.1 {self.port}"})
        try:
            link = Connection(self.replica_port, TIMEOUT_S)
            if self.wait(lambda: link.info("replication")["master_link_status"] == "up"):
                self.counts["syncs"] += 1
                self.ended.wait(self.options.pause)
        finally:
            replica.kill()
            replica.wait()

    def publish(self, connection):
        connection.ask("PUBLISH", CHANNEL, some_bytes(1000))
        self.counts["messages"] += 1
        self.ended.wait(0.1)

    def keep_silent(self):
        """Keeps clients connected that never read. Half of the clients subscribe. The other half
        send GET requests."""
        clients = [None] * self.options.silent
        while not self.ended.is_set():
            for index, client in enumerate(clients):
                if client is None:
                    clients[index] = self.silent_client(index)
                elif is_closed(client) or index % 2 and not self.ask_more(client):
                    client.close()
                    clients[index] = None
                    self.counts["closed silent clients"] += 1
                if index % 50 == 0 and self.ended.wait(0.1):
                    return

    def silent_client(self, index):
        # The kernel keeps fewer unread replies for Unix sockets than for TCP. So the node must keep
        # most of the unread replies.
        client = socket.socket(socket.AF_UNIX)
        try:
            client.connect(str(self.directory / "socket"))
            client.setblocking(False)
            client.send(encode(["SUBSCRIBE", CHANNEL] if index % 2 == 0 else ["PING"]))
            return client
        except OSError as error:
            if not self.ended.is_set():
                self.errors[f"connect: {error}"] += 1
            client.close()
            return None

    def ask_more(self, client):
        """Returns false if the connection is broken."""
        try:
            client.send(encode(["GET", random_key("string")]) * BATCH)
            self.counts["unread requests"] += BATCH
        except BlockingIOError:
            pass
        except OSError:
            return False
        return True

    # ---- the test

    def run(self):
        threads = [self.repeat(work) for work in (
            self.write, self.write, self.snapshot, self.rewrite, self.sync, self.publish)]
        threads.append(threading.Thread(target=self.keep_silent, daemon=True))
        threads[-1].start()
        began = time.monotonic()
        seconds, reported = self.options.minutes * 60, 0
        while time.monotonic() - began < seconds and self.node.poll() is None:
            self.peak = max(self.peak, self.container.held())
            if time.monotonic() - began >= reported + 60:
                reported += 60
                self.report(f"after {reported // 60} min")
            time.sleep(0.1)
        survived = self.node.poll() is None
        self.ended.set()
        for thread in threads:
            thread.join()
        self.report("at the end" if survived else f"the node ended: {self.node.returncode}")
        return survived and not self.errors and self.container.kills() == 0

    def report(self, when):
        if self.node.poll() is None:
            stats = Connection(self.port, TIMEOUT_S).info("stats")
            self.counts["evicted keys"] = int(stats["evicted_keys"])
        counts = ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()))
        kills = self.container.kills()
        print(f"{when}: peak {self.peak / MB:.0f} MB, killed {kills} times, {counts}")
        for error, count in self.errors.most_common():
            print(f"    {count} × {error}")
        sys.stdout.flush()

    def stop(self, keeps):
        self.ended.set()
        self.node.kill()
        self.node.wait()
        self.container.remove()
        if keeps:
            print(f"logs: {self.directory}")
        else:
            shutil.rmtree(self.directory)


def is_closed(client):
    poll = select.poll()
    poll.register(client, select.POLLRDHUP)
    return bool(poll.poll(0))


NOISE = os.urandom(MB)


def some_bytes(most):
    """Up to `most` bytes, half of them random."""
    length = random.randint(1, most)
    begin = random.randrange(MB - length)
    return NOISE[begin:begin + length // 2] + b"x" * (length // 2)


def random_key(kind):
    return f"{kind}:{random.randrange(100_000)}"


def random_write():
    kind = random.choice(("string", "string", "list", "hash", "zset"))
    key = random_key(kind)
    if kind == "string":
        return ["SET", key, some_bytes(random.choice((100, 1000, 20_000))), "EX", "3600"]
    if kind == "list":
        return ["RPUSH", key, some_bytes(1000), some_bytes(100)]
    if kind == "hash":
        return ["HSET", key, str(random.randrange(1000)), some_bytes(500)]
    return ["ZADD", key, str(random.random()), some_bytes(100)]


def free_ports(count):
    sockets = [socket.socket() for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--memory", type=int, default=256, help="megabytes of the container")
    parser.add_argument("--policy", default="allkeys-lru", help="maxmemory-policy")
    parser.add_argument("--writes", type=int, default=2000,
                        help="writes per second, for each of two clients")
    parser.add_argument("--pause", type=float, default=10,
                        help="seconds between two snapshots, two rewrites and two syncs")
    parser.add_argument("--silent", type=int, default=1000, help="clients that never read")
    parser.add_argument("program")
    options = parser.parse_args()
    files = 4 * options.silent + 1000
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    # SIGTERM must also stop the node.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    load = Load(options)
    is_ok = False
    try:
        is_ok = load.run()
    finally:
        load.stop(keeps=not is_ok)
    sys.exit(0 if is_ok else 1)


if __name__ == "__main__":
    main()
