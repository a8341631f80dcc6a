"""Runs a cluster of three primaries with their replicas, and sends commands to its nodes.

The class needs redis-cli. Some programs use only the functions.
"""

import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time

from client import Connection, Refused

BUS_OFFSET = 10_000
SHARDS = 3
WAIT_S = 60


def ask(port, *words, timeout_s=0.2, host="127.0.0.1"):
    """Sends one command on a new connection."""
    connection = Connection(port, timeout_s, host)
    try:
        return connection.ask(*words)
    finally:
        connection.close()


def free_ports(count):
    ports = []
    port = 12_000
    while len(ports) < count:
        port += 1
        try:
            for each in (port, port + BUS_OFFSET):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", each))
            ports.append(port)
        except OSError:
            continue
    return ports


def wait(condition, what):
    """Waits until a condition is true, and returns its value. Errors of nodes count as false."""
    until = time.monotonic() + WAIT_S
    while time.monotonic() < until:
        try:
            if value := condition():
                return value
        except (OSError, Refused):
            pass
        time.sleep(0.05)
    raise SystemExit(f"not within {WAIT_S} s: {what}")


class Cluster:
    """A cluster of processes of the same program. `options` are directives for all nodes."""

    def __init__(self, program, timeout_ms, options, replicas):
        self.program = program
        self.timeout_ms = timeout_ms
        self.options = options
        self.replicas = replicas
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="cluster."))
        self.ports = free_ports(SHARDS * (1 + replicas))
        self.processes = {}
        for port in self.ports:
            self.start(port)
        addresses = [f"127.0.0.1:{port}" for port in self.ports]
        create = ["redis-cli", "--cluster", "create", *addresses]
        subprocess.run(
            [*create, "--cluster-replicas", str(replicas), "--cluster-yes"],
            check=True, stdout=subprocess.DEVNULL,
        )
        self.wait_until_whole()

    def start(self, port):
        """Starts a node in its directory, and waits for its first reply."""
        directory = self.directory / str(port)
        directory.mkdir(exist_ok=True)
        options = {
            "port": port, "dir": directory, "cluster-enabled": "yes",
            "cluster-node-timeout": self.timeout_ms, "repl-diskless-sync-delay": 0, **self.options,
        }
        words = [str(word) for name, value in options.items() for word in (f"--{name}", value)]
        with open(directory / "log", "ab") as log:
            self.processes[port] = subprocess.Popen([self.program, *words], stdout=log)
        wait(lambda: ask(port, "PING") == "PONG", f"port {port} answers")

    def kill(self, port):
        self.processes[port].kill()
        self.processes[port].wait()

    def is_whole(self):
        """Whether all nodes work, and each of the three primaries has its replica."""
        for port in self.ports:
            info = ask(port, "CLUSTER", "INFO")
            nodes = ask(port, "CLUSTER", "NODES")
            if "cluster_state:ok" not in info or "fail" in nodes:
                return False
            if nodes.count(" master ") + nodes.count("myself,master ") != SHARDS:
                return False
            state = ask(port, "INFO", "replication")
            if "master_link_status:down" in state or "connected_slaves:0" in state and (
                    "role:master" in state and self.replicas > 0):
                return False
        return True

    def wait_until_whole(self):
        try:
            wait(self.is_whole, f"a whole cluster of {self.program}")
        except SystemExit:
            for port in self.ports:
                print(ask(port, "CLUSTER", "NODES"), file=sys.stderr)
            raise
        # The nodes need time to receive each other's latest state.
        time.sleep(self.timeout_ms / 1000)

    def stop(self):
        """Ends all processes, and removes their files."""
        for port in self.processes:
            self.kill(port)
        shutil.rmtree(self.directory)
