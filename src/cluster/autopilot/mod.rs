//! The autopilot: a cluster that forms, grows, balances and heals by itself. The autopilot is a
//! state machine without I/O. It uses only the public operations of [`Cluster`], and hears from the
//! cluster through [`Notice`]s. It asks the rest of the node for work through [`Action`]s.
//!
//! 1. A new node greets the addresses of `cluster-seeds`. The node joins the cluster that answers
//!    there, or founds a cluster with the other new nodes.
//! 2. The primary with the lowest node ID that reaches a majority is the *planner*. The planner
//!    asks all nodes for reports, and gives their sum to `crate::planner`.
//! 3. The planner sends each step of the plan to the step's node, as an *order*.
//!
//! An order is valid only for the last report of its node, and the node checks the order like a
//! command. So a late order or a second planner does no harm, and the planner needs no consensus.
//!
//! | file | type | job |
//! |---|---|---|
//! | `joining.rs` | `Joining` | decides between joining and founding, and what a greeting says |
//! | `seeds.rs` | `Seeds` | looks up `cluster-seeds`, and keeps links to their addresses |
//! | `founding.rs` | `Founding` | new nodes agree on one cluster |
//! | `leader.rs` | | which node is the planner |
//! | `survey.rs` | `Surveys` | collects the reports of all nodes |
//! | `report.rs`, `view.rs` | `Report`, `Picture` | what a node reports, and the sum of reports |
//! | `balancing.rs` | `Balancing` | when slots are measured, and when a balance begins and ends |
//! | `retries.rs` | `Retries` | warns of steps that fail, and spaces their tries |
//! | `differences.rs` | `Setup` | warns of directives, users and libraries that differ |
//! | `orders.rs` | `Orders` | checks an order, and performs it |
//! | `message.rs`, `outbox.rs` | `Outbox` | the messages, and their sending over several turns |
//! | `checks.rs` | | reads the texts of peers, and limits what they can cause |
//! | `switches.rs` | `Switch` | an operator's requests to the whole cluster |
//! | `vacancy.rs` | | whether a shard needs this spare, for `/readyz` |
//! | `status.rs` | `Timeline` | what people see |
//! | `troubles.rs` | `Troubles` | the list of all that is wrong, with or without seeds |
//! | `symptoms.rs` | `Symptoms` | a node tells all others what only it can notice |
//! | `overview.rs` | `Overview` | the figures of all nodes, while somebody looks |

mod balancing;
mod checks;
mod differences;
mod founding;
mod joining;
mod leader;
mod message;
mod orders;
mod outbox;
mod overview;
mod report;
mod retries;
mod seeds;
mod status;
mod survey;
mod switches;
mod symptoms;
#[cfg(test)]
mod tests;
mod troubles;
mod vacancy;
mod view;

use std::net::IpAddr;

use base::format;
use base::rng::Rng;
use base::slots::Slot;

use self::balancing::Balancing;
pub use self::differences::Setup;
use self::joining::Joining;
pub use self::leader::{foreign_primary, planner};
use self::message::{Message, Stored};
use self::orders::Orders;
use self::outbox::Outbox;
pub use self::overview::{Figures, Overview, TOP_KEYS, TopKey, TopKeys};
pub use self::report::{Facts, Measured, Question};
use self::report::{OpenSlots, Report};
use self::retries::Retries;
use self::status::Timeline;
pub use self::status::{Activity, Event, Status};
pub use self::survey::VIEW_PATIENCE_MS;
use self::survey::{Ended, Surveys};
use self::switches::{Switch, Switches};
pub use self::symptoms::Symptom;
use self::symptoms::Symptoms;
pub use self::troubles::{TroubleKind, Troubles};
pub use self::view::Picture;
use self::view::Received;
use crate::planner::{self, Step};
use crate::protocol::{Cluster, Env, NodeId, Notice, Sender, SlotSet};

