//! New nodes agree on the [`Charter`] of one cluster: its ID, and the role of each founder.
//!
//! The protocol is single-decree Paxos (Lamport, "Paxos Made Simple"):
//!
//! - A quorum is the set of all nodes that the seeds name at one moment. The set must have at least
//!   `cluster-bootstrap-nodes` nodes.
//! - The seeds may name more nodes later, but two quorums share a node. So a second charter is
//!   never chosen, even if nodes crash or are cut off.
//! - A greeting carries the whole state of an [`Acceptor`]. So the greeting replaces all messages
//!   of Paxos: prepare, promise, accept and accepted.
//! - The node with the lowest ID proposes.

use std::hash::Hasher;

use base::rng::Rng;
use consensus::shard::Term;
use serde::{Deserialize, Serialize};

use super::joining::{Candidate, Stage};
use super::seeds::{Answer, Answers};
use super::view;
use crate::planner::{self, Seat, Shape};
use crate::protocol::{Cluster, ClusterId, Env, Founder, NodeId, ShardId};

/// What a new node has promised and accepted. This state is on the disk before a peer learns it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Acceptor {
    promised: Option<Term<NodeId>>,
    accepted: Option<(Term<NodeId>, Charter)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Charter {
    id: ClusterId,
    founders: Vec<Founder>,
}

impl Acceptor {
    fn accepted_in(&self) -> Option<Term<NodeId>> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }
}

/// The nodes that may found a cluster together, in the order of their IDs. This node is among them.
pub(super) struct Quorum<'a>(Vec<(&'a Answer, &'a Candidate)>);

/// A hash that is equal on two nodes if their seeds name the same nodes.
pub(super) fn hash(answers: &Answers<'_>) -> u64 {
    let mut hasher = siphasher::sip::SipHasher::new();
    answers.keys().for_each(|id| hasher.write(id.as_bytes()));
    hasher.finish()
}

impl<'a> Quorum<'a> {
    /// `answers` are those of all seeds. The error says why these nodes are no quorum.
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
            let trouble = match &answer.greeting.stage {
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
            return Err(format!("the node at {address} {trouble}"));
        }
        let mut with_data = nodes.iter().filter(|(_, candidate)| candidate.has_data);
        if let (Some((first, _)), Some((second, _))) = (with_data.next(), with_data.next()) {
            let (first, second) = (&first.address, &second.address);
            return Err(format!(
                "the nodes at {}:{} and {}:{} both have data, but only one founder may have any",
                first.ip, first.port, second.ip, second.port
            ));
        }
        Ok(Quorum(nodes))
    }

    fn acceptors(&self) -> impl Iterator<Item = &Acceptor> {
        self.0.iter().map(|(_, candidate)| &candidate.acceptor)
    }

    fn proposer(&self) -> NodeId {
        self.0.first().expect("a quorum has this node").0.node
    }

    /// Makes a new charter for these nodes.
    fn draft(&self, shape: Shape, rng: &mut Rng) -> Charter {
        let mut nodes = self.0.clone();
        nodes.sort_by_key(|&(answer, _)| (&answer.address.ip, answer.address.bus_port));
        let domains = view::number_domains(
            nodes.iter().map(|(answer, candidate)| (&*candidate.zone, &*answer.address.ip)),
        );
        let with_data = nodes.iter().position(|(_, candidate)| candidate.has_data);
        let founder = |Seat { founder, replica_of, slots }: Seat| {
            let (answer, candidate) = nodes[founder];
            let shard = candidate.shard.unwrap_or_else(|| ShardId::random(rng));
            Founder { id: answer.node, shard, address: answer.address.clone(), slots, replica_of }
        };
        let founders =
            planner::arrange(&domains, shape, with_data).into_iter().map(founder).collect();
        Charter { id: ClusterId::MIN | rng.next_u64(), founders }
    }
}

/// This node as an acceptor and as a proposer.
pub(super) struct Founding {
    acceptor: Acceptor,
    /// When this process has accepted its charter.
    accepted_ms: Option<u64>,
    rng: Rng,
}

impl Founding {
    pub(super) fn new(acceptor: Acceptor, rng: Rng) -> Founding {
        Founding { acceptor, accepted_ms: None, rng }
    }

