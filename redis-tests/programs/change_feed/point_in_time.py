"""Restores an archive to random times, and compares the results with the recorded history.

The source fails over and moves slots, the archiver is killed, and generations change. Then the test
checks a missing and a corrupt chunk, a restore that is killed, the loss of the source, and a source
that restarts empty.
"""

import datetime
import glob
import os
import random
import re
import time

from deployment import QUORUM, Lab, Workload, arguments, assert_same, wait_until


def now():
    """Returns a time that lies strictly between the previous write and the next one."""
    time.sleep(0.005)
    text = datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="milliseconds")
    time.sleep(0.005)
    return text.replace("+00:00", "Z")


def start_archiver(lab, source, archive, *options):
    archiver = lab.start_tool("archive", source.proxy_address, archive, *options)
    wait_until(lambda: "Archived up to" in archiver.output(), "the snapshot")
    return archiver


def wait_archived(lab, archive, moment):
    def is_archived():
        time.sleep(0.3)
        return max(re.findall(r"restorable .* to (\S+)", lab.tool("list", archive))) >= moment

    wait_until(is_archived, f"{moment} in the archive")


def restore(lab, target, archive, *options, **expected):
    target.client().execute_command("FLUSHALL")
    return lab.tool("restore", target.proxy_address, archive, *options, **expected)


def random_times(lab, count):
    archive = f"{lab.directory}/history"
    source = lab.cluster(3, 2, QUORUM)
    workload = Workload(source, tags=10)
    for _ in range(10):
        workload.write(200)
    archiver = start_archiver(lab, source, archive, "--cluster-generation", 8)

    history = []
    for step in range(count):
        with workload:
            time.sleep(random.uniform(0.1, 0.6))
            archiver.restart()
            if step % 5 == 1:
                source.failover()
            elif step % 5 == 2:
                source.move_slots(count=2000)
            elif step % 5 == 3:
                source.client(random.randrange(2)).execute_command("FLUSHDB")
            time.sleep(random.uniform(0.1, 0.6))
        history.append((now(), source.contents()))

    now()
    source.client().execute_command("FLUSHALL")
    history.append((now(), {}))
    source.client().execute_command("SET", "after", 1)
    wait_archived(lab, archive, history[-1][0])
    assert archiver.stop() == 0, archiver.output()
    for node in source.nodes:
        node.kill()

    listing = lab.tool("list", archive)
    assert "gap" not in listing, listing
    history.append((min(re.findall(r"FLUSHALL.*--cluster-at (\S+)", listing)), history[-2][1]))
    targets = [lab.single(), lab.cluster(2), lab.group()]
    for index, (moment, expected) in enumerate(history):
        target = targets[index % len(targets)]
        restore(lab, target, archive, "--cluster-at", moment)
        assert_same(expected, target.contents())
    print(f"{len(history)} restores match, after {count} kills of the archiver and "
          f"{listing.count('Generation')} generations")


def damage_and_interruption(lab, keys):
    archive = f"{lab.directory}/large"
    source = lab.single()
    target = lab.single(["--appendonly", "yes"])
    node = target.primary()
    source.primary().call("DEBUG", "POPULATE", keys, "key", 100)
    started = time.monotonic()
    assert start_archiver(lab, source, archive).stop() == 0
    print(f"Archived {keys} keys in {time.monotonic() - started:.1f} s")

    chunks = sorted(glob.glob(f"{archive}/*/*.chunk"))
    for chunk in (chunks[0], random.choice(chunks), chunks[-1]):
        os.rename(chunk, f"{archive}/aside")
        assert "is missing" in lab.tool("restore", node.address, archive, succeeds=False)
        with open(f"{archive}/aside", "rb") as whole, open(chunk, "wb") as corrupt:
            data = bytearray(whole.read())
            data[random.randrange(len(data))] ^= 1
            corrupt.write(data)
        assert "checksum" in lab.tool("restore", node.address, archive, succeeds=False)
        os.rename(f"{archive}/aside", chunk)
    assert node.info()["rdb_changes_since_last_save"] == "0"
    print("Missing and corrupt chunks are refused before any write")

    interrupted = lab.start_tool("restore", node.address, archive)
    wait_until(lambda: node.info("keyspace"), "the first keys")
    interrupted.kill()
    node.restart()
    started = time.monotonic()
    assert "Continuing" in lab.tool("restore", node.address, archive)
    print(f"A killed restore continued on a restarted target in {time.monotonic() - started:.1f} s")
    assert node.call("DEBUG", "DIGEST") == source.primary().call("DEBUG", "DIGEST")


def lost_source(lab):
    archive = f"{lab.directory}/lost"
    source = lab.single()
    target = lab.single()
    node = source.primary()
    archiver = start_archiver(lab, source, archive)

    end = time.time() + random.uniform(4, 5)
    while time.time() < end:
        node.call("SET", "clock", time.time())
        time.sleep(0.002)
    archiver.kill()
    node.restart(empty=True)

    restore(lab, target, archive)
    lost = end - float(target.primary().call("GET", "clock"))
    print(f"Losing the source together with the archiver lost {lost:.2f} s")
    assert lost < 3

    in_gap = now()
    archiver = start_archiver(lab, source, archive, "--cluster-generation", 1, "--cluster-keep", 1)
    wait_until(lambda: "Deleted" in archiver.output(), "generations of the empty source")
    assert archiver.stop() == 0
    refusal = restore(lab, target, archive, "--cluster-at", in_gap, succeeds=False)
    restore(lab, target, archive, "--cluster-at", re.search(r"earlier.* (\S+)", refusal)[1])
    assert end - float(target.primary().call("GET", "clock")) < 3
    print("The data outlasted --cluster-keep 1 after the source had restarted empty")


if __name__ == "__main__":
    options = arguments(__doc__).parse_args()
    with Lab(options.server) as lab:
        random_times(lab, max(4, round(20 * options.scale)))
    with Lab(options.server) as lab:
        damage_and_interruption(lab, round(1_000_000 * options.scale))
        lost_source(lab)
