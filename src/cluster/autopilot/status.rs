//! What people see of the autopilot: a [`Status`], and a timeline of [`Event`]s. Events also go to
//! the server log. The planner sends its status with each question. The planner sends events before
//! the orders that they describe, because an order may make another node the planner.

use std::collections::VecDeque;

use base::format;
use serde::{Deserialize, Serialize};

use super::message::Message;
use super::outbox::Outbox;
use super::switches::Switch;
use super::{Settings, checks, scaled_ms};
use crate::planner::Plan;
use crate::protocol::{Cluster, Env, NodeFlags};

/// A node remembers this many events.
const EVENTS_MAX: usize = 200;
const EVENT_CHARS_MAX: usize = 1000;
/// The planner does not announce a step that is among this many last ones.
const REPEATS_MAX: usize = 256;
/// The status from a planner is out of date after this time, for each hundred nodes.
const STALE_MS: u64 = 5000;
/// See [`Timeline::has_recent`].
const RECENT_MS: u64 = 60_000;
/// A new node logs why it waits when the reason has lasted this long.
const LASTING_MS: u64 = 1000;

/// One line of the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// When this node has learned of the event, on its clock for timers.
    #[serde(skip)]
    pub at_ms: u64,
    #[serde(deserialize_with = "format::line")]
    pub text: String,
}

/// What the autopilot does at the moment, in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub activity: Activity,
    /// The running step, or for what the autopilot waits.
    #[serde(deserialize_with = "format::line")]
    pub reason: String,
    /// Problems that need an operator, each as a sentence. The planner sends only its own.
    #[serde(deserialize_with = "checks::lines")]
    pub warnings: Vec<String>,
    pub lost_slots: u64,
}

/// What the planner tells all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct News {
    status: Status,
    working_nodes: usize,
}

impl Activity {
    pub const ALL: [Activity; 7] = [
        Self::Off,
        Self::Forming,
        Self::Idle,
        Self::Working,
        Self::Waiting,
        Self::Paused,
        Self::Left,
    ];
}

impl std::fmt::Display for Activity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Activity::Off => "off",
            Activity::Forming => "forming",
            Activity::Idle => "idle",
            Activity::Working => "working",
            Activity::Waiting => "waiting",
            Activity::Paused => "paused",
            Activity::Left => "left",
        })
    }
}

impl Status {
    fn new(activity: Activity, reason: &str) -> Status {
        Status { activity, reason: reason.into(), ..Status::default() }
    }

    pub(super) fn forming(reason: &str) -> Status {
        Status::new(Activity::Forming, reason)
    }

    /// `is_moving` is whether an earlier step still runs.
    fn of(plan: &Plan, is_moving: bool, before: &Status) -> Status {
        let (activity, reason) = match (plan.steps.first(), &plan.obstacle) {
            (Some(step), _) => (Activity::Working, &*step.reason),
            _ if is_moving && before.activity == Activity::Working => {
                (before.activity, &*before.reason)
            }
            (None, Some(obstacle)) => (Activity::Waiting, &**obstacle),
            (None, None) => (Activity::Idle, ""),
        };
        // Only a plan that looks at the slots finds big or hot keys. Other plans keep the warnings.
        let about_keys = before
            .warnings
            .iter()
            .filter(|it| plan.urge.is_none() && it.starts_with(Plan::ABOUT_KEY));
        let warnings = plan.warnings.iter().chain(about_keys).cloned().collect();
        Status { warnings, lost_slots: plan.lost_slots as u64, ..Status::new(activity, reason) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// The last status that this node has found itself, or has got from the planner.
    status: Status,
    /// When `status` was last confirmed.
    confirmed_ms: Option<u64>,
    /// The number of working nodes that the planner has seen for `status`.
    working_nodes: usize,
    /// Since when the autopilot waits for the reason in `status`. `None` once the reason is logged.
    unlogged_ms: Option<u64>,
    events: VecDeque<Event>,
    /// On the planner: whether the other nodes lack `status`.
    has_news: bool,
    /// On the planner: the last steps since the autopilot was idle.
    recent: VecDeque<String>,
}

fn working_nodes(cluster: &Cluster) -> usize {
    cluster.nodes().values().filter(|node| !node.is(NodeFlags::FAIL | NodeFlags::HANDSHAKE)).count()
}

impl Timeline {
    // ---- events

    pub(super) fn events(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.events.iter()
    }

    /// Whether an event of the last [`RECENT_MS`] has this text.
    pub(super) fn has_recent(&self, text: &str, now_ms: u64) -> bool {
        self.events().any(|it| it.at_ms + RECENT_MS > now_ms && it.text == text)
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
        let event = |text| Event { at_ms: now_ms, text };
        let events: Vec<Event> = texts.into_iter().map(event).collect();
        if !events.is_empty() {
            outbox.post_to_others(&Message::Events { events: events.clone() }, cluster);
            self.on_events(events, now_ms);
        }
    }

    pub(super) fn on_events(&mut self, events: Vec<Event>, now_ms: u64) {
        for event in events.into_iter().take(REPEATS_MAX) {
            self.note(event.text, now_ms);
        }
    }

    fn add(&mut self, level: log::Level, text: &str, at_ms: u64) {
        let text: String = text.chars().take(EVENT_CHARS_MAX).collect();
        log::log!(level, "Autopilot: {text}");
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX - 1));
        self.events.push_back(Event { at_ms, text });
    }

