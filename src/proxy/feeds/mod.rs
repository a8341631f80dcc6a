//! Collects Pub/Sub messages, keyspace events and cache invalidations from all nodes for the
//! clients of the standalone port.
//!
//! The cluster bus drops messages silently, so these clients do not depend on it. While the node
//! has *listeners* (subscribers and tracking clients), it keeps one link, called a *feed*, to every
//! node including itself. The other end is the feed's *source* ([`clients::feeds`]).
//! Replicas rarely send anything, but their feeds are already open when they are promoted.
//!
//! 1. The sources know the listeners' interests before a listener gets its confirmation. A numbered
//!    *sync* request, which each source answers, proves that.
//! 2. A *gap* is a period in which a source may have sent something that did not arrive. After a
//!    gap, subscribers are disconnected and caches are flushed, as if a single server had failed.
//! 3. Each publisher's messages are delivered in order ([`order`]).
//! 4. A tracking client reads only from nodes whose feed is open, so that every cached key is
//!    either invalidated by its source or flushed by a gap.

mod order;

use std::collections::BTreeMap;

use clients::feed_wire::{Delivery, FeedPosition, FeedRecord, FeedRequest};
use clients::interests::{InterestKind, Interests};
use cluster::{ClusterState, Epoch, NodeIndex};
use config::acl::DEFAULT_USER;

use self::order::MessageOrder;
use super::links::{Broken, LinkId, LinkUse, Links};
use super::outages::patience_ms;
use super::paths::{PathFailure, Paths};
use super::wire::{ForwardHeader, ForwardOptions, HeaderAck};
use super::{ALL_NODES_WAIT_MS, ClientHandle, ProxyEnv, is_reachable, node_name};

/// The interval between syncs on an idle node. They keep the known positions recent.
const SYNC_INTERVAL_MS: u64 = 1000;
/// A source counts as active until it has answered this many further syncs. The first of them may
/// be sent while it is still a primary.
const ACTIVE_SYNCS: u64 = 2;
/// The pause after a feed could not be opened.
const RETRY_MS: u64 = 100;
/// Feeds stay open this long without listeners, because many applications subscribe only briefly.
const LINGER_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FeedState {
    #[default]
    Closed,
    /// Waiting for a link.
    Queued,
    /// Waiting for the answer to the first sync.
    Starting(LinkId),
    Open(LinkId),
}

/// The feed from one node. It outlives its links, so that a new link can reveal a gap.
#[derive(Debug, Default)]
struct Feed {
    state: FeedState,
    /// When a closed feed may be opened again.
    retry_ms: u64,
    /// The last sync that the source has answered.
    synced: u64,
    /// Since when the source has owed an answer.
    awaited_since_ms: Option<u64>,
    /// The source's position after the last record that has arrived.
    position: FeedPosition,
    /// The source's number of keyspace events at the last sync.
    events: u64,
    /// Records may be on their way until this sync is answered. It keeps advancing while the source
    /// is a primary, or publishes although it is none.
    active_until_sync: u64,
    /// Since when listeners have lacked this feed, although its source may be serving.
    missing_since_ms: Option<u64>,
    /// Whether the last attempt to connect was refused, which shows that the source is not running.
    is_refused: bool,
}

impl Feed {
    fn link(&self) -> Option<LinkId> {
        match self.state {
            FeedState::Starting(id) | FeedState::Open(id) => Some(id),
            FeedState::Closed | FeedState::Queued => None,
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.state, FeedState::Open(_))
    }

    fn holds_up(&self, waiter: &Waiter, now_ms: u64) -> bool {
        if self.synced >= waiter.sync || self.state == FeedState::Closed {
            return false;
        }
        let is_late = self.awaited_since_ms.is_some_and(|ms| ms + ALL_NODES_WAIT_MS <= now_ms);
        let is_active = self.is_open() && self.synced < self.active_until_sync;
        !is_late || (waiter.is_filtered && is_active)
    }
}

/// A client that waits until the sources have answered a sync.
#[derive(Debug)]
struct Waiter {
    handle: ClientHandle,
    sync: u64,
    /// Whether the client needs records that sources send only on request. It must then wait even
    /// for a slow primary.
    is_filtered: bool,
}

