#!/usr/bin/env python3
"""Runs every query of the Grafana dashboard on a real Prometheus that scrapes real nodes.

Each query must return data for each deployment that its row is meant for. Needs redis-py, and
`prometheus` in PATH.
"""

import argparse
import json
import math
import pathlib
import re
import string
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.dont_write_bytecode = True
sys.path.append(str(ROOT / "redis-tests/programs/change_feed"))

from deployment import HOST, QUORUM, Lab, Process, free_port, wait_until
from following import follow, wait_until_complete

DASHBOARD = json.loads((ROOT / ".docker/grafana-dashboard.json").read_text())
KEYS = 30

SOURCES = ["single", "group", "cluster"]
JOBS = [*SOURCES, "standby"]
# The other jobs have no such label, as is usual outside of Kubernetes.
NAMESPACES = {"group": "shop", "cluster": "shop"}
JOBS_BY_ROW = {
    "Overview": JOBS,
    "Requests": JOBS,
    "Memory and keys": JOBS,
    "Persistence": JOBS,
    "Replication and failover": ["group", "cluster"],
    "Failover group": ["group"],
    "Cluster": ["cluster"],
    "Change feed": SOURCES,
    "Standby": ["standby"],
    "Backups": SOURCES,
    "Search": SOURCES,
}
# This panel is empty in a healthy deployment, so `check_faults` covers it.
ISSUES_PANEL = "Health issues by kind"


def panels():
    """Yields each panel with the title of its row. Only a collapsed row contains its panels."""
    for panel in DASHBOARD["panels"]:
        if panel["type"] == "row":
            row = panel["title"]
            yield from ((row, inner) for inner in panel["panels"])
        else:
            yield row, panel


class Prometheus:
    def __init__(self, lab, targets_by_job):
        jobs = []
        for job, targets in targets_by_job.items():
            labels = {"namespace": NAMESPACES[job]} if job in NAMESPACES else {}
            jobs.append({"job_name": job, "static_configs": [{"targets": targets, "labels": labels}]})
        config = pathlib.Path(lab.directory, "prometheus.yaml")
        config.write_text(json.dumps({"global": {"scrape_interval": "10s"}, "scrape_configs": jobs}))

        self.address = f"{HOST}:{free_port()}"
        Process(lab, ["prometheus", f"--config.file={config}", "--storage.tsdb.path=data",
                      f"--web.listen-address={self.address}"])
        wait_until(lambda: urllib.request.urlopen(f"http://{self.address}/-/ready"), "Prometheus")

    def get(self, path, parameter, expression, job):
        """Sends an expression, with the values that Grafana gives the variables for this job."""
        values = {"job": job, "namespace": NAMESPACES.get(job, ""), "instance": ".*",
                  "__rate_interval": "1m"}
        query = urllib.parse.urlencode({parameter: string.Template(expression).substitute(values)})
        try:
            with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}?{query}") as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{expression}: {error.read()}") from None

    def scrape_errors(self):
        targets = self.get("targets", "state", "active", job="")["activeTargets"]
        return [f"{each['scrapePool']}: {each['lastError']}" for each in targets if each["lastError"]]

    def choices(self, variable, job):
        selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
        return self.get(f"label/{label}/values", "match[]", selector, job)

    def series(self, target, job):
        """Returns the values that a panel would draw for a query, by their names in the legend."""
        found = {}
        for series in self.get("query", "query", target["expr"], job)["result"]:
            legend = target.get("legendFormat", "").replace("{{", "{").replace("}}", "}")
            name = legend.format_map(series["metric"])
            assert name not in found, f"{target['expr']} has several series named {name!r}"
            value = float(series["value"][1])
            if math.isfinite(value):
                found[name] = value
        return found

    def panel(self, title, job):
        [panel] = [panel for _, panel in panels() if panel["title"] == title]
        return self.series(panel["targets"][0], job)


class MonitoredLab(Lab):
    """Gives each node an HTTP port."""

    def node_options(self):
        return [*self.options, "--http-port", free_port(), "--maxmemory", "1gb", "--appendonly", "yes"]


