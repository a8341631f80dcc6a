"""The operator's commands for Compose, on a Docker engine that runs under `isolate`."""

import os
import re
import signal

import images
from deployment import Deployment, Shape, replace_once
from processes import require, retry, run, start
from steps import Step

SHAPES = [
    Shape("single", "compose.yaml", "single", size=1, growth=0, lossless=True),
    Shape("cluster", "compose-cluster.yaml", "cluster", size=6, growth=2, lossless=False),
    Shape("group", "compose-group.yaml", "group", size=3, growth=2, lossless=True),
    Shape("neighbor", "compose-group.yaml", "group", size=3, growth=0, lossless=True),
]
NAME_SERVER = "10.0.0.100"


class Project(Deployment):
    def __init__(self, shape, folder):
        super().__init__(shape, folder)
        self.file = folder / shape.name / shape.file
        self.file.parent.mkdir()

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

    def write_files(self):
        text = self.edited_file('"${%s}"')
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
    def __init__(self, folder):
        self.folder = folder
        self.deployments = [Project(shape, folder) for shape in SHAPES]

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

    def machine_step(self, changed):
        """Compose has one machine, so nothing can be drained. All its nodes crash instead."""
        return Step("kill all nodes", Project.crash, changed, crashes=True, stops=True)

    def save_state(self):
        containers = run("docker", "ps", "--all", "--quiet", check=False).split()
        text = run("docker", "inspect", *containers, check=False)
        (self.folder / "logs/containers.json").write_text(text)
