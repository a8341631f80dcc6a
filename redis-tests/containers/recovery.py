"""Takes the data of a cluster with TLS through the chart's backups, archive and standby."""

import json
import re
import time

import images
from deployment import Shape
from processes import require, retry, run, side_by_side
from releases import RELEASES, SHOP, Release, apply_object

S3_PORT = 8333
TLS_AND_FEED = {"tls.enabled": True, "tls.requireClientCertificates": True,
                "changeFeedSize": "16mb"}


def in_bucket(section, prefix):
    return {f"{section}.enabled": True, f"{section}.url": f"s3://redis/{prefix}",
            f"{section}.s3Secret": "s3"}


def start_s3():
    keys = {"AWS_ACCESS_KEY_ID": "the-key-id", "AWS_SECRET_ACCESS_KEY": "the-secret-key"}
    container = {"name": "s3", "readinessProbe": {"tcpSocket": {"port": S3_PORT}},
                 "resources": {"requests": {"cpu": "100m"}}}
    # The Service would otherwise set S3_PORT to a URL, which SeaweedFS takes for an option.
    spec = {"containers": [container], "enableServiceLinks": False}
    run("kubectl", "run", "--namespace", SHOP, "s3", "--image", images.S3, "--port", S3_PORT,
        *(f"--env={name}={value}" for name, value in keys.items()), "--override-type=strategic",
        "--overrides", json.dumps({"spec": spec}))
    run("kubectl", "expose", "--namespace", SHOP, "pod/s3")
    retry(run, "kubectl", "wait", "--namespace", SHOP, "--for=condition=Ready", "pod/s3")
    run("kubectl", "exec", "--namespace", SHOP, "--stdin", "s3", "--",
        "/weed", "shell", "-master=127.0.0.1:9333", text="s3.bucket.create -name redis\n")
    apply_object(RELEASES, "Secret", "s3",
                 stringData={**keys, "AWS_ENDPOINT_URL": f"http://s3.{SHOP}:{S3_PORT}"})


class Recovery:
    def __init__(self, folder):
        self.folder = folder
        self.releases = []
        self.source = self.release("source", "cluster", {
            **TLS_AND_FEED, **in_bucket("archive", "archive"),
            "backup.enabled": True, "backup.claim": "backups",
            "auth.users.follower": {
                "secret": "follower", "key": "password",
                "rules": "%R~* +info +changes +cluster|slots +cluster|myid"}})
        self.standby = self.release("standby", "group", {
            **TLS_AND_FEED, **in_bucket("backup", "backups"), "standby.enabled": True,
            "standby.source": {"address": "source:6380", "user": "follower",
                               "passwordSecret": "follower", "tlsSecret": "source-tls",
                               "clientCertificate": True}})

    def release(self, name, kind, values):
        shape = Shape(name, None, kind, size=1 if kind == "single" else 3, growth=1,
                      lossless=kind != "cluster")
        release = Release(shape, self.folder, 4, values)
        self.releases.append(release)
        return release

    def require_copy(self, target, writes):
        missing = retry(target.tell, "count_missing", self.source.name, writes)
        require(missing == 0, f"{target.name} lacks {missing} of {writes} acknowledged writes")

    def restore(self, kind, values, writes):
        target = self.release(f"restored-{kind}", kind, values)
        target.create()
        target.run_job("restore")
        target.start_application()
        self.require_copy(target, writes)
        target.helm("uninstall")

    def back_up_and_restore(self, release, kind, values):
        writes = self.source.tell("writes")
        directory = re.search(r"/(\d{4}-[\w.-]+Z)", release.run_job("backup"))[1]
        self.restore(kind, {**values, "restore.directory": directory}, writes)

    def install_source_and_standby(self):
        start_s3()
        apply_object(RELEASES, "Secret", "follower", stringData={"password": "of the follower"})
        apply_object(RELEASES, "PersistentVolumeClaim", "backups", spec={
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
        self.source.form()
        self.source.check()

        self.standby.create()
        self.standby.start_application()
        retry(self.require_copy, self.standby, self.source.tell("writes"))

    def renew_certificates(self):
        def renew(release):
            def serials():
                return {release.fields(node, "INFO", "tls")["tls_server_cert_serial"]
                        for node in release.nodes()}

            before, run_ids = retry(serials), release.run_ids()
            release.issue_certificate()
            retry(lambda: require(not serials() & before, "a node has the old certificate"))
            require(release.run_ids() == run_ids, f"nodes of {release.name} have restarted")

        side_by_side(renew, [self.source, self.standby])

    def update_the_standby(self):
        self.standby.update_image()
        retry(self.require_copy, self.standby, self.source.tell("writes"))

    def restore_a_backup_from_a_volume(self):
        values = {"restore.enabled": True, "restore.claim": "backups"}
        self.back_up_and_restore(self.source, "group", values)

    def restore_an_archive_from_s3(self):
        writes = self.source.tell("writes")
        now = int(self.source.ask_each("TIME")[0][0])

        def require_archived():
            infos = "".join(self.source.ask_each("INFO", "persistence"))
            times = map(int, re.findall(r"archive_last_time:(\d+)", infos))
            require(max(times) > now, "the archive is behind")

        retry(require_archived)
        self.restore("cluster", in_bucket("restore", "archive"), writes)

    def switch_over(self):
        self.standby.run_job("switchover")
        self.require_copy(self.standby, self.source.tell("writes"))

        # New followers must not demote the deployment again.
        followers = f"{self.standby.selector},app.kubernetes.io/component=follower"
        self.standby.kubectl("delete", "pods", followers)
        retry(lambda: require("was not demoted" in self.standby.logs(), "no follower has started"))
        self.standby.values["standby.enabled"] = False
        self.standby.apply()
        self.standby.cli("standby-0", "-e", "-p", 6380, "SET", "promoted", "yes")

    def restore_a_backup_from_s3(self):
        self.back_up_and_restore(self.standby, "single", in_bucket("restore", "backups"))

    def test(self):
        try:
            for step in (self.install_source_and_standby, self.renew_certificates,
                         self.update_the_standby, self.restore_a_backup_from_a_volume,
                         self.restore_an_archive_from_s3, self.switch_over,
                         self.restore_a_backup_from_s3):
                began = time.monotonic()
                step()
                print(f"{step.__name__.replace('_', ' ')}: {time.monotonic() - began:.0f} s,",
                      self.source.tell("writes"), "acknowledged writes", flush=True)
        finally:
            side_by_side(Release.save_logs, self.releases)
