//! The autopilot, which bootstraps, grows, balances and heals a cluster without an operator.
//!
//! Like the cluster, it is a state machine without I/O. It only uses the public operations of
//! [`Cluster`], receives events as [`AutopilotNotice`]s, and asks the rest of the node for work
//! through [`AutopilotAction`]s.
//!
//! 1. A new node greets the addresses in `cluster-seeds`. It joins the cluster that answers there,
//!    or bootstraps one together with the other new nodes.
//! 2. The primary with the lowest node ID that reaches a majority is the *planner*. It *surveys*
//!    the cluster by asking every node for a report, and passes the combined view to
//!    `crate::planner`.
//! 3. The planner sends each step of the resulting plan, as an *order*, to the node that must
//!    perform it.
//!
//! An order is only valid for its node's latest report, and the node validates it like a command. A
//! late order or a second planner therefore does no harm, and the planner needs no consensus.
//!
//! | file | type | subject |
//! |---|---|---|
//! | `joining.rs` | `Joining` | choosing between joining and bootstrapping; greetings |
//! | `seeds.rs` | `Seeds` | resolving `cluster-seeds` and probing their addresses |
//! | `bootstrap.rs` | `Bootstrap` | how new nodes agree on a single cluster |
//! | `leader.rs` | | which node is the planner |
//! | `survey.rs` | `Surveys` | collecting reports from all nodes |
//! | `report.rs`, `view.rs` | `Report`, `ViewSnapshot` | a node's report, and the combined view |
//! | `balancing.rs` | `Balancing` | when to measure slots, and when to start and stop a rebalance |
//! | `retries.rs` | `Retries` | backoff and warnings for steps that keep failing |
//! | `differences.rs` | `ConfigSummary` | warnings about configuration drift between nodes |
//! | `orders.rs` | `Orders` | validating and performing orders |
//! | `message.rs`, `outbox.rs` | `Outbox` | messages, and spreading their sending over time |
//! | `checks.rs` | | decoding untrusted messages within limits |
//! | `switches.rs` | `Switch` | the cluster-wide pause, balance and standby switches |
//! | `vacancy.rs` | | whether a shard needs this spare, for `/readyz` |
//! | `status.rs` | `Timeline` | the status and events that operators see |
//! | `warnings.rs` | | how the planner's warnings cross the bus |
//! | `health_issues.rs` | `HealthIssues` | the cluster's health issues, with or without seeds |
//! | `local_issues.rs` | `LocalIssues` | broadcasting issues that only this node can detect |
//! | `service_issues.rs` | `ServiceIssue` | refused requests, and resources that are running out |
//! | `standalone_issues.rs` | `StandaloneIssues` | the health issues of a standalone server |
//! | `overview.rs` | `Overview` | metrics of all nodes, collected on demand |

mod balancing;
mod bootstrap;
mod checks;
mod differences;
mod health_issues;
mod joining;
mod leader;
mod local_issues;
mod message;
mod orders;
mod outbox;
mod overview;
mod report;
mod retries;
mod seeds;
mod service_issues;
mod standalone_issues;
mod status;
mod survey;
mod switches;
#[cfg(test)]
mod tests;
mod vacancy;
mod view;
mod warnings;

use std::net::IpAddr;

use base::format;
use base::rng::Rng;
use base::slots::Slot;

use self::balancing::Balancing;
pub use self::differences::ConfigSummary;
pub use self::health_issues::{HealthIssue, HealthIssueKind, HealthIssues, IssueCause};
use self::joining::Joining;
pub use self::leader::{foreign_primary, planner};
pub use self::local_issues::LocalIssue;
use self::local_issues::LocalIssues;
use self::message::{AutopilotMessage, Stored};
use self::orders::Orders;
use self::outbox::Outbox;
pub use self::overview::{NodeMetrics, Overview, TOP_KEYS, TopKey, TopKeys};
pub use self::report::{NodeFacts, ReportRequest, SlotMeasurement};
use self::report::{OpenSlots, Report};
use self::retries::Retries;
pub use self::service_issues::ServiceIssue;
pub use self::standalone_issues::StandaloneIssues;
pub use self::status::{AutopilotActivity, AutopilotStatus, TimelineEvent};
use self::status::{PlanStatus, Timeline};
pub use self::survey::VIEW_PATIENCE_MS;
use self::survey::{FinishedSurvey, Surveys};
pub use self::switches::Switch;
use self::switches::Switches;
use self::view::ReceivedReport;
pub use self::view::ViewSnapshot;
use crate::planner::{self, Step};
use crate::protocol::{
    AutopilotNotice, Cluster, Env, MessageSender, NodeId, PossibleLoss, SlotSet,
};

