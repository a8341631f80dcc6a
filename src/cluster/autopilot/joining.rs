//! Gets a new node into a cluster.
//!
//! The node joins the cluster that its seeds lead to. If they only lead to other new nodes, those
//! nodes bootstrap a cluster together (`bootstrap.rs`). [`Greeting`]s tell it which case applies.
//!
//! A node does not normally join a cluster that contacts it, because the caller may have meant the
//! previous owner of the address. There is one exception:
//!
//! 1. A cluster grows beyond the nodes that its seeds name.
//! 2. All these nodes lose their volumes, and start as new nodes.
//! 3. The seeds now lead only to new nodes, which would bootstrap a second cluster.
//!
//! The cluster's remaining nodes still greet the seed addresses. A new node with a `cluster-name`
//! therefore waits before it bootstraps, and treats a caller with that name as a seed.
//!
//! The *seeds* are the addresses in `cluster-seeds`. A *probe* is a link to one of them that
//! carries only greetings (`seeds.rs`), and a *caller* is a node that opens a probe to this one.

use std::net::IpAddr;

use base::format;
use base::rng::Rng;
use serde::{Deserialize, Serialize};

use super::bootstrap::{self, Acceptor, Bootstrap, Quorum};
use super::seeds::{HURRY_MS, Seeds};
use super::status::{PlanStatus, Timeline};
use super::{AutopilotSettings, checks, view};
use crate::protocol::{Cluster, ClusterId, Env, GreetingSender, LinkId, ShardId, SlotSet};

/// A new node waits this long for a caller, and half a node timeout more. Within that time, a node
/// of an existing cluster looks up its seeds, and notices that a link is dead.
const CALLERS_MS: u64 = 2 * HURRY_MS + 100;

/// How a node describes itself on a probe. Both ends of a probe send greetings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// `failover-group`. Empty if there is none.
    #[serde(deserialize_with = "format::line")]
    group: String,
    pub(super) stage: Stage,
}

/// How far the sender of a greeting has come in joining a cluster.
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

/// A node that may take part in a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    /// The sender's shard ID, which it keeps if it becomes a primary. `None` from an older release.
    #[serde(default)]
    pub(super) shard: Option<ShardId>,
    #[serde(deserialize_with = "format::line")]
    pub(super) zone: String,
    pub(super) has_data: bool,
    /// `cluster-replica-no-failover`, or `replica-priority 0` in a failover group.
    #[serde(default)]
    pub(super) must_not_lead: bool,
    /// A hash of the IDs of all nodes that the sender's seeds name, if all have answered.
    pub(super) named: Option<u64>,
    /// The sender's Paxos state in the bootstrap.
    pub(super) acceptor: Acceptor,
}

/// This node's `failover-group`, or an empty string if it has none.
fn group(cluster: &Cluster) -> &str {
    cluster.settings().group.as_deref().unwrap_or_default()
}

impl Greeting {
    pub(super) fn is_member(&self) -> bool {
        matches!(self.stage, Stage::Member { .. })
    }

    /// Whether the sender has the same `failover-group` as this node.
    pub(super) fn has_group_of(&self, cluster: &Cluster) -> bool {
        self.group == group(cluster)
    }
}

/// The state machine that joins or bootstraps a cluster.
///
/// Event handlers record what has happened and set `is_due`. At the end of the event-loop
/// iteration, [`Joining::poll`] acts on it and [`Joining::send_greetings`] tells the peers.
pub(super) struct Joining {
    seeds: Seeds,
    bootstrap: Bootstrap,
    /// Whether this node has function libraries. They count as data, like keys.
    has_functions: bool,
    /// When this new node started waiting for callers.
    waiting_ms: Option<u64>,
    /// Whether an event in this iteration requires a [`Joining::poll`].
    is_due: bool,
}

impl Joining {
    pub(super) fn new(acceptor: Acceptor, rng: Rng) -> Joining {
        Joining {
            seeds: Seeds::default(),
            bootstrap: Bootstrap::new(acceptor, rng),
            has_functions: false,
            waiting_ms: None,
            is_due: false,
        }
    }

    pub(super) fn acceptor(&self) -> &Acceptor {
        self.bootstrap.acceptor()
    }

    /// Whether the seeds name a node that will probably join soon.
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

    /// Drops any bootstrap in progress, because the node has been reset.
    pub(super) fn reset(&mut self) {
        self.bootstrap.abandon();
    }

    /// Runs the periodic work, and returns the host names of the seeds that are due for a DNS
    /// lookup.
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

    /// Call this when the cluster `id` is known to exist. This node may be one of its bootstrap
    /// nodes.
    pub(super) fn on_cluster_seen(
        &mut self,
        id: ClusterId,
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) {
        if let Some(event) = self.bootstrap.complete(id, cluster, env) {
            timeline.note(event, env.now_ms);
            self.wake();
        }
    }

    /// Handles an encoded greeting. It may complete a bootstrap, advance Paxos, or add the sender
    /// as a temporary seed. A greeting that cannot be decoded closes its link.
    pub(super) fn on_greeting(
        &mut self,
        greeter: GreetingSender,
        text: &[u8],
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let Some(mut greeting) = checks::read::<Greeting>(text, greeter.id, cluster, env.now_ms)
        else {
            return cluster.peers_mut().close_link(greeter.link);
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
                self.bootstrap.accept(&candidate.acceptor, env.now_ms);
            }
            if greeting.is_member() && greeter.has_same_name {
                self.seeds.add_caller(&greeter.address, env.now_ms);
            }
        }

