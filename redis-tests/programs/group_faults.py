#!/usr/bin/env python3
"""Prints a table: the time without service and the lost writes of three nodes, for each fault.

    redis-tests/programs/group_faults.py [--rounds N] [--timeout MS] [--only FAULT] OURS REDIS

OURS runs a failover group, with and without min-replicas-to-ack. REDIS runs a primary and two
replicas, with a Sentinel beside each and a quorum of two. The timeout is cluster-node-timeout for
OURS, down-after-milliseconds for REDIS, and busy-reply-threshold for both. Each machine has a
network namespace, and a small volume with an append-only file. Each fault hits the primary's.

A client appends rising numbers to a list, about 100 in a second. It keeps its connection until an
error or a timeout, and then asks the Sentinels in turn. The time without service is the sum of the
gaps between its acknowledgements. A write is lost if it was acknowledged, and the last primary
lacks it. A cell has the median time and the greatest loss of all rounds.

The program needs iproute2, and either root or user namespaces.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import errno
import itertools
import math
import os
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time

from client import Connection, Refused, encode
from cluster_processes import ask, wait
from namespaces import Host, enter_namespace, ip

NAME, KEY = "jobs", "numbers"
PORT, SENTINEL_PORT = 6379, 26379
WRITE_PAUSE_S = 0.01
CLIENT_TIMEOUT_S = 0.25
# A shorter time between two acknowledgements is no gap in the service.
GAP_S = 0.2
# The next three count timeouts. A run lasts so long after its fault that a late failover shows.
WATCH = 4
PARTITION = 3
PATIENCE = 12
# A run ends when the same primary has served for this time.
STEADY_S = 2
# Runs mostly wait, so this many share the machine.
PARALLEL_RUNS = 6


class Machine(Host):
    """A host with a volume, a server, and perhaps a Sentinel."""

    def __init__(self, number, directory):
        super().__init__(number)
        self.directory = directory / self.host
        self.volume = self.directory / "volume"
        self.volume.mkdir(parents=True)
        self.mount_volume()
        self.commands, self.processes = [], []

    def mount_volume(self):
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", self.volume], check=True)

    def unmount_volume(self):
        subprocess.run(["umount", "--lazy", self.volume], check=True)

    def install(self, program, lines, *options):
        """Starts a program. Its configuration and its log are not on the volume."""
        path = self.directory / f"{len(self.commands)}.conf"
        lines = [f"dir {self.volume}", f"logfile {path}.log", "protected-mode no", *lines, ""]
        path.write_text("\n".join(lines))
        self.commands.append([*self.enter, program, path, *options])
        self.processes.append(subprocess.Popen(self.commands[-1]))

    def start(self):
        self.processes = [subprocess.Popen(command) for command in self.commands]

    def kill(self):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def remove(self):
        self.processes.append(self.holder)
        self.kill()
        self.unmount_volume()


class Writer(threading.Thread):
    def __init__(self, hosts):
        super().__init__(daemon=True)
        self.sentinels = itertools.cycle(hosts)
        self.numbers = itertools.count()
        # The time of each acknowledged number.
        self.acknowledged = {}
        # The host of the working connection, and when it was opened.
        self.session = None
        self.is_stopped = False

    def run(self):
        while not self.is_stopped:
            with contextlib.suppress(OSError, Refused):
                if host := named_primary(next(self.sentinels)):
                    self.write_to(host)
            self.session = None
            time.sleep(WRITE_PAUSE_S)

    def write_to(self, host):
        with contextlib.closing(Connection(PORT, CLIENT_TIMEOUT_S, host)) as connection:
            while not self.is_stopped:
                number = next(self.numbers)
                connection.ask("RPUSH", KEY, number)
                self.acknowledged[number] = time.monotonic()
                self.session = self.session or (host, time.monotonic())
                time.sleep(WRITE_PAUSE_S)

    def stop(self):
        self.is_stopped = True
        self.join()

    def gaps_s(self, since):
        times = list(self.acknowledged.values())
        gaps = (end - max(begin, since) for begin, end in zip(times, times[1:]))
        return sum(gap for gap in gaps if gap > GAP_S)


def named_primary(sentinel):
    request = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]
    reply = ask(SENTINEL_PORT, *request, host=sentinel, timeout_s=CLIENT_TIMEOUT_S)
    return reply[0] if reply else None


class Run:
    """Three new machines, a client, and one fault."""

    def __init__(self, number, timeout_ms, directory):
        self.machines = [Machine(3 * number + it, directory) for it in range(3)]
        self.hosts = [machine.host for machine in self.machines]
        self.timeout_ms, self.timeout_s = timeout_ms, timeout_ms / 1000
        self.directives = ['save ""', "appendonly yes", "repl-diskless-sync-delay 0",
                           f"busy-reply-threshold {timeout_ms}"]
        self.writer = Writer(self.hosts)

    def start_group(self, program, *more):
        for machine in self.machines:
            machine.install(program, [
                *self.directives, *more, f"failover-group {NAME}", f"sentinel-port {SENTINEL_PORT}",
                f"cluster-seeds {' '.join(self.hosts)}", "cluster-bootstrap-nodes 3",
                f"cluster-node-timeout {self.timeout_ms}",
            ])
        wait(self.has_copies, "two replicas")

    def start_redis(self, program):
        first = self.hosts[0]
        for machine in self.machines:
            role = [f"replicaof {first} {PORT}"] if machine.host != first else []
            machine.install(program, [*self.directives, *role])
        wait(self.has_copies, "two replicas")
        for machine in self.machines:
            machine.install(program, [
                f"sentinel monitor {NAME} {first} {PORT} 2",
                f"sentinel down-after-milliseconds {NAME} {self.timeout_ms}",
                # After split votes, the default would delay the next election for six minutes.
                f"sentinel failover-timeout {NAME} {2 * self.timeout_ms}",
            ], "--sentinel")

    def has_copies(self):
        infos = [ask(PORT, "INFO", "replication", host=host) for host in self.hosts]
        return sum("master_link_status:up" in info for info in infos) == 2

    def is_known(self):
        infos = [ask(SENTINEL_PORT, "INFO", "sentinel", host=host) for host in self.hosts]
        return all("status=ok" in info and "slaves=2,sentinels=3" in info for info in infos)

    def wait_for_primary(self, until):
        """Returns the machine that serves the client steadily, and that most Sentinels name."""
        while time.monotonic() < until:
            host, since = self.writer.session or (None, math.inf)
            if time.monotonic() - since > STEADY_S and self.votes()[host] >= 2:
                return self.machines[self.hosts.index(host)]
            time.sleep(0.1)
        return None

    def votes(self):
        votes = collections.Counter()
        for host in self.hosts:
            with contextlib.suppress(OSError, Refused):
                votes[named_primary(host)] += 1
        return votes

    def measure(self, fault):
        """Returns the seconds without service, and the number of lost writes."""
        wait(self.is_known, "the Sentinels know all nodes")
        self.writer.start()
        # Sentinel needs up to ten seconds to demote a former primary, whatever the timeout is.
        patience_s = PATIENCE * self.timeout_s + 10
        victim = self.wait_for_primary(time.monotonic() + patience_s)
        if not victim:
            raise SystemExit(f"{self.hosts} do not serve before the fault")
        # The programs ping at fixed intervals, so the moment of the fault matters.
        time.sleep(random.random() * self.timeout_s / 2)
        began = time.monotonic()
        fault(self, victim)
        time.sleep(max(0, began + WATCH * self.timeout_s - time.monotonic()))
        primary = self.wait_for_primary(began + patience_s)
        self.writer.stop()
        if not primary:
            return math.inf, 0
        stored = ask(PORT, "LRANGE", KEY, 0, -1, host=primary.host, timeout_s=10)
        return self.writer.gaps_s(began), len(self.writer.acknowledged.keys() - map(int, stored))

    # ---- the faults

    def kill(self, victim):
        victim.kill()

    def pause(self, victim):
        for process in victim.processes:
            process.send_signal(signal.SIGSTOP)

    def partition(self, victim):
        """The client still reaches all machines. The partition ends, so that losses show."""
        rules = victim.cut_rules(self.machines)
        ip(*(f"rule add {rule}" for rule in rules))
        time.sleep(PARTITION * self.timeout_s)
        ip(*(f"rule del {rule}" for rule in rules))

    def fill_disk(self, victim):
        try:
            (victim.volume / "filler").write_bytes(bytes(shutil.disk_usage(victim.volume).total))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    def run_endless_script(self, victim):
        # The busy loop must not take the processor from the other machines.
        os.setpriority(os.PRIO_PROCESS, victim.processes[0].pid, 5)
        script = "redis.call('SET', 'written', 1) while true do end"
        self.script_client = Connection(PORT, CLIENT_TIMEOUT_S, victim.host)
        self.script_client.socket.sendall(encode(["EVAL", script, 0]))

    def lose_volume(self, victim):
        """The machine returns at once, without its files."""
        victim.kill()
        victim.unmount_volume()
        victim.mount_volume()
        victim.start()

    def restart_others(self, victim):
        for machine in sorted(self.machines, key=lambda it: it is not victim):
            machine.kill()
        for machine in self.machines:
            if machine is not victim:
                machine.start()


FAULTS = {
    "kill": Run.kill,
    "pause": Run.pause,
    "partition": Run.partition,
    "full disk": Run.fill_disk,
    "endless script": Run.run_endless_script,
    "lost volume": Run.lose_volume,
    "restart of all, with the primary missing": Run.restart_others,
}


def cell(results):
    times, losses = zip(*results)
    failures = times.count(math.inf)
    if failures == len(times):
        return "no service"
    median = statistics.median(it for it in times if it != math.inf)
    note = f", no service in {failures} of {len(times)} rounds" if failures else ""
    return f"{median:.1f} s, {max(losses)} lost{note}"


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--timeout", type=int, default=2000)
    parser.add_argument("--acks", default="majority", help="the value of min-replicas-to-ack")
    parser.add_argument("--only", default="", help="a part of the name of a fault")
    parser.add_argument("--logs", type=pathlib.Path, help="a new folder that keeps the server logs")
    parser.add_argument("ours")
    parser.add_argument("redis")
    return parser.parse_args()


def main():
    options = parse_options()
    enter_namespace("--mount")
    acks = f"min-replicas-to-ack {options.acks}"
    starts = {
        f"group with `{acks}`": lambda run: run.start_group(options.ours, acks),
        "group without it": lambda run: run.start_group(options.ours),
        "Redis with Sentinel": lambda run: run.start_redis(options.redis),
    }
    faults = [name for name in FAULTS if options.only in name]
    cases = list(itertools.product(faults, starts)) * options.rounds
    results = collections.defaultdict(list)

    def perform(number, case):
        fault, column = case
        run = Run(number, options.timeout, pathlib.Path(options.logs or scratch).absolute())
        try:
            starts[column](run)
            result = run.measure(FAULTS[fault])
        finally:
            for machine in run.machines:
                machine.remove()
        results[case].append(result)
        print(f"{run.hosts[0]}: {fault}, {column}: {cell([result])}", file=sys.stderr)

    with tempfile.TemporaryDirectory(prefix="group_faults.") as scratch:
        with concurrent.futures.ThreadPoolExecutor(PARALLEL_RUNS) as pool:
            list(pool.map(perform, itertools.count(), cases))
    print(f"| fault | {' | '.join(starts)} |\n|---|{'---:|' * len(starts)}")
    for fault in faults:
        print(f"| {fault} | {' | '.join(cell(results[fault, it]) for it in starts)} |")


if __name__ == "__main__":
    main()
