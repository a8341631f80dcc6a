//! Collects keyspace events from other nodes for the clients of the standalone port (*proxy
//! clients*), which expect the events of the whole cluster.
//!
//! While any proxy client may be subscribed to such events, the proxy node keeps one link, called a
//! *feed*, to every other node. Replicas send nothing on their feeds, but the link is already open
//! when a replica is promoted, so no events are missed in a failover.

use std::collections::{BTreeMap, BTreeSet};

use cluster::NodeIndex;

use super::links::{LinkId, LinkUse, Links};
use super::wire::HeaderAck;
use super::{ClientHandle, ProxyEnv, is_reachable};
use crate::clients::ClientId;

/// A subscriber waits at most this long for a feed.
const FEED_WAIT_MS: u64 = 1000;

/// The feed from one node.
#[derive(Debug)]
struct Feed {
    /// `None` while the feed is queued for a link.
    link: Option<LinkId>,
    /// The deadline until which subscribers wait for this feed, or 0 once the node has answered.
    awaited_until_ms: u64,
}

/// The feeds from all nodes, and the clients that need them.
#[derive(Debug, Default)]
pub(super) struct Feeds {
    /// The clients whose subscriptions may match keyspace events.
    pub subscribers: BTreeSet<ClientId>,
    /// Clients whose SUBSCRIBE is delayed until the feeds are up, so that they miss no event that
    /// happens after its reply.
    pub waiting: Vec<ClientHandle>,
    /// Events received from other nodes that have not been published yet.
    pub events: Vec<Vec<u8>>,
    feeds: BTreeMap<NodeIndex, Feed>,
}

impl Feeds {
    /// Requests links for missing feeds, or closes the feeds if there are no subscribers.
    pub fn update(&mut self, links: &mut Links, env: &ProxyEnv<'_>) {
        if self.subscribers.is_empty() {
            // A feed that is still waiting for its link stays until it gets one.
            self.feeds.retain(|_, feed| {
                let Some(id) = feed.link else { return true };
                links.close(id);
                false
            });
            return;
        }

        for (index, node) in env.cluster.nodes().iter() {
            let is_other = index != env.cluster.myself() && !node.ignores_messages();
            if is_other && is_reachable(env.cluster, index) {
                self.feeds.entry(index).or_insert_with(|| {
                    links.pool(index, env).exclusive_queue.push_back(LinkUse::Feed);
                    Feed { link: None, awaited_until_ms: env.now_ms + FEED_WAIT_MS }
                });
            }
        }
    }

    /// Returns true if every feed is established, or has been waited for long enough.
    pub fn are_ready(&self, now_ms: u64) -> bool {
        self.feeds.values().all(|feed| feed.awaited_until_ms <= now_ms)
    }

    /// Records the link that the pool has assigned to the feed from `node`.
    pub fn on_link(&mut self, node: NodeIndex, id: LinkId) {
        self.feeds.entry(node).and_modify(|feed| feed.link = Some(id));
    }

    /// Handles a message on a feed: either the acknowledgement that it is established, or an event.
    pub fn on_reply(&mut self, node: NodeIndex, reply: Vec<u8>) {
        if HeaderAck::parse_push(&reply).is_none() {
            self.events.push(reply);
        } else {
            self.feeds.entry(node).and_modify(|feed| feed.awaited_until_ms = 0);
        }
    }

    /// Forgets a feed, so that the next [`Feeds::update`] requests it again.
    pub fn on_lost(&mut self, node: NodeIndex) {
        self.feeds.remove(&node);
    }
}
