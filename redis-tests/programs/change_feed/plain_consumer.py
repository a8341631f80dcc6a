"""A plain redis-py client reads one million writes through 20 failovers, 20 atomic slot migrations,
and a change from three shards to five to two. None may be lost, repeated or reordered.

Each write appends a unique number to a list. The lists that the consumer builds from the feed must
equal those in the cluster, and contain every acknowledged write.
"""

import collections
import multiprocessing
import random
import time

import redis

from deployment import HOST, QUORUM, Lab, arguments, connect, wait_until

KEYS = [f"list:{number}" for number in range(500)]
BATCH = 500


def write(ports, allowed, written, total, results):
    """Writes quickly up to `allowed`, and slowly beyond. That spreads the writes over the faults."""
    clients = [connect(port) for port in ports]
    acknowledged = []
    sent = 0
    while len(acknowledged) < total or allowed.value < total:
        if len(acknowledged) >= allowed.value:
            time.sleep(0.05)
        numbers = range(sent, sent + (BATCH if len(acknowledged) < allowed.value else 5))
        sent = numbers.stop

        pipeline = random.choice(clients).pipeline(transaction=False)
        for number in numbers:
            pipeline.rpush(random.choice(KEYS), number)
        try:
            replies = pipeline.execute(raise_on_error=False)
            acknowledged += [number for number, reply in zip(numbers, replies) if isinstance(reply, int)]
        except (redis.ConnectionError, redis.TimeoutError):
            pass
        written.value = len(acknowledged)
    results.send(acknowledged)


def consume(ports, cursor, resolved_ms, until_ms, results):
    """Reads until the resolved time has passed `until_ms`. HISTORYLOST ends the process."""
    lists = collections.defaultdict(list)
    longest_cursor = 0
    client = None
    while not 0 < until_ms.value <= resolved_ms.value:
        client = client or redis.Redis(HOST, random.choice(ports), protocol=3, socket_timeout=10)
        try:
            cursor, resolved, records = client.execute_command("CHANGES", "READ", cursor, "BLOCK", 200, "COUNT", 5000)
        except (redis.ConnectionError, redis.TimeoutError):
            client = None
            continue

        for record in records:
            assert record[b"type"] == b"change" and record[b"time"] > resolved_ms.value, record
            for command in record[b"commands"]:
                key, number = command[b"args"]
                lists[key.decode()].append(int(number))

        assert resolved >= resolved_ms.value, "the resolved time went back"
        resolved_ms.value = resolved
        longest_cursor = max(longest_cursor, len(cursor))
    results.send((lists, longest_cursor))


def start(function, *args):
    """Runs `function` in a process. Returns the process, and the pipe for its result."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.Process(target=function, args=(*args, sender), daemon=True)
    process.start()
    sender.close()
    return process, receiver


def grow(cluster):
    for source in range(2):
        target = cluster.add_shard(replicas=2)
        cluster.wait_ready()
        cluster.move_slots(source, target, len(cluster.primary(source).slots()) // 2)


def shrink(cluster):
    """The nodes are killed as soon as they have left, so CLUSTER LEAVE must wait for the consumer."""
    leaving = [node for shard in cluster.shards[2:] for node in shard]
    for node in leaving:
        wait_until(lambda: node.call("CLUSTER", "LEAVE"), "CLUSTER LEAVE")
    for node in leaving:
        wait_until(lambda: b"autopilot_state:left" in node.call("CLUSTER", "INFO"), "a node to leave", 240)
        node.kill()
    del cluster.shards[2:]


def main():
    options = arguments(__doc__).parse_args()
    total = int(1_000_000 * options.scale)
    faults = max(2, round(20 * options.scale))

    with Lab(options.server) as lab:
        cluster = lab.cluster(shards=3, replicas=2, options=QUORUM)
        staying = cluster.shards[0] + cluster.shards[1]
        proxy_ports = [node.proxy_port for node in staying]
        cursor = wait_until(lambda: staying[0].call("CHANGES", "READ", "$"), "a cursor")[0]

        steps = []
        for number in range(faults):
            steps.append(("a failover", lambda kill=number % 2 == 0: cluster.failover(kill=kill)))
            steps.append(("a migration", lambda: cluster.move_slots(count=200)))
        steps.insert(faults, ("growing to five shards", lambda: grow(cluster)))
        steps.append(("shrinking to two shards", lambda: shrink(cluster)))

        allowed, written, resolved_ms, until_ms = (multiprocessing.Value("q", 0) for _ in range(4))
        _, from_writer = start(write, proxy_ports, allowed, written, total)
        ports = proxy_ports + [node.port for node in staying]
        consumer, from_consumer = start(consume, ports, cursor, resolved_ms, until_ms)

        started = time.monotonic()
        for number, (name, step) in enumerate(steps, 1):
            allowed.value = total * number // len(steps) - 1
            step()
            # A restart discards a node's log. The next failover may elect that node, so the
            # consumer must have passed the restart by then.
            now_ms = time.time() * 1000
            if name == "a failover":
                wait_until(lambda: resolved_ms.value > now_ms or not consumer.is_alive(), "the consumer")
            assert consumer.is_alive(), f"the consumer has failed during {name}"
            print(f"{time.monotonic() - started:4.0f} s: {written.value} writes after {name}", flush=True)

        allowed.value = total
        acknowledged = from_writer.recv()
        until_ms.value = int(time.time() * 1000)
        assert from_consumer.poll(180), "the consumer does not catch up"
        lists, longest_cursor = from_consumer.recv()

        client = cluster.client()
        for key in KEYS:
            assert lists[key] == [int(number) for number in client.lrange(key, 0, -1)], f"{key} differs"
        numbers = [number for key in KEYS for number in lists[key]]
        assert len(numbers) == len(set(numbers)) and set(acknowledged) <= set(numbers)
        print(f"Read {len(numbers)} writes ({len(acknowledged)} acknowledged) through {faults} failovers and {faults} migrations.")
        print(f"None was lost, repeated or reordered. The longest cursor had {longest_cursor} bytes.")


if __name__ == "__main__":
    main()
