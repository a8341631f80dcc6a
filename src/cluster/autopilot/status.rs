//! What operators see of the autopilot: an [`AutopilotStatus`] and a timeline of
//! [`TimelineEvent`]s, which also go to the server log.
//!
//! The *planner* is the node that plans changes for the cluster. It regularly asks all nodes for a
//! report, and sends its status with every such request. It sends events before the orders that
//! they describe, because an order may make another node the planner.

use std::collections::VecDeque;

use base::format;
use serde::{Deserialize, Serialize};

use super::health_issues::HealthIssue;
use super::message::AutopilotMessage;
use super::outbox::Outbox;
use super::switches::Switch;
use super::{AutopilotSettings, scaled_ms, warnings};
use crate::planner::{Plan, PlanWarning, WarningTopic};
use crate::protocol::{Cluster, Env, NodeFlags};

/// A node remembers this many events.
const EVENTS_MAX: usize = 200;
const EVENT_CHARS_MAX: usize = 1000;
/// How many recent steps the planner remembers, to avoid announcing one twice.
const REPEATS_MAX: usize = 256;
/// A status from the planner is stale after this long, per hundred nodes.
const STALE_MS: u64 = 5000;
/// A new node logs why it is waiting once the reason has persisted this long.
const LASTING_MS: u64 = 1000;

/// One line of the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEvent {
    /// When this node learned of the event, on the timer clock.
    #[serde(skip)]
    pub at_ms: u64,
    #[serde(deserialize_with = "format::line")]
    pub text: String,
}

/// What the autopilot does at the moment, in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AutopilotActivity {
    /// No directive and no command has asked for the autopilot.
    Off,
    /// This node is in no cluster yet.
    Forming,
    #[default]
    Idle,
    Working,
    Waiting,
    Paused,
    Left,
}

/// The state of the autopilot, as an operator sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotStatus {
    pub activity: AutopilotActivity,
    /// The running step, or what the autopilot is waiting for.
    pub reason: String,
    /// All health issues, most severe first.
    pub warnings: Vec<HealthIssue>,
    pub lost_slots: u64,
}

/// The part of the [`AutopilotStatus`] that comes from the planner or, on a new node, from joining.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlanStatus {
    pub activity: AutopilotActivity,
    #[serde(deserialize_with = "format::line")]
    pub reason: String,
    #[serde(flatten, with = "warnings")]
    pub warnings: Vec<PlanWarning>,
    pub lost_slots: u64,
}

/// The status that the planner broadcasts to all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct News {
    status: PlanStatus,
    working_nodes: usize,
}

impl AutopilotActivity {
    pub const ALL: [AutopilotActivity; 7] = [
        Self::Off,
        Self::Forming,
        Self::Idle,
        Self::Working,
        Self::Waiting,
        Self::Paused,
        Self::Left,
    ];
}

impl std::fmt::Display for AutopilotActivity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            AutopilotActivity::Off => "off",
            AutopilotActivity::Forming => "forming",
            AutopilotActivity::Idle => "idle",
            AutopilotActivity::Working => "working",
            AutopilotActivity::Waiting => "waiting",
            AutopilotActivity::Paused => "paused",
            AutopilotActivity::Left => "left",
        })
    }
}

impl PlanStatus {
    fn new(activity: AutopilotActivity, reason: &str) -> PlanStatus {
        PlanStatus { activity, reason: reason.into(), ..PlanStatus::default() }
    }

    pub(super) fn forming(reason: &str) -> PlanStatus {
        PlanStatus::new(AutopilotActivity::Forming, reason)
    }

    /// Derives the status from a plan. `is_moving` is whether an earlier step is still running.
    fn of(plan: &Plan, is_moving: bool, before: &PlanStatus) -> PlanStatus {
        let (activity, reason) = match (plan.steps.first(), &plan.obstacle) {
            (Some(step), _) => (AutopilotActivity::Working, &*step.reason),
            _ if is_moving && before.activity == AutopilotActivity::Working => {
                (before.activity, &*before.reason)
            }
            (None, Some(obstacle)) => (AutopilotActivity::Waiting, &**obstacle),
            (None, None) => (AutopilotActivity::Idle, ""),
        };

        // Only a plan that examines the slots finds big or hot keys, so other plans carry those
        // warnings over.
        let about_keys = before
            .warnings
            .iter()
            .filter(|warning| plan.balance_mode.is_none() && warning.topic() == WarningTopic::Key);
        let warnings = plan.warnings.iter().chain(about_keys).cloned().collect();
        PlanStatus {
            warnings,
            lost_slots: plan.lost_slots as u64,
            ..PlanStatus::new(activity, reason)
        }
    }
}

