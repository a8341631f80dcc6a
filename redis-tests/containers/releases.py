"""An operator's commands for one deployment in Kubernetes, as src/guide/kubernetes.md has them."""

import base64
import json
import os
import re
import secrets

import images
from deployment import Deployment
from processes import DOCKER_FILES, LIMIT_S, Failure, require, retry, run

CHART = DOCKER_FILES / "helm/redis-rust"
PREFIX = f"test-{secrets.token_hex(2)}"
# The namespace of the clients.
SHOP = f"{PREFIX}-shop"
# All releases share a namespace. The plain manifest has the same names as one of them, elsewhere.
RELEASES = f"{PREFIX}-releases"
NEIGHBOR = f"{PREFIX}-neighbor"
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"


def new_password():
    """Has everything that a shell, Kubernetes or the server might mistake for syntax."""
    return f"--a \"b' \\n $(POD) ${{POD}} {secrets.token_hex(8)}"


def apply_object(namespace, kind, name, **fields):
    text = json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields})
    run("kubectl", "apply", "--namespace", namespace, "--filename=-", text=text)


class StatefulSet(Deployment):
    """What a Helm release and a plain manifest have in common."""

    def __init__(self, shape, folder, namespace, app):
        super().__init__(shape, folder)
        self.namespace = namespace
        self.app = app
        self.selector = f"--selector=app.kubernetes.io/instance={app}"

    def kubectl(self, *arguments, **options):
        return run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def nodes(self):
        return [f"{self.app}-{number}" for number in range(self.size)]

    def host(self, node):
        return f"{node}.{self.app}-nodes.{self.namespace}.svc.cluster.local"

    def first_hosts(self):
        return [f"{self.app}.{self.namespace}"]

    def application_prefix(self):
        return ["kubectl", "exec", "--namespace", SHOP, "--stdin", "application", "--"]

    def cli(self, node, *arguments, check=True):
        tls = "--tls --cacert /tls/ca.crt --cert /tls/tls.crt --key /tls/tls.key".split()
        return self.kubectl("exec", node, "--", "redis-cli", *(tls if self.certificates else []),
                            *arguments, check=check)

    def create_own_secret(self):
        self.password = new_password()
        apply_object(self.namespace, "Secret", self.app, stringData={
            "password": self.password, "cluster-secret": self.secret,
            "metrics-password": new_password()})

    def require_pods(self, count):
        servers = f"{self.selector},app.kubernetes.io/component=server"
        pods = self.kubectl("get", "pods", servers, "--output=name").split()
        require(len(pods) == count, f"{self.name} has {pods} instead of {count} pods")

    def wait_for_pods(self):
        retry(self.require_pods, self.size)
        self.kubectl("rollout", "status", f"statefulset/{self.app}")

    def destroy(self, node):
        self.replace(node, crashes=True)

    def replace(self, node, crashes=False):
        """Deletes a pod together with its volume."""
        def uid():
            return self.kubectl("get", "pod", node, "--output=jsonpath={.metadata.uid}")

        old = uid()
        self.kubectl("delete", "pvc", f"data-{node}", "--wait=false")
        if crashes:
            # Kubernetes always sends SIGTERM first, after which the node would hand over.
            self.cli(node, "SHUTDOWN", "NOSAVE", "NOW", check=False)
        self.kubectl("delete", "pod", node, "--wait=false")
        retry(lambda: require(uid() != old, f"{node} is still the old pod"))
        self.wait_for_pods()

    def require_zone_warning(self, expected):
        warnings = self.ask(self.nodes()[0], "CLUSTER", "AUTOPILOT", "STATUS")["warnings"]
        found = any("losing that zone" in text for text in warnings)
        require(found == expected, f"{self.name} has the warnings {warnings}")

    def logs(self):
        return self.kubectl("logs", self.selector, "--prefix", "--tail=-1", "--all-containers",
                            "--ignore-errors", check=False)


