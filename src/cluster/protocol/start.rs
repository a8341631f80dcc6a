//! Creates a node's initial state: from scratch, from nodes.conf, or by bootstrapping a cluster.
//!
//! Bootstrap nodes have already agreed on their roles (see `crate::autopilot`), so they know each
//! other from the start and need no handshake.

use std::collections::BTreeSet;
use std::ops::Range;

use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;
use base::sort::CollectByInserting;
use consensus::shard::{SavedShard, Term};
use consensus::slot_map::SlotCommand;
use serde::{Deserialize, Serialize};

use super::NodesConfError;
use super::routing::{NodeLineReader, OpenSlotPeer, SlotSource};
use super::store::{Additions, IP_BYTES_MAX, LostAddress, NodesConf};
use crate::protocol::{
    Cluster, ClusterNode, ClusterSettings, Epoch, InFlightKeys, Leaders, NodeAddress, NodeFlags,
    NodeId, NodeIndex, NodeProfile, Nodes, Outbox, Peers, Role, Routing, SaveUrgency, ShardId,
    ShardLogEntries, SlotStates, Store, Todo,
};

/// One of the nodes that bootstrap a new cluster. Empty fields are not serialized, because the list
/// of all bootstrap nodes must fit into one packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapNode {
    pub id: NodeId,
    /// The node's shard ID before the bootstrap. With any other ID the nodes would start with
    /// different slot maps, and the cluster would be down until heartbeats reconciled them.
    pub shard: ShardId,
    /// The address at which other nodes reach the node.
    pub address: NodeAddress,
    /// The slots that the node owns. Empty for a replica.
    #[serde(default, skip_serializing_if = "Range::is_empty")]
    pub slots: Range<u16>,
    /// For a replica, the index of its primary in the list of bootstrap nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_of: Option<usize>,
}

impl BootstrapNode {
    /// Whether a list received from another node is safe to pass to [`Cluster::bootstrap`].
    pub fn are_valid(nodes: &[BootstrapNode]) -> bool {
        let ids: BTreeSet<NodeId> = nodes.iter().map(|node| node.id).collect();
        let is_valid = |(index, node): (usize, &BootstrapNode)| {
            let is_earlier_primary =
                |primary: usize| primary < index && nodes[primary].replica_of.is_none();
            let ip = &node.address.ip;
            let is_plain = ip.bytes().all(|b| b.is_ascii_alphanumeric() || b".:-_%".contains(&b));
            node.replica_of.is_none_or(is_earlier_primary)
                && usize::from(node.slots.end) <= SLOTS
                && is_plain
                && ip.len() <= IP_BYTES_MAX
        };
        ids.len() == nodes.len() && nodes.iter().enumerate().all(is_valid)
    }
}

impl Cluster {
    /// Creates a new node. It has a random id and no slots, and knows no other nodes.
    pub fn new(settings: ClusterSettings, mut rng: Rng, now_ms: u64) -> Self {
        let mut nodes = Nodes::default();
        let flags = NodeFlags::MYSELF | NodeFlags::PRIMARY;
        let id = NodeId::random(&mut rng);
        let shard = ShardId::random(&mut rng);
        let me = ClusterNode::new(id, shard, flags, NodeAddress::default(), now_ms);
        let myself = nodes.insert(me).expect("the table is empty");
        nodes.set_myself(myself);

        let mut cluster =
            Cluster::assemble(settings, nodes, Leaders::default(), SavedShard::default(), rng);
        cluster.slot_context().refresh_leaders();
        cluster.peers.note_first_place(&cluster.settings);
        cluster.store.request_save(SaveUrgency::Sync);
        cluster
    }

