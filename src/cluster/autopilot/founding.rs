//! New nodes agree on the [`Charter`] of one cluster: its ID, and the role of each founder.
//!
//! This is single-decree Paxos (Lamport, "Paxos Made Simple"). A quorum is all nodes that the seeds
//! name at one moment, if these are at least `cluster-bootstrap-nodes`. The seeds may name more
//! nodes later. But two quorums share a node, so a second charter is never chosen, although nodes
//! crash or are cut off in between. A greeting carries the whole state of an [`Acceptor`]. So it
//! replaces all messages of Paxos: prepare, promise, accept and accepted. The node with the lowest
//! ID proposes.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::net::SocketAddr;

use super::ClusterId;
use super::seeds::{Answer, Candidate, Stage};
use crate::cluster::found::Founder;
use crate::cluster::words::struct_words;
use crate::cluster::{Cluster, Env, NodeId, ShardId, Todo};
use crate::planner::{self, Seat};
use crate::shard::Term;

/// The state of a new node. It is on the disk before it is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Acceptor {
    promised: Option<Term<NodeId>>,
    accepted: Option<(Term<NodeId>, Charter)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Charter {
    id: ClusterId,
    founders: Vec<Founder>,
}

struct_words!(Acceptor { promised, accepted });
struct_words!(Charter { id, founders });

impl Acceptor {
    fn accepted_in(&self) -> Option<Term<NodeId>> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }
}

/// The nodes of a quorum, in the order of their IDs.
type Quorum<'a> = Vec<(&'a Answer, &'a Candidate)>;

/// Equal on two nodes if their seeds name the same nodes.
pub(super) fn hash(answers: &BTreeMap<NodeId, (SocketAddr, &Answer)>) -> u64 {
    let mut hasher = siphasher::sip::SipHasher::new();
    answers.keys().for_each(|id| hasher.write(id.as_bytes()));
    hasher.finish()
}

impl Cluster {
    /// Follows the state of another acceptor, as far as the own promise allows.
    pub(super) fn accept(&mut self, other: &Acceptor, env: Env) {
        let is_new = self.is_new();
        let own = &mut self.autopilot.stored.acceptor;
        let is_acceptable = other.accepted.as_ref().is_some_and(|(ballot, charter)| {
            Some(*ballot) >= own.promised && Founder::are_valid(&charter.founders)
        });
        let takes_charter = is_acceptable && other.accepted_in() > own.accepted_in();
        let is_absurd = other.accepted_in() > other.promised;
        if !is_new || is_absurd || !takes_charter && other.promised <= own.promised {
            return;
        }
        own.promised = own.promised.max(other.promised);
        if takes_charter {
            own.accepted.clone_from(&other.accepted);
            self.autopilot.seeds.accepted_ms = Some(env.now_ms);
        }
        self.autopilot.is_unsaved = true;
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Takes the next step toward a charter. The error says for what the node waits.
    pub(super) fn propose(&mut self, env: Env) -> Result<(), String> {
        let mut rng = crate::base::rng::Rng::seeded(self.rng.next_u64());
        let (quorum, me) = (self.quorum()?, self.me().id);
        let own = &self.autopilot.stored.acceptor;
        let all = || quorum.iter().map(|(_, candidate)| &candidate.acceptor);
        if let Some((ballot, charter)) = &own.accepted
            && all().all(|other| other.accepted_in() == Some(*ballot))
        {
            self.complete_founding(Some(charter.id), env);
            return Ok(());
        }
        let next = match own.promised {
            _ if quorum[0].0.node != me => None,
            Some(ballot) if ballot.primary == me => {
                let is_promised = all().all(|other| other.promised == Some(ballot));
                (is_promised && own.accepted_in() < Some(ballot)).then(|| {
                    let earlier = all().filter_map(|it| it.accepted.as_ref()).max_by_key(|it| it.0);
                    let charter =
                        earlier.map_or_else(|| self.draft(&quorum, &mut rng), |it| it.1.clone());
                    Acceptor { promised: Some(ballot), accepted: Some((ballot, charter)) }
                })
            }
            other => {
                let epoch = other.map_or(0, |ballot| ballot.epoch).saturating_add(1);
                Some(Acceptor { promised: Some(Term { epoch, primary: me }), accepted: None })
            }
        };
        if let Some(next) = &next {
            self.accept(next, env);
        }
        Err("the founders agree on the new cluster".into())
    }

    /// The nodes that the seeds name, if they may found a cluster.
    fn quorum(&self) -> Result<Quorum<'_>, String> {
        let expected = self.settings.autopilot.bootstrap_nodes;
        if expected == 0 {
            return Err("the seeds lead to no cluster, and cluster-bootstrap-nodes is 0".into());
        }
        let answers = self.all_answers()?;
        if answers.len() < expected {
            let count = answers.len();
            return Err(format!(
                "cluster-bootstrap-nodes is {expected}, but the seeds name only {count}"
            ));
        }
        if !answers.contains_key(&self.me().id) {
            return Err("the seeds do not name this node".into());
        }
        let named = Some(hash(&answers));
        let candidate = |&(address, answer): &(SocketAddr, &'_ Answer)| {
            let trouble = match &answer.greeting.stage {
                Stage::New { candidate } if candidate.named == named => return Ok(()),
                Stage::New { candidate } if candidate.named.is_none() => "does not reach all seeds",
                Stage::New { .. } => "has seeds that name other nodes",
                Stage::Loading {} => "loads its data",
                Stage::Alone {} => "has no cluster-seeds",
                Stage::Member { .. } | Stage::HasLeft {} => "has been in a cluster",
                Stage::OtherName {} => "has another cluster-name",
            };
            Err(format!("the node at {address} {trouble}"))
        };
        answers.values().try_for_each(candidate)?;
        let quorum = answers.into_values().filter_map(|(_, answer)| match &answer.greeting.stage {
            Stage::New { candidate } => Some((answer, candidate)),
            _ => None,
        });
        let quorum: Quorum<'_> = quorum.collect();
        let mut with_data = quorum.iter().filter(|(_, candidate)| candidate.has_data);
        if let (Some((first, _)), Some((second, _))) = (with_data.next(), with_data.next()) {
            let (first, second) = (&first.address, &second.address);
            return Err(format!(
                "the nodes at {}:{} and {}:{} both have data, but only one founder may have any",
                first.ip, first.port, second.ip, second.port
            ));
        }
        Ok(quorum)
    }

