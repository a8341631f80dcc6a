//! The gate (a check that precedes a command) of a *failover group*: a primary and its replicas
//! that elect a new primary themselves, but look like standalone servers with Sentinel to their
//! clients. It replaces the gate for slots, and refuses requests only with errors that the clients
//! of a standalone server know.

use base::resp::{Args, Error};
use clients::Client;
use clients::client::ClientFlags;
use cluster::Cluster;
use persistence::durability::{NOT_SERVING_READS, NOT_SERVING_WRITES};

use super::command::Flags;
use super::gates::{READ_ONLY_REPLICA, flags_of};
use super::registry::Registered;
use crate::core::{Actor, Core};

/// Refuses writes unless this node is the primary and can reach a quorum. A primary without a
/// quorum also refuses reads. Its *lease*, the time during which no other primary can be elected,
/// is checked later by the replication gate.
///
/// A refused client is disconnected after the reply, because some libraries only ask Sentinel for
/// the new primary when they lose the connection.
#[inline(never)]
pub(super) fn check(
    core: &Core,
    cluster: &Cluster,
    client: &mut Client,
    actor: Actor,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    if cluster.group().is_in_office() || client.must_obey() {
        return Ok(());
    }

    let checked = check_role(core, cluster, client, actor, flags_of(core, client, entry, args));
    // In a transaction, disconnect only after EXEC. Otherwise a library could reconnect and resend
    // the remaining commands without MULTI.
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
    let may_read_stale = cluster.settings().allow_reads_when_down && cluster.has_slots();

    if core.is_loading() && !flags.contains(Flags::LOADING) {
        // Leave this to the loading gate, whose error is more helpful.
        Ok(())
    } else if flags.contains(Flags::WRITE) || publishes {
        Err(Error::Custom(NOT_SERVING_WRITES.into()))
    } else if reads && !may_read_stale {
        Err(Error::Custom(NOT_SERVING_READS.into()))
    } else {
        Ok(())
    }
}