/// Number of cron runs between two wake-up messages to a planner without seeds.
const WAKE_TICKS: u64 = 10;
/// Minimum interval between two updates of the health issues, per hundred nodes.
const WATCH_MS: u64 = 50;
/// How long the old ID of a node that has left stays banned. The node has a new ID, so the ban is
/// harmless. Without it, a node that was offline would gossip the old ID back as a silent shard.
const LEFT_BAN_S: u64 = 900;

/// Scales an interval by the number of nodes, in steps of a hundred, so that the work per second
/// does not grow with the cluster.
fn scaled_ms(ms: u64, cluster: &Cluster) -> u64 {
    ms * (1 + cluster.nodes().len() as u64 / 100)
}

/// The configuration of the autopilot. `cluster-seeds` is in [`crate::protocol::ClusterSettings`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutopilotSettings {
    /// `cluster-bootstrap-nodes`: how many new nodes it takes to form a cluster. 0 means never.
    pub bootstrap_nodes: usize,
    pub replicas_per_shard: usize,
    /// `cluster-auto-balance`
    pub auto_balance: bool,
    /// `cluster-replace-lost-shards`
    pub replaces_lost_shards: bool,
}

/// Work that the autopilot needs from the rest of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AutopilotAction {
    /// Look up a name of the seeds, and call [`Autopilot::on_lookup`].
    LookUp(Box<str>),
    /// Gather the facts for a report, and call [`Autopilot::report`].
    Report { to: NodeId, question: ReportRequest },
    /// Begin an atomic migration.
    MoveSlots { target: NodeId, slots: SlotSet },
    /// Send the remaining keys of a migrating slot with MIGRATE.
    SendKeys { slot: Slot, target: NodeId },
    /// Stop what `MoveSlots` and `SendKeys` have begun.
    CancelMoves,
}

/// The autopilot of one node. The table in the module documentation describes its components.
pub struct Autopilot {
    settings: AutopilotSettings,
    /// The last state of [`Switch::Pause`] that this autopilot has reacted to.
    is_paused: bool,
    joining: Joining,
    surveys: Surveys,
    balancing: Balancing,
    retries: Retries,
    orders: Orders,
    /// Whether anyone is still working on this node's migrating or importing slots.
    open_slots: OpenSlots,
    outbox: Outbox,
    timeline: Timeline,
    local_issues: LocalIssues,
    health_issues: HealthIssues,
    /// When `health_issues` was last recomputed.
    watched_ms: u64,
    overview: Overview,
    /// The work queued for [`Autopilot::take_actions`].
    actions: Vec<AutopilotAction>,
    /// The number of cron runs.
    ticks: u64,
    rng: Rng,
}

impl Autopilot {
    /// Starts the autopilot from the state that `cluster` has loaded from nodes.conf.
    pub fn start(
        cluster: &mut Cluster,
        settings: AutopilotSettings,
        mut rng: Rng,
    ) -> Result<Autopilot, format::Error> {
        let Stored { acceptor, switches } = Stored::parse(cluster.store().autopilot_state())?;
        cluster.shared_mut().merge(switches.items(), 0);
        Ok(Autopilot {
            settings,
            is_paused: Switch::Pause.is_on(cluster),
            joining: Joining::new(acceptor, Rng::seeded(rng.next_u64())),
            surveys: Surveys::default(),
            balancing: Balancing::default(),
            retries: Retries::default(),
            orders: Orders::default(),
            open_slots: OpenSlots::default(),
            outbox: Outbox::default(),
            timeline: Timeline::default(),
            local_issues: LocalIssues::default(),
            health_issues: HealthIssues::default(),
            watched_ms: 0,
            overview: Overview::default(),
            actions: Vec::new(),
            ticks: 0,
            rng,
        })
    }

    pub fn configure(&mut self, settings: AutopilotSettings) {
        self.settings = settings;
    }

