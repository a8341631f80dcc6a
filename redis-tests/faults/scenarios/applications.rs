//! Runs libraries without cluster support against the standalone port of a cluster.
//! `.ci/nightly applications` installs them. Their scripts are in `programs/applications`.
//!
//! The caches of Django and Rails use database 0. Celery, RQ, Sidekiq and BullMQ use database 1,
//! while its slot moves and its primary is killed. Each job that a library has accepted must run.
//!
//! The producer and the worker of a queue append job numbers to the files `NAME.accepted`,
//! `NAME.begun` and `NAME.done`. A job does not finish while the file `hold` exists.
//!
//! As with a single server, a kill can destroy the reply that carries a worker's next job. Only
//! BullMQ is sure to find such a job again soon. The test therefore kills twice. The first time,
//! each worker is inside a job while further jobs pile up, and no job may be lost. The second time,
//! jobs are flowing, and each library except BullMQ may lose that one job.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use harness::process::free_port;

use crate::support::arguments::Arguments;
use crate::support::process::{ChildProcess, child_command, log_to, with_scratch_dir};
use crate::support::sequence_writer::{count_duplicates, lost_numbers};
use crate::support::server::{Server, address_list};
use crate::support::wait::retry;

const SCRIPT_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../programs/applications");
const NODES: usize = 9;
const DIRECTIVES: &str = "--appendonly yes --standalone-split-transactions yes \
    --cluster-enabled yes --cluster-node-timeout 3000 --min-replicas-to-ack 1 \
    --cluster-replicas-per-shard 2";
const CACHE_DATABASE: u8 = 0;
const QUEUE_DATABASE: u8 = 1;
/// The slot that holds all keys of the queues' database.
const QUEUE_SLOT: i64 = 8192;
const LAST_SLOT: i64 = 16_383;
const JOBS_PER_STEP: usize = 20;
/// BullMQ needs up to 90 seconds to find a job that no worker has received.
const STEP_TIMEOUT: Duration = Duration::from_secs(150);
const CACHE_TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The name and the command of each cache test. In all commands, `@` stands for [`SCRIPT_DIR`].
const CACHES: [(&str, &str); 2] =
    [("Django", "python3 @/django_cache.py"), ("Rails", "ruby @/rails_cache.rb")];

struct JobQueue {
    name: &'static str,
    producer: &'static str,
    worker: &'static str,
    /// Whether the library soon recovers a job whose delivery to the worker was lost.
    redelivers: bool,
}

const QUEUES: [JobQueue; 4] = [
    JobQueue {
        name: "celery",
        producer: "python3 @/jobs.py celery",
        worker: "python3 -m celery --app jobs worker --pool solo",
        redelivers: false,
    },
    JobQueue {
        name: "rq",
        producer: "python3 @/jobs.py rq",
        worker: "python3 -m rq.cli worker --worker-class rq.SimpleWorker",
        redelivers: false,
    },
    JobQueue {
        name: "sidekiq",
        producer: "ruby @/jobs.rb",
        worker: "sidekiq --require @/jobs.rb --concurrency 1",
        redelivers: false,
    },
    JobQueue {
        name: "bullmq",
        producer: "node @/jobs.js produce",
        worker: "node @/jobs.js work",
        redelivers: true,
    },
];

