#!/usr/bin/env python3
"""Runs libraries that know no cluster on the standalone port. `.ci/nightly applications` installs them.

usage: main.py PROGRAM

The caches of Django and Rails use database 0. Celery, RQ, Sidekiq and BullMQ use database 1, while
its slot moves and its primary is killed. Each job that a library has accepted must run.

A kill can destroy the reply that has a worker's next job, as with one server. Only BullMQ is sure to
find such a job again soon. So there are two kills. In the first, each worker is inside a job, further
jobs pile up, and none may be lost. In the second, jobs flow, and the others may lose that one job.
"""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parent))

import cluster_processes
from cluster_processes import ask, free_ports, wait

# BullMQ needs up to 90 seconds to find a job that no worker has got.
cluster_processes.WAIT_S = 150
NODES = 9
SLOT = 8192
JOBS_PER_STEP = 20
PYTHON = sys.executable
CACHES = {"Django": [PYTHON, HERE / "django_cache.py"], "Rails": ["ruby", HERE / "rails_cache.rb"]}
# A producer and a worker. They write the numbers of jobs to NAME.accepted, NAME.begun and NAME.done.
# A job waits while the file `hold` exists.
QUEUES = {
    "celery": ([PYTHON, HERE / "jobs.py", "celery"],
               [PYTHON, "-m", "celery", "--app", "jobs", "worker", "--pool", "solo"]),
    "rq": ([PYTHON, HERE / "jobs.py", "rq"],
           [PYTHON, "-m", "rq.cli", "worker", "--worker-class", "rq.SimpleWorker"]),
    "sidekiq": (["ruby", HERE / "jobs.rb"],
                ["sidekiq", "--require", HERE / "jobs.rb", "--concurrency", 1]),
    "bullmq": (["node", HERE / "jobs.js", "produce"], ["node", HERE / "jobs.js", "work"]),
}


class Test:
    def __init__(self, program, folder):
        self.program, self.folder, self.processes = program, folder, {}
        ports = free_ports(2 * NODES)
        self.standalone_ports = dict(zip(ports[:NODES], ports[NODES:]))
        self.entry = ports[0]

    def start(self, name, command, db=1):
        url = f"redis://127.0.0.1:{self.standalone_ports[self.entry]}/{db}"
        variables = {**os.environ, "REDIS_URL": url, "RQ_REDIS_URL": url,
                     "PYTHONPATH": f"{HERE}:{os.environ.get('PYTHONPATH', '')}",
                     "PYTHONDONTWRITEBYTECODE": "1"}
        with open(self.folder / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(
                map(str, command), cwd=self.folder, env=variables, stdout=log, stderr=log,
                start_new_session=True)
        return self.processes[name]

    def kill(self, name):
        process = self.processes.pop(name)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def start_node(self, port):
        (self.folder / str(port)).mkdir(exist_ok=True)
        self.start(port, [
            self.program, "--port", port, "--bind", "127.0.0.1", "--dir", port, "--appendonly", "yes",
            "--standalone-port", self.standalone_ports[port], "--standalone-split-transactions", "yes",
            "--cluster-enabled", "yes", "--cluster-node-timeout", 3000, "--min-replicas-to-ack", 1,
            "--cluster-bootstrap-nodes", NODES, "--cluster-replicas-per-shard", 2,
            "--cluster-seeds", *(f"127.0.0.1:{each}" for each in self.standalone_ports)])

    def wait_until_whole(self):
        def is_whole(port):
            info = ask(port, "CLUSTER", "INFO") + ask(port, "INFO", "replication")
            return "cluster_state:ok" in info and (
                "master_link_status:up" in info
                or info.count("state=online") == 2 and "shard_promise:holds" in info)

        wait(lambda: all(map(is_whole, self.standalone_ports)), "a whole cluster")

    def owner(self, slot):
        ranges = ask(self.entry, "CLUSTER", "SLOTS", timeout_s=10)
        return next(int(each[2][1]) for each in ranges if int(each[0]) <= slot <= int(each[1]))

    def jobs(self, name, state):
        path = self.folder / f"{name}.{state}"
        return [int(word) for word in path.read_text().split()] if path.exists() else []

    def supervise(self):
        """Starts each worker that has ended, as systemd or Kubernetes would."""
        for name, (_, worker) in QUEUES.items():
            if name not in self.processes:
                self.start(name, worker)
            elif self.processes[name].poll() is not None:
                print(f"the worker of {name} has ended, and starts again")
                self.start(name, worker)

    def wait_for_all(self, condition, what):
        for name in QUEUES:
            wait(lambda: self.supervise() or condition(name), f"{name}: {what}")

    def wait_for_more(self, state):
        goals = {name: len(self.jobs(name, state)) + JOBS_PER_STEP for name in QUEUES}
        self.wait_for_all(lambda name: len(self.jobs(name, state)) >= goals[name], f"jobs are {state}")

    def is_inside_job(self, name):
        return len(self.jobs(name, "begun")) > len(self.jobs(name, "done"))

    def move_slot(self, target):
        node = ask(target, "CLUSTER", "MYID", timeout_s=10)
        wait(lambda: ask(self.owner(SLOT), "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT,
                         "NODE", node, timeout_s=10), "the move begins")
        wait(lambda: self.owner(SLOT) == target, "the move ends")

    def kill_primary(self):
        primary = self.owner(SLOT)
        self.kill(primary)
        wait(lambda: self.owner(SLOT) != primary, "a failover")
        self.start_node(primary)
        self.wait_until_whole()

    def drain(self, may_lose_one=()):
        accepted = {name: set(self.jobs(name, "accepted")) for name in QUEUES}
        # The queues keep their order, so a job that is missing after this wait is not just late.
        self.wait_for_all(lambda name: max(self.jobs(name, "done")) > max(accepted[name]), "later jobs")
        for name in QUEUES:
            def lost():
                return len(accepted[name] - set(self.jobs(name, "done")))

            wait(lambda: lost() <= (name in may_lose_one), f"{name} loses no job")
            done = self.jobs(name, "done")
            print(f"{name}: {len(accepted[name])} jobs, {lost()} lost, {len(done) - len(set(done))} repeated")

    def run_caches(self):
        for name, command in CACHES.items():
            if self.start(name, command, db=0).wait(120) != 0:
                sys.exit(f"the cache of {name} fails")
            del self.processes[name]
            print(f"the cache of {name} works")

    def run_queues(self):
        for name, (producer, _) in QUEUES.items():
            self.start(f"{name}-producer", producer)
        self.wait_for_more("done")
        for target in (self.entry, self.owner(16383)):
            self.move_slot(target)
            self.wait_for_more("done")
        (self.folder / "hold").touch()
        self.wait_for_more("accepted")
        self.wait_for_all(self.is_inside_job, "the worker is inside a job")
        self.kill_primary()
        self.wait_for_more("accepted")
        (self.folder / "hold").unlink()
        print("after two moves and a kill:")
        self.drain()
        self.kill_primary()
        self.wait_for_more("done")
        print("after a kill while jobs flow:")
        self.drain(may_lose_one=("celery", "rq", "sidekiq"))

    def run(self):
        for port in self.standalone_ports:
            self.start_node(port)
        self.wait_until_whole()
        self.entry = self.owner(0)
        self.run_caches()
        self.run_queues()


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    test = Test(os.path.abspath(sys.argv[1]), pathlib.Path(tempfile.mkdtemp(prefix="applications.")))
    try:
        test.run()
    except BaseException:
        print("The logs are in", test.folder)
        raise
    finally:
        for name in list(test.processes):
            test.kill(name)
    shutil.rmtree(test.folder)


main()
