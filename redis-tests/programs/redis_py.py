"""Checks of redis-py, the client library of most Python programs, and of its fork valkey-py.

    redis_py.py CHECK PROTOCOL PORT

runs one of the checks below, with RESP2 or RESP3, against the server on a local port. In a cluster
this is any node. If the check fails, the program prints the reason and its exit code is not 0.
redis-tests/suite/redis_py.tcl runs it.
"""

import asyncio
import faulthandler
import queue
import sys
import threading
import time

import redis
import redis.asyncio
import valkey
from redis.cache import CacheConfig
from redis.cluster import ClusterNode, RedisCluster

PATIENCE_S = 10
# A check that hangs for this time prints its stack and ends.
LIMIT_S = 50


def equal(expected, actual):
    if expected != actual:
        raise AssertionError(f"expected {expected!r}, got {actual!r}")


def wait_until(what, condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"waited too long: {what}")
        time.sleep(0.002)


def client(protocol, port, **options):
    options.setdefault("decode_responses", True)
    return redis.Redis(port=port, protocol=protocol, **options)


def next_message(pubsub, **options):
    """The type, pattern, channel and data of the next message."""
    message = None
    deadline = time.monotonic() + PATIENCE_S
    while message is None and time.monotonic() < deadline:
        message = pubsub.get_message(timeout=0.5, **options)
    if message is None:
        raise AssertionError("no message")
    return tuple(message[field] for field in ("type", "pattern", "channel", "data"))


def calls_of(server, command):
    return server.info("commandstats").get(f"cmdstat_{command}", {"calls": 0})["calls"]


# ---- client-side caching


def cache(protocol, port):
    """A cached key is not read from the server again until a client changes it."""
    writer = client(protocol, port)
    reader = client(protocol, port, cache_config=CacheConfig())
    writer.mset({"a": "1", "b": "2"})
    writer.hset("h", mapping={"f": "1"})

    def read():
        return reader.get("a"), reader.mget("a", "b"), reader.hgetall("h")

    expected = ("1", ["1", "2"], {"f": "1"})
    equal(expected, read())
    before = calls_of(writer, "get"), calls_of(writer, "mget"), calls_of(writer, "hgetall")
    for _ in range(20):
        equal(expected, read())
    after = calls_of(writer, "get"), calls_of(writer, "mget"), calls_of(writer, "hgetall")
    equal(before, after)
    equal(3, reader.get_cache().size)

    def becomes(value, key="a"):
        wait_until(f"{key} to become {value}", lambda: reader.get(key) == value)

    def expire_while_cached():
        writer.set("a", "brief", px=30)
        # A slow reader misses the value.
        wait_until("a to change", lambda: reader.get("a") in ("brief", None))

    for change, value in [
        (lambda: writer.set("a", "x"), "x"),
        (lambda: writer.append("a", "y"), "xy"),
        (lambda: writer.rename("b", "a"), "2"),
        (lambda: writer.set("a", "z"), "z"),
        (expire_while_cached, None),
        (lambda: writer.set("a", "1"), "1"),
        (lambda: writer.delete("a"), None),
    ]:
        change()
        becomes(value)
    writer.hset("h", "g", "2")
    wait_until("h to change", lambda: reader.hgetall("h") == {"f": "1", "g": "2"})
    writer.flushall()
    wait_until("h to be gone", lambda: reader.hgetall("h") == {})


def cache_own_writes(protocol, port):
    """A client's own changes also invalidate its cache, in transactions and pipelines too."""
    both = client(protocol, port, cache_config=CacheConfig())
    for n in range(200):
        both.set("k", n)
        equal(str(n), both.get("k"))
        equal(str(n), both.get("k"))
    with both.pipeline(transaction=True) as transaction:
        transaction.get("k")
        transaction.incr("k")
        transaction.get("k")
        equal(["199", 200, "200"], transaction.execute())
    equal("200", both.get("k"))
    both.flushdb()
    equal(None, both.get("k"))


