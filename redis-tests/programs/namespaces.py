"""Hosts with their own network namespaces. The calling program routes between them."""

import os
import pathlib
import subprocess
import sys

from cluster_processes import wait

INSIDE = "INSIDE_OWN_NAMESPACES"
SKIPPED = 77
# A process with this prefix ends with this program, even after SIGKILL.
MORTAL = ["setpriv", "--pdeathsig", "KILL"]
PROBE = "setpriv --version && nsenter --version && ip link add type veth && ip rule add blackhole"


def enter_namespace(*more):
    """Starts this program again in a new network namespace, unless it runs there already.

    `more` are further options of unshare. Exits with 77 if the machine lacks namespaces or tools.
    """
    if INSIDE in os.environ:
        pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        return
    os.environ.update({INSIDE: "1", "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"})
    for user in ([], ["--map-root-user"]):
        unshare = ["unshare", *user, "--net", *more]
        if subprocess.run([*unshare, "sh", "-c", PROBE], capture_output=True).returncode == 0:
            os.execvp("unshare", [*unshare, sys.executable, *sys.argv])
    print("the test needs network namespaces and iproute2")
    sys.exit(SKIPPED)


def ip(*lines, prefix=()):
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


def address(number):
    return f"10.{number // 256}.{number % 256}.2"


class Host:
    """A network namespace with the address `host`. A command with the prefix `enter` runs there."""

    def __init__(self, number):
        self.host = address(number)
        # This process keeps the namespace while no server runs.
        self.holder = subprocess.Popen([*MORTAL, "unshare", "--net", "sleep", "infinity"])
        namespace = f"/proc/{self.holder.pid}/ns/net"
        wait(lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/net"), "a namespace")
        self.enter, router = [*MORTAL, "nsenter", f"--net={namespace}"], self.host[:-1] + "1"
        ip(f"link add node{number} type veth peer name eth0 netns {self.holder.pid}",
           f"address add {router}/24 dev node{number}", f"link set node{number} up")
        ip("link set lo up", f"address add {self.host}/24 dev eth0", "link set eth0 up",
           f"route add default via {router}", prefix=self.enter)

    def cut_rules(self, hosts):
        """The arguments of `ip rule add` that cut this host off from the other `hosts`."""
        pairs = [(self.host, other.host) for other in hosts if other is not self]
        return [f"from {a} to {b} blackhole" for pair in pairs for a, b in (pair, pair[::-1])]