    /// Builds the components around a node table. `member` is this node's persisted state in its
    /// shard's consensus protocol.
    fn assemble(
        settings: ClusterSettings,
        nodes: Nodes,
        leaders: Leaders,
        member: SavedShard<NodeId>,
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
            in_flight: InFlightKeys::default(),
            libraries: Default::default(),
            shared: Default::default(),
            entries: ShardLogEntries::default(),
            ownership: Default::default(),
            out: Outbox::default(),
            rng,
        };
        cluster.out.mark(Todo::LEADERS);
        cluster.apply_settings();
        cluster
    }

    /// Replaces the settings, for example after CONFIG SET.
    pub fn configure(&mut self, settings: ClusterSettings) {
        if settings != self.settings {
            self.settings = settings;
            self.apply_settings();
        }
    }

    fn apply_settings(&mut self) {
        self.peers.describe_myself(&self.settings);
        // The settings determine which additions are written to nodes.conf.
        self.store.request_save(SaveUrgency::Write);
        self.out.mark(Todo::UPDATE_STATE | Todo::SHARD | Todo::FAILOVER);
    }

    // ---- nodes.conf

    /// Serializes the state in nodes.conf format (Redis: clusterSaveConfig).
    pub fn to_nodes_conf(&self) -> String {
        let current_epoch = self.leaders.current_epoch();
        let last_vote_epoch = self.leaders.last_vote_epoch();
        let nodes = self.router().node_lines(NodeFlags::HANDSHAKE, NodeLineReader::File);
        let slot_map =
            Some(self.slot_states.map().saved()).filter(|map| *map != Default::default());
        let additions = Additions { slot_map, ..self.additions() };
        nodes + &NodesConf::vars(current_epoch, last_vote_epoch, &additions)
    }

    /// The state that we store in nodes.conf beyond Redis's format, except for the slot map.
    pub(super) fn additions(&self) -> Additions {
        let saved = self.role.shard().saved();
        // An election promise only needs to survive a restart if quorum mode is on or configured.
        let keeps_promise =
            self.members().is_quorum_mode() || self.settings.replicas_to_ack.is_on();
        let is_member =
            saved.config != Default::default() || (keeps_promise && saved.promised.is_some());

        let nodes = || self.peers.nodes.values();
        let in_use: BTreeSet<ShardId> = nodes().map(|node| node.shard).collect_by_inserting();
        let shards = self.leaders.records().iter().filter(|(shard, _)| in_use.contains(shard));
        let lost = nodes().filter(|node| node.is(NodeFlags::NOADDR) && !node.lost_ip.is_empty());

        let (affiliation, first_place) = self.peers.saved();
        Additions {
            member: if is_member { saved.clone() } else { SavedShard::default() },
            shards: shards.map(|(&shard, record)| (shard, record.clone())).collect_by_inserting(),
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
        settings: ClusterSettings,
        rng: Rng,
        now_ms: u64,
    ) -> Result<Cluster, NodesConfError> {
        let file = NodesConf::parse(text, now_ms)?;
        let saved = file.additions;
        if saved.affiliation.has_left() && settings.has_seeds() {
            // A node that left is being deployed again, as when a StatefulSet scales up onto its
            // old volumes.
            return Ok(Cluster::new(settings, rng, now_ms));
        }

        let leaders = Leaders::restore(file.current_epoch, file.last_vote_epoch, saved.shards);
        let mut cluster = Cluster::assemble(settings, file.nodes, leaders, saved.member, rng);
        cluster.peers.restore(saved.affiliation, saved.first_place);
        cluster.store.restore(saved.autopilot, saved.failover_group.is_some());
        cluster.ownership.former_shards = saved.former_shards;

        let shard = cluster.me().shard;
        let is_redis_file = saved.slot_map.is_none();
        let mut map = saved.slot_map.unwrap_or_default();
        map.ended.remove(&shard);
        let mut states = SlotStates::start(shard, &map, cluster.settings.is_group());
        if is_redis_file {
            // A file written by Redis has no slot map, so treat each node's slots as its claims.
            for (&owner, slots) in &file.owned {
                let NodeProfile { shard, config_epoch, .. } = *cluster.peers.nodes[owner];
                states.assign(shard, config_epoch.0, slots);
            }
        }

        // In quorum mode, the log is the only source of truth for migrating and importing slots.
        if !cluster.role.has_members() {
            for (slot, open) in file.open {
                let command = match open {
                    OpenSlotPeer::MigratingTo(to) => {
                        SlotCommand::SetMigrating(cluster.nodes()[to].shard)
                    }
                    OpenSlotPeer::ImportingFrom(from) => {
                        SlotCommand::SetImporting(cluster.nodes()[from].shard)
                    }
                };
                states.reopen(slot, command);
            }
        }
        cluster.slot_states = SlotSource::new(states);

        if is_redis_file && file.owned.contains_key(&cluster.myself()) {
            cluster.adopt_config_epoch_as_term();
        }

        cluster.leaders.update(&cluster.peers.nodes, |node| file.owned.contains_key(&node));
        cluster.out.todo.remove(Todo::LEADERS);
        cluster.slot_context().refresh_leaders();
        // The current epoch can be smaller than a config epoch only if the file was edited.
        cluster.leaders.note_epoch(cluster.leaders.max_epoch(&cluster.peers.nodes));
        Ok(cluster)
    }

    /// Redis has no terms, but its config epoch likewise identifies the newest primary of a shard.
    /// A primary that starts from a Redis file therefore uses that epoch as its first term.
    fn adopt_config_epoch_as_term(&mut self) {
        let NodeProfile { id: primary, shard, config_epoch: Epoch(epoch), .. } = **self.me();
        if self.me().is_primary() && epoch > 0 {
            self.set_term(shard, Term { epoch, primary });
            self.with_role(|role, cx| role.reload_protocol(cx));
        }
    }

    /// Whether this failover-group node has loaded the nodes.conf of a multi-shard cluster. Always
    /// false for a file written by a group, so that no peer can keep this node from starting.
    pub fn is_group_from_cluster_file(&self) -> bool {
        let owners = self.peers.nodes.iter().filter(|&(index, _)| self.routing.owns_slots(index));
        self.settings.is_group() && !self.store.has_group_file() && owners.count() > 1
    }

    // ---- bootstrapping

    /// Forms a new cluster from `nodes`, which include this one. Every node must be given the same
    /// list, with the primaries first. The cluster accepts commands immediately, because no other
    /// node can have newer state.
    pub fn bootstrap(&mut self, nodes: &[BootstrapNode], now_ms: u64) {
        let mut indexes: Vec<NodeIndex> = Vec::with_capacity(nodes.len());
        for (epoch, node) in (1..).map(Epoch).zip(nodes) {
            let BootstrapNode { id, shard, address, slots, replica_of } = node.clone();
            let known = self.peers.nodes.find(&id);
            let node = ClusterNode::new(id, shard, NodeFlags::PRIMARY, address.clone(), now_ms);
            let Some(index) = known.or_else(|| self.peers.nodes.insert(node)) else { return };
            self.peers.nodes.edit(index, |node| node.address = address);
            indexes.push(index);

            if let Some(primary) = replica_of {
                // Apply the slot assignments before adding the first replica. A primary that got
                // its slots afterwards would count as orphaned.
                if !self.peers.nodes.any_replicas() {
                    self.out.mark(Todo::LEADERS);
                    self.slot_context().refresh_leaders();
                }
                self.bootstrap_replica(index, indexes[primary]);
                continue;
            }

            self.peers.nodes.edit(index, |node| node.config_epoch = epoch);
            if index != self.myself() {
                self.peers.nodes.set_shard(index, shard);
            }
            let shard = self.peers.nodes[index].shard;
            self.leaders.note_epoch(epoch);
            self.slot_context()
                .change_slots(|states| states.assign(shard, epoch.0, &slots.map(Slot).collect()));
        }

        // A new cluster has no older state that this node must wait for.
        self.routing.skip_start_delay();
        self.out.mark(Todo::all() - Todo::ANNOUNCE);
        self.slot_context().refresh_leaders();
    }

    /// Call this after [`Cluster::bootstrap`] if the other nodes may have started long ago. A
    /// replica may have replaced this node in the meantime, so it delays serving as it does after a
    /// restart.
    pub(crate) fn note_late_bootstrap(&mut self) {
        self.routing.note_late_bootstrap();
    }

    /// Makes the bootstrap node `replica`, which may be this node, a replica of `primary`.
    fn bootstrap_replica(&mut self, replica: NodeIndex, primary: NodeIndex) {
        let NodeProfile { shard, config_epoch, .. } = *self.peers.nodes[primary];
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
    use crate::protocol::{ClusterSettings, ClusterState};

    #[test]
    fn the_members_agree_and_serve_at_once() {
        let now_ms = 1_700_000_000_000;
        let mut members: Vec<Cluster> = (1..7)
            .map(|seed| Cluster::new(ClusterSettings::default(), Rng::seeded(seed), now_ms))
            .collect();
        let role = |(index, member): (usize, &Cluster)| BootstrapNode {
            id: member.me().id,
            shard: member.me().shard,
            address: NodeAddress {
                ip: "127.0.0.1".into(),
                port: 7000,
                tls_port: 0,
                bus_port: 17_000,
            },
            slots: match index {
                0..3 => (index * 16_384 / 3) as u16..((index + 1) * 16_384 / 3) as u16,
                _ => 0..0,
            },
            replica_of: index.checked_sub(3),
        };
        let roles: Vec<BootstrapNode> = members.iter().enumerate().map(role).collect();
        for member in &mut members {
            member.bootstrap(&roles, now_ms);
            member.update_state(now_ms);
            assert_eq!((member.routing.state(), member.routing.size()), (ClusterState::Ok, 3));
            assert_eq!((member.peers.nodes.len(), member.leaders.current_epoch()), (6, Epoch(3)));
            let mine = roles.iter().find(|role| role.id == member.me().id).unwrap();
            assert_eq!(member.slots().count_of(member.myself()), mine.slots.len());
            for role in &roles {
                let node = &member.peers.nodes[member.peers.nodes.find(&role.id).unwrap()];
                let primary = node.replica_of.map(|primary| member.peers.nodes[primary].id);
                assert_eq!(primary, role.replica_of.map(|at| roles[at].id));
                assert_eq!(node.is_primary(), role.replica_of.is_none());
            }
        }
    }
}