/// Returns the numbers of the jobs that have reached a state: `accepted`, `begun` or `done`.
fn read_jobs(dir: &Path, queue: &str, state: &str) -> Result<Vec<u64>> {
    match fs::read_to_string(dir.join(format!("{queue}.{state}"))) {
        Ok(text) => Ok(text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

struct Deployment<'a> {
    dir: &'a Path,
    workers: BTreeMap<&'static str, ChildProcess>,
    nodes: Vec<Server>,
    standalone_ports: Vec<u16>,
    /// The node to which all applications connect.
    proxy: usize,
}

impl<'a> Deployment<'a> {
    fn start(binary: &Path, dir: &'a Path) -> Result<Deployment<'a>> {
        let mut nodes: Vec<_> = (0..NODES).map(|_| Server::on_loopback(binary, dir)).collect();
        let standalone_ports: Vec<_> = (0..NODES).map(|_| free_port()).collect();
        let seeds = address_list(&nodes);

        for (node, port) in nodes.iter_mut().zip(&standalone_ports) {
            node.reply_timeout = REPLY_TIMEOUT;
            node.add_directives(&format!(
                "{DIRECTIVES} --standalone-port {port} --cluster-bootstrap-nodes {NODES} \
                 --cluster-seeds {seeds}"
            ));
            node.start()?;
        }

        let workers = BTreeMap::new();
        let mut deployment = Deployment { dir, workers, nodes, standalone_ports, proxy: 0 };
        deployment.wait_until_healthy()?;
        deployment.proxy = deployment.owner(0)?;
        Ok(deployment)
    }

    fn wait_until_healthy(&self) -> Result<()> {
        retry(STEP_TIMEOUT, || {
            for node in &self.nodes {
                node.cluster_info()?.require(&[("cluster_state", "ok")])?;

                let info = node.info("replication")?;
                if info.get("master_link_status") != "up" {
                    ensure!(
                        info.text.matches("state=online").count() == 2,
                        "{node} lacks replicas"
                    );
                    info.require(&[("shard_durability", "ok")])?;
                }
            }
            Ok(())
        })
    }

    /// Returns the primary of a slot, as the proxy node sees it.
    fn owner(&self, slot: i64) -> Result<usize> {
        for range in self.nodes[self.proxy].query("CLUSTER SLOTS")?.items() {
            if let [first, last, primary, ..] = range.items()
                && (first.int()..=last.int()).contains(&slot)
            {
                let port = primary.items()[1].int();
                let owner = self.nodes.iter().position(|node| port == node.address.port().into());
                return owner.context("CLUSTER SLOTS names an unknown node");
            }
        }
        bail!("slot {slot} has no owner")
    }

    fn spawn(&self, name: &str, command_line: &str, database: u8) -> Result<ChildProcess> {
        let url = format!("redis://127.0.0.1:{}/{database}", self.standalone_ports[self.proxy]);
        let python_path = format!("{SCRIPT_DIR}:{}", env::var("PYTHONPATH").unwrap_or_default());
        let words: Vec<_> =
            command_line.split(' ').map(|word| word.replace('@', SCRIPT_DIR)).collect();

        let mut command = child_command(&words[0]);
        command.args(&words[1..]).current_dir(self.dir);
        command.env("REDIS_URL", &url).env("RQ_REDIS_URL", &url);
        command.env("PYTHONPATH", python_path).env("PYTHONDONTWRITEBYTECODE", "1");
        log_to(&mut command, &self.dir.join(format!("{name}.log")))?;
        ChildProcess::spawn(&mut command)
    }

    /// Starts each worker that is not running, as systemd or Kubernetes would.
    fn supervise_workers(&mut self) -> Result<()> {
        for queue in &QUEUES {
            if let Some(worker) = self.workers.get_mut(queue.name) {
                if worker.exit_status().is_none() {
                    continue;
                }
                println!("the worker of {} has exited, and is restarted", queue.name);
            }

            let worker = self.spawn(queue.name, queue.worker, QUEUE_DATABASE)?;
            self.workers.insert(queue.name, worker);
        }
        Ok(())
    }

    /// Waits until `check` succeeds for each queue, and keeps the workers running meanwhile.
    fn wait_for_queues(&mut self, check: impl Fn(&str) -> Result<()>) -> Result<()> {
        for queue in &QUEUES {
            let result = retry(STEP_TIMEOUT, || {
                self.supervise_workers()?;
                check(queue.name)
            });
            result.context(queue.name)?;
        }
        Ok(())
    }

    fn wait_for_more_jobs(&mut self, state: &str) -> Result<()> {
        let dir = self.dir;
        let mut goals = BTreeMap::new();
        for queue in &QUEUES {
            goals.insert(queue.name, read_jobs(dir, queue.name, state)?.len() + JOBS_PER_STEP);
        }

        self.wait_for_queues(|queue| {
            ensure!(
                read_jobs(dir, queue, state)?.len() >= goals[queue],
                "too few jobs are {state}"
            );
            Ok(())
        })
    }

    fn move_queue_slot(&self, target: usize) -> Result<()> {
        let target_id = self.nodes[target].node_id()?;
        let command =
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {QUEUE_SLOT} {QUEUE_SLOT} NODE {target_id}");
        retry(STEP_TIMEOUT, || self.nodes[self.owner(QUEUE_SLOT)?].query(&command))?;

        retry(STEP_TIMEOUT, || {
            ensure!(self.owner(QUEUE_SLOT)? == target, "the slot has not moved");
            Ok(())
        })
    }

    fn kill_queue_primary(&mut self) -> Result<()> {
        let victim = self.owner(QUEUE_SLOT)?;
        self.nodes[victim].kill();
        retry(STEP_TIMEOUT, || {
            ensure!(self.owner(QUEUE_SLOT)? != victim, "no replica takes over");
            Ok(())
        })?;

        self.nodes[victim].start()?;
        self.wait_until_healthy()
    }

    /// Checks that the jobs accepted so far get done, apart from `allowed_losses` in each queue.
    fn check_jobs(&mut self, allowed_losses: impl Fn(&JobQueue) -> usize) -> Result<()> {
        let dir = self.dir;
        let mut accepted = BTreeMap::new();
        for queue in &QUEUES {
            accepted.insert(queue.name, read_jobs(dir, queue.name, "accepted")?);
        }

        // The queues are ordered, so a job that is missing after this wait is not merely late.
        self.wait_for_queues(|queue| {
            let done = read_jobs(dir, queue, "done")?;
            ensure!(done.iter().max() > accepted[queue].iter().max(), "no later job is done");
            Ok(())
        })?;

        for queue in &QUEUES {
            let name = queue.name;
            retry(STEP_TIMEOUT, || {
                let done = read_jobs(dir, name, "done")?;
                let lost = lost_numbers(&accepted[name], &done).len();
                ensure!(lost <= allowed_losses(queue), "{name} has lost {lost} jobs");

                let total = accepted[name].len();
                let repeated = count_duplicates(&done);
                println!("{name}: {total} jobs, {lost} lost, {repeated} repeated");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn test_caches(&self) -> Result<()> {
        for (name, command) in CACHES {
            let status = self.spawn(name, command, CACHE_DATABASE)?.wait(CACHE_TIMEOUT);
            ensure!(status.context(name)?.success(), "the cache of {name} fails");
            println!("the cache of {name} works");
        }
        Ok(())
    }

    fn test_queues(&mut self) -> Result<()> {
        let dir = self.dir;
        let mut producers = Vec::new();
        for queue in &QUEUES {
            let name = format!("{}-producer", queue.name);
            producers.push(self.spawn(&name, queue.producer, QUEUE_DATABASE)?);
        }
        self.wait_for_more_jobs("done")?;

        for target in [self.proxy, self.owner(LAST_SLOT)?] {
            self.move_queue_slot(target)?;
            self.wait_for_more_jobs("done")?;
        }

        let hold_file = dir.join("hold");
        fs::write(&hold_file, "")?;
        self.wait_for_more_jobs("accepted")?;
        self.wait_for_queues(|queue| {
            let begun = read_jobs(dir, queue, "begun")?.len();
            ensure!(begun > read_jobs(dir, queue, "done")?.len(), "the worker is not inside a job");
            Ok(())
        })?;

        self.kill_queue_primary()?;
        self.wait_for_more_jobs("accepted")?;
        fs::remove_file(hold_file)?;
        println!("after two migrations and a kill:");
        self.check_jobs(|_| 0)?;

        self.kill_queue_primary()?;
        self.wait_for_more_jobs("done")?;
        println!("after a kill while jobs flow:");
        self.check_jobs(|queue| if queue.redelivers { 0 } else { 1 })
    }
}

/// Runs the subcommand `applications`.
pub fn run() -> Result<()> {
    let binary = Arguments::parse("SERVER", &[]).binary(0);

    with_scratch_dir("applications", |dir| {
        let mut deployment = Deployment::start(&binary, dir)?;
        deployment.test_caches()?;
        deployment.test_queues()
    })
}
