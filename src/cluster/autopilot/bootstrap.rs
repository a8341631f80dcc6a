//! Lets new nodes agree on the [`BootstrapConfig`] of a single cluster: its ID, and the role of
//! each node.
//!
//! The protocol is single-decree Paxos (Lamport, "Paxos Made Simple"):
//!
//! - A quorum is the set of all nodes that the seeds resolve to at one moment. It must have at
//!   least `cluster-bootstrap-nodes` nodes.
//! - The seeds may resolve to more nodes later, but any two quorums share a node. A second config
//!   is therefore never chosen, even if nodes crash or are cut off.
//! - A greeting carries the whole state of an [`Acceptor`], and so replaces all four Paxos
//!   messages: prepare, promise, accept and accepted.
//! - The node with the lowest ID is the proposer.
//!
//! The *seeds* are the addresses in `cluster-seeds`. A *greeting* is the message in which a node
//! describes itself to them (`joining.rs`).

use std::hash::Hasher;

use base::rng::Rng;
use base::sort::CompactSort;
use consensus::shard::Term;
use serde::{Deserialize, Serialize};

use super::joining::{Candidate, Stage};
use super::seeds::{Answer, Answers};
use super::view;
use crate::planner::{self, BootstrapRole, Shape};
use crate::protocol::{BootstrapNode, Cluster, ClusterId, Env, NodeId, ShardId};

/// What a new node has promised and accepted. This is on disk before any peer learns of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Acceptor {
    /// The highest ballot seen. No config with a lower ballot is accepted any more. A ballot is
    /// represented as a [`Term`], whose `primary` is the proposer.
    promised: Option<Term<NodeId>>,
    /// The last accepted config, and the ballot in which it was proposed.
    accepted: Option<(Term<NodeId>, BootstrapConfig)>,
}

/// The value that Paxos decides on: the ID of the new cluster, and the role of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BootstrapConfig {
    id: ClusterId,
    #[serde(rename = "founders")]
    nodes: Vec<BootstrapNode>,
}

impl Acceptor {
    /// The ballot of the last accepted config.
    fn accepted_in(&self) -> Option<Term<NodeId>> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }
}

/// The nodes that may bootstrap a cluster together, including this one, ordered by ID.
pub(super) struct Quorum<'a>(Vec<(&'a Answer, &'a Candidate)>);

/// A hash that is equal on two nodes if their seeds name the same nodes.
pub(super) fn hash(answers: &Answers<'_>) -> u64 {
    let mut hasher = siphasher::sip::SipHasher::new();
    for id in answers.keys() {
        hasher.write(id.as_bytes());
    }
    hasher.finish()
}

/// Checks that the node with data may become a primary or, if none has data, that any node may.
fn check_primary(nodes: &[(&Answer, &Candidate)]) -> Result<(), String> {
    const SETTINGS: &str = "cluster-replica-no-failover yes or replica-priority 0";
    match nodes.iter().find(|(_, candidate)| candidate.has_data) {
        Some((Answer { address, .. }, candidate)) if candidate.must_not_lead => Err(format!(
            "the node at {}:{} has data and must become a primary, but has {SETTINGS}",
            address.ip, address.port
        )),
        None if nodes.iter().all(|(_, candidate)| candidate.must_not_lead) => {
            Err(format!("no bootstrap node may become a primary: all have {SETTINGS}"))
        }
        _ => Ok(()),
    }
}

