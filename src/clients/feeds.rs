//! Connects the clients to *feeds*, the links that carry messages, keyspace events and cache
//! invalidations to the clients of standalone ports. `proxy::feeds` has the protocol.
//!
//! As a *source*, the node sends every published message on all feeds. Filtering them would lose
//! messages for the many libraries that publish without waiting for the confirmation of their
//! SUBSCRIBE. Events and invalidations go only to the feeds that have asked for them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::client::ClientFlags;
use super::interests::{InterestKind, Interests};
use super::pubsub::{Publication, SubscriptionKind};
use super::tracking::INVALIDATION_CHANNEL;
use super::{Client, ClientId, Clients, ClientsEnv, CloseReason, WriteList};
use crate::feed_wire::{Delivery, FeedPosition, FeedRecord, FeedRequest};

/// A feed to one proxy node.
#[derive(Debug)]
pub(super) struct OutgoingFeed {
    token: usize,
    pub id: ClientId,
    /// Whether the first sync has been answered. No record may precede that answer.
    is_started: bool,
    interests: Interests,
}

impl OutgoingFeed {
    pub fn has_reader(&self, reader: ClientId) -> bool {
        self.interests.clients(InterestKind::Reader, &reader.0.to_be_bytes()) > 0
    }

    pub fn has_readers(&self) -> bool {
        self.interests.names(InterestKind::Reader).len() > 0
    }
}

/// The feeds of which this node is the source. The counters advance even without feeds, so that a
/// proxy node can tell whether it has missed anything.
#[derive(Debug, Default)]
pub struct OutgoingFeeds {
    feeds: Vec<OutgoingFeed>,
    pub(super) position: FeedPosition,
    events: u64,
}

impl OutgoingFeeds {
    pub fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    #[inline]
    pub fn position(&self) -> FeedPosition {
        self.position
    }

    pub fn count_events(&mut self, count: usize) {
        self.events += count as u64;
    }

    /// The number of subscriptions on all standalone ports that match a channel.
    pub fn receivers(&self, sharded: bool, channel: &[u8]) -> u64 {
        let counts = self.feeds.iter().map(|feed| feed.interests.receivers(sharded, channel));
        counts.fold(0, u64::saturating_add)
    }

    /// The patterns that have subscribers on any standalone port.
    pub fn patterns(&self) -> BTreeSet<&[u8]> {
        self.feeds.iter().flat_map(|feed| feed.interests.names(InterestKind::Pattern)).collect()
    }

    pub(super) fn has_reader(&self, reader: ClientId) -> bool {
        self.feeds.iter().any(|feed| feed.has_reader(reader))
    }
}

/// This node as a source.
impl Clients {
    /// Turns a link into a feed.
    pub fn start_feed(&mut self, client: &Client) {
        self.feeds.feeds.push(OutgoingFeed {
            token: client.token,
            id: client.id,
            is_started: false,
            interests: Interests::default(),
        });
    }

    pub(super) fn end_feed(&mut self, client: &Client) {
        let feeds = &mut self.feeds.feeds;
        let Some(index) = feeds.iter().position(|feed| feed.id == client.id) else { return };
        for prefix in feeds.remove(index).interests.names(InterestKind::Prefix) {
            self.tracking.set_feed_prefix(client.id, prefix, false);
        }
        self.tracking.has_remote_readers = feeds.iter().any(OutgoingFeed::has_readers);
    }

    pub fn on_feed_request(&mut self, client: &mut Client, request: FeedRequest<'_>) {
        let OutgoingFeeds { feeds, position, events } = &mut self.feeds;
        let Some(feed) = feeds.iter_mut().find(|feed| feed.id == client.id) else { return };

        match request {
            FeedRequest::Interest { kind, name, clients } => {
                feed.interests.set(kind, name, clients);
                if kind == InterestKind::Prefix {
                    self.tracking.set_feed_prefix(client.id, name, clients > 0);
                }
                self.tracking.has_remote_readers = feeds.iter().any(OutgoingFeed::has_readers);
            }
            FeedRequest::Sync(number) => {
                feed.is_started = true;
                let synced = FeedRecord::Synced { number, position: *position, events: *events };
                client.reply.raw(&synced.encode());
            }
        }
    }

