//! Connects a failover group with its clients: closes them when this node stops being the primary,
//! and sends the events of `sentinel-port`.
//!
//! Some libraries ask a Sentinel only when their connection closes, and do not check the role. They
//! return to a former primary until the Sentinels name its successor. So a replica closes such
//! clients once more when the group agrees, as Sentinel does after `+switch-master`.

use base::io::clock;
use cluster::sentinel::{Asker, Contact, Events, View};
use cluster::{Cluster, Viewer};

use super::{Core, Task};
use crate::clients::Client;
use crate::clients::client::{Blocked, ClientFlags};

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

impl Core {
    /// The cluster, if it is a failover group.
    #[inline]
    pub fn group(&self) -> Option<&Cluster> {
        self.cluster.as_deref().filter(|cluster| cluster.settings.is_group())
    }

    pub fn group_view(&self) -> Option<View<'_>> {
        let contact =
            if self.scripts.busy().is_some() { Contact::Busy } else { self.group.contact };
        View::new(self.group()?, contact, clock::now_ms())
    }

    /// Call this after the cluster's actions, and before [`Task`]s run. Returns whether this node
    /// has just dismissed the clients of its time as the primary.
    #[inline]
    pub fn follow_group(&mut self) -> bool {
        self.config.failover_group.is_some() && {
            self.send_sentinel_events();
            self.follow_office()
        }
    }

    fn follow_office(&mut self) -> bool {
        let office = match self.group() {
            Some(cluster) if cluster.group().is_in_office() => Office::Serving,
            Some(cluster) if cluster.me().is_primary() => Office::Suspended,
            _ if self.group_view().is_some_and(|view| view.is_agreed()) => Office::Replica,
            _ => Office::InDoubt,
        };
        let before = std::mem::replace(&mut self.group.office, office);
        if office < before {
            self.dismiss_clients(if before == Office::InDoubt { self.group.agreed_ms } else { 0 });
        }
        if office == Office::Replica {
            self.group.agreed_ms = self.now.ms();
        }
        office < before && before >= Office::Suspended
    }

    /// Closes the clients that have connected after `since_ms`, so that they ask a Sentinel again.
    #[cold]
    fn dismiss_clients(&mut self, since_ms: u64) {
        use ClientFlags as Flags;
        let stays = |client: &Client| {
            client.is(Flags::SENTINEL | Flags::REPLICA | Flags::PRIMARY | Flags::MONITOR)
                || client.sees_one_server()
                || client.created_ms <= since_ms
                || matches!(client.blocked, Some(Blocked::Shutdown))
                || client.awaits_view()
        };
        let clients = self.clients.in_order(None).filter(|client| !stays(client));
        let tokens: Vec<usize> = clients.map(|client| client.token).collect();
        if !tokens.is_empty() {
            log::info!(
                "This node does not serve as the primary. Closing clients: {}",
                tokens.len()
            );
        }
        for token in tokens {
            let Some(client) = self.clients.get_mut(token) else { continue };
            // Clients still get the replies to the commands that have run.
            client.flags |= Flags::CLOSE_AFTER_REPLY;
            match client.reply.output.pending() {
                0 => self.tasks.push(Task::Close(client.id)),
                _ => self.clients.list_for_writing(token),
            }
        }
    }

    fn send_sentinel_events(&mut self) {
        if self.ports.sentinel == [0; 2] {
            return;
        }
        let cluster = self.cluster.as_deref();
        let Some(view) = cluster.and_then(|it| View::new(it, self.group.contact, clock::now_ms()))
        else {
            return;
        };
        self.group.contact = if view.is_informed { Contact::Kept } else { Contact::Lost };
        for event in self.group.events.poll(&view) {
            let env = super::clients::clients_env!(self);
            let message = |client: &Client| event.message(&view, asker(client));
            self.clients.publish_to_sentinel_port(env, event.channel.as_bytes(), message);
        }
        self.schedule_closes();
    }
}
