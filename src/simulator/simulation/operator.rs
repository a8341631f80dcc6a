//! The actions of a cluster operator. The operator relies only on the nodes' replies, so its view
//! can be stale.

use std::io;
use std::time::Duration;

use base::io::simulated::{self, HostId};
use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;

use super::client::ask_in;
use super::{Nodes, PORT, Reply, address, ask, first_slot, ms, server_log, sleep};

/// A primary, as a node has described it.
#[derive(Clone, PartialEq, Eq)]
pub struct Primary {
    pub node: HostId,
    pub id: String,
}

/// Sends a request and records it in the trace. An error reply is returned as `Err`.
pub async fn order(node: HostId, request: &str) -> io::Result<Reply> {
    order_in(node, 0, request).await
}

pub async fn order_in(node: HostId, db: usize, request: &str) -> io::Result<Reply> {
    let reply = match ask_in(node, db, request).await {
        Ok(Reply::Error(error)) => Err(io::Error::other(error)),
        reply => reply,
    };

    if reply.is_ok() {
        // Nodes do not log each step of a reshard.
        server_log::note_change(node, ("operator", request.len() as u32));
    }
    match &reply {
        Ok(reply) => simulated::trace(format_args!("!! node {node}: {request} -> {reply}")),
        Err(error) => simulated::trace(format_args!("!! node {node}: {request} fails: {error}")),
    }
    reply
}

/// Asks a random node for the owner of a slot.
pub async fn owner(nodes: &Nodes, rng: &mut Rng, slot: u16) -> io::Result<Primary> {
    let ranges = ask(rng.below(nodes.count() as u64) as HostId, "CLUSTER SLOTS").await?;
    let owner = ranges.elements().iter().find_map(|range| {
        let [Reply::Integer(first), Reply::Integer(last), owner, ..] = range.elements() else {
            return None;
        };
        let [ip, _, id, ..] = owner.elements() else { return None };
        let node = node_at(nodes, &ip.to_string())?;
        (*first..=*last).contains(&slot.into()).then(|| Primary { node, id: id.to_string() })
    });
    owner.ok_or(io::ErrorKind::NotFound.into())
}

/// The node with this IP address.
pub fn node_at(nodes: &Nodes, host: &str) -> Option<HostId> {
    let is_at =
        |&node: &HostId| host == address(node).ip().to_string() || host == format!("host-{node}");
    nodes.hosts().find(is_at)
}

/// Moves a slot key by key, in the steps of `redis-cli --cluster reshard`. Each of `shards` is a
/// slot that stays in its shard: first in the source, then in the target. After an error, the
/// operator begins again with the current primaries, until the move is complete.
pub async fn reshard(nodes: &Nodes, rng: &mut Rng, slot: u16, shards: [u16; 2]) {
    reshard_databases(nodes, rng, slot, shards, 1).await;
}

/// Works like [`reshard`], but moves one database after the other, as valkey-cli does.
pub async fn reshard_databases(
    nodes: &Nodes,
    rng: &mut Rng,
    slot: u16,
    shards: [u16; 2],
    databases: usize,
) {
    while try_reshard(nodes, rng, slot, shards, databases).await.is_err() {
        sleep(ms(rng.below(1000))).await;
    }
}

async fn try_reshard(
    nodes: &Nodes,
    rng: &mut Rng,
    slot: u16,
    shards: [u16; 2],
    databases: usize,
) -> io::Result<()> {
    let source = owner(nodes, rng, shards[0]).await?;
    let target = owner(nodes, rng, shards[1]).await?;

    // An earlier attempt may have got further. Then these steps are refused, and are not needed.
    let open = async |node, request: String| match order(node, &request).await {
        Err(error) if !error.to_string().contains("owner of hash slot") => Err(error),
        _ => Ok(()),
    };
    open(target.node, format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id)).await?;
    open(source.node, format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id)).await?;

    for db in 0..databases {
        while move_some_keys(rng, slot, [source.node, target.node], db).await? {
            sleep(ms(rng.below(100))).await;
        }
    }

    let finish = format!("CLUSTER SETSLOT {slot} NODE {}", target.id);
    order(target.node, &finish).await?;
    order(source.node, &finish).await.map(drop)
}

