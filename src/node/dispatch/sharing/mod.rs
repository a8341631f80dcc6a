//! Commands that change the shared items (`cluster/protocol/shared/`). Such a command has no effect
//! of its own. Its handler computes what the result would be, and [`run`] makes items of that. Then
//! `apply.rs` gives them their effect, on this node as on all others. So a refusal undoes nothing.

pub mod apply;

use std::collections::BTreeMap;

use base::io::clock;
use base::resp::{Args, Error, Reply};
use base::slots::Slot;
use cluster::Cluster;
use cluster::shared::{EXPOSED, Kind, Progress, Text, Value, Version};

use super::Context;
use super::command::{Command, Flags};
use crate::acl::{DEFAULT_USER, User};
use crate::clients::client::{Awaited, Deadline};
use crate::clients::{Client, ClientId};
use crate::config;
use crate::core::Core;
use crate::forward::is_reachable;

/// The primary of this slot makes all changes, so they have one order.
pub(super) const SLOT: Slot = Slot(0);
pub(super) const NOT_ALONE: &str =
    "This command changes all nodes, so it cannot be in a transaction";
/// A command waits this long and for two node timeouts. By then, a silent node counts as failing.
const PATIENCE_MS: u64 = 2000;

/// The new value for each name that a command changes.
pub type Values = BTreeMap<Text, Value>;

/// Whether a request on the standalone port changes shared items, and so needs the primary of
/// slot 0.
pub fn goes_to_cluster(command: &Command, args: Args<'_>) -> bool {
    command.flags.contains(Flags::SHARES)
        && match command.full_name {
            "config|set" => args.iter_from(2).step_by(2).any(|it| config::sharable(it).is_some()),
            "cluster|shared" => args.get(2).is_some_and(|it| it.eq_ignore_ascii_case(b"forget")),
            _ => true,
        }
}

/// Whether the handler must call [`run`], and leave this node as it is.
pub fn is_wanted(ctx: &Context<'_>) -> bool {
    ctx.client.sees_one_server()
        && ctx.core.cluster.is_some()
        && goes_to_cluster(ctx.command, ctx.args)
}

