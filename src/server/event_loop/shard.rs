//! What an event loop does as one of the shards of a process (`node::shards`): it takes connections
//! from its inbox, shares its memory usage, and reports to the shard that serves HTTP. Its part in
//! the common shutdown is in `shutdown.rs`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use base::io::net::{AcceptedConnection, Address, Established, Listener};
use base::resp::Protocol;
use base::slots::Slot;
use cluster::{NodeAddress, NodeId};
use node::acl::Credential;
use node::aof::AofStatus;
use node::clients::ClientId;
use node::clients::client::ClientFlags;
use node::config::Config;
use node::core::{Core, Lifecycle};
use node::dispatch::proxy::begin_shard_link;
use node::proxy::wire::is_address;
use node::shards::{Arrival, LocalShard, slots_of};

use super::{EventLoop, Node, listeners};
use crate::http::{health, metrics};

/// The state of the event loop that only a shard needs.
#[derive(Default)]
pub(super) struct ShardState {
    /// The number of the shutdown round that this shard has last acted on.
    pub shutdown_round: u64,
    /// The clients that have chosen a shard, each with its index.
    pub leaving: Vec<(ClientId, usize)>,
}

impl Node {
    /// Completes a shard with the `addresses` of all shards, and with their common listeners.
    pub(crate) fn join_shards(&mut self, addresses: &[(NodeId, NodeAddress)], shared: &[Listener]) {
        let _counted = self.event_loop.memory.register_thread();
        let core = &mut *self.core;
        listeners::publish(shared, core);
        core.ports.standalone = [core.ports.client, core.ports.tls];
        core.clients.use_cluster_wide_ids(&mut core.rng);
        core.proxy.note_own_ip("127.0.0.1");
        core.configure_cluster();

        if let Some((shard, cluster)) = core.config.shard().zip(core.cluster.as_mut()) {
            shard.attach(self.event_loop.registry.clone(), self.event_loop.waker.clone());
            cluster.locate_local_nodes(addresses);
        }
    }

    /// Closes the files of a node that the caller runs with [`Node::turn`]. It keeps its keys.
    pub(crate) fn stop_without_saving(&mut self) -> io::Result<()> {
        let _prefix = self.enter_log();
        self.core.lifecycle = Lifecycle::Exiting(0);
        self.turn(Duration::ZERO)
    }
}

/// Whether a shard has loaded its data and serves all of its slots.
pub(crate) fn serves_own_slots(core: &Core) -> bool {
    let Some((shard, cluster)) = core.config.shard().zip(core.cluster.as_ref()) else {
        return false;
    };
    let mut slots = slots_of(shard.index, shard.set.len());
    !core.is_loading() && slots.all(|slot| cluster.routing().serves(Slot(slot)))
}

/// Runs in each iteration, before any request.
#[inline]
pub(super) fn begin_turn(event_loop: &mut EventLoop, core: &mut Core) {
    let Some(shard) = core.config.shard() else { return };
    let notified = if shard.take_notification() { Some(shard.clone()) } else { None };

    let has_limit = core.memory.limits().evict_bytes > 0;
    if has_limit {
        core.share_memory_usage();
    }

    let Some(shard) = notified else { return };
    if has_limit && core.has_consistent_data() && shard.set.is_ready() {
        // Another shard may be waiting for this one to make room.
        core.evict(None);
    }
    take_arrivals(event_loop, core, &shard);
    report_metrics(core, &shard);
    event_loop.follow_shutdown_round(core, shard.set.shutdown_round());
}

/// Runs in each iteration, after the replies have been sent.
#[inline]
pub(super) fn end_turn(event_loop: &mut EventLoop, core: &mut Core) {
    let Some(shard) = core.config.shard() else { return };
    shard.set_handshakes(event_loop.handshakes.len());
    if core.aof.status() == AofStatus::On {
        shard.set_has_aof();
    }
    if !shard.set.is_ready() && serves_own_slots(core) {
        report_health(core);
        shard.set_serving();
    }

    if core.memory.limits().evict_bytes > 0 {
        core.share_memory_usage();
    }
    while let Some((id, index)) = event_loop.shard.leaving.pop() {
        move_client(event_loop, core, id, index);
    }
}

/// Tells the shard that serves HTTP that this one is alive, and whether it is ready.
pub(super) fn report_health(core: &Core) {
    let Some(shard) = core.config.shard() else { return };
    let checks = health::checks(core);
    let failed_checks = checks.filter_map(|(name, result)| Some((name, result.err()?))).collect();

    let mut report = shard.set.report(shard.index);
    report.alive_ms = core.now.ms();
    report.failed_checks = failed_checks;
}