impl<'a> Quorum<'a> {
    /// Forms a quorum from the answers of all seeds. The error says why these nodes are not one.
    pub(super) fn of(answers: &Answers<'a>, me: NodeId, size_min: usize) -> Result<Self, String> {
        if answers.len() < size_min {
            let count = answers.len();
            return Err(format!(
                "cluster-bootstrap-nodes is {size_min}, but the seeds name only {count}"
            ));
        }
        if !answers.contains_key(&me) {
            return Err("the seeds do not name this node".into());
        }

        let named = Some(hash(answers));
        let mut nodes = Vec::new();
        for &(address, answer) in answers.values() {
            let problem = match &answer.greeting.stage {
                Stage::New { candidate } if candidate.named == named => {
                    nodes.push((answer, &**candidate));
                    continue;
                }
                Stage::New { candidate } if candidate.named.is_none() => "does not reach all seeds",
                Stage::New { .. } => "has seeds that name other nodes",
                Stage::Loading {} => "loads its data",
                Stage::Alone {} => "has no cluster-seeds",
                Stage::Member { .. } | Stage::HasLeft {} => "has been in a cluster",
                Stage::OtherName {} => "has another cluster-name",
            };
            return Err(format!("the node at {address} {problem}"));
        }

        let mut with_data = nodes.iter().filter(|(_, candidate)| candidate.has_data);
        if let (Some((first, _)), Some((second, _))) = (with_data.next(), with_data.next()) {
            let first = &first.address;
            let second = &second.address;
            return Err(format!(
                "the nodes at {}:{} and {}:{} both have data, but only one bootstrap node may \
                 have any",
                first.ip, first.port, second.ip, second.port
            ));
        }
        check_primary(&nodes)?;
        Ok(Quorum(nodes))
    }

    fn acceptors(&self) -> impl Iterator<Item = &Acceptor> {
        self.0.iter().map(|(_, candidate)| &candidate.acceptor)
    }

    fn proposer(&self) -> NodeId {
        self.0.first().expect("a quorum has this node").0.node
    }

    /// Drafts a new bootstrap config for these nodes.
    fn draft(&self, shape: Shape, rng: &mut Rng) -> BootstrapConfig {
        let mut nodes = self.0.clone();
        nodes.compact_sort_by_key(|&(answer, _)| (&answer.address.ip, answer.address.bus_port));
        let domains = view::number_domains(
            nodes.iter().map(|(answer, candidate)| (&*candidate.zone, &*answer.address.ip)),
        );
        let with_data = nodes.iter().position(|(_, candidate)| candidate.has_data);
        let may_lead = Vec::from_iter(nodes.iter().map(|(_, candidate)| !candidate.must_not_lead));

        let to_node = |BootstrapRole { node, replica_of, slots }: BootstrapRole| {
            let (answer, candidate) = nodes[node];
            let shard = candidate.shard.unwrap_or_else(|| ShardId::random(rng));
            BootstrapNode {
                id: answer.node,
                shard,
                address: answer.address.clone(),
                slots,
                replica_of,
            }
        };
        let roles = planner::arrange(&domains, &may_lead, shape, with_data);
        let nodes = roles.into_iter().map(to_node).collect();
        BootstrapConfig { id: ClusterId::MIN | rng.next_u64(), nodes }
    }
}

/// This node as an acceptor and as a proposer.
pub(super) struct Bootstrap {
    acceptor: Acceptor,
    /// When this process accepted its config.
    accepted_ms: Option<u64>,
    rng: Rng,
}

impl Bootstrap {
    pub(super) fn new(acceptor: Acceptor, rng: Rng) -> Bootstrap {
        Bootstrap { acceptor, accepted_ms: None, rng }
    }

    pub(super) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Forgets the promise and the accepted config. Returns whether there was either.
    pub(super) fn abandon(&mut self) -> bool {
        std::mem::take(&mut self.acceptor) != Acceptor::default()
    }

    /// Adopts another acceptor's promise and config, as far as this node's own promise allows.
    pub(super) fn accept(&mut self, other: &Acceptor, now_ms: u64) {
        if other.accepted_in() > other.promised {
            // No correct acceptor has this state.
            return;
        }

        let own = &mut self.acceptor;
        let is_acceptable = other.accepted.as_ref().is_some_and(|(ballot, config)| {
            Some(*ballot) >= own.promised && BootstrapNode::are_valid(&config.nodes)
        });
        own.promised = own.promised.max(other.promised);
        if is_acceptable && other.accepted_in() > own.accepted_in() {
            own.accepted.clone_from(&other.accepted);
            self.accepted_ms = Some(now_ms);
            assert!(own.accepted_in() <= own.promised);
        }
    }

