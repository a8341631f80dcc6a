//! What people see of the autopilot: a [`Status`], and a timeline of [`Event`]s, which also go to
//! the server log. The planner sends its status with each question. It sends events before the
//! orders that they describe, because an order may make another node the planner.

use std::collections::VecDeque;

use super::Message;
use super::outbox::Letter;
use crate::cluster::words::{enum_words, struct_words};
use crate::cluster::{Cluster, Env, NodeFlags, NodeIndex};
use crate::planner::Plan;

/// A node remembers this many events.
const EVENTS_MAX: usize = 200;
const EVENT_CHARS_MAX: usize = 1000;
/// A step or a warning is no news if it is among this many last ones.
const REPEATS_MAX: usize = 256;
/// The status of a planner is out of date after this time, for each hundred nodes.
const STALE_MS: u64 = 5000;
/// A new node logs why it waits when the reason has lasted this long.
const LASTING_MS: u64 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub text: String,
    is_warning: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub activity: Activity,
    /// The running step, or for what the autopilot waits.
    pub reason: String,
    /// Problems that need an operator, each as a sentence.
    pub warnings: Vec<String>,
    pub lost_slots: u64,
}

/// What the planner tells all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct News {
    status: Status,
    working_nodes: usize,
}

struct_words!(Event { at_ms, text, is_warning });
struct_words!(Status { activity, reason, warnings, lost_slots });
struct_words!(News { status, working_nodes });
enum_words!(Activity {
    "off" => Off {},
    "forming" => Forming {},
    "idle" => Idle {},
    "working" => Working {},
    "waiting" => Waiting {},
    "paused" => Paused {},
    "left" => Left {},
});

impl std::fmt::Display for Activity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&crate::cluster::words::Words::to_text(self)))
    }
}

impl Status {
    fn new(activity: Activity, reason: &str) -> Status {
        Status { activity, reason: reason.into(), ..Status::default() }
    }

    pub(super) fn forming(reason: String) -> Status {
        Status::new(Activity::Forming, &reason)
    }

    /// `is_moving` is whether an earlier step still runs.
    pub(super) fn of(plan: &Plan, is_moving: bool, before: &Status) -> Status {
        let (activity, reason) = match (plan.steps.first(), &plan.obstacle) {
            (Some(step), _) => (Activity::Working, &*step.reason),
            _ if is_moving && before.activity == Activity::Working => {
                (before.activity, &*before.reason)
            }
            (None, Some(obstacle)) => (Activity::Waiting, &**obstacle),
            (None, None) => (Activity::Idle, ""),
        };
        // Only a look at the slots finds the keys that are too big or too hot.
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
    pub(super) status: Status,
    /// When `status` was last confirmed, on the clock for leases. `None` if it never was.
    confirmed_ms: Option<u64>,
    /// The number of working nodes that the planner has seen for `status`.
    working_nodes: usize,
    /// Since when `status` is as it is, if the server log lacks it.
    unlogged_ms: Option<u64>,
    events: VecDeque<Event>,
    /// On the planner: whether the other nodes lack `status`.
    has_news: bool,
    /// On the planner: the last steps and warnings since the autopilot was idle.
    recent: VecDeque<String>,
}

impl Timeline {
    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) fn is_active(&self) -> bool {
        self.status.activity != Activity::Idle
    }

    pub(super) fn take_news(&mut self) -> News {
        self.has_news = false;
        News { status: self.status.clone(), working_nodes: self.working_nodes }
    }

    /// Returns the sentences that are no repetition. A step is planned until it has had its effect.
    pub(super) fn keep_new(&mut self, mut sentences: Vec<String>) -> Vec<String> {
        if !self.is_active() {
            self.recent.retain(|old| sentences.contains(old));
        }
        sentences.truncate(REPEATS_MAX);
        sentences.retain(|sentence| !self.recent.contains(sentence));
        self.recent.extend(sentences.iter().cloned());
        self.recent.drain(..self.recent.len().saturating_sub(REPEATS_MAX));
        sentences
    }

    fn add(&mut self, event: Event) {
        let text: String = event.text.chars().take(EVENT_CHARS_MAX).collect();
        let level = if event.is_warning { log::Level::Warn } else { log::Level::Info };
        log::log!(level, "Autopilot: {text}");
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX - 1));
        self.events.push_back(Event { text, ..event });
    }
}

