//! A soak test of a node in a container whose memory is always full.
//!
//! The node has `maxmemory 80%`, and two clients write during the whole test. The node repeatedly
//! saves snapshots, rewrites its AOF, and serves a full sync to a new replica. Another 1,000
//! clients subscribe or send requests, but never read. The test fails if the node exits, if a
//! snapshot or a rewrite fails, or if a client gets an error other than OOM.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use harness::resp::{Reply, encode, encode_into, find_field};
use harness::{Client, router};
use socket2::SockAddr;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::cgroup::{MB, MemoryCgroup};
use crate::support::process::with_scratch_dir;
use crate::support::server::Server;
use crate::support::slow_client::{SlowClient, set_open_file_limit};
use crate::support::wait::{StopFlag, now, sleep};

const OPTIONS: &[OptionSpec] = &[
    ("minutes", "60", "duration of the test"),
    ("memory", "256", "megabytes of the container"),
    ("policy", "allkeys-lru", "maxmemory-policy"),
    ("writes", "2000", "writes per second, for each of two clients"),
    ("pause", "10", "seconds between two snapshots, two rewrites or two syncs"),
    ("silent", "1000", "clients that never read"),
];

const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The number of commands in a pipeline.
const BATCH: usize = 20;
/// The number of slow clients that are served between two pauses.
const SLOW_CLIENTS_PER_POLL: usize = 50;
const KEYS_PER_TYPE: usize = 100_000;
const FIELDS_PER_HASH: usize = 1000;
const CHANNEL: &str = "news";

/// Returns a value of up to `max_bytes`. Half of it is random, so it compresses only in part.
fn random_value(max_bytes: usize) -> Vec<u8> {
    let half = fastrand::usize(1..=max_bytes) / 2;
    let mut value = vec![b'x'; 2 * half];
    fastrand::fill(&mut value[..half]);
    value
}

fn random_key(kind: &str) -> Vec<u8> {
    format!("{kind}:{}", fastrand::usize(..KEYS_PER_TYPE)).into()
}

fn random_write() -> Vec<Vec<u8>> {
    match fastrand::u8(..5) {
        0 | 1 => {
            let value = random_value([100, 1000, 20_000][fastrand::usize(..3)]);
            vec!["SET".into(), random_key("string"), value, "EX".into(), "3600".into()]
        }
        2 => vec!["RPUSH".into(), random_key("list"), random_value(1000), random_value(100)],
        3 => {
            let field = fastrand::usize(..FIELDS_PER_HASH).to_string();
            vec!["HSET".into(), random_key("hash"), field.into(), random_value(500)]
        }
        _ => {
            let score = fastrand::f64().to_string();
            vec!["ZADD".into(), random_key("zset"), score.into(), random_value(100)]
        }
    }
}

#[derive(Default)]
struct Statistics {
    events: BTreeMap<&'static str, usize>,
    errors: BTreeMap<String, usize>,
    peak_bytes: u64,
}

/// One step of a background activity, which gets a connection of its own.
type Activity = fn(&Soak, &mut Client) -> Result<()>;

const ACTIVITIES: [(&str, Activity); 6] = [
    ("write", Soak::write_batch),
    ("write", Soak::write_batch),
    ("snapshot", Soak::save_snapshot),
    ("rewrite", Soak::rewrite_aof),
    ("sync", Soak::sync_new_replica),
    ("publish", Soak::publish),
];

/// The state that all threads share.
struct Soak {
    binary: PathBuf,
    dir: PathBuf,
    address: SocketAddr,
    unix_socket: SockAddr,
    batch_interval: Duration,
    pause: Duration,
    slow_clients: usize,
    stop: StopFlag,
    statistics: Mutex<Statistics>,
}

