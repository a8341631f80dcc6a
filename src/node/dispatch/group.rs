//! The gate of a failover group. It replaces the gate for slots, and refuses requests only with
//! errors that the clients of a standalone server know.

use base::resp::{Args, Error};
use cluster::Cluster;

use super::command::Flags;
use super::gates::{READ_ONLY_REPLICA, flags_of};
use super::registry::Registered;
use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::core::{Actor, Core};
use crate::durability::{NOT_SERVING_READS, NOT_SERVING_WRITES};

/// Refuses writes unless this node is the primary and reaches the majority. A primary without the
/// majority also refuses reads. The gate for replication checks the lease afterwards.
///
/// A refused client is closed after the reply, because some libraries ask a Sentinel only then.
#[inline(never)]
pub(super) fn check(
    core: &Core,
    cluster: &Cluster,
    client: &mut Client,
    actor: Actor,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    if cluster.group().is_in_office() || client.is_obeyed() {
        return Ok(());
    }
    let checked = check_role(core, cluster, client, actor, flags_of(core, client, entry, args));
    // A transaction ends first. Otherwise a library could send its rest again, without MULTI.
    let is_refused = if client.is(ClientFlags::MULTI) && actor == Actor::Client {
        entry.command.flags.contains(Flags::RUNS_QUEUE)
            && (checked.is_err() || client.is(ClientFlags::DIRTY_EXEC))
    } else {
        checked.is_err()
    };
    if is_refused && !client.is(ClientFlags::FOLLOWS_REDIRECT) {
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    }
    checked
}

/// Checks a request to a node that is not the serving primary.
fn check_role(
    core: &Core,
    cluster: &Cluster,
    client: &Client,
    actor: Actor,
    flags: Flags,
) -> Result<(), Error> {
    if cluster.me().is_replica() {
        // `replica-read-only no` does not apply, because the replica may become the primary.
        if !flags.contains(Flags::WRITE) {
            return Ok(());
        }
        return match core.redirect_to_primary(client) {
            Some(redirect) if actor == Actor::Client => Err(redirect),
            _ => Err(Error::Custom(READ_ONLY_REPLICA.into())),
        };
    }
    let reads = flags.intersects(Flags::READONLY | Flags::READS_OTHER_KEYS | Flags::RUNS_SCRIPT);
    let publishes = flags.contains(Flags::MAY_REPLICATE) && !flags.contains(Flags::READONLY);
    let has_old_data = cluster.settings().allow_reads_when_down && cluster.has_slots();
    match () {
        // The gate for loading has the better error.
        () if core.is_loading() && !flags.contains(Flags::LOADING) => Ok(()),
        () if flags.contains(Flags::WRITE) || publishes => {
            Err(Error::Custom(NOT_SERVING_WRITES.into()))
        }
        () if reads && !has_old_data => Err(Error::Custom(NOT_SERVING_READS.into())),
        () => Ok(()),
    }
}