impl Cluster {
    pub fn autopilot_status(&self, boot_ms: u64) -> Status {
        let (timeline, switches) = (&self.autopilot.timeline, self.autopilot.stored.switches);
        let stale_ms = STALE_MS * (1 + self.nodes.len() as u64 / 100);
        let is_current = timeline.confirmed_ms.is_some_and(|at_ms| boot_ms - at_ms < stale_ms);
        let has_request = self.is_leaving_cluster() || switches.balance.is_on();
        let known = timeline.status.clone();
        match known.activity {
            _ if self.has_left_cluster() => Status::new(
                Activity::Left,
                "this node can be stopped. CLUSTER RESET or a start with seeds lets it join again",
            ),
            Activity::Forming if self.is_new() => known,
            _ if self.is_new() => Status::forming("this node looks up its seeds".into()),
            _ if self.is_paused() => {
                Status { activity: Activity::Paused, reason: String::new(), ..known }
            }
            _ if self.has_seeds() && self.slots.assigned() == 0 && known.lost_slots == 0 => {
                Status::forming("this node meets the others".into())
            }
            Activity::Idle if is_current && (has_request || self.has_changed_lately()) => {
                Status::new(Activity::Waiting, "the planner begins")
            }
            _ if is_current => known,
            _ if has_request || self.has_seeds() || self.settings.autopilot.auto_balance => {
                let reason = match self.reaches_majority() {
                    true => "no planner reaches this node",
                    false => {
                        "most voters are down, out of reach, or have another cluster-name or \
                         cluster-secret: see the server log. Only if their primaries are lost, \
                         send CLUSTER FAILOVER TAKEOVER to a replica of each"
                    }
                };
                Status::new(Activity::Waiting, reason)
            }
            _ if timeline.events.is_empty() => Status::new(Activity::Off, ""),
            _ => Status { warnings: known.warnings, ..Status::default() },
        }
    }

    /// Whether a node has joined or failed since the planner has sent its status.
    fn has_changed_lately(&self) -> bool {
        self.autopilot.timeline.working_nodes != self.working_nodes()
    }

    fn working_nodes(&self) -> usize {
        self.nodes
            .iter()
            .filter(|(_, node)| !node.is(NodeFlags::FAIL | NodeFlags::HANDSHAKE))
            .count()
    }

    /// The oldest event is first.
    pub fn timeline(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.autopilot.timeline.events.iter()
    }

    /// Adds an event to the timeline of this node.
    pub fn note_event(&mut self, text: String, now_ms: u64) {
        self.autopilot.timeline.add(Event { at_ms: now_ms, text, is_warning: false });
    }

    /// Adds a warning to the timeline of this node.
    pub(in crate::cluster) fn note_warning(&mut self, text: String, now_ms: u64) {
        self.autopilot.timeline.add(Event { at_ms: now_ms, text, is_warning: true });
    }

    /// On the planner: adds events to the timelines of all nodes.
    pub(super) fn announce(&mut self, texts: Vec<String>, now_ms: u64) {
        let warnings = &self.autopilot.timeline.status.warnings;
        let event = |text| Event { at_ms: now_ms, is_warning: warnings.contains(&text), text };
        let events: Vec<Event> = texts.into_iter().map(event).collect();
        if !events.is_empty() {
            self.post_to_others(Letter::Message(Message::Events { events: events.clone() }));
            self.on_events(events);
        }
    }

    pub(super) fn on_events(&mut self, events: Vec<Event>) {
        events.into_iter().take(REPEATS_MAX).for_each(|event| self.autopilot.timeline.add(event));
    }

    /// Sets the status that this node has found itself. Logs why it waits, if that lasts.
    pub(super) fn set_status(&mut self, status: Status, env: Env) {
        let is_planning = status.activity != Activity::Forming;
        self.autopilot.timeline.working_nodes = self.working_nodes();
        let timeline = &mut self.autopilot.timeline;
        timeline.confirmed_ms = Some(env.boot_ms);
        if status != timeline.status {
            let waits = matches!(status.activity, Activity::Forming | Activity::Waiting);
            (timeline.status, timeline.unlogged_ms) = (status, waits.then_some(env.boot_ms));
            timeline.has_news |= is_planning;
        }
        let lasting_ms = if is_planning { STALE_MS } else { LASTING_MS };
        if timeline.unlogged_ms.take_if(|since_ms| env.boot_ms - *since_ms >= lasting_ms).is_some()
        {
            let text = format!("Waiting, because {}.", timeline.status.reason);
            if is_planning {
                self.announce(vec![text], env.now_ms)
            } else {
                self.note_event(text, env.now_ms)
            }
        }
    }

    pub(super) fn on_news(
        &mut self,
        from: NodeIndex,
        News { status, working_nodes }: News,
        env: Env,
    ) {
        let timeline = &mut self.autopilot.timeline;
        if from != self.myself {
            (timeline.status, timeline.confirmed_ms) = (status, Some(env.boot_ms));
            (timeline.has_news, timeline.unlogged_ms) = (false, None);
            timeline.working_nodes = working_nodes;
            // A node that becomes the planner must not repeat the warnings.
            timeline.recent = timeline.status.warnings.iter().cloned().collect();
        }
    }
}
