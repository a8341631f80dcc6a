//! Upgrades a failover group and a cluster node by node, while clients write.
//!
//! Both deployments use seeds, a secret, quorum writes and the AOF. While the versions are mixed,
//! each version takes over from the other one, and receives a slot from it. After each step, all
//! nodes must be ready, and no acknowledged write may be lost.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::process::{free_port, loopback};
use harness::resp::Reply;
use harness::router;
use rustix::process::Signal;

use crate::support::arguments::Arguments;
use crate::support::process::with_scratch_dir;
use crate::support::sequence_writer::{
    SequenceWriter, count_duplicates, lost_numbers, read_numbers,
};
use crate::support::server::{Server, address_list};
use crate::support::wait::{DEFAULT_TIMEOUT, eventually, now};

const SHARD_SIZE: usize = 3;
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const DIRECTIVES: &str = "--cluster-node-timeout 3000 --min-replicas-to-ack majority \
    --appendonly yes --enable-debug-command yes";
/// The hash tags of all keys. Each third of the slots contains two of them.
const TAGS: [&str; 6] = ["a", "b", "c", "d", "e", "g"];
/// After each step, each writer must get more than this many new acknowledgements.
const WRITES_PER_STEP: usize = 5;
/// The errors that a client may get. It then tries another node.
const TRANSIENT_ERRORS: [&str; 6] =
    ["MOVED", "CLUSTERDOWN", "MASTERDOWN", "READONLY", "NOREPLICAS", "LOADING"];

const LIBRARY: &str =
    "#!lua name=kept\nredis.register_function('kept', function(keys) return keys[1] end)";
/// Commands that create a sample value of each type. `@` stands for a hash tag.
const SAMPLE_WRITES: &[&str] = &[
    "SET @string text EX 86400",
    "SADD @set 1 2 3",
    "ZADD @zset 1.5 a 2 b",
    "HSET @hash a 1 b 2",
    "HEXPIRE @hash 86400 FIELDS 1 a",
    "XADD @stream * a 1",
    "XGROUP CREATE @stream readers 0",
    "XREADGROUP GROUP readers first STREAMS @stream >",
];
/// Commands whose replies must be the same after every step.
const SAMPLE_READS: &[&str] = &[
    "GET @string",
    "PEXPIRETIME @string",
    "SMEMBERS @set",
    "ZRANGE @zset 0 -1 WITHSCORES",
    "HMGET @hash a b",
    "HPEXPIRETIME @hash FIELDS 2 a b",
    "XRANGE @stream - +",
    "XPENDING @stream readers",
    "FCALL kept 1 @string",
];

/// Checks the readiness probe on the `http-port` of a node.
fn check_ready(http_address: SocketAddr) -> Result<()> {
    let mut connection = router::connect(http_address, REPLY_TIMEOUT)?;
    connection.try_send(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")?;

    let mut status_line = String::new();
    connection.input.read_line(&mut status_line)?;
    ensure!(status_line.split(' ').nth(1) == Some("200"), "/readyz: {}", status_line.trim_end());
    Ok(())
}

/// Checks that a node accepts writes to the slot of a hash tag.
fn check_serves(node: &Server, tag: &str) -> Result<()> {
    node.query(&format!("DEL {{{tag}}}absent")).map(drop)
}

/// A failover group or a cluster. Nodes are identified by their index.
struct Deployment<'a> {
    new_binary: &'a Path,
    nodes: Vec<Server>,
    http_addresses: Vec<SocketAddr>,
    /// The nodes that run the new binary. The paths cannot tell, because they may be equal.
    upgraded: Vec<usize>,
    /// One writer for each tag. The tag is also the key of its list.
    writers: BTreeMap<&'static str, SequenceWriter>,
    expected_samples: Vec<Reply>,
    step_started: Duration,
}

