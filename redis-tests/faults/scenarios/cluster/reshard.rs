//! Finishes the migrations that an interrupted reshard has left open. `redis-cli --cluster fix` is
//! not safe under load: it may give a slot back to its source before it has moved the keys back.

use std::collections::BTreeSet;

use anyhow::Result;

use super::NODE_TIMEOUT_MS;
use crate::support::cli_cluster::CliCluster;
use crate::support::server::Server;
use crate::support::wait::log_event;

const KEYS_PER_MIGRATE: usize = 100;

/// `source` and `target` may be any members of their shards, since either may have failed over.
pub fn finish(cluster: &CliCluster, source: usize, target: usize) -> Result<()> {
    let source = &cluster.nodes[cluster.primary_of(source)?];
    let target = &cluster.nodes[cluster.primary_of(target)?];

    // CLUSTER NODES shows an open slot as `[7->-id]` or `[7-<-id]`.
    let views = source.query_text("CLUSTER NODES")? + &target.query_text("CLUSTER NODES")?;
    let open_slots: BTreeSet<&str> =
        views.split('[').skip(1).filter_map(|rest| rest.split('-').next()).collect();

    for slot in open_slots {
        log_event(format_args!("the operator moves slot {slot} from {source} to {target}"));
        finish_slot(cluster, slot, source, target)?;
    }
    Ok(())
}

fn finish_slot(cluster: &CliCluster, slot: &str, source: &Server, target: &Server) -> Result<()> {
    let source_id = source.node_id()?;
    let target_id = target.node_id()?;

    // A node rejects these commands if it knows that the slot has already moved.
    let _ = target.query(&format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"));
    let _ = source.query(&format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"));

    loop {
        let keys = source.query(&format!("CLUSTER GETKEYSINSLOT {slot} {KEYS_PER_MIGRATE}"))?;
        let keys = keys.texts().join(" ");
        if keys.is_empty() {
            break;
        }

        // REPLACE overwrites stale copies from a MIGRATE that failed. The two spaces enclose the
        // empty key argument that KEYS requires.
        let ip = target.address.ip();
        let port = target.address.port();
        source.query(&format!("MIGRATE {ip} {port}  0 {NODE_TIMEOUT_MS} REPLACE KEYS {keys}"))?;
    }

    let ends = [target.address, source.address];
    let others = cluster.nodes.iter().filter(|node| !ends.contains(&node.address));
    for node in [target, source].into_iter().chain(others) {
        if node.primary_address()?.is_none() {
            node.query(&format!("CLUSTER SETSLOT {slot} NODE {target_id}"))?;
        }
    }
    Ok(())
}
