"""What the acceptance tests of the change feed share: deployments, faults, a workload and a comparison.

    with Lab(arguments(__doc__).parse_args().server) as lab:
        source = lab.cluster(shards=3, replicas=1)
        with Workload(source):
            source.failover()
            source.move_slots()
        assert_same(source.contents(), ...)

Needs redis-py. A lab stops its processes at the end, and keeps its directory only after a failure.
"""

import argparse
import functools
import os
import pathlib
import random
import shutil
import sys
import tempfile
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "lib"))

import servers
from servers import HOST, ChildProcess, free_port, server_options

SLOTS = 16384
# For shards with two replicas, whose failovers must lose nothing.
QUORUM = ["--min-replicas-to-ack", "1", "--appendonly", "yes"]


def arguments(description):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--server", required=True, help="the redis-rust binary")
    parser.add_argument("--scale", type=float, default=1, help="1 is the full size")
    return parser


wait_until = functools.partial(servers.wait_until, errors=[redis.RedisError])


def connect(port, db=0):
    """A client that returns RESP2 replies unparsed, and never sends a command twice."""
    client = redis.Redis(HOST, port, db, protocol=2, socket_timeout=30, retry=Retry(NoBackoff(), 0))
    client.response_callbacks.clear()
    return client


class Process(ChildProcess):
    """A process of a lab, in a directory of its own."""

    def __init__(self, lab, command):
        directory = os.path.join(lab.directory, str(len(lab.processes)))
        os.mkdir(directory)
        super().__init__(command, directory, directory + ".log")
        lab.processes.append(self)

    def restart(self, empty=False):
        self.kill()
        if empty:
            shutil.rmtree(self.directory)
            os.mkdir(self.directory)
        self.start()


class Node(Process):
    def __init__(self, lab, options, clustered=False, ports=None):
        self.port, self.bus_port = ports or (free_port(), free_port())
        self.address = f"{HOST}:{self.port}"
        self.proxy_port = self.port
        self.client = connect(self.port)
        self.call = self.client.execute_command

        config_file = [os.path.join(lab.directory, f"{self.port}.conf")] if lab.has_config_files else []
        for path in config_file:
            open(path, "w").close()

        command = [lab.server, *config_file, *server_options(self.port), *lab.node_options()]
        if clustered:
            self.proxy_port = free_port()
            command += ["--standalone-port", self.proxy_port, "--cluster-port", self.bus_port]
            command += ["--cluster-node-timeout", 3000, "--cluster-secret", "a secret of the whole cluster"]
        super().__init__(lab, command + list(options))

    def start(self):
        super().start()
        self.client.connection_pool.disconnect()
        wait_until(lambda: self.info("persistence")["loading"] == "0", f"the node in {self.directory}")

    def info(self, section="everything"):
        lines = self.call("INFO", section).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def is_primary(self):
        return self.is_running() and self.info("replication")["role"] == "master"

    def id(self):
        return self.call("CLUSTER", "MYID")

    def slots(self):
        ranges = [entry for entry in self.call("CLUSTER", "SLOTS") if entry[2][1] == self.port]
        return [slot for entry in ranges for slot in range(entry[0], entry[1] + 1)]


