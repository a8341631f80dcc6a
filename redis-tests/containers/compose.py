"""The operator's commands for Compose, on a Docker engine that runs under `isolate`."""

import os
import re
import secrets
import signal

import images
import steps
from deployment import Deployment, Shape
from processes import DOCKER_FILES, require, retry, run, start
from steps import Step

SHAPES = [
    Shape("single", "compose.yaml", "single", size=1, growth=0, lossless=True),
    Shape("cluster", "compose-cluster.yaml", "cluster", size=6, growth=2, lossless=False),
    Shape("group", "compose-group.yaml", "group", size=3, growth=2, lossless=True),
    Shape("neighbor", "compose-group.yaml", "group", size=3, growth=0, lossless=True),
]
PARTS = [shape.name for shape in SHAPES]
NAME_SERVER = "10.0.0.100"


def replace_once(text, old, new):
    require(text.count(old) == 1, f"the file must have {old!r} once")
    return text.replace(old, new)


class Project(Deployment):
    def __init__(self, shape, folder):
        super().__init__(shape, folder)
        self.file = folder / shape.name / shape.file
        self.file.parent.mkdir()
        # These get their values through variables.
        self.directives = {}

    def compose(self, *arguments, check=True):
        return run("docker-compose", "--project-name", self.name, "--file", self.file, *arguments,
                   check=check)

    def nodes(self):
        if self.shape.kind == "single":
            return ["redis"]
        return [f"redis-{number + 1}" for number in range(self.size)]

    def host(self, node):
        # The client of the single node uses the published port.
        return "127.0.0.1" if self.shape.kind == "single" else node

    def first_hosts(self):
        return ["redis"] if self.shape.kind == "cluster" else map(self.host, self.nodes())

    def application_prefix(self):
        network = "host" if self.shape.kind == "single" else f"{self.name}_default"
        return ["docker", "run", "--interactive", "--network", network, images.APPLICATION]

    def cli(self, node, *arguments):
        return self.compose("exec", "-T", node, "redis-cli", *arguments)

    def variables(self):
        values = {name.upper().replace("-", "_"): value for name, value in self.directives.items()}
        if self.directives:
            values["REDISCLI_AUTH"] = self.directives["requirepass"]
        return values

    def edited_file(self):
        text = (DOCKER_FILES / self.shape.file).read_text()
        if self.image:
            text = replace_once(text, "image: redis-rust\n", f"image: {self.image}\n")
        for name, variable in zip(self.directives, self.variables()):
            arguments = f'--{name}, "${{{variable}}}", --appendonly'
            text = replace_once(text, "--appendonly", arguments)
        return text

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

    def write_files(self):
        text = self.edited_file()
        if self.directives:
            text = re.sub(r"( +)image: .*\n", r"\g<0>\1env_file: .env\n", text)
        for number in range(self.shape.size + 1, self.size + 1):
            service = re.search(r"  redis-1:\n(    .*\n)+", text)[0].replace("-1", f"-{number}")
            text = replace_once(text, "\nvolumes:\n", f"{service}\nvolumes:\n  data-{number}:\n")
        self.file.write_text(text)
        variables = {"CLUSTER_SECRET": self.secret, **self.variables()}
        lines = [f"{name}={value}\n" for name, value in variables.items()]
        self.file.with_name(".env").write_text("".join(lines))

    def apply(self, *services):
        self.write_files()
        self.compose("up", "--detach", "--wait", "--remove-orphans", *services)

    def create(self):
        self.apply()

    def roll(self):
        self.save_logs()
        for node in self.nodes():
            self.apply(node)

    def resize(self, size):
        self.size = size
        self.apply()

    def stop(self):
        # The network stays, because the application uses it.
        self.compose("down")

    def destroy(self, node):
        self.compose("kill", node)
        self.compose("rm", "--force", node)
        run("docker", "volume", "rm", f"{self.name}_{node.replace('redis', 'data')}")
        self.apply()

    def crash(self):
        """Kills all nodes at once, behind the back of Docker, which must start them again."""
        before, containers = self.run_ids(), self.compose("ps", "--quiet").split()
        for process in run("docker", "inspect", "--format={{.State.Pid}}", *containers).split():
            require(int(process) > 0, f"a container of {self.name} does not run")
            os.kill(int(process), signal.SIGKILL)
        retry(lambda: require(not self.run_ids() & before, f"{self.name} has not restarted"))

    def logs(self):
        return self.compose("logs", "--no-color", check=False)


class Compose:
    def __init__(self, folder, parts):
        self.folder = folder
        self.deployments = [Project(shape, folder) for shape in SHAPES if shape.name in parts]

    def test(self):
        try:
            self.prepare()
            steps.test(self)
        finally:
            self.save_state()

    def start_name_server(self):
        """Docker passes the name of a stopped container on. Without an answer, clients wait 5 s."""
        run("ip", "address", "add", NAME_SERVER, "dev", "lo")
        corefile = self.folder / "Corefile"
        corefile.write_text(". {\n template ANY ANY {\n rcode NXDOMAIN\n }\n}\n")
        start(self.folder / "logs/coredns.log", "coredns", "-conf", corefile)

    def prepare(self):
        os.environ.update(DOCKER_HOST="unix:///run/docker.sock", DOCKER_CONFIG="/run/client")
        os.environ.pop("DOCKER_CONTEXT", None)
        if os.path.isdir("/etc/docker"):
            run("mount", "-t", "tmpfs", "none", "/etc/docker")
        # /var/lib is in memory, but the nodes should sync to a real disk.
        (self.folder / "volumes").mkdir()
        run("mount", "--bind", "--mkdir", self.folder / "volumes", "/var/lib/docker/volumes")
        self.start_name_server()
        start(self.folder / "logs/dockerd.log", "dockerd", "--dns", NAME_SERVER)
        retry(run, "docker", "version")
        start(self.folder / "logs/events.txt", "docker", "events")
        for archive in self.folder.glob("images/*.tar"):
            run("docker", "load", "--input", archive)

    def own_steps(self, _):
        return []

    def machine_steps(self, changed):
        """Compose has one machine, so nothing can be drained. All its nodes crash instead."""
        return [Step("kill all nodes", Project.crash, changed, crashes=True, stops=True)]

    def save_state(self):
        containers = run("docker", "ps", "--all", "--quiet", check=False).split()
        text = run("docker", "inspect", *containers, check=False)
        (self.folder / "logs/containers.json").write_text(text)