impl<'a> Deployment<'a> {
    fn new(binaries: [&'a Path; 2], shards: usize, directives: &str, dir: &Path) -> Deployment<'a> {
        let [old_binary, new_binary] = binaries;
        let count = shards * SHARD_SIZE;
        let mut nodes: Vec<_> = (0..count).map(|_| Server::on_loopback(old_binary, dir)).collect();
        let seeds = address_list(&nodes);
        let dir_name = dir.file_name().unwrap_or_default().display();

        let mut http_addresses = Vec::new();
        for node in &mut nodes {
            let http_port = free_port();
            http_addresses.push(loopback(http_port));

            node.reply_timeout = REPLY_TIMEOUT;
            node.add_directives(&format!(
                "{directives} {DIRECTIVES} --http-port {http_port} --cluster-seeds {seeds} \
                 --cluster-bootstrap-nodes {count} \
                 --cluster-secret the-secret-of-the-test-in-{dir_name}"
            ));
        }

        Deployment {
            new_binary,
            nodes,
            http_addresses,
            upgraded: Vec::new(),
            writers: BTreeMap::new(),
            expected_samples: Vec::new(),
            step_started: now(),
        }
    }

    /// Waits until some node serves a tag, and returns that node.
    fn primary(&self, tag: &str) -> Result<usize> {
        eventually(|| {
            let primary = self.nodes.iter().position(|node| check_serves(node, tag).is_ok());
            primary.with_context(|| format!("no node serves the tag {tag}"))
        })
    }

    fn primaries(&self) -> Result<Vec<usize>> {
        let mut primaries = Vec::new();
        for tag in TAGS {
            let primary = self.primary(tag)?;
            if !primaries.contains(&primary) {
                primaries.push(primary);
            }
        }

        let count = primaries.len();
        ensure!(count * SHARD_SIZE == self.nodes.len(), "the keys are on {count} primaries");
        Ok(primaries)
    }

    fn replicas(&self, primary: usize) -> Result<Vec<usize>> {
        let mut replicas = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            if node.primary_address()? == Some(self.nodes[primary].address) {
                replicas.push(index);
            }
        }

        ensure!(!replicas.is_empty(), "{} has no replica", self.nodes[primary]);
        Ok(replicas)
    }

    /// Runs the commands once for each tag, and returns all replies.
    fn run_for_each_tag(&self, commands: &[&str]) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        for tag in TAGS {
            let primary = &self.nodes[self.primary(tag)?];
            for command in commands {
                replies.push(primary.query(&command.replace('@', &format!("{{{tag}}}")))?);
            }
        }
        Ok(replies)
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        eventually(|| {
            for (node, &http_address) in self.nodes.iter_mut().zip(&self.http_addresses) {
                node.check_running()?;
                check_ready(http_address).with_context(|| format!("{node} is not ready"))?;
                node.info("replication")?.require(&[("shard_members", &SHARD_SIZE.to_string())])?;
            }
            Ok(())
        })
    }

    /// Checks that a writer makes progress, and that its list has each acknowledged write once.
    fn check_writer(&self, tag: &str, writer: &SequenceWriter) -> Result<()> {
        let goal = writer.log().acknowledged.len() + WRITES_PER_STEP;
        let progress = eventually(|| {
            ensure!(writer.log().acknowledged.len() > goal, "no write to list {tag} succeeds");
            Ok(())
        });

        // An unexpected error explains a lack of progress, so it is reported first.
        for error in &writer.log().errors {
            let is_transient = TRANSIENT_ERRORS.iter().any(|code| error.starts_with(code));
            ensure!(is_transient, "the client of list {tag} got {error}");
        }
        progress?;

        let acknowledged = writer.log().numbers();
        let stored = read_numbers(&mut self.nodes[self.primary(tag)?].connect()?, tag)?;
        let lost = lost_numbers(&acknowledged, &stored).len();
        ensure!(lost == 0, "list {tag} has lost {lost} acknowledged writes");
        ensure!(count_duplicates(&stored) == 0, "list {tag} contains a write twice");
        Ok(())
    }

    fn check_all(&mut self) -> Result<()> {
        self.wait_until_ready()?;
        for (tag, writer) in &self.writers {
            self.check_writer(tag, writer)?;
        }

        let samples = self.run_for_each_tag(SAMPLE_READS)?;
        ensure!(samples == self.expected_samples, "the sample values have changed");
        Ok(())
    }

    /// Checks the whole deployment, and prints the longest time for which a writer had to wait.
    fn finish_step(&mut self, step: &str) -> Result<()> {
        self.check_all().with_context(|| format!("after the step \"{step}\""))?;

        let longest_gaps =
            self.writers.values().map(|writer| writer.log().gaps_since(self.step_started).max());
        let longest_gap = longest_gaps.flatten().max().unwrap_or_default();
        println!("  {step}: longest pause {:.1} s", longest_gap.as_secs_f64());

        self.step_started = now();
        Ok(())
    }

    fn bootstrap(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.start()?;
        }
        self.wait_until_ready()?;

        for primary in self.primaries()? {
            self.nodes[primary].query_args(&["FUNCTION", "LOAD", LIBRARY])?;
        }
        self.run_for_each_tag(SAMPLE_WRITES)?;
        self.expected_samples = self.run_for_each_tag(SAMPLE_READS)?;

        // After this, the samples are in the base AOF file and the lists in an incremental one.
        for node in &self.nodes {
            eventually(|| node.query("BGREWRITEAOF"))?;
        }

