//! Runs libraries without cluster support against the standalone port of a cluster.
//! `.ci/nightly applications` installs them. Their scripts are in `programs/applications`.
//!
//! The caches of Django and Rails use database 0. Celery, RQ, Sidekiq and BullMQ use database 1,
//! while its slot moves and its primary is killed. Each job that a library has accepted must run.
//! A second cluster has `cluster-databases 0`, and does the same to libraries on the default URL.
//!
//! The producer and the worker of a queue append job numbers to the files `NAME.accepted`,
//! `NAME.begun` and `NAME.done`. A job does not finish while the file `hold` exists.
//!
//! As with a single server, a kill can destroy the reply that carries a worker's next job. Only
//! some libraries find such a job again soon. The test therefore kills twice. The first time,
//! each worker is inside a job while further jobs pile up, and no job may be lost. The second time,
//! jobs are flowing, and each of the other libraries may lose that one job.
//!
//! A *listener* tests messages or cache invalidations in rounds, and appends each successful round
//! to `NAME.done`. It is never restarted, and must complete more rounds after each fault.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use harness::process::free_port;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::process::{
    ChildProcess, child_command, log_to, wait_for_exit, with_scratch_dir,
};
use crate::support::sequence_writer::{count_duplicates, lost_numbers};
use crate::support::server::{Server, address_list};
use crate::support::wait::retry;

const OPTIONS: &[OptionSpec] =
    &[("clusters", "2", "clusters to test; 1 tests only the default URL")];
const SCRIPT_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../programs/applications");
const NODES: usize = 9;
const DIRECTIVES: &str = "--appendonly yes --standalone-split-transactions yes \
    --cluster-enabled yes --cluster-node-timeout 3000 --min-replicas-to-ack 1 \
    --cluster-replicas-per-shard 2";
const MIDDLE_SLOT: i64 = 8192;
const LAST_SLOT: i64 = 16_383;
const JOBS_PER_STEP: usize = 20;
const ROUNDS_PER_STEP: usize = 5;
/// BullMQ needs up to 90 seconds to find a job that no worker has received.
const STEP_TIMEOUT: Duration = Duration::from_secs(150);
const CACHE_TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster and its applications. In all commands, `@` stands for [`SCRIPT_DIR`].
struct Suite {
    /// `cluster-databases`
    sharded_databases: u8,
    /// The end of the URL for queues and listeners.
    url_path: &'static str,
    /// The slot that holds all keys of their database.
    slot: i64,
    /// A slot of the shard to which the applications connect.
    proxy_slot: i64,
    /// The name and the command of each cache test, which runs once in database 0.
    caches: &'static [(&'static str, &'static str)],
    queues: &'static [JobQueue],
    listeners: &'static [(&'static str, &'static str)],
}

const SUITES: [Suite; 2] = [
    Suite {
        sharded_databases: 0,
        url_path: "",
        slot: 0,
        proxy_slot: MIDDLE_SLOT,
        caches: &[],
        queues: &DEFAULT_URL_QUEUES,
        listeners: &[
            ("channels", "python3 @/channel_layer.py"),
            ("socket.io", "node @/socket_io.js"),
            ("redis-py", "python3 @/client_cache.py"),
            ("node-redis", "node @/client_cache.js"),
        ],
    },
    Suite {
        sharded_databases: 1,
        url_path: "/1",
        slot: MIDDLE_SLOT,
        proxy_slot: 0,
        caches: &[("Django", "python3 @/django_cache.py"), ("Rails", "ruby @/rails_cache.rb")],
        queues: &DATABASE_1_QUEUES,
        listeners: &[],
    },
];

struct JobQueue {
    name: &'static str,
    producer: &'static str,
    worker: &'static str,
    /// Whether the library soon recovers a job whose delivery to the worker was lost.
    redelivers: bool,
}