def cache_threads(protocol, port):
    """Threads with small caches never read a value that is older than the one before.

    Each thread has its own client. With a shared client, redis-py sometimes hangs:
    one thread reads from a connection while another thread waits for a reply there.
    """
    writer = client(protocol, port)
    writer.set("n", 0)
    done, failures = threading.Event(), queue.Queue()

    def look():
        reader = client(protocol, port, cache_config=CacheConfig(max_size=2))
        last, turn = 0, 0
        while not done.is_set():
            turn += 1
            value = int(reader.get("n"))
            if value < last:
                failures.put(f"{value} after {last}")
                return
            last = value
            # Other keys evict `n` from the cache.
            reader.get(f"other:{turn % 3}")
        try:
            wait_until("the last value", lambda: reader.get("n") == "200")
        except AssertionError as error:
            failures.put(str(error))

    threads = [threading.Thread(target=look) for _ in range(4)]
    for thread in threads:
        thread.start()
    for _ in range(200):
        writer.incr("n")
    done.set()
    for thread in threads:
        thread.join()
    equal([], list(failures.queue))


def redirection(protocol, port):
    """Invalidation messages redirected to another connection, which subscribes to a channel."""
    writer, reader = client(protocol, port), client(protocol, port, single_connection_client=True)
    listener = client(2, port, client_name="listener").pubsub(ignore_subscribe_messages=True)
    listener.subscribe("__redis__:invalidate")
    wait_until("the subscription", lambda: writer.pubsub_numsub("__redis__:invalidate")[0][1])
    listener_id = next(int(c["id"]) for c in writer.client_list() if c["name"] == "listener")
    reader.execute_command("CLIENT", "TRACKING", "ON", "REDIRECT", listener_id)
    equal(listener_id, reader.client_getredir())
    reader.get("k")
    writer.set("k", 1)
    equal(("message", None, "__redis__:invalidate", ["k"]), next_message(listener))
    writer.flushall()
    equal(("message", None, "__redis__:invalidate", None), next_message(listener))


def valkey_cache(protocol, port):
    """valkey-py has a cache of its own. It belongs to a connection."""
    writer = valkey.Valkey(port=port, protocol=protocol)
    reader = valkey.Valkey(port=port, protocol=protocol, cache_enabled=True)
    writer.set("k", "1")
    equal(b"1", reader.get("k"))
    before = calls_of(writer, "get")
    equal([b"1"] * 20, [reader.get("k") for _ in range(20)])
    equal(before, calls_of(writer, "get"))
    writer.set("k", "2")
    wait_until("k to change", lambda: reader.get("k") == b"2")


# ---- fields that expire


def field_expiry(protocol, port):
    """A field that expires also leaves the cache of a client."""
    server = client(protocol, port)
    reader = client(3, port, cache_config=CacheConfig())
    equal(1, server.hsetex("h", mapping={"a": "1", "b": "2", "c": "3"}, ex=1000))
    equal([1, -2], server.hexpire("h", 2000, "a", "none", gt=True))
    equal([1], server.hpersist("h", "b"))
    equal([True, False], [seconds > 1000 for seconds in server.httl("h", "a", "b")])
    equal(["3"], server.hgetdel("h", "c"))
    equal({"a": "1", "b": "2"}, reader.hgetall("h"))
    equal(["1"], server.hgetex("h", "a", px=20))
    wait_until("the field to expire", lambda: reader.hgetall("h") == {"b": "2"})


def valkey_field_expiry(protocol, port):
    server = valkey.Valkey(port=port, protocol=protocol, decode_responses=True)
    server.hset("h", "stays", "1")
    equal(True, bool(server.hsetex("h", "long", "2", ex=1000)))
    equal(False, bool(server.hsetex("h", "long", "3", px=1, fnx=True)))
    equal(True, bool(server.hsetex("h", "short", "4", px=20)))
    wait_until("the field to expire", lambda: server.hgetall("h") == {"stays": "1", "long": "2"})


# ---- pub/sub


