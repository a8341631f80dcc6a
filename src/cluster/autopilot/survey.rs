//! A survey asks all nodes for their reports. The planner makes one after the other, and acts on
//! each. Any node makes one for a command that needs a view.

use std::collections::{BTreeMap, BTreeSet};

use super::outbox::Letter;
use super::report::Report;
use super::view::{Picture, Received};
use super::{Message, Question, Status};
use crate::cluster::node::Program;
use crate::cluster::wire::{Header, Heartbeat};
use crate::cluster::{Cluster, Env, Node, NodeFlags, NodeId, NodeIndex, Todo};
use crate::planner::{self, Action, Plan, Step, Urge};

/// A node that has left gets a new ID, so its old ID may be banned for long. A node that was away
/// meanwhile would bring that ID back, as a silent shard. Each heartbeat carries the ban.
const LEFT_BAN_S: u64 = 900;
/// The pause between two surveys while there is work, and while there is none. Both grow with each
/// hundred nodes.
const PAUSE_MS: (u64, u64) = (50, 1000);
/// The longest wait for reports.
const PATIENCE_MS: u64 = 1000;
/// A planner without seeds works this long after a node has woken it.
const AWAKE_MS: u64 = 3000;
/// The range of the pause between two measurements for `cluster-auto-balance`.
const WATCH_MS: (u64, u64) = (1000, 5000);
/// A command waits at most this long for its view.
pub const VIEW_PATIENCE_MS: u64 = 60_000;

#[derive(Debug)]
struct Survey {
    nonce: u64,
    began_ms: u64,
    awaited: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, Received>,
}

/// A survey that waits for its plan. The view and the plan of a big cluster each fill a turn.
#[derive(Debug)]
struct Ended {
    picture: Picture,
    reports: BTreeMap<NodeId, Received>,
    /// Whether the turn that has made the view is over.
    is_due: bool,
}

/// Commands wait for a view.
#[derive(Clone, Copy, Debug)]
struct Wish {
    since_ms: u64,
    needs_usage: bool,
}

/// The answer to a [`Wish`].
#[derive(Debug)]
struct Grant {
    picture: Picture,
    has_usage: bool,
    /// The number of the last cron run. The grant outlasts the next one, which may be in its turn.
    ticks: u64,
}

/// All times are on the clock for leases.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    running: Option<Survey>,
    ended: Option<Ended>,
    due_ms: u64,
    woken_ms: Option<u64>,
    /// Since when the planner waits for the usage of the primaries.
    measuring_ms: Option<u64>,
    /// When `cluster-auto-balance` looks at the slots again.
    watch_ms: u64,
    /// Whether the last such look has found them uneven. A single look may show a passing state.
    was_uneven: bool,
    wish: Option<Wish>,
    granted: Option<Grant>,
}

impl Surveys {
    pub(super) fn wake(&mut self, boot_ms: u64) {
        if self.woken_ms.replace(boot_ms).is_none_or(|before_ms| boot_ms - before_ms > AWAKE_MS) {
            self.due_ms = 0;
        }
    }
}

impl Cluster {
    // ---- for commands

    /// Returns a new view if there is one. Otherwise the command must wait until
    /// [`Cluster::has_view`], and ask again.
    pub fn request_view(&mut self, needs_usage: bool, boot_ms: u64) -> Option<Picture> {
        let surveys = &mut self.autopilot.surveys;
        if let Some(grant) = surveys.granted.as_ref().filter(|it| it.has_usage || !needs_usage) {
            return Some(grant.picture.clone());
        }
        let needs_usage = needs_usage || surveys.wish.is_some_and(|wish| wish.needs_usage);
        (surveys.wish, surveys.due_ms) = (Some(Wish { since_ms: boot_ms, needs_usage }), 0);
        None
    }

    pub fn has_view(&self) -> bool {
        self.autopilot.surveys.wish.is_none()
    }

