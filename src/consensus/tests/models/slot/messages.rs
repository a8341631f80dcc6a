//! The delivery of questions and answers.

use redis_rust_consensus::slot_map::SlotAnswer;

use super::Id;
use super::node::{Answers, Event, Heartbeat, Questions, only};
use super::properties::{Violation, has_copy};
use super::world::{REPLACED, Seat, State, World};

#[derive(Clone, Copy, Debug)]
pub struct Ask {
    pub from: Seat,
    pub to: Seat,
    pub has_other_keys: bool,
}

/// The one delayed message that a run may have. It can reach a process that started later.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Late {
    Question { from: Id, to: Id, questions: Questions },
    Answer { from: Id, to: Id, answers: Answers },
    Heartbeat { to: Id, heartbeat: Heartbeat },
    Delivered,
}

fn questions(state: &State, ask: Ask) -> Questions {
    let to = Seat::from(state.node(ask.to).shard);
    state.node(ask.from).questions[to].expect("the node has a question")
}

/// Delivers a question. Returns `None` if that has made a replaced primary step down.
fn answer(world: &mut World, state: &mut State, ask: Ask) -> Result<Option<Answers>, Violation> {
    let from = state.node(ask.from).shard;
    let questions = questions(state, ask);
    let event = Event::Questions { from, questions, has_other_keys: ask.has_other_keys };
    let answers = world.apply(state, ask.to, event)?.answers;
    Ok(state.nodes[ask.to].and(answers))
}

/// Delivers a question and its answer immediately.
pub fn ask(world: &mut World, state: &mut State, ask: Ask) -> Result<(), Violation> {
    let from = state.node(ask.to).shard;
    let Some(answers) = answer(world, state, ask)? else { return Ok(()) };
    world.apply(state, ask.from, Event::Answers { from, answers })?;
    if ask.to == REPLACED && !world.bounds.has_members(from) {
        state.history.is_excused |= is_misleading(state, ask.from, from, answers);
    }
    Ok(())
}

/// Whether an answer from a replaced primary of `shard` can cause the key to be lost.
fn is_misleading(state: &State, asker: Seat, shard: Id, answers: Answers) -> bool {
    match only(&answers.body) {
        Some(SlotAnswer::Found { last_served_version: served, wants_slot }) => {
            let is_older = state.nodes[asker]
                .is_some_and(|node| served < node.log.record.last_served_version());
            (!wants_slot || is_older) && state.has_key(shard.into())
        }
        Some(SlotAnswer::Delete | SlotAnswer::Split) => !has_copy(state),
        _ => false,
    }
}

pub fn hold_question(state: &mut State, ask: Ask) {
    let from = state.node(ask.from).shard;
    let to = state.node(ask.to).shard;
    state.late = Some(Late::Question { from, to, questions: questions(state, ask) });
}

pub fn hold_answer(world: &mut World, state: &mut State, ask: Ask) -> Result<(), Violation> {
    let from = state.node(ask.to).shard;
    let to = state.node(ask.from).shard;
    state.late = answer(world, state, ask)?.map(|answers| Late::Answer { from, to, answers });
    state.history.is_excused |= ask.to == REPLACED && !world.bounds.has_members(from);
    Ok(())
}

pub fn deliver_late(world: &mut World, state: &mut State) -> Result<(), Violation> {
    match state.late.replace(Late::Delivered) {
        Some(Late::Question { from, to, questions }) => {
            let event = Event::Questions { from, questions, has_other_keys: false };
            if let Some(answers) = deliver(world, state, to, event)? {
                deliver(world, state, from, Event::Answers { from: to, answers })?;
            }
        }
        Some(Late::Answer { from, to, answers }) => {
            deliver(world, state, to, Event::Answers { from, answers })?;
        }
        Some(Late::Heartbeat { to, heartbeat }) => {
            deliver(world, state, to, Event::ForeignHeartbeat(heartbeat))?;
        }
        Some(Late::Delivered) | None => unreachable!("no message is late"),
    }
    Ok(())
}

/// Delivers a message to the newest primary of a shard, if the shard still has one.
fn deliver(
    world: &mut World,
    state: &mut State,
    to: Id,
    event: Event,
) -> Result<Option<Answers>, Violation> {
    match state.nodes[Seat::from(to)] {
        Some(node) if node.is_primary => Ok(world.apply(state, to.into(), event)?.answers),
        _ => Ok(None),
    }
}
