//! The health of the *path* from this node to the client port of each other node.
//!
//! The cluster bus says nothing about these paths: a firewall, a full client table or a wrong
//! password can stop all forwarding while the heartbeats continue. A path therefore counts as
//! failing from a failed attempt to open a link until a link has been opened. The proxy keeps
//! probing a failing path, so that it recovers even if a load balancer has taken all clients away.

use std::collections::BTreeMap;

use cluster::{Cluster, NodeIndex};

use super::{is_reachable, node_name};

/// A failure is reported once it has lasted this long, because every restart causes a brief one.
const REPORT_AFTER_MS: u64 = 1000;
/// The interval between attempts to open a link on a failing path.
const PROBE_MS: u64 = 500;

/// Why a path does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathFailure {
    /// Nothing listens on the node's port.
    Refused,
    /// A connection attempt got no answer.
    TimedOut,
    /// The connection, the TLS handshake or the identity check ended with another error.
    Broken,
    /// The node has reached `maxclients`.
    Full,
    /// The node does not accept this node's credentials.
    Denied,
    /// The node has missed the deadline of a request to all nodes. It may merely be busy.
    Slow,
}

impl PathFailure {
    fn describe(self) -> &'static str {
        match self {
            PathFailure::Refused => "it refuses connections",
            PathFailure::TimedOut => "connection attempts time out",
            PathFailure::Broken => "connections fail during their handshake",
            PathFailure::Full => "it has reached maxclients",
            PathFailure::Denied => "it rejects masteruser or masterauth",
            PathFailure::Slow => "it does not answer",
        }
    }
}

#[derive(Debug)]
struct FailingPath {
    failure: PathFailure,
    since_ms: u64,
    next_probe_ms: u64,
    is_reported: bool,
}

/// The paths that are failing, although the cluster bus still reaches their nodes.
#[derive(Debug, Default)]
pub struct Paths {
    failing: BTreeMap<NodeIndex, FailingPath>,
}

impl Paths {
    #[inline]
    pub(super) fn failure(&self, node: NodeIndex) -> Option<PathFailure> {
        self.failing.get(&node).map(|path| path.failure)
    }

    /// Whether no new link to `node` can be opened. A slow node does not count.
    pub(super) fn is_down(&self, node: NodeIndex) -> bool {
        self.failure(node).is_some_and(|failure| failure != PathFailure::Slow)
    }

    /// Returns the nodes to which the caller must try to open a link.
    pub(super) fn take_due_probes(&mut self, now_ms: u64) -> Vec<NodeIndex> {
        let mut nodes = Vec::new();
        for (&node, path) in &mut self.failing {
            if path.next_probe_ms <= now_ms {
                path.next_probe_ms = now_ms + PROBE_MS;
                nodes.push(node);
            }
        }
        nodes
    }

    pub(super) fn on_failure(&mut self, node: NodeIndex, failure: PathFailure, now_ms: u64) {
        let new =
            FailingPath { failure, since_ms: now_ms, next_probe_ms: now_ms, is_reported: false };
        let path = self.failing.entry(node).or_insert(new);
        // Any other failure explains a missed deadline.
        if failure != PathFailure::Slow {
            path.failure = failure;
        }
    }

    pub(super) fn on_link_opened(&mut self, node: NodeIndex, cluster: &Cluster) {
        if self.failing.remove(&node).is_some_and(|path| path.is_reported) {
            log::info!("Forwarding to {} works again.", node_name(cluster, node));
        }
    }

    /// Logs the failures that have lasted, and forgets those that the cluster bus has detected too.
    pub(super) fn report(&mut self, cluster: &Cluster, now_ms: u64) {
        self.failing.retain(|&node, _| is_reachable(cluster, node));

        for (&node, path) in &mut self.failing {
            if !path.is_reported && now_ms.saturating_sub(path.since_ms) >= REPORT_AFTER_MS {
                path.is_reported = true;
                let name = node_name(cluster, node);
                log::warn!("Forwarding to {name} fails, because {}.", path.failure.describe());
            }
        }
    }

    /// The number of paths with a lasting failure.
    pub fn failing_count(&self) -> usize {
        self.failing.values().filter(|path| path.is_reported).count()
    }

    /// Describes a lasting failure to open links to a primary that owns slots, if there is one.
    pub fn unreachable_owner(&self, cluster: &Cluster) -> Option<String> {
        let (&node, path) = self.failing.iter().find(|&(&node, path)| {
            path.is_reported && self.is_down(node) && cluster.routing().owns_slots(node)
        })?;
        let name = node_name(cluster, node);
        Some(format!("requests cannot reach {name}, because {}", path.failure.describe()))
    }
}
