//! A cluster of three shards that is created and resharded with `redis-cli --cluster`. It needs no
//! feature of our server, so it also works with Redis and Valkey.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::process::{ChildProcess, child_command, log_to, wait_for_exit};
use super::server::{Server, address_list};
use super::wait::{DEFAULT_TIMEOUT, eventually, sleep};

/// The number of primaries.
pub const SHARDS: usize = 3;

/// The nodes of a cluster. Initially, the first [`SHARDS`] nodes are the primaries.
pub struct CliCluster {
    /// All nodes, whether they run or not.
    pub nodes: Vec<Server>,
    node_timeout: Duration,
    cli_log: PathBuf,
}

impl CliCluster {
    /// Starts the nodes and joins them. The log of redis-cli goes into `dir`. The caller adds
    /// [`CliCluster::directives`] to each node first, so that its own directives can override them.
    pub fn create(nodes: Vec<Server>, node_timeout: Duration, dir: &Path) -> Result<CliCluster> {
        let mut cluster = CliCluster { nodes, node_timeout, cli_log: dir.join("redis-cli.log") };
        for node in &mut cluster.nodes {
            node.start_and_wait()?;
        }

        let replicas = cluster.nodes.len() / SHARDS - 1;
        let addresses = address_list(&cluster.nodes);
        let create = format!("create {addresses} --cluster-replicas {replicas}");
        cluster.run_cli(&create, DEFAULT_TIMEOUT)?;
        Ok(cluster)
    }

    /// Creates a healthy cluster on 127.0.0.1, without persistence.
    pub fn on_loopback(
        binary: &Path,
        replicas_per_shard: usize,
        node_timeout: Duration,
        directives: &str,
        dir: &Path,
    ) -> Result<CliCluster> {
        let mut nodes = Vec::new();
        for _ in 0..SHARDS * (1 + replicas_per_shard) {
            let mut node = Server::on_loopback(binary, dir);
            node.add_directives(&CliCluster::directives(node_timeout));
            node.add_args(["--save", "", "--appendonly", "no"]);
            node.add_directives(directives);
            nodes.push(node);
        }

        let cluster = CliCluster::create(nodes, node_timeout, dir)?;
        cluster.wait_until_settled()?;
        Ok(cluster)
    }

    /// Returns the directives that every node needs.
    pub fn directives(node_timeout: Duration) -> String {
        let millis = node_timeout.as_millis();
        format!(
            "--cluster-enabled yes --cluster-node-timeout {millis} --repl-diskless-sync-delay 0"
        )
    }

    /// Starts `redis-cli --cluster` with these arguments, and does not wait for it.
    pub fn spawn_cli(&self, arguments: &str) -> Result<ChildProcess> {
        let mut command = child_command("redis-cli");
        command.arg("--cluster").args(arguments.split_whitespace()).arg("--cluster-yes");
        log_to(&mut command, &self.cli_log)?;
        Ok(ChildProcess::spawn_group(&mut command)?)
    }

    /// Runs `redis-cli --cluster` with these arguments, and checks that it succeeds in time.
    pub fn run_cli(&self, arguments: &str, timeout: Duration) -> Result<()> {
        let status = wait_for_exit(&mut self.spawn_cli(arguments)?, timeout);
        let status = status.with_context(|| format!("redis-cli --cluster {arguments}"))?;
        ensure!(status.success(), "redis-cli --cluster {arguments} failed");
        Ok(())
    }

    /// Returns the arguments with which redis-cli moves the lowest slots of `source` to `target`.
    pub fn reshard_arguments(&self, source: usize, target: usize, slots: usize) -> Result<String> {
        let address = self.nodes[source].address;
        let source_id = self.nodes[source].node_id()?;
        let target_id = self.nodes[target].node_id()?;
        Ok(format!(
            "reshard {address} --cluster-from {source_id} --cluster-to {target_id} \
             --cluster-slots {slots}"
        ))
    }

    /// Returns the index of the primary of a node's shard, which may be the node itself.
    pub fn primary_of(&self, node: usize) -> Result<usize> {
        let address = self.nodes[node].primary_address()?;
        Ok(self.nodes.iter().position(|other| Some(other.address) == address).unwrap_or(node))
    }

    /// Checks that every node serves and suspects no other node, and that replication is up.
    pub fn check_healthy(&self) -> Result<()> {
        let has_replicas = self.nodes.len() > SHARDS;

        for node in &self.nodes {
            let view = node.query_text("CLUSTER NODES")?;
            let replication = node.info("replication")?;
            let lacks_replicas =
                replication.get("role") == "master" && replication.get("connected_slaves") == "0";

            let is_healthy = node.cluster_info()?.get("cluster_state") == "ok"
                && !view.contains("fail")
                && view.matches("master").count() == SHARDS
                && replication.get("master_link_status") != "down"
                && !(has_replicas && lacks_replicas);
            ensure!(is_healthy, "{node} is not healthy:\n{view}");
        }
        Ok(())
    }

    /// Waits until the cluster is healthy, and then gives gossip one node timeout to converge.
    pub fn wait_until_settled(&self) -> Result<()> {
        eventually(|| self.check_healthy())?;
        sleep(self.node_timeout)
    }
}
