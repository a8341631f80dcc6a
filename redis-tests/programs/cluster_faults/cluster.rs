//! The processes of the nodes, and the work of an operator with redis-cli.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use harness::resp::{Reply, find_field};
use harness::router;
use harness::wait::poll;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::network::{Network, end, ip_of, mortal};
use crate::reshard;
use crate::{Options, Result, now, report};

pub const NODES: usize = 9;
pub const SHARDS: usize = 3;
/// The lowest slots of the shards, as redis-cli creates them. A reshard moves these slots first.
pub const SLOTS: [u16; 9] = [0, 1, 2, 5461, 5462, 5463, 10_923, 10_924, 10_925];
pub const PORT: u16 = 6379;
pub const BUS_PORT: u16 = PORT + 10_000;
pub const NODE_TIMEOUT_MS: u64 = 1000;
/// The longest wait for the cluster to heal.
const PATIENCE: Duration = Duration::from_secs(30);
/// The longest run of redis-cli after all faults have ended.
const CLI_PATIENCE: Duration = Duration::from_secs(10);

const DIRECTIVES: &str = "--cluster-enabled yes --min-replicas-to-ack 1 --appendonly yes \
    --cluster-require-full-coverage no --cluster-allow-replica-migration no \
    --repl-diskless-sync-delay 0 --protected-mode no --enable-debug-command yes";

pub fn address(node: usize) -> SocketAddr {
    (ip_of(node), PORT).into()
}

/// Sends a command on a new connection. An error reply is an error.
pub fn query(node: usize, line: &str) -> io::Result<Reply> {
    let mut client = router::connect(address(node), Duration::from_millis(2 * NODE_TIMEOUT_MS))?;
    let reply = client.query(&line.split(' ').collect::<Vec<_>>());
    reply.map_err(|error| io::Error::other(format!("node {node}, {line}: {error}")))
}

/// Like `query`, for a reply that is a text.
pub fn ask(node: usize, line: &str) -> io::Result<String> {
    Ok(query(node, line)?.text())
}

/// Repeats `attempt` until it succeeds. Returns its last error after `PATIENCE`.
pub fn eventually<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    within(PATIENCE, attempt)
}

pub fn within<T>(patience: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = now() + patience;
    loop {
        match attempt() {
            Err(_) if now() < deadline => thread::sleep(Duration::from_millis(100)),
            result => return result,
        }
    }
}

/// The primary that a node follows, or `None` if the node is a primary.
pub fn primary_of(node: usize) -> io::Result<Option<usize>> {
    let info = ask(node, "INFO replication")?;
    let host = find_field(&info, "master_host");
    Ok((0..NODES).find(|&other| host == Some(&ip_of(other).to_string())))
}

/// Checks that each node serves, suspects no node, and has the link to its primary.
fn check_nodes() -> Result<()> {
    for node in 0..NODES {
        let ask = |line| ask(node, line);
        let view = ask("CLUSTER NODES")?;
        if !ask("CLUSTER INFO")?.contains("cluster_state:ok")
            || view.contains("fail")
            || view.matches("master").count() != SHARDS
            || ask("INFO replication")?.contains("master_link_status:down")
        {
            return Err(format!("node {node} has not healed:\n{view}").into());
        }
    }
    Ok(())
}

pub struct Cluster {
    pub network: Network,
    server: PathBuf,
    options: Vec<String>,
    dir: PathBuf,
    processes: Vec<Child>,
    /// The nodes that have got a signal to end.
    stopped: Vec<usize>,
    /// The process of redis-cli, with its source and its target.
    reshard: Option<(Child, [usize; 2])>,
}

impl Cluster {
    pub fn create(options: &Options, dir: &Path) -> Result<Cluster> {
        let usual = format!("{DIRECTIVES} --cluster-node-timeout {NODE_TIMEOUT_MS}");
        let usual = usual.split(' ').map(String::from);
        let mut cluster = Cluster {
            network: Network::new(NODES)?,
            server: options.server.clone(),
            options: usual.chain(options.server_options.iter().cloned()).collect(),
            dir: dir.into(),
            processes: Vec::new(),
            stopped: Vec::new(),
            reshard: None,
        };
        for node in 0..NODES {
            fs::create_dir(dir.join(node.to_string()))?;
            cluster.processes.push(cluster.start(node)?);
            eventually(|| Ok(ask(node, "PING")?))?;
        }
        let addresses: Vec<_> = (0..NODES).map(|node| address(node).to_string()).collect();
        let replicas = NODES / SHARDS - 1;
        cluster
            .run_cli(&format!("create {} --cluster-replicas {replicas}", addresses.join(" ")))?;
        cluster.heal()?;
        Ok(cluster)
    }

