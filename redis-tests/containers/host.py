"""Keeps the test away from the host, and checks that the host has not changed."""

import os
import pathlib
import re
import subprocess

from processes import HERE, Failure, require, retry, run

# The kernel changes these values by itself.
COUNTERS = {"ns_last_pid", "perf_event_max_sample_rate", "tainted"}
REPORTS = ["iptables-save", "ip -brief address", "ip route", "findmnt /",
           "findmnt --types proc,sysfs,cgroup,cgroup2"]


def settings():
    """The writable values of the kernel, and the reports without their times and counters."""
    values = {each: re.sub(r"(?m)^#.*|\[\d+:\d+\]", "", run(*each.split())) for each in REPORTS}
    for top, pattern in [("/proc/sys", "**/*"), ("/sys/module/nf_conntrack", "parameters/*"),
                         ("/sys/fs/cgroup", "cgroup.subtree_control")]:
        for path in pathlib.Path(top).glob(pattern):
            if path.stat().st_mode & 0o777 == 0o644 and path.name not in COUNTERS:
                values[path] = path.read_text()
    return values


def remove_control_groups(name):
    """Fails as long as the groups have a process."""
    groups = [pathlib.Path(path) for path, _, _ in os.walk("/sys/fs/cgroup", topdown=False)]
    groups = [group for group in groups if name in group.parts]
    try:
        # runc freezes a container for a moment, and a frozen process outlasts SIGKILL.
        for state in (group / "freezer.state" for group in groups):
            if state.exists():
                state.write_text("THAWED")
        for group in groups:
            group.rmdir()
    except OSError as error:
        raise Failure(error) from None


def run_isolated(folder, *command):
    """Runs a command with `isolate`, in a network without a route out."""
    require(os.geteuid() == 0, "only root can start Kubernetes or Docker")
    name, before = f"redis-containers-{os.getpid()}", settings()
    process = subprocess.Popen(["unshare", "--net", HERE / "isolate", name, folder, *command],
                               start_new_session=True)
    try:
        status = process.wait()
    finally:
        process.kill()
        process.wait()
        retry(remove_control_groups, name)
        after = settings()
        changes = [f"{key}: {value!r} is now {after.get(key)!r}"
                   for key, value in before.items() if after.get(key) != value]
        require(not changes, "the host has changed:\n" + "\n".join(changes))
        print(f"The host has the same {len(before)} settings as before.")
    require(status == 0, "see above")