class Manifest(StatefulSet):
    def __init__(self, shape, folder):
        super().__init__(shape, folder, NEIGHBOR, "redis")

    def create(self):
        self.create_own_secret()
        text = (DOCKER_FILES / self.shape.file).read_text()
        text = re.sub(r"image: .*", f"image: {images.SERVER}", text)
        self.kubectl("apply", "--filename=-", text=text)
        self.kubectl("scale", "statefulset/redis", "--replicas", self.size)
        self.kubectl("apply", "--filename=-", text=text)
        self.wait_for_pods()


class Release(StatefulSet):
    def __init__(self, shape, folder, helm_version, values=None, app=None):
        """`values` has keys such as "tls.enabled"."""
        super().__init__(shape, folder, RELEASES, app or shape.name)
        self.program = os.environ[f"HELM_{helm_version}"]
        self.image = images.SERVER
        self.values = {"mode": shape.kind, "durable": shape.lossless,
                       "resources.limits.memory": "512Mi", **(values or {})}
        self.has_own_secret = "auth.existingSecret" in self.values
        self.metrics_password = None

    def helm(self, command, *arguments):
        return run(self.program, "--namespace", self.namespace, command, self.app, *arguments)

    def upgrade(self, changes=None):
        values = {"image.tag": self.image.split(":")[1]}
        if self.shape.kind == "cluster":
            values["cluster.shards"] = self.size // self.shape.growth
            values["cluster.replicasPerShard"] = self.shape.growth - 1
        elif self.shape.kind == "group":
            values["group.nodes"] = self.size

        values |= self.values | (changes or {})
        options = [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]
        self.helm("upgrade", CHART, "--install", "--wait", f"--timeout={LIMIT_S}s", *options)

    def require_refusal(self, changes, message):
        try:
            self.upgrade(changes)
        except Failure as failure:
            require(message in str(failure), str(failure))
        else:
            raise Failure(f"{self.name} has accepted {changes}")

    def stored_credentials(self):
        name = self.app if self.has_own_secret else f"{self.app}-auth"
        data = json.loads(self.kubectl("get", "secret", name, "--output=jsonpath={.data}"))
        keys = ("password", "cluster-secret", "metrics-password")
        return [base64.b64decode(data[key]).decode() for key in keys]

    def issue_certificate(self):
        """Stands in for cert-manager, with the names that the chart's Certificate asks for."""
        request = self.helm("template", CHART, "--show-only=templates/certificate.yaml",
                            "--set=auth.existingSecret=any,tls.enabled=true",
                            "--set=tls.certManager.issuerRef.name=any")
        names = ",".join(f"DNS:{name}" for name in re.findall(r'(?m)^ +- "?([^"\n]+)', request))

        folder = self.folder / f"{PREFIX}-{self.name}-tls"
        if not folder.exists():
            folder.mkdir()
            run(*NEW_CERTIFICATE.split(), "-subj", "/CN=authority", "-keyout", folder / "ca.key",
                "-out", folder / "ca.crt", "-addext", "keyUsage=critical,keyCertSign")
        run(*NEW_CERTIFICATE.split(), "-subj", f"/CN={self.app}", "-keyout", folder / "tls.key",
            "-out", folder / "tls.crt", "-CA", folder / "ca.crt", "-CAkey", folder / "ca.key",
            "-addext", "basicConstraints=critical,CA:FALSE", "-addext", f"subjectAltName={names}",
            "-addext", "extendedKeyUsage=serverAuth,clientAuth")

        files = ("ca.crt", "tls.crt", "tls.key")
        self.certificates = {name: (folder / name).read_text() for name in files}
        apply_object(self.namespace, "Secret", f"{self.app}-tls", stringData=self.certificates)
        self.values["tls.existingSecret"] = f"{self.app}-tls"

    def create(self):
        if self.has_own_secret:
            self.create_own_secret()
        if self.values.get("tls.enabled"):
            self.issue_certificate()
        self.apply()
        self.password, self.secret, self.metrics_password = self.stored_credentials()

    def apply(self):
        self.upgrade()
        self.wait_for_pods()

    def roll(self):
        self.save_logs()
        self.apply()

    def check(self):
        result = super().check()
        require(self.stored_credentials() == [self.password, self.secret, self.metrics_password],
                f"the credentials of {self.name} have changed")
        metrics = retry(self.tell, "scrape", self.host(self.nodes()[0]), self.metrics_password)
        require("_health_issues{" in metrics, f"{self.name} has the metrics {metrics}")
        return result

    def resize(self, size):
        self.size = size
        self.apply()

    def shrink(self):
        before = self.run_ids()
        self.resize(self.shape.size)
        require(self.run_ids() < before, f"scaling has restarted nodes of {self.name}")

    def undo_growth(self):
        self.helm("rollback")
        self.size -= self.shape.growth
        self.wait_for_pods()

    def stop(self):
        self.helm("uninstall")
        retry(self.require_pods, 0)

        # The volumes alone must keep another installation from misreading them.
        self.require_fixed_mode()
        if self.shape.kind == "cluster":
            self.require_refusal({"cluster.shards": 1}, "Start that many nodes")

    def require_fixed_mode(self):
        other = "single" if self.shape.kind == "group" else "group"
        self.require_refusal({"mode": other}, "which cannot change")

    def try_dangerous_changes(self):
        before = self.run_ids()
        self.require_fixed_mode()
        self.require_refusal({"storage.size": "9Gi"}, "--cascade=orphan")
        self.require_refusal({"fullnameOverride": "other"}, "fullnameOverride cannot change")

        if self.has_own_secret:
            self.require_refusal({"auth.existingSecretKeys.password": "typo"}, "lacks the key")
        if self.shape.kind == "cluster":
            self.require_refusal({"auth.clusterSecret": "x" * 32}, "three upgrades")
            # If the data cannot move, the pods must stay.
            self.ask_each("CLUSTER", "AUTOPILOT", "PAUSE")
            self.require_refusal({"cluster.shards": 2}, "scale-in")
            self.ask_each("CLUSTER", "AUTOPILOT", "RESUME")
            log = self.kubectl("logs", f"job/{self.app}-scale-in")
            require("The autopilot is paused" in log, log)
        require(self.run_ids() == before, f"nodes of {self.name} have restarted")

    def roll_credentials(self, **credentials):
        """The names are those under `auth`. An empty value removes an optional credential."""
        for name, value in credentials.items():
            if not self.has_own_secret:
                self.values[f"auth.{name}"] = value
                continue

            key = re.sub("[A-Z]", r"-\g<0>", name).lower() if value else ""
            self.values[f"auth.existingSecretKeys.{name}"] = key
            if value:
                patch = json.dumps({"stringData": {key: value}})
                self.kubectl("patch", "secret", self.app, "--patch", patch)
        self.roll()

    def change_password_and_secret(self):
        old, new = self.password, new_password()
        self.roll_credentials(password=new, previousPassword=old)
        self.use_password(new)
        self.roll_credentials(previousPassword="")
        for host in map(self.host, self.nodes()):
            require(not retry(self.tell, "admits", host, old), f"{host} admits the old password")

        # A group is small enough for three more rolling updates.
        if self.shape.kind == "group":
            old, self.secret = self.secret, secrets.token_hex(32)
            self.roll_credentials(alternateClusterSecret=self.secret)
            self.roll_credentials(clusterSecret=self.secret, alternateClusterSecret=old)
            self.roll_credentials(alternateClusterSecret="")

    def run_job(self, purpose):
        """Starts a job from one of the chart's CronJobs, and returns its log."""
        name = f"{self.app}-{purpose}"
        self.kubectl("create", "job", name, f"--from=cronjob/{name}")

        def conditions():
            found = self.kubectl("get", "job", name, "-o=jsonpath={.status.conditions[*].type}")
            require("Complete" in found or "Failed" in found, f"{name} is still running")
            return found

        is_complete = "Complete" in retry(conditions)
        log = self.kubectl("logs", f"--selector=job-name={name}", "--tail=-1")
        require(is_complete, f"{name} has failed: {log}")
        return log
