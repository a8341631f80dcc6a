//! The steps that the rules, the network and migrations can take.

use redis_rust_consensus::slot_map::{
    CopyState, MigrationRole, PeerShard, ShardEnd, ShardRoute, SlotCommand, SlotQuestion,
};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::faults::{self, Fault};
use super::foreign::{self, Mixed};
use super::messages::{self, Ask};
use super::node::{Event, Key, Node, only};
use super::operator::{self, OperatorAction};
use super::properties::{self, Violation};
use super::tool::{self, Repair};
use super::world::{Link, REPLACED, Seat, State, World};

/// One transition of the model. The first seat is the node that acts.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    At(Seat, Event),
    Commit(Seat),
    /// The replaced primary learns of its successor.
    Retire,
    /// A question and its answer arrive immediately. The node acts on the answer in a later step.
    Ask(Ask),
    /// The network delays a question.
    HoldQuestion(Ask),
    /// The network delays an answer.
    HoldAnswer(Ask),
    DeliverLate,
    /// Ownership recovery continues without the shards that have not answered.
    Skip(Seat),
    /// All keys of an atomic migration arrive, and the source pauses writes.
    Copy(Seat, Seat),
    /// SETSLOT IMPORTING and SETSLOT MIGRATING.
    Open(Seat, Seat),
    /// MIGRATE moves the key. In quorum mode, its fence makes this a single step.
    Migrate(Seat, Seat),
    /// A client deletes the key, and SETSLOT NODE offers the slot to another shard.
    OfferEmptied(Seat, Seat),
    Join(Seat, Seat),
    Fault(Fault),
    OperatorAction(Seat, OperatorAction),
    Repair(Seat, Repair),
    Mixed(Mixed),
}

/// Why a step has no result.
pub enum Stop {
    Impossible,
    Violation(Violation),
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Stop {
        Stop::Violation(violation)
    }
}

/// The steps that are possible in a state.
#[derive(Default)]
pub struct Steps {
    /// Steps that must eventually happen. A state is at rest if none of them changes it.
    pub due: Vec<Step>,
    pub optional: Vec<Step>,
}

impl Steps {
    pub fn of(bounds: &Bounds, state: &State) -> Steps {
        let mut steps = Steps::default();
        for seat in 0..4 {
            let Some(node) = state.nodes[seat] else { continue };
            steps.add_news(state, seat, &node);
            if node.env.has_lease {
                steps.due.push(Step::At(seat, Event::Advance));
            }
            if node.is_primary && node.env.has_lease {
                steps.add_duties(bounds, state, seat);
                steps.add_link_events(state, seat, &node);
                steps.add_moves(bounds, state, seat);
            }
        }

        if state.budget.commands > 0 {
            for (seat, _) in state.leaders() {
                let actions = operator::list(bounds, state, seat);
                steps
                    .optional
                    .extend(actions.into_iter().map(|action| Step::OperatorAction(seat, action)));
            }
        }
        if state.budget.repairs > 0 {
            for (seat, _) in state.leaders() {
                let repairs = tool::list(state, seat).into_iter();
                steps.optional.extend(repairs.map(|repair| Step::Repair(seat, repair)));
            }
        }
        if bounds.is_mixed() {
            foreign::add_steps(&mut steps, bounds, state);
        }

        if state.late.is_some_and(|late| late != messages::Late::Delivered) {
            steps.optional.push(Step::DeliverLate);
        }
        if state.nodes[REPLACED].is_some() {
            steps.due.push(Step::Retire);
        }
        if state.budget.faults > 0 {
            steps.optional.extend(faults::list(bounds, state).into_iter().map(Step::Fault));
        }
        steps
    }

    fn add_news(&mut self, state: &State, seat: Seat, node: &Node) {
        for &news in state.sent.iter() {
            let version = only(&news.versions);
            if version > node.known {
                // Heartbeats only repeat a version that some node still has.
                let is_due = state.nodes.iter().flatten().any(|other| other.known == version);
                let steps = if is_due { &mut self.due } else { &mut self.optional };
                steps.push(Step::At(seat, Event::Hear(news)));
            }
        }

        let events = (0..3).filter_map(|shard| operator::news_about(state, seat, shard));
        self.due.extend(events.map(|event| Step::At(seat, event)));
        if node.has_view() {
            let claimants = state.leaders().filter(|(at, other)| *at != seat && other.claims);
            self.due.extend(claimants.map(|(_, other)| Step::At(seat, Event::Claim(other.shard))));
        }
    }