/// The feeds from all nodes.
#[derive(Debug, Default)]
pub(super) struct Feeds {
    /// What has arrived and has not been passed on yet, in order.
    pub deliveries: Vec<Delivery>,
    feeds: BTreeMap<NodeIndex, Feed>,
    order: MessageOrder,
    waiters: Vec<Waiter>,
    /// The number of the last sync that was sent.
    last_sync: u64,
    next_sync_ms: u64,
    needed_until_ms: u64,
    /// Whether a listener has got its confirmation, and thus relies on the feeds.
    has_listeners: bool,
    /// Whether a subscriber has got its confirmation since the last gap.
    has_subscribers: bool,
    /// No election up to this epoch can have been won by a node whose feed was missing.
    covered_epoch: Epoch,
    /// Since when the winner of the next epoch has been unknown.
    unknown_winner_since_ms: Option<u64>,
}

/// Waiting for syncs.
impl Feeds {
    /// Lets a client wait until the sources know all current interests. Returns the sync's number.
    pub fn add_waiter(&mut self, handle: ClientHandle, is_filtered: bool) -> u64 {
        let sync = self.last_sync + 1;
        match self.waiters.last_mut() {
            Some(last) if last.handle == handle && last.sync == sync => {
                last.is_filtered |= is_filtered;
            }
            _ => self.waiters.push(Waiter { handle, sync, is_filtered }),
        }
        self.next_sync_ms = 0;
        sync
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// The clients that have begun to wait since the last sync was sent.
    pub fn new_waiters(&self) -> impl Iterator<Item = ClientHandle> {
        let new = self.waiters.iter().rev().take_while(|waiter| waiter.sync > self.last_sync);
        new.map(|waiter| waiter.handle)
    }

    /// Removes and returns the clients that need not wait any longer.
    pub fn release_waiters(&mut self, now_ms: u64) -> Vec<ClientHandle> {
        let is_released =
            |waiter: &mut Waiter| !self.feeds.values().any(|feed| feed.holds_up(waiter, now_ms));
        self.waiters.extract_if(.., is_released).map(|waiter| waiter.handle).collect()
    }

    /// Notes that a listener gets its confirmation.
    pub fn on_confirmation(&mut self, is_subscriber: bool) {
        self.has_listeners = true;
        self.has_subscribers |= is_subscriber;
    }

    /// Whether the feed from `node` is open, and the node has answered the sync with this number.
    pub fn has_synced(&self, node: NodeIndex, sync: u64) -> bool {
        self.feeds.get(&node).is_some_and(|feed| feed.is_open() && feed.synced >= sync)
    }
}

/// Opening feeds and sending requests.
impl Feeds {
    /// Opens or closes feeds as needed, and sends the changed interests and a sync if one is due.
    pub fn update(
        &mut self,
        interests: &mut Interests,
        links: &mut Links,
        paths: &Paths,
        env: &ProxyEnv<'_>,
    ) {
        if interests.is_empty() {
            self.has_listeners = false;
            self.has_subscribers = false;
        } else {
            self.needed_until_ms = env.now_ms + LINGER_MS;
        }

        if env.now_ms < self.needed_until_ms {
            self.open_missing(links, env);
            self.detect_gaps(paths, env);
            self.detect_unseen_primaries(env);
        } else {
            self.close_all(links);
        }

        let changes = interests.take_changes();
        if changes.is_empty() && env.now_ms < self.next_sync_ms {
            return;
        }
        self.last_sync += 1;
        self.next_sync_ms = env.now_ms + SYNC_INTERVAL_MS;
        for (&node, feed) in &mut self.feeds {
            if let Some(id) = feed.link()
                && let Some(link) = links.get(id)
            {
                let changed = changes.iter().map(|(kind, name)| (*kind, &name[..]));
                write_interests(changed, interests, node == env.cluster.myself(), &mut link.output);
                FeedRequest::Sync(self.last_sync).write(&mut link.output);
                feed.awaited_since_ms.get_or_insert(env.now_ms);
                links.flush(id);
            }
        }
    }

    fn open_missing(&mut self, links: &mut Links, env: &ProxyEnv<'_>) {
        let nodes = env.cluster.nodes();
        let is_source = |node| nodes.get(node).is_some_and(|node| !node.ignores_messages());
        self.feeds.retain(|&node, feed| is_source(node) || feed.state != FeedState::Closed);

        for (node, _) in nodes.iter().filter(|&(node, _)| is_source(node)) {
            let feed = self.feeds.entry(node).or_default();
            let is_due = feed.state == FeedState::Closed && feed.retry_ms <= env.now_ms;
            if is_due && is_reachable(env.cluster, node) {
                links.pool(node, env).exclusive_queue.push_back(LinkUse::Feed);
                feed.state = FeedState::Queued;
                feed.awaited_since_ms.get_or_insert(env.now_ms);
            }
        }
    }