/// Sends one MIGRATE for an open slot. Returns false if the source has no key left.
pub async fn move_some_keys(
    rng: &mut Rng,
    slot: u16,
    [source, target]: [HostId; 2],
    db: usize,
) -> io::Result<bool> {
    let request = format!("CLUSTER GETKEYSINSLOT {slot} {}", 1 + rng.below(30));
    let keys = order_in(source, db, &request).await?;
    if keys.elements().is_empty() {
        return Ok(false);
    }
    let keys: Vec<String> = keys.elements().iter().map(Reply::to_string).collect();
    let ip = address(target).ip();
    let keys = keys.join(" ");
    order_in(source, db, &format!("MIGRATE {ip} {PORT} '' {db} 500 REPLACE KEYS {keys}")).await?;
    Ok(true)
}

/// Atomically migrates the slot of a tag to the shard that owns the slot `anchor`, using either the
/// Redis or the Valkey command. Some attempts are cancelled; the operator retries until the slot
/// has arrived.
pub async fn migrate(nodes: &Nodes, rng: &mut Rng, tag: &str, anchor: u16) {
    while !try_migrate(nodes, rng, tag, anchor).await.unwrap_or(false) {
        sleep(ms(rng.below(1000))).await;
    }
}

/// Begins one atomic migration, if `node` is a primary with replicas. It gives all its slots to the
/// owner of `anchor`. If it has none, it gets the slots that the first of three shards has had.
pub async fn scale(nodes: &Nodes, rng: &mut Rng, node: HostId, anchor: u16) -> io::Result<Reply> {
    let table = ask(node, "CLUSTER NODES").await?.to_string();
    let line = table.lines().find(|line| line.contains("myself,master")).unwrap_or_default();
    let fields: Vec<&str> = line.split(' ').collect();
    let request = match fields[..] {
        [id, _, _, _, _, _, _, _] if table.contains(&format!(" {id} ")) => {
            format!("CLUSTER MIGRATION IMPORT 0 {}", first_slot(1, 3) - 1)
        }
        [_, _, _, _, _, _, _, _, range] => {
            let range = range.replace('-', " ");
            let target = owner(nodes, rng, anchor).await?.id;
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {target}")
        }
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    order(node, &request).await
}

/// Until the simulated time `end`, sends the slot of an unsharded database 0 to random shards.
pub async fn keep_moving_slot_0(nodes: Nodes, mut rng: Rng, interval: Duration, end: Duration) {
    while simulated::now() < end {
        let anchor = rng.below(SLOTS as u64) as u16;
        if let Ok(target) = owner(&nodes, &mut rng, anchor).await {
            let _ = order(target.node, "CLUSTER MIGRATION IMPORT 0 0").await;
        }
        sleep(interval).await;
    }
}

/// Returns whether the slot had arrived before this attempt.
async fn try_migrate(nodes: &Nodes, rng: &mut Rng, tag: &str, anchor: u16) -> io::Result<bool> {
    let slot = Slot::of_key(tag.as_bytes()).0;
    let target = owner(nodes, rng, anchor).await?;
    if !ask(target.node, &format!("EXISTS {tag}")).await?.is_error() {
        return Ok(true);
    }
    let source = owner(nodes, rng, slot).await?;
    let export = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id);
    let import = format!("CLUSTER MIGRATION IMPORT {slot} {slot}");
    let (node, request) =
        if rng.below(2) == 0 { (source.node, export) } else { (target.node, import) };
    order(node, &request).await?;

    if rng.below(4) == 0 {
        sleep(ms(rng.below(50))).await;
        order([source.node, target.node][rng.below(2) as usize], "CLUSTER MIGRATION CANCEL ALL")
            .await?;
    }
    Ok(false)
}
