"""Runs a server, talks to it, and measures its CPU time. This works only on Linux."""

import contextlib
import itertools
import socket
import subprocess
import tempfile
import time

COMMANDS_PER_BATCH = 500


class ServerError(Exception):
    """An error reply."""


def encode(command):
    """Returns a command in RESP. Arguments that are not bytes are converted to text."""
    parts = [b"*%d\r\n" % len(command)]
    for argument in command:
        data = argument if isinstance(argument, bytes) else str(argument).encode()
        parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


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
        arguments = ["--port", str(self.port), "--bind", "127.0.0.1", "--save", ""]
        self.process = subprocess.Popen(
            [self.binary, *arguments], cwd=self.directory.name, stdout=subprocess.DEVNULL
        )

        while self.process.poll() is None:
            with contextlib.suppress(OSError, ServerError):
                self.socket = socket.create_connection(("127.0.0.1", self.port))
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.input = self.socket.makefile("rb")
                self.call("GET", "any key")
                return
            time.sleep(0.05)
        raise RuntimeError(f"{self.binary} has exited with status {self.process.returncode}")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def call(self, *command):
        self.socket.sendall(encode(command))
        return self.read_reply()

    def read_reply(self):
        line = self.input.readline()
        kind = line[:1]
        text = line[1:-2]
        if not line:
            raise ConnectionError("the server has closed the connection")
        if kind == b"-":
            raise ServerError(text.decode())
        if kind == b"+":
            return text

        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"$":
            return self.input.read(number + 2)[:-2]
        return [self.read_reply() for _ in range(number)]

    def pipeline(self, commands):
        """Runs the commands in batches. Raises ServerError if one of them fails."""
        commands = iter(commands)
        while batch := list(itertools.islice(commands, COMMANDS_PER_BATCH)):
            self.socket.sendall(b"".join(map(encode, batch)))
            for _ in batch:
                self.read_reply()

    def cpu_us(self):
        """Returns the CPU time of all threads since the process started."""
        # This is the clock ID that clock_getcpuclockid(3) returns, which Python does not wrap.
        clock = (~self.process.pid << 3) | 2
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
