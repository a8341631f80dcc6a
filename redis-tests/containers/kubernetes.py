"""The operator's commands for the Kubernetes that KUBECONFIG names."""

import json
import os
import re
import secrets
import shlex

import images
from deployment import Deployment, Shape, replace_once
from processes import DOCKER_FILES, require, retry, run, start
from steps import Step

SHAPES = [
    Shape("six", "kubernetes.yaml", "cluster", size=6, growth=2, lossless=False),
    Shape("nine", "kubernetes-nine.yaml", "cluster", size=9, growth=3, lossless=True),
    Shape("group", "kubernetes-group.yaml", "group", size=3, growth=2, lossless=True),
    Shape("neighbor", "kubernetes-group.yaml", "group", size=3, growth=0, lossless=True),
]
PREFIX = f"test-{secrets.token_hex(2)}"
# The namespace of the clients.
SHOP = f"{PREFIX}-shop"


def get(*what):
    return json.loads(run("kubectl", "get", *what, "--output=json"))["items"]


def machines():
    names = [each["metadata"]["name"] for each in get("nodes") if not each["spec"].get("taints")]
    require(len(names) >= 3, f"the test needs three machines that take pods, and has {names}")
    return names


def create_namespace(name, label):
    run("kubectl", "create", "namespace", name)
    run("kubectl", "label", "namespace", name, label)
    retry(run, "kubectl", "get", "--namespace", name, "serviceaccount/default")


def load_images(folder):
    """Brings the images to all machines of a cluster that the test has not started."""
    command = shlex.split(os.environ.get("LOAD_IMAGE", ""))
    if not command:
        # The form is kind://docker/CLUSTER/MACHINE.
        provider = get("nodes")[0]["spec"].get("providerID", "").split("/")
        require(provider[0] == "kind:", "this cluster is not of kind, so set LOAD_IMAGE")
        command = ["kind", "load", "image-archive", "--name", provider[3]]
    for archive in folder.glob("images/*.tar"):
        run(*command, archive)