        self.seeds.on_greeting(greeter, greeting, env.now_ms);
        self.wake();
    }

    // ---- the end of an event-loop iteration

    /// Acts on the seeds' answers. If this node was new, it returns a status, and the caller must
    /// then persist the acceptor. Either way, the caller continues with
    /// [`Joining::send_greetings`].
    pub(super) fn poll(
        &mut self,
        settings: AutopilotSettings,
        timeline: &mut Timeline,
        cluster: &mut Cluster,
        env: Env,
    ) -> Option<PlanStatus> {
        self.seeds.update_probes(cluster, env);

        let mut status = None;
        if cluster.is_new() {
            status = Some(match self.join_or_bootstrap(settings, cluster, env) {
                Ok(event) => {
                    timeline.note(event, env.now_ms);
                    PlanStatus::default()
                }
                Err(reason) => PlanStatus::forming(&reason),
            });
        }

        if !cluster.is_new() && !cluster.peers().has_left_cluster() {
            self.seeds.meet_answering_nodes(cluster, env);
        }
        status
    }

    pub(super) fn send_greetings(&mut self, cluster: &mut Cluster, env: Env) {
        self.is_due = false;
        // Paxos promises must survive a crash, so the greeting waits until nodes.conf is fsynced.
        // `AutopilotNotice::StateSynced` then triggers another call.
        if !cluster.is_new() || cluster.store().is_autopilot_state_synced() {
            self.seeds.greet(self.greeting(cluster, env), cluster, env.now_ms);
        }
    }

    fn has_data(&self, env: Env) -> bool {
        !env.keys.is_empty() || self.has_functions
    }

    /// The greeting that describes this node's current state.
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
                must_not_lead: cluster.settings().replica_no_failover,
                named: self
                    .seeds
                    .all_answers(cluster)
                    .ok()
                    .map(|answers| bootstrap::hash(&answers)),
                acceptor: self.acceptor().clone(),
            };
            Stage::New { candidate: Box::new(candidate) }
        };
        Greeting { group: group(cluster).into(), stage }
    }

    /// Takes the next step for a new node. Returns a timeline event once the node is in a cluster,
    /// and otherwise an error that says what it is waiting for.
    fn join_or_bootstrap(
        &mut self,
        settings: AutopilotSettings,
        cluster: &mut Cluster,
        env: Env,
    ) -> Result<String, String> {
        assert!(cluster.is_new());
        if env.copied.is_loading {
            return Err("this node loads its data".into());
        }

        let answers = || self.seeds.answers();
        if let Some((address, _)) =
            answers().find(|(_, answer)| !answer.greeting.has_group_of(cluster))
        {
            return Err(format!("the node at {address} has another failover-group"));
        }

        let members: Vec<_> = answers().filter(|(_, answer)| answer.greeting.is_member()).collect();
        let Some(&(address, first)) = members.first() else {
            return self.try_bootstrap(settings, cluster, env);
        };
        if let Some((other, _)) = members.iter().find(|(_, answer)| answer.cluster != first.cluster)
        {
            return Err(format!("the nodes at {address} and {other} are in different clusters"));
        }
        if self.has_data(env) {
            return Err(format!(
                "the node at {address} is in a cluster, but this node has data of its own. Remove \
                 its data files to let it join"
            ));
        }

        if self.bootstrap.abandon() {
            // The bootstrap config may assign this node's ID a role that this node never learned
            // of.
            cluster.reset_identity();
        }
        if let Some(id) = first.cluster {
            cluster.peers_mut().set_cluster_id(id);
        }
        self.seeds.meet(&first.address, cluster, env.now_ms);
        Ok(format!("This node joins the cluster of the node at {address}."))
    }

    /// The part of [`Joining::join_or_bootstrap`] for seeds that lead to no cluster.
    fn try_bootstrap(
        &mut self,
        settings: AutopilotSettings,
        cluster: &mut Cluster,
        env: Env,
    ) -> Result<String, String> {
        let other =
            self.seeds.answers().find(|(_, answer)| answer.greeting.stage == Stage::OtherName {});
        if let Some((address, _)) = other {
            return Err(format!("the node at {address} has another cluster-name"));
        }

        let waited_ms = env.now_ms - *self.waiting_ms.get_or_insert(env.now_ms);
        let has_waited = waited_ms >= CALLERS_MS + cluster.settings().node_timeout_ms / 2;
        if cluster.settings().deployment.has_name() && !has_waited {
            return Err("this node looks for a cluster".into());
        }

        if settings.bootstrap_nodes == 0 {
            return Err("the seeds lead to no cluster, and cluster-bootstrap-nodes is 0".into());
        }
        let me = cluster.me().id;
        let answers = self.seeds.all_answers(cluster)?;
        let quorum = Quorum::of(&answers, me, settings.bootstrap_nodes)?;
        if let Some(id) = self.bootstrap.chosen(&quorum) {
            let event = self.bootstrap.complete(id, cluster, env);
            return Ok(event.expect("this node has accepted the chosen config"));
        }
        self.bootstrap.propose(&quorum, me, view::shape(settings, cluster), env.now_ms);
        Err("the bootstrap nodes are agreeing on the new cluster".into())
    }
}
