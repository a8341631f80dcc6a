#!/usr/bin/env python3
"""Tests the Debian package and its service under a real systemd.

usage: debian.py BASE PACKAGE

BASE is a Debian installation with systemd and redis-server, which `.ci/nightly package` creates.
The test needs root. It boots a copy of BASE in namespaces of its own, and leaves the host unchanged.
"""

import os
import pathlib
import shutil
import signal
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parent / "containers"))

import host
from processes import Failure, require, retry, run, start

MANUAL = HERE.parents[1] / "src/guide/systemd.md"
CONFIG = "/etc/redis-rust/redis.conf"
DATA = "/var/lib/redis-rust"
PASSWORD = "a-password"
MEMORY_MAX = 1000 << 20
# `systemd-analyze security` rates a service from 0 (safe) to 100.
EXPOSURE_MAX = 16


class Machine:
    """A booted system, and the keys that its server has acknowledged."""

    def __init__(self, base, directory):
        self.base = base
        self.directory = directory
        self.variables = ["PATH=/usr/sbin:/usr/bin", "DEBIAN_FRONTEND=noninteractive"]
        self.keys = []

    def boot(self):
        log = self.directory / "boot.log"
        self.process = start(log, "unshare", "--mount", "--pid", "--kill-child", HERE / "boot",
                             self.base, self.directory)
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")

        def find_systemd():
            if self.process.poll() is not None:
                sys.exit(f"The machine has stopped:\n{log.read_text()}")
            # Until the script has become systemd, its root directory is still that of the host.
            pid = children.read_text().strip()
            require(run("cat", f"/proc/{pid}/comm") == "systemd\n", "systemd has not started")
            return int(pid)

        self.init = retry(find_systemd)
        retry(self.shell, "systemctl is-active multi-user.target")

    def crash(self):
        os.kill(self.init, signal.SIGKILL)
        self.process.wait()

    def shell(self, script, text=""):
        return run("nsenter", "--target", self.init, "--mount", "--pid", "env", "-i",
                   *self.variables, "sh", "-ec", script, text=text).strip()

    def expect(self, script, expected):
        output = self.shell(script)
        require(output == expected, f"{script}: {output!r} instead of {expected!r}")

    def call(self, command):
        return self.shell(f"redis-rust-cli -e {command}")

    def expect_info(self, *fields):
        missing = set(fields) - set(self.call("INFO").split())
        require(not missing, f"INFO lacks {missing}")

    def service(self, name):
        return self.shell(f"systemctl show redis-rust --value --property {name}")

    def restart_with(self, *directives):
        self.shell(f"cat >>{CONFIG}; systemctl restart redis-rust", "\n".join(directives) + "\n")

    def check_data(self):
        """Checks all earlier writes, and adds some."""
        new_keys = [f"key:{len(self.keys) + number}" for number in range(10)]
        self.call("MSET " + " ".join(f"{key} {key}" for key in new_keys))
        self.keys += new_keys
        require(self.call("MGET " + " ".join(self.keys)).split() == self.keys, "keys are lost")


def install_next_to_redis(machine):
    machine.expect("redis-cli SET owner debian", "OK")
    for package in ["current", "next"]:
        output = machine.shell(f"dpkg --install /mnt/{package}.deb")
        require(package == "next" or "port 6379" in output, f"no explanation: {output}")
        require(machine.service("UnitFileState") == "disabled", "both would start at boot")
        require(machine.service("ActiveState") == "inactive", "the service was started")

    machine.restart_with("port 6380", "replicaof 127.0.0.1 6379")
    retry(machine.expect, "redis-cli -p 6380 GET owner", "debian")

    machine.shell(f"dpkg --purge redis-rust; rm -r {DATA}")
    machine.expect("redis-cli GET owner", "debian")
    machine.shell("dpkg --purge redis-server")


def install_by_hand(machine):
    """Follows the manual's instructions for other distributions, and then undoes them."""
    section = MANUAL.read_text().split("## Other distributions")[1]
    commands = section.split("```")[1].removeprefix("sh")
    machine.shell(f"""userdel redis-rust; mkdir -p /root/archive/systemd; cd /root/archive
        cp /mnt/next/usr/bin/redis-rust .
        cp /mnt/next{CONFIG} /mnt/next/usr/lib/systemd/system/* systemd
        {commands}""")
    machine.expect("redis-cli CONFIG REWRITE", "OK")

    machine.shell(f"""systemctl disable --now redis-rust; userdel redis-rust
        rm -r /usr/bin/redis-rust /etc/redis-rust /etc/systemd/system/redis-rust.service {DATA}""")


def install(machine):
    machine.shell("apt-get install --yes --no-install-recommends /mnt/current.deb")
    machine.check_data()
    machine.expect_info("process_supervised:systemd", "aof_enabled:1")
    machine.expect("redis-cli CONFIG GET bind", "bind\n127.0.0.1 -::1")
    check_permissions(machine)
    machine.expect("dpkg --verify redis-rust", "")