    fn add_duties(&mut self, bounds: &Bounds, state: &State, from: Seat) {
        let node = state.node(from);
        if !node.is_committed() {
            self.due.push(Step::Commit(from));
        }
        if node.log.record.keys == CopyState::Discarded && !node.is_arriving() {
            self.due.push(Step::At(from, Event::Trim));
        }
        let mut bodies = node.questions.iter().flatten().map(|questions| only(&questions.body));
        if bodies.any(|question| question == Some(SlotQuestion::FindCopy)) {
            self.optional.push(Step::Skip(from));
        }

        for (to, peer) in state.primaries() {
            if node.questions[Seat::from(peer.shard)].is_some() {
                let ask = Ask { from, to, has_other_keys: false };
                self.due.push(Step::Ask(ask));
                if peer.log.record.migrating_to().is_some() {
                    self.due.push(Step::Ask(Ask { has_other_keys: true, ..ask }));
                }
                if bounds.allows(Extra::Late) && state.late.is_none() {
                    self.optional.extend([Step::HoldQuestion(ask), Step::HoldAnswer(ask)]);
                }
            }
        }
    }

    fn add_link_events(&mut self, state: &State, seat: Seat, node: &Node) {
        let disconnect = Step::At(seat, Event::Disconnect);
        if let Some(MigrationRole::Export(to)) = node.migration {
            if state.foreign[Seat::from(to)].is_some() && node.knows_as_foreign(to) {
                self.due.push(disconnect);
            } else {
                self.due.push(Step::At(seat, Event::Execute(SlotCommand::OfferTransfer)));
                self.optional.push(disconnect);
            }
        } else if node.is_arriving() {
            match state.links[seat] {
                Link::Closed => self.due.push(disconnect),
                Link::From(_) => self.optional.push(disconnect),
                Link::Offered(offer) => {
                    self.due.push(Step::At(seat, Event::Offer(offer)));
                    self.optional.push(disconnect);
                }
            }
        }
    }

    fn add_moves(&mut self, bounds: &Bounds, state: &State, seat: Seat) {
        let node = state.node(seat);
        if let ShardRoute::Migrating { to } = node.route
            && !node.has_key()
        {
            self.optional.push(Step::At(seat, Event::Execute(SlotCommand::SetNode(to))));
        }

        let may_move =
            state.budget.moves > 0 && node.is_serving() && node.route == ShardRoute::Local;
        let may_move =
            may_move && (bounds.budget.repairs == 0 || tool::nodes_agree(state, node.shard));
        let may_leave = bounds.allows(Extra::Leave) && may_leave(bounds, state, &node);

        for (to, peer) in state.primaries().filter(|(_, peer)| peer.shard != node.shard) {
            let is_known = node.env.peers.get(&peer.shard) == Some(&PeerShard::Working);
            let is_ready = is_known && peer.is_committed() && peer.env.has_lease;
            let mut add = |is_possible: bool, step| {
                if is_ready && is_possible {
                    self.optional.push(step);
                }
            };
            let is_open = node.route == ShardRoute::Migrating { to: peer.shard }
                && matches!(peer.route, ShardRoute::Importing { .. });
            add(is_open && node.is_serving() && node.has_key(), Step::Migrate(seat, to));
            add(may_move && bounds.allows(Extra::Whole), Step::Copy(seat, to));
            add(
                may_move && bounds.allows(Extra::Keys) && !peer.is_importing(),
                Step::Open(seat, to),
            );
            add(
                may_move && bounds.allows(Extra::Empty) && to != REPLACED,
                Step::OfferEmptied(seat, to),
            );
            add(may_leave, Step::Join(seat, to));
        }
    }
}

/// At most one shard may dissolve, and only after a migration has started.
fn may_leave(bounds: &Bounds, state: &State, node: &Node) -> bool {
    let is_calm = state.nodes[REPLACED].is_none() && state.ended == [None; 3];
    is_calm && state.budget.moves < bounds.budget.moves && !node.is_importing()
}