impl Soak {
    fn statistics(&self) -> MutexGuard<'_, Statistics> {
        self.statistics.lock().expect("no thread panics")
    }

    fn count(&self, event: &'static str, amount: usize) {
        *self.statistics().events.entry(event).or_default() += amount;
    }

    fn record_error(&self, error: String) {
        if !self.stop.is_set() {
            *self.statistics().errors.entry(error).or_default() += 1;
        }
    }

    /// Repeats an activity until the test ends, and reconnects after each error.
    fn repeat(&self, name: &str, activity: Activity) {
        let run_on_new_connection = || -> Result<()> {
            let mut client = router::connect(self.address, REPLY_TIMEOUT)?;
            while !self.stop.is_set() {
                activity(self, &mut client)?;
            }
            Ok(())
        };

        while !self.stop.is_set() {
            if let Err(error) = run_on_new_connection() {
                self.record_error(format!("{name}: {error:#}"));
                self.stop.sleep(PAUSE_AFTER_ERROR);
            }
        }
    }

    fn write_batch(&self, client: &mut Client) -> Result<()> {
        let next_batch = now() + self.batch_interval;

        let mut requests = Vec::new();
        for _ in 0..BATCH {
            encode_into(&mut requests, &random_write());
        }
        client.try_send(&requests)?;

        for _ in 0..BATCH {
            match client.try_read()? {
                Reply::Error(error) if error.starts_with("OOM") => self.count("refused writes", 1),
                Reply::Error(error) => bail!(error),
                _ => self.count("writes", 1),
            }
        }

        self.stop.sleep(next_batch.saturating_sub(now()));
        Ok(())
    }

    fn save_snapshot(&self, client: &mut Client) -> Result<()> {
        let fields = ["rdb_bgsave_in_progress", "rdb_last_bgsave_status"];
        self.run_persistence_job(client, "BGSAVE SCHEDULE", fields, "snapshots")
    }

    fn rewrite_aof(&self, client: &mut Client) -> Result<()> {
        let fields = ["aof_rewrite_in_progress", "aof_last_bgrewrite_status"];
        self.run_persistence_job(client, "BGREWRITEAOF", fields, "rewrites")
    }

    /// Starts a background job, and follows it through two fields of INFO persistence.
    fn run_persistence_job(
        &self,
        client: &mut Client,
        command: &str,
        [running_field, status_field]: [&str; 2],
        event: &'static str,
    ) -> Result<()> {
        // The node also starts such jobs by itself. In that case, we follow the running one.
        if let Err(error) = client.query_line(command) {
            ensure!(error.to_string().contains("already in progress"), error);
        }

        while !self.stop.is_set() {
            let info = client.query_line("INFO persistence")?.text();
            let is_zero = |field| find_field(&info, field) == Some("0");
            if is_zero(running_field) && is_zero("aof_rewrite_scheduled") {
                ensure!(find_field(&info, status_field) == Some("ok"), "{command} has failed");
                self.count(event, 1);
                self.stop.sleep(self.pause);
                break;
            }
            self.stop.sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Starts an empty replica outside of the container, and ends it after its full sync.
    fn sync_new_replica(&self, _: &mut Client) -> Result<()> {
        let mut replica = Server::on_loopback(&self.binary, &self.dir);
        replica.log = self.dir.join("replica.log");
        replica.add_args(["--save", ""]);
        replica.add_directives(&format!("--replicaof 127.0.0.1 {}", self.address.port()));
        replica.start()?;

        while !self.stop.is_set() {
            replica.check_running()?;
            if replica.info("replication").is_ok_and(|info| info.get("master_link_status") == "up")
            {
                self.count("syncs", 1);
                self.stop.sleep(self.pause);
                break;
            }
            self.stop.sleep(POLL_INTERVAL);
        }

        replica.kill();
        Ok(fs::remove_dir_all(&replica.dir)?)
    }

    fn publish(&self, client: &mut Client) -> Result<()> {
        client.query(&["PUBLISH".into(), CHANNEL.into(), random_value(1000)])?;
        self.count("messages", 1);
        self.stop.sleep(POLL_INTERVAL);
        Ok(())
    }

    /// The kernel buffers fewer unread replies for a Unix socket than for TCP, which leaves most of
    /// them in the node's memory.
    fn connect_slow_client(&self, subscribes: bool) -> Option<SlowClient> {
        let greeting = if subscribes { encode(&["SUBSCRIBE", CHANNEL]) } else { encode(&["PING"]) };
        let connected = SlowClient::connect(&self.unix_socket);

        match connected.and_then(|client| client.send(&greeting).map(|()| client)) {
            Ok(client) => Some(client),
            Err(error) => {
                self.record_error(format!("connect: {error}"));
                None
            }
        }
    }

    /// Sends another pipeline of GET requests. Returns false if the connection is broken.
    fn send_unread_requests(&self, client: &SlowClient) -> bool {
        match client.send(&encode(&["GET".into(), random_key("string")]).repeat(BATCH)) {
            Ok(()) => {
                self.count("unread requests", BATCH);
                true
            }
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        }
    }

    /// Keeps the slow clients connected. Half of them subscribe, and the others send requests.
    fn run_slow_clients(&self) {
        let mut clients: Vec<Option<SlowClient>> = (0..self.slow_clients).map(|_| None).collect();

        while !clients.is_empty() && !self.stop.is_set() {
            for (index, slot) in clients.iter_mut().enumerate() {
                let subscribes = index.is_multiple_of(2);
                if let Some(client) = slot {
                    if client.is_closed() || !(subscribes || self.send_unread_requests(client)) {
                        *slot = None;
                        self.count("closed silent clients", 1);
                    }
                } else {
                    *slot = self.connect_slow_client(subscribes);
                }

                if index.is_multiple_of(SLOW_CLIENTS_PER_POLL) {
                    self.stop.sleep(POLL_INTERVAL);
                }
            }
        }
    }

    /// Samples the memory of the container until the time is up or the node exits.
    fn monitor(&self, node: &mut Server, cgroup: &MemoryCgroup, duration: Duration) -> Result<()> {
        let started = now();
        let mut reports = 0;

        while now() - started < duration {
            node.check_running()?;

            let used_bytes = cgroup.used_bytes()?;
            let mut statistics = self.statistics();
            statistics.peak_bytes = statistics.peak_bytes.max(used_bytes);
            drop(statistics);

            if now() - started >= (reports + 1) * REPORT_INTERVAL {
                reports += 1;
                self.report(&format!("after {reports} min"), node, cgroup)?;
            }
            sleep(POLL_INTERVAL)?;
        }
        node.check_running()
    }

    fn report(&self, when: &str, node: &mut Server, cgroup: &MemoryCgroup) -> Result<()> {
        if node.exit_status().is_none() {
            let evicted_keys = node.info("stats")?.get("evicted_keys").parse()?;
            self.statistics().events.insert("evicted keys", evicted_keys);
        }

        let statistics = self.statistics();
        let peak_mb = statistics.peak_bytes / MB;
        print!("{when}: peak {peak_mb} MB, killed {} times", cgroup.oom_kills()?);
        for (event, count) in &statistics.events {
            print!(", {count} {event}");
        }
        println!();

        for (error, count) in &statistics.errors {
            println!("    {count} × {error}");
        }
        Ok(())
    }

    fn run(&self, node: &mut Server, cgroup: &MemoryCgroup, duration: Duration) -> Result<()> {
        let survival = thread::scope(|scope| {
            for (name, activity) in ACTIVITIES {
                scope.spawn(move || self.repeat(name, activity));
            }
            scope.spawn(|| self.run_slow_clients());
            self.stop.set_after(|| self.monitor(node, cgroup, duration))
        });

        self.report("at the end", node, cgroup)?;
        survival?;
        ensure!(self.statistics().errors.is_empty(), "clients got errors");
        ensure!(cgroup.oom_kills()? == 0, "the OOM killer has ended a process");
        Ok(())
    }
}

fn start_node(
    node: &mut Server,
    policy: &str,
    slow_clients: usize,
    unix_socket: &Path,
) -> Result<()> {
    let max_clients = 2 * slow_clients + 100;
    node.reply_timeout = REPLY_TIMEOUT;
    node.add_args(["--save", "", "--maxmemory-policy", policy]);
    node.add_directives(&format!("--maxmemory 80% --appendonly yes --maxclients {max_clients}"));
    node.add_args([Path::new("--unixsocket"), unix_socket]);
    node.start_and_wait()
}

/// Runs the subcommand `full-container`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER", OPTIONS);
    let binary = arguments.binary(0);
    let duration = Duration::from_secs_f64(60.0 * arguments.get::<f64>("minutes"));
    let memory_limit = arguments.get::<u64>("memory") * MB;
    let policy: String = arguments.get("policy");
    let batch_interval = Duration::from_secs_f64(BATCH as f64 / arguments.get::<f64>("writes"));
    let pause = Duration::from_secs_f64(arguments.get("pause"));
    let slow_clients: usize = arguments.get("silent");

    set_open_file_limit(4 * slow_clients + 1000)?;
    with_scratch_dir("full_container", |dir| {
        let cgroup = MemoryCgroup::create(memory_limit)?;
        let socket_path = dir.join("socket");
        let mut node = Server::on_loopback(&binary, dir);
        node.launcher = cgroup.launcher();
        start_node(&mut node, &policy, slow_clients, &socket_path)?;

        let soak = Soak {
            binary,
            dir: dir.into(),
            address: node.address,
            unix_socket: SockAddr::unix(socket_path)?,
            batch_interval,
            pause,
            slow_clients,
            stop: StopFlag::default(),
            statistics: Mutex::default(),
        };
        soak.run(&mut node, &cgroup, duration)
    })
}