    /// The cluster ID in this node's config, if the whole quorum has accepted that config.
    pub(super) fn chosen(&self, quorum: &Quorum<'_>) -> Option<ClusterId> {
        let (ballot, config) = self.acceptor.accepted.as_ref()?;
        quorum.acceptors().all(|other| other.accepted_in() == Some(*ballot)).then_some(config.id)
    }

    /// Takes the next step of a proposer, if this node `me` is the proposer.
    pub(super) fn propose(&mut self, quorum: &Quorum<'_>, me: NodeId, shape: Shape, now_ms: u64) {
        if quorum.proposer() != me {
            return;
        }
        let Some(ballot) = self.acceptor.promised.filter(|ballot| ballot.primary == me) else {
            // Phase 1: ask for promises for a ballot that is greater than all known ballots.
            let epoch = self.acceptor.promised.map_or(0, |ballot| ballot.epoch).saturating_add(1);
            let promised = Some(Term { epoch, primary: me });
            return self.accept(&Acceptor { promised, accepted: None }, now_ms);
        };

        let is_promised = quorum.acceptors().all(|other| other.promised == Some(ballot));
        if is_promised && self.acceptor.accepted_in() < Some(ballot) {
            // Phase 2: the last accepted config may have been chosen, so it must be proposed again.
            let last = quorum
                .acceptors()
                .filter_map(|acceptor| acceptor.accepted.as_ref())
                .max_by_key(|(ballot, _)| *ballot);
            let config = match last {
                Some((_, config)) => config.clone(),
                None => quorum.draft(shape, &mut self.rng),
            };
            let accepted = Some((ballot, config));
            self.accept(&Acceptor { promised: Some(ballot), accepted }, now_ms);
        }
    }

    /// Completes the bootstrap after learning that the cluster `id` exists, which means that its
    /// config was chosen. If this node is new and has accepted that config, it takes its role and
    /// returns a timeline event.
    pub(super) fn complete(
        &mut self,
        id: ClusterId,
        cluster: &mut Cluster,
        env: Env,
    ) -> Option<String> {
        let is_own = |(_, config): &mut (_, BootstrapConfig)| config.id == id && cluster.is_new();
        let (_, BootstrapConfig { nodes, .. }) = self.acceptor.accepted.take_if(is_own)?;

        self.abandon();
        cluster.peers_mut().set_cluster_id(id);
        if nodes.iter().all(|node| node.id != cluster.me().id) {
            return Some("This node joins the new cluster.".into());
        }

        cluster.bootstrap(&nodes, env.now_ms);
        // The config is old if it was accepted before a restart or at least a node timeout ago. The
        // other nodes may have changed roles since then.
        let age_ms = self.accepted_ms.map(|at_ms| env.now_ms.abs_diff(at_ms));
        if age_ms.is_none_or(|age_ms| age_ms >= cluster.settings().node_timeout_ms) {
            cluster.note_late_bootstrap();
        }
        let shards = nodes.iter().filter(|node| !node.slots.is_empty()).count();
        Some(format!("A new cluster is formed. Nodes: {}. Shards: {shards}.", nodes.len()))
    }
}

#[cfg(test)]
mod tests {
    use base::format;
    use base::limits::{BOOTSTRAP_NODES_MAX, BUS_UNKNOWN_PACKET_BYTES_MAX};

    use super::*;
    use crate::protocol::NodeAddress;

    #[test]
    fn the_largest_config_fits_into_a_greeting() {
        /// Room for the header of the packet, and for the other fields of the greeting.
        const REST_BYTES: usize = 4096;
        let mut rng = Rng::seeded(1);
        let (ip, port) = (["ffff"; 8].join(":").into(), u16::MAX);
        let node = BootstrapNode {
            id: NodeId::random(&mut rng),
            shard: ShardId::random(&mut rng),
            address: NodeAddress { ip, port, tls_port: port, bus_port: port },
            slots: 16_000..16_016,
            replica_of: None,
        };
        let config =
            BootstrapConfig { id: ClusterId::MAX, nodes: vec![node; BOOTSTRAP_NODES_MAX as usize] };
        let bytes = format::encode(&config).len();
        assert!(bytes + REST_BYTES <= BUS_UNKNOWN_PACKET_BYTES_MAX, "{bytes}");
    }
}