/// Performs a step, and returns the resulting state after checking it.
pub fn take(world: &mut World, before: &State, step: Step) -> Result<State, Stop> {
    let mut state = *before;
    perform(world, &mut state, step)?;
    if state == *before {
        return Err(Stop::Impossible);
    }
    world.normalize(&mut state);
    properties::check(world, &mut state)?;
    Ok(state)
}

fn perform(world: &mut World, state: &mut State, step: Step) -> Result<(), Stop> {
    match step {
        Step::At(seat, event) => attempt(world, state, seat, event)?,
        Step::Commit(seat) => world.commit(state, seat)?,
        Step::Retire => state.nodes[REPLACED] = None,
        Step::Ask(ask) => messages::ask(world, state, ask)?,
        Step::HoldQuestion(ask) => messages::hold_question(state, ask),
        Step::HoldAnswer(ask) => messages::hold_answer(world, state, ask)?,
        Step::DeliverLate => messages::deliver_late(world, state)?,
        Step::OperatorAction(seat, action) => operator::perform(world, state, seat, action)?,
        Step::Repair(seat, repair) => tool::perform(world, state, seat, repair)?,
        Step::Mixed(step) => foreign::perform(world, state, step)?,
        Step::Skip(seat) => skip(world, state, seat)?,
        Step::Copy(from, to) => copy(world, state, from, to)?,
        Step::Open(from, to) => {
            state.budget.moves -= 1;
            execute(world, state, to, SlotCommand::SetImporting(state.node(from).shard))?;
            execute(world, state, from, SlotCommand::SetMigrating(state.node(to).shard))?;
        }
        Step::Migrate(from, to) => migrate(world, state, from, to)?,
        Step::OfferEmptied(from, to) => {
            state.budget.moves -= 1;
            delete_key(world, state, from)?;
            attempt(world, state, from, Event::Execute(SlotCommand::SetNode(to as Id)))?;
        }
        Step::Join(seat, other) => {
            if state.node(seat).has_view()
                && state.node(seat).log.record.last_served_version().is_some()
            {
                // DELSLOTS has given the slot up.
                state.history.waive();
            }
            attempt(world, state, seat, Event::Join(state.node(other).shard))?;
            world.end(state, seat, ShardEnd::Dissolved);
        }
        Step::Fault(fault) => faults::perform(world, state, fault)?,
    }
    Ok(())
}

/// Applies an event that the node may refuse.
pub fn attempt(world: &mut World, state: &mut State, seat: Seat, event: Event) -> Result<(), Stop> {
    if world.apply(state, seat, event)?.is_refused { Err(Stop::Impossible) } else { Ok(()) }
}

/// Executes a command, and waits for its commit.
pub fn execute(
    world: &mut World,
    state: &mut State,
    seat: Seat,
    command: SlotCommand<Id>,
) -> Result<(), Stop> {
    attempt(world, state, seat, Event::Execute(command))?;
    Ok(world.commit(state, seat)?)
}

pub fn delete_key(world: &mut World, state: &mut State, seat: Seat) -> Result<(), Violation> {
    state.history.is_deleted = true;
    world.write(state, seat, Key::Absent)?;
    world.outdate(state, None)
}

fn copy(world: &mut World, state: &mut State, from: Seat, to: Seat) -> Result<(), Stop> {
    state.budget.moves -= 1;
    execute(world, state, from, SlotCommand::Export(state.node(to).shard))?;
    execute(world, state, to, SlotCommand::Import(state.node(from).shard))?;
    state.links[to] = Link::From(from);
    Ok(world.write(state, to, state.node(from).log.key)?)
}

fn migrate(world: &mut World, state: &mut State, from: Seat, to: Seat) -> Result<(), Stop> {
    world.write(state, to, state.node(from).log.key)?;
    world.write(state, from, Key::Absent)?;
    // Any write on a replaced primary may be lost.
    state.history.is_excused |= to == REPLACED;
    Ok(())
}

fn skip(world: &mut World, state: &mut State, seat: Seat) -> Result<(), Stop> {
    let node = state.node(seat);
    world.apply(state, seat, Event::AdvanceAlone)?;
    let is_guaranteed = world.bounds.has_members_everywhere() && state.history.is_strict;
    if state.node(seat) != node && !is_guaranteed {
        let mut skipped = state.leaders().filter(|&(other, _)| node.questions[other].is_some());
        state.history.is_excused |= skipped.any(|(_, other)| other.has_key());
    }
    Ok(())
}