    /// Sends a published message on all feeds, once the changes of iteration `turn` are committed.
    pub fn feed_message(&mut self, env: &ClientsEnv<'_>, publication: Publication<'_>, turn: u64) {
        let Publication { sharded, channel, message } = publication;
        self.feeds.position.records += 1;
        self.feed(env, FeedRecord::Message { sharded, channel, message }, turn, |_| true);
    }

    /// Ensures that this node's next messages are delivered after those up to `position`.
    pub fn order_messages_after(&mut self, env: &ClientsEnv<'_>, position: FeedPosition) {
        if position.run != self.feeds.position.run {
            self.feeds.position.records += 1;
            self.feed(env, FeedRecord::After(position), 0, |_| true);
        }
    }

    /// Sends a keyspace event to the proxy nodes that have subscribers to it.
    pub(super) fn feed_event(
        &mut self,
        env: &ClientsEnv,
        db: usize,
        event: Publication,
        turn: u64,
    ) {
        let Publication { channel, message, .. } = event;
        let is_wanted = |feed: &OutgoingFeed| feed.interests.receivers(false, channel) > 0;
        self.feed(env, FeedRecord::Event { db, channel, message }, turn, is_wanted);
    }

    /// Appends a record to the selected feeds. It is held until iteration `turn` is committed.
    pub(super) fn feed(
        &mut self,
        env: &ClientsEnv<'_>,
        record: FeedRecord<'_>,
        turn: u64,
        is_selected: impl Fn(&OutgoingFeed) -> bool,
    ) {
        let mut encoded = None;
        for index in 0..self.feeds.feeds.len() {
            let feed = &self.feeds.feeds[index];
            let token = feed.token;
            let Some(Some(link)) = self.slots.get_mut(token) else { continue };
            if !(feed.is_started && link.takes_pushes() && is_selected(feed)) {
                continue;
            }

            link.held_messages.add(turn, link.reply.output.pending());
            link.push(encoded.get_or_insert_with(|| Bytes::from(record.encode())));

            // Feeds are written first, so that an invalidation leaves the node before the reply to
            // the write that has caused it.
            if !link.is(ClientFlags::PENDING_WRITE) {
                link.flags |= ClientFlags::PENDING_WRITE;
                self.write_lists[WriteList::Replies as usize].insert(0, token);
            }
            self.check_output_limits(env, token);
        }
    }
}

/// This node as a proxy node.
impl Clients {
    /// Passes on what has arrived over a feed.
    pub fn deliver_from_feed(&mut self, env: &ClientsEnv<'_>, delivery: &Delivery) {
        let record = match delivery {
            Delivery::Record(record) => FeedRecord::parse(record),
            Delivery::Gap(reason) => {
                self.close_standalone_subscribers(reason);
                Some(FeedRecord::Flush)
            }
        };

        match record {
            Some(FeedRecord::Message { sharded, channel, message }) => {
                self.publish_to_standalone_port(
                    env,
                    Publication { sharded, channel, message },
                    None,
                );
            }
            Some(FeedRecord::Event { db, channel, message }) => {
                let event = Publication { sharded: false, channel, message };
                self.publish_to_standalone_port(env, event, Some(db));
            }
            Some(FeedRecord::Invalidate { reader, key }) => {
                self.invalidate_for(env, reader, Some(key))
            }
            Some(FeedRecord::Changed { by, key }) => self.tracking.note_remote_change(key, by),
            Some(FeedRecord::Flush) => self.flush_standalone_caches(env),
            Some(FeedRecord::Synced { .. } | FeedRecord::After(_)) | None => {}
        }
    }

    /// Disconnects the subscribers after a gap. A connection that only receives redirected
    /// invalidations stays, because the flush tells it all that it has missed.
    fn close_standalone_subscribers(&mut self, reason: &str) {
        let mut count = 0;
        for (&id, &token) in &self.tokens {
            let mut subscriptions = self.standalone_pubsub.subscriptions(token);
            if subscriptions.all(|topic| topic == (SubscriptionKind::Channel, INVALIDATION_CHANNEL))
            {
                continue;
            }

            match &mut self.slots[token] {
                Some(client) if client.is(ClientFlags::CLOSE_ASAP) => continue,
                Some(client) => client.flags |= ClientFlags::CLOSE_ASAP,
                None => {}
            }
            self.closed.push((id, CloseReason::MissedMessages));
            count += 1;
        }

        if count > 0 {
            log::warn!("Closing {count} subscribers that may have missed messages: {reason}.");
        }
    }
}