def http_address(node):
    return f"{HOST}:{node.command[node.command.index('--http-port') + 1]}"


def deploy(lab):
    deployments = {
        "single": lab.single(),
        "group": lab.group(options=QUORUM),
        "cluster": lab.cluster(shards=2, replicas=2, options=QUORUM),
        "standby": lab.single(),
    }
    for job in SOURCES:
        client = deployments[job].client()
        for number in range(KEYS):
            wait_until(lambda: client.hset(f"key:{number}", "title", "text") is not None, job)
        client.execute_command("FT.CREATE", "titles", "SCHEMA", "title", "TEXT")
        lab.start_tool("archive", deployments[job].address, "archive")

    lab.tool("demote", deployments["standby"].address)
    wait_until_complete(follow(lab, deployments["standby"], deployments["cluster"].address))
    return deployments


def send_requests(deployment):
    pipeline = deployment.client().pipeline(transaction=False)
    for number in range(KEYS):
        pipeline.hget(f"key:{number}", "title").get(f"missing:{number}")
    pipeline.get("key:0").execute(raise_on_error=False)


def check_variables(prometheus, targets_by_job):
    for job, targets in targets_by_job.items():
        namespaces = [NAMESPACES[job]] if job in NAMESPACES else []
        expected = {"job": sorted(JOBS), "namespace": namespaces, "instance": sorted(targets)}
        for variable in DASHBOARD["templating"]["list"]:
            if variable["type"] == "query":
                wait_until(lambda: prometheus.choices(variable, job) == expected[variable["name"]],
                           f"the variable {variable['name']} of {job}")


def check_panels(prometheus, deployments):
    pending = [(target, job) for row, panel in panels() if panel["title"] != ISSUES_PANEL
               for target in panel["targets"] for job in JOBS_BY_ROW[row]]
    deadline = time.monotonic() + 240
    while pending and time.monotonic() < deadline:
        for deployment in deployments.values():
            send_requests(deployment)
        time.sleep(1)
        pending = [(target, job) for target, job in pending if not prometheus.series(target, job)]

    missing = [f"{job}: {target['expr']}" for target, job in pending]
    assert not missing, "\n".join(["No data:", *missing, *prometheus.scrape_errors()])

    # Replicas and shards must not make a key count twice.
    for job in JOBS:
        wait_until(lambda: prometheus.panel("Keys", job) == {"": KEYS}, f"the keys of {job}")
        wait_until(lambda: prometheus.panel("Nodes down", job) == {"": 0}, f"the nodes of {job}")
    for job in SOURCES:
        wait_until(lambda: prometheus.panel("Indexed documents", job) == {"db0 titles": KEYS},
                   f"the documents of {job}")


def check_faults(prometheus, deployments):
    for job in ["group", "cluster"]:
        deployments[job].primary().kill()
    deployments["single"].client().config_set("maxmemory", "100kb")

    for job in ["group", "cluster"]:
        wait_until(lambda: prometheus.panel("Nodes down", job) == {"": 1}, f"a dead node in {job}")
        wait_until(lambda: "node_unreachable" in prometheus.panel(ISSUES_PANEL, job), f"an issue in {job}")
        wait_until(lambda: prometheus.panel("Failovers in the last 10 minutes", job)["failovers"],
                   f"a failover in {job}")
    wait_until(lambda: "memory_low" in prometheus.panel(ISSUES_PANEL, "single"), "an issue in single")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the redis-rust binary")

    with MonitoredLab(parser.parse_args().server) as lab:
        deployments = deploy(lab)
        targets_by_job = {job: [http_address(node) for node in deployment.nodes]
                          for job, deployment in deployments.items()}
        prometheus = Prometheus(lab, targets_by_job)

        check_variables(prometheus, targets_by_job)
        check_panels(prometheus, deployments)
        check_faults(prometheus, deployments)

    queries = [len(panel["targets"]) for _, panel in panels()]
    print(f"All {sum(queries)} queries of {len(queries)} panels return data.")


if __name__ == "__main__":
    main()