/// Changes items. The command waits for the first phase, and its handler runs again. Only then does
/// `plan` compute the values, and write the reply that the client gets after the second phase.
pub fn run(
    ctx: &mut Context<'_>,
    plan: impl FnOnce(&mut Context<'_>, &mut Reply) -> Result<Values, Error>,
) -> Result<(), Error> {
    run_for_slot(ctx, SLOT, plan)
}

/// The slot whose primary changes the definitions of indexes in a database.
pub fn slot_of_db(core: &Core, db: usize) -> Slot {
    core.keyspace.slot_of_db(db).unwrap_or(SLOT)
}

/// Works like [`run`], for items that only the primary of `slot` changes.
pub fn run_for_slot(
    ctx: &mut Context<'_>,
    slot: Slot,
    plan: impl FnOnce(&mut Context<'_>, &mut Reply) -> Result<Values, Error>,
) -> Result<(), Error> {
    if !ctx.may_block() {
        return Err(Error::err(NOT_ALONE));
    }
    let (now_ms, unix_ms) = (clock::now_ms(), ctx.unix_ms());
    let cluster = cluster_of(ctx.core)?;
    let change = cluster.shared_mut().take_change(ctx.client.id.0);
    check_writer(cluster, slot)?;
    let wait_ms = cluster.settings().node_timeout_ms.saturating_mul(2).saturating_add(PATIENCE_MS);
    if let Some(change) = change.filter(|it| it.progress(cluster, now_ms) == Progress::MayWrite) {
        let mut reply = Reply { protocol: ctx.client.reply.protocol, ..Reply::default() };
        let values = plan(ctx, &mut reply)?;
        let cluster = cluster_of(ctx.core)?;
        let least = Version { epoch: cluster.leaders().current_epoch().0, number: unix_ms };
        let version = cluster.shared_mut().write(values, least, now_ms).map_err(Error::err)?;
        let reply = reply.output.iter().flatten().copied().collect();
        cluster.spread_shared_change(change, version, reply);
    }
    ctx.block_on_shard(Awaited::Shared, Deadline::At(now_ms.saturating_add(wait_ms)));
    Ok(())
}

/// Fails if [`run_for_slot`] is bound to fail. For a command that also changes keys.
pub fn check_ready(ctx: &Context<'_>, slot: Slot) -> Result<(), Error> {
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

fn check_writer(cluster: &Cluster, slot: Slot) -> Result<(), Error> {
    if cluster.shared().is_exposed() {
        Err(refusal(EXPOSED))
    } else if cluster.slots().owner(slot) != Some(cluster.myself()) {
        Err(refusal(format_args!("this node is not the primary of slot {}", slot.0)))
    } else if let Some(id) = cluster.shared().outdated_node(cluster.nodes()) {
        Err(refusal(format_args!("node {id} runs a release without shared items")))
    } else {
        Ok(())
    }
}

/// How far the command of a waiting client is. Begins its first phase if no other change runs.
pub(super) fn progress(core: &mut Core, id: ClientId) -> Progress {
    let Some(cluster) = core.cluster.as_deref_mut() else { return Progress::Ended };
    match cluster.shared().change() {
        Some(change) if change.client == id.0 => return change.progress(cluster, clock::now_ms()),
        Some(_) => {}
        None => cluster.begin_shared_change(id.0, core.rng.next_u64()),
    }
    Progress::Waits
}

/// Ends the wait of a client. Returns the encoded reply to its command.
pub(super) fn finish(core: &mut Core, id: ClientId) -> Result<Vec<u8>, Error> {
    let cluster = cluster_of(core)?;
    let change = cluster.shared_mut().take_change(id.0);
    let change = change.ok_or_else(|| refusal("another change still waits for some nodes"))?;
    change.outcome(cluster).map_err(Error::err)
}

/// Ends the running change if its client has gone, or if a gate has stopped its command.
pub(super) fn end_abandoned_change(core: &mut Core) {
    let Some(shared) = core.cluster.as_deref_mut().map(Cluster::shared_mut) else { return };
    let Some(client) = shared.change().map(|change| change.client) else { return };
    let kept = core.clients.by_id(ClientId(client)).and_then(Client::kept_command);
    if kept.is_none_or(|kept| kept.awaited != Awaited::Shared) {
        shared.take_change(client);
    }
}

/// The name and the value for a user, or with `None` for its deletion. Refuses what would lock the
/// nodes out of each other, and what an open bus must not carry.
pub fn of_user(core: &Core, name: &[u8], user: Option<&User>) -> Result<(Text, Value), Error> {
    let config = &core.config;
    if config.has_open_bus() && user.is_some_and(User::is_guarded) {
        return Err(refusal(EXPOSED));
    }
    let password = config.masterauth.as_deref();
    if name == password.and(config.masteruser.as_deref()).unwrap_or(DEFAULT_USER) {
        // AUTH without a name fails if the default user needs no password.
        let needs_password = password.is_some() && config.masteruser.is_none();
        let logs_in = |user: &&User| {
            user.logs_in_with(password) && !(needs_password && user.lacks_password())
        };
        let Some(user) = user.filter(logs_in) else {
            return Err(refusal("the nodes could not log in with masteruser and masterauth"));
        };
        let keeps_rights = core.acl.by_name(name).is_none_or(|(_, old)| user.has_rights_of(old));
        if !keeps_rights && !user.has_all_rights() {
            return Err(refusal("the nodes log in as this user (masteruser), and need its rights"));
        }
    }
    let value = user.map_or(Value::Deleted, |user| Value::Set(Text(user.rules().to_vec())));
    Ok((Kind::User.name(name), value))
}
