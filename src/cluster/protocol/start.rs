//! The first state of a node: new, from nodes.conf, or as a founder of a cluster. Founders have
//! agreed on their roles (`crate::autopilot`), and know each other from the start.

use std::collections::BTreeSet;
use std::ops::Range;

use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;
use consensus::shard::{Saved, Term};
use consensus::slot_map::Command;
use serde::{Deserialize, Serialize};

use super::NodesConfError;
use super::routing::{Open, Reader, SlotSource};
use super::store::{Additions, IP_BYTES_MAX, LostAddress, NodesConf};
use crate::protocol::{
    Address, Cluster, Entries, Epoch, Leaders, Leaving, Node, NodeFlags, NodeId, NodeIndex, Nodes,
    Outbox, Peers, Profile, Role, Routing, Settings, ShardId, SlotStates, Store, Todo, Urgency,
};

/// A node of a new cluster. Its text leaves out empty fields, because the list of all founders must
/// fit into one packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub id: NodeId,
    /// The shard that the node is in before the founding. With any other ID, the founders begin
    /// with different slot maps, and the cluster is down until heartbeats have corrected them.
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
    /// Creates a new node. It has a random id and no slots, and knows no other nodes.
    pub fn new(settings: Settings, mut rng: Rng, now_ms: u64) -> Self {
        let mut nodes = Nodes::default();
        let flags = NodeFlags::MYSELF | NodeFlags::PRIMARY;
        let id = NodeId::random(&mut rng);
        let shard = ShardId::random(&mut rng);
        let me = Node::new(id, shard, flags, Address::default(), now_ms);
        let myself = nodes.insert(me).expect("the table is empty");
        nodes.set_myself(myself);
        let mut cluster =
            Cluster::assemble(settings, nodes, Leaders::default(), Saved::default(), rng);
        cluster.refresh_leaders();
        cluster.peers.note_first_place(&cluster.settings);
        cluster.store.request_save(Urgency::Sync);
        cluster
    }

    fn assemble(
        settings: Settings,
        nodes: Nodes,
        leaders: Leaders,
        member: Saved<NodeId>,
        mut rng: Rng,
    ) -> Cluster {
        let shard = nodes.me().shard;
        let slot_states = SlotStates::start(shard, &Default::default(), settings.is_group());
        let mut cluster = Cluster {
            role: Role::start(&nodes, member, leaders.term_of(shard)),
            peers: Peers::new(nodes, Rng::seeded(rng.next_u64())),
            slot_states: SlotSource::new(slot_states),
            settings,
            leaders,
            routing: Routing::default(),
            store: Store::default(),
            leaving: Leaving::default(),
            libraries: Default::default(),
            shared: Default::default(),
            entries: Entries::default(),
            ownership: Default::default(),
            out: Outbox::default(),
            rng,
        };
        cluster.mark(Todo::LEADERS);
        cluster.apply_settings();
        cluster
    }

    /// Replaces the settings, for example after CONFIG SET.
    pub fn configure(&mut self, settings: Settings) {
        if settings != self.settings {
            self.settings = settings;
            self.apply_settings();
        }
    }

    fn apply_settings(&mut self) {
        self.peers.describe_myself(&self.settings);
        // The settings decide which additions nodes.conf has.
        self.store.request_save(Urgency::Write);
        self.mark(Todo::UPDATE_STATE | Todo::SHARD | Todo::FAILOVER);
    }

    // ---- nodes.conf

    /// The text of nodes.conf (Redis: clusterSaveConfig).
    pub fn to_nodes_conf(&self) -> String {
        let (current, vote) = (self.leaders.current_epoch(), self.leaders.last_vote_epoch());
        let nodes = self.router().node_lines(NodeFlags::HANDSHAKE, Reader::File);
        let slot_map = Some(self.slot_states.map().saved()).filter(|it| *it != Default::default());
        nodes + &NodesConf::vars(current, vote, &Additions { slot_map, ..self.additions() })
    }

    /// The additions to nodes.conf, without the slot map.
    pub(super) fn additions(&self) -> Additions {
        let saved = self.role.shard().saved();
        let keeps_promise = self.members().is_governed() || self.settings.replicas_to_ack.is_on();
        let is_member =
            saved.lists != Default::default() || keeps_promise && saved.promised.is_some();
        let nodes = || self.peers.nodes.values();
        let in_use: BTreeSet<ShardId> = nodes().map(|node| node.shard).collect();
        let shards = self.leaders.records().iter().filter(|(shard, _)| in_use.contains(shard));
        let lost = nodes().filter(|node| node.is(NodeFlags::NOADDR) && !node.lost_ip.is_empty());
        let (affiliation, first_place) = self.peers.saved();
        Additions {
            member: if is_member { saved.clone() } else { Saved::default() },
            shards: shards.map(|(&shard, record)| (shard, record.clone())).collect(),
            slot_map: None,
            lost_addresses: lost
                .map(|node| LostAddress { node: node.id, ip: node.lost_ip.clone() })
                .collect(),
            former_shards: self.ownership.former_shards.clone(),
            first_place,
            affiliation,
            autopilot: self.store.autopilot_state().into(),
            failover_group: self.settings.group.as_deref().map(String::from),
        }
    }

    /// Creates a node from the text of nodes.conf.
    pub fn from_nodes_conf(
        text: &[u8],
        settings: Settings,
        mut rng: Rng,
        now_ms: u64,
    ) -> Result<Cluster, NodesConfError> {
        let file = NodesConf::parse(text, Rng::seeded(rng.next_u64()), now_ms)?;
        let saved = file.additions;
        if saved.affiliation.has_left() && settings.has_seeds() {
            // The node is wanted again. For example, a StatefulSet grows on its old volumes.
            return Ok(Cluster::new(settings, rng, now_ms));
        }
        let leaders = Leaders::restore(file.current_epoch, file.last_vote_epoch, saved.shards);
        let mut cluster = Cluster::assemble(settings, file.nodes, leaders, saved.member, rng);
        cluster.peers.restore(saved.affiliation, saved.first_place);
        cluster.store.restore(saved.autopilot, saved.failover_group.is_some());
        cluster.ownership.former_shards = saved.former_shards;

        let shard = cluster.me().shard;
        let is_file_of_redis = saved.slot_map.is_none();
        let mut map = saved.slot_map.unwrap_or_default();
        map.ended.remove(&shard);
        let mut states = SlotStates::start(shard, &map, cluster.settings.is_group());
        if is_file_of_redis {
            // Redis has no slot map, so the slots in the line of each node become its claims.
            for (&owner, slots) in &file.owned {
                let Profile { shard, config_epoch, .. } = *cluster.peers.nodes[owner];
                states.assign(shard, config_epoch.0, slots);
            }
        }
        // With members, the log alone says which slots are open.
        if !cluster.role.has_members() {
            for (slot, open) in file.open {
                let command = match open {
                    Open::MigratingTo(to) => Command::SetMigrating(cluster.nodes()[to].shard),
                    Open::ImportingFrom(from) => Command::SetImporting(cluster.nodes()[from].shard),
                };
                states.reopen(slot, command);
            }
        }
        cluster.slot_states = SlotSource::new(states);
        if is_file_of_redis && file.owned.contains_key(&cluster.myself()) {
            cluster.adopt_config_epoch_as_term();
        }

        cluster.leaders.update(&cluster.peers.nodes, |node| file.owned.contains_key(&node));
        cluster.out.todo.remove(Todo::LEADERS);
        cluster.refresh_leaders();
        // The current epoch can be smaller than a config epoch only if the file was edited.
        cluster.leaders.note_epoch(cluster.leaders.max_epoch(&cluster.peers.nodes));
        Ok(cluster)
    }

    /// Redis has no terms, but its config epoch also identifies the newest primary of a shard. So
    /// that epoch becomes the first term of a primary that starts from a file of Redis.
    fn adopt_config_epoch_as_term(&mut self) {
        let Profile { id: primary, shard, config_epoch: Epoch(epoch), .. } = **self.me();
        if self.me().is_primary() && epoch > 0 {
            self.set_term(shard, Term { epoch, primary });
            self.with_role(|role, cx| role.reload_protocol(cx));
        }
    }

    /// Whether this node of a failover group has read the nodes.conf of a cluster with several
    /// shards. False for each file that a group has written, so that no peer can prevent a start.
    pub fn is_group_from_cluster_file(&self) -> bool {
        let owners = self.peers.nodes.iter().filter(|&(index, _)| self.routing.owns_slots(index));
        self.settings.is_group() && !self.store.has_group_file() && owners.count() > 1
    }

    // ---- founding

    /// Makes this new node a founder of a cluster. All founders get the same list, in which the
    /// primaries come first. The cluster accepts commands at once, because no other node can have a
    /// newer state.
    pub fn found(&mut self, founders: &[Founder], now_ms: u64) {
        let mut indexes: Vec<NodeIndex> = Vec::with_capacity(founders.len());
        for (epoch, founder) in (1..).map(Epoch).zip(founders) {
            let Founder { id, shard, address, slots, replica_of } = founder.clone();
            let known = self.peers.nodes.find(&id);
            let node = Node::new(id, shard, NodeFlags::PRIMARY, address.clone(), now_ms);
            let Some(index) = known.or_else(|| self.peers.nodes.insert(node)) else { return };
            self.peers.nodes.edit(index, |node| node.address = address);
            indexes.push(index);
            if let Some(primary) = replica_of {
                // A primary that gets its slots after the first replica would count as orphaned.
                if !self.peers.nodes.any_replicas() {
                    self.mark(Todo::LEADERS);
                    self.refresh_leaders();
                }
                self.found_replica(index, indexes[primary]);
                continue;
            }
            self.peers.nodes.edit(index, |node| node.config_epoch = epoch);
            if index != self.myself() {
                self.peers.nodes.set_shard(index, shard);
            }
            let shard = self.peers.nodes[index].shard;
            self.leaders.note_epoch(epoch);
            self.change_slots(|states| states.assign(shard, epoch.0, &slots.map(Slot).collect()));
        }
        // A new cluster has no older state that this node must wait for.
        self.routing.skip_start_delay();
        self.mark(Todo::all() - Todo::ANNOUNCE);
        self.refresh_leaders();
    }

    /// Call this after [`Cluster::found`] if the other founders may have begun long ago. A replica
    /// may have replaced this node by now, so it waits for news as after a restart.
    pub(crate) fn note_late_founding(&mut self) {
        self.routing.note_late_founding();
    }

    fn found_replica(&mut self, replica: NodeIndex, primary: NodeIndex) {
        let Profile { shard, config_epoch, .. } = *self.peers.nodes[primary];
        self.peers.nodes.edit(replica, |node| node.config_epoch = config_epoch);
        if replica == self.myself() {
            return self.become_replica_of(primary);
        }
        self.peers.nodes.edit(replica, |node| node.flags = NodeFlags::REPLICA);
        self.peers.nodes.set_shard(replica, shard);
        self.peers.nodes.set_primary_of(replica, Some(primary), &mut self.out);
    }
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;

    use super::*;
    use crate::protocol::{Settings, State};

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
            assert_eq!((member.routing.state(), member.routing.size()), (State::Ok, 3));
            assert_eq!((member.peers.nodes.len(), member.leaders.current_epoch()), (6, Epoch(3)));
            let mine = founders.iter().find(|founder| founder.id == member.me().id).unwrap();
            assert_eq!(member.slots().count_of(member.myself()), mine.slots.len());
            for founder in &founders {
                let node = &member.peers.nodes[member.peers.nodes.find(&founder.id).unwrap()];
                let primary = node.replica_of.map(|primary| member.peers.nodes[primary].id);
                assert_eq!(primary, founder.replica_of.map(|at| founders[at].id));
                assert_eq!(node.is_primary(), founder.replica_of.is_none());
            }
        }
    }
}