const DEFAULT_URL_QUEUES: [JobQueue; 4] = [
    JobQueue {
        name: "dramatiq",
        producer: "python3 @/dramatiq_jobs.py",
        worker: "env dramatiq_queue_prefetch=1 python3 -m dramatiq dramatiq_jobs -p 1 -t 1",
        redelivers: false,
    },
    JobQueue {
        name: "arq",
        producer: "python3 @/arq_jobs.py produce",
        worker: "python3 @/arq_jobs.py work",
        redelivers: false,
    },
    JobQueue {
        name: "bull",
        producer: "node @/jobs.js bull produce",
        worker: "node @/jobs.js bull work",
        redelivers: true,
    },
    JobQueue {
        name: "laravel",
        producer: "php @/jobs.php produce",
        worker: "php @/jobs.php work",
        redelivers: true,
    },
];

const DATABASE_1_QUEUES: [JobQueue; 4] = [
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
        producer: "node @/jobs.js bullmq produce",
        worker: "node @/jobs.js bullmq work",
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
    suite: &'a Suite,
    dir: &'a Path,
    workers: BTreeMap<&'static str, ChildProcess>,
    nodes: Vec<Server>,
    standalone_ports: Vec<u16>,
    /// The node to which all applications connect.
    proxy: usize,
    /// A replica of `proxy`, through which the listeners send.
    other_proxy: usize,
}

impl<'a> Deployment<'a> {
    fn start(binary: &Path, dir: &'a Path, suite: &'a Suite) -> Result<Deployment<'a>> {
        let mut nodes: Vec<_> = (0..NODES).map(|_| Server::on_loopback(binary, dir)).collect();
        let standalone_ports: Vec<_> = (0..NODES).map(|_| free_port()).collect();
        let seeds = address_list(&nodes);

        for (node, port) in nodes.iter_mut().zip(&standalone_ports) {
            node.reply_timeout = REPLY_TIMEOUT;
            node.add_directives(&format!(
                "{DIRECTIVES} --standalone-port {port} --cluster-bootstrap-nodes {NODES} \
                 --cluster-seeds {seeds} --cluster-databases {}",
                suite.sharded_databases
            ));
            node.start()?;
        }

        let workers = BTreeMap::new();
        let mut deployment =
            Deployment { suite, dir, workers, nodes, standalone_ports, proxy: 0, other_proxy: 0 };
        deployment.wait_until_healthy()?;
        deployment.proxy = deployment.owner(suite.proxy_slot)?;

        let port = deployment.nodes[deployment.proxy].address.port().to_string();
        let follows = |node: &Server| {
            node.info("replication").is_ok_and(|info| info.get("master_port") == port)
        };
        deployment.other_proxy = deployment.nodes.iter().position(follows).context("no replica")?;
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

    fn spawn(&self, name: &str, command_line: &str, url_path: &str) -> Result<ChildProcess> {
        let [url, other_url] = [self.proxy, self.other_proxy]
            .map(|node| format!("redis://127.0.0.1:{}{url_path}", self.standalone_ports[node]));
        let python_path = format!("{SCRIPT_DIR}:{}", env::var("PYTHONPATH").unwrap_or_default());
        let words: Vec<_> =
            command_line.split(' ').map(|word| word.replace('@', SCRIPT_DIR)).collect();

        let mut command = child_command(&words[0]);
        command.args(&words[1..]).current_dir(self.dir);
        command.env("REDIS_URL", &url).env("RQ_REDIS_URL", &url).env("OTHER_REDIS_URL", other_url);
        command.env("PYTHONPATH", python_path).env("PYTHONDONTWRITEBYTECODE", "1");
        log_to(&mut command, &self.dir.join(format!("{name}.log")))?;
        Ok(ChildProcess::spawn_group(&mut command)?)
    }

    /// Starts each worker that is not running, as systemd or Kubernetes would.
    fn supervise_workers(&mut self) -> Result<()> {
        for queue in self.suite.queues {
            if let Some(worker) = self.workers.get_mut(queue.name) {
                if worker.exit_status().is_none() {
                    continue;
                }
                println!("the worker of {} has exited, and is restarted", queue.name);
            }

            let worker = self.spawn(queue.name, queue.worker, self.suite.url_path)?;
            self.workers.insert(queue.name, worker);
        }
        Ok(())
    }