        for tag in TAGS {
            let addresses: Vec<_> = self.nodes.iter().map(|node| node.address).collect();
            let mut addresses = addresses.into_iter().cycle();
            let next_node = move || addresses.next().context("there are no nodes");
            self.writers.insert(tag, SequenceWriter::start(tag, REPLY_TIMEOUT, next_node));
        }
        self.finish_step("the old version runs")
    }

    fn upgrade(&mut self, index: usize) -> Result<()> {
        let role = if self.primaries()?.contains(&index) { "primary" } else { "replica" };
        let node = &mut self.nodes[index];
        let id = node.node_id()?;
        let port = node.address.port();

        node.signal(Signal::TERM)?;
        ensure!(node.wait_for_exit(DEFAULT_TIMEOUT)?.success(), "{node} failed to shut down");
        node.binary = self.new_binary.into();
        node.start()?;
        self.upgraded.push(index);

        self.finish_step(&format!("{role} {port} is upgraded"))?;
        ensure!(self.nodes[index].node_id()? == id, "{} has lost its ID", self.nodes[index]);
        Ok(())
    }

    /// Upgrades one replica, which must continue with a partial sync. A full sync would hide that
    /// the new version could not read the old files.
    fn upgrade_a_replica(&mut self, primary: usize) -> Result<()> {
        let stats_before = self.nodes[primary].info("stats")?;
        self.upgrade(self.replicas(primary)?[0])?;

        let unchanged = [("sync_full", stats_before.get("sync_full"))];
        self.nodes[primary].info("stats")?.require(&unchanged).context("there was a full sync")
    }

    fn fail_over_to_new_version(&mut self, tag: &str) -> Result<()> {
        let replicas = self.replicas(self.primary(tag)?)?;
        let successor = replicas.into_iter().find(|replica| self.upgraded.contains(replica));
        let successor = &self.nodes[successor.context("the shard has no upgraded replica")?];

        successor.query("CLUSTER FAILOVER")?;
        eventually(|| check_serves(successor, tag))?;
        self.finish_step("a new node takes over from an old one")
    }

    fn move_slot(&mut self, tag: &str, target: usize, step: &str) -> Result<()> {
        let source = &self.nodes[self.primary(tag)?];
        let target = &self.nodes[target];
        let slot = target.query(&format!("CLUSTER KEYSLOT {tag}"))?.int();
        let target_id = target.node_id()?;

        source.query(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target_id}"))?;
        eventually(|| check_serves(target, tag))?;
        eventually(|| {
            let has_deleted_its_copy = source.cluster_info()?.text.contains("hidden_keys:0");
            ensure!(has_deleted_its_copy, "{source} still has keys of slot {slot}");
            Ok(())
        })?;
        self.finish_step(step)
    }

    fn move_slot_between_versions(&mut self, tag: &str) -> Result<()> {
        let new_primary = self.primary(tag)?;
        let old_primary = self.primaries()?.into_iter().find(|node| !self.upgraded.contains(node));
        let old_primary = old_primary.context("no primary runs the old version")?;

        self.move_slot(tag, old_primary, "a slot moves from a new node to an old one")?;
        self.move_slot(tag, new_primary, "a slot moves from an old node to a new one")
    }

    fn crash_primary(&mut self, tag: &str) -> Result<()> {
        let victim = self.primary(tag)?;
        self.nodes[victim].kill();

        // The victim stays down until another node has taken over.
        self.primary(tag)?;
        self.nodes[victim].start()?;
        self.finish_step("an old node replaces a killed new one")
    }

    fn crash_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.kill();
        }
        for node in &mut self.nodes {
            node.start()?;
        }
        self.finish_step("all nodes are killed, and start from their files")
    }

    fn compare_replicas(&mut self) -> Result<()> {
        for writer in self.writers.values_mut() {
            writer.stop();
        }

        for primary in self.primaries()? {
            for replica in self.replicas(primary)? {
                let digest = |node: usize| self.nodes[node].query("DEBUG DIGEST");
                eventually(|| {
                    let is_equal = digest(replica)? == digest(primary)?;
                    ensure!(is_equal, "{} differs from its primary", self.nodes[replica]);
                    Ok(())
                })?;
            }
        }

        let writes = self.writers.values().map(|writer| writer.log().acknowledged.len());
        println!("  {} writes, none lost", writes.sum::<usize>());
        Ok(())
    }

    fn run_steps(&mut self) -> Result<()> {
        let tag = TAGS[0];
        self.bootstrap()?;

        for primary in self.primaries()? {
            self.upgrade_a_replica(primary)?;
        }
        self.fail_over_to_new_version(tag)?;
        if self.nodes.len() > SHARD_SIZE {
            self.move_slot_between_versions(tag)?;
        }
        self.crash_primary(tag)?;

        for node in self.primaries()?.into_iter().chain(0..self.nodes.len()) {
            if !self.upgraded.contains(&node) {
                self.upgrade(node)?;
            }
        }

        self.crash_all()?;
        self.compare_replicas()
    }
}

/// Runs the subcommand `upgrade`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("OLD_SERVER NEW_SERVER", &[]);
    let old = arguments.binary(0);
    let new = arguments.binary(1);

    let cluster = format!("--cluster-enabled yes --cluster-replicas-per-shard {}", SHARD_SIZE - 1);
    let topologies = [("group", 1, "--failover-group jobs"), ("cluster", 3, &cluster)];
    for (name, shards, directives) in topologies {
        println!("{name}");
        with_scratch_dir("upgrade", |dir| {
            Deployment::new([&old, &new], shards, directives, dir).run_steps()
        })?;
    }
    Ok(())
}
