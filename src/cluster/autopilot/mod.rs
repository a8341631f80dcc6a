//! The autopilot: a cluster that forms, grows, balances and heals by itself.
//!
//! ```text
//! New --founds a cluster, or finds one--> Member --CLUSTER LEAVE--> Leaving --forgotten--> Left
//! Left --a start with seeds, or CLUSTER RESET--> New
//! ```
//!
//! - A cluster has an ID, which a node stores once. Every packet names it, and nodes with different
//!   IDs do not talk. A cluster that an operator has created or restored has no ID.
//! - The primary with the lowest node ID that reaches a majority is the *planner*. It asks all
//!   nodes for reports, gives their sum to `crate::planner`, and sends each step as an order.
//! - An order is valid only for the last report of its node, and the node checks it like a command.
//!   So a late order or a second planner does no harm, and the planner needs no consensus.
//!
//! | file | job |
//! |---|---|
//! | `seeds.rs` | looks up `cluster-seeds`, greets their addresses, and joins the cluster there |
//! | `founding.rs` | new nodes agree on one cluster |
//! | `survey.rs` | the rounds of the planner |
//! | `report.rs`, `view.rs` | what a node reports, and the view that the reports make |
//! | `differences.rs` | warns of directives, users and libraries that differ between nodes |
//! | `orders.rs` | a node performs a step |
//! | `outbox.rs` | messages to many nodes leave over several turns |
//! | `status.rs` | what people see |

mod differences;
mod founding;
mod orders;
mod outbox;
mod report;
mod seeds;
mod status;
mod survey;
mod view;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

pub use self::differences::Setup;
use self::founding::Acceptor;
use self::outbox::{Letter, Outbox};
pub use self::report::{Facts, Measured, Question};
use self::report::{OpenSlots, Report};
pub use self::seeds::Seed;
use self::seeds::Seeds;
pub use self::status::{Activity, Event, Status};
use self::status::{News, Timeline};
use self::survey::Surveys;
pub use self::survey::VIEW_PATIENCE_MS;
pub use self::view::Picture;
use super::wire::{Body, Header};
use super::words::{enum_words, struct_words};
use super::{
    Action, Cluster, Env, LinkId, Node, NodeFlags, NodeId, NodeIndex, ResetKind, State, Todo,
};
use crate::planner;

/// The number of cron runs between two reminders for the planner.
const WAKE_TICKS: u64 = 10;
/// How long the planner has to forget a node without an address, before each node does so itself.
const NO_ADDRESS_MS: u64 = 60_000;

pub type ClusterId = NonZeroU64;

/// The directives of the autopilot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub seeds: Vec<Seed>,
    pub bootstrap_nodes: usize,
    pub replicas_per_shard: usize,
    pub auto_balance: bool,
    pub replaces_lost_shards: bool,
}

/// The state in nodes.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) id: Option<ClusterId>,
    acceptor: Acceptor,
    course: Course,
    switches: Switches,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Course {
    #[default]
    Stays,
    Leaves,
    HasLeft,
}

/// What an operator has asked of the whole cluster. All nodes keep a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Switches {
    pause: Switch,
    balance: Switch,
}

/// An odd number is on. Each change makes the number greater, and the greatest number counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Switch {
    number: u64,
}

impl Switch {
    fn is_on(self) -> bool {
        self.number % 2 == 1
    }