fn report_metrics(core: &Core, shard: &LocalShard) {
    if !shard.set.report(shard.index).is_requested {
        return;
    }
    let mut text = metrics::text(core, false, &|_| true);
    text.shrink_to_fit();

    let mut report = shard.set.report(shard.index);
    report.metrics = text;
    report.is_requested = false;
}

fn take_arrivals(event_loop: &mut EventLoop, core: &mut Core, shard: &LocalShard) {
    for _ in 0..core.config.max_new_connections_per_cycle {
        match shard.next_arrival() {
            None => return,
            Some(Arrival::Client(new)) => {
                let new = set_up(new, &core.config);
                event_loop.on_accepted(core, new);
                shard.set_handshakes(event_loop.handshakes.len());
                shard.on_client_arrived();
            }
            Some(Arrival::Link(connection)) => add_link(event_loop, core, connection),
            Some(Arrival::Moved { connection, user, protocol }) => {
                add_moved_client(event_loop, core, connection, &user, protocol);
            }
        }
    }
    shard.notify();
}

/// Does the part of accepting a connection that depends on the configuration.
fn set_up(mut new: AcceptedConnection, config: &Config) -> io::Result<AcceptedConnection> {
    if let Address::Unix(_) = new.local {
        new.local = unix_address(config);
        new.peer = new.local.clone();
    } else if config.tcp_keepalive > 0 {
        new.stream.set_keepalive(config.tcp_keepalive.into())?;
    }
    Ok(new)
}

/// The address of the clients on `unixsocket`, in a form that forwarded requests can carry.
fn unix_address(config: &Config) -> Address {
    let path = config.common_path(config.unixsocket.as_deref().unwrap_or_default());
    let address = Address::Unix(path);
    if is_address(&address.to_string()) { address } else { Address::Unix(PathBuf::from("unix")) }
}

fn add_link(event_loop: &mut EventLoop, core: &mut Core, connection: Established) {
    if let Some(token) = event_loop.connections.add(core, &event_loop.registry, connection)
        && let Some(mut link) = core.clients.take(token)
    {
        begin_shard_link(core, &mut link);
        core.clients.put_back(link);
        core.clients.list_for_writing(token);
    }
}

fn add_moved_client(
    event_loop: &mut EventLoop,
    core: &mut Core,
    connection: Established,
    user: &[u8],
    protocol: Protocol,
) {
    if let Some(user) = core.acl.enabled(user)
        && let Some(token) = event_loop.add_client(core, connection)
        && let Some(client) = core.clients.get_mut(token)
    {
        // Like a certificate, the other shard's word holds for as long as the user is enabled.
        client.log_in(&core.acl, user, Credential::Certificate);
        client.reply.protocol = protocol;
        client.flags |= ClientFlags::CHOSE_SHARD;
    }
}

/// Hands a client's connection to shard `index`. A client that has sent more requests without
/// waiting for the reply to REPLCONF SHARD is closed, because they have gone to the wrong shard.
fn move_client(event_loop: &mut EventLoop, core: &mut Core, id: ClientId, index: usize) {
    let Some(client) = core.clients.by_id(id) else { return };
    let token = client.token;
    let user = client.user_name(&core.acl).to_vec();
    let protocol = client.reply.protocol;
    let is_idle = client.last_command.is_some_and(|id| core.command_name(id) == "replconf")
        && client.is(ClientFlags::AUTHENTICATED)
        && client.accepts_requests()
        && client.reply.output.pending() == 0
        && event_loop.connections[token].query.is_empty();

    let connection = if is_idle { event_loop.connections.remove(token) } else { None };
    event_loop.close(core, token);
    let Some(mut connection) = connection else { return };
    core.clients.preauth_mut().release(&mut connection.preauth);

    let mut socket = connection.socket;
    let (peer, local) = match (socket.stream().peer_addr(), socket.stream().local_addr()) {
        (Ok(peer), Ok(local)) => (Address::Tcp(peer), Address::Tcp(local)),
        _ if socket.tcp().is_some() => return,
        _ => (unix_address(&core.config), unix_address(&core.config)),
    };
    if let Some(shard) = core.config.shard()
        && socket.deregister().is_ok()
    {
        let connection = Established { socket, peer, local };
        shard.set.deliver(index, Arrival::Moved { connection, user, protocol });
    }
}