/// This node's copy of the autopilot's status and recent events.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// The last status that this node determined itself or received from the planner.
    status: PlanStatus,
    /// When `status` was last confirmed.
    confirmed_ms: Option<u64>,
    /// The number of live nodes that the planner saw when it determined `status`.
    working_nodes: usize,
    /// When the wait described by `status` began. `None` once it has been logged.
    unlogged_ms: Option<u64>,
    events: VecDeque<TimelineEvent>,
    /// On the planner: whether `status` has yet to be sent to the other nodes.
    has_news: bool,
    /// On the planner: the last steps since the autopilot was idle.
    recent: VecDeque<String>,
}

/// The number of known nodes that are neither marked as failed nor in a handshake.
fn working_nodes(cluster: &Cluster) -> usize {
    cluster.nodes().values().filter(|node| !node.is(NodeFlags::FAIL | NodeFlags::HANDSHAKE)).count()
}

impl Timeline {
    // ---- events

    pub(super) fn events(
        &self,
    ) -> impl DoubleEndedIterator<Item = &TimelineEvent> + ExactSizeIterator {
        self.events.iter()
    }

    /// Adds an event to the timeline of this node.
    pub(super) fn note(&mut self, text: String, now_ms: u64) {
        self.add(log::Level::Info, &text, now_ms);
    }

    /// Adds a warning to the timeline of this node.
    pub(super) fn warn(&mut self, text: String, now_ms: u64) {
        self.add(log::Level::Warn, &text, now_ms);
    }

    /// On the planner: adds events to the timelines of all nodes.
    pub(super) fn announce(
        &mut self,
        texts: Vec<String>,
        outbox: &mut Outbox,
        cluster: &Cluster,
        now_ms: u64,
    ) {
        let event = |text| TimelineEvent { at_ms: now_ms, text };
        let events: Vec<TimelineEvent> = texts.into_iter().map(event).collect();
        if !events.is_empty() {
            outbox.post_to_others(&AutopilotMessage::Events { events: events.clone() }, cluster);
            self.on_events(events, now_ms);
        }
    }

    pub(super) fn on_events(&mut self, events: Vec<TimelineEvent>, now_ms: u64) {
        for event in events.into_iter().take(REPEATS_MAX) {
            self.note(event.text, now_ms);
        }
    }