    fn start(&self, node: usize) -> Result<Child> {
        let mut command = self.network.enter(node);
        command.arg(&self.server).args(&self.options).current_dir(self.dir.join(node.to_string()));
        self.spawn(&mut command, &format!("{node}.log"))
    }

    fn spawn(&self, command: &mut Command, log: &str) -> Result<Child> {
        let log = File::options().create(true).append(true).open(self.dir.join(log))?;
        Ok(command.stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    fn start_cli(&self, line: &str) -> Result<Child> {
        let mut command = mortal("redis-cli");
        command.arg("--cluster").args(line.split(' ')).arg("--cluster-yes");
        self.spawn(&mut command, "redis-cli.log")
    }

    fn run_cli(&self, line: &str) -> Result<()> {
        match succeeds(self.start_cli(line)?) {
            true => Ok(()),
            false => Err(format!("redis-cli --cluster {line} has failed").into()),
        }
    }

    /// Begins to move the lowest slots of a primary to another primary, one key at a time.
    pub fn begin_reshard(&mut self, from: usize, to: usize, slots: usize) -> Result<()> {
        let (source, target) = (ask(from, "CLUSTER MYID")?, ask(to, "CLUSTER MYID")?);
        let cli = self.start_cli(&format!(
            "reshard {} --cluster-from {source} --cluster-to {target} --cluster-slots {slots} \
             --cluster-pipeline 1 --cluster-timeout {NODE_TIMEOUT_MS}",
            address(from)
        ))?;
        self.reshard = Some((cli, [from, to]));
        Ok(())
    }

    pub fn signal(&mut self, node: usize, signal: Signal) -> Result<()> {
        if self.stopped.contains(&node) {
            return Ok(());
        }
        kill(Pid::from_raw(self.processes[node].id() as i32), signal)?;
        if matches!(signal, Signal::SIGKILL | Signal::SIGTERM) {
            self.stopped.push(node);
        }
        Ok(())
    }

    /// Ends all faults, and waits until the cluster is whole. The nodes must heal by themselves.
    /// Only an interrupted reshard needs the operator.
    pub fn heal(&mut self) -> Result<()> {
        self.network.repair()?;
        for (node, process) in self.processes.iter_mut().enumerate() {
            match process.try_wait()? {
                None => kill(Pid::from_raw(process.id() as i32), Signal::SIGCONT)?,
                Some(_) if self.stopped.contains(&node) => {}
                Some(status) => return Err(format!("node {node} has ended: {status}").into()),
            }
        }
        for node in std::mem::take(&mut self.stopped) {
            let status = poll(PATIENCE, || self.processes[node].try_wait().ok()?);
            status.ok_or_else(|| format!("node {node} does not shut down"))?;
            self.processes[node] = self.start(node)?;
        }
        let reshard = self.reshard.take().map(|(cli, ends)| (succeeds(cli), ends));
        eventually(|| {
            check_nodes()?;
            reshard.iter().try_for_each(|&(_, ends)| reshard::finish(ends))?;
            self.run_cli(&format!("check {}", address(0)))
        })?;
        match reshard {
            Some((true, _)) => report("the cluster is whole, and redis-cli has moved the slots"),
            _ => report("the cluster is whole"),
        }
        Ok(())
    }

    /// Checks that each replica has the data of its primary. No client may write meanwhile.
    pub fn compare_copies(&self) -> Result<()> {
        eventually(|| {
            for node in 0..NODES {
                let primary = primary_of(node)?.unwrap_or(node);
                if ask(node, "DEBUG DIGEST")? != ask(primary, "DEBUG DIGEST")? {
                    return Err(format!("node {node} differs from its primary {primary}").into());
                }
            }
            Ok(())
        })
    }
}

/// Waits for a run of redis-cli. Kills a run that hangs.
fn succeeds(mut cli: Child) -> bool {
    let status = poll(CLI_PATIENCE, || cli.try_wait().ok()?);
    end(&mut cli);
    status.is_some_and(|status| status.success())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.processes.iter_mut().chain(self.reshard.as_mut().map(|(cli, _)| cli)).for_each(end);
    }
}