    /// The time lets a node win that has missed the last change.
    fn turned(self, is_on: bool, now_ms: u64) -> Switch {
        let number = self.number.saturating_add(1).max(now_ms);
        Switch { number: number.saturating_add((number % 2) ^ u64::from(is_on)) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// `news` is missing if the sender asks for an operator.
    Ask {
        question: Question,
        switches: Switches,
        news: Option<News>,
    },
    Report {
        nonce: u64,
        switches: Switches,
        report: Box<Report>,
    },
    Order {
        nonce: u64,
        action: planner::Action<NodeId>,
    },
    Events {
        events: Vec<Event>,
    },
    /// Tells a node the switches, and the planner that there is work.
    Wake {
        switches: Switches,
    },
    /// A replica asks its primary for a list of members without it.
    Release {},
}

struct_words!(Stored { id, acceptor, course, switches });
struct_words!(Switches { pause, balance });
struct_words!(Switch { number: counter });
enum_words!(Course { "stays" => Stays {}, "leaves" => Leaves {}, "has-left" => HasLeft {} });
enum_words!(Message {
    "ask" => Ask { question, switches, news },
    "report" => Report { nonce, switches, report },
    "order" => Order { nonce, action },
    "events" => Events { events },
    "wake" => Wake { switches },
    "release" => Release {},
});

#[derive(Debug, Default)]
pub(super) struct Autopilot {
    pub(super) stored: Stored,
    /// Whether `stored.acceptor` is not on the disk yet. No greeting leaves meanwhile.
    pub(super) is_unsaved: bool,
    /// Function libraries are data, too.
    has_functions: bool,
    seeds: Seeds,
    surveys: Surveys,
    outbox: Outbox,
    /// For each node that has got a report: its nonce and its time. An order ends them all.
    reported: BTreeMap<NodeId, (u64, u64)>,
    /// The replicas that want to leave the shard of this primary, and until when that counts.
    pub(super) released: BTreeMap<NodeId, u64>,
    open_slots: OpenSlots,
    timeline: Timeline,
}

impl Cluster {
    // ---- what the node asks

    pub fn id(&self) -> Option<ClusterId> {
        self.autopilot.stored.id
    }

    /// Whether the roles of the nodes follow from `cluster-seeds`.
    pub fn has_seeds(&self) -> bool {
        !self.settings.autopilot.seeds.is_empty()
    }

    pub fn is_paused(&self) -> bool {
        self.autopilot.stored.switches.pause.is_on()
    }

    pub fn is_leaving_cluster(&self) -> bool {
        self.autopilot.stored.course == Course::Leaves
    }

    pub fn has_left_cluster(&self) -> bool {
        self.autopilot.stored.course == Course::HasLeft
    }

    /// Whether this node has seeds, and has never been in a cluster.
    pub fn is_new(&self) -> bool {
        let is_alone = self.nodes.len() == 1 && self.slots.assigned() == 0;
        self.has_seeds() && is_alone && self.id().is_none() && !self.has_left_cluster()
    }

    /// Whether nodes change their shard by the rules of Redis. The planner has its own.
    pub(super) fn migrates_replicas(&self) -> bool {
        self.settings.allow_replica_migration && !self.has_seeds() && !self.is_leaving_cluster()
    }

    // ---- what an operator asks

    /// Stops or continues the autopilot on all nodes (CLUSTER AUTOPILOT PAUSE and RESUME).
    pub fn set_paused(&mut self, is_paused: bool, env: Env) {
        let mut switches = self.autopilot.stored.switches;
        switches.pause = switches.pause.turned(is_paused, env.now_ms);
        self.announce_switches(switches, env);
    }

    /// Asks the planner to even out the shards (CLUSTER BALANCE), or ends that request.
    pub fn set_balancing(&mut self, is_wanted: bool, env: Env) {
        let mut switches = self.autopilot.stored.switches;
        switches.balance = switches.balance.turned(is_wanted, env.now_ms);
        self.announce_switches(switches, env);
    }

    /// CLUSTER LEAVE, after [`planner::check_leaving`]. With `false`, CLUSTER LEAVE CANCEL.
    pub fn set_leaving_cluster(&mut self, is_leaving: bool, env: Env) {
        assert!(!self.has_left_cluster());
        if is_leaving == self.is_leaving_cluster() {
            return;
        }
        self.autopilot.stored.course = if is_leaving { Course::Leaves } else { Course::Stays };
        let words = if is_leaving { "This node leaves the cluster." } else { "This node stays." };
        self.note_event(words.into(), env.now_ms);
        self.mark(Todo::SAVE | Todo::FSYNC);
        self.wake_planner(env);
    }

    fn announce_switches(&mut self, switches: Switches, env: Env) {
        self.tell(self.myself, Message::Wake { switches }, env);
        self.post_to_others(Letter::Message(Message::Wake { switches }));
    }

    fn merge_switches(&mut self, other: Switches, now_ms: u64) {
        let old = self.autopilot.stored.switches;
        let new =
            Switches { pause: old.pause.max(other.pause), balance: old.balance.max(other.balance) };
        if new == old {
            return;
        }
        self.autopilot.stored.switches = new;
        self.mark(Todo::SAVE | Todo::FSYNC);
        if new.pause.is_on() != old.pause.is_on() {
            let verb = if new.pause.is_on() { "paused" } else { "resumed" };
            self.note_event(format!("An operator has {verb} the autopilot."), now_ms);
            self.actions.extend(new.pause.is_on().then_some(Action::CancelPlannedMoves));
        }
    }

    // ---- events

    pub fn note_functions(&mut self, has_functions: bool) {
        self.autopilot.has_functions = has_functions;
    }

    /// Whether a replica with this ID may copy this node. A node with an empty volume may have the
    /// address of a primary, and must not pass for it.
    pub fn serves_replica(&self, id: &NodeId) -> bool {
        let is_mate = |node: NodeIndex| self.nodes[node].shard == self.me().shard;
        !self.has_seeds() || self.nodes.find(id).is_some_and(is_mate)
    }

    pub(super) fn autopilot_cron(&mut self, env: Env) {
        self.seeds_cron(env);
        self.watch_open_slots(env);
        self.forget_nodes_without_address(env.now_ms);
        self.autopilot.released.retain(|_, until_ms| env.boot_ms < *until_ms);
        self.surveys_cron(env);
        let has_work = self.is_leaving_cluster()
            || self.settings.autopilot.auto_balance
            || self.autopilot.stored.switches.balance.is_on();
        if has_work && !self.has_seeds() && self.run.ticks.is_multiple_of(WAKE_TICKS) {
            self.wake_planner(env);
        }
    }

    /// Does the work of [`Todo::AUTOPILOT`].
    pub(super) fn poll_autopilot(&mut self, env: Env) {
        self.todo.remove(Todo::AUTOPILOT);
        self.conclude_survey(env);
        self.send_letters(env);
    }

    fn wake_planner(&mut self, env: Env) {
        if let Some(planner) = self.planner() {
            self.tell(planner, Message::Wake { switches: self.autopilot.stored.switches }, env);
        }
    }

    /// Sends a message to any node, also to this one.
    fn tell(&mut self, to: NodeIndex, message: Message, env: Env) {
        match to == self.myself {
            true => self.on_autopilot_message(to, &self.header(), message, env),
            false => self.send_message(to, &super::message::Message::Autopilot { message }),
        }
    }

    pub(super) fn on_autopilot_message(
        &mut self,
        from: NodeIndex,
        header: &Header,
        message: Message,
        env: Env,
    ) {
        match message {
            Message::Ask { question, switches, news } => {
                self.merge_switches(switches, env.now_ms);
                news.into_iter().for_each(|news| self.on_news(from, news, env));
                self.actions.push(Action::Report { to: header.sender, question });
            }
            Message::Report { nonce, switches, report } => {
                self.merge_switches(switches, env.now_ms);
                self.on_report(from, header, nonce, *report, env);
            }
            Message::Order { nonce, action } => self.on_order(header.sender, nonce, action, env),
            Message::Events { events } => self.on_events(events),
            Message::Wake { switches } => {
                self.merge_switches(switches, env.now_ms);
                self.autopilot.surveys.wake(env.boot_ms);
            }
            Message::Release {} => self.on_release(from, env),
        }
    }

    /// Decides whether a packet belongs to the cluster of this node. If not, closes its link.
    pub(super) fn admits_packet(
        &mut self,
        link: LinkId,
        header: &Header,
        body: &Body<'_>,
        env: Env,
    ) -> bool {
        let gossip = if let Body::Heartbeat { gossip, .. } = body { &gossip[..] } else { &[] };
        let theirs = header.extra.and_then(|extra| extra.cluster);
        self.complete_founding(theirs, env);
        let is_known = || self.nodes.find(&header.sender).is_some();
        let is_other = match (self.id(), theirs) {
            (Some(mine), Some(theirs)) => mine != theirs,
            // A node without an ID may join, unless it has slots or knows strangers.
            (Some(_), None) => {
                let knows_stranger = || gossip.iter().any(|it| self.nodes.find(&it.node).is_none());
                !is_known() && (!header.slots.is_empty() || knows_stranger())
            }
            (None, Some(_)) => self.slots.assigned() > 0 && !is_known(),
            (None, None) => false,
        };
        if is_other {
            let why = "is in another cluster. Clusters never merge";
            self.warn_of_peer(link, header.sender, why, env.now_ms);
        }
        // A new node joins only where its seeds lead, whoever calls it.
        if is_other || self.is_new() || self.has_left_cluster() {
            self.close_link(link);
            return false;
        }
        if self.id().is_none() && theirs.is_some() && self.nodes.find(&header.sender).is_some() {
            self.store_id(theirs);
        }
        true
    }

    fn store_id(&mut self, id: Option<ClusterId>) {
        assert!(self.id().is_none());
        (self.autopilot.stored.id, self.autopilot.stored.acceptor) = (id, Acceptor::default());
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Another node has forgotten this one. For a node that leaves, that is the last step.
    pub(super) fn on_forgotten(&mut self, env: Env) {
        // A replica that was down when its shard ended still counts as a replica of this node.
        let is_followed =
            self.replicas_of(self.myself).any(|it| !self.nodes[it].is(NodeFlags::FAILING));
        let is_empty = self.me().is_primary() && !self.has_slots() && self.offers().is_empty();
        if self.is_leaving_cluster() && is_empty && !is_followed {
            self.forget_everything(ResetKind::Hard, env);
            self.autopilot.stored.course = Course::HasLeft;
            self.actions.push(Action::DropData);
            self.note_event(
                "This node has left the cluster, and can be stopped.".into(),
                env.now_ms,
            );
        }
    }

    /// Call this at the start. A node with seeds that has left and is started again is wanted
    /// again, as when a StatefulSet grows on its old volumes.
    pub(super) fn end_absence(&mut self) {
        if self.has_left_cluster() && self.has_seeds() {
            self.autopilot.stored.course = Course::Stays;
        }
    }

    /// Redis never marks a node as failed after another node has answered at its address. Nobody
    /// would replace a primary that has returned with an empty volume.
    pub(super) fn fail_if_address_is_lost(&mut self, index: NodeIndex, now_ms: u64) {
        let node = &self.nodes[index];
        let is_silent = node.silent_ms(now_ms) > self.settings.node_timeout_ms;
        let is_lost = node.is(NodeFlags::NOADDR) && is_silent;
        if is_lost && self.has_seeds() && !node.has_failed() {
            log::info!("Marking node {} as failing: another node has its address.", node.id);
            self.set_failed(index, now_ms);
        }
    }

    /// Nobody gossips about a node without an address. So a node that was away when the planner
    /// forgot it would be the only one to know it, for ever.
    fn forget_nodes_without_address(&mut self, now_ms: u64) {
        if !self.has_seeds() || self.is_paused() || self.state != State::Ok {
            return;
        }
        let needs_successor =
            |it: NodeIndex| self.nodes[it].is(NodeFlags::FAILING) && self.is_voter(it);
        let is_needless = |(index, node): &(NodeIndex, &Node)| {
            node.is(NodeFlags::NOADDR)
                && node.has_failed()
                && node.silent_ms(now_ms) > NO_ADDRESS_MS + self.settings.node_timeout_ms
                && self.slots.count_of(*index) == 0
                && self.replicas_of(*index).next().is_none()
                && !node.replica_of.is_some_and(needs_successor)
                && !self.shard.saved().lists.contains(node.id)
                && self.me().replica_of != Some(*index)
        };
        let needless = self.nodes.iter().find(is_needless).map(|(index, node)| (index, node.id));
        if let Some((index, id)) = needless {
            log::info!("Forgetting node {id}: another node has its address.");
            self.remove_node(index);
            self.mark(Todo::SAVE);
        }
    }
}