def check_permissions(machine):
    machine.expect(f"stat --format %U:%a /etc/redis-rust {CONFIG} {DATA}",
                   "redis-rust:700\nredis-rust:600\nredis-rust:700")


def analyze_the_unit(machine):
    machine.expect("systemd-analyze verify --man=no redis-rust.service 2>&1", "")
    report = machine.shell(f"systemd-analyze security --threshold={EXPOSURE_MAX} redis-rust")
    print(report.splitlines()[-1])


def stay_in_the_sandbox(machine):
    machine.shell("install --directory --owner redis-rust /srv/elsewhere")
    machine.restart_with("enable-protected-configs yes")
    pid = machine.service("MainPID")
    for line in ["Seccomp:.2", "NoNewPrivs:.1", "CapBnd:.0*"]:
        machine.shell(f"grep -x '{line}' /proc/{pid}/status")
    machine.shell(f"cat /proc/{pid}/root/proc/sys/kernel/random/boot_id")

    machine.shell("redis-cli CONFIG SET dir /srv/elsewhere; redis-cli SAVE")
    retry(machine.shell, "journalctl --unit redis-rust | grep 'Read-only file system'")
    machine.expect("ls /srv/elsewhere", "")
    machine.call(f"CONFIG SET dir {DATA}")
    machine.call("SAVE")


def override_the_unit(machine):
    # From here on, a forbidden system call kills the server, so that none goes unnoticed.
    settings = f"""SystemCallErrorNumber=
        MemoryMax={MEMORY_MAX}
        SupplementaryGroups=www-data
        ReadWritePaths=/srv/elsewhere
        CapabilityBoundingSet=CAP_NET_BIND_SERVICE
        AmbientCapabilities=CAP_NET_BIND_SERVICE"""
    directory = "/etc/systemd/system/redis-rust.service.d"
    machine.shell(f"mkdir {directory}; cat >{directory}/override.conf; systemctl daemon-reload",
                  f"[Service]\n{settings}")
    machine.restart_with("unixsocket /run/redis-rust/redis.sock", "unixsocketperm 770",
                         "unixsocketgroup www-data", "oom-score-adj yes", "http-port 80")

    machine.expect_info(f"maxmemory:{MEMORY_MAX * 80 // 100}", "maxclients:10000")
    machine.expect("runuser -u www-data -- redis-cli -s /run/redis-rust/redis.sock PING", "PONG")
    machine.call("-p 80 --readyz")
    for command in ["CONFIG SET dir /srv/elsewhere", "SAVE", f"CONFIG SET dir {DATA}"]:
        machine.call(command)
    machine.call("EVAL 'return cjson.encode({1})' 0")


def save_and_use_the_tools(machine):
    machine.check_data()
    machine.call("BGSAVE")
    retry(machine.expect_info, "rdb_changes_since_last_save:0", "rdb_bgsave_in_progress:0")
    machine.call("BGREWRITEAOF")
    retry(machine.expect_info, "aof_rewrites:1", "aof_rewrite_in_progress:0")
    machine.expect_info("rdb_last_bgsave_status:ok", "aof_last_bgrewrite_status:ok")

    machine.shell(f"redis-rust-check-rdb {DATA}/dump.rdb")
    machine.shell(f"redis-rust-check-aof {DATA}/appendonlydir/appendonly.aof.manifest")
    machine.call("--cluster backup 127.0.0.1:6379 /var/backups/redis-rust")
    machine.shell(f"cp {DATA}/dump.rdb /root; redis-cli FLUSHALL")
    machine.call("--cluster restore 127.0.0.1:6379 /root/dump.rdb")
    machine.check_data()
    require(machine.service("NRestarts") == "0", "the server has crashed")


def rewrite_the_configuration(machine):
    machine.shell("install --owner redis-rust --mode 600 /dev/null /etc/redis-rust/users.acl")
    machine.restart_with("aclfile /etc/redis-rust/users.acl")
    machine.call("CONFIG SET timeout 777")
    machine.call("CONFIG REWRITE")
    machine.call(f"ACL SETUSER default '>{PASSWORD}'")
    machine.variables.append(f"REDISCLI_AUTH={PASSWORD}")
    machine.call("ACL SAVE")

    machine.shell("systemctl restart redis-rust")
    machine.shell(f"grep -x 'maxmemory 80%' {CONFIG}")
    check_data_and_configuration(machine)


def check_data_and_configuration(machine):
    machine.check_data()
    machine.expect("redis-cli CONFIG GET timeout", "timeout\n777")
    machine.shell("env -u REDISCLI_AUTH redis-cli GET key:0 | grep NOAUTH")
    check_permissions(machine)


