"""What the acceptance tests of standbys share."""

import itertools
import uuid

from redis.crc import key_slot

from deployment import connect, wait_until


def follow(lab, standby, source_address, *options):
    return lab.start_tool("follow", standby.address, "--cluster-from", source_address, *options)


def wait_for_line(process, text):
    wait_until(lambda: text in process.output() or not process.is_running(), text)
    assert text in process.output(), process.output()


def wait_until_complete(follower):
    wait_for_line(follower, "Complete slots: 16384")


def keys_in(slots, prefix, count=1):
    slots = set(slots)
    names = (f"{prefix}:{number}" for number in itertools.count())
    return list(itertools.islice((name for name in names if key_slot(name.encode()) in slots), count))


def wait_until_drained(source, standby, timeout=90):
    """Waits until a new write to each of many slots has arrived."""
    keys = [f"marker:{{{tag}}}" for tag in range(200)]
    value = uuid.uuid4().hex.encode()
    wait_until(lambda: source.client().mset(dict.fromkeys(keys, value)), "the source")
    wait_until(lambda: set(standby.client().mget(keys)) == {value}, "the standby", timeout)


class CopyDetector:
    """Watches keys that no client writes on all primaries of a cluster, so only a copy touches them."""

    KEYS = [f"ballast:{number}" for number in range(60)]

    def __init__(self, cluster):
        self.clients = []
        for node in cluster.primaries():
            slots = set(node.slots())
            for key in self.KEYS:
                if key_slot(key.encode()) in slots:
                    client = connect(node.port)
                    assert client.exists(key)
                    client.execute_command("WATCH", key)
                    self.clients.append(client)

    def has_seen_copy(self):
        for client in self.clients:
            client.execute_command("MULTI")
        return any(client.execute_command("EXEC") is None for client in self.clients)
