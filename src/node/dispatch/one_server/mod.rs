//! The requests of the standalone port, on which a cluster or a group looks like one server.
//! `forward/` carries them between the nodes.
//!
//! - `scope`: which slots a request needs. The entry and the owner use the same answer.
//! - `entry`: runs a request of a client, or adds it to the client's round.
//! - `parts`: the parts of each kind of forwarded request.
//! - `owner`: runs a request that has come over a link, or refuses it.

mod entry;
mod owner;
mod parts;
mod scope;

use base::io::clock;
use base::resp::{Args, Error};

pub use self::owner::{begin_section, say_goodbye};
pub use self::parts::{forward_info, forward_to, forward_unblock, gather};
pub(super) use self::scope::check as check_scope;
pub use self::scope::{Policy, sees_one_shard, watch_slot};
use super::execute::{self, Outcome, Request};
use super::{EventLoop, Registered, Table};
use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::core::Core;
use crate::dispatch::Command;

/// Works like [`execute::process`], for a client of the standalone port or for a link.
#[inline(never)]
pub fn process(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    event_loop: &mut dyn EventLoop,
    request: &Request<'_>,
) -> Outcome {
    let is_link = client.is(ClientFlags::FORWARDED);
    let handled = match is_link {
        true => owner::intercept(core, client, request),
        false => entry::intercept(core, client, table, request),
    };
    if let Some(outcome) = handled {
        return outcome;
    }
    let reply_start = owner::output_end(client);
    let outcome = execute::process(core, client, table, Some(event_loop), request);
    match is_link {
        true => owner::check_overflow(core, client, reply_start),
        false if outcome == Outcome::Done => entry::after_local_run(core, client, request),
        false => {}
    }
    outcome
}

/// Whether a request for another node is forwarded, and not redirected. A change of definitions has
/// no key, so it is forwarded from the ordinary port, too.
#[inline]
pub(super) fn is_forwarded(core: &Core, client: &Client, command: &Command) -> bool {
    client.sees_one_server()
        || command.policy == Policy::Definition
            && core.keyspace.is_cluster()
            && !client.is(ClientFlags::MULTI)
}

/// A request that a gate has refused, or whose wait has ended with an error.
#[derive(Clone, Copy)]
pub(super) struct Refused<'a> {
    pub entry: &'static Registered,
    pub args: Args<'a>,
    pub error: &'a Error,
    /// Whether the request has waited. `args` are then those of the kept command.
    pub has_waited: bool,
}

/// Lets a request try again, if its client knows no cluster and the error only says that this node
/// does not serve it now. Returns false if the caller must reply with the error.
#[cold]
pub(super) fn pass_on(core: &mut Core, client: &mut Client, table: &Table, it: Refused) -> bool {
    if !is_forwarded(core, client, it.entry.command) || !is_about_this_node(core, it.error) {
        return false;
    }
    if client.is(ClientFlags::FORWARDED) {
        owner::refuse(core, client, it);
        return true;
    }
    entry::forward_refused(core, client, table, it)
}

fn is_about_this_node(core: &Core, error: &Error) -> bool {
    match error.to_string().split(' ').next() {
        Some("CROSSSLOT") => false,
        Some("CLUSTERDOWN" | "LOADING" | "READONLY" | "MASTERDOWN") => true,
        // Without a lease, the replicas may have elected another primary.
        Some("NOREPLICAS") => {
            core.cluster.as_ref().is_some_and(|it| !it.role().has_lease(clock::now_ms()))
        }
        _ => error.is_routing(),
    }
}

/// Refuses a database whose keys have other slots here than on the node that has selected it.
pub fn check_sharding(core: &Core, db: usize, is_unsharded_there: bool) -> Result<(), Error> {
    let keyspace = &core.keyspace;
    match keyspace.is_cluster() && keyspace.sharding().is_unsharded(db) != is_unsharded_there {
        true => Err(Error::err("DB index is out of range, or cluster-databases differs")),
        false => Ok(()),
    }
}

/// Refuses an unsharded database if a node of the cluster could not hold it.
pub fn check_nodes_for(core: &Core, db: usize) -> Result<(), Error> {
    let is_mixed = || core.cluster.as_ref().is_some_and(|it| it.nodes().need_redis_rules());
    match core.keyspace.sharding().is_unsharded(db) && is_mixed() {
        true => Err(Error::err("Unsharded databases need a cluster without Redis or Valkey nodes")),
        false => Ok(()),
    }
}