def messages(protocol, port):
    """Replies and messages for channels and patterns arrive in order."""
    server = client(protocol, port)
    pubsub = server.pubsub()
    pubsub.subscribe("c1", "c2")
    pubsub.psubscribe("c*")
    equal(("subscribe", None, "c1", 1), next_message(pubsub))
    equal(("subscribe", None, "c2", 2), next_message(pubsub))
    equal(("psubscribe", None, "c*", 3), next_message(pubsub))
    equal({"c1", "c2"}, set(server.pubsub_channels()))
    equal([("c1", 1), ("none", 0)], list(map(tuple, server.pubsub_numsub("c1", "none"))))
    equal(1, server.pubsub_numpat())
    equal(2, server.publish("c1", "hello"))
    equal(("message", None, "c1", "hello"), next_message(pubsub))
    equal(("pmessage", "c*", "c1", "hello"), next_message(pubsub))
    equal(1, server.publish("c3", "other"))
    equal(("pmessage", "c*", "c3", "other"), next_message(pubsub))
    equal(None, pubsub.get_message(timeout=0.05))
    if protocol == 2:
        pubsub.ping("there")
        equal(("pong", None, None, "there"), next_message(pubsub))
    pubsub.unsubscribe("c1")
    equal(("unsubscribe", None, "c1", 2), next_message(pubsub))
    pubsub.punsubscribe()
    equal(("punsubscribe", None, "c*", 1), next_message(pubsub))
    equal(0, server.publish("c1", "nobody"))
    pubsub.unsubscribe()
    equal(("unsubscribe", None, "c2", 0), next_message(pubsub))
    pubsub.close()
    wait_until("no channel is left", lambda: server.pubsub_channels() == [])


def many_messages(protocol, port):
    """Small and large messages from a pipeline arrive once and in order."""
    server = client(protocol, port)
    pubsub = server.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe("c")
    wait_until("the subscription", lambda: server.pubsub_numsub("c")[0][1] == 1)
    sent = [f"{n}:" + "x" * (n * 37 % 5000) for n in range(2000)]
    with server.pipeline(transaction=False) as pipeline:
        for message in sent:
            pipeline.publish("c", message)
        equal([1] * len(sent), pipeline.execute())
    got = []
    while len(got) < len(sent):
        got.append(next_message(pubsub)[3])
    equal(sent, got)


def threads_and_handlers(protocol, port):
    """Message handlers in a separate thread."""
    server = client(protocol, port)
    got = queue.Queue()
    pubsub = server.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe(c=lambda message: got.put(("c", message["data"])))
    pubsub.psubscribe(**{"d*": lambda message: got.put((message["channel"], message["data"]))})
    wait_until("the subscriptions", lambda: server.pubsub_numpat() == 1)
    thread = pubsub.run_in_thread(sleep_time=0.01, daemon=True)
    for n in range(100):
        server.publish("c", n)
        server.publish(f"d{n}", n)
    expected = [pair for n in range(100) for pair in (("c", str(n)), (f"d{n}", str(n)))]
    equal(expected, [got.get(timeout=PATIENCE_S) for _ in expected])
    thread.stop()
    thread.join(PATIENCE_S)
    equal(False, thread.is_alive())


def keyspace_events(protocol, port):
    """Keyspace events."""
    server = client(protocol, port)
    server.config_set("notify-keyspace-events", "KEA")
    pubsub = server.pubsub(ignore_subscribe_messages=True)
    pubsub.psubscribe("__key*@0__:*")
    wait_until("the subscription", lambda: server.pubsub_numpat() == 1)
    server.set("k", 1)
    server.expire("k", 100)
    server.rename("k", "l")
    server.set("m", 1, px=10)
    expected = [
        ("__keyspace@0__:k", "set"),
        ("__keyevent@0__:set", "k"),
        ("__keyspace@0__:k", "expire"),
        ("__keyevent@0__:expire", "k"),
        ("__keyspace@0__:k", "rename_from"),
        ("__keyevent@0__:rename_from", "k"),
        ("__keyspace@0__:l", "rename_to"),
        ("__keyevent@0__:rename_to", "l"),
        ("__keyspace@0__:m", "set"),
        ("__keyevent@0__:set", "m"),
        ("__keyspace@0__:m", "expire"),
        ("__keyevent@0__:expire", "m"),
        ("__keyspace@0__:m", "expired"),
        ("__keyevent@0__:expired", "m"),
    ]
    equal(expected, [next_message(pubsub)[2:] for _ in expected])
    server.config_set("notify-keyspace-events", "")


