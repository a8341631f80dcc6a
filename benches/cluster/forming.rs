//! Starts servers, and joins them to a cluster.

use std::thread;
use std::time::{Duration, Instant};

use bench::{Result, Server, Spec};
use harness::resp::find_field;

pub const CLUSTER: &str = "--cluster-enabled yes --repl-diskless-sync-delay 0";
const SLOTS: usize = 16_384;
const FORM_TIMEOUT: Duration = Duration::from_secs(120);

/// The first `shards` nodes share the slots evenly. Node `n` belongs to the shard `n % shards`.
pub fn form(specs: &[&Spec], shards: usize) -> Result<Vec<Server>> {
    let nodes = specs.iter().map(|spec| spec.with(CLUSTER).launch()).collect::<Result<Vec<_>>>()?;
    for (i, node) in nodes.iter().enumerate() {
        let mut client = node.client()?;
        client.query(&["CLUSTER", "SET-CONFIG-EPOCH", &(i + 1).to_string()])?;
        if i < shards {
            let (first, last) = (i * SLOTS / shards, (i + 1) * SLOTS / shards - 1);
            client.query(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
        }
        if i > 0 {
            client.query(&["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port.to_string()])?;
        }
    }
    wait_until_whole(&nodes, nodes.len())?;
    for (i, node) in nodes.iter().enumerate().skip(shards) {
        let primary = nodes[i % shards].client()?.query(&["CLUSTER", "MYID"])?.text();
        node.client()?.query(&["CLUSTER", "REPLICATE", &primary])?;
    }
    wait_until_whole(&nodes, shards)?;
    Ok(nodes)
}

/// Waits until all nodes serve and know each other's roles, and all replicas have their links.
pub fn wait_until_whole(nodes: &[Server], primaries: usize) -> Result<()> {
    let started = Instant::now();
    for node in nodes {
        while !sees_whole(node, nodes.len(), primaries)? {
            if started.elapsed() > FORM_TIMEOUT {
                return Err(format!("the cluster is not whole at port {}", node.port).into());
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

fn sees_whole(node: &Server, count: usize, primaries: usize) -> Result<bool> {
    let mut client = node.client()?;
    let info = client.query(&["CLUSTER", "INFO"])?.text();
    let nodes = client.query(&["CLUSTER", "NODES"])?.text();
    let replication = client.query(&["INFO", "replication"])?.text();
    let lines_with = |word| nodes.lines().filter(|line| line.contains(word)).count();
    Ok(find_field(&info, "cluster_state") == Some("ok")
        && [nodes.lines().count(), lines_with(" connected")] == [count; 2]
        && lines_with("master") == primaries
        && lines_with("handshake") + lines_with("fail") == 0
        && find_field(&replication, "master_link_status") != Some("down"))
}
