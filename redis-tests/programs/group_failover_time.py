#!/usr/bin/env python3
"""Measures how long a failover group and Redis with Sentinel are without service after SIGKILL.

    redis-tests/programs/group_failover_time.py [--rounds N] [--timeout MS] OURS REDIS

OURS runs a group of three, with and without min-replicas-to-ack. REDIS runs a primary, two replicas
and three Sentinels with a quorum of two. The timeout is cluster-node-timeout for OURS, and
down-after-milliseconds for REDIS. A client asks the Sentinels in turn, and writes to the primary
that they name. Each round starts new processes, and the rounds of the programs alternate.
"""

import argparse
import pathlib
import random
import shutil
import statistics
import subprocess
import tempfile
import time

from client import Refused
from cluster_processes import WAIT_S, ask, free_ports, wait

NAME = "jobs"
PROBE_S = 0.002


class Deployment:
    """Three servers and three Sentinel ports."""

    def __init__(self):
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="group."))
        ports = free_ports(6)
        self.servers, self.sentinels, self.processes = ports[:3], ports[3:], {}

    def start(self, program, port, lines, *options):
        directory = self.directory / str(port)
        directory.mkdir()
        (directory / "conf").write_text("\n".join([f"port {port}", f"dir {directory}", *lines, ""]))
        command = [program, directory / "conf", *options]
        self.processes[port] = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def start_group(self, program, timeout_ms, acks):
        seeds = " ".join(f"127.0.0.1:{port}" for port in self.servers)
        for port, sentinel in zip(self.servers, self.sentinels):
            self.start(program, port, [
                'save ""', "repl-diskless-sync-delay 0", f"failover-group {NAME}",
                f"cluster-seeds {seeds}", "cluster-bootstrap-nodes 3", f"sentinel-port {sentinel}",
                f"cluster-node-timeout {timeout_ms}", f"min-replicas-to-ack {acks}",
            ])
        wait(self.has_copies, "two replicas")

    def start_redis(self, program, timeout_ms):
        first = self.servers[0]
        for port in self.servers:
            role = [f"replicaof 127.0.0.1 {first}"] if port != first else []
            self.start(program, port, ['save ""', "repl-diskless-sync-delay 0", *role])
        wait(self.has_copies, "two replicas")
        for port in self.sentinels:
            self.start(program, port, [
                f"sentinel monitor {NAME} 127.0.0.1 {first} 2",
                f"sentinel down-after-milliseconds {NAME} {timeout_ms}",
                # After split votes, the default would delay the next election for six minutes.
                f"sentinel failover-timeout {NAME} 10000",
            ], "--sentinel")

    def has_copies(self):
        infos = [ask(port, "INFO", "replication") for port in self.servers]
        return sum("master_link_status:up" in info for info in infos) == 2

    def is_known(self):
        infos = [ask(port, "INFO", "sentinel") for port in self.sentinels]
        return all("status=ok" in info and "slaves=2,sentinels=3" in info for info in infos)

    def write(self):
        """Returns the port that has taken a write, or None."""
        for sentinel in self.sentinels:
            try:
                for port in ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)[1:]:
                    ask(int(port), "SET", "key", "value")
                    return int(port)
            except (OSError, Refused):
                continue
        return None

    def outage_ms(self):
        wait(lambda: self.is_known() and self.write(), "the Sentinels know all nodes")
        # Both programs ping once a second, so the moment of the kill matters.
        time.sleep(2 + random.random())
        victim = self.processes[self.write()]
        began = time.monotonic()
        victim.kill()
        victim.wait()
        while self.write() is None:
            if time.monotonic() - began > WAIT_S:
                raise SystemExit("no replica takes over")
            time.sleep(PROBE_S)
        return round((time.monotonic() - began) * 1000)

    def stop(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
        shutil.rmtree(self.directory)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--timeout", type=int, default=1000)
    parser.add_argument("ours")
    parser.add_argument("redis")
    options = parser.parse_args()
    starts = {
        "Redis with Sentinel": lambda it: it.start_redis(options.redis, options.timeout),
        "group": lambda it: it.start_group(options.ours, options.timeout, 0),
        "group, min-replicas-to-ack 1": lambda it: it.start_group(options.ours, options.timeout, 1),
    }
    outages = {name: [] for name in starts}
    for _ in range(options.rounds):
        for name, start in starts.items():
            deployment = Deployment()
            try:
                start(deployment)
                outages[name].append(deployment.outage_ms())
            finally:
                deployment.stop()
    reference = statistics.median(outages["Redis with Sentinel"])
    for name, times in outages.items():
        median = statistics.median(times)
        print(f"{name}: median {median:.0f} ms ({median / reference:.2f}) of {sorted(times)}")


if __name__ == "__main__":
    main()
