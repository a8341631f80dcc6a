#!/usr/bin/env python3
"""Measures how long a slot is without service after SIGKILL of its primary.

    redis-tests/programs/failover_time.py [--rounds N] [--timeout MS] [--ack N] PROGRAM ...

Each program runs a cluster of three primaries with one replica each. `--ack N` sets
min-replicas-to-ack, which Redis does not have. Then each primary has N + 1 replicas, so that its
successor can take writes. The rounds of the programs alternate. The median of each program is
printed. Needs redis-cli.
"""

import argparse
import statistics
import time

from client import Refused
from cluster_processes import WAIT_S, Cluster, ask

PROBE_S = 0.002
OPTIONS = {"save": "", "appendonly": "no"}


def primary_of_key(cluster, key):
    """The port that serves a key, or None."""
    for port in cluster.ports:
        try:
            ask(port, "SET", key, "value")
            return port
        except (OSError, Refused):
            continue
    return None


def outage(cluster):
    """Kills the primary of a key. Returns the seconds until another node serves the key."""
    victim = primary_of_key(cluster, "key")
    began = time.monotonic()
    cluster.kill(victim)
    while primary_of_key(cluster, "key") is None:
        if time.monotonic() - began > WAIT_S:
            raise SystemExit(f"{cluster.program}: no replica takes over")
        time.sleep(PROBE_S)
    seconds = time.monotonic() - began
    cluster.start(victim)
    cluster.wait_until_whole()
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--timeout", type=int, default=2000, help="cluster-node-timeout")
    parser.add_argument("--ack", type=int, default=0, help="min-replicas-to-ack")
    parser.add_argument("programs", nargs="+")
    options = parser.parse_args()
    directives = {**OPTIONS, "min-replicas-to-ack": options.ack} if options.ack else OPTIONS
    clusters = []
    try:
        for program in options.programs:
            clusters.append(Cluster(program, options.timeout, directives, options.ack + 1))
        outages = {cluster: [] for cluster in clusters}
        for _ in range(options.rounds):
            for cluster in clusters:
                outages[cluster].append(round(outage(cluster) * 1000))
        for cluster, times in outages.items():
            median = round(statistics.median(times))
            print(f"{cluster.program}: median {median} ms of {sorted(times)}")
    finally:
        for cluster in clusters:
            cluster.stop()


if __name__ == "__main__":
    main()