def asyncio_messages(protocol, port):
    """The asyncio client: one task subscribes while another publishes."""

    async def run():
        server = redis.asyncio.Redis(port=port, protocol=protocol, decode_responses=True)
        async with server, server.pubsub(ignore_subscribe_messages=True) as pubsub:
            await pubsub.subscribe("c")
            await pubsub.psubscribe("d?")

            async def listen():
                got = []
                async for message in pubsub.listen():
                    got.append(message["data"])
                    if len(got) == 200:
                        return got

            listener = asyncio.create_task(listen())
            while (await server.pubsub_numsub("c"))[0][1] == 0 or await server.pubsub_numpat() == 0:
                await asyncio.sleep(0.002)
            for n in range(100):
                await server.publish("c", n)
                await server.publish("d1", -n)
            expected = [str(sign * n) for n in range(100) for sign in (1, -1)]
            equal(expected, await asyncio.wait_for(listener, PATIENCE_S))

    asyncio.run(run())


def monitor(protocol, port):
    """MONITOR shows the commands of other clients."""
    server = client(protocol, port)
    with server.monitor() as lines:
        server.set("k", "a b")
        server.get("k")
        # A new connection first sends the library's own commands.
        commands = (line["command"] for line in lines.listen())
        commands = (line for line in commands if line.split()[0] not in ("HELLO", "CLIENT"))
        equal(["SET k a b", "GET k"], [next(commands), next(commands)])


# ---- cluster


def cluster(protocol, port, **options):
    node = ClusterNode("127.0.0.1", port)
    return RedisCluster(startup_nodes=[node], protocol=protocol, decode_responses=True, **options)


def sharded_messages(protocol, port):
    """Shard channels: the library connects to the node that owns each channel."""
    server = cluster(protocol, port)
    pubsub = server.pubsub()
    channels = [f"shard:{n}" for n in range(12)]
    pubsub.ssubscribe(*channels)
    equal(3, len({server.get_node_from_key(channel).name for channel in channels}))

    def next_sharded():
        message = None
        deadline = time.monotonic() + PATIENCE_S
        while message is None and time.monotonic() < deadline:
            message = pubsub.get_sharded_message(timeout=0.1)
        return message and (message["type"], message["channel"], message["data"])

    subscribed = [next_sharded() for _ in channels]
    equal(sorted(channels), sorted(channel for _, channel, _ in subscribed))
    equal({"ssubscribe"}, {kind for kind, _, _ in subscribed})
    for n, channel in enumerate(channels):
        equal(1, server.spublish(channel, n))
    got = sorted(next_sharded() for _ in channels)
    equal(sorted(("smessage", c, str(n)) for n, c in enumerate(channels)), got)
    pubsub.sunsubscribe(*channels)
    wait_until("no subscription is left", lambda: server.spublish(channels[0], "x") == 0)


def cluster_messages(protocol, port):
    """A message published on one node reaches the subscribers of all nodes."""
    server = cluster(protocol, port)
    nodes = [client(protocol, node.port) for node in server.get_primaries()]
    pubsubs = [node.pubsub(ignore_subscribe_messages=True) for node in nodes]
    for pubsub, node in zip(pubsubs, nodes):
        pubsub.subscribe("c")
        wait_until("the subscription", lambda: node.pubsub_numsub("c")[0][1] == 1)
    for n, node in enumerate(nodes):
        equal(1, node.publish("c", n))
        for pubsub in pubsubs:
            equal(("message", None, "c", str(n)), next_message(pubsub))


def cluster_cache(protocol, port):
    """Each node sends invalidation messages only for its own keys."""
    server = cluster(protocol, port, cache_config=CacheConfig())
    writer = cluster(protocol, port)
    keys = [f"key:{n}" for n in range(50)]
    for key in keys:
        writer.set(key, "1")
    equal(["1"] * len(keys), [server.get(key) for key in keys])
    equal(["1"] * len(keys), [server.get(key) for key in keys])
    for key in keys:
        writer.set(key, "2")
    for key in keys:
        wait_until(f"{key} to change", lambda: server.get(key) == "2")


CHECKS = [
    cache,
    cache_own_writes,
    cache_threads,
    redirection,
    valkey_cache,
    field_expiry,
    valkey_field_expiry,
    messages,
    many_messages,
    threads_and_handlers,
    keyspace_events,
    asyncio_messages,
    monitor,
    sharded_messages,
    cluster_messages,
    cluster_cache,
]


def main(name, protocol, port):
    faulthandler.dump_traceback_later(LIMIT_S, exit=True)
    check = {check.__name__: check for check in CHECKS}[name]
    check(int(protocol), int(port))


if __name__ == "__main__":
    main(*sys.argv[1:])
