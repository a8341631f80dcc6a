//! The first state of a cluster whose founders have agreed on their roles
//! (`crate::autopilot`). They know each other from the start.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::node::{Address, Node, NodeFlags};
use super::nodes_conf::IP_BYTES_MAX;
use super::{Cluster, Epoch, NodeId, NodeIndex, ShardId, Todo};
use crate::base::limits::SLOTS;
use crate::keyspace::Slot;

/// A node of a new cluster. Its text leaves out empty fields, because the list of all founders must
/// fit into one packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub id: NodeId,
    pub shard: ShardId,
    /// The address at which other nodes reach the node.
    pub address: Address,
    /// The slots that the node owns. Empty for a replica.
    #[serde(default, skip_serializing_if = "Range::is_empty")]
    pub slots: Range<u16>,
    /// The position of its primary in the list of all founders, if the node is a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_of: Option<usize>,
}

impl Founder {
    /// Whether a list from another node is fit for [`Cluster::found`].
    pub fn are_valid(founders: &[Founder]) -> bool {
        let ids: BTreeSet<NodeId> = founders.iter().map(|founder| founder.id).collect();
        let is_valid = |(at, founder): (usize, &Founder)| {
            let is_earlier =
                |primary: usize| primary < at && founders[primary].replica_of.is_none();
            let ip = &founder.address.ip;
            let is_plain = ip.bytes().all(|b| b.is_ascii_alphanumeric() || b".:-_%".contains(&b));
            founder.replica_of.is_none_or(is_earlier)
                && usize::from(founder.slots.end) <= SLOTS
                && is_plain
                && ip.len() <= IP_BYTES_MAX
        };
        ids.len() == founders.len() && founders.iter().enumerate().all(is_valid)
    }
}

impl Cluster {
    /// Makes this new node a member of a new cluster. All members get the same list, in which all
    /// primaries come first. The cluster accepts commands at once, because no other node can have a
    /// newer state.
    pub fn found(&mut self, founders: &[Founder], now_ms: u64) {
        let mut members: Vec<NodeIndex> = Vec::with_capacity(founders.len());
        for (epoch, founder) in (1..).map(Epoch).zip(founders) {
            let Founder { id, shard, address, slots, replica_of } = founder.clone();
            let known = self.nodes.find(&id);
            let node = Node::new(id, shard, NodeFlags::PRIMARY, address.clone(), now_ms);
            let Some(index) = known.or_else(|| self.nodes.insert(node)) else { return };
            self.nodes[index].address = address;
            members.push(index);
            if let Some(primary) = replica_of {
                self.found_replica(index, members[primary]);
                continue;
            }
            self.nodes[index].config_epoch = epoch;
            self.current_epoch = self.current_epoch.max(epoch);
            for slot in slots {
                self.slots.set_owner(Slot(slot), Some(index));
            }
        }
        // A new cluster has no older state that this node must wait for.
        self.run.first_look_ms = Some(0);
        self.mark(Todo::all());
    }

    /// Call this after [`Cluster::found`] if the other founders may have begun long ago. A replica
    /// may have replaced this node by now, so this node waits for news as after a restart.
    pub fn note_late_founding(&mut self) {
        self.run.first_look_ms = None;
    }

    fn found_replica(&mut self, replica: NodeIndex, primary: NodeIndex) {
        let Node { shard, config_epoch, .. } = self.nodes[primary];
        self.nodes[replica].config_epoch = config_epoch;
        if replica == self.myself {
            return self.become_replica_of(primary);
        }
        self.nodes[replica].flags = NodeFlags::REPLICA;
        self.nodes[replica].shard = shard;
        self.set_primary_of(replica, Some(primary));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::cluster::{Settings, State};

    #[test]
    fn the_members_agree_and_serve_at_once() {
        let now_ms = 1_700_000_000_000;
        let mut members: Vec<Cluster> = (1..7)
            .map(|seed| Cluster::new(Settings::default(), Rng::seeded(seed), now_ms))
            .collect();
        let founder = |(index, member): (usize, &Cluster)| Founder {
            id: member.me().id,
            shard: member.me().shard,
            address: Address { ip: "127.0.0.1".into(), port: 7000, tls_port: 0, bus_port: 17_000 },
            slots: match index {
                0..3 => (index * 16_384 / 3) as u16..((index + 1) * 16_384 / 3) as u16,
                _ => 0..0,
            },
            replica_of: index.checked_sub(3),
        };
        let founders: Vec<Founder> = members.iter().enumerate().map(founder).collect();
        for member in &mut members {
            member.found(&founders, now_ms);
            member.update_state(now_ms);
            assert_eq!((member.state(), member.size()), (State::Ok, 3));
            assert_eq!((member.nodes.len(), member.current_epoch()), (6, Epoch(3)));
            let mine = founders.iter().find(|founder| founder.id == member.me().id).unwrap();
            assert_eq!(member.slots.count_of(member.myself()), mine.slots.len());
            for founder in &founders {
                let node = &member.nodes[member.nodes.find(&founder.id).unwrap()];
                let primary = node.replica_of.map(|primary| member.nodes[primary].id);
                assert_eq!(primary, founder.replica_of.map(|at| founders[at].id));
                assert_eq!(node.is_primary(), founder.replica_of.is_none());
            }
        }
    }
}
