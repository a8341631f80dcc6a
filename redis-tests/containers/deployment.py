"""What an operator does with one deployment, on either platform."""

import dataclasses
import json
import re
import secrets
import select
import subprocess

import images
from processes import LIMIT_S, require, retry

# Secrets that the chart does not generate begin equal, so only names keep deployments apart.
FIRST_SECRET = secrets.token_hex(32)


@dataclasses.dataclass
class Shape:
    name: str
    # A file of .docker/, or None for the Helm chart.
    file: str | None
    # "single", "cluster" or "group"
    kind: str
    size: int
    # The nodes that the deployment grows by. In a cluster, they are one shard.
    growth: int
    # Whether the deployment guarantees that a crash loses no acknowledged write.
    lossless: bool
    # Whether the client is a plain one, whose requests the nodes forward.
    uses_proxy: bool = False


class Deployment:
    """The parts that Kubernetes and Compose share. A subclass has the commands of its platform."""

    def __init__(self, shape, folder):
        self.shape, self.name, self.folder = shape, shape.name, folder
        self.size = shape.size
        self.application = None
        # The operator's changes.
        self.image, self.secret, self.password = None, FIRST_SECRET, None
        # With TLS, the contents of ca.crt, tls.crt and tls.key.
        self.certificates = None

    def tell(self, *request):
        """Calls a method in application.py."""
        print(json.dumps(request), file=self.application.stdin, flush=True)
        ready, _, _ = select.select([self.application.stdout], [], [], LIMIT_S)
        line = ready and self.application.stdout.readline()
        if not line:
            raise RuntimeError(f"the application of {self.name} does not answer")
        reply = json.loads(line)
        require("result" in reply, f"{self.name}: {request}: {reply}")
        return reply["result"]

    def ask(self, node, *command):
        return self.tell("ask", self.host(node), self.password, *command)

    def fields(self, node, *command):
        return dict(re.findall(r"(\w+):(\S*)", self.ask(node, *command)))

    def expect(self, node, fields, **wanted):
        found = {name: fields.get(name) for name in wanted}
        require(found == {name: str(value) for name, value in wanted.items()},
                f"{self.host(node)} of {self.name} has {found}, and not {wanted}")

    def require_settled(self):
        """Each node has its role and its copy, and knows exactly the nodes of this deployment."""
        shard = self.shape.growth if self.shape.kind == "cluster" else self.size
        for node in self.nodes():
            info = self.fields(node, "INFO", "replication")
            if info["role"] == "master":
                self.expect(node, info, connected_slaves=shard - 1)
            else:
                self.expect(node, info, master_link_status="up")
            if self.shape.kind == "single":
                continue
            status = self.ask(node, "CLUSTER", "AUTOPILOT", "STATUS")
            require(status["state"] == "idle", f"{self.host(node)} of {self.name}: {status}")
            if self.shape.lossless:
                self.expect(node, info, shard_durability="ok", shard_members=shard)
            if self.shape.kind == "group":
                self.expect(node, info, failover_group_state="ok", failover_group_nodes=self.size)
            else:
                self.expect(node, self.fields(node, "CLUSTER", "INFO"), cluster_state="ok",
                            cluster_known_nodes=self.size, cluster_size=self.size // shard)

    def check(self):
        """Waits until the deployment is at rest and takes writes. Returns what the client saw."""
        retry(self.require_settled)
        writes = self.tell("writes")
        retry(lambda: require(self.tell("writes") > writes, f"{self.name} takes no writes"))
        return retry(self.tell, "check")

    def ask_each(self, *command):
        return [retry(self.ask, node, *command) for node in self.nodes()]

    def run_ids(self):
        return {re.search(r"run_id:(\w+)", info)[1] for info in self.ask_each("INFO", "server")}

    def use_password(self, password):
        self.password = password
        retry(self.tell, "connect", password)

    def form(self):
        self.create()
        self.start_application()
        retry(self.tell, "begin")

    def start_application(self):
        kind = "proxy" if self.shape.uses_proxy else self.shape.kind
        command = [*self.application_prefix(), *images.APPLICATION_COMMAND,
                   self.name, kind, *self.first_hosts()]
        with open(self.folder / f"logs/{self.name}-application.log", "w") as log:
            self.application = subprocess.Popen(command, text=True, stdin=subprocess.PIPE,
                                                stdout=subprocess.PIPE, stderr=log)
        if self.certificates:
            self.tell("use_tls", self.certificates)
        self.use_password(self.password)

    def grow(self):
        self.resize(self.size + self.shape.growth)

    def apply_again(self):
        before = self.run_ids()
        self.apply()
        require(self.run_ids() == before, f"nodes of {self.name} have restarted")

    def update_image(self):
        before = self.run_ids()
        self.image = images.NEXT_SERVER
        self.roll()
        require(not self.run_ids() & before, f"nodes of {self.name} have the old image")

    def lose_volume(self):
        roles = [role for role, *_ in self.ask_each("ROLE")]
        primary = self.nodes()[roles.index("master")]
        before = retry(self.ask, primary, "CLUSTER", "MYID")
        self.destroy(primary)
        require(retry(self.ask, primary, "CLUSTER", "MYID") != before, f"{primary} has its volume")

    def stop_and_start(self):
        self.save_logs()
        self.stop()
        self.resize(self.size)

    def save_logs(self):
        """A log ends with its container, so this comes before each rolling update, too."""
        with open(self.folder / f"logs/{self.name}-nodes.log", "a") as log:
            log.write(self.logs())
