//! The slot map as other nodes get it. Each heartbeat has a hash of the map, and nodes with
//! different hashes exchange their maps.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use consensus::slot_map::{End, Gossip, Kind, Peer, Ranges, Slots, Span};
use rustc_hash::FxHasher;
use siphasher::sip::SipHasher13;

use super::{ANSWER_MS, SlotStates};
use crate::protocol::peers::NODES_MAX;
use crate::protocol::wire::message::Message;
use crate::protocol::{Leaders, NodeFlags, NodeIndex, Nodes, ShardId};

/// The hash of a map. With scattered slots, a map has thousands of ranges. So a change hashes only
/// the new versions.
pub(super) struct Digest {
    /// 0 for a claim, which nodes need not agree on, and for a slot without a version.
    of_versions: Ranges<u64>,
    of_map: u64,
}

impl Digest {
    pub(super) fn of(map: &Gossip<ShardId>) -> Digest {
        let mut digest = Digest { of_versions: Ranges::of(Span::ALL, 0), of_map: 0 };
        digest.update(map);
        digest
    }

    pub(super) fn update(&mut self, changed: &Gossip<ShardId>) {
        self.of_versions.set_all(&changed.versions.filter_map(|version| {
            Some(if version.kind == Kind::Claim { 0 } else { hash::<SipHasher13>(version) })
        }));
        self.of_map = hash::<FxHasher>(&(hash::<SipHasher13>(&changed.terms), &self.of_versions));
    }
}

fn hash<H: Hasher + Default>(value: &impl Hash) -> u64 {
    let mut hasher = H::default();
    value.hash(&mut hasher);
    hasher.finish()
}

impl SlotStates {
    /// The map for some slots, as other nodes get it. Each node hears the claims of foreign
    /// primaries by itself, because two nodes may have different names for a foreign shard.
    pub(crate) fn shared_map(
        &self,
        slots: &Slots,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> Gossip<ShardId> {
        let Gossip { terms, versions } = self.map().gossip(slots);
        let is_ours = |shard| {
            let primary = leaders.primary(shard).map(|it| &nodes[it]);
            primary.is_some_and(|it| it.is(NodeFlags::MYSELF) || it.has_slot_map())
        };
        let versions =
            versions.filter_map(|&it| (it.kind != Kind::Claim || is_ours(it.owner)).then_some(it));
        Gossip { terms, versions }
    }

    /// A hash of the whole map. Nodes compare it with each heartbeat.
    pub(crate) fn map_digest(&self) -> u64 {
        self.digest.of_map
    }

    /// The number of ranges in a message with the whole map, without the claims.
    pub(crate) fn map_len(&self) -> usize {
        self.digest.of_versions.len()
    }

    /// The whole map as a message. With `wants_reply`, a receiver that knows more sends its own.
    pub(crate) fn map_message(
        &self,
        wants_reply: bool,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> Message {
        Message::Map {
            map: self.shared_map(&Slots::all(), leaders, nodes),
            ended: self.known_ends(),
            wants_reply,
        }
    }

    /// Whether this node may learn the map of a peer.
    pub(crate) fn is_possible_map(&self, map: &Gossip<ShardId>) -> bool {
        let known = &self.map().terms().0;
        let new_terms = map.terms.0.keys().filter(|shard| !known.contains_key(shard)).count();
        // The primary of a failover group owns all slots.
        let is_whole = map.versions.iter().all(|(span, _)| span == Span::ALL);
        known.len() + new_terms <= NODES_MAX && (is_whole || !self.is_group)
    }

    pub(crate) fn known_ends(&self) -> BTreeMap<ShardId, End> {
        let for_others = |end| if end == End::Left { End::Dissolved } else { end };
        self.map().ended().iter().map(|(&shard, &end)| (shard, for_others(end))).collect()
    }

    /// A search would wait for ever for a keeper that had ended before this node came.
    pub(crate) fn learn_ends(&mut self, ended: &BTreeMap<ShardId, End>) {
        let mut has_news = false;
        for (&shard, &end) in ended.iter().filter(|(_, end)| **end != End::Left) {
            let is_known = self.map().ended().contains_key(&shard)
                || self.unnamed_ends.contains(&(shard, end));
            if !is_known {
                self.on_shard_end(shard, end);
                has_news = true;
            }
        }
        if has_news {
            self.name_ends(&self.statuses(&Slots::all()));
        }
    }

    /// The other shards that may have a copy of a slot. A failover group has none.
    pub(crate) fn peer_shards(
        &self,
        now_ms: u64,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> BTreeMap<ShardId, Peer> {
        let peer = |(shard, primary): (ShardId, NodeIndex)| {
            let node = &nodes[primary];
            let is_starting = self.asked(shard).is_some_and(|it| now_ms < it.starting_until_ms);
            let peer = match node.as_claimant() {
                Some(claimant) => claimant,
                _ if node.is(NodeFlags::FAILING) => Peer::Unavailable,
                _ if self.unanswered_ms(shard, now_ms) < ANSWER_MS => Peer::Working,
                _ if is_starting => Peer::Starting,
                _ => Peer::Unavailable,
            };
            (shard, peer)
        };
        let is_other = |&(shard, _): &(ShardId, _)| shard != nodes.me().shard && !self.is_group;
        leaders.primaries().filter(is_other).map(peer).collect()
    }
}
