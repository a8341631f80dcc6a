"""The operator's commands for the Kubernetes that KUBECONFIG names."""

import json
import os
import re
import shlex

import images
import steps
from deployment import Shape
from processes import require, retry, run, start
from recovery import Recovery
from releases import NEIGHBOR, PREFIX, RELEASES, SHOP, Manifest, Release
from steps import Step

PARTS = ["single", "six", "nine", "group", "neighbor", "recovery"]


def all_deployments(folder, failure_domain):
    return [
        Release(Shape("single", None, "single", size=1, growth=0, lossless=True), folder, 3),
        Release(Shape("six", None, "cluster", size=6, growth=2, lossless=False), folder, 3,
                {"tls.enabled": True}),
        Release(Shape("nine", None, "cluster", size=9, growth=3, lossless=True, uses_proxy=True),
                folder, 4),
        Release(Shape("group", None, "group", size=3, growth=2, lossless=True), folder, 4,
                {"auth.existingSecret": "redis", "placement.failureDomain": failure_domain},
                app="redis"),
        Manifest(Shape("neighbor", "kubernetes/group.yaml", "group", size=3, growth=0,
                       lossless=True), folder),
    ]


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


class Kubernetes:
    def __init__(self, folder, parts, failure_domain="machine"):
        self.folder = folder
        self.parts = parts
        self.deployments = [each for each in all_deployments(folder, failure_domain)
                            if each.name in parts]
        self.machine_of_clients, self.drained, *_ = retry(machines)

    def test(self):
        try:
            self.prepare()
            if self.deployments:
                steps.test(self)
            if "recovery" in self.parts:
                self.stop_deployments()
                Recovery(self.folder).test()
        finally:
            self.save_state()

    def stop_deployments(self):
        for each in self.deployments:
            each.application.stdin.close()
            each.kubectl("delete", "statefulset", each.app)

    def prepare(self):
        for namespace in (RELEASES, NEIGHBOR):
            create_namespace(namespace, "pod-security.kubernetes.io/enforce=restricted")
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

    def own_steps(self, replicated):
        releases = [each for each in self.deployments if isinstance(each, Release)]
        return [Step("shrink by a rollback", Release.undo_growth, replicated),
                Step("refuse dangerous changes", Release.try_dangerous_changes, releases)]

    def machine_steps(self, _):
        return [Step("drain a machine", Kubernetes.drain, [self]),
                Step("spread again", self.spread_again, self.replicated())]

    def replicated(self):
        return [each for each in self.deployments if each.shape.kind != "single"]

    def spread_again(self, deployment):
        """Replaces one pod of the fullest machine after another, until all have as many."""
        for _ in range(2 * deployment.size):
            pods = {machine: [] for machine in machines()}
            for pod in get("pods", "--namespace", deployment.namespace, *deployment.nodes()):
                pods[pod["spec"]["nodeName"]].append(pod["metadata"]["name"])
            emptiest, *_, fullest = sorted(pods.values(), key=len)
            if len(fullest) - len(emptiest) <= 1:
                break

            deployment.replace(fullest[-1])
            retry(deployment.require_settled)

        # Shards of two nodes cannot swap their replicas without a spare.
        if deployment.shape.lossless:
            retry(deployment.require_zone_warning, False)

    def drain(self):
        # A single node would lose its data with a local volume.
        singles = self.pods("metadata.name=single-0")
        spared = [self.machine_of_clients, *(pod["spec"]["nodeName"] for pod in singles)]
        self.drained = next(name for name in machines() if name not in spared)
        require(self.pods(f"spec.nodeName={self.drained}") or not self.replicated(),
                f"{self.drained} has no pods")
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

        if len(retry(machines)) == 3:
            for each in self.replicated():
                retry(each.require_zone_warning, True)

    def save_state(self):
        for kind in ("events", "nodes", "pods", "pvc"):
            text = run("kubectl", "get", kind, "--all-namespaces", "--output=wide", check=False)
            (self.folder / f"logs/{kind}.txt").write_text(text)

    def clean_up(self):
        run("kubectl", "uncordon", self.drained)
        run("kubectl", "delete", "namespace", "--ignore-not-found", SHOP, RELEASES, NEIGHBOR)