/// The number of cron runs between two reminders for a planner without seeds.
const WAKE_TICKS: u64 = 10;
/// The shortest pause between two updates of the troubles, for each hundred nodes.
const WATCH_MS: u64 = 50;
/// How long the ID of a node that has left is banned. That node has a new ID, so the ban harms
/// nobody. Without the ban, a node that was away would bring the old ID back, as a silent shard.
const LEFT_BAN_S: u64 = 900;

/// Returns `ms` for each hundred nodes. So the work per second does not grow with the cluster.
fn scaled_ms(ms: u64, cluster: &Cluster) -> u64 {
    ms * (1 + cluster.nodes().len() as u64 / 100)
}

/// The configuration of the autopilot. `cluster-seeds` is in [`crate::protocol::Settings`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub bootstrap_nodes: usize,
    pub replicas_per_shard: usize,
    pub auto_balance: bool,
    pub replaces_lost_shards: bool,
}

/// Work that the autopilot needs from the other subjects of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Look up a name of the seeds, and call [`Autopilot::on_lookup`].
    LookUp(Box<str>),
    /// Gather the facts for a report, and call [`Autopilot::report`].
    Report { to: NodeId, question: Question },
    /// Begin an atomic migration.
    MoveSlots { target: NodeId, slots: SlotSet },
    /// Send the remaining keys of a migrating slot with MIGRATE.
    SendKeys { slot: Slot, target: NodeId },
    /// Stop what `MoveSlots` and `SendKeys` have begun.
    CancelMoves,
}

/// The autopilot of one node.
pub struct Autopilot {
    settings: Settings,
    /// The state of [`Switch::Pause`] to which this autopilot has reacted.
    is_paused: bool,
    joining: Joining,
    surveys: Surveys,
    balancing: Balancing,
    retries: Retries,
    orders: Orders,
    open_slots: OpenSlots,
    outbox: Outbox,
    timeline: Timeline,
    symptoms: Symptoms,
    troubles: Troubles,
    /// When `troubles` was last derived.
    watched_ms: u64,
    overview: Overview,
    actions: Vec<Action>,
    /// The number of cron runs.
    ticks: u64,
    rng: Rng,
}

