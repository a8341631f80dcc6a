"""A pytest plugin that runs the suite of a client library against our server.

The plugin starts the server, points the suite at it, and compares the failures with a list of
expected ones. It changes what the tests see of their environment, but neither the commands that
the library sends nor the replies to them.
"""

import fnmatch
import pathlib
import socket
import tempfile
import tracemalloc

import pytest
import redis

import stubs
from servers import HOST, ChildProcess, free_port

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
# The ports on which the suites expect their Docker containers.
FIXED_PORTS = (6379, 6380, 6479)
STARTUP_TIMEOUT_S = 30
# The reasons with which redis-py skips a test on a server that is too old or lacks a module.
VERSION_SKIPS = ("Redis version required >=", "does not have modules", "No redis modules found")


class Server:
    """A server process on a free port, with its files in a temporary directory."""

    def __init__(self, binary, topology):
        self.port = free_port()

        ports = ["--port", str(self.port)]
        if topology != "single":
            ports = ["--local-cluster", "--port", "0", "--http-port", "0",
                     "--standalone-port", str(self.port)]
        if topology == "unsharded":
            ports += ["--cluster-databases", "0"]

        self.directory = tempfile.TemporaryDirectory()
        directory = self.directory.name
        command = ["setpriv", "--pdeathsig", "KILL", binary, *ports,
                   "--bind", HOST, "--save", "", "--enable-debug-command", "yes"]
        self.child = ChildProcess(command, directory, f"{directory}/server.log", {"TMPDIR": directory})

    def wait_until_ready(self):
        try:
            self.child.connect_when_ready(self.port, ["FLUSHALL"], STARTUP_TIMEOUT_S).close()
        except AssertionError:
            pytest.exit(f"the server did not start:\n{self.child.output()}")

    def stop(self):
        self.child.kill()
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

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if self.options.topology == "sharded" and report.failed and call.excinfo:
            # If the test has expected another error, ours is the context of its assertion.
            errors = (call.excinfo.value, call.excinfo.value.__context__)
            if any(isinstance(error, redis.exceptions.ClusterCrossSlotError) for error in errors):
                report.outcome = "skipped"
                report.wasxfail = "the test combines keys of different slots"
        return report

    def pytest_runtest_logreport(self, report):
        if report.skipped and hasattr(report, "wasxfail"):
            self.failed_as_expected.append(report.nodeid)
        elif report.skipped and any(reason in str(report.longrepr) for reason in VERSION_SKIPS):
            self.problems.append(f"skipped for the server's version: {report.nodeid}")
        elif report.passed and report.when == "call":
            self.passed += 1

    def pytest_sessionfinish(self, session):
        if not self.server.child.is_running():
            self.problems.append(f"the server has exited:\n{self.server.child.output()}")

        if self.options.full_run:
            if self.passed < self.options.min_passed:
                self.problems.append(f"fewer than {self.options.min_passed} tests passed")
            files = {item.nodeid.partition("::")[0] for item in session.items}
            for pattern in self.reasons:
                # A run on a cluster leaves some files out.
                if not any(matches(file, pattern.partition("::")[0]) for file in files):
                    continue
                if not any(matches(test_id, pattern) for test_id in self.failed_as_expected):
                    self.problems.append(f"obsolete expected failure: {pattern}")

        if self.problems:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        for problem in self.problems:
            terminalreporter.write_line(f"FAILED: {problem}")


def pytest_addoption(parser):
    parser.addoption("--server", help="the server binary")
    parser.addoption("--topology", choices=("single", "sharded", "unsharded"), default="single")
    parser.addoption("--expected-failures", help="the list of expected failures")
    parser.addoption("--full-run", action="store_true", help="no test is deselected by hand")
    parser.addoption("--min-passed", type=int, default=0, help="the fewest passes of a full run")


def pytest_configure(config):
    server = Server(config.option.server, config.option.topology)
    config.add_cleanup(server.stop)
    server.wait_until_ready()

    redirect_connections(server.port)
    config.pluginmanager.register(Verdict(config, server))


# The conftest.py of a suite is imported before pytest_configure, and needs these patches already.
stubs.install()
# redis-py's suite traces every allocation, which would double its run time.
tracemalloc.start = lambda *_: None