class StatefulSet(Deployment):
    def __init__(self, shape, folder):
        super().__init__(shape, folder)
        self.namespace = f"{PREFIX}-{shape.name}"
        self.app = "redis-group" if shape.kind == "group" else "redis"

    def kubectl(self, *arguments, **options):
        return run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def nodes(self):
        return [f"{self.app}-{number}" for number in range(self.size)]

    def host(self, node):
        return f"{node}.{self.app}.{self.namespace}.svc.cluster.local"

    def first_hosts(self):
        service = "redis-sentinel" if self.shape.kind == "group" else "redis-cluster"
        return [f"{service}.{self.namespace}"]

    def application_prefix(self):
        return ["kubectl", "exec", "--namespace", SHOP, "--stdin", "application", "--"]

    def cli(self, node, *arguments, check=True):
        return self.kubectl("exec", node, "--", "redis-cli", *arguments, check=check)

    def create(self):
        create_namespace(self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("create", "secret", "generic", self.app,
                     f"--from-literal=cluster-secret={self.secret}")
        self.send_file()
        self.resize(self.size)

    def send_file(self):
        text = self.edited_file("$(%s)")
        for name in self.variables():
            entry = {"name": name, "valueFrom": {"secretKeyRef": {"name": self.app, "key": name}}}
            text = replace_once(text, " env:\n", f" env:\n            - {json.dumps(entry)}\n")
        self.kubectl("apply", "--filename=-", text=text)

    def wait_for_pods(self):
        self.kubectl("rollout", "status", f"statefulset/{self.app}")

    def apply(self):
        self.send_file()
        self.wait_for_pods()

    def roll(self):
        self.save_logs()
        patch = {"stringData": {"cluster-secret": self.secret, **self.variables()}}
        self.kubectl("patch", "secret", self.app, "--patch", json.dumps(patch))
        self.apply()

    def scale(self, size):
        self.kubectl("scale", f"statefulset/{self.app}", "--replicas", size)
        retry(lambda: require(len(self.kubectl("get", "pods", "--output=name").split()) == size,
                              f"{self.name} does not have {size} pods"))

    def resize(self, size):
        self.size = size
        self.scale(size)
        self.wait_for_pods()

    def stop(self):
        self.scale(0)

    def destroy(self, node):
        def uid():
            return self.kubectl("get", "pod", node, "--output=jsonpath={.metadata.uid}")

        old = uid()
        self.kubectl("delete", "pvc", f"data-{node}", "--wait=false")
        # Kubernetes always sends SIGTERM first, after which the node would hand over.
        self.cli(node, "SHUTDOWN", "NOSAVE", "NOW", check=False)
        self.kubectl("delete", "pod", node, "--wait=false")
        retry(lambda: require(uid() != old, f"{node} is still the old pod"))
        self.wait_for_pods()

    def back_up(self):
        text, shards = (DOCKER_FILES / "kubernetes-backup.yaml").read_text(), 1
        if self.shape.kind == "group":
            text = replace_once(text, "redis-cluster:", "redis-group:")
            text = replace_once(text, "{name: redis,", "{name: redis-group,")
        else:
            shards = self.size // self.shape.growth
        self.kubectl("apply", "--filename=-", text=text)
        self.kubectl("create", "job", "backup", "--from=cronjob/redis-backup")
        retry(self.kubectl, "wait", "job/backup", "--for=condition=Complete")
        log = self.kubectl("logs", "--selector=job-name=backup")
        require(f"(shards: {shards}," in log, f"the backup of {self.name} says: {log}")

    def logs(self):
        return self.kubectl("logs", f"--selector=app={self.app}", "--prefix", "--tail=-1",
                            "--ignore-errors", check=False)


class Kubernetes:
    def __init__(self, folder):
        self.folder = folder
        self.deployments = [StatefulSet(shape, folder) for shape in SHAPES]
        self.machine_of_clients, self.drained, *_ = retry(machines)

    def prepare(self):
        create_namespace(SHOP, "redis-client=true")
        # A client that waits for the processor would count that as a pause.
        container = {"name": "application", "resources": {"requests": {"cpu": "300m"}}}
        pod = {"spec": {"nodeName": self.machine_of_clients, "containers": [container],
                        "terminationGracePeriodSeconds": 1}}
        run("kubectl", "run", "--namespace", SHOP, "application", "--image", images.APPLICATION,
            "--override-type=strategic", "--overrides", json.dumps(pod))
        retry(run, "kubectl", "wait", "--namespace", SHOP, "--for=condition=Ready", "pod", "--all")

    def pods(self, selector):
        pods = get("pods", "--all-namespaces", "--field-selector", selector)
        return [pod for pod in pods if pod["metadata"]["namespace"].startswith(PREFIX)]

    def give_up_local_volumes(self):
        """An evicted pod whose volume cannot follow it stays pending, and blocks the drain."""
        for pod in self.pods("status.phase=Pending"):
            if re.search("(?i)volume('s)? node affinity", json.dumps(pod["status"])):
                name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
                # kubectl can mistake the new objects for the old ones, and then waits for ever.
                run("kubectl", "delete", "--wait=false", f"-n={namespace}",
                    f"pvc/data-{name}", f"pod/{name}")

    def own_steps(self, deployments):
        return [Step("back up", StatefulSet.back_up, deployments)]

    def machine_step(self, _):
        return Step("drain a machine", Kubernetes.drain, [self])

    def drain(self):
        require(self.pods(f"spec.nodeName={self.drained}"), f"{self.drained} has no pods")
        drain = start(self.folder / "logs/drain.log",
                      "kubectl", "drain", self.drained, "--ignore-daemonsets")

        def require_moved():
            self.give_up_local_volumes()
            require(drain.poll() is not None, "the drain goes on")
            running = [pod for pod in self.pods("status.phase=Running")
                       if pod["metadata"]["namespace"] != SHOP]
            require(len(running) == sum(each.size for each in self.deployments), "a pod is missing")

        retry(require_moved)
        require(drain.returncode == 0, "the drain has failed")
        for each in self.deployments:
            each.wait_for_pods()
        run("kubectl", "uncordon", self.drained)

    def save_state(self):
        for kind in ("events", "nodes", "pods", "pvc"):
            text = run("kubectl", "get", kind, "--all-namespaces", "--output=wide", check=False)
            (self.folder / f"logs/{kind}.txt").write_text(text)

    def clean_up(self):
        run("kubectl", "uncordon", self.drained)
        namespaces = [SHOP, *(each.namespace for each in self.deployments)]
        run("kubectl", "delete", "namespace", "--ignore-not-found", *namespaces)
