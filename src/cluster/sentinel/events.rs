//! The Pub/Sub events of `sentinel-port`, derived by comparing the group's current state with what
//! subscribers were last told.

use super::{InstanceKind, SentinelCaller, SentinelView};
use crate::protocol::{ClusterNode, NodeFlags, NodeId};

/// A message for the channel `channel`.
#[derive(Debug)]
pub struct SentinelEvent {
    pub channel: &'static str,
    subject: Subject,
}

/// What an event is about, which determines the format of its message.
#[derive(Debug)]
enum Subject {
    Instance(InstanceKind, Box<ClusterNode>),
    /// The former primary.
    Switch(Box<ClusterNode>),
    /// The config epoch of the current primary.
    Epoch,
}

impl SentinelEvent {
    fn about(channel: &'static str, kind: InstanceKind, node: &ClusterNode) -> SentinelEvent {
        SentinelEvent { channel, subject: Subject::Instance(kind, Box::new(node.clone())) }
    }

    /// The text for one subscriber (Redis: sentinelEvent).
    pub fn message(&self, view: &SentinelView<'_>, caller: SentinelCaller<'_>) -> String {
        let address = |kind, node| {
            let (host, port) = view.address(kind, node, caller);
            format!("{host} {port}")
        };
        let name = view.name;
        let primary = address(InstanceKind::Primary, view.primary());

        match &self.subject {
            Subject::Epoch => view.primary().config_epoch.to_string(),
            Subject::Switch(old) => {
                format!("{name} {} {primary}", address(InstanceKind::Primary, old))
            }
            Subject::Instance(kind, node) => {
                let word = kind.word();
                let own = view.name_of(*kind, node, caller);
                let rest = match (kind, self.channel) {
                    (InstanceKind::Primary, "+odown") => format!(" #quorum {0}/{0}", view.quorum()),
                    (InstanceKind::Primary, _) => String::new(),
                    (InstanceKind::Replica | InstanceKind::Sentinel, _) => {
                        format!(" @ {name} {primary}")
                    }
                };
                format!("{word} {own} {}{rest}", address(*kind, node))
            }
        }
    }
}

/// What the subscribers know about one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeSnapshot {
    id: NodeId,
    /// Whether the node is listed as each of [`KINDS`].
    kinds: [bool; 3],
    is_down: bool,
    has_failed: bool,
}

const KINDS: [InstanceKind; 3] =
    [InstanceKind::Primary, InstanceKind::Replica, InstanceKind::Sentinel];

/// What the subscribers were told last.
#[derive(Debug, Default)]
pub struct SentinelEvents {
    primary: Option<ClusterNode>,
    nodes: Vec<NodeSnapshot>,
}

impl SentinelEvents {
    /// Returns the events since the last call.
    pub fn poll(&mut self, view: &SentinelView<'_>) -> Vec<SentinelEvent> {
        let mut events = Vec::new();
        let new = view.primary();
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

        let nodes = || view.cluster.nodes().iter().map(|(_, node)| (node, snapshot(view, node)));
        if !nodes().map(|(_, seen)| seen).eq(self.nodes.iter().copied()) {
            for (node, now) in nodes() {
                let before = self.nodes.iter().find(|seen| seen.id == node.id);
                compare(node, before, now, &mut events);
            }
            self.nodes = nodes().map(|(_, seen)| seen).collect();
        }
        events
    }

    /// Adds the events for a new primary, or for a new address of the same primary.
    fn announce_switch(
        &mut self,
        old: ClusterNode,
        new: &ClusterNode,
        events: &mut Vec<SentinelEvent>,
    ) {
        if old.id != new.id {
            events.push(SentinelEvent { channel: "+new-epoch", subject: Subject::Epoch });
            events.push(SentinelEvent::about("+failover-end", InstanceKind::Primary, &old));
            // As in Redis, all replicas are announced again. Clearing the first two kinds (primary
            // and replica) makes them look new.
            for seen in &mut self.nodes {
                seen.kinds[..2].fill(false);
            }
        }

        // A node only learns its own IP address and the other nodes' Sentinel ports shortly after
        // it starts. Neither is a move of the primary, so neither is announced.
        let has_moved = old.address != new.address && !old.address.ip.is_empty();
        let ports = |node: &ClusterNode| [false, true].map(|tls| node.client_port(tls));
        if old.id != new.id || has_moved || ports(&old) != ports(new) {
            events.push(SentinelEvent {
                channel: "+switch-master",
                subject: Subject::Switch(old.into()),
            });
        }
    }
}

fn snapshot(view: &SentinelView<'_>, node: &ClusterNode) -> NodeSnapshot {
    NodeSnapshot {
        id: node.id,
        kinds: KINDS.map(|kind| view.is_of_kind(node, kind)),
        is_down: node.is(NodeFlags::FAILING),
        has_failed: node.has_failed(),
    }
}

/// Adds an event for each difference between two snapshots of `node`.
fn compare(
    node: &ClusterNode,
    before: Option<&NodeSnapshot>,
    now: NodeSnapshot,
    events: &mut Vec<SentinelEvent>,
) {
    for (index, kind) in KINDS.into_iter().enumerate().filter(|&(index, _)| now.kinds[index]) {
        let before = before.filter(|before| before.kinds[index]);
        let was_down = before.is_some_and(|before| before.is_down);
        let had_failed = before.is_some_and(|before| before.has_failed);
        let is_primary = kind == InstanceKind::Primary;
        let changes = [
            (kind == InstanceKind::Replica && before.is_none(), "+slave"),
            (kind == InstanceKind::Sentinel && before.is_none(), "+sentinel"),
            (now.is_down && !was_down, "+sdown"),
            (is_primary && now.has_failed && !had_failed, "+odown"),
            (!now.is_down && was_down, "-sdown"),
            (is_primary && !now.has_failed && had_failed, "-odown"),
        ];
        for (has_happened, channel) in changes {
            if has_happened {
                events.push(SentinelEvent::about(channel, kind, node));
            }
        }
    }
}