    // ---- reading the state

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// The current status. Its warnings are all health issues.
    pub fn status(&self, cluster: &Cluster, now_ms: u64) -> AutopilotStatus {
        let PlanStatus { activity, reason, lost_slots, .. } =
            self.timeline.current_status(cluster, self.settings, now_ms);
        let warnings = self.health_issues.iter().cloned().collect();
        AutopilotStatus { activity, reason, warnings, lost_slots }
    }

    pub fn health_issues(&self) -> &HealthIssues {
        &self.health_issues
    }

    pub fn overview(&self) -> &Overview {
        &self.overview
    }

    /// The most recent events, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &TimelineEvent> + ExactSizeIterator {
        self.timeline.events()
    }

    // ---- commands

    /// Pauses or resumes the autopilot on all nodes (CLUSTER AUTOPILOT PAUSE and RESUME).
    pub fn set_paused(&mut self, is_paused: bool, cluster: &mut Cluster, env: Env) {
        self.set_switch(Switch::Pause, is_paused, cluster, env);
    }

    /// Clears the reports of possible data loss on all nodes (CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS).
    /// Returns their number.
    pub fn acknowledge_losses(&mut self, cluster: &mut Cluster, env: Env) -> usize {
        let count = PossibleLoss::acknowledge_all(cluster, env.now_ms);
        if count > 0 {
            self.timeline.note("An operator has acknowledged the data loss.".into(), env.now_ms);
            self.outbox.post_heartbeats(cluster);
        }
        count
    }

    /// Asks the planner to even out the shards (CLUSTER BALANCE), or ends that request.
    pub fn set_balancing(&mut self, is_wanted: bool, cluster: &mut Cluster, env: Env) {
        self.set_switch(Switch::Balance, is_wanted, cluster, env);
    }

    /// CLUSTER LEAVE, after [`planner::check_leaving`]. With `false`, CLUSTER LEAVE CANCEL.
    pub fn set_leaving(&mut self, is_leaving: bool, cluster: &mut Cluster, env: Env) {
        if is_leaving == cluster.peers().is_leaving_cluster() {
            return;
        }
        cluster.peers_mut().set_leaving_cluster(is_leaving);
        let text = if is_leaving { "This node leaves the cluster." } else { "This node stays." };
        self.timeline.note(text.into(), env.now_ms);
        self.wake_planner(cluster);
    }

    /// Returns a fresh view if one is available. Otherwise the command must wait for
    /// [`Autopilot::has_view`] and call this again.
    pub fn request_view(&mut self, needs_usage: bool, now_ms: u64) -> Option<ViewSnapshot> {
        self.surveys.request_view(needs_usage, now_ms)
    }

    /// Makes the next survey refresh the [`Overview`].
    pub fn request_overview(&mut self) {
        self.overview.is_wanted = true;
    }

    /// Whether a command that waits for a view should call [`Autopilot::request_view`] again.
    pub fn has_view(&self) -> bool {
        !self.surveys.has_view_request()
    }

    /// Sends the orders for `steps`, which an operator's command has planned from `snapshot`.
    pub fn command(
        &mut self,
        snapshot: &ViewSnapshot,
        steps: Vec<Step>,
        cluster: &mut Cluster,
        env: Env,
    ) {
        for step in &steps {
            self.timeline.note(step.reason.clone(), env.now_ms);
        }
        self.give_orders(snapshot, steps, cluster, env);
    }

    // ---- the event loop

    /// Runs the periodic work. Call this every 100 milliseconds, after the cron of the cluster.
    /// `has_functions` is whether this node has function libraries.
    pub fn cron(&mut self, has_functions: bool, cluster: &mut Cluster, env: Env) {
        self.ticks += 1;
        let names = self.joining.cron(has_functions, cluster, env.now_ms);
        self.actions.extend(names.into_iter().map(AutopilotAction::LookUp));

        self.open_slots.watch(cluster, env);
        if cluster.settings().has_seeds() && !self.is_paused() {
            orders::forget_node_without_address(cluster, env.now_ms);
        }
        self.overview.cron(cluster, env.now_ms);

        self.surveys.cron(env.now_ms);
        self.end_survey_if_over(cluster, env);
        if self.surveys.is_due(env.now_ms) {
            self.begin_survey_if_wanted(cluster, env);
        }

        // Without seeds, the planner sleeps until a node wakes it.
        let has_work = cluster.peers().is_leaving_cluster()
            || self.settings.auto_balance
            || Switch::Balance.is_on(cluster);
        if has_work && !cluster.settings().has_seeds() && self.ticks.is_multiple_of(WAKE_TICKS) {
            self.wake_planner(cluster);
        }
    }

    /// Updates the health issues. Call this every 100 milliseconds, even during a busy script.
    /// `own` contains the local issues detected by the rest of this node.
    pub fn watch(&mut self, own: Vec<LocalIssue>, cluster: &mut Cluster, now_ms: u64) {
        if now_ms - self.watched_ms < scaled_ms(WATCH_MS, cluster) {
            return;
        }
        self.watched_ms = now_ms;

        let local_issues = self.local_issues.update(own, cluster, now_ms);
        let status = self.timeline.current_status(cluster, self.settings, now_ms);
        self.health_issues.update(local_issues, status, &mut self.timeline, cluster, now_ms);
    }

    /// Whether [`Autopilot::poll`] has work, in which case the event loop must not block.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.joining.is_due() || self.surveys.has_ended() || !self.outbox.is_empty()
    }

    /// Call this at the end of each event-loop iteration, before [`Cluster::before_sleep`].
    pub fn poll(&mut self, cluster: &mut Cluster, env: Env) {
        if self.joining.is_due() {
            if let Some(status) = self.joining.poll(self.settings, &mut self.timeline, cluster, env)
            {
                self.timeline.set_status(status, &mut self.outbox, cluster, env);
                self.store(cluster);
            }
            self.joining.send_greetings(cluster, env);
        }

        if let Some(ended) = self.surveys.take_ended() {
            let has_work = self.plans(cluster, env.now_ms) && self.plan(ended, cluster, env);
            self.surveys.schedule(has_work, cluster, env.now_ms);
        }

        self.outbox.send_some(cluster, env.now_ms);
    }

    /// Removes and returns the queued actions, in order.
    pub fn take_actions(&mut self) -> Vec<AutopilotAction> {
        std::mem::take(&mut self.actions)
    }

    /// Handles the result of [`AutopilotAction::LookUp`]. `addresses` is empty if the lookup
    /// failed.
    pub fn on_lookup(&mut self, host: &str, addresses: Vec<IpAddr>, cluster: &Cluster, env: Env) {
        self.joining.on_lookup(host, addresses, cluster, env.now_ms);
    }

    /// Answers [`AutopilotAction::Report`].
    pub fn report(
        &mut self,
        to: NodeId,
        question: ReportRequest,
        facts: NodeFacts,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let mut report = Box::new(Report::new(facts, self.settings, self.open_slots, cluster, env));
        report.refusal = self.orders.refusal.take();
        let nonce = question.nonce;
        let switches = Switches::of(cluster);
        self.orders.on_reported(to, nonce, env.now_ms);
        AutopilotMessage::Report { nonce, switches, report }.send(&[to], cluster);
    }

    /// Handles all notices of the cluster. Call this after each packet and each command, because a
    /// notice refers to the state of the cluster at that moment.
    pub fn take_notices(&mut self, cluster: &mut Cluster, env: Env) {
        while cluster.outbox().has_notices() {
            for notice in cluster.outbox_mut().take_notices() {
                self.on_notice(notice, cluster, env);
            }
        }
        if cluster.shared().is_due() {
            self.follow_pause(cluster);
        }
    }

    fn on_notice(&mut self, notice: AutopilotNotice, cluster: &mut Cluster, env: Env) {
        match notice {
            AutopilotNotice::Message(sender, text) => {
                if let Some(message) = checks::read(&text, sender.id, cluster, env.now_ms) {
                    self.on_message(sender, message, cluster, env);
                }
            }
            AutopilotNotice::Greeting(greeter, text) => {
                self.joining.on_greeting(greeter, &text, &mut self.timeline, cluster, env);
                self.store(cluster);
            }
            AutopilotNotice::CalledBy(id) => {
                self.joining.on_cluster_seen(id, &mut self.timeline, cluster, env);
                self.store(cluster);
            }
            AutopilotNotice::ProbeConnected(link) => self.joining.on_probe_connected(link),
            AutopilotNotice::StateSynced => self.joining.wake(),
            AutopilotNotice::Reset => {
                self.local_issues = LocalIssues::default();
                self.joining.reset();
            }
            AutopilotNotice::HasLeft => {
                let text = "This node has left the cluster, and can be stopped.";
                self.timeline.note(text.into(), env.now_ms);
            }
            AutopilotNotice::Warning(text) => self.timeline.warn(text, env.now_ms),
        }
    }

    fn on_message(
        &mut self,
        sender: MessageSender,
        message: AutopilotMessage,
        cluster: &mut Cluster,
        env: Env,
    ) {
        match message {
            AutopilotMessage::Ask { question, switches, news } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                if let Some(news) = news
                    && sender.id != cluster.me().id
                {
                    self.timeline.on_news(news, env.now_ms);
                }
                self.actions.push(AutopilotAction::Report { to: sender.id, question });
            }
            AutopilotMessage::Report { nonce, switches, report } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                let received = ReceivedReport { sender, report: *report };
                if let Some(node) = cluster.nodes().find(&received.sender.id)
                    && !received.agrees(node, cluster)
                {
                    // The pong will bring this node's table up to date for the next survey.
                    cluster.peers_mut().ping(node, env.now_ms);
                }
                self.surveys.on_report(nonce, received);
                self.end_survey_if_over(cluster, env);
            }
            AutopilotMessage::Order { nonce, order } => {
                self.on_order(sender.id, nonce, order, cluster, env)
            }
            AutopilotMessage::Events { events } => self.timeline.on_events(events, env.now_ms),
            AutopilotMessage::Wake { switches } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                self.surveys.wake(env.now_ms);
            }
            AutopilotMessage::LocalIssues { issues, described } => {
                self.local_issues.on_message(sender.id, issues, described, env.now_ms)
            }
            AutopilotMessage::Release {} => orders::release(sender.id, cluster, env),
        }
    }

    /// Performs an order, unless the autopilot is paused or the order is no longer valid. If it
    /// fails, the reason goes into this node's next report.
    fn on_order(
        &mut self,
        from: NodeId,
        nonce: u64,
        order: orders::Order,
        cluster: &mut Cluster,
        env: Env,
    ) {
        if self.is_paused() || !self.orders.admit(from, nonce, &order, cluster, env) {
            return;
        }
        match orders::perform(order, &mut self.outbox, cluster, env) {
            Ok(action) => self.actions.extend(action),
            Err(error) => {
                log::debug!("Refusing an order of the planner {from}: {error}");
                self.orders.refusal = Some(error.to_string());
            }
        }
    }

    // ---- the state in nodes.conf

    /// Persists the acceptor. Call this whenever it may have changed.
    fn store(&self, cluster: &mut Cluster) {
        let stored = Stored { acceptor: self.joining.acceptor().clone(), ..Stored::default() };
        cluster.store_mut().set_autopilot_state(stored.text());
    }

    // ---- the switches

    /// Sets a cluster-wide switch, and tells all other nodes.
    fn set_switch(&mut self, switch: Switch, is_on: bool, cluster: &mut Cluster, env: Env) {
        switch.set(is_on, cluster, env.now_ms);
        self.follow_pause(cluster);
        self.surveys.wake(env.now_ms);
        self.outbox
            .post_to_others(&AutopilotMessage::Wake { switches: Switches::of(cluster) }, cluster);
    }

    /// Catches up with the pause switch. A new pause cancels the migrations that orders have begun.
    fn follow_pause(&mut self, cluster: &Cluster) {
        let was_paused = std::mem::replace(&mut self.is_paused, Switch::Pause.is_on(cluster));
        if self.is_paused && !was_paused {
            self.actions.push(AutopilotAction::CancelMoves);
        }
    }

    // ---- the planner's cycle: survey, plan, send orders

    fn wake_planner(&self, cluster: &mut Cluster) {
        if let Some(planner) = planner(cluster) {
            AutopilotMessage::Wake { switches: Switches::of(cluster) }
                .send(&[cluster.nodes()[planner].id], cluster);
        }
    }

    /// Whether this node is the planner and has a reason to plan. Without seeds, it only has one
    /// after a wake-up message, or while it has a status left to broadcast.
    fn plans(&self, cluster: &Cluster, now_ms: u64) -> bool {
        let has_cause = cluster.settings().has_seeds()
            || self.surveys.is_awake(now_ms)
            || self.timeline.has_news();
        has_cause && leader::is_planner(cluster)
    }

    /// Starts a survey if this node plans, a command waits for a view, or metrics were requested.
    fn begin_survey_if_wanted(&mut self, cluster: &Cluster, env: Env) {
        let plans = self.plans(cluster, env.now_ms);
        let wants_metrics = std::mem::take(&mut self.overview.is_wanted);
        if !plans && !wants_metrics && !self.surveys.has_view_request() {
            return;
        }

        let requested_ms = self.surveys.usage_requested_ms();
        let since_ms = self.balancing.measuring_ms().max(requested_ms);
        let question = ReportRequest {
            nonce: self.rng.next_u64(),
            measured_within_ms: since_ms.map(|since_ms| env.now_ms - since_ms),
            is_urgent: requested_ms.is_some() || self.timeline.is_active(),
            wants_metrics,
        };
        let asked = self.surveys.begin(question.nonce, cluster, env.now_ms);
        let news = plans.then(|| self.timeline.take_news());
        self.outbox.post(
            &AutopilotMessage::Ask { question, switches: Switches::of(cluster), news },
            asked,
        );
    }

    /// Builds the view once all live nodes have reported, or the survey has timed out.
    fn end_survey_if_over(&mut self, cluster: &Cluster, env: Env) {
        self.surveys.end_if_over(env.now_ms, |nonce, reports| {
            self.overview.update(reports, env.now_ms);
            let mut snapshot = ViewSnapshot::new(nonce, reports, self.settings, cluster, env);
            snapshot.view.is_calm &= !self.joining.expects_nodes(cluster, env.now_ms);
            snapshot
        });
    }

    /// Plans and sends the orders. Returns whether the next survey should follow soon.
    fn plan(&mut self, ended: FinishedSurvey, cluster: &mut Cluster, env: Env) -> bool {
        let FinishedSurvey { mut snapshot, reports, .. } = ended;
        if self.is_paused() {
            self.balancing.stop_measuring();
            return false;
        }

        let is_requested = Switch::Balance.is_on(cluster);
        snapshot.view.policy.balance =
            self.balancing.balance_mode(is_requested, &reports, env.now_ms);
        let mut plan = planner::plan(&snapshot.view);

        let timeout_ms = cluster.settings().node_timeout_ms;
        match self.balancing.follow(&mut plan, is_requested, timeout_ms, env.now_ms) {
            Some(balancing::Change::Begin) => {
                self.set_balancing(true, cluster, env);
                plan.obstacle.get_or_insert_with(|| "a balance begins".into());
            }
            Some(balancing::Change::End) => {
                self.set_balancing(false, cluster, env);
                let texts = vec!["The shards are as even as they can be.".into()];
                self.timeline.announce(texts, &mut self.outbox, cluster, env.now_ms);
            }
            None => {}
        }

        let has_steps = !plan.steps.is_empty();
        self.retries.follow(&mut plan, &snapshot, &reports, env.now_ms);
        plan.warnings.extend(snapshot.warnings(&reports));
        let is_moving = snapshot.view.nodes.iter().any(|node| node.is_busy);
        self.timeline.show_plan(&plan, is_moving, &mut self.outbox, cluster, env);

        let has_work = has_steps || is_moving || self.timeline.has_news();
        self.give_orders(&snapshot, plan.steps, cluster, env);
        has_work || plan.needs_usage
    }

    /// Sends each step to its node as an order. This node performs its own steps at once, and also
    /// every `Forget` step, whose node is the one to be forgotten.
    fn give_orders(
        &mut self,
        snapshot: &ViewSnapshot,
        steps: Vec<Step>,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let mut has_forgotten = false;
        for Step { node, action, .. } in steps {
            let id = snapshot.ids[node];
            let nonce = snapshot.nonce;
            let order = action.map(|index| snapshot.ids[index]);
            if order == (planner::PlanAction::Forget {}) {
                let has_left = snapshot.view.nodes[node].is_leaving;
                let ban_s = if has_left { LEFT_BAN_S } else { orders::short_ban_s(cluster) };
                has_forgotten |= orders::forget(id, ban_s, cluster, env.now_ms);
            } else if id == cluster.me().id {
                self.on_order(id, nonce, order, cluster, env);
            } else {
                self.outbox.post(&AutopilotMessage::Order { nonce, order }, vec![id]);
            }
        }

        if has_forgotten {
            self.outbox.post_heartbeats(cluster);
        }
    }
}
