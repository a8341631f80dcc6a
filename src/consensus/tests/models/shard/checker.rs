//! Explores all states breadth-first, so that the trace of a violation is as short as possible.
//! Random walks reach deeper states, but prove nothing.

use std::collections::VecDeque;
use std::fmt::Write;
use std::mem::discriminant;
use std::time::Instant;

use redis_rust_consensus::shard::Quorum;

use super::bounds::{Bounds, Budget};
use super::history::Violation;
use super::node::Event;
use super::world::{Action, State, World};
use super::{Id, actions, healing, opening};
use crate::explore::path;
use crate::shared::{Map, fingerprint};

/// A liveness check costs as much as a few hundred states, so it runs on only one in this many,
/// unless the bounds are specifically about liveness.
const HEALING_PERIOD: usize = 499;
const WALK_STEPS: usize = 64;

/// A situation that some explored state must reach. Otherwise the check would prove little.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CoverageGoal {
    CommittedWrite,
    /// Another node is serving, and has a write that the first primary committed.
    Failover,
    RecoveryByAll,
    JointChange,
    VotedChange,
}

/// The budgets with which each state has been visited, keyed by the fingerprint of the rest of the
/// state. Further budgets for the same state are chained: each key is the fingerprint of the
/// previous key.
#[derive(Default)]
struct Seen(Map<u64, Budget>);

impl Seen {
    /// Returns false if this state has already been visited with at least the same budget.
    fn insert(&mut self, state: &State) -> bool {
        let mut key = state.fingerprint();
        loop {
            match self.0.get(&key) {
                Some(known) if known.covers(state.budget) => return false,
                Some(&known) if !state.budget.covers(known) => key = fingerprint(&key),
                _ => break,
            }
        }
        self.0.insert(key, state.budget);
        true
    }
}

pub struct ModelChecker {
    world: World,
    first: State,
    pub reached: Vec<CoverageGoal>,
    actions: Vec<Action>,
}

