"""A pytest plugin that runs the suite of a client library against our server.

The plugin starts the server, points the suite at it, and compares the failures with a list of
expected ones. It changes what the tests see of their environment, but neither the commands that
the library sends nor the replies to them, apart from the version numbers in INFO.
"""

import fnmatch
import pathlib
import socket
import subprocess
import tempfile
import time
import tracemalloc

import pytest
import redis
import redis.asyncio

import stubs

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
# The ports on which the suites expect their Docker containers.
FIXED_PORTS = (6379, 6380, 6479)
STARTUP_TIMEOUT_S = 30
# The suites skip most tests of JSON and search on Redis 7.2, which is the version that we report.
ASSUMED_VERSION = "8.8.0"
ASSUMED_MODULES = [{"name": name, "ver": 80800} for name in ("ReJSON", "search")]


class Server:
    """A server process on a free port, with its files in a temporary directory."""

    def __init__(self, binary):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]

        self.directory = tempfile.TemporaryDirectory()
        self.log = pathlib.Path(self.directory.name, "server.log")
        command = ["setpriv", "--pdeathsig", "KILL", binary, "--port", str(self.port),
                   "--bind", "127.0.0.1", "--save", "", "--enable-debug-command", "yes"]
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                command, cwd=self.directory.name, stdout=log, stderr=log)

    def wait_until_ready(self):
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                with redis.Redis(port=self.port) as client:
                    client.ping()
                return
            except redis.ConnectionError:
                time.sleep(0.1)
        pytest.exit(f"the server did not start:\n{self.log.read_text()}")

    def stop(self):
        self.process.kill()
        self.process.wait()
        self.directory.cleanup()


def redirect_connections(port):
    """Redirects the fixed ports to `port`, and blocks other hosts to keep results reproducible."""
    real_connect = socket.socket.connect

    def connect(self, address):
        if isinstance(address, tuple):
            if address[0] not in LOCAL_HOSTS:
                raise ConnectionRefusedError("the tests may only connect to this host")
            if address[1] in FIXED_PORTS:
                address = (address[0], port, *address[2:])
        return real_connect(self, address)

    socket.socket.connect = connect


def assume_redis_8():
    """Makes INFO report Redis 8 with its modules, so that no test is skipped for its version."""
    real_info = redis.Redis.info

    def patched(info):
        if isinstance(info, dict) and "redis_version" in info:
            info.update(redis_version=ASSUMED_VERSION, modules=ASSUMED_MODULES)
        return info

    def sync_info(self, *args, **kwargs):
        return patched(real_info(self, *args, **kwargs))

    async def async_info(self, *args, **kwargs):
        return patched(await real_info(self, *args, **kwargs))

    redis.Redis.info = sync_info
    redis.asyncio.Redis.info = async_info


def read_expected_failures(path):
    """Returns a dict from a pattern of test IDs to the comment above it, which is the reason."""
    reasons = {}
    for paragraph in pathlib.Path(path).read_text().split("\n\n"):
        lines = paragraph.strip().splitlines()
        reason = " ".join(line.lstrip("# ") for line in lines if line.startswith("#"))
        for line in lines:
            if line.startswith("#"):
                continue
            if not reason:
                raise pytest.UsageError(f"{path}: {line} has no reason")
            reasons[line] = reason
    return reasons


def matches(test_id, pattern):
    """Only `*` is special in a pattern, because the IDs of parametrized tests contain brackets."""
    return fnmatch.fnmatchcase(test_id, pattern.replace("[", "[[]").replace("?", "[?]"))


class Verdict:
    """Marks the expected failures, and checks the run as a whole."""

    def __init__(self, config, server):
        self.options = config.option
        self.server = server
        self.reasons = read_expected_failures(self.options.expected_failures)
        self.failed_as_expected = []
        self.passed = 0
        self.problems = []

    def pytest_collection_modifyitems(self, items):
        for item in items:
            for pattern, reason in self.reasons.items():
                if matches(item.nodeid, pattern):
                    item.add_marker(pytest.mark.xfail(reason=reason, strict=False))

    def pytest_runtest_logreport(self, report):
        if report.skipped and hasattr(report, "wasxfail"):
            self.failed_as_expected.append(report.nodeid)
        elif report.passed and report.when == "call":
            self.passed += 1

    def pytest_sessionfinish(self, session):
        if self.server.process.poll() is not None:
            self.problems.append(f"the server has exited:\n{self.server.log.read_text()}")

        if self.options.full_run:
            if self.passed < self.options.min_passed:
                self.problems.append(f"fewer than {self.options.min_passed} tests passed")
            for pattern in self.reasons:
                if not any(matches(test_id, pattern) for test_id in self.failed_as_expected):
                    self.problems.append(f"obsolete expected failure: {pattern}")

        if self.problems:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        for problem in self.problems:
            terminalreporter.write_line(f"FAILED: {problem}")


def pytest_addoption(parser):
    parser.addoption("--server", help="the server binary")
    parser.addoption("--expected-failures", help="the list of expected failures")
    parser.addoption("--full-run", action="store_true", help="no test is deselected by hand")
    parser.addoption("--min-passed", type=int, default=0, help="the fewest passes of a full run")


def pytest_configure(config):
    server = Server(config.option.server)
    config.add_cleanup(server.stop)
    server.wait_until_ready()

    redirect_connections(server.port)
    config.pluginmanager.register(Verdict(config, server))


# The conftest.py of a suite is imported before pytest_configure, and needs these patches already.
stubs.install()
assume_redis_8()
# redis-py's suite traces every allocation, which would double its run time.
tracemalloc.start = lambda *_: None