impl Autopilot {
    /// Continues from the state that `cluster` has read from nodes.conf.
    pub fn start(
        cluster: &mut Cluster,
        settings: Settings,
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
            symptoms: Symptoms::default(),
            troubles: Troubles::default(),
            watched_ms: 0,
            overview: Overview::default(),
            actions: Vec::new(),
            ticks: 0,
            rng,
        })
    }

    pub fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    // ---- reading the state

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// The warnings are the texts of all troubles.
    pub fn status(&self, cluster: &Cluster, now_ms: u64) -> Status {
        let status = self.timeline.current_status(cluster, self.settings, now_ms);
        Status { warnings: self.troubles.iter().map(|it| it.text.clone()).collect(), ..status }
    }

    pub fn troubles(&self) -> &Troubles {
        &self.troubles
    }

    pub fn overview(&self) -> &Overview {
        &self.overview
    }

    /// The last events. The oldest event is first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.timeline.events()
    }

    // ---- commands

    /// Stops or continues the autopilot on all nodes (CLUSTER AUTOPILOT PAUSE and RESUME).
    pub fn set_paused(&mut self, is_paused: bool, cluster: &mut Cluster, env: Env) {
        self.turn(Switch::Pause, is_paused, cluster, env);
    }

    /// Asks the planner to even out the shards (CLUSTER BALANCE), or ends that request.
    pub fn set_balancing(&mut self, is_wanted: bool, cluster: &mut Cluster, env: Env) {
        self.turn(Switch::Balance, is_wanted, cluster, env);
    }

    /// CLUSTER LEAVE, after [`planner::check_leaving`]. With `false`, CLUSTER LEAVE CANCEL.
    pub fn set_leaving(&mut self, is_leaving: bool, cluster: &mut Cluster, env: Env) {
        if is_leaving == cluster.peers().is_leaving_cluster() {
            return;
        }
        cluster.set_leaving_cluster(is_leaving);
        let text = if is_leaving { "This node leaves the cluster." } else { "This node stays." };
        self.timeline.note(text.into(), env.now_ms);
        self.wake_planner(cluster);
    }

    /// Returns a new view if there is one. Otherwise the command must wait until
    /// [`Autopilot::has_view`], and ask again.
    pub fn request_view(&mut self, needs_usage: bool, now_ms: u64) -> Option<Picture> {
        self.surveys.request_view(needs_usage, now_ms)
    }

    /// Lets the next survey renew the [`Overview`].
    pub fn request_overview(&mut self) {
        self.overview.is_wanted = true;
    }

    pub fn has_view(&self) -> bool {
        !self.surveys.is_wished()
    }

    /// Gives the orders for `steps`, which an operator's command has planned from `picture`.
    pub fn command(
        &mut self,
        picture: &Picture,
        steps: Vec<Step>,
        cluster: &mut Cluster,
        env: Env,
    ) {
        steps.iter().for_each(|step| self.timeline.note(step.reason.clone(), env.now_ms));
        self.give_orders(picture, steps, cluster, env);
    }

    // ---- the event loop

    /// Runs the periodic work. Call this every 100 milliseconds, after the cron of the cluster.
    /// `has_functions` is whether this node has function libraries.
    pub fn cron(&mut self, has_functions: bool, cluster: &mut Cluster, env: Env) {
        self.ticks += 1;
        let names = self.joining.cron(has_functions, cluster, env.now_ms);
        self.actions.extend(names.into_iter().map(Action::LookUp));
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
        // Without seeds, the planner rests until a node has work for it.
        let has_work = cluster.peers().is_leaving_cluster()
            || self.settings.auto_balance
            || Switch::Balance.is_on(cluster);
        if has_work && !cluster.settings().has_seeds() && self.ticks.is_multiple_of(WAKE_TICKS) {
            self.wake_planner(cluster);
        }
    }

    /// Updates the troubles. Call this every 100 milliseconds, even during a busy script. `own` has
    /// the symptoms from the other subjects of this node.
    pub fn watch(&mut self, own: Vec<Symptom>, cluster: &mut Cluster, now_ms: u64) {
        if now_ms - self.watched_ms < scaled_ms(WATCH_MS, cluster) {
            return;
        }
        self.watched_ms = now_ms;
        let symptoms = self.symptoms.update(own, cluster, now_ms);
        let status = self.timeline.current_status(cluster, self.settings, now_ms);
        self.troubles.update(symptoms, status, &mut self.timeline, cluster, now_ms);
    }

    /// Whether [`Autopilot::poll`] has work, so that the next turn must not wait for an event.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.joining.is_due() || self.surveys.has_ended() || !self.outbox.is_empty()
    }

    /// Call this at the end of each turn, before [`Cluster::before_sleep`].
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
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Takes the result of [`Action::LookUp`]. `addresses` is empty after a failure.
    pub fn on_lookup(&mut self, host: &str, addresses: Vec<IpAddr>, cluster: &Cluster, env: Env) {
        self.joining.on_lookup(host, addresses, cluster, env.now_ms);
    }

    /// Answers [`Action::Report`].
    pub fn report(
        &mut self,
        to: NodeId,
        question: Question,
        facts: Facts,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let mut report = Box::new(Report::new(facts, self.settings, self.open_slots, cluster, env));
        report.refusal = self.orders.refusal.take();
        let (nonce, switches) = (question.nonce, Switches::of(cluster));
        self.orders.on_reported(to, nonce, env.now_ms);
        Message::Report { nonce, switches, report }.send(&[to], cluster);
    }

    /// Handles all notices of the cluster. Call this after each packet and each command, because a
    /// notice refers to the state of the cluster at that moment.
    pub fn take_notices(&mut self, cluster: &mut Cluster, env: Env) {
        while cluster.has_notices() {
            for notice in cluster.take_notices() {
                self.on_notice(notice, cluster, env);
            }
        }
        if cluster.shared().is_due() {
            self.follow_pause(cluster);
        }
    }

    fn on_notice(&mut self, notice: Notice, cluster: &mut Cluster, env: Env) {
        match notice {
            Notice::Message(sender, text) => {
                if let Some(message) = checks::read(&text, sender.id, cluster, env.now_ms) {
                    self.on_message(sender, message, cluster, env);
                }
            }
            Notice::Greeting(greeter, text) => {
                self.joining.on_greeting(greeter, &text, &mut self.timeline, cluster, env);
                self.store(cluster);
            }
            Notice::CalledBy(id) => {
                self.joining.on_cluster_seen(id, &mut self.timeline, cluster, env);
                self.store(cluster);
            }
            Notice::ProbeConnected(link) => self.joining.on_probe_connected(link),
            Notice::StateSynced => self.joining.wake(),
            Notice::Reset => {
                self.symptoms = Symptoms::default();
                self.joining.reset();
            }
            Notice::HasLeft => {
                let text = "This node has left the cluster, and can be stopped.";
                self.timeline.note(text.into(), env.now_ms);
            }
            Notice::ForcedCandidacy(epoch) => self.symptoms.on_forced_candidacy(epoch),
            Notice::Warning(text) => self.timeline.warn(text, env.now_ms),
        }
    }

    fn on_message(&mut self, sender: Sender, message: Message, cluster: &mut Cluster, env: Env) {
        match message {
            Message::Ask { question, switches, news } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                if let Some(news) = news
                    && sender.id != cluster.me().id
                {
                    self.timeline.on_news(news, env.now_ms);
                }
                self.actions.push(Action::Report { to: sender.id, question });
            }
            Message::Report { nonce, switches, report } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                let received = Received { sender, report: *report };
                if let Some(node) = cluster.nodes().find(&received.sender.id)
                    && !received.agrees(node, cluster)
                {
                    // The answer brings the table of this node up to date for the next survey.
                    cluster.ping(node, env.now_ms);
                }
                self.surveys.on_report(nonce, received);
                self.end_survey_if_over(cluster, env);
            }
            Message::Order { nonce, order } => self.on_order(sender.id, nonce, order, cluster, env),
            Message::Events { events } => self.timeline.on_events(events, env.now_ms),
            Message::Wake { switches } => {
                cluster.shared_mut().merge(switches.items(), env.now_ms);
                self.surveys.wake(env.now_ms);
            }
            Message::Symptoms { symptoms } => {
                self.symptoms.on_message(sender.id, symptoms, env.now_ms)
            }
            Message::Release {} => orders::release(sender.id, cluster, env),
        }
    }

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

    /// Call this after the acceptor may have changed.
    fn store(&self, cluster: &mut Cluster) {
        let stored = Stored { acceptor: self.joining.acceptor().clone(), ..Stored::default() };
        cluster.set_autopilot_state(stored.text());
    }

    // ---- the switches

    fn turn(&mut self, switch: Switch, is_on: bool, cluster: &mut Cluster, env: Env) {
        switch.turn(is_on, cluster, env.now_ms);
        self.follow_pause(cluster);
        self.surveys.wake(env.now_ms);
        self.outbox.post_to_others(&Message::Wake { switches: Switches::of(cluster) }, cluster);
    }

    fn follow_pause(&mut self, cluster: &Cluster) {
        let was_paused = std::mem::replace(&mut self.is_paused, Switch::Pause.is_on(cluster));
        if self.is_paused && !was_paused {
            self.actions.push(Action::CancelMoves);
        }
    }

    // ---- the rounds of the planner: survey, plan, orders

    fn wake_planner(&self, cluster: &mut Cluster) {
        if let Some(planner) = planner(cluster) {
            Message::Wake { switches: Switches::of(cluster) }
                .send(&[cluster.nodes()[planner].id], cluster);
        }
    }

    fn plans(&self, cluster: &Cluster, now_ms: u64) -> bool {
        let has_cause = cluster.settings().has_seeds()
            || self.surveys.is_awake(now_ms)
            || self.timeline.has_news();
        has_cause && leader::is_planner(cluster)
    }

    fn begin_survey_if_wanted(&mut self, cluster: &Cluster, env: Env) {
        let plans = self.plans(cluster, env.now_ms);
        let wants_figures = std::mem::take(&mut self.overview.is_wanted);
        if !plans && !wants_figures && !self.surveys.is_wished() {
            return;
        }
        let wished_ms = self.surveys.usage_wished_ms();
        let since_ms = self.balancing.measuring_ms().max(wished_ms);
        let question = Question {
            nonce: self.rng.next_u64(),
            measured_within_ms: since_ms.map(|since_ms| env.now_ms - since_ms),
            is_urgent: wished_ms.is_some() || self.timeline.is_active(),
            wants_figures,
        };
        let asked = self.surveys.begin(question.nonce, cluster, env.now_ms);
        let news = plans.then(|| self.timeline.take_news());
        self.outbox.post(&Message::Ask { question, switches: Switches::of(cluster), news }, asked);
    }

    fn end_survey_if_over(&mut self, cluster: &Cluster, env: Env) {
        self.surveys.end_if_over(env.now_ms, |nonce, reports| {
            self.overview.update(reports, env.now_ms);
            let mut picture = Picture::new(nonce, reports, self.settings, cluster, env);
            picture.view.is_calm &= !self.joining.expects_nodes(cluster, env.now_ms);
            picture
        });
    }

    /// Plans, and gives the orders. Returns whether the next survey should follow soon.
    fn plan(&mut self, ended: Ended, cluster: &mut Cluster, env: Env) -> bool {
        let Ended { mut picture, reports, .. } = ended;
        if self.is_paused() {
            self.balancing.stop_measuring();
            return false;
        }
        let is_requested = Switch::Balance.is_on(cluster);
        picture.view.policy.balance = self.balancing.urge(is_requested, &reports, env.now_ms);
        let mut plan = planner::plan(&picture.view);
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
        self.retries.follow(&mut plan, &picture, &reports, env.now_ms);
        plan.warnings.extend(picture.warnings(&reports));
        let is_moving = picture.view.nodes.iter().any(|node| node.is_busy);
        self.timeline.show_plan(&plan, is_moving, &mut self.outbox, cluster, env);
        let has_work = has_steps || is_moving || self.timeline.has_news();
        self.give_orders(&picture, plan.steps, cluster, env);
        has_work || plan.needs_usage
    }

    fn give_orders(
        &mut self,
        picture: &Picture,
        steps: Vec<Step>,
        cluster: &mut Cluster,
        env: Env,
    ) {
        let mut has_forgotten = false;
        for Step { node, action, .. } in steps {
            let (id, nonce) = (picture.ids[node], picture.nonce);
            let order = action.map(|index| picture.ids[index]);
            if order == (planner::Action::Forget {}) {
                let has_left = picture.view.nodes[node].is_leaving;
                let ban_s = if has_left { LEFT_BAN_S } else { orders::short_ban_s(cluster) };
                has_forgotten |= orders::forget(id, ban_s, cluster, env.now_ms);
            } else if id == cluster.me().id {
                self.on_order(id, nonce, order, cluster, env);
            } else {
                self.outbox.post(&Message::Order { nonce, order }, vec![id]);
            }
        }
        if has_forgotten {
            self.outbox.post_heartbeats(cluster);
        }
    }
}
