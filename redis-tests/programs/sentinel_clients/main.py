#!/usr/bin/env python3
"""Client libraries write to a failover group of three while its nodes fail.

    main.py SERVER NAME=COMMAND ...

Each command starts a writer. A writer gets the name of the group, a key, and the hosts of the
Sentinels. It appends rising numbers to that list in database 3, and prints each number that was
acknowledged. All writers must go on after each fault, and no printed number may be lost.

Each node has its own network namespace, and this program routes between them.
redis-tests/suite/sentinel_clients.tcl starts it. The exit code is 77 if the machine lacks
namespaces or tools.
"""

import os
import pathlib
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent))
from client import Connection
from cluster_processes import wait
from namespaces import MORTAL, Host, address, enter_namespace, ip

GROUP = "jobs"
HOSTS = [address(node) for node in range(3)]
PORT, SENTINEL_PORT = 6379, 26379
DIRECTIVES = (
    f"--failover-group {GROUP} --cluster-seeds {','.join(HOSTS)} --cluster-bootstrap-nodes 3 "
    f"--sentinel-port {SENTINEL_PORT} --cluster-node-timeout 1000 --min-replicas-to-ack 1 "
    "--appendonly yes --repl-diskless-sync-delay 0 --protected-mode no"
).split()
# A writer counts as working after this many acknowledgements.
WRITES = 20


def ask(host, port, *words):
    connection = Connection(port, 2, host)
    try:
        return connection.ask(*words)
    finally:
        connection.close()


class Node(Host):
    def __init__(self, number, server, directory):
        super().__init__(number)
        self.server = server
        self.directory = directory / self.host
        self.directory.mkdir()
        self.start()

    def start(self):
        with open(self.directory / "log", "ab") as log:
            command = [*self.enter, self.server, *DIRECTIVES]
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log)

    def stop(self, how):
        self.process.send_signal(how)
        self.process.wait()

    def named_primary(self):
        return ask(self.host, SENTINEL_PORT, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP)[:1]

    def is_member(self):
        info = ask(self.host, PORT, "INFO", "replication")
        wanted = ["shard_members:3", "shard_members_changing:0", "shard_data_complete:1",
                  "failover_group_state:ok", "failover_group_nodes_heard:3"]
        return all(field in info for field in wanted) and "master_link_status:down" not in info


class Writer:
    def __init__(self, argument, directory):
        self.name, command = argument.split("=", 1)
        self.output = directory / f"{self.name}.out"
        with open(self.output, "wb") as output, open(directory / f"{self.name}.log", "wb") as log:
            command = [*MORTAL, *shlex.split(command), GROUP, self.name, *HOSTS]
            self.process = subprocess.Popen(command, stdout=output, stderr=log)

    def acknowledged(self):
        return self.output.read_text().split("\n")[:-1]


class Run:
    def __init__(self, server, writers, directory):
        self.nodes = [Node(number, server, directory) for number in range(len(HOSTS))]
        self.wait_until_whole()
        self.writers = [Writer(argument, directory) for argument in writers]
        self.expect_writes("the start", time.monotonic())

    def wait_until_whole(self):
        """Returns the primary."""
        wait(lambda: all(node.is_member() for node in self.nodes), "a whole group")
        is_agreed = lambda it: all(node.named_primary() == [it.host] for node in self.nodes)
        found = []
        wait(lambda: found.extend(filter(is_agreed, self.nodes)) or found, "one primary")
        return found[0]

    def expect_writes(self, event, began):
        waiting = {writer: len(writer.acknowledged()) + WRITES for writer in self.writers}
        times = []

        def have_written():
            for writer in [it for it, wanted in waiting.items() if len(it.acknowledged()) >= wanted]:
                times.append(f"{writer.name} {time.monotonic() - began:.1f} s")
                del waiting[writer]
            return not waiting

        wait(have_written, f"all clients write after {event}")
        print(f"{WRITES} writes after {event}: {', '.join(times)}", flush=True)

    def kill(self):
        primary, began = self.wait_until_whole(), time.monotonic()
        primary.stop(signal.SIGKILL)
        self.expect_writes("a kill", began)
        primary.start()

    def partition(self, event, ports_for_clients):
        """Cuts the primary off from the other nodes, and some of its ports from the clients."""
        primary, began = self.wait_until_whole(), time.monotonic()
        others = [node for node in self.nodes if node is not primary]
        rules = primary.cut_rules(others)
        ip(*(f"rule add {rule}" for rule in rules))
        # The node drops its own replies, so that the clients get no error.
        silent = [f"ipproto tcp sport {port} blackhole" for port in ports_for_clients]
        ip(*(f"rule add {rule}" for rule in silent), prefix=primary.enter)
        wait(lambda: others[0].named_primary() not in ([], [primary.host]), "a new primary")
        self.expect_writes(event, began)
        ip(*(f"rule del {rule}" for rule in rules))
        ip(*(f"rule del {rule}" for rule in silent), prefix=primary.enter)

    def restart_all(self):
        """Restarts the primary three times, and then each replica."""
        for _ in self.nodes:
            primary, began = self.wait_until_whole(), time.monotonic()
            primary.stop(signal.SIGTERM)
            self.expect_writes("SIGTERM of the primary", began)
            primary.start()
        primary = self.wait_until_whole()
        for replica in (node for node in self.nodes if node is not primary):
            began = time.monotonic()
            replica.stop(signal.SIGTERM)
            self.expect_writes("SIGTERM of a replica", began)
            replica.start()
            self.wait_until_whole()

    def check_lists(self):
        for writer in self.writers:
            writer.process.kill()
            writer.process.wait()
        connection = Connection(PORT, 10, self.wait_until_whole().host)
        connection.ask("SELECT", 3)
        for writer in self.writers:
            stored = set(connection.ask("LRANGE", writer.name, 0, -1))
            if lost := [number for number in writer.acknowledged() if number not in stored]:
                raise SystemExit(f"{writer.name} has lost the acknowledged writes {lost}")
        counts = ", ".join(f"{it.name} {len(it.acknowledged())}" for it in self.writers)
        print(f"no acknowledged write is lost: {counts}")


def main():
    if len(sys.argv) < 3:
        raise SystemExit(__doc__)
    enter_namespace()
    directory = pathlib.Path(tempfile.mkdtemp(prefix="sentinel_clients."))
    try:
        run = Run(os.path.abspath(sys.argv[1]), sys.argv[2:], directory)
        run.kill()
        run.partition("a partition between the nodes", [])
        run.partition("a partition that also silences the primary for clients", [PORT])
        run.restart_all()
        run.check_lists()
    except SystemExit as failure:
        raise SystemExit(f"{failure}\nThe logs are in {directory}") from None
    for node in run.nodes:
        node.stop(signal.SIGKILL)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