    fn add(&mut self, level: log::Level, text: &str, at_ms: u64) {
        let text: String = text.chars().take(EVENT_CHARS_MAX).collect();
        log::log!(level, "Autopilot: {text}");
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX - 1));
        self.events.push_back(TimelineEvent { at_ms, text });
    }

    // ---- the status

    pub(super) fn is_active(&self) -> bool {
        self.status.activity != AutopilotActivity::Idle
    }

    /// The status for a client. This node's own knowledge overrides an older status of the planner.
    pub(super) fn current_status(
        &self,
        cluster: &Cluster,
        settings: AutopilotSettings,
        now_ms: u64,
    ) -> PlanStatus {
        let stale_ms = scaled_ms(STALE_MS, cluster);
        let is_current = self.confirmed_ms.is_some_and(|at_ms| now_ms - at_ms < stale_ms);
        let has_request = cluster.peers().is_leaving_cluster() || Switch::Balance.is_on(cluster);
        let has_changed = || self.working_nodes != working_nodes(cluster);
        let known = self.status.clone();

        match known.activity {
            _ if cluster.peers().has_left_cluster() => PlanStatus::new(
                AutopilotActivity::Left,
                "this node can be stopped. CLUSTER RESET or a start with seeds lets it join again",
            ),
            AutopilotActivity::Forming if cluster.is_new() => known,
            _ if cluster.is_new() => PlanStatus::forming("this node looks up its seeds"),
            _ if Switch::Pause.is_on(cluster) => {
                PlanStatus { activity: AutopilotActivity::Paused, reason: String::new(), ..known }
            }
            _ if cluster.settings().has_seeds()
                && !cluster.routing().has_assigned_slots()
                && known.lost_slots == 0 =>
            {
                PlanStatus::forming("this node meets the others")
            }
            // The planner was idle, but has not seen the latest request or change of nodes yet.
            AutopilotActivity::Idle if is_current && (has_request || has_changed()) => PlanStatus {
                activity: AutopilotActivity::Waiting,
                reason: "the planner begins".into(),
                ..known
            },
            _ if is_current => known,
            _ if has_request || cluster.settings().has_seeds() || settings.auto_balance => {
                let reason = if cluster.electorate().reaches_majority() {
                    "no planner reaches this node"
                } else if cluster.settings().is_group() {
                    "most voters are down, out of reach, or have another cluster-name or \
                     cluster-secret: see the server log"
                } else {
                    "most voters are down, out of reach, or have another cluster-name or \
                         cluster-secret: see the server log. Only if their primaries are lost, \
                         send CLUSTER FAILOVER TAKEOVER to a replica of each"
                };
                PlanStatus::new(AutopilotActivity::Waiting, reason)
            }
            _ if self.confirmed_ms.is_none() => PlanStatus::new(AutopilotActivity::Off, ""),
            // Without seeds or a request, the planner stops sending its status. Drop the last one,
            // or its warnings would stay forever.
            _ => PlanStatus::default(),
        }
    }

    /// Sets a status that this node determined itself, and logs the reason for a prolonged wait.
    pub(super) fn set_status(
        &mut self,
        status: PlanStatus,
        outbox: &mut Outbox,
        cluster: &Cluster,
        env: Env,
    ) {
        let is_planning = status.activity != AutopilotActivity::Forming;
        self.working_nodes = working_nodes(cluster);
        self.confirmed_ms = Some(env.now_ms);

        if status != self.status {
            let waits =
                matches!(status.activity, AutopilotActivity::Forming | AutopilotActivity::Waiting);
            self.status = status;
            self.unlogged_ms = waits.then_some(env.now_ms);
            self.has_news |= is_planning;
        }

        let lasting_ms = if is_planning { STALE_MS } else { LASTING_MS };
        if self.unlogged_ms.take_if(|since_ms| env.now_ms - *since_ms >= lasting_ms).is_some() {
            let text = format!("Waiting, because {}.", self.status.reason);
            if is_planning {
                self.announce(vec![text], outbox, cluster, env.now_ms)
            } else {
                self.note(text, env.now_ms)
            }
        }
    }

    /// On the planner: makes the status from a plan, and announces the new steps.
    pub(super) fn show_plan(
        &mut self,
        plan: &Plan,
        is_moving: bool,
        outbox: &mut Outbox,
        cluster: &Cluster,
        env: Env,
    ) {
        let status = PlanStatus::of(plan, is_moving, &self.status);
        let reasons = plan.steps.iter().map(|step| step.reason.clone());
        let sentences = self.keep_new(reasons.collect());
        self.set_status(status, outbox, cluster, env);
        self.announce(sentences, outbox, cluster, env.now_ms);
    }

    /// Filters out sentences that were announced recently, since every plan repeats a step until it
    /// has had its effect.
    fn keep_new(&mut self, mut sentences: Vec<String>) -> Vec<String> {
        if !self.is_active() {
            self.recent.retain(|old| sentences.contains(old));
        }
        sentences.truncate(REPEATS_MAX);
        sentences.retain(|sentence| !self.recent.contains(sentence));
        self.recent.extend(sentences.iter().cloned());
        self.recent.drain(..self.recent.len().saturating_sub(REPEATS_MAX));
        sentences
    }

    // ---- from the planner to the other nodes

    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    /// On the planner: returns the status to broadcast, and marks it as sent.
    pub(super) fn take_news(&mut self) -> News {
        self.has_news = false;
        News { status: self.status.clone(), working_nodes: self.working_nodes }
    }

    /// Adopts the status that the planner has broadcast.
    pub(super) fn on_news(&mut self, News { status, working_nodes }: News, now_ms: u64) {
        self.status = status;
        self.working_nodes = working_nodes;
        self.confirmed_ms = Some(now_ms);
        self.has_news = false;
        self.unlogged_ms = None;
        self.recent.clear();
    }
}
