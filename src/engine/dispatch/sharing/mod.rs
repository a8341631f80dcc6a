//! Commands that change *cluster-wide items*: named values, such as users and settings, that all
//! nodes share (`cluster::shared`).
//!
//! Such a command has no direct effect. Its handler computes the desired result, and [`run`]
//! publishes that as items. `apply.rs` then applies the items on every node, including this one, so
//! there is nothing to undo if the change is refused.

pub mod apply;
pub mod credentials;

use std::collections::BTreeMap;

use base::io::clock;
use base::resp::{Args, Error, Reply};
use base::slots::Slot;
use clients::client::{Awaited, Deadline};
use clients::{Client, ClientId};
use cluster::Cluster;
pub(super) use cluster::shared::WRITER_SLOT as SLOT;
use cluster::shared::{ChangeProgress, EXPOSED, ItemText, ItemValue, ItemVersion};
use proxy::is_reachable;

use super::Context;
use super::command::{Command, Flags};
use crate::core::Core;

pub(super) const NOT_ALONE: &str =
    "This command changes all nodes, so it cannot be in a transaction";
/// A command waits for two node timeouts plus this margin. By then, a node that does not respond
/// has been flagged as failing.
const WAIT_MARGIN_MS: u64 = 2000;

/// The new value for each name that a command changes.
pub type ItemValues = BTreeMap<ItemText, ItemValue>;

/// Returns true if a request in proxy mode changes cluster-wide items, and must therefore run on
/// the primary of slot 0.
pub fn goes_to_cluster(command: &Command, args: Args<'_>) -> bool {
    command.flags.contains(Flags::SHARES)
        && match command.full_name {
            "cluster|shared" => {
                args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"forget"))
            }
            _ => true,
        }
}

/// Returns true if the handler must call [`run`] instead of changing this node directly.
pub fn is_wanted(ctx: &Context<'_>) -> bool {
    ctx.client.is_proxy_client()
        && ctx.core.cluster.is_some()
        && goes_to_cluster(ctx.command, ctx.args)
}

/// Changes cluster-wide items in two phases. The first call only blocks the client until a quorum
/// has the same items as this node. The handler then runs again, and `plan` computes the new values
/// and writes the reply, which the client receives once the values have been distributed.
pub fn run(
    ctx: &mut Context<'_>,
    plan: impl FnOnce(&mut Context<'_>, &mut Reply) -> Result<ItemValues, Error>,
) -> Result<(), Error> {
    run_for_slot(ctx, SLOT, plan)
}

/// The slot whose primary changes the definitions of indexes in a database.
pub(crate) fn slot_of_db(core: &Core, db: usize) -> Slot {
    core.keyspace.slot_of_db(db).unwrap_or(SLOT)
}

/// Like [`run`], for items that only the primary of `slot` may change.
pub(crate) fn run_for_slot(
    ctx: &mut Context<'_>,
    slot: Slot,
    plan: impl FnOnce(&mut Context<'_>, &mut Reply) -> Result<ItemValues, Error>,
) -> Result<(), Error> {
    if !ctx.may_block() {
        return Err(Error::err(NOT_ALONE));
    }

    let now_ms = clock::now_ms();
    let unix_ms = ctx.unix_ms();
    let cluster = cluster_of(ctx.core)?;
    let change = cluster.shared_mut().take_change(ctx.client.id.0);
    check_writer(cluster, slot)?;
    let wait_ms =
        cluster.settings().node_timeout_ms.saturating_mul(2).saturating_add(WAIT_MARGIN_MS);

    if let Some(change) =
        change.filter(|change| change.progress(cluster, now_ms) == ChangeProgress::MayWrite)
    {
        let mut reply = Reply { protocol: ctx.client.reply.protocol, ..Reply::default() };
        let values = plan(ctx, &mut reply)?;
        let cluster = ctx.core.cluster.as_deref_mut().ok_or(Error::ClusterDisabled)?;
        let has_user = |name: &[u8]| ctx.core.acl.by_name(name).is_some();
        let min_version =
            ItemVersion { epoch: cluster.leaders().current_epoch().0, number: unix_ms };
        let version = cluster
            .shared_mut()
            .write(values, min_version, has_user, now_ms)
            .map_err(Error::err)?;
        let reply = reply.output.iter().flatten().copied().collect();
        cluster.with_shared(|shared, peers| shared.spread(change, version, reply, peers));
    }

    ctx.block_on_shard(Awaited::Shared, Deadline::At(now_ms.saturating_add(wait_ms)));
    Ok(())
}

/// Fails if [`run_for_slot`] is certain to fail. A command that also modifies keys calls this
/// first.
pub(crate) fn check_ready(ctx: &Context<'_>, slot: Slot) -> Result<(), Error> {
    let cluster = ctx.core.cluster.as_deref().ok_or(Error::ClusterDisabled)?;
    if !ctx.may_block() {
        Err(Error::err(NOT_ALONE))
    } else if !cluster.electorate().has_majority(|node| is_reachable(cluster, node)) {
        Err(refusal("the majority is missing"))
    } else {
        check_writer(cluster, slot)
    }
}

fn cluster_of(core: &mut Core) -> Result<&mut Cluster, Error> {
    core.cluster.as_deref_mut().ok_or(Error::ClusterDisabled)
}

fn refusal(reason: impl std::fmt::Display) -> Error {
    Error::err(format_args!("Nothing has changed, because {reason}"))
}

/// Fails unless this node may change the items that the primary of `slot` is responsible for.
fn check_writer(cluster: &Cluster, slot: Slot) -> Result<(), Error> {
    if cluster.shared().is_exposed() {
        Err(refusal(EXPOSED))
    } else if cluster.slots().owner(slot) != Some(cluster.myself()) {
        Err(refusal(format_args!("this node is not the primary of slot {}", slot.0)))
    } else if let Some(id) = cluster.shared().outdated_node(cluster.nodes()) {
        Err(refusal(format_args!("node {id} must be upgraded first")))
    } else {
        Ok(())
    }
}

/// Returns the progress of a blocked client's change, starting it if no other change is running.
pub(super) fn progress(core: &mut Core, id: ClientId) -> ChangeProgress {
    let Some(cluster) = core.cluster.as_deref_mut() else { return ChangeProgress::Ended };
    match cluster.shared().change() {
        Some(change) if change.client == id.0 => return change.progress(cluster, clock::now_ms()),
        Some(_) => {}
        None => cluster
            .with_shared(|shared, peers| shared.begin_change(id.0, core.rng.next_u64(), peers)),
    }
    ChangeProgress::Waits
}

/// Ends the wait of a client. Returns the encoded reply to its command.
pub(super) fn finish(core: &mut Core, id: ClientId) -> Result<Vec<u8>, Error> {
    let cluster = cluster_of(core)?;
    let change = cluster.shared_mut().take_change(id.0);
    let change = change.ok_or_else(|| refusal("another change still waits for some nodes"))?;
    change.outcome(cluster).map_err(Error::err)
}

/// Cancels the running change if its client has disconnected or a gate has rejected its command.
pub(super) fn end_abandoned_change(core: &mut Core) {
    let Some(shared) = core.cluster.as_deref_mut().map(Cluster::shared_mut) else { return };
    let Some(client) = shared.change().map(|change| change.client) else { return };
    let kept = core.clients.by_id(ClientId(client)).and_then(Client::blocked_command);
    if kept.is_none_or(|kept| kept.awaited != Awaited::Shared) {
        shared.take_change(client);
    }
}
