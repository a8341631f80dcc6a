//! Subscriptions to channels, patterns and shard channels. This module stores only the tokens of
//! clients. `deliver` sends the messages.
//!
//! A topic is a channel or a pattern. Each topic has a list of its receivers, and each client
//! remembers its index in those lists, so unsubscribing never has to search them.

mod deliver;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::alloc::fitted_capacity;
use base::glob;
use base::slots::Slot;
pub(super) use deliver::PushMessage;
pub use deliver::{KeyspaceEvents, Publication};
use storage::data::hashtable::{Entry, Map};

/// The kinds of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// A channel (SUBSCRIBE).
    Channel = 0,
    /// A pattern for channel names (PSUBSCRIBE).
    Pattern = 1,
    /// A shard channel, which belongs to a slot (SSUBSCRIBE).
    Shard = 2,
}

const KINDS: [SubscriptionKind; 3] =
    [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::Shard];

/// The number of subscriptions of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionCounts {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
}

impl SubscriptionCounts {
    /// Returns the number of subscriptions for replies to SUBSCRIBE and similar commands. Shard
    /// channels are counted separately.
    pub fn in_replies(self, kind: SubscriptionKind) -> usize {
        match kind {
            SubscriptionKind::Channel | SubscriptionKind::Pattern => self.channels + self.patterns,
            SubscriptionKind::Shard => self.shard_channels,
        }
    }

    pub fn total(self) -> usize {
        self.channels + self.patterns + self.shard_channels
    }
}

/// A newer topic has a higher ID than all existing topics of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TopicId(u64);

type Name = Arc<[u8]>;

/// A channel or pattern with at least one subscriber.
#[derive(Debug)]
struct Topic {
    id: TopicId,
    name: Name,
    /// Tokens of the receivers, in any order.
    receivers: Vec<u32>,
}

impl Entry for Topic {
    fn key(&self) -> &[u8] {
        &self.name
    }
}

/// All topics of one kind.
#[derive(Debug, Default)]
struct Topics {
    by_name: Map<Topic>,
    /// The name of each topic, oldest topic first.
    names: BTreeMap<TopicId, Name>,
}

/// The subscriptions of one client. For each topic, it stores the client's index in the list of
/// receivers.
#[derive(Debug, Default)]
struct ClientTopics {
    by_kind: [BTreeMap<TopicId, u32>; 3],
    /// Total length of the topic names.
    name_bytes: usize,
}

/// All subscriptions of a node.
#[derive(Debug, Default)]
pub struct Pubsub {
    /// The index is the [`SubscriptionKind`].
    kinds: [Topics; 3],
    /// The subscriptions of each client. The index is the token. `None` for a client without
    /// subscriptions.
    clients: Vec<Option<Box<ClientTopics>>>,
    /// The number of clients with a subscription.
    subscribers: usize,
    /// The shard channels, sorted by slot.
    slots: BTreeSet<(Slot, TopicId)>,
}

impl Topics {
    fn receivers(&self, name: &[u8]) -> &[u32] {
        self.by_name.get(name).map_or(&[], |topic| &topic.receivers)
    }

    fn find_or_add(&mut self, name: &[u8]) -> &mut Topic {
        self.by_name.get_or_insert_with(name, || {
            let id = TopicId(self.names.last_key_value().map_or(0, |(last, _)| last.0 + 1));
            let name = Name::from(name);
            self.names.insert(id, Arc::clone(&name));
            Topic { id, name, receivers: Vec::new() }
        })
    }
}

impl ClientTopics {
    fn is_empty(&self) -> bool {
        self.by_kind.iter().all(BTreeMap::is_empty)
    }
}

impl Pubsub {
    fn topics_of(&self, token: usize) -> Option<&ClientTopics> {
        self.clients.get(token)?.as_deref()
    }

    /// Subscribes a client. Returns false if the client is already subscribed.
    fn subscribe(&mut self, token: usize, kind: SubscriptionKind, name: &[u8]) -> bool {
        if self.clients.len() <= token {
            self.clients.resize_with(token + 1, || None);
        }

        let topic = self.kinds[kind as usize].find_or_add(name);
        let id = topic.id;
        self.subscribers += usize::from(self.clients[token].is_none());
        let client_topics = self.clients[token].get_or_insert_default();
        let positions = &mut client_topics.by_kind[kind as usize];
        if positions.contains_key(&id) {
            return false;
        }

        positions.insert(id, topic.receivers.len() as u32);
        client_topics.name_bytes += name.len();
        topic.receivers.push(token as u32);
        if kind == SubscriptionKind::Shard && topic.receivers.len() == 1 {
            self.slots.insert((Slot::of_key(name), id));
        }
        true
    }

