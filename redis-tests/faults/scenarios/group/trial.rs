//! One trial: three new machines, one client, and one fault.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::resp::encode;
use harness::{Client, router};
use rustix::process::{Signal, setpriority_process};

use super::machine::Machine;
use crate::support::network::Partitions;
use crate::support::sentinel::{GROUP_NAME, SENTINEL_PORT, discover_primary};
use crate::support::sequence_writer::{SequenceWriter, lost_numbers, read_numbers};
use crate::support::server::{PORT, query_at};
use crate::support::wait::{eventually, now, sleep};

const MACHINES: usize = 3;
const QUORUM: usize = 2;
const KEY: &str = "numbers";
const CLIENT_TIMEOUT: Duration = Duration::from_millis(250);
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A shorter gap between two acknowledgements does not count as downtime.
const MIN_GAP: Duration = Duration::from_millis(200);
/// A trial ends when the same primary has served for this long.
const STEADY_TIME: Duration = Duration::from_secs(2);
/// Sentinel needs up to this long to demote a former primary, whatever its timeout is.
const SENTINEL_DEMOTION_TIME: Duration = Duration::from_secs(10);
/// The nice value that keeps an endless script from taking CPU time from the other machines.
const BUSY_SERVER_NICENESS: i32 = 5;

// These durations are multiples of the failure detection timeout.
/// A trial lasts at least this long after its fault, so that a late failover is noticed.
const OBSERVATION_TIMEOUTS: u32 = 4;
const PARTITION_TIMEOUTS: u32 = 3;
const RECOVERY_TIMEOUTS: u32 = 12;

/// Injects a fault into the machine with the given index.
pub type Fault = fn(&mut Trial, usize) -> Result<()>;

/// The rows of the table.
pub const FAULTS: &[(&str, Fault)] = &[
    ("kill", Trial::kill),
    ("pause", Trial::pause),
    ("partition", Trial::partition),
    ("full disk", Trial::fill_disk),
    ("endless script", Trial::run_endless_script),
    ("lost volume", Trial::lose_volume),
    ("restart of all, with the primary missing", Trial::restart_others),
];

/// The software on the machines, which is a column of the table.
pub enum Setup {
    /// Our failover group. `acks` is the value of `min-replicas-to-ack`.
    Group { binary: PathBuf, acks: Option<String> },
    /// Redis with a Sentinel on each machine.
    Sentinel { binary: PathBuf },
}

impl fmt::Display for Setup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setup::Group { acks: Some(acks), .. } => {
                write!(out, "group with `min-replicas-to-ack {acks}`")
            }
            Setup::Group { acks: None, .. } => write!(out, "group without it"),
            Setup::Sentinel { .. } => write!(out, "Redis with Sentinel"),
        }
    }
}

/// The result of a trial in which service resumed.
#[derive(Clone, Copy)]
pub struct Measurement {
    /// The sum of the gaps between acknowledgements after the fault.
    pub downtime: Duration,
    /// The acknowledged writes that the last primary lacks.
    pub lost_writes: usize,
}

/// The machines of a trial.
pub struct Trial {
    machines: Vec<Machine>,
    /// The failure detection timeout.
    timeout: Duration,
    /// The connection that has started an endless script. It stays open until the trial ends.
    script_client: Option<Client>,
}

impl Trial {
    /// Creates the machines, with their files under `dir`.
    pub fn new(timeout: Duration, dir: &Path) -> Result<Trial> {
        let machines = (0..MACHINES).map(|_| Machine::create(dir)).collect::<Result<_>>()?;
        Ok(Trial { machines, timeout, script_client: None })
    }

    /// Returns the addresses of the machines.
    pub fn ips(&self) -> Vec<Ipv4Addr> {
        self.machines.iter().map(|machine| machine.host.ip).collect()
    }

    /// Starts the servers, and waits until every Sentinel knows all of them.
    pub fn start(&mut self, setup: &Setup) -> Result<()> {
        let config = format!(
            "save \"\"\nappendonly yes\nrepl-diskless-sync-delay 0\nbusy-reply-threshold {}\n",
            self.timeout.as_millis()
        );
        match setup {
            Setup::Group { binary, acks } => self.start_group(binary, config, acks.as_deref())?,
            Setup::Sentinel { binary } => self.start_sentinel(binary, &config)?,
        }

        eventually(|| {
            for ip in self.ips() {
                let address = (ip, SENTINEL_PORT).into();
                let info = query_at(address, CLIENT_TIMEOUT, &["INFO", "sentinel"])?.text();
                let knows_all = info.contains("status=ok") && info.contains("slaves=2,sentinels=3");
                ensure!(knows_all, "the Sentinel on {ip} does not know all nodes:\n{info}");
            }
            Ok(())
        })
    }

    fn start_group(&mut self, binary: &Path, mut config: String, acks: Option<&str>) -> Result<()> {
        let seeds = self.ips().iter().map(Ipv4Addr::to_string).collect::<Vec<_>>().join(" ");
        config += &format!(
            "failover-group {GROUP_NAME}\n\
             sentinel-port {SENTINEL_PORT}\n\
             cluster-seeds {seeds}\n\
             cluster-bootstrap-nodes {MACHINES}\n\
             cluster-node-timeout {}\n",
            self.timeout.as_millis()
        );
        if let Some(acks) = acks {
            config += &format!("min-replicas-to-ack {acks}\n");
        }

        for machine in &mut self.machines {
            machine.install(binary, &config, &[])?;
        }
        self.wait_for_replicas()
    }

