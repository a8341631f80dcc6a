"""What an operator does with one file of .docker/, as src/guide/containers.md says."""

import dataclasses
import json
import re
import secrets
import select
import subprocess

import images
from processes import DOCKER_FILES, LIMIT_S, require, retry

# All deployments begin with the same secret, so only their names keep them apart.
FIRST_SECRET = secrets.token_hex(32)


@dataclasses.dataclass
class Shape:
    name: str
    file: str
    # "single", "cluster" or "group"
    kind: str
    size: int
    # The nodes that the deployment grows by. In a cluster, they are one shard.
    growth: int
    # Whether the deployment guarantees that a crash loses no acknowledged write.
    lossless: bool


def replace_once(text, old, new):
    require(text.count(old) == 1, f"the file must have {old!r} once")
    return text.replace(old, new)


class Deployment:
    """The parts that Kubernetes and Compose share. A subclass has the commands of its platform."""

    def __init__(self, shape, folder):
        self.shape, self.name, self.folder = shape, shape.name, folder
        self.size = shape.size
        self.application = None
        # The operator's changes. `directives` get their values through variables.
        self.image, self.secret, self.password, self.directives = None, FIRST_SECRET, None, {}

    def variables(self):
        values = {name.upper().replace("-", "_"): value for name, value in self.directives.items()}
        if self.directives:
            values["REDISCLI_AUTH"] = self.directives["requirepass"]
        return values

    def edited_file(self, reference):
        """`reference` is the platform's way to write a variable, with %s for the name."""
        text = (DOCKER_FILES / self.shape.file).read_text()
        if self.image:
            text = replace_once(text, "image: redis-rust\n", f"image: {self.image}\n")
        for name, variable in zip(self.directives, self.variables()):
            arguments = f"--{name}, {reference % variable}, --appendonly"
            text = replace_once(text, "--appendonly", arguments)
        return text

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
        command = [*self.application_prefix(), *images.APPLICATION_COMMAND,
                   self.name, self.shape.kind, *self.first_hosts()]
        with open(self.folder / f"logs/{self.name}-application.log", "w") as log:
            self.application = subprocess.Popen(command, text=True, stdin=subprocess.PIPE,
                                                stdout=subprocess.PIPE, stderr=log)
        self.use_password(None)
        retry(self.tell, "begin")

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

    def change_password(self, **during_first_step):
        """The three steps of src/guide/security.md."""
        old, new = self.password, secrets.token_hex(16)
        both = {"requirepass": new, "requirepass-old": old or "none"}
        self.directives |= both | during_first_step
        self.roll()
        self.use_password(new)
        self.directives = both | {"masterauth": new}
        self.roll()
        del self.directives["requirepass-old"]
        self.roll()
        for host in map(self.host, self.nodes()):
            require(not retry(self.tell, "admits", host, old), f"{host} admits the old password")

    def set_password_without_restart(self):
        new = secrets.token_hex(16)
        self.ask_each("CONFIG", "SET", "requirepass", new, "requirepass-old", "none")
        self.use_password(new)
        self.ask_each("CONFIG", "SET", "masterauth", new)
        self.ask_each("CONFIG", "SET", "requirepass-old", "")
        self.directives = {"requirepass": new, "masterauth": new}

    def change_password_and_secret(self):
        # The files have no password. A group is small enough for three more rolling updates.
        if self.shape.kind == "group":
            self.change_password()
        else:
            self.set_password_without_restart()
        old, self.secret = self.secret, secrets.token_hex(32)
        self.change_password(**{"cluster-secret-old": old})

    def lose_volume(self):
        roles = [role for role, *_ in self.ask_each("ROLE")]
        primary = self.nodes()[roles.index("master")]
        before = retry(self.ask, primary, "CLUSTER", "MYID")
        self.destroy(primary)
        require(retry(self.ask, primary, "CLUSTER", "MYID") != before, f"{primary} has its volume")

    def require_left(self, node):
        status = self.cli(node, "CLUSTER", "AUTOPILOT", "STATUS")
        require("left" in status.splitlines(), f"{node} of {self.name} has not left: {status!r}")

    def shrink(self):
        leaving = self.nodes()[self.shape.size:]
        for node in leaving:
            self.cli(node, "-e", "CLUSTER", "LEAVE")
        for node in leaving:
            retry(self.require_left, node)
        self.resize(self.shape.size)

    def stop_and_start(self):
        self.save_logs()
        self.stop()
        self.resize(self.size)

    def save_logs(self):
        """A log ends with its container, so this comes before each rolling update, too."""
        with open(self.folder / f"logs/{self.name}-nodes.log", "a") as log:
            log.write(self.logs())