impl ModelChecker {
    pub fn new(bounds: &str) -> ModelChecker {
        let mut world = World::new(Bounds::parse(bounds));
        ModelChecker {
            first: opening::first_state(&mut world),
            world,
            reached: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Explores all states and returns their number. Panics with a trace at the first violation.
    pub fn exhaust(&mut self) -> usize {
        let began = Instant::now();
        let mut seen = Seen::default();
        seen.insert(&self.first);
        // For each state, the index of its predecessor and of the action that led from there.
        let mut origins = vec![(0u32, 0u16)];
        let mut queue = VecDeque::from([self.first]);
        let mut number = 0;

        while let Some(state) = queue.pop_front() {
            if (number % HEALING_PERIOD == 0 || self.world.bounds.backups > 0)
                && let Err(violation) = healing::heal(&state, &self.world.bounds)
            {
                self.fail(violation, &path(&origins, number));
            }

            actions::list(&mut self.world, &state, &mut self.actions);
            for choice in 0..self.actions.len() {
                let action = self.actions[choice];
                let result = match self.world.apply(&state, action) {
                    Ok(Some(next)) if seen.insert(&next) => {
                        origins.push((number as u32, choice as u16));
                        queue.push_back(next);
                        self.check(&state, &next)
                    }
                    result => result.map(drop),
                };
                if let Err(violation) = result {
                    self.fail(violation, &[path(&origins, number), vec![choice]].concat());
                }
            }

            number += 1;
            if number % 5_000_000 == 0 {
                let depth = path(&origins, number - 1).len();
                let time = began.elapsed();
                println!("{number} states, {} waiting, depth {depth}, {time:.0?}", queue.len());
            }
        }
        number
    }

    /// Performs one random walk. The seed makes some kinds of actions rare and others frequent.
    pub fn walk(&mut self, seed: u64) {
        let mut state = self.first;
        let mut path = Vec::new();
        while path.len() < WALK_STEPS {
            actions::list(&mut self.world, &state, &mut self.actions);
            let mut order = self.shuffle(seed, path.len()).into_iter();
            let Some((choice, result)) = order.find_map(|choice| {
                Some((choice, self.world.apply(&state, self.actions[choice]).transpose()?))
            }) else {
                break;
            };
            path.push(choice);
            let result = result.and_then(|next| self.check(&state, &next).map(|()| next));
            state = result.unwrap_or_else(|violation| self.fail(violation, &path));
        }

        if seed.is_multiple_of(16)
            && let Err(violation) = healing::heal(&state, &self.world.bounds)
        {
            self.fail(violation, &path);
        }
    }

    fn shuffle(&self, seed: u64, step: usize) -> Vec<usize> {
        let key = |&choice: &usize| {
            let (node, kind, rarity) = match self.actions[choice] {
                Action::At(id, event) => (id, fingerprint(&discriminant(&event)), rarity(event)),
                Action::Ask(..) => (0, 0, 1),
                Action::Hold(..) => (0, 1, 32),
                Action::Tick => (0, 2, 8),
            };
            // The odds change every 16 steps, so that a node is slow for a while.
            let odds = fingerprint(&(seed, kind)) % 3 + fingerprint(&(seed, node, step / 16)) % 4;
            ((fingerprint(&(seed, step, choice)) >> 32) * rarity) << odds
        };
        let mut order: Vec<usize> = (0..self.actions.len()).collect();
        order.sort_by_cached_key(key);
        order
    }

    fn check(&mut self, old: &State, state: &State) -> Result<(), Violation> {
        let nodes = &state.nodes[..self.world.bounds.nodes().into()];
        for node in nodes {
            state.history.check_reads(node, state.now.into())?;
            if self.world.is_serving(state, node) {
                let members = node.shard.members();
                let first = &state.history.records[0];
                let is_new =
                    node.shard.term().is_some_and(|term| term.epoch > self.world.first_epoch);
                let has_changed = members.version.is_some_and(|version| version.number >= 2);
                self.cover(CoverageGoal::CommittedWrite, first.committed.has_write());
                self.cover(CoverageGoal::Failover, node.id != 0 && first.committed.has_write());
                self.cover(CoverageGoal::JointChange, has_changed && members.former.is_empty());
                let is_voted = is_new && members.is_voted && !members.former.is_empty();
                self.cover(CoverageGoal::VotedChange, is_voted);
            }
        }

        for winner in nodes.iter().filter(|node| node.shard.is_primary()) {
            let winner = old.node(winner.id);
            if !winner.shard.is_candidate() {
                continue;
            }
            let has_too_few = |Quorum { members, acks, .. }: &Quorum<Id>| {
                let complete = members.iter().filter(|&&id| old.node(id).shard.is_complete());
                complete.count() + acks < members.len()
            };
            let is_by_all = winner.shard.members().electing().any(has_too_few);
            self.cover(CoverageGoal::RecoveryByAll, is_by_all);
        }
        Ok(())
    }

    fn cover(&mut self, goal: CoverageGoal, is_there: bool) {
        if is_there && !self.reached.contains(&goal) {
            self.reached.push(goal);
        }
    }

    /// Panics with the trace of `path`, which has the index of the action taken in each step.
    fn fail(&mut self, violation: Violation, path: &[usize]) -> ! {
        let mut state = self.first;
        let mut trace = String::new();
        for (step, &choice) in path.iter().enumerate() {
            actions::list(&mut self.world, &state, &mut self.actions);
            let action = self.actions[choice];
            writeln!(trace, "{:2}. {action:?}", step + 1).unwrap();
            let Ok(Some(next)) = self.world.apply(&state, action) else { break };
            for (node, _) in next.nodes.iter().zip(state.nodes).filter(|(new, old)| *new != old) {
                writeln!(trace, "      {node:?}").unwrap();
            }
            state = next;
        }
        panic!("{trace}violation after {} steps: {violation}", path.len());
    }
}

/// How much less likely a random walk is to pick an event. This compensates for events with many
/// variants, and lets the shard make progress between faults.
fn rarity(event: Event) -> u64 {
    match event {
        Event::Campaign { epoch, quorum, .. } => {
            (2 + 6 * u64::from(quorum.is_some())) << (epoch / 2)
        }
        Event::Crash(_) | Event::Restore(..) | Event::Leave | Event::Die => 32,
        Event::Change(_) | Event::Flush { .. } | Event::LearnTerm(_) => 4,
        _ => 1,
    }
}
