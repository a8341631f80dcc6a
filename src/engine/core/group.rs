//! Connects a failover group with its clients: disconnects them when this node stops being the
//! primary, and publishes the events on `sentinel-port`. A *failover group* is a primary and its
//! replicas that elect a new primary themselves, and also answer as Sentinels.
//!
//! Some client libraries ask Sentinel only when their connection closes, and never check the role.
//! They keep reconnecting to the former primary until the Sentinels name its successor. A replica
//! therefore disconnects such clients a second time once the group agrees on the new primary, as
//! Sentinel does after `+switch-master`.

use base::io::clock;
use clients::client::{Blocked, ClientFlags};
use clients::{Client, Clients, ClientsEnv};
use cluster::sentinel::{GroupContact, SentinelCaller, SentinelEvents, SentinelView};
use cluster::{ClientTransport, Cluster};

use super::Task;

/// The level of service that clients of the data ports can expect, from lowest to highest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ServiceLevel {
    /// A replica in a group that agrees on its primary.
    #[default]
    Replica,
    /// A replica that a client may mistake for the primary, because the group has not agreed on
    /// one.
    InDoubt,
    /// A primary that refuses commands: it may have been replaced, or it has not joined yet.
    Suspended,
    /// A primary that can reach a quorum.
    Serving,
}

/// The state of the failover group at the end of the last event-loop iteration.
#[derive(Debug, Default)]
pub struct Group {
    level: ServiceLevel,
    /// When the level was last [`ServiceLevel::Replica`]. Clients that connected before then knew
    /// that they were connecting to a replica.
    agreed_ms: u64,
    contact: GroupContact,
    /// Derives Sentinel events, such as `+switch-master`, from changes in the group.
    events: SentinelEvents,
}

/// Returns the properties of a connection that determine which addresses it is shown in
/// redirections and cluster descriptions.
pub fn client_transport(client: &Client) -> ClientTransport {
    ClientTransport { tls: client.is(ClientFlags::TLS), ipv6: client.peer.starts_with('[') }
}

/// Like [`client_transport`], together with the local IP address that the client connected to.
pub fn sentinel_caller(client: &Client) -> SentinelCaller<'_> {
    let host = client.local.rsplit_once(':').map_or("", |(host, _)| host);
    SentinelCaller { viewer: client_transport(client), local_ip: host.trim_matches(['[', ']']) }
}

impl Group {
    /// Describes the group as a Sentinel would. `is_busy` is whether a script is busy.
    pub(super) fn view<'a>(&self, group: &'a Cluster, is_busy: bool) -> Option<SentinelView<'a>> {
        let contact = if is_busy { GroupContact::Busy } else { self.contact };
        SentinelView::new(group, contact, clock::now_ms())
    }

    /// Disconnects clients if the service level has dropped since the last call. Returns true if
    /// this node had been serving them as the primary.
    pub(super) fn follow_service_level(
        &mut self,
        group: Option<&Cluster>,
        is_busy: bool,
        now_ms: u64,
        clients: &mut Clients,
        tasks: &mut Vec<Task>,
    ) -> bool {
        let is_agreed = |cluster| self.view(cluster, is_busy).is_some_and(|view| view.is_agreed());
        let level = match group {
            Some(cluster) if cluster.group().is_in_office() => ServiceLevel::Serving,
            Some(cluster) if cluster.me().is_primary() => ServiceLevel::Suspended,
            Some(cluster) if is_agreed(cluster) => ServiceLevel::Replica,
            _ => ServiceLevel::InDoubt,
        };

        let before = std::mem::replace(&mut self.level, level);
        if level < before {
            let since_ms = if before == ServiceLevel::InDoubt { self.agreed_ms } else { 0 };
            dismiss_clients(clients, tasks, since_ms);
        }
        if level == ServiceLevel::Replica {
            self.agreed_ms = now_ms;
        }
        level < before && before >= ServiceLevel::Suspended
    }

    /// Publishes the changes of the group to the clients of `sentinel-port`.
    pub(super) fn send_events(
        &mut self,
        cluster: &Cluster,
        clients: &mut Clients,
        env: &ClientsEnv<'_>,
    ) {
        let Some(view) = SentinelView::new(cluster, self.contact, clock::now_ms()) else { return };
        self.contact = if view.is_informed { GroupContact::Kept } else { GroupContact::Lost };

        for event in self.events.poll(&view) {
            let message = |client: &Client| event.message(&view, sentinel_caller(client));
            clients.publish_to_sentinel_port(env, event.channel.as_bytes(), message);
        }
    }
}

/// Closes the clients that have connected after `since_ms`, so that they ask a Sentinel again.
#[cold]
fn dismiss_clients(clients: &mut Clients, tasks: &mut Vec<Task>, since_ms: u64) {
    let stays = |client: &Client| {
        client.is_sentinel()
            || client.is_primary()
            || client.only_listens()
            || client.is_proxy_client()
            || client.created_ms <= since_ms
            || matches!(client.blocked, Some(Blocked::Shutdown))
            || client.awaits_view()
    };
    let dismissed = clients.in_order(None).filter(|client| !stays(client));
    let tokens: Vec<usize> = dismissed.map(|client| client.token).collect();
    if !tokens.is_empty() {
        log::info!("This node does not serve as the primary. Closing clients: {}", tokens.len());
    }

    for token in tokens {
        let Some(client) = clients.get_mut(token) else { continue };
        // Clients still get the replies to the commands that have run.
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        if client.reply.output.pending() == 0 {
            tasks.push(Task::Close(client.id));
        } else {
            clients.list_for_writing(token);
        }
    }
}
