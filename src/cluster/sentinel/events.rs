//! The events of `sentinel-port`. They are the differences between the group and what the
//! subscribers were told last.

use super::{Asker, Kind, View};
use crate::protocol::{Node, NodeFlags, NodeId};

/// A message for the channel `channel`.
#[derive(Debug)]
pub struct Event {
    pub channel: &'static str,
    subject: Subject,
}

#[derive(Debug)]
enum Subject {
    Instance(Kind, Box<Node>),
    /// The former primary.
    Switch(Box<Node>),
    Epoch,
}

impl Event {
    fn about(channel: &'static str, kind: Kind, node: &Node) -> Event {
        Event { channel, subject: Subject::Instance(kind, Box::new(node.clone())) }
    }

    /// The text for one subscriber (Redis: sentinelEvent).
    pub fn message(&self, view: &View<'_>, asker: Asker<'_>) -> String {
        let address = |kind, node| {
            let (host, port) = view.address(kind, node, asker);
            format!("{host} {port}")
        };
        let (name, primary) = (view.name, address(Kind::Primary, view.primary()));
        match &self.subject {
            Subject::Epoch => view.primary().config_epoch.to_string(),
            Subject::Switch(old) => format!("{name} {} {primary}", address(Kind::Primary, old)),
            Subject::Instance(kind, node) => {
                let (word, own) = (kind.word(), view.name_of(*kind, node, asker));
                let rest = match (kind, self.channel) {
                    (Kind::Primary, "+odown") => format!(" #quorum {0}/{0}", view.quorum()),
                    (Kind::Primary, _) => String::new(),
                    (Kind::Replica | Kind::Sentinel, _) => format!(" @ {name} {primary}"),
                };
                format!("{word} {own} {}{rest}", address(*kind, node))
            }
        }
    }
}

/// What the subscribers know about one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Told {
    id: NodeId,
    /// Whether the node is the primary, a replica and a Sentinel.
    kinds: [bool; 3],
    is_down: bool,
    has_failed: bool,
}

const KINDS: [Kind; 3] = [Kind::Primary, Kind::Replica, Kind::Sentinel];

/// What the subscribers were told last.
#[derive(Debug, Default)]
pub struct Events {
    primary: Option<Node>,
    nodes: Vec<Told>,
}

impl Events {
    /// Returns the events since the last call.
    pub fn poll(&mut self, view: &View<'_>) -> Vec<Event> {
        let (mut events, new) = (Vec::new(), view.primary());
        let old = self.primary.get_or_insert_with(|| new.clone());
        let is_same = (old.id, &old.address, &old.hostname, &old.for_clients)
            == (new.id, &new.address, &new.hostname, &new.for_clients);
        if !is_same && view.is_informed {
            let old = std::mem::replace(old, new.clone());
            self.announce_switch(old, new, &mut events);
        } else if old.id != new.id {
            // All events name the primary, so they wait until this node names the new one.
            return events;
        }
        let nodes = || view.cluster.nodes().iter().map(|(_, node)| (node, told(view, node)));
        if !nodes().map(|(_, told)| told).eq(self.nodes.iter().copied()) {
            for (node, now) in nodes() {
                let before = self.nodes.iter().find(|it| it.id == node.id);
                compare(node, before, now, &mut events);
            }
            self.nodes = nodes().map(|(_, told)| told).collect();
        }
        events
    }

    fn announce_switch(&mut self, old: Node, new: &Node, events: &mut Vec<Event>) {
        if old.id != new.id {
            events.push(Event { channel: "+new-epoch", subject: Subject::Epoch });
            events.push(Event::about("+failover-end", Kind::Primary, &old));
            // As in Redis, all replicas are announced again.
            self.nodes.iter_mut().for_each(|told| told.kinds[..2].fill(false));
        }
        // A node learns its own address and the ports of other Sentinels a moment after its start.
        let has_moved = old.address != new.address && !old.address.ip.is_empty();
        let ports = |node: &Node| [false, true].map(|tls| node.client_port(tls));
        if old.id != new.id || has_moved || ports(&old) != ports(new) {
            events.push(Event { channel: "+switch-master", subject: Subject::Switch(old.into()) });
        }
    }
}

fn told(view: &View<'_>, node: &Node) -> Told {
    Told {
        id: node.id,
        kinds: KINDS.map(|kind| view.is_of_kind(node, kind)),
        is_down: node.is(NodeFlags::FAILING),
        has_failed: node.has_failed(),
    }
}

/// Adds the events about one node.
fn compare(node: &Node, before: Option<&Told>, now: Told, events: &mut Vec<Event>) {
    for (index, kind) in KINDS.into_iter().enumerate().filter(|&(index, _)| now.kinds[index]) {
        let before = before.filter(|it| it.kinds[index]);
        let (was_down, had_failed) =
            before.map_or((false, false), |it| (it.is_down, it.has_failed));
        let is_primary = kind == Kind::Primary;
        let changes = [
            (kind == Kind::Replica && before.is_none(), "+slave"),
            (kind == Kind::Sentinel && before.is_none(), "+sentinel"),
            (now.is_down && !was_down, "+sdown"),
            (is_primary && now.has_failed && !had_failed, "+odown"),
            (!now.is_down && was_down, "-sdown"),
            (is_primary && !now.has_failed && had_failed, "-odown"),
        ];
        let channels = changes.into_iter().filter(|&(has_happened, _)| has_happened);
        events.extend(channels.map(|(_, channel)| Event::about(channel, kind, node)));
    }
}
