//! A new node joins the cluster that its seeds lead to. If the seeds lead only to new nodes, these
//! nodes found a cluster (`founding.rs`). Nodes learn which case applies from [`Greeting`]s.
//!
//! A node does not join a caller, because the caller may have meant the former owner of the
//! address. There is one exception, for this order of events:
//!
//! 1. A cluster grows beyond the nodes that its seeds name.
//! 2. All these nodes lose their volumes, and start as new nodes.
//! 3. The seeds now lead only to new nodes, which would found a second cluster.
//!
//! The remaining nodes of the cluster still greet the addresses of the seeds. So a new node with a
//! `cluster-name` waits before it founds a cluster, and treats a caller with that name as a seed.

use std::net::IpAddr;

use base::format;
use base::rng::Rng;
use serde::{Deserialize, Serialize};

use super::founding::{self, Acceptor, Founding, Quorum};
use super::seeds::{HURRY_MS, Seeds};
use super::status::{Status, Timeline};
use super::{Settings, checks, view};
use crate::protocol::{Cluster, ClusterId, Env, Greeter, LinkId, ShardId, SlotSet};

/// A new node waits this long for a caller, and half a node timeout more. Within that time, a node
/// of an existing cluster looks up its seeds, and notices that a link is dead.
const CALLERS_MS: u64 = 2 * HURRY_MS + 100;

/// What a node says of itself on a probe. Both ends of a probe send greetings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// `failover-group`. Empty if there is none.
    #[serde(deserialize_with = "format::line")]
    group: String,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// The sender has seeds, and has never been in a cluster.
    New { candidate: Box<Candidate> },
    /// The sender is new, but cannot tell yet whether it has data.
    Loading {},
    /// The sender has no seeds, and is in no cluster.
    Alone {},
    /// The sender is in the cluster that the packet's header names. `assigned` are the slots that
    /// have an owner there.
    Member { assigned: SlotSet },
    /// The sender has left its cluster (CLUSTER LEAVE).
    HasLeft {},
    /// No node sends this stage. It replaces the stage of a sender with another `cluster-name`.
    OtherName {},
}

/// A node that may become a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    /// The sender's shard ID, which a founding primary keeps. `None` from an older program.
    #[serde(default)]
    pub(super) shard: Option<ShardId>,
    #[serde(deserialize_with = "format::line")]
    pub(super) zone: String,
    pub(super) has_data: bool,
    /// A hash of the IDs of all nodes that the sender's seeds name, if all have answered.
    pub(super) named: Option<u64>,
    pub(super) acceptor: Acceptor,
}

fn group(cluster: &Cluster) -> &str {
    cluster.settings().group.as_deref().unwrap_or_default()
}

impl Greeting {
    pub(super) fn is_member(&self) -> bool {
        matches!(self.stage, Stage::Member { .. })
    }

    pub(super) fn has_group_of(&self, cluster: &Cluster) -> bool {
        self.group == group(cluster)
    }
}

pub(super) struct Joining {
    seeds: Seeds,
    founding: Founding,
    /// Whether this node has function libraries. They count as data, like keys.
    has_functions: bool,
    /// Since when this new node waits for callers.
    waiting_ms: Option<u64>,
    /// Whether an event of this turn needs a [`Joining::poll`].
    is_due: bool,
}

impl Joining {
    pub(super) fn new(acceptor: Acceptor, rng: Rng) -> Joining {
        let (seeds, founding) = (Seeds::default(), Founding::new(acceptor, rng));
        Joining { seeds, founding, has_functions: false, waiting_ms: None, is_due: false }
    }

    pub(super) fn acceptor(&self) -> &Acceptor {
        self.founding.acceptor()
    }

