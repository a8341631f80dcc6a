"""With two followers, 50 kills, and failovers and resharding on both sides, the final data is
identical. A key that is persisted just before its expiry survives lag and a standby restart.
A frozen shard on either side delays only its own slots.
"""

import itertools
import random
import signal
import time

from deployment import QUORUM, Lab, Workload, arguments, assert_same, wait_until
from following import follow, keys_in, wait_until_complete, wait_until_drained


def kills_and_failovers(lab, scale):
    kills = round(50 * scale)
    source = lab.cluster(2, 2, QUORUM)
    # Without a quorum, a failover can take the standby back to an earlier position.
    standby = lab.cluster(3, 1, ["--appendonly", "yes"])
    faults = itertools.cycle([
        source.move_slots,
        standby.move_slots,
        lambda: source.failover(kill=True),
        lambda: standby.failover(kill=True),
        source.failover,
        standby.failover,
    ])

    workload = Workload(source, rate=500 * scale)
    for _ in range(10):
        workload.write(round(500 * scale))
    lab.tool("demote", standby.address)
    followers = [follow(lab, standby, address) for address in (source.address, source.proxy_address)]

    with workload:
        for kill in range(kills):
            time.sleep(random.uniform(0, 0.8))
            for follower in followers:
                assert follower.is_running(), follower.output()
            random.choice(followers).restart()
            if kill % 2:
                next(faults)()

    wait_until_drained(source, standby)
    lab.tool("promote", standby.address, "--cluster-from", source.address)
    expected = source.contents()
    assert_same(expected, standby.contents())
    copies = sum(follower.output().count("Copying") for follower in followers)
    print(f"{kills} kills, {kills // 2} failovers and moves, {workload.acknowledged} writes: "
          f"{len(expected)} keys are identical (repeated copies: {copies})")


def interrupted_copy(lab, keys):
    source = lab.single()
    standby = lab.cluster(2)
    source.nodes[0].call("DEBUG", "POPULATE", keys, "key", 10_000)
    lab.tool("demote", standby.address)

    def copied():
        return sum(int(node.info("keyspace").get("db0", "keys=0").split(",")[0][5:]) for node in standby.nodes)

    started = time.monotonic()
    followers = [follow(lab, standby, source.address) for _ in range(2)]
    for follower, share in zip(followers, (0.2, 0.5)):
        wait_until(lambda: copied() > keys * share, "the copy")
        follower.restart()
    wait_until_complete(followers[0])
    assert copied() == keys

    received = sum(int(node.info("stats")["total_net_input_bytes"]) for node in standby.nodes)
    print(f"Two followers copied {keys / 100:.0f} MB through two kills in {time.monotonic() - started:.1f} s, "
          f"and sent {received / 1e6:.0f} MB")


def persisted_key(lab):
    source = lab.group()
    standby = lab.single(["--appendonly", "yes"])
    lab.tool("demote", standby.address)
    follower = follow(lab, standby, source.address)
    wait_until_complete(follower)
    source.failover(kill=True)
    wait_until_drained(source, standby)

    call = source.client().execute_command
    call("SET", "key", "value", "EX", 4)
    call("HSETEX", "hash", "EX", 4, "FIELDS", 1, "field", "value")
    wait_until_drained(source, standby)
    follower.kill()
    assert call("PERSIST", "key") == 1 and call("HPERSIST", "hash", "FIELDS", 1, "field") == [1]

    node = standby.nodes[0]
    wait_until(lambda: node.call("HGET", "hash", "field") is None, "the expiry time")
    node.restart()
    node.call("BGREWRITEAOF")
    wait_until(lambda: node.info()["aof_rewrite_in_progress"] == "0", "the rewrite")
    node.restart()

    follower.start()
    wait_until_drained(source, standby)
    assert node.call("GET", "key") == node.call("HGET", "hash", "field") == b"value"
    assert "Copying" not in follower.output()
    print("A persisted key and field have survived their expiry time and two restarts")


def frozen_shards(lab):
    source, standby = (lab.cluster(3, 0, ["--cluster-require-full-coverage", "no"]) for _ in range(2))
    lab.tool("demote", standby.address)
    wait_until_complete(follow(lab, standby, source.address))
    [key] = keys_in(source.nodes[0].slots(), "probe")

    for name, side in (("standby", standby), ("source", source)):
        side.nodes[2].process.send_signal(signal.SIGSTOP)
        end = time.monotonic() + 12
        delays = []
        while (started := time.monotonic()) < end:
            count = source.nodes[0].call("INCR", key)
            wait_until(lambda: int(standby.nodes[0].call("GET", key) or 0) == count, "a write")
            delays.append(time.monotonic() - started)
        side.nodes[2].process.send_signal(signal.SIGCONT)

        wait_until_drained(source, standby)
        print(f"With a frozen shard of the {name}, {len(delays)} other writes took at most {max(delays):.2f} s")
        assert max(delays) < 3


def main():
    args = arguments(__doc__).parse_args()
    for scenario in (
        lambda lab: kills_and_failovers(lab, args.scale),
        lambda lab: interrupted_copy(lab, round(40_000 * args.scale)),
        persisted_key,
        frozen_shards,
    ):
        with Lab(args.server) as lab:
            scenario(lab)


if __name__ == "__main__":
    main()