    /// A primary with slots that cannot take part, because it runs another program.
    pub fn foreign_primary(&self) -> Option<NodeId> {
        let mut foreign = self.nodes.iter().filter(|(_, node)| node.program == Program::Other);
        foreign.find(|&(index, _)| self.is_voter(index)).map(|(_, node)| node.id)
    }

    /// Sends the orders for steps that were planned from `picture`.
    pub fn give_orders(&mut self, picture: &Picture, steps: Vec<Step>, env: Env) {
        let mut has_forgotten = false;
        for Step { node, action, .. } in steps {
            let (id, nonce) = (picture.ids[node], picture.nonce);
            if action == (Action::Forget {}) {
                let has_left = picture.view.nodes[node].is_leaving;
                has_forgotten |= match has_left {
                    true => self.forget_for(id, LEFT_BAN_S, env.now_ms),
                    false => self.forget_briefly(id, env.now_ms),
                };
            } else {
                let action = action.map(|index| picture.ids[index]);
                let order = Message::Order { nonce, action };
                match id == self.me().id {
                    true => self.tell(self.myself, order, env),
                    false => self.post(Letter::Message(order), vec![id]),
                }
            }
        }
        if has_forgotten {
            self.post_to_others(Letter::Pong);
        }
    }

    /// A node that was only down for a while is welcome again as soon as all have forgotten it.
    pub(super) fn forget_briefly(&mut self, id: NodeId, now_ms: u64) -> bool {
        self.forget_for(id, self.settings.node_timeout_ms.div_ceil(1000).max(3), now_ms)
    }

    fn forget_for(&mut self, id: NodeId, seconds: u64, now_ms: u64) -> bool {
        let is_forgotten = self.forget(id.as_bytes(), now_ms).is_ok();
        if is_forgotten {
            self.forbid(id, seconds, now_ms);
        }
        is_forgotten
    }

    // ---- the rounds

    /// The node that should plan, as far as this node knows. A replica does so only if all
    /// primaries have failed. If all replicas have failed, too, each spare plans that knows
    /// them. A spare that has joined later does not.
    pub fn planner(&self) -> Option<NodeIndex> {
        let best = self.able_planners().min_by_key(|(_, node)| (node.is_replica(), node.id));
        best.map(|(index, _)| index)
            .or((self.has_seeds() && self.size() > 0).then_some(self.myself))
    }

    /// Whether this node obeys the orders of `node`. The nodes may disagree on who has failed, so
    /// each node counts that could be the [planner](Cluster::planner).
    pub(super) fn may_plan(&self, node: NodeIndex) -> bool {
        self.has_role_of_planner(node) || self.has_seeds() && self.able_planners().next().is_none()
    }

    fn has_role_of_planner(&self, node: NodeIndex) -> bool {
        self.is_voter(node) || self.nodes[node].replica_of.is_some() && self.has_seeds()
    }

    fn able_planners(&self) -> impl Iterator<Item = (NodeIndex, &Node)> {
        self.nodes.iter().filter(|&(index, node)| {
            self.has_role_of_planner(index)
                && !node.is(NodeFlags::FAILING)
                && node.program != Program::Other
        })
    }

    /// A primary that has lost its volume cannot be on the other side of a partition.
    fn is_planner(&self) -> bool {
        let is_accounted_for = |index: NodeIndex| {
            let node = &self.nodes[index];
            !node.is(NodeFlags::FAILING) || node.replaced_by.is_some()
        };
        self.planner() == Some(self.myself)
            && self.size() > 0
            && (self.reaches_majority() || self.has_majority(is_accounted_for))
    }

    fn plans(&self, boot_ms: u64) -> bool {
        let is_woken =
            self.autopilot.surveys.woken_ms.is_some_and(|at_ms| boot_ms - at_ms < AWAKE_MS);
        (self.has_seeds() || is_woken || self.autopilot.timeline.has_news()) && self.is_planner()
    }

