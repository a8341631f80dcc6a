"""Runs a server, talks to it, and measures its CPU time. This works only on Linux."""

import itertools
import math
import pathlib
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "redis-tests/lib"))

from servers import ChildProcess, free_port, server_options

COMMANDS_PER_BATCH = 500


class Server:
    """A server with a temporary directory and one connection. Use it in a `with` statement."""

    def __init__(self, binary, port):
        self.binary = binary
        self.port = port or free_port()

    def __enter__(self):
        self.directory = tempfile.TemporaryDirectory()
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()
        self.directory.cleanup()

    def start(self):
        """Starts the process, and returns once it has loaded its keys."""
        command = [self.binary, *server_options(self.port)]
        self.child = ChildProcess(command, self.directory.name, f"{self.directory.name}/log")
        self.connection = self.child.connect_when_ready(self.port, ["GET", "any key"], math.inf)

    def kill(self):
        self.child.kill()

    def call(self, *command):
        return self.connection.call(*command)

    def pipeline(self, commands):
        """Runs the commands in batches. Raises ServerError if one of them fails."""
        commands = iter(commands)
        while batch := list(itertools.islice(commands, COMMANDS_PER_BATCH)):
            self.connection.pipeline(batch)

    def cpu_us(self):
        """Returns the CPU time of all threads since the process started."""
        # This is the clock ID that clock_getcpuclockid(3) returns, which Python does not wrap.
        clock = (~self.child.process.pid << 3) | 2
        return time.clock_gettime_ns(clock) / 1000

    def cost_us(self, commands):
        """Returns the mean CPU time of the commands in a pipeline."""
        before = self.cpu_us()
        self.pipeline(commands)
        return (self.cpu_us() - before) / len(commands)

    def used_memory(self):
        return int(self.call("INFO", "memory").split(b"used_memory:")[1].split()[0])

    def wait_for_graph(self, index):
        """Waits until all vectors of an index are in its HNSW graph."""
        while True:
            info = self.call("FT.INFO", index)
            if int(info[info.index(b"vector_backlog") + 1]) == 0:
                return
            time.sleep(0.2)