    // ---- the status

    pub(super) fn is_active(&self) -> bool {
        self.status.activity != Activity::Idle
    }

    /// The status for a client. This node's own knowledge overrides an older status of the planner.
    pub(super) fn current_status(
        &self,
        cluster: &Cluster,
        settings: Settings,
        now_ms: u64,
    ) -> Status {
        let stale_ms = scaled_ms(STALE_MS, cluster);
        let is_current = self.confirmed_ms.is_some_and(|at_ms| now_ms - at_ms < stale_ms);
        let has_request = cluster.peers().is_leaving_cluster() || Switch::Balance.is_on(cluster);
        let has_changed = || self.working_nodes != working_nodes(cluster);
        let known = self.status.clone();
        match known.activity {
            _ if cluster.peers().has_left_cluster() => Status::new(
                Activity::Left,
                "this node can be stopped. CLUSTER RESET or a start with seeds lets it join again",
            ),
            Activity::Forming if cluster.is_new() => known,
            _ if cluster.is_new() => Status::forming("this node looks up its seeds"),
            _ if Switch::Pause.is_on(cluster) => {
                Status { activity: Activity::Paused, reason: String::new(), ..known }
            }
            _ if cluster.settings().has_seeds()
                && !cluster.routing().has_assigned_slots()
                && known.lost_slots == 0 =>
            {
                Status::forming("this node meets the others")
            }
            Activity::Idle if is_current && (has_request || has_changed()) => {
                Status { activity: Activity::Waiting, reason: "the planner begins".into(), ..known }
            }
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
                Status::new(Activity::Waiting, reason)
            }
            _ if self.confirmed_ms.is_none() => Status::new(Activity::Off, ""),
            // The planner rests, so nothing would end its last warnings.
            _ => Status::default(),
        }
    }

    /// Sets a status that this node has found itself. Logs the reason of a wait that lasts.
    pub(super) fn set_status(
        &mut self,
        status: Status,
        outbox: &mut Outbox,
        cluster: &Cluster,
        env: Env,
    ) {
        let is_planning = status.activity != Activity::Forming;
        (self.working_nodes, self.confirmed_ms) = (working_nodes(cluster), Some(env.now_ms));
        if status != self.status {
            let waits = matches!(status.activity, Activity::Forming | Activity::Waiting);
            (self.status, self.unlogged_ms) = (status, waits.then_some(env.now_ms));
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
        let status = Status::of(plan, is_moving, &self.status);
        let reasons = plan.steps.iter().map(|step| step.reason.clone());
        let sentences = self.keep_new(reasons.collect());
        self.set_status(status, outbox, cluster, env);
        self.announce(sentences, outbox, cluster, env.now_ms);
    }

    /// Removes the sentences that were announced lately. Each plan repeats a step until the step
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

    pub(super) fn take_news(&mut self) -> News {
        self.has_news = false;
        News { status: self.status.clone(), working_nodes: self.working_nodes }
    }

    pub(super) fn on_news(&mut self, News { status, working_nodes }: News, now_ms: u64) {
        (self.status, self.working_nodes) = (status, working_nodes);
        (self.confirmed_ms, self.has_news, self.unlogged_ms) = (Some(now_ms), false, None);
        self.recent.clear();
    }
}
