"""Starts servers and other processes for the tests and benchmarks that are written in Python.

This module needs only the standard library. Its counterparts are tests/harness for Rust, and
server.tcl for Tcl.
"""

import os
import random
import socket
import subprocess
import time

HOST = "127.0.0.1"

# These ports lie below the ephemeral range, so no connection takes one while its server restarts.
_unused_ports = random.SystemRandom().sample(range(10000, 32000), 22000)


def free_port():
    """Returns another free port on each call."""
    while True:
        port = _unused_ports.pop()
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
                return port
            except OSError:
                pass


def server_options(port):
    """The options of a server that listens only on the loopback interface and saves nothing."""
    return ["--port", port, "--bind", HOST, "--save", ""]


def wait_until(condition, what, timeout=90, errors=()):
    """Returns the first true result of `condition`. An OSError, or one of `errors`, counts as false."""
    deadline = time.monotonic() + timeout
    last = None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (OSError, ServerError, *errors) as error:
            last = error
        time.sleep(0.05)
    raise AssertionError(f"Timed out waiting for {what}: {last!r}")


class ChildProcess:
    """A process that runs in `directory`, and appends its output to the file `log`."""

    def __init__(self, command, directory, log, variables=None):
        self.command = [str(word) for word in command]
        self.directory = directory
        self.log = log
        self.variables = variables or {}
        self.start()

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command, cwd=self.directory, stdout=log, stderr=log,
                                            env=os.environ | self.variables)

    def connect_when_ready(self, port, probe, timeout=90):
        """Returns a connection as soon as the command `probe` succeeds. Fails if the process ends."""
        def attempt():
            assert self.is_running(), f"{self.command[0]} has exited:\n{self.output()}"
            connection = Connection(port)
            try:
                connection.call(*probe)
            except (OSError, ServerError):
                connection.close()
                raise
            return connection

        return wait_until(attempt, f"the server on port {port}", timeout)

    def is_running(self):
        return self.process.poll() is None

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Sends SIGTERM, and returns the exit code."""
        self.process.terminate()
        return self.process.wait(90)

    def output(self):
        with open(self.log, errors="replace") as log:
            return log.read()


class ServerError(Exception):
    """An error reply."""


def encode(command):
    """Returns a command in RESP. Arguments that are not bytes are converted to text."""
    parts = [b"*%d\r\n" % len(command)]
    for argument in command:
        data = argument if isinstance(argument, bytes) else str(argument).encode()
        parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


class Connection:
    """A minimal RESP2 client. An error reply raises ServerError."""

    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def close(self):
        self.input.close()
        self.socket.close()

    def call(self, *command):
        self.socket.sendall(encode(command))
        return self.read_reply()

    def pipeline(self, commands):
        """Sends a list of commands at once, and returns their replies."""
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.read_reply() for _ in commands]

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