    fn close_all(&mut self, links: &mut Links) {
        for id in self.feeds.values().filter_map(Feed::link) {
            links.close(id);
        }
        // A feed that is still waiting for its link stays until it gets one.
        self.feeds.retain(|_, feed| feed.state == FeedState::Queued);
        self.order = MessageOrder::default();
    }

    /// Turns the link that the pool has assigned into the feed from its node.
    pub fn start(&mut self, id: LinkId, interests: &Interests, links: &mut Links, env: &ProxyEnv) {
        let link = links.get(id).expect("an assigned link is open");
        let options = ForwardOptions::FEED;
        ForwardHeader { user: DEFAULT_USER, options, ..Default::default() }.write(&mut link.output);

        let is_own = link.node == env.cluster.myself();
        write_interests(interests.iter(), interests, is_own, &mut link.output);
        FeedRequest::Sync(self.last_sync).write(&mut link.output);
        self.feeds.entry(link.node).or_default().state = FeedState::Starting(id);
    }
}

/// Writes a request for each of the `listed` interests. The node's own feed needs only the
/// subscriptions, because the node invalidates the caches of its own clients directly.
fn write_interests<'a>(
    listed: impl Iterator<Item = (InterestKind, &'a [u8])>,
    interests: &Interests,
    is_own_feed: bool,
    out: &mut Vec<u8>,
) {
    for (kind, name) in listed {
        if !(is_own_feed && matches!(kind, InterestKind::Prefix | InterestKind::Reader)) {
            FeedRequest::Interest { kind, name, clients: interests.clients(kind, name) }.write(out);
        }
    }
}

/// Receiving records and detecting gaps.
impl Feeds {
    /// Handles a message on the feed from `node`.
    pub fn on_reply(
        &mut self,
        node: NodeIndex,
        reply: Vec<u8>,
        interests: &Interests,
        env: &ProxyEnv<'_>,
    ) -> Result<(), Broken> {
        let feed = self.feeds.get_mut(&node).ok_or(Broken)?;
        let Some(record) = FeedRecord::parse(&reply) else {
            return HeaderAck::parse_push(&reply).map(drop).ok_or(Broken);
        };

        match record {
            FeedRecord::Synced { number, position, events } => {
                if let FeedState::Starting(id) = feed.state {
                    feed.state = FeedState::Open(id);
                    self.on_open(node, position, interests.has_events().then_some(events), env);
                }
                let feed = self.feeds.get_mut(&node).ok_or(Broken)?;
                feed.synced = number;
                feed.events = events;
                feed.awaited_since_ms = (number < self.last_sync).then_some(env.now_ms);
            }
            _ if !feed.is_open() => return Err(Broken),
            FeedRecord::Message { .. } | FeedRecord::After(_) | FeedRecord::Event { .. } => {
                let is_counted = !matches!(record, FeedRecord::Event { .. });
                feed.position.records = feed.position.records.saturating_add(is_counted.into());
                feed.active_until_sync = self.last_sync + ACTIVE_SYNCS;
                self.order.add(feed.position, reply, &mut self.deliveries);
            }
            FeedRecord::Invalidate { .. } | FeedRecord::Changed { .. } | FeedRecord::Flush => {
                self.deliveries.push(Delivery::Record(reply));
            }
        }
        Ok(())
    }

    /// Checks whether the source has produced anything while its feed was not open. `events` is its
    /// number of keyspace events, if they matter to a subscriber.
    fn on_open(
        &mut self,
        node: NodeIndex,
        start: FeedPosition,
        events: Option<u64>,
        env: &ProxyEnv,
    ) {
        let feed = self.feeds.entry(node).or_default();
        let is_same_run = feed.position.run == start.run;
        let (known_records, known_events) =
            if is_same_run { (feed.position.records, feed.events) } else { (0, 0) };
        let has_produced =
            start.records != known_records || events.is_some_and(|count| count != known_events);

        // The counters say nothing about an earlier process.
        let was_missing = feed.missing_since_ms.take().is_some();
        let has_restarted_unseen =
            was_missing && !is_same_run && feed.position.run != 0 && !feed.is_refused;
        feed.position = start;
        feed.is_refused = false;

        if self.has_subscribers && (has_produced || has_restarted_unseen) {
            self.report_gap(node, "has published while it was disconnected", env);
        } else if self.has_listeners && env.cluster.routing().owns_slots(node) {
            self.deliveries.push(Delivery::Record(FeedRecord::Flush.encode()));
        }
        self.order.open(start, &mut self.deliveries);
    }