class Deployment:
    """A single node, a failover group or a cluster. `shards` lists the nodes of each shard."""

    def __init__(self, lab, shards, options=()):
        self.lab = lab
        self.shards = shards
        self.options = options

    @property
    def nodes(self):
        return [node for shard in self.shards for node in shard if node.is_running()]

    @property
    def address(self):
        return self.nodes[0].address

    @property
    def proxy_address(self):
        return f"{HOST}:{self.nodes[0].proxy_port}"

    def client(self, db=0):
        """A client for all keys, through a random node."""
        return connect(random.choice(self.nodes or self.shards[0]).proxy_port, db)

    def primary(self, shard=0):
        def only_primary():
            found = [node for node in self.shards[shard] if node.is_primary()]
            return len(found) == 1 and found[0]

        return wait_until(only_primary, f"a primary of shard {shard}")

    def primaries(self):
        return [self.primary(shard) for shard in range(len(self.shards))]

    def wait_ready(self):
        def is_ready(node):
            if not node.is_primary() and node.info("replication").get("master_link_status") != "up":
                return False
            if "--cluster-enabled" in node.command and b"state:ok" not in node.call("CLUSTER", "INFO"):
                return False
            return connect(node.proxy_port).execute_command("DBSIZE") is not None

        self.primaries()
        wait_until(lambda: all(map(is_ready, self.nodes)), "the deployment")
        return self

    def add_shard(self, replicas=0, slots=None):
        """Adds a shard to a cluster, and returns its index. `slots` is an unassigned (first, last)."""
        shard = [Node(self.lab, self.options, clustered=True) for _ in range(1 + replicas)]
        self.shards.append(shard)
        if slots:
            shard[0].call("CLUSTER", "SET-CONFIG-EPOCH", len(self.shards))
            shard[0].call("CLUSTER", "ADDSLOTSRANGE", *slots)

        for node in shard:
            for other in self.nodes[: self.nodes.index(node)]:
                other.call("CLUSTER", "MEET", HOST, node.port, node.bus_port)
        for node in shard[1:]:
            wait_until(lambda: node.call("CLUSTER", "REPLICATE", shard[0].id()), "a replica")
        return len(self.shards) - 1

    def failover(self, shard=None, kill=False):
        """Replaces a primary, either with CLUSTER FAILOVER or by killing and later restarting it."""
        shard = random.randrange(len(self.shards)) if shard is None else shard
        old = self.primary(shard)
        if kill:
            old.kill()
            self.primary(shard)
            old.start()
        else:
            new = random.choice([node for node in self.shards[shard] if node is not old])
            repeat_until(lambda: new.call("CLUSTER", "FAILOVER"), new.is_primary, "a failover")
        self.wait_ready()

    def move_slots(self, source=None, target=None, count=500):
        """Moves up to `count` slots atomically between two shards, by default random ones."""
        shards = range(len(self.shards))
        if source is None:
            source = random.choice([n for n in shards if n != target and len(self.primary(n).slots()) > count])
        if target is None:
            target = random.choice([n for n in shards if n != source])

        slots = set(self.primary(source).slots()[:count])
        firsts = [slot for slot in slots if slot - 1 not in slots]
        lasts = [slot for slot in slots if slot + 1 not in slots]

        def migrate():
            command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *sorted(firsts + lasts)]
            self.primary(source).call(*command, "NODE", self.primary(target).id())

        def has_moved():
            return slots <= set(self.primary(target).slots()) - set(self.primary(source).slots())

        repeat_until(migrate, has_moved, "a slot migration")
        return sorted(slots)

    def contents(self, databases=(0, 1)):
        """Maps (database, key) to the key's type, expiry time and value."""
        return wait_until(lambda: [contents(self.client, databases)], "the contents")[0]


def repeat_until(action, condition, what):
    """Runs `action` every few seconds, because a failover or a migration can be refused or aborted."""
    due = 0

    def step():
        nonlocal due
        if condition():
            return True
        if time.monotonic() > due:
            action()
            due = time.monotonic() + 6

    wait_until(step, what)


