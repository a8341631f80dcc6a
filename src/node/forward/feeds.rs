//! Keyspace events. While a client of the standalone port may want them, the entry keeps one link
//! to each other node: its *feed*. A replica sends nothing on it. But the feed is there when that
//! replica becomes a primary, so a failover leaves no gap.

use std::collections::{BTreeMap, BTreeSet};

use cluster::NodeIndex;

use super::links::{Duty, LinkId, Links};
use super::wire::Receipt;
use super::{Env, Ticket, is_reachable};
use crate::clients::ClientId;

/// A subscriber waits at most this long for a feed.
const PATIENCE_MS: u64 = 1000;

#[derive(Debug)]
struct Feed {
    link: Option<LinkId>,
    /// Until when subscribers wait. 0 as soon as the other node has answered.
    awaited_until_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Feeds {
    pub subscribers: BTreeSet<ClientId>,
    /// The clients whose SUBSCRIBE waits, so that they miss no event after its reply.
    pub waiting: Vec<Ticket>,
    /// The pushes of the other nodes that are not published yet.
    pub events: Vec<Vec<u8>>,
    feeds: BTreeMap<NodeIndex, Feed>,
}

impl Feeds {
    /// Asks for the missing feeds, or closes those that nobody needs.
    pub fn update(&mut self, links: &mut Links, env: &Env<'_>) {
        if self.subscribers.is_empty() {
            return self.feeds.retain(|_, feed| feed.link.map(|id| links.close(id)).is_none());
        }
        for (index, node) in env.cluster.nodes().iter() {
            let is_other = index != env.cluster.myself() && !node.ignores_messages();
            if is_other && is_reachable(env.cluster, index) {
                self.feeds.entry(index).or_insert_with(|| {
                    links.pool(index, env).claimants.push_back(Duty::Feed);
                    Feed { link: None, awaited_until_ms: env.now_ms + PATIENCE_MS }
                });
            }
        }
    }

    pub fn are_ready(&self, now_ms: u64) -> bool {
        self.feeds.values().all(|feed| feed.awaited_until_ms <= now_ms)
    }

    pub fn on_link(&mut self, node: NodeIndex, id: LinkId) {
        self.feeds.entry(node).and_modify(|feed| feed.link = Some(id));
    }

    pub fn on_reply(&mut self, node: NodeIndex, reply: Vec<u8>) {
        if Receipt::parse_push(&reply).is_none() {
            self.events.push(reply);
        } else {
            self.feeds.entry(node).and_modify(|feed| feed.awaited_until_ms = 0);
        }
    }

    /// The next update asks for the feed again.
    pub fn on_lost(&mut self, node: NodeIndex) {
        self.feeds.remove(&node);
    }
}