    pub(super) fn surveys_cron(&mut self, env: Env) {
        let surveys = &mut self.autopilot.surveys;
        surveys.granted.take_if(|grant| self.run.ticks > grant.ticks + 1);
        surveys.wish.take_if(|wish| env.boot_ms - wish.since_ms > VIEW_PATIENCE_MS);
        let is_due =
            surveys.running.is_none() && surveys.ended.is_none() && env.boot_ms >= surveys.due_ms;
        let has_wish = surveys.wish.is_some();
        if let Some(late) = surveys.running.take_if(|it| env.boot_ms - it.began_ms >= PATIENCE_MS) {
            self.end_survey(late, env);
        } else if is_due && (has_wish || self.plans(env.boot_ms)) {
            self.begin_survey(env);
        }
    }

    fn begin_survey(&mut self, env: Env) {
        let plans = self.plans(env.boot_ms);
        let Surveys { wish, measuring_ms, .. } = self.autopilot.surveys;
        let wished_ms = wish.filter(|wish| wish.needs_usage).map(|wish| wish.since_ms);
        let question = Question {
            nonce: self.rng.next_u64(),
            measured_within_ms: measuring_ms.max(wished_ms).map(|since_ms| env.boot_ms - since_ms),
            is_urgent: wished_ms.is_some() || self.autopilot.timeline.is_active(),
        };
        let answers = |&node: &NodeIndex| node == self.myself || self.takes_messages(node);
        let nodes: Vec<NodeIndex> = self.nodes.indexes().into_iter().filter(answers).collect();
        let awaited =
            nodes.iter().map(|&node| &self.nodes[node]).filter(|it| !it.is(NodeFlags::FAILING));
        self.autopilot.surveys.running = Some(Survey {
            nonce: question.nonce,
            began_ms: env.boot_ms,
            awaited: awaited.map(|node| node.id).collect(),
            reports: BTreeMap::new(),
        });
        let news = plans.then(|| self.autopilot.timeline.take_news());
        let ask = Message::Ask { question, switches: self.autopilot.stored.switches, news };
        self.post(Letter::Message(ask), nodes.iter().map(|&node| self.nodes[node].id).collect());
    }

    pub(super) fn on_report(
        &mut self,
        from: NodeIndex,
        header: &Header,
        nonce: u64,
        report: Report,
        env: Env,
    ) {
        let slots = header.replica_of.is_none().then(|| header.slots.clone());
        let received = Received { report, replica_of: header.replica_of, slots };
        if let Some(link) = self.nodes[from].link
            && !self.agrees(from, &received)
            && self.nodes[from].ping_sent_ms == 0
        {
            self.send_heartbeat(link, Heartbeat::Ping, env.now_ms);
        }
        let running = &mut self.autopilot.surveys.running;
        if let Some(survey) = running.as_mut().filter(|survey| survey.nonce == nonce) {
            survey.awaited.remove(&header.sender);
            survey.reports.insert(header.sender, received);
        }
        if let Some(complete) = running.take_if(|survey| survey.awaited.is_empty()) {
            self.end_survey(complete, env);
        }
    }

    fn end_survey(&mut self, survey: Survey, env: Env) {
        let picture = self.picture(survey.nonce, &survey.reports, env);
        let is_measured = |node: &planner::Node| {
            node.usage.is_some() || node.slots.is_empty() || node.health != planner::Health::Up
        };
        let (has_usage, surveys) =
            (picture.view.nodes.iter().all(is_measured), &mut self.autopilot.surveys);
        let is_met =
            |wish: &mut Wish| survey.began_ms >= wish.since_ms && (has_usage || !wish.needs_usage);
        if surveys.wish.take_if(is_met).is_some() {
            surveys.granted =
                Some(Grant { picture: picture.clone(), has_usage, ticks: self.run.ticks });
        }
        surveys.ended = Some(Ended { picture, reports: survey.reports, is_due: false });
        self.mark(Todo::AUTOPILOT);
    }