def outlast_the_default_timeouts(machine):
    timeout_s = 2
    delay_us = 2 * timeout_s * 1_000_000 // len(machine.keys)
    machine.call("BGREWRITEAOF")
    retry(machine.expect_info, "aof_rewrites:1", "aof_rewrite_in_progress:0")
    machine.call(f"CONFIG SET rdb-key-save-delay {delay_us}")
    machine.shell(f"echo key-load-delay {delay_us} >>{CONFIG}")
    machine.shell("cat >/etc/systemd/system.conf; systemctl daemon-reload",
                  f"[Manager]\nDefaultTimeoutStartSec={timeout_s}\nDefaultTimeoutStopSec={timeout_s}")

    for action in ["stop", "start"]:
        began = time.monotonic()
        machine.shell(f"systemctl {action} redis-rust")
        require(machine.service("Result") == "success", f"the {action} was interrupted")
        require(time.monotonic() - began > timeout_s, f"the {action} did not wait for the server")
    machine.check_data()

    machine.shell(f"sed -i /key-load-delay/d {CONFIG}")
    machine.shell("rm /etc/systemd/system.conf; systemctl daemon-reload")


def survive_a_failed_shutdown(machine):
    machine.shell(f"chmod u-w {DATA}; systemctl stop --no-block redis-rust")
    retry(machine.shell, "journalctl --unit redis-rust | grep 'Errors trying to shut down'")
    machine.expect("redis-cli GET key:0", "key:0")

    machine.shell(f"chmod u+w {DATA}; redis-rust-cli SHUTDOWN")
    retry(lambda: require(machine.service("ActiveState") == "inactive", "it has not stopped"))
    machine.shell("systemctl start redis-rust")
    machine.check_data()


def kill_the_server(machine):
    pid = machine.service("MainPID")
    machine.shell(f"kill -9 {pid}")
    retry(lambda: require(machine.service("MainPID") not in (pid, "0"), "no new process"))
    retry(machine.shell, "systemctl is-active redis-rust")
    machine.check_data()


def boot_again(machine):
    machine.crash()
    machine.boot()
    check_data_and_configuration(machine)


def upgrade(machine):
    pid = machine.service("MainPID")
    machine.shell("dpkg --install /mnt/next.deb")
    require(machine.service("MainPID") != pid, "the old binary is still running")
    check_data_and_configuration(machine)

    machine.shell("systemctl stop redis-rust; dpkg --install /mnt/next.deb")
    require(machine.service("ActiveState") == "inactive", "the upgrade started a stopped node")
    machine.shell("systemctl start redis-rust")


def remove_and_install_again(machine):
    pid = machine.service("MainPID")
    machine.shell(f"dpkg --remove redis-rust; test ! -e /proc/{pid}")
    machine.shell("dpkg --install /mnt/next.deb")
    check_data_and_configuration(machine)


def purge_and_install_again(machine):
    require(DATA in machine.shell("dpkg --purge redis-rust"), "no message about the data")
    machine.expect("find /etc -name redis-rust.service -o -path '*/redis-rust/redis.conf'", "")
    machine.variables.remove(f"REDISCLI_AUTH={PASSWORD}")

    output = machine.shell("dpkg --install /mnt/current.deb")
    require("already has data" in output, f"no explanation: {output}")
    require(machine.service("ActiveState") == "inactive", "the data is served without a password")

    machine.shell("systemctl enable --now redis-rust")
    machine.check_data()
    check_permissions(machine)


STEPS = [
    install_next_to_redis, install_by_hand, install, analyze_the_unit, stay_in_the_sandbox,
    override_the_unit, save_and_use_the_tools, rewrite_the_configuration,
    outlast_the_default_timeouts, survive_a_failed_shutdown, kill_the_server, boot_again, upgrade,
    remove_and_install_again, purge_and_install_again,
]


def take_steps(machine):
    machine.boot()
    try:
        for step in STEPS:
            # The test restarts the service more often than systemd's rate limit allows.
            machine.shell("systemctl reset-failed")
            step(machine)
            print("ok:", step.__name__.replace("_", " "), flush=True)
    except Failure:
        print(machine.shell("journalctl --lines 40"))
        raise


def prepare_packages(package, directory):
    """Provides the package as current.deb, and with a higher version as next.deb."""
    directory.mkdir()
    shutil.copy(package, directory / "current.deb")
    run("dpkg-deb", "--raw-extract", package, directory / "next")
    run("sed", "-i", "/^Version:/s/$/+next/", directory / "next/DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", directory / "next")


def main():
    match sys.argv[1:]:
        case ["inside", base, directory] if "ISOLATED" in os.environ:
            take_steps(Machine(base, pathlib.Path(directory)))
        case [base, package]:
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            with tempfile.TemporaryDirectory(prefix="redis-debian-") as directory:
                prepare_packages(package, pathlib.Path(directory, "packages"))
                host.run_isolated(directory, sys.executable, __file__, "inside",
                                  os.path.abspath(base), directory)
        case _:
            sys.exit(__doc__)


try:
    main()
except Failure as failure:
    sys.exit(f"FAILED: {failure}")
