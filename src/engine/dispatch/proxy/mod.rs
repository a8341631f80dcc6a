//! Request handling for proxy mode, in which the standalone port makes a cluster or a failover
//! group look like a single server. The transport between nodes is in [`proxy`].
//!
//! - `scope` determines which slots a request needs. The proxy node and the upstream share it.
//! - `routing` runs a client's request locally or adds it to the client's batch.
//! - `split` builds the sub-requests for each kind of forwarded request.
//! - `publishing` recognizes the requests whose messages must stay in order.
//! - `upstream` runs or refuses a request that has arrived over a link.
//!
//! The *proxy node* holds the client's connection, and the *upstream* is the primary that has the
//! keys. A *link* is a connection between the two. A *batch* holds a client's forwarded requests,
//! each as one or more *sub-requests*.

mod publishing;
mod routing;
mod scope;
mod split;
mod upstream;

use base::io::clock;
use base::resp::{Args, Error};
use clients::Client;
use clients::client::ClientFlags;

pub(super) use self::scope::check as check_scope;
pub use self::scope::{NodeSet, Policy, single_shard_error, watch_slot};
pub use self::split::{close_after_batch, forward_info, forward_unblock, own_ip};
pub(crate) use self::split::{forward_to, gather};
pub use self::upstream::{begin_node_batch, say_goodbye};
use super::execute::{self, Request, RequestOutcome};
use super::{EventLoop, Registered, Table, standby};
use crate::core::Core;
use crate::dispatch::Command;

/// The equivalent of [`execute::process`] for proxy clients and for links from proxy nodes.
#[inline(never)]
pub fn process(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    event_loop: &mut dyn EventLoop,
    request: &Request<'_>,
) -> RequestOutcome {
    let is_link = client.is_link();
    let before = routing::FeedCounters::of(core);
    let handled = if is_link {
        upstream::intercept(core, client, request)
    } else {
        routing::intercept(core, client, table, request)
    };
    if let Some(outcome) = handled {
        return outcome;
    }

    let reply_start = upstream::output_end(client);
    let outcome = execute::process(core, client, table, Some(event_loop), request);
    if is_link {
        upstream::check_overflow(core, client, reply_start);
    } else if outcome == RequestOutcome::Done {
        routing::after_local_run(core, client, request, before);
    }
    outcome
}

/// Returns true if a request that belongs on another node is forwarded rather than redirected.
/// Commands that change index definitions have no key to redirect by, so they are forwarded from
/// the regular port too.
#[inline]
pub(super) fn is_forwarded(core: &Core, client: &Client, command: &Command) -> bool {
    client.is_proxy_client()
        || (command.policy == Policy::Definition
            && core.keyspace.is_cluster()
            && !client.is(ClientFlags::MULTI))
}

/// A request that was rejected by a gate, or that was unblocked with an error.
#[derive(Clone, Copy)]
pub(super) struct Refused<'a> {
    pub entry: &'static Registered,
    pub args: Args<'a>,
    pub error: &'a Error,
    /// Whether the request had been blocked. If so, `args` are those of the stored command.
    pub has_waited: bool,
}

/// Arranges for a refused request to be retried, if its client is not cluster-aware and the error
/// only means that this node cannot serve it right now. Returns false if the caller must reply with
/// the error.
#[cold]
pub(super) fn pass_on(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    refused: Refused,
) -> bool {
    if !is_forwarded(core, client, refused.entry.command)
        || !is_retryable_elsewhere(core, refused.error)
    {
        return false;
    }

    if client.is_link() {
        upstream::refuse(core, client, refused);
        return true;
    }
    routing::forward_refused(core, client, table, refused)
}

/// Returns true if another node, or this node at a later time, might not return `error`.
fn is_retryable_elsewhere(core: &Core, error: &Error) -> bool {
    match error.to_string().split(' ').next() {
        Some("CROSSSLOT") => false,
        // No failover makes a standby writable, so the client should turn to the other side now.
        Some("READONLY") if core.is_standby() && !core.is_replica() => false,
        // An incomplete standby slot stays so until its copy ends, on all nodes of the shard.
        Some("LOADING") if standby::is_incomplete_error(error) => false,
        Some("CLUSTERDOWN" | "LOADING" | "READONLY" | "MASTERDOWN") => true,
        // Once this primary's lease has run out, the replicas may have elected another primary.
        Some("NOREPLICAS") => {
            core.cluster.as_ref().is_some_and(|cluster| !cluster.role().has_lease(clock::now_ms()))
        }
        _ => error.is_routing(),
    }
}

/// Fails if this node and the node that selected `db` disagree about whether it is sharded, because
/// they would then map its keys to different slots.
pub fn check_sharding(core: &Core, db: usize, is_unsharded_there: bool) -> Result<(), Error> {
    let keyspace = &core.keyspace;
    if keyspace.is_cluster() && keyspace.sharding().is_unsharded(db) != is_unsharded_there {
        return Err(Error::err("DB index is out of range, or cluster-databases differs"));
    }
    Ok(())
}

/// The end of a CROSSSLOT error, which says how to get a database without that restriction.
pub(super) fn unsharded_advice(core: &Core) -> String {
    const DIRECTIVE: &str = "create the cluster with cluster-databases 0";
    let first = core.keyspace.sharded_databases();
    if first < core.keyspace.databases() {
        format!("select an unsharded database ({first} or above), or {DIRECTIVE}")
    } else {
        DIRECTIVE.to_owned()
    }
}

/// Fails if `db` is unsharded and the cluster has Redis or Valkey nodes, which could not hold it.
pub fn check_nodes_for(core: &Core, db: usize) -> Result<(), Error> {
    let is_mixed =
        || core.cluster.as_ref().is_some_and(|cluster| cluster.nodes().need_redis_rules());
    if core.keyspace.sharding().is_unsharded(db) && is_mixed() {
        return Err(Error::err("Unsharded databases need a cluster without Redis or Valkey nodes"));
    }
    Ok(())
}