    /// Call this at the end of each turn after a survey.
    pub(super) fn conclude_survey(&mut self, env: Env) {
        let Some(ended) = self.autopilot.surveys.ended.take() else { return };
        if !ended.is_due {
            self.autopilot.surveys.ended = Some(Ended { is_due: true, ..ended });
            return self.mark(Todo::AUTOPILOT);
        }
        let has_work = self.plans(env.boot_ms) && self.act(ended.picture, &ended.reports, env);
        let hundreds = 1 + self.nodes.len() as u64 / 100;
        let surveys = &mut self.autopilot.surveys;
        let pause_ms = if has_work || surveys.wish.is_some() { PAUSE_MS.0 } else { PAUSE_MS.1 };
        surveys.due_ms = env.boot_ms + pause_ms * hundreds;
    }

    /// Plans, and gives the orders. Returns whether the next survey should follow soon.
    fn act(
        &mut self,
        mut picture: Picture,
        reports: &BTreeMap<NodeId, Received>,
        env: Env,
    ) -> bool {
        if self.is_paused() {
            self.autopilot.surveys.measuring_ms = None;
            return false;
        }
        let is_requested = self.autopilot.stored.switches.balance.is_on();
        let watches = reports.values().any(|received| received.report.auto_balance)
            && env.boot_ms >= self.autopilot.surveys.watch_ms;
        picture.view.policy.balance =
            if is_requested { Some(Urge::Requested) } else { watches.then_some(Urge::Automatic) };
        let mut plan = planner::plan(&picture.view);
        self.follow_balance(&mut plan, env);
        plan.warnings.extend(reports.values().filter_map(|it| it.report.facts.failure.clone()));
        let setups = reports.iter().filter_map(|(&id, received)| {
            Some((&*picture.view.nodes[picture.index_of(id)?].name, &received.report.facts.setup))
        });
        plan.warnings.extend(super::differences::warnings(setups));
        let is_moving = picture.view.nodes.iter().any(|node| node.is_busy);
        self.show_plan(&plan, is_moving, env);
        let has_work = !plan.steps.is_empty() || is_moving || self.autopilot.timeline.has_news();
        self.give_orders(&picture, plan.steps, env);
        has_work || plan.needs_usage
    }

    /// Begins and ends measurements, and the request for a balance.
    fn follow_balance(&mut self, plan: &mut Plan, env: Env) {
        let is_requested = self.autopilot.stored.switches.balance.is_on();
        let surveys = &mut self.autopilot.surveys;
        surveys.measuring_ms =
            plan.needs_usage.then(|| surveys.measuring_ms.unwrap_or(env.boot_ms));
        let mut is_due = plan.is_growing && !plan.steps.is_empty();
        if plan.urge == Some(Urge::Automatic) {
            let is_uneven = !std::mem::take(&mut plan.steps).is_empty();
            is_due = std::mem::replace(&mut surveys.was_uneven, is_uneven) && is_uneven;
        }
        if plan.urge.is_some() {
            let pause_ms = (self.settings.node_timeout_ms / 3).clamp(WATCH_MS.0, WATCH_MS.1);
            surveys.watch_ms = env.boot_ms + pause_ms;
        }
        if is_due && !is_requested {
            self.set_balancing(true, env);
            plan.obstacle.get_or_insert_with(|| "a balance begins".into());
        } else if plan.urge.is_some() && plan.steps.is_empty() && is_requested {
            self.set_balancing(false, env);
            self.announce(vec!["The shards are as even as they can be.".into()], env.now_ms);
        }
    }

    /// Tells people what the plan says.
    fn show_plan(&mut self, plan: &Plan, is_moving: bool, env: Env) {
        let status = Status::of(plan, is_moving, &self.autopilot.timeline.status);
        let reasons = plan.steps.iter().map(|step| step.reason.clone());
        let sentences: Vec<String> = reasons.chain(status.warnings.iter().cloned()).collect();
        let sentences = self.autopilot.timeline.keep_new(sentences);
        self.set_status(status, env);
        self.announce(sentences, env.now_ms);
    }
}
