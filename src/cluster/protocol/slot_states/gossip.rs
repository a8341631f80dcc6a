//! Exchanging the slot map with other nodes. Every heartbeat carries a digest of the map, and two
//! nodes whose digests differ send each other their maps.
//!
//! The map holds the newest ownership *version* of each slot and the newest term of each shard
//! (`consensus::slot_map`). A *claim* is a version derived from the heartbeat of a *foreign*
//! primary, one that runs Redis or Valkey. A shard has *ended* when it no longer has any node.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use base::sort::CollectByInserting;
use consensus::slot_map::{
    PeerShard, RangeMap, ShardEnd, SlotGossip, SlotSpan, Slots, VersionKind,
};
use rustc_hash::FxHasher;
use siphasher::sip::SipHasher13;

use super::{ANSWER_MS, SlotStates};
use crate::protocol::peers::NODES_MAX;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{Leaders, NodeFlags, NodeIndex, Nodes, ShardId};

/// An incrementally updated hash of the map. With scattered slots the map has thousands of ranges,
/// so only the versions that have changed are hashed again.
pub(super) struct Digest {
    /// The hash of each slot's version. It is 0 for a slot without a version, and for a claim,
    /// because nodes need not agree on claims.
    of_versions: RangeMap<u64>,
    /// The hash of the terms and of `of_versions`, which is sent in heartbeats.
    of_map: u64,
}

impl Digest {
    pub(super) fn of(map: &SlotGossip<ShardId>) -> Digest {
        let mut digest = Digest { of_versions: RangeMap::of(SlotSpan::ALL, 0), of_map: 0 };
        digest.update(map);
        digest
    }

    /// Updates the digest. `changed` has all terms, but only the versions that may have changed.
    pub(super) fn update(&mut self, changed: &SlotGossip<ShardId>) {
        self.of_versions.set_all(&changed.versions.filter_map(|version| {
            Some(if version.kind == VersionKind::Claim { 0 } else { hash::<SipHasher13>(version) })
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
    /// The map for `slots` as it is sent to other nodes. The claims of foreign primaries are left
    /// out, because two nodes may use different IDs for a foreign shard. Each node hears those
    /// claims directly instead.
    pub(crate) fn shared_map(
        &self,
        slots: &Slots,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> SlotGossip<ShardId> {
        let SlotGossip { terms, versions } = self.map().gossip(slots);
        let is_ours = |shard| {
            let primary = leaders.primary(shard).map(|index| &nodes[index]);
            primary.is_some_and(|primary| primary.is(NodeFlags::MYSELF) || primary.has_slot_map())
        };

        let versions = versions.filter_map(|&version| {
            let is_shared = version.kind != VersionKind::Claim || is_ours(version.owner);
            is_shared.then_some(version)
        });
        SlotGossip { terms, versions }
    }

    /// A hash of the whole map, which nodes compare on every heartbeat.
    pub(crate) fn map_digest(&self) -> u64 {
        self.digest.of_map
    }

    /// The number of ranges in a message that contains the whole map, not counting claims.
    pub(crate) fn map_len(&self) -> usize {
        self.digest.of_versions.len()
    }

    /// A message with the whole map. If `wants_reply` is set, a receiver that knows more replies
    /// with its own map.
    pub(crate) fn map_message(
        &self,
        wants_reply: bool,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> BusMessage {
        BusMessage::Map {
            map: self.shared_map(&Slots::all(), leaders, nodes),
            ended: self.known_ends(),
            wants_reply,
        }
    }

    /// Whether a peer's map is plausible enough to be merged.
    pub(crate) fn is_possible_map(&self, map: &SlotGossip<ShardId>) -> bool {
        let known = &self.map().terms().0;
        let new_terms = map.terms.0.keys().filter(|shard| !known.contains_key(shard)).count();
        // The primary of a failover group owns all slots.
        let is_whole = map.versions.iter().all(|(span, _)| span == SlotSpan::ALL);
        known.len() + new_terms <= NODES_MAX && (is_whole || !self.is_group)
    }

    /// The ended shards as other nodes should see them. To them, a shard that this node has left is
    /// just dissolved.
    pub(crate) fn known_ends(&self) -> BTreeMap<ShardId, ShardEnd> {
        let for_others = |end| if end == ShardEnd::Left { ShardEnd::Dissolved } else { end };
        self.map()
            .ended()
            .iter()
            .map(|(&shard, &end)| (shard, for_others(end)))
            .collect_by_inserting()
    }

    /// Merges the ended shards that a peer knows. Without this, ownership recovery would wait
    /// forever for a migration source that ended before this node joined the cluster.
    pub(crate) fn learn_ends(&mut self, ended: &BTreeMap<ShardId, ShardEnd>) {
        let mut has_news = false;
        for (&shard, &end) in ended.iter().filter(|(_, end)| **end != ShardEnd::Left) {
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

    /// The other shards that may have a copy of a slot, and whether each can be expected to answer
    /// questions about it. A failover group has none, because it is a single shard.
    pub(crate) fn peer_shards(
        &self,
        now_ms: u64,
        leaders: &Leaders,
        nodes: &Nodes,
    ) -> BTreeMap<ShardId, PeerShard> {
        let peer = |(shard, primary): (ShardId, NodeIndex)| {
            let node = &nodes[primary];
            let is_starting =
                self.asked(shard).is_some_and(|asked| now_ms < asked.starting_until_ms);
            let peer = match node.as_claimant() {
                Some(claimant) => claimant,
                _ if node.is(NodeFlags::FAILING) => PeerShard::Unavailable,
                _ if self.unanswered_ms(shard, now_ms) < ANSWER_MS => PeerShard::Working,
                _ if is_starting => PeerShard::Starting,
                _ => PeerShard::Unavailable,
            };
            (shard, peer)
        };

        let is_other = |&(shard, _): &(ShardId, _)| shard != nodes.me().shard && !self.is_group;
        leaders.primaries().filter(is_other).map(peer).collect_by_inserting()
    }
}