    pub(super) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Forgets the promise and the charter. Returns whether there was either.
    pub(super) fn abandon(&mut self) -> bool {
        std::mem::take(&mut self.acceptor) != Acceptor::default()
    }

    /// Adopts the promise and the charter of another acceptor, as far as this node's promise
    /// allows.
    pub(super) fn accept(&mut self, other: &Acceptor, now_ms: u64) {
        if other.accepted_in() > other.promised {
            // No correct acceptor has this state.
            return;
        }
        let own = &mut self.acceptor;
        let is_acceptable = other.accepted.as_ref().is_some_and(|(ballot, charter)| {
            Some(*ballot) >= own.promised && Founder::are_valid(&charter.founders)
        });
        own.promised = own.promised.max(other.promised);
        if is_acceptable && other.accepted_in() > own.accepted_in() {
            own.accepted.clone_from(&other.accepted);
            self.accepted_ms = Some(now_ms);
            assert!(own.accepted_in() <= own.promised);
        }
    }

    /// The ID in this node's charter, if the whole quorum has accepted that charter.
    pub(super) fn chosen(&self, quorum: &Quorum<'_>) -> Option<ClusterId> {
        let (ballot, charter) = self.acceptor.accepted.as_ref()?;
        quorum.acceptors().all(|other| other.accepted_in() == Some(*ballot)).then_some(charter.id)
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
            // Phase 2: the last accepted charter may have been chosen, so it must be repeated.
            let last =
                quorum.acceptors().filter_map(|it| it.accepted.as_ref()).max_by_key(|it| it.0);
            let charter =
                last.map_or_else(|| quorum.draft(shape, &mut self.rng), |it| it.1.clone());
            let accepted = Some((ballot, charter));
            self.accept(&Acceptor { promised: Some(ballot), accepted }, now_ms);
        }
    }

    /// The cluster `id` exists, so its charter was chosen. If this node is new and has accepted
    /// that charter, this node takes its role. Returns a sentence for the timeline in that case.
    pub(super) fn complete(
        &mut self,
        id: ClusterId,
        cluster: &mut Cluster,
        env: Env,
    ) -> Option<String> {
        let is_own = |(_, charter): &mut (_, Charter)| charter.id == id && cluster.is_new();
        let (_, Charter { founders, .. }) = self.acceptor.accepted.take_if(is_own)?;
        self.abandon();
        cluster.set_cluster_id(id);
        if founders.iter().all(|founder| founder.id != cluster.me().id) {
            return Some("This node joins the new cluster.".into());
        }
        cluster.found(&founders, env.now_ms);
        let age_ms = self.accepted_ms.map(|at_ms| env.now_ms.abs_diff(at_ms));
        if age_ms.is_none_or(|age_ms| age_ms >= cluster.settings().node_timeout_ms) {
            cluster.note_late_founding();
        }
        let shards = founders.iter().filter(|founder| !founder.slots.is_empty()).count();
        Some(format!("A new cluster is formed. Nodes: {}. Shards: {shards}.", founders.len()))
    }
}

#[cfg(test)]
mod tests {
    use base::format;
    use base::limits::{BUS_UNKNOWN_PACKET_BYTES_MAX, FOUNDERS_MAX};

    use super::*;
    use crate::protocol::Address;

    #[test]
    fn the_longest_charter_fits_into_a_greeting() {
        /// Room for the header of the packet, and for the other fields of the greeting.
        const REST_BYTES: usize = 4096;
        let mut rng = Rng::seeded(1);
        let (ip, port) = (["ffff"; 8].join(":").into(), u16::MAX);
        let founder = Founder {
            id: NodeId::random(&mut rng),
            shard: ShardId::random(&mut rng),
            address: Address { ip, port, tls_port: port, bus_port: port },
            slots: 16_000..16_016,
            replica_of: None,
        };
        let charter =
            Charter { id: ClusterId::MAX, founders: vec![founder; FOUNDERS_MAX as usize] };
        let bytes = format::encode(&charter).len();
        assert!(bytes + REST_BYTES <= BUS_UNKNOWN_PACKET_BYTES_MAX, "{bytes}");
    }
}
