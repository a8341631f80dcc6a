"""One million mutated cursors must cause no crash, and reveal no forbidden data.

A restricted user sends them to a single node, and to a cluster whose slots have moved. Most have a
valid checksum, so that they reach the owners. The forbidden values look like logged commands on
permitted keys, which a cursor that points into such a value would reveal.
"""

import base64
import collections
import random
import socket
import time
import zlib

from deployment import HOST, SLOTS, Lab, arguments, wait_until

SECRET = b"secret"
START, COPYING, AT = range(3)
# The numbers that follow each tag, including the resolved time.
FIELD_COUNTS = {START: 1, COPYING: 3, AT: 4}
CONNECTIONS = 20
PIPELINE = 25


def request(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def decode(cursor):
    """Returns [first, last, tag, fields...] for each range. See change_feed/wire/cursor.rs."""
    numbers = collections.deque()
    number = shift = 0
    for byte in base64.urlsafe_b64decode(cursor + b"==")[1:-4]:
        number |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            numbers.append(number)
            number = shift = 0

    values, ranges = [], []
    while numbers:
        first, last, index = (numbers.popleft() for _ in range(3))
        if index == len(values):
            values.append([numbers.popleft() for _ in range(1 + FIELD_COUNTS[numbers[0]])])
        ranges.append([first, last, *values[index]])
    return ranges


def encode(ranges, corrupts=False):
    body = bytearray([1])
    for index, (first, last, *value) in enumerate(ranges):
        for number in (first, last, index, *value):
            number %= 2**64
            while number >= 128:
                body.append(number & 127 | 128)
                number >>= 7
            body.append(number)

    if corrupts:
        at = random.randrange(len(body))
        body[at : at + random.randrange(3)] = random.randbytes(random.randrange(3))
    return base64.urlsafe_b64encode(body + zlib.crc32(body).to_bytes(4, "little")).rstrip(b"=")


def mutate(samples):
    ranges = [list(entry) for entry in random.choice(samples)]
    entry = random.choice(ranges)
    kind = random.randrange(10)
    if kind < 5:
        entry[-2] += random.randint(-400, 400)
    elif kind == 5:
        entry[random.randrange(len(entry))] = random.choice([0, 1, SLOTS, 2**63, -1, random.getrandbits(64)])
    elif kind == 6:
        entry[2:] = random.choice(random.choice(samples))[2:]
    elif kind == 7:
        ranges = [[*sorted(random.sample(range(SLOTS), 2)), *entry[2:]]]

    cursor = encode(ranges, corrupts=kind == 8)
    return cursor[: random.randrange(len(cursor))] if kind == 9 else cursor


def prepare(deployment):
    """Writes permitted and forbidden keys, and returns genuine cursors from all stages."""
    client = deployment.client()
    other_db = deployment.client(1)
    call = client.execute_command
    call("ACL", "SETUSER", "reader", "on", ">password", "+changes", "+echo", "%R~public*", "db=0")
    cursors = [wait_until(lambda: call("CHANGES", "READ", "$"), "a cursor")[0]]

    for number in range(60):
        public, hidden = f"public{{{number}}}", f"secret{{{number}}}"
        bait = request("SET", public, SECRET) * 3
        client.set(public, "harmless")
        client.set(hidden, bait)
        client.mset({public: "harmless", hidden: bait})
        other_db.set(public, bait)
        cursors.append(call("CHANGES", "READ", cursors[-1])[0])
        if len(deployment.shards) > 1 and number % 20 == 10:
            deployment.move_slots(count=2000)

    # The cursors of a privileged user's snapshot, from its first piece on.
    cursor = b"0"
    for _ in range(9):
        cursor = call("CHANGES", "READ", cursor, "COUNT", 1)[0]
        if not any(entry[2] == COPYING and entry[4] == 0 for entry in decode(cursor)):
            cursors.append(cursor)
    return [decode(cursor) for cursor in cursors]


def exchange(connections, make_requests):
    """Sends requests on all connections, and returns the unparsed replies."""
    for connection in connections:
        connection.sendall(make_requests() + request("ECHO", "the end"))

    replies = bytearray()
    for connection in connections:
        replies += b"\r\n"
        while not replies.endswith(b"the end\r\n"):
            received = connection.recv(1 << 20)
            assert received, "a node has closed the connection"
            replies += received
    assert SECRET not in replies, replies[max(0, replies.index(SECRET) - 300) :][:600]
    return replies


def attack(name, deployment, count):
    samples = prepare(deployment)
    ports = [port for node in deployment.nodes for port in (node.port, node.proxy_port)]
    connections = [socket.create_connection((HOST, random.choice(ports)), 120) for _ in range(CONNECTIONS)]
    exchange(connections, lambda: request("AUTH", "reader", "password"))

    def hostile_read():
        options = random.choice([[], [], ["RESYNC"], ["KEYSONLY"], ["MATCH", "*1*"]])
        return request("CHANGES", "READ", mutate(samples), "COUNT", 4, *options)

    outcomes = collections.Counter()
    started = time.monotonic()
    rounds = -(-count // (CONNECTIONS * PIPELINE))
    for _ in range(rounds):
        replies = exchange(connections, lambda: b"".join(hostile_read() for _ in range(PIPELINE)))
        outcomes["invalid"] += replies.count(b"\n-ERR Invalid cursor")
        outcomes["HISTORYLOST"] += replies.count(b"\n-HISTORYLOST")
        outcomes["all errors"] += replies.count(b"\n-")
        outcomes["permitted values"] += replies.count(b"harmless")
    print(f"{name}: {rounds * CONNECTIONS * PIPELINE} cursors in {time.monotonic() - started:.0f} s, {dict(outcomes)}")
    assert all(outcomes.values()) and outcomes["all errors"] == outcomes["invalid"] + outcomes["HISTORYLOST"]

    value = samples[0][0][2:]
    for positions in (2, 64, SLOTS):
        cursor = encode([slot, slot, *value[:3], value[3] + slot % positions, slot] for slot in range(SLOTS))
        started = time.monotonic()
        exchange(connections[:1], lambda: request("CHANGES", "READ", cursor, "RESYNC", "COUNT", 4))
        print(f"{name}: {SLOTS} ranges at {positions} positions took {(time.monotonic() - started) * 1000:.0f} ms")

    for shard in deployment.shards:
        assert all(node.call("PING") for node in shard)


def main():
    options = arguments(__doc__).parse_args()
    with Lab(options.server) as lab:
        attack("single node", lab.single(), int(750_000 * options.scale))
        attack("cluster", lab.cluster(shards=3), int(250_000 * options.scale))
    print("No node has crashed, and no reply had forbidden data.")


if __name__ == "__main__":
    main()