    fn start_sentinel(&mut self, binary: &Path, config: &str) -> Result<()> {
        let primary = self.machines[0].host.ip;
        self.machines[0].install(binary, config, &[])?;
        for machine in &mut self.machines[1..] {
            machine.install(binary, &format!("{config}replicaof {primary} {PORT}\n"), &[])?;
        }
        self.wait_for_replicas()?;

        // After a split vote, the default failover-timeout delays the next election by six minutes.
        let timeout_ms = self.timeout.as_millis();
        let sentinel_config = format!(
            "sentinel monitor {GROUP_NAME} {primary} {PORT} {QUORUM}\n\
             sentinel down-after-milliseconds {GROUP_NAME} {timeout_ms}\n\
             sentinel failover-timeout {GROUP_NAME} {}\n",
            2 * timeout_ms
        );
        for machine in &mut self.machines {
            machine.install(binary, &sentinel_config, &["--sentinel"])?;
        }
        Ok(())
    }

    fn wait_for_replicas(&self) -> Result<()> {
        eventually(|| {
            let mut replicas = 0;
            for machine in &self.machines {
                if machine.servers[0].info("replication")?.get("master_link_status") == "up" {
                    replicas += 1;
                }
            }
            ensure!(replicas == MACHINES - 1, "only {replicas} replicas are in sync");
            Ok(())
        })
    }

    /// Returns the machine that has served the writer steadily, if a quorum of Sentinels names it.
    fn steady_primary(&self, writer: &SequenceWriter) -> Option<usize> {
        let (address, since) = writer.log().connection?;
        if now() - since <= STEADY_TIME {
            return None;
        }

        let ips = self.ips();
        let answers = ips.iter().filter_map(|&ip| discover_primary(ip, CLIENT_TIMEOUT).ok());
        if answers.filter(|&named| named == address.ip()).count() < QUORUM {
            return None;
        }
        ips.iter().position(|&ip| ip == address.ip())
    }

    fn wait_for_primary(&self, writer: &SequenceWriter, start: Duration) -> Result<Option<usize>> {
        let deadline = start + RECOVERY_TIMEOUTS * self.timeout + SENTINEL_DEMOTION_TIME;
        while now() < deadline {
            if let Some(primary) = self.steady_primary(writer) {
                return Ok(Some(primary));
            }
            sleep(POLL_INTERVAL)?;
        }
        Ok(None)
    }

    /// Injects a fault into the primary's machine. Returns `None` if service does not resume.
    pub fn measure(&mut self, fault: Fault) -> Result<Option<Measurement>> {
        let mut sentinels = self.ips().into_iter().cycle();
        let mut writer = SequenceWriter::start(KEY, CLIENT_TIMEOUT, move || {
            let sentinel = sentinels.next().context("there are no Sentinels")?;
            Ok((discover_primary(sentinel, CLIENT_TIMEOUT)?, PORT).into())
        });
        let victim = self.wait_for_primary(&writer, now())?;
        let victim = victim.context("there is no service even before the fault")?;

        // The servers ping at fixed intervals, so the exact moment of the fault matters.
        sleep(self.timeout.mul_f64(fastrand::f64() / 2.0))?;
        let fault_time = now();
        fault(self, victim)?;

        sleep((fault_time + OBSERVATION_TIMEOUTS * self.timeout).saturating_sub(now()))?;
        let Some(primary) = self.wait_for_primary(&writer, fault_time)? else {
            return Ok(None);
        };
        writer.stop();

        let address = self.machines[primary].servers[0].address;
        let stored = read_numbers(&mut router::connect(address, FINAL_READ_TIMEOUT)?, KEY)?;
        let log = writer.log();
        Ok(Some(Measurement {
            downtime: log.gaps_since(fault_time).filter(|&gap| gap > MIN_GAP).sum(),
            lost_writes: lost_numbers(&log.numbers(), &stored).len(),
        }))
    }

    fn kill(&mut self, victim: usize) -> Result<()> {
        self.machines[victim].kill();
        Ok(())
    }

    fn pause(&mut self, victim: usize) -> Result<()> {
        for server in &self.machines[victim].servers {
            server.signal(Signal::STOP)?;
        }
        Ok(())
    }

    /// The client still reaches all machines. The partition heals, which reveals any lost writes.
    fn partition(&mut self, victim: usize) -> Result<()> {
        let mut partitions = Partitions::default();
        partitions.isolate(&[self.machines[victim].host.ip], &self.ips())?;
        sleep(PARTITION_TIMEOUTS * self.timeout)?;
        partitions.heal()
    }

    fn fill_disk(&mut self, victim: usize) -> Result<()> {
        self.machines[victim].fill_volume()
    }

    fn run_endless_script(&mut self, victim: usize) -> Result<()> {
        let server = &self.machines[victim].servers[0];
        setpriority_process(Some(server.pid()?), BUSY_SERVER_NICENESS)?;

        // A script that has written cannot be stopped with SCRIPT KILL.
        let script = "redis.call('SET', 'written', 1) while true do end";
        let client = self.script_client.insert(server.connect()?);
        Ok(client.try_send(&encode(&["EVAL", script, "0"]))?)
    }

    /// The machine returns at once, but without its files.
    fn lose_volume(&mut self, victim: usize) -> Result<()> {
        let machine = &mut self.machines[victim];
        machine.kill();
        machine.replace_volume()?;
        machine.start()
    }

    fn restart_others(&mut self, victim: usize) -> Result<()> {
        self.machines[victim].kill();
        for machine in &mut self.machines {
            machine.kill();
        }

        for (index, machine) in self.machines.iter_mut().enumerate() {
            if index != victim {
                machine.start()?;
            }
        }
        Ok(())
    }
}