    /// Ends a subscription. Returns false if the subscription does not exist.
    fn unsubscribe(&mut self, token: usize, kind: SubscriptionKind, name: &[u8]) -> bool {
        let Some(topic) = self.kinds[kind as usize].by_name.get_mut(name) else { return false };
        let Some(Some(client_topics)) = self.clients.get_mut(token) else { return false };
        let id = topic.id;
        let Some(place) = client_topics.by_kind[kind as usize].remove(&id) else { return false };

        client_topics.name_bytes -= name.len();
        if client_topics.is_empty() {
            self.clients[token] = None;
            self.subscribers -= 1;
        }

        let receivers = &mut topic.receivers;
        receivers.swap_remove(place as usize);
        receivers.shrink_to(fitted_capacity(receivers.len(), receivers.capacity()));
        if receivers.is_empty() {
            self.remove_topic(kind, id, name);
        } else if let Some(&moved) = receivers.get(place as usize)
            && let Some(moved_topics) = &mut self.clients[moved as usize]
        {
            // `swap_remove` has moved the last receiver, so update its stored index.
            moved_topics.by_kind[kind as usize].insert(id, place);
        }
        true
    }

    /// Ends one subscription of this kind and returns the name of its topic. Returns `None` if the
    /// client has no subscription of this kind.
    fn unsubscribe_any(&mut self, token: usize, kind: SubscriptionKind) -> Option<Name> {
        let (&id, _) = self.topics_of(token)?.by_kind[kind as usize].first_key_value()?;
        let name = Arc::clone(&self.kinds[kind as usize].names[&id]);
        self.unsubscribe(token, kind, &name).then_some(name)
    }

    /// Ends all subscriptions of a client.
    fn forget(&mut self, token: usize) {
        for kind in KINDS {
            while self.unsubscribe_any(token, kind).is_some() {}
        }
    }

    /// Removes a topic without receivers.
    fn remove_topic(&mut self, kind: SubscriptionKind, id: TopicId, name: &[u8]) {
        let topics = &mut self.kinds[kind as usize];
        topics.by_name.remove(name);
        topics.names.remove(&id);
        if kind == SubscriptionKind::Shard {
            self.slots.remove(&(Slot::of_key(name), id));
        }
    }

    /// Number of clients with a subscription.
    pub(super) fn subscribers(&self) -> usize {
        self.subscribers
    }

    pub fn subscriptions(&self, token: usize) -> impl Iterator<Item = (SubscriptionKind, &[u8])> {
        let topics = move |kind: SubscriptionKind| {
            let ids = self
                .topics_of(token)
                .into_iter()
                .flat_map(move |own| own.by_kind[kind as usize].keys());
            ids.map(move |id| (kind, &self.kinds[kind as usize].names[id][..]))
        };
        KINDS.into_iter().flat_map(topics)
    }

    pub fn counts(&self, token: usize) -> SubscriptionCounts {
        let count = |kind: SubscriptionKind| {
            self.topics_of(token).map_or(0, |own| own.by_kind[kind as usize].len())
        };
        SubscriptionCounts {
            channels: count(SubscriptionKind::Channel),
            patterns: count(SubscriptionKind::Pattern),
            shard_channels: count(SubscriptionKind::Shard),
        }
    }

    /// Returns the memory of a client's subscriptions in bytes.
    fn client_bytes(&self, token: usize) -> usize {
        // A subscription has one entry in the client's tree and one in the list of receivers. The
        // estimate assumes that tree nodes are about three quarters full.
        const TOPIC_BYTES: usize = 20;
        let Some(own) = self.topics_of(token) else { return 0 };
        let count = self.counts(token).total();
        size_of::<ClientTopics>() + count * TOPIC_BYTES + own.name_bytes
    }

    /// Number of channels or patterns that have a subscriber.
    pub fn len(&self, kind: SubscriptionKind) -> usize {
        self.kinds[kind as usize].by_name.len()
    }

    /// Number of subscribers to a channel.
    pub fn receivers(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.kinds[kind as usize].receivers(name).len()
    }

    /// Iterates over the channels that have a subscriber. If `pattern` is given, the name must
    /// match it.
    pub fn names<'a>(
        &'a self,
        kind: SubscriptionKind,
        pattern: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let names = self.kinds[kind as usize].names.values().map(|name| &name[..]);
        names.filter(move |name| pattern.is_none_or(|pattern| glob::matches(pattern, name)))
    }

    /// Ends all subscriptions to one shard channel of a slot. Returns the channel and its
    /// subscribers, or `None` if the slot has no channel.
    fn drop_channel_of(&mut self, slot: Slot) -> Option<(Name, Vec<u32>)> {
        let from = (slot, TopicId(0));
        let &(_, id) = self.slots.range(from..).next().filter(|(found, _)| *found == slot)?;
        let topics = &self.kinds[SubscriptionKind::Shard as usize];
        let name = Arc::clone(&topics.names[&id]);
        let receivers = topics.receivers(&name).to_vec();
        for &token in receivers.iter().rev() {
            self.unsubscribe(token as usize, SubscriptionKind::Shard, &name);
        }
        Some((name, receivers))
    }
}

#[cfg(test)]
mod tests;