    /// Handles a feed that has ended or could not be opened. `is_complete` means that the source
    /// has shut down after sending all its records.
    pub fn on_lost(&mut self, node: NodeIndex, is_complete: bool, env: &ProxyEnv<'_>) {
        let Some(feed) = self.feeds.get_mut(&node) else { return };
        let was_open = feed.is_open();
        feed.state = FeedState::Closed;
        if !was_open {
            feed.retry_ms = env.now_ms + RETRY_MS;
            return;
        }

        let run = feed.position.run;
        feed.awaited_since_ms = None;
        if feed.synced < feed.active_until_sync || env.cluster.routing().owns_slots(node) {
            if is_complete {
                self.deliveries.push(Delivery::Record(FeedRecord::Flush.encode()));
            } else {
                self.report_gap(node, "was disconnected", env);
            }
        }
        self.order.close(run, &mut self.deliveries);
    }

    /// Reports a gap for each missing feed whose source cannot be asked what it has produced: at
    /// intervals while the source may be serving, and finally when it has failed or lost its slots.
    fn detect_gaps(&mut self, paths: &Paths, env: &ProxyEnv<'_>) {
        let cluster = env.cluster;
        // On the minority side of a partition, any node may have been promoted unnoticed.
        let is_cut_off = cluster.routing().state() == ClusterState::Fail;
        let mut missing = None;

        for (&node, feed) in &mut self.feeds {
            let owns_slots = cluster.routing().owns_slots(node);
            if owns_slots {
                feed.active_until_sync = self.last_sync + ACTIVE_SYNCS;
            }
            if let Some(failure) = paths.failure(node) {
                feed.is_refused = failure == PathFailure::Refused;
            }
            if feed.is_open() || !self.has_listeners {
                feed.missing_since_ms = None;
                continue;
            }

            let has_failed = cluster.nodes().get(node).is_none_or(|node| node.has_failed());
            if (owns_slots || is_cut_off) && !has_failed {
                let since_ms = feed.missing_since_ms.get_or_insert(env.now_ms);
                if *since_ms + patience_ms(cluster) <= env.now_ms {
                    *since_ms = env.now_ms;
                    missing = Some(node);
                }
            } else if feed.missing_since_ms.take().is_some() && !feed.is_refused {
                missing = Some(node);
            }
        }

        if let Some(node) = missing {
            self.report_gap(node, "could not be reached", env);
        }
    }

    /// Reports a gap if a node without a feed may have been a primary in between:
    ///
    /// 1. This node stalls while it believes that node A has failed.
    /// 2. A restarts, wins an election, publishes, and fails again.
    /// 3. This node wakes up. The only trace of A's term is its epoch.
    fn detect_unseen_primaries(&mut self, env: &ProxyEnv<'_>) {
        let current = env.cluster.leaders().current_epoch();
        let is_complete =
            self.unknown_winner_since_ms.is_none() && self.feeds.values().all(Feed::is_open);
        if is_complete || !self.has_listeners {
            self.covered_epoch = current;
        }

        let is_won_by_source = |epoch| {
            let mut winners =
                env.cluster.nodes().iter().filter(|(_, node)| node.config_epoch == epoch);
            winners.any(|(node, _)| self.feeds.get(&node).is_some_and(Feed::is_open))
        };
        while self.covered_epoch < current && is_won_by_source(Epoch(self.covered_epoch.0 + 1)) {
            self.covered_epoch.0 += 1;
        }
        if self.covered_epoch >= current {
            self.unknown_winner_since_ms = None;
            return;
        }

        // The election may still be running.
        let since_ms = *self.unknown_winner_since_ms.get_or_insert(env.now_ms);
        if since_ms + env.cluster.settings().node_timeout_ms <= env.now_ms {
            self.covered_epoch = current;
            self.has_subscribers = false;
            self.deliveries.push(Delivery::Gap("the winner of an election is unknown".into()));
        }
    }

    fn report_gap(&mut self, node: NodeIndex, what: &str, env: &ProxyEnv<'_>) {
        self.has_subscribers = false;
        self.deliveries.push(Delivery::Gap(format!("{} {what}", node_name(env.cluster, node))));
    }
}