class Lab:
    """Owns processes and their directories. Options are lists of command-line words."""

    def __init__(self, server, feed_size="256mb"):
        self.directory = tempfile.mkdtemp(prefix="change-feed-")
        self.server = os.path.abspath(server)
        self.cli_path = os.path.join(self.directory, "redis-cli")
        os.symlink(self.server, self.cli_path)
        self.processes = []
        self.has_config_files = False
        self.options = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]
        if feed_size:
            self.options += ["--change-feed-size", feed_size]

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for process in self.processes:
            process.kill()
        if failure:
            print(f"The logs are in {self.directory}")
        else:
            shutil.rmtree(self.directory)

    def node_options(self):
        """The options that a new node gets in any topology."""
        return self.options

    def single(self, options=()):
        return Deployment(self, [[Node(self, options)]])

    def group(self, size=3, options=()):
        ports = [(free_port(), free_port()) for _ in range(size)]
        options = ["--failover-group", f"group{ports[0][0]}", "--cluster-bootstrap-nodes", size, *options]
        options += ["--cluster-seeds", *(f"{HOST}:{port}@{bus_port}" for port, bus_port in ports)]
        return Deployment(self, [[Node(self, options, True, pair) for pair in ports]]).wait_ready()

    def cluster(self, shards=3, replicas=0, options=()):
        options = ["--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no", *options]
        cluster = Deployment(self, [], options)
        for shard in range(shards):
            cluster.add_shard(replicas, (SLOTS * shard // shards, SLOTS * (shard + 1) // shards - 1))
        return cluster.wait_ready()

    def tool(self, *words, succeeds=True):
        """Runs `redis-cli --cluster WORDS` to its end, and returns its output."""
        process = self.start_tool(*words)
        assert (process.process.wait(600) == 0) == succeeds, process.output()
        return process.output()

    def start_tool(self, *words):
        return Process(self, [self.cli_path, "--cluster", *words])


# `@` is a hash tag, `#` a counter, and `?` a digit. Several commands form a transaction.
CORE_WRITES = [
    "SET @string #", "APPEND @string ?", "INCR @count", "INCRBYFLOAT @float 0.?", "SETBIT @bits ? 1",
    "MSET @a # @b #", "DEL @a @string", "UNLINK @b", "RENAME @a @b", "COPY @hash @copy REPLACE",
    "SET @brief # PX 5?", "SET @lasting # EX 9000", "PERSIST @lasting", "PFADD @unique #",
    "RPUSH @list # ?", "LPOP @list", "LMOVE @list @done LEFT RIGHT", "HSET @hash f? #", "HDEL @hash f?",
    "SADD @set m? #", "SPOP @set", "ZINCRBY @zset 1 m?", "ZPOPMIN @zset", "GEOADD @geo 1? 4? m?",
    "XADD @stream MAXLEN 50 * n #", "XGROUP CREATE @stream g 0 MKSTREAM",
    "XREADGROUP GROUP g c? COUNT 1 STREAMS @stream >", "INCR @count; RPUSH @list #; HINCRBY @hash n 1",
    "EVAL redis.call('rpush',KEYS[1],redis.call('incr',KEYS[2])) 2 @list @count",
]
ALL_WRITES = CORE_WRITES + [
    "HPEXPIRE @hash 5? FIELDS 1 f?", "HEXPIRE @hash 9000 FIELDS 1 f?", "SPEXPIRE @set 5? MEMBERS 1 m?",
    "JSON.SET @json $ [#]", "JSON.ARRAPPEND @json $ #", "BF.ADD @bloom #", "CF.ADD @cuckoo #",
    "CMS.INITBYDIM @cms 20 3", "CMS.INCRBY @cms m? 1", "TOPK.RESERVE @top 3", "TOPK.ADD @top m?",
    "TDIGEST.CREATE @digest", "TDIGEST.ADD @digest #", "VADD @vectors VALUES 2 1? # m?", "ARSET @array ? #",
    "TS.ADD @series # ?", "TS.CREATE @sums", "TS.CREATERULE @series @sums AGGREGATION sum 1000",
]


class Workload:
    """Writes random commands in the background, ignoring failures, while it is used as a context."""

    def __init__(self, deployment, rate=1000, writes=ALL_WRITES, databases=(0, 1), tags=40):
        self.deployment = deployment
        self.rate = rate
        self.writes = writes
        self.databases = databases
        self.tags = tags
        self.clients = {}
        self.sent = 0
        self.acknowledged = 0
        self.stopped = threading.Event()

    def write(self, count):
        """Sends `count` writes in one pipeline, to one of the databases."""
        db = random.choice(self.databases)
        if db not in self.clients:
            self.clients[db] = self.deployment.client(db)

        pipeline = self.clients[db].pipeline(transaction=False)
        last_replies = []
        for _ in range(count):
            self.sent += 1
            text = random.choice(self.writes).replace("@", f"{{{random.randrange(self.tags)}}}")
            text = text.replace("#", str(self.sent)).replace("?", str(random.randrange(10)))
            for command in (f"MULTI;{text};EXEC" if ";" in text else text).split(";"):
                pipeline.execute_command(*command.split())
            last_replies.append(len(pipeline) - 1)

        try:
            replies = pipeline.execute(raise_on_error=False)
            self.acknowledged += sum(not isinstance(replies[n], Exception) for n in last_replies)
        except (redis.RedisError, OSError):
            del self.clients[db]

    def run(self):
        while not self.stopped.wait(0.05):
            self.write(max(1, round(self.rate * 0.05)))

    def __enter__(self):
        self.stopped.clear()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join()
        # Lets the short expiry times pass, so that the contents no longer change.
        time.sleep(0.1)


def value_of(call, key, kind):
    """A value in a form that does not depend on its encoding."""
    if kind == b"string":
        value = call("GET", key)
        # A HyperLogLog caches its cardinality in its header.
        return value[16:] if value and value.startswith(b"HYLL") else value
    if kind == b"list":
        return call("LRANGE", key, 0, -1)
    if kind == b"set":
        return sorted(call("SMEMBERS", key))
    if kind == b"zset":
        return call("ZRANGE", key, 0, -1, "WITHSCORES")
    if kind == b"hash":
        fields = sorted(call("HKEYS", key))
        if not fields:
            return None
        try:
            expiry = call("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        except redis.ResponseError as error:
            if "unknown command" not in str(error):
                raise
            expiry = [-1] * len(fields)
        return list(zip(fields, call("HMGET", key, *fields), expiry))
    if kind == b"stream":
        groups = [(group[1], group[7], call("XPENDING", key, group[1])) for group in call("XINFO", "GROUPS", key)]
        return call("XRANGE", key, "-", "+"), groups
    if kind == b"array":
        return call("ARSCAN", key, 0, call("ARLEN", key))
    if kind == b"vectorset":
        return [(name, call("VEMB", key, name)) for name in call("VRANGE", key, "-", "+", -1)]
    if kind == b"TSDB-TYPE":
        return call("TS.RANGE", key, "-", "+")
    if kind == b"ReJSON-RL":
        return call("JSON.GET", key)
    return call("DUMP", key)


def contents(client_for, databases=(0, 1)):
    """Reads all keys through `client_for(db)`, which returns a client from `connect`."""
    found = {}
    for db in databases:
        client = client_for(db)
        keys = client.execute_command("KEYS", "*")
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.type(key).pexpiretime(key)
        replies = pipeline.execute()
        for key in keys:
            pipeline.get(key)
        strings = pipeline.execute(raise_on_error=False)

        for key, kind, expiry, value in zip(keys, replies[::2], replies[1::2], strings):
            if not isinstance(value, bytes) or value.startswith(b"HYLL"):
                value = value_of(client.execute_command, key, kind)
            if value not in (None, []) or kind == b"TSDB-TYPE":
                found[db, key] = (kind, expiry, value)
    return found


def assert_same(expected, actual):
    different = sorted(key for key in expected.keys() | actual.keys() if expected.get(key) != actual.get(key))
    lines = [f"{key}: {expected.get(key)!r:.300} != {actual.get(key)!r:.300}" for key in different[:5]]
    assert not different, f"{len(different)} of {len(expected)} keys differ:\n" + "\n".join(lines)