    fn draft(&self, quorum: &Quorum<'_>, rng: &mut crate::base::rng::Rng) -> Charter {
        let mut quorum = quorum.clone();
        quorum.sort_by_key(|&(answer, _)| (&answer.address.ip, answer.address.bus_port));
        let domains = super::view::number_domains(
            quorum.iter().map(|(answer, candidate)| (&*candidate.zone, &*answer.address.ip)),
        );
        let with_data = quorum.iter().position(|(_, candidate)| candidate.has_data);
        let founder = |Seat { founder, replica_of, slots }: Seat| {
            let Answer { node: id, address, .. } = quorum[founder].0;
            Founder {
                id: *id,
                shard: ShardId::random(rng),
                address: address.clone(),
                slots,
                replica_of,
            }
        };
        let founders =
            planner::arrange(&domains, self.shape(), with_data).into_iter().map(founder).collect();
        Charter { id: ClusterId::MIN | rng.next_u64(), founders }
    }

    /// Makes this new node a founder, if its charter is that of the existing cluster `id`.
    pub(super) fn complete_founding(&mut self, id: Option<ClusterId>, env: Env) {
        let accepted = self.autopilot.stored.acceptor.accepted.as_ref();
        let Some((_, charter)) = accepted.filter(|(_, it)| Some(it.id) == id && self.is_new())
        else {
            return;
        };
        let founders = charter.founders.clone();
        self.store_id(id);
        if founders.iter().all(|founder| founder.id != self.me().id) {
            return self.note_event("This node joins the new cluster.".into(), env.now_ms);
        }
        let shards = founders.iter().filter(|founder| !founder.slots.is_empty()).count();
        let event =
            format!("A new cluster is formed. Nodes: {}. Shards: {shards}.", founders.len());
        self.note_event(event, env.now_ms);
        self.found(&founders, env.now_ms);
        let age_ms = self.autopilot.seeds.accepted_ms.map(|at_ms| env.now_ms.abs_diff(at_ms));
        if age_ms.is_none_or(|age_ms| age_ms >= self.settings.node_timeout_ms) {
            // A replica may have replaced this founder by now.
            self.run.first_look_ms = None;
        }
    }
}
