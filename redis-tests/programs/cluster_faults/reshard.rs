//! Finishes the moves that an interrupted reshard has left open. `redis-cli --cluster fix` is not
//! safe while clients work: it may give a slot back to its source before it moves the keys back.

use std::collections::BTreeSet;

use crate::cluster::{NODE_TIMEOUT_MS, NODES, PORT, ask, primary_of, query};
use crate::network::ip_of;
use crate::{Result, report};

/// `ends` has a member of the source's shard, and a member of the target's shard.
pub fn finish(ends: [usize; 2]) -> Result<()> {
    let [source, target] = ends.map(|node| primary_of(node).map(|it| it.unwrap_or(node)));
    let (source, target) = (source?, target?);
    let views = ask(source, "CLUSTER NODES")? + &ask(target, "CLUSTER NODES")?;
    // An open slot looks like `[7->-id]` or `[7-<-id]`.
    let open = views.split('[').skip(1).filter_map(|rest| rest.split('-').next());
    for slot in open.collect::<BTreeSet<_>>() {
        report(format_args!("the operator moves slot {slot} from node {source} to node {target}"));
        finish_slot(slot, source, target)?;
    }
    Ok(())
}

fn finish_slot(slot: &str, source: usize, target: usize) -> Result<()> {
    let (source_id, target_id) = (ask(source, "CLUSTER MYID")?, ask(target, "CLUSTER MYID")?);
    // A node refuses these commands if it knows that the slot has moved already.
    let _ = ask(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"));
    let _ = ask(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"));
    loop {
        let keys = query(source, &format!("CLUSTER GETKEYSINSLOT {slot} 100"))?.texts().join(" ");
        if keys.is_empty() {
            break;
        }
        // The target may have old copies from a MIGRATE that has failed. Two spaces enclose the
        // empty argument that KEYS demands.
        let to = ip_of(target);
        ask(source, &format!("MIGRATE {to} {PORT}  0 {NODE_TIMEOUT_MS} REPLACE KEYS {keys}"))?;
    }
    let others = (0..NODES).filter(|node| ![source, target].contains(node));
    for node in [target, source].into_iter().chain(others) {
        if primary_of(node)?.is_none() {
            ask(node, &format!("CLUSTER SETSLOT {slot} NODE {target_id}"))?;
        }
    }
    Ok(())
}
