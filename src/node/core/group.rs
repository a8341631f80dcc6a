//! Connects a failover group with its clients: closes them when this node stops being the primary,
//! and sends the events of `sentinel-port`.
//!
//! Some libraries ask a Sentinel only when their connection closes, and do not check the role. They
//! return to a former primary until the Sentinels name its successor. So a replica closes such
//! clients once more when the group agrees, as Sentinel does after `+switch-master`.

use base::io::clock;
use cluster::sentinel::{Asker, Contact, Events, View};
use cluster::{Cluster, Viewer};

use super::Task;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::{Client, Clients, Env};

/// What the clients of the data ports can expect from this node, in rising order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Office {
    #[default]
    Replica,
    /// A replica that a client may take for the primary, because the group does not agree on one.
    InDoubt,
    /// A primary that refuses commands: it may have been replaced, or it has not joined yet.
    Suspended,
    Serving,
}

/// The state of the group at the end of the last turn.
#[derive(Debug, Default)]
pub struct Group {
    office: Office,
    /// The last time in [`Office::Replica`]. Older clients have come for a replica.
    agreed_ms: u64,
    contact: Contact,
    events: Events,
}

/// Returns what decides the addresses in redirects and in descriptions of the cluster.
pub fn viewer(client: &Client) -> Viewer {
    Viewer { tls: client.is(ClientFlags::TLS), ipv6: client.peer.starts_with('[') }
}

pub fn asker(client: &Client) -> Asker<'_> {
    let host = client.local.rsplit_once(':').map_or("", |(host, _)| host);
    Asker { viewer: viewer(client), local_ip: host.trim_matches(['[', ']']) }
}

impl Group {
    /// Describes the group as a Sentinel would. `is_busy` is whether a script is busy.
    pub(super) fn view<'a>(&self, group: &'a Cluster, is_busy: bool) -> Option<View<'a>> {
        let contact = if is_busy { Contact::Busy } else { self.contact };
        View::new(group, contact, clock::now_ms())
    }

    /// Closes clients if they can expect less from this node than in the last turn. Returns whether
    /// these were the clients of its time as the primary.
    pub(super) fn follow_office(
        &mut self,
        group: Option<&Cluster>,
        is_busy: bool,
        now_ms: u64,
        clients: &mut Clients,
        tasks: &mut Vec<Task>,
    ) -> bool {
        let is_agreed = |cluster| self.view(cluster, is_busy).is_some_and(|view| view.is_agreed());
        let office = match group {
            Some(cluster) if cluster.group().is_in_office() => Office::Serving,
            Some(cluster) if cluster.me().is_primary() => Office::Suspended,
            Some(cluster) if is_agreed(cluster) => Office::Replica,
            _ => Office::InDoubt,
        };

        let before = std::mem::replace(&mut self.office, office);
        if office < before {
            let since_ms = if before == Office::InDoubt { self.agreed_ms } else { 0 };
            dismiss_clients(clients, tasks, since_ms);
        }
        if office == Office::Replica {
            self.agreed_ms = now_ms;
        }
        office < before && before >= Office::Suspended
    }

    /// Publishes the changes of the group to the clients of `sentinel-port`.
    pub(super) fn send_events(&mut self, cluster: &Cluster, clients: &mut Clients, env: &Env<'_>) {
        let Some(view) = View::new(cluster, self.contact, clock::now_ms()) else { return };
        self.contact = if view.is_informed { Contact::Kept } else { Contact::Lost };

        for event in self.events.poll(&view) {
            let message = |client: &Client| event.message(&view, asker(client));
            clients.publish_to_sentinel_port(env, event.channel.as_bytes(), message);
        }
    }
}

/// Closes the clients that have connected after `since_ms`, so that they ask a Sentinel again.
#[cold]
fn dismiss_clients(clients: &mut Clients, tasks: &mut Vec<Task>, since_ms: u64) {
    use ClientFlags as Flags;
    let stays = |client: &Client| {
        client.is(Flags::SENTINEL | Flags::REPLICA | Flags::PRIMARY | Flags::MONITOR)
            || client.sees_one_server()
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
        client.flags |= Flags::CLOSE_AFTER_REPLY;
        match client.reply.output.pending() {
            0 => tasks.push(Task::Close(client.id)),
            _ => clients.list_for_writing(token),
        }
    }
}