    /// Waits until `check` succeeds for each queue, and keeps the workers running meanwhile.
    fn wait_for_queues(&mut self, check: impl Fn(&str) -> Result<()>) -> Result<()> {
        for queue in self.suite.queues {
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
        for queue in self.suite.queues {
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

    fn wait_for_listeners(&self) -> Result<()> {
        for (name, _) in self.suite.listeners {
            let goal = read_jobs(self.dir, name, "done")?.len() + ROUNDS_PER_STEP;
            retry(STEP_TIMEOUT, || {
                ensure!(read_jobs(self.dir, name, "done")?.len() >= goal, "{name} has stopped");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn move_queue_slot(&self, target: usize) -> Result<()> {
        let target_id = self.nodes[target].node_id()?;
        let command =
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {0} {0} NODE {target_id}", self.suite.slot);
        retry(STEP_TIMEOUT, || self.nodes[self.owner(self.suite.slot)?].query(&command))?;

        retry(STEP_TIMEOUT, || {
            ensure!(self.owner(self.suite.slot)? == target, "the slot has not moved");
            Ok(())
        })
    }

    fn kill_queue_primary(&mut self) -> Result<()> {
        let victim = self.owner(self.suite.slot)?;
        self.nodes[victim].kill();
        retry(STEP_TIMEOUT, || {
            ensure!(self.owner(self.suite.slot)? != victim, "no replica takes over");
            Ok(())
        })?;

        self.nodes[victim].start()?;
        self.wait_until_healthy()
    }

    /// Checks that the jobs accepted so far get done, apart from `allowed_losses` in each queue.
    fn check_jobs(&mut self, allowed_losses: impl Fn(&JobQueue) -> usize) -> Result<()> {
        let dir = self.dir;
        let mut accepted = BTreeMap::new();
        for queue in self.suite.queues {
            accepted.insert(queue.name, read_jobs(dir, queue.name, "accepted")?);
        }

        // The queues are ordered, so a job that is missing after this wait is not merely late.
        self.wait_for_queues(|queue| {
            let done = read_jobs(dir, queue, "done")?;
            ensure!(done.iter().max() > accepted[queue].iter().max(), "no later job is done");
            Ok(())
        })?;

        for queue in self.suite.queues {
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
        for (name, _) in self.suite.listeners {
            println!("{name}: {} rounds", read_jobs(dir, name, "done")?.len());
        }
        Ok(())
    }

    fn test_caches(&self) -> Result<()> {
        for &(name, command) in self.suite.caches {
            let status = wait_for_exit(&mut self.spawn(name, command, "/0")?, CACHE_TIMEOUT);
            ensure!(status.context(name)?.success(), "the cache of {name} fails");
            println!("the cache of {name} works");
        }
        Ok(())
    }

    fn test_queues(&mut self) -> Result<()> {
        let dir = self.dir;
        let mut programs = Vec::new();
        for queue in self.suite.queues {
            let name = format!("{}-producer", queue.name);
            programs.push(self.spawn(&name, queue.producer, self.suite.url_path)?);
        }
        for (name, command) in self.suite.listeners {
            programs.push(self.spawn(name, command, self.suite.url_path)?);
        }
        self.wait_for_more_jobs("done")?;
        self.wait_for_listeners()?;

        for target in [self.proxy, self.owner(LAST_SLOT)?] {
            self.move_queue_slot(target)?;
            self.wait_for_more_jobs("done")?;
            self.wait_for_listeners()?;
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
        self.wait_for_listeners()?;

        self.kill_queue_primary()?;
        self.wait_for_more_jobs("done")?;
        self.wait_for_listeners()?;
        println!("after a kill while jobs flow:");
        self.check_jobs(|queue| if queue.redelivers { 0 } else { 1 })
    }
}

/// Runs the subcommand `applications`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER", OPTIONS);
    let binary = arguments.binary(0);

    for suite in SUITES.iter().take(arguments.get("clusters")) {
        println!("with cluster-databases {}:", suite.sharded_databases);
        with_scratch_dir("applications", |dir| {
            let mut deployment = Deployment::start(&binary, dir, suite)?;
            deployment.test_caches()?;
            deployment.test_queues()
        })?;
    }
    Ok(())
}
