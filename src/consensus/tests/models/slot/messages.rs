//! Questions and answers on their way.

use redis_rust_consensus::slot_map::Answer;

use super::Id;
use super::node::{Answers, Event, Heartbeat, Questions, only};
use super::promises::{Violation, has_copy};
use super::world::{REPLACED, Seat, State, World};

#[derive(Clone, Copy, Debug)]
pub struct Ask {
    pub from: Seat,
    pub to: Seat,
    pub has_other_keys: bool,
}

/// The one message of a history that is late. It may reach a later process.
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

/// Returns `None` if the question has made a replaced primary step down.
fn answer(world: &mut World, state: &mut State, ask: Ask) -> Result<Option<Answers>, Violation> {
    let (from, questions) = (state.node(ask.from).shard, questions(state, ask));
    let event = Event::Questions { from, questions, has_other_keys: ask.has_other_keys };
    let answers = world.apply(state, ask.to, event)?.answers;
    Ok(state.nodes[ask.to].and(answers))
}

/// The question and the answer arrive at once.
pub fn ask(world: &mut World, state: &mut State, ask: Ask) -> Result<(), Violation> {
    let from = state.node(ask.to).shard;
    let Some(answers) = answer(world, state, ask)? else { return Ok(()) };
    world.apply(state, ask.from, Event::Answers { from, answers })?;
    if ask.to == REPLACED && !world.bounds.has_members(from) {
        state.history.is_excused |= is_misleading(state, ask.from, from, answers);
    }
    Ok(())
}

/// Whether the answer of a replaced primary of `shard` may lose the key.
fn is_misleading(state: &State, asker: Seat, shard: Id, answers: Answers) -> bool {
    match only(&answers.body) {
        Some(Answer::Found { stamp, wants_slot }) => {
            let is_older = state.nodes[asker].is_some_and(|it| stamp < it.log.record.stamp());
            (!wants_slot || is_older) && state.has_key(shard.into())
        }
        Some(Answer::Delete | Answer::Split) => !has_copy(state),
        _ => false,
    }
}

pub fn hold_question(state: &mut State, ask: Ask) {
    let (from, to) = (state.node(ask.from).shard, state.node(ask.to).shard);
    state.late = Some(Late::Question { from, to, questions: questions(state, ask) });
}

pub fn hold_answer(world: &mut World, state: &mut State, ask: Ask) -> Result<(), Violation> {
    let (from, to) = (state.node(ask.to).shard, state.node(ask.from).shard);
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

/// Hands a message to the newest primary of a shard, if the shard still has one.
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
