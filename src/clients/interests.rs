//! What the clients of a standalone port listen to. A proxy node sends these *interests* to all
//! nodes (`proxy::feeds`), each of which keeps a copy ([`super::feeds`]).

use std::collections::{BTreeMap, BTreeSet};

use base::glob;

use super::pubsub::SubscriptionKind;

/// All channels of keyspace events begin with one of these.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];

/// What the name of an interest stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InterestKind {
    Channel,
    Pattern,
    ShardChannel,
    /// A key prefix of CLIENT TRACKING BCAST.
    Prefix,
    /// A client that uses CLIENT TRACKING. The name is its ID, as eight big-endian bytes.
    Reader,
}

impl InterestKind {
    pub const ALL: [InterestKind; 5] =
        [Self::Channel, Self::Pattern, Self::ShardChannel, Self::Prefix, Self::Reader];

    /// The word for this kind on a feed.
    pub fn keyword(self) -> &'static [u8] {
        match self {
            Self::Channel => b"channel",
            Self::Pattern => b"pattern",
            Self::ShardChannel => b"shardchannel",
            Self::Prefix => b"prefix",
            Self::Reader => b"reader",
        }
    }

    fn may_match_events(self, name: &[u8]) -> bool {
        match self {
            Self::Channel => EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
            Self::Pattern => {
                let literal = glob::literal_prefix(name);
                let overlaps =
                    |prefix: &&[u8]| literal.starts_with(prefix) || prefix.starts_with(literal);
                EVENT_PREFIXES.iter().any(overlaps)
            }
            Self::ShardChannel | Self::Prefix | Self::Reader => false,
        }
    }
}

impl From<SubscriptionKind> for InterestKind {
    fn from(kind: SubscriptionKind) -> InterestKind {
        match kind {
            SubscriptionKind::Channel => InterestKind::Channel,
            SubscriptionKind::Pattern => InterestKind::Pattern,
            SubscriptionKind::Shard => InterestKind::ShardChannel,
        }
    }
}

/// Counters from which a caller can tell how a command has changed the interests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InterestsVersion {
    pub changes: u64,
    /// The additions of interests in keyspace events or key prefixes.
    pub filters: u64,
}

/// The number of clients that have each interest.
#[derive(Debug, Default)]
pub struct Interests {
    /// The index is the [`InterestKind`]. No count is zero.
    counts: [BTreeMap<Box<[u8]>, u64>; InterestKind::ALL.len()],
    /// The interests whose counts have not been sent yet.
    changed: BTreeSet<(InterestKind, Box<[u8]>)>,
    version: InterestsVersion,
}

impl Interests {
    pub fn is_empty(&self) -> bool {
        self.counts.iter().all(BTreeMap::is_empty)
    }

    pub fn clients(&self, kind: InterestKind, name: &[u8]) -> u64 {
        self.counts[kind as usize].get(name).copied().unwrap_or(0)
    }

    pub fn names(&self, kind: InterestKind) -> impl ExactSizeIterator<Item = &[u8]> {
        self.counts[kind as usize].keys().map(|name| &name[..])
    }

    pub fn iter(&self) -> impl Iterator<Item = (InterestKind, &[u8])> {
        InterestKind::ALL
            .into_iter()
            .flat_map(|kind| self.names(kind).map(move |name| (kind, name)))
    }

    /// Whether any subscription may match keyspace events.
    pub fn has_events(&self) -> bool {
        self.iter().any(|(kind, name)| kind.may_match_events(name))
    }

    /// The number of subscriptions that match a channel, or a shard channel if it is `sharded`.
    pub fn receivers(&self, sharded: bool, channel: &[u8]) -> u64 {
        if sharded {
            return self.clients(InterestKind::ShardChannel, channel);
        }

        let mut count = self.clients(InterestKind::Channel, channel);
        for (pattern, &clients) in &self.counts[InterestKind::Pattern as usize] {
            if glob::matches(pattern, channel) {
                count = count.saturating_add(clients);
            }
        }
        count
    }

    /// Updates a copy of another node's interests.
    pub(super) fn set(&mut self, kind: InterestKind, name: &[u8], clients: u64) {
        if clients == 0 {
            self.counts[kind as usize].remove(name);
        } else {
            self.counts[kind as usize].insert(name.into(), clients);
        }
    }

    /// Counts one more client of this node.
    pub(super) fn add(&mut self, kind: InterestKind, name: &[u8]) {
        self.change(kind, name, self.clients(kind, name) + 1);
        if kind == InterestKind::Prefix || kind.may_match_events(name) {
            self.version.filters += 1;
        }
    }

    /// Undoes one call of [`Interests::add`].
    pub(super) fn remove(&mut self, kind: InterestKind, name: &[u8]) {
        self.change(kind, name, self.clients(kind, name) - 1);
    }

    fn change(&mut self, kind: InterestKind, name: &[u8], clients: u64) {
        self.set(kind, name, clients);
        self.changed.insert((kind, name.into()));
        self.version.changes += 1;
    }

    #[inline]
    pub fn version(&self) -> InterestsVersion {
        self.version
    }

    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    pub fn take_changes(&mut self) -> BTreeSet<(InterestKind, Box<[u8]>)> {
        std::mem::take(&mut self.changed)
    }
}