    pub(super) fn expects_nodes(&self, cluster: &Cluster, now_ms: u64) -> bool {
        self.seeds.expects_nodes(cluster, now_ms)
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    // ---- events

    pub(super) fn wake(&mut self) {
        self.is_due = true;
    }

    pub(super) fn reset(&mut self) {
        self.founding.abandon();
    }

    /// Returns the names to look up.
    pub(super) fn cron(
        &mut self,
        has_functions: bool,
        cluster: &Cluster,
        now_ms: u64,
    ) -> Vec<Box<str>> {
        self.has_functions = has_functions;
        // After the last name is removed, one more poll closes the probes.
        self.is_due |= self.seeds.has_names();
        let due = self.seeds.update_names(cluster, now_ms);
        self.is_due |= self.seeds.has_names();
        due
    }

    pub(super) fn on_lookup(
        &mut self,
        host: &str,
        addresses: Vec<IpAddr>,
        cluster: &Cluster,
        now_ms: u64,
    ) {
        self.seeds.on_lookup(host, addresses, cluster, now_ms);
        self.wake();
    }

    pub(super) fn on_probe_connected(&mut self, link: LinkId) {
        self.seeds.owe_greeting(link);
        self.wake();
    }

    /// Call this when the cluster `id` is known to exist. This node may be one of its founders.
    pub(super) fn on_cluster_seen(
        &mut self,
        id: ClusterId,
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) {
        if let Some(event) = self.founding.complete(id, cluster, env) {
            timeline.note(event, env.now_ms);
            self.wake();
        }
    }

    pub(super) fn on_greeting(
        &mut self,
        greeter: Greeter,
        text: &[u8],
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let Some(mut greeting) = checks::read::<Greeting>(text, greeter.id, cluster, env.now_ms)
        else {
            return cluster.close_link(greeter.link);
        };
        if greeter.has_other_name {
            greeting = Greeting { group: group(cluster).into(), stage: Stage::OtherName {} };
        }
        if let Some(id) = greeter.cluster {
            self.on_cluster_seen(id, timeline, cluster, env);
        }
        if cluster.is_new() {
            if let Stage::New { candidate } = &greeting.stage
                && greeting.has_group_of(cluster)
                && self.seeds.lead_to(&greeter)
            {
                self.founding.accept(&candidate.acceptor, env.now_ms);
            }
            if greeting.is_member() && greeter.is_vouched_for {
                self.seeds.add_caller(&greeter.address, env.now_ms);
            }
        }
        self.seeds.on_greeting(greeter, greeting, env.now_ms);
        self.wake();
    }

    // ---- the end of a turn

    /// Acts on the answers of the seeds. Returns a status if this node was new. The caller then
    /// stores the acceptor. In any case, the caller goes on with [`Joining::send_greetings`].
    pub(super) fn poll(
        &mut self,
        settings: Settings,
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) -> Option<Status> {
        self.seeds.update_probes(cluster, env);
        let status = cluster.is_new().then(|| match self.join_or_found(settings, cluster, env) {
            Ok(event) => {
                timeline.note(event, env.now_ms);
                Status::default()
            }
            Err(reason) => Status::forming(&reason),
        });
        if !cluster.is_new() && !cluster.peers().has_left_cluster() {
            self.seeds.meet_answering_nodes(cluster, env);
        }
        status
    }

    pub(super) fn send_greetings(&mut self, cluster: &mut Cluster, env: Env) {
        self.is_due = false;
        // Paxos needs promises that survive a crash, so the greeting waits for the sync of
        // nodes.conf. `Notice::StateSynced` then causes another call.
        if !cluster.is_new() || cluster.store().is_autopilot_state_synced() {
            self.seeds.greet(self.greeting(cluster, env), cluster, env.now_ms);
        }
    }

    fn has_data(&self, env: Env) -> bool {
        !env.keys.is_empty() || self.has_functions
    }

    fn greeting(&self, cluster: &Cluster, env: Env) -> Greeting {
        let stage = if cluster.peers().has_left_cluster() {
            Stage::HasLeft {}
        } else if cluster.peers().cluster_id().is_some() || cluster.routing().has_assigned_slots() {
            Stage::Member { assigned: cluster.slots().assigned_slots() }
        } else if !cluster.is_new() {
            Stage::Alone {}
        } else if env.copied.is_loading {
            Stage::Loading {}
        } else {
            let candidate = Candidate {
                shard: Some(cluster.me().shard),
                zone: cluster.me().for_clients.zone.to_string(),
                has_data: self.has_data(env),
                named: self.seeds.all_answers(cluster).ok().map(|all| founding::hash(&all)),
                acceptor: self.acceptor().clone(),
            };
            Stage::New { candidate: Box::new(candidate) }
        };
        Greeting { group: group(cluster).into(), stage }
    }

    /// Takes the next step of a new node. Returns a sentence for the timeline when this node is in
    /// a cluster. The error says for what this node waits.
    fn join_or_found(
        &mut self,
        settings: Settings,
        cluster: &mut Cluster,
        env: Env,
    ) -> Result<String, String> {
        assert!(cluster.is_new());
        if env.copied.is_loading {
            return Err("this node loads its data".into());
        }
        let answers = || self.seeds.answers();
        if let Some((at, _)) = answers().find(|(_, it)| !it.greeting.has_group_of(cluster)) {
            return Err(format!("the node at {at} has another failover-group"));
        }
        let members: Vec<_> = answers().filter(|(_, it)| it.greeting.is_member()).collect();
        let Some(&(address, first)) = members.first() else {
            return self.found(settings, cluster, env);
        };
        if let Some((other, _)) = members.iter().find(|(_, it)| it.cluster != first.cluster) {
            return Err(format!("the nodes at {address} and {other} are in different clusters"));
        }
        if self.has_data(env) {
            return Err(format!(
                "the node at {address} is in a cluster, but this node has data of its own. Remove \
                 its data files to let it join"
            ));
        }
        if self.founding.abandon() {
            // The charter may have a role for this node's ID that this node has never learned.
            cluster.reset_identity();
        }
        if let Some(id) = first.cluster {
            cluster.set_cluster_id(id);
        }
        self.seeds.meet(&first.address, cluster, env.now_ms);
        Ok(format!("This node joins the cluster of the node at {address}."))
    }

    /// The part of [`Joining::join_or_found`] for seeds that lead to no cluster.
    fn found(
        &mut self,
        settings: Settings,
        cluster: &mut Cluster,
        env: Env,
    ) -> Result<String, String> {
        let other = self.seeds.answers().find(|(_, it)| it.greeting.stage == Stage::OtherName {});
        if let Some((at, _)) = other {
            return Err(format!("the node at {at} has another cluster-name"));
        }
        let waited_ms = env.now_ms - *self.waiting_ms.get_or_insert(env.now_ms);
        let has_waited = waited_ms >= CALLERS_MS + cluster.settings().node_timeout_ms / 2;
        if cluster.settings().deployment.has_name() && !has_waited {
            return Err("this node looks for a cluster".into());
        }
        if settings.bootstrap_nodes == 0 {
            return Err("the seeds lead to no cluster, and cluster-bootstrap-nodes is 0".into());
        }
        let (me, answers) = (cluster.me().id, self.seeds.all_answers(cluster)?);
        let quorum = Quorum::of(&answers, me, settings.bootstrap_nodes)?;
        if let Some(id) = self.founding.chosen(&quorum) {
            return Ok(self.founding.complete(id, cluster, env).expect("the charter is the own"));
        }
        self.founding.propose(&quorum, me, view::shape(settings, cluster), env.now_ms);
        Err("the founders agree on the new cluster".into())
    }
}
