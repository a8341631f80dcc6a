"""Live migrations from Redis and Valkey, with failovers and reshards, must end with identical data.

    live_migration.py --server target/release/redis-rust --source /usr/bin/redis-server [--source ...]
"""

import copy
import os
import re
import signal
import subprocess
import threading
import time
from binascii import crc_hqx

import redis

from deployment import (
    CORE_WRITES, HOST, SLOTS, Deployment, Lab, Node, Process, Workload, arguments, assert_same, connect,
    contents, free_port, repeat_until, wait_until,
)
from proxy import Proxy

# A server refuses the commands that it lacks.
WRITES = CORE_WRITES + [
    "HPEXPIRE @hash 5? FIELDS 1 f?", "HEXPIRE @hash 9000 FIELDS 1 f?", "HSETEX @hash EX 9000 FIELDS 1 f? #",
    "ARSET @array ? #", "PUBLISH news #", "PFCOUNT @unique", "SORT @list STORE @sorted",
]
LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)"
TAGS = 40


def slot_of(tag):
    return crc_hqx(str(tag).encode(), 0) % SLOTS


class Source(Deployment):
    """Redis or Valkey servers. They have no proxy mode, so writes to the wrong shard are refused."""

    def __init__(self, lab, program, shards=1, replicas=0, clustered=False, has_config_files=True):
        lab = copy.copy(lab)
        lab.server = program
        lab.has_config_files = has_config_files
        lab.options = ["--repl-diskless-sync-delay", 0, "--enable-debug-command", "yes", "--repl-backlog-size", "16mb"]
        super().__init__(lab, [])
        self.clustered = clustered
        self.is_valkey = b"Valkey" in subprocess.check_output([program, "--version"])
        self.databases = (0, 1) if self.is_valkey or not clustered else (0,)
        self.sharding = ["--cluster-databases", 2] if self.is_valkey and clustered else []
        for shard in range(shards):
            self.add_shard(replicas, (SLOTS * shard // shards, SLOTS * (shard + 1) // shards - 1))
        self.wait_ready()

    def add_shard(self, replicas=0, slots=None):
        shard = []
        self.shards.append(shard)
        for _ in range(1 + replicas):
            if not self.clustered:
                shard.append(Node(self.lab, ["--replicaof", HOST, shard[0].port] if shard else []))
                continue

            ports = (free_port(), free_port())
            options = ["--cluster-enabled", "yes", "--cluster-port", ports[1], "--cluster-node-timeout", 3000]
            node = Node(self.lab, options + self.sharding, ports=ports)
            if slots and not shard:
                node.call("CLUSTER", "SET-CONFIG-EPOCH", len(self.shards))
                node.call("CLUSTER", "ADDSLOTSRANGE", *slots)
            for other in self.nodes:
                other.call("CLUSTER", "MEET", HOST, *ports)
            if shard:
                wait_until(lambda: node.call("CLUSTER", "REPLICATE", shard[0].id()), "a replica")
            shard.append(node)

    def client(self, db=0):
        return connect(self.primary().port, db)

    def owner(self, tag):
        if not self.clustered:
            return self.primary()
        ranges = self.nodes[0].call("CLUSTER", "SLOTS")
        port = next(primary[1] for first, last, primary, *_ in ranges if first <= slot_of(tag) <= last)
        return next(node for node in self.nodes if node.port == port)

    def set(self, tag, db, key, value):
        node = self.owner(tag)
        return (connect(node.port, db) if db else node.client).execute_command("SET", key, value)

    def contents(self):
        found = {}
        for node in filter(Node.is_primary, self.nodes):
            found |= contents(lambda db: connect(node.port, db), self.databases)
        return found

    def fill(self, keys):
        for node in self.primaries():
            node.call("FUNCTION", "LOAD", LIBRARY)
            pipeline = node.client.pipeline(transaction=False)
            for number in range(keys):
                pipeline.execute_command("SET", f"key:{number}", os.urandom(100))
            # These need several pieces of a snapshot.
            pipeline.execute_command("SET", "long", os.urandom(1_500_000))
            pipeline.execute_command("RPUSH", "many", *(os.urandom(1000) for _ in range(1000)))
            pipeline.execute(raise_on_error=False)

    def move_keys(self, slot, old, new, before_closing=lambda: None):
        wait_until(lambda: new.call("CLUSTER", "SETSLOT", slot, "IMPORTING", old.id()), "an import")
        wait_until(lambda: old.call("CLUSTER", "SETSLOT", slot, "MIGRATING", new.id()), "an export")
        for db in self.databases:
            call = connect(old.port, db).execute_command
            while keys := call("CLUSTER", "GETKEYSINSLOT", slot, 5):
                call("MIGRATE", HOST, new.port, "", db, 30000, "KEYS", *keys)

        before_closing()
        new.call("CLUSTER", "SETSLOT", slot, "NODE", new.id())
        wait_until(lambda: not old.is_primary() or old.call("CLUSTER", "SETSLOT", slot, "NODE", new.id()), "a move")

    def move_atomically(self, first, last, old, new):
        """Does nothing on a server without atomic migrations."""
        if self.is_valkey:
            start = lambda: old.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", new.id())
        elif old.call("COMMAND", "INFO", "cluster|migration") != [None]:
            start = lambda: new.call("CLUSTER", "MIGRATION", "IMPORT", first, last)
        else:
            return
        repeat_until(start, lambda: last in new.slots() and last not in old.slots(), "an atomic migration")


class Traffic(Workload):
    """Tries the nodes in turn, so that it reaches all shards and survives failovers."""

    def __init__(self, source, rate, writes=WRITES):
        # Valkey 9.1 accepts MSETEX for the slots of other nodes, and crashes when it later imports them.
        if not source.clustered:
            writes = writes + ["MSETEX 2 @a # @b # EX 9000"]
        super().__init__(source, rate, writes, source.databases, TAGS)
        self.by_port = {}

    def write(self, count):
        for node in self.deployment.nodes:
            self.clients = self.by_port.setdefault(node.port, {})
            for db in set(self.databases) - self.clients.keys():
                self.clients[db] = connect(node.port, db)
            super().write(count)


class Migration:
    def __init__(self, lab, source, standby, *origin):
        self.lab = lab
        self.source = source
        self.standby = standby
        self.words = [standby.address, "--cluster-from", *(origin or [source.address])]
        lab.tool("demote", standby.address)
        self.follower = lab.start_tool("follow", *self.words)
        self.catch_up()

    def catch_up(self, db=0):
        """Waits for a new write to each of the workload's slots."""
        mark = os.urandom(8)
        keys = [f"{{{tag}}}mark" for tag in range(TAGS)]
        for tag, key in enumerate(keys):
            wait_until(lambda: self.source.set(tag, db, key, mark), "a write")

        def has_arrived():
            assert self.follower.is_running(), self.follower.output()
            call = self.standby.client(db).execute_command
            return all(call("GET", key) == mark for key in keys) and call("DBSIZE")

        wait_until(has_arrived, "the standby")

    def full_syncs(self):
        return self.follower.output().count("Starting a full sync")

    def wait_for_line(self, text):
        wait_until(lambda: text in self.follower.output(), f"the follower to print {text!r}")

    def cut_over(self):
        """Promotes while a client counts, until the source refuses it."""
        client = connect(self.source.owner("acknowledged").port)
        replies = [client.execute_command("INCR", "acknowledged")]

        def count():
            try:
                while True:
                    replies.append(client.execute_command("INCR", "acknowledged"))
                    time.sleep(0.002)
            except redis.RedisError as error:
                replies.append(str(error))

        thread = threading.Thread(target=count, daemon=True)
        thread.start()
        output = self.lab.tool("promote", *self.words)
        thread.join(30)
        assert "NOREPLICAS" in replies[-1], replies[-1]
        assert int(self.standby.client().execute_command("GET", "acknowledged")) == replies[-2]
        self.pause_ms = re.search(r"stopped for (\d+) ms", output)[1]

    def compare(self):
        expected = self.source.contents()
        assert_same(expected, self.standby.contents(self.source.databases))
        assert self.standby.client().execute_command("FCALL", "answer", 0) == 42
        for node in self.source.nodes:
            assert int(node.call("CONFIG", "GET", "min-replicas-to-write")[1]) > 1000
        self.follower.process.wait(90)
        return f"{len(expected)} identical keys, {self.full_syncs()} full syncs, writes stopped for {self.pause_ms} ms"


def server(lab, program, keys, rate):
    """A single server into a single node, with a follower that restarts while database 1 is selected."""
    source = Source(lab, program)
    source.fill(keys)
    call = source.primary().call
    call("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@read")
    Traffic(source, rate).write(1000)
    migration = Migration(lab, source, lab.single(), source.address, "--cluster-users")
    assert call("SET", "waited", 1) and call("WAIT", 1, 300) == 0

    migration.catch_up(db=1)
    migration.follower.restart()
    migration.catch_up(db=1)
    with Traffic(source, rate, WRITES + ["MOVE @count 1", "SWAPDB 0 2; SWAPDB 2 0", "RENAME @set other"]):
        source.client(1).execute_command("FLUSHDB")
        call("CLIENT", "KILL", "TYPE", "replica")
        migration.catch_up()
        migration.cut_over()

    assert source.primary().info("stats")["sync_full"] == "1"
    assert migration.standby.client().execute_command("AUTH", "app", "secret")
    return migration.compare()


def gaps(lab, program, keys, rate):
    """A single server into a cluster: a lost backlog, an empty restart and a failed cutover."""
    source = Source(lab, program)
    node = source.primary()
    node.call("CONFIG", "SET", "repl-backlog-size", "16kb", "repl-diskless-sync", "no")
    migration = Migration(lab, source, lab.cluster(shards=2))

    migration.follower.kill()
    source.fill(keys)
    migration.follower.start()
    migration.wait_for_line("(behind)")
    migration.catch_up()

    expected = source.contents()
    node.restart(empty=True)
    migration.wait_for_line("Holding")
    lab.tool("promote", *migration.words, succeeds=False)
    assert_same(expected, migration.standby.contents())
    assert migration.standby.client().execute_command("FUNCTION", "LIST")

    migration.follower.kill()
    source.fill(keys // 2)
    migration.follower = lab.start_tool("follow", *migration.words, "--cluster-resync")
    migration.catch_up()

    node.call("DEBUG", "POPULATE", 1, "unreplicated")
    assert "key counts differ" in lab.tool("promote", *migration.words, succeeds=False)
    assert node.call("DEL", "unreplicated:0") == 1
    with open(node.info("server")["config_file"]) as file:
        assert "min-replicas-to-write 1000000" not in file.read()

    migration.follower.kill()
    with Traffic(source, rate):
        migration.cut_over()
    return migration.compare()


def unsupported(lab, program, *_):
    """A command that the standby does not know ends the follower. The source also has a password."""
    source = Source(lab, program)
    node = source.primary()
    node.command += ["--rename-command", "LPUSH", "UNHEARD"]
    node.restart()
    node.call("ACL", "SETUSER", "mover", "on", ">secret", "+info", "+psync", "+replconf", "+function|list")
    migration = Migration(lab, source, lab.single(), f"mover:secret@{source.address}")

    node.call("UNHEARD", "list", 1)
    assert migration.follower.process.wait(30) != 0
    migration.wait_for_line("not supported: UNHEARD list")
    return "the follower has stopped"


def fence(lab, program, *_):
    """The source refuses writes even after a restart, or else the cutover needs the user's consent."""
    source = Source(lab, program)
    Migration(lab, source, lab.single()).cut_over()
    node = source.primary()
    node.restart()
    [reply] = node.client.pipeline(transaction=False).set("late", 1).execute(raise_on_error=False)
    assert "NOREPLICAS" in str(reply), reply

    migration = Migration(lab, Source(lab, program, has_config_files=False), lab.single())
    output = lab.tool("promote", *migration.words, succeeds=False)
    assert "--cluster-temporary-fence" in output and "No role was changed" in output, output
    migration.words.append("--cluster-temporary-fence")
    migration.cut_over()
    return "the fence has survived a restart"


def counted(lab, program, *_):
    """The follower does not stand in for a replica of min-replicas-to-write, unless it is told to."""
    source = Source(lab, program)
    node = source.primary()
    migration = Migration(lab, source, lab.single())
    node.call("CONFIG", "SET", "min-replicas-to-write", 1)
    assert migration.follower.process.wait(30) != 0
    migration.wait_for_line("--cluster-count-as-replica")

    # A new follower never attaches, even if it may not read the directive.
    syncs = node.info("stats")["sync_partial_ok"]
    for rule in ("-config", "+config"):
        node.call("ACL", "SETUSER", "default", rule)
        assert "--cluster-count-as-replica" in lab.tool("follow", *migration.words, succeeds=False)
    assert node.info("stats")["sync_partial_ok"] == syncs

    migration.follower = lab.start_tool("follow", *migration.words, "--cluster-count-as-replica")
    migration.catch_up()
    migration.cut_over()
    return "the follower has asked for consent"


def indexes(lab, program, *_):
    """The cutover names all missing indexes before it stops any write. These servers have no search
    module, so a proxy answers FT._LIST with the members of a set."""
    source = Source(lab, program)
    wanted = [(0, "books"), (0, "films")] + ([(3, "books")] if source.is_valkey else [])
    for db, name in wanted:
        source.client(db).sadd("indexes", name)
    request = b"*1\r\n$8\r\nFT._LIST\r\n"
    proxy = Proxy(source.primary().port, rewrite=lambda data: data.replace(request, b"SMEMBERS indexes\r\n"))
    migration = Migration(lab, source, lab.single(), proxy.address)

    while wanted:
        output = lab.tool("promote", *migration.words, succeeds=False)
        named = [(int(db), name) for name, db in re.findall(r'"(\w+)" in database (\d+)', output)]
        assert named == wanted and "No role was changed" in output, output
        db, name = wanted.pop(0)
        migration.standby.client(db).execute_command("FT.CREATE", name, "SCHEMA", "title", "TEXT")
    migration.cut_over()
    return "the cutover has waited for all indexes"


def stall(lab, program, keys, rate):
    """A standby that hangs costs neither the follower's memory nor the source's output buffer."""
    source = Source(lab, program)
    source.fill(keys)
    call = source.primary().call
    call("CONFIG", "SET", "repl-backlog-size", "1mb", "client-output-buffer-limit", "replica 32mb 0 0")
    migration = Migration(lab, source, lab.single())

    process = migration.standby.primary().process
    process.send_signal(signal.SIGSTOP)
    megabytes = max(150, keys // 20)
    for _ in range(megabytes * 10):
        call("SET", "bulk", os.urandom(100_000))
    process.send_signal(signal.SIGCONT)
    migration.catch_up()

    with open(f"/proc/{migration.follower.process.pid}/status") as status:
        peak_mb = int(re.search(r"VmHWM:\s*(\d+)", status.read())[1]) // 1024
    assert migration.full_syncs() == 1 and peak_mb < 100, peak_mb
    migration.cut_over()
    return f"{migration.compare()}, {peak_mb} MB of memory for {megabytes} MB of changes"


def sentinel(lab, program, keys, rate):
    """Sentinel into a failover group, with a failover that the old primary learns of only later."""
    source = Source(lab, program, replicas=1)
    old, new = source.nodes
    source.fill(keys)
    port = free_port()
    path = os.path.join(lab.directory, "sentinel.conf")
    with open(path, "w") as file:
        file.write(f"port {port}\nsentinel monitor main {HOST} {old.port} 1\n")
    Process(lab, [program, path, "--sentinel"])
    call = connect(port).execute_command
    wait_until(lambda: call("SENTINEL", "REPLICAS", "main"), "Sentinel")

    with Traffic(source, rate):
        migration = Migration(lab, source, lab.group(), f"{HOST}:{port}", "--cluster-from-name", "main")
        repeat_until(lambda: call("SENTINEL", "FAILOVER", "main"), new.is_primary, "a failover")
        source.wait_ready()
        migration.catch_up()
        migration.standby.failover(kill=True)
        migration.cut_over()

    assert migration.full_syncs() == 1
    return migration.compare()


def cluster(lab, program, keys, rate):
    """Three shards into two, with a crash, a manual failover, and both kinds of reshard."""
    source = Source(lab, program, shards=3, replicas=1, clustered=True)
    source.fill(keys)
    with Traffic(source, rate):
        migration = Migration(lab, source, lab.cluster(shards=2, options=source.sharding))
        source.failover(0, kill=True)
        migration.catch_up()

        migration.follower.kill()
        source.failover(1)
        migration.follower.start()
        migration.catch_up()
        assert migration.full_syncs() == 3

        first, second, third = source.primaries()
        busy = {slot_of(tag) for tag in range(TAGS)}.intersection(first.slots())
        for slot in sorted(busy.union(range(keys // 100))):
            source.move_keys(slot, first, second)
        source.move_atomically(14000, 16000, third, first)
        migration.catch_up()
        assert migration.full_syncs() <= 7
        migration.cut_over()
    return migration.compare()


def reshard(lab, program, keys, rate):
    """A short form of `cluster` for the test suite, with a restart of the follower and no failovers."""
    source = Source(lab, program, shards=2, clustered=True)
    source.fill(keys)
    first, second = source.primaries()
    with Traffic(source, rate):
        migration = Migration(lab, source, lab.single())
        source.move_keys(slot_of(0), second, first)
        source.move_atomically(9000, 10000, second, first)
        migration.follower.restart()
        migration.catch_up()
        migration.cut_over()

    assert second.info("stats")["sync_full"] == "1"
    return migration.compare()


def moves(lab, program, keys, rate):
    """A cluster into a single node: an open slot, unobserved moves, and a shard that comes and goes."""
    source = Source(lab, program, shards=2, clustered=True)
    source.fill(keys)
    Traffic(source, rate).write(500)
    migration = Migration(lab, source, lab.single())
    call = migration.standby.client().execute_command
    slot = slot_of(0)
    other, owner = source.primaries()

    def check_open_slot():
        owner.call("SET", "{1}later", 1)
        wait_until(lambda: call("GET", "{1}later"), "a write after the deletions")
        assert call("GET", "{0}mark")
        assert "is migrating" in lab.tool("promote", *migration.words, "--cluster-wait", 1, succeeds=False)

    source.add_shard()
    new = source.wait_ready().primary(2)
    source.move_keys(slot, owner, new, check_open_slot)
    migration.catch_up()
    source.move_keys(slot, new, owner)
    migration.catch_up()

    migration.follower.kill()
    source.move_keys(slot, owner, other)
    source.move_atomically(9000, 10000, owner, other)
    other.call("DEL", "{1}later" if source.owner(1) is other else "{0}mark")
    source.move_keys(slot, other, owner)
    source.move_atomically(9000, 10000, other, owner)
    source.move_keys(slot_of(2), other, owner)
    migration.follower.start()
    migration.catch_up()

    migration.cut_over()
    return migration.compare()


def main():
    functions = (server, gaps, unsupported, fence, counted, indexes, stall, sentinel, cluster, reshard, moves)
    scenarios = {function.__name__: function for function in functions}
    parser = arguments(__doc__)
    parser.add_argument("--source", action="append", required=True, help="redis-server or valkey-server")
    parser.add_argument("--only", action="append", choices=scenarios)
    options = parser.parse_args()

    for program in options.source:
        version = re.search(r"v=(\S+)", subprocess.check_output([program, "--version"], text=True))[1]
        for name in options.only or scenarios:
            started = time.monotonic()
            with Lab(options.server, feed_size=None) as lab:
                keys = round(10_000 * options.scale)
                report = scenarios[name](lab, os.path.abspath(program), keys, 2000 * options.scale)
            print(f"{version} {name}: {report} ({time.monotonic() - started:.0f} s)", flush=True)


if __name__ == "__main__":
    main()
