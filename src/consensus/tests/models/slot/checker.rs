//! Explores all states breadth-first, so that the trace of a violation is as short as possible.

use std::collections::VecDeque;
use std::fmt::Write;

use super::bounds::Bounds;
use super::faults::Fault;
use super::foreign::{Mixed, heartbeat};
use super::node::{Event, describe, only};
use super::properties::{self, Violation};
use super::steps::{self, Step, Steps, Stop};
use super::world::{State, World};
use crate::shared::{Set, fingerprint};

pub struct ModelChecker {
    world: World,
    first: State,
    /// For each state, the index of its predecessor and of the step that led from there.
    origins: Vec<(u32, u32)>,
    seen: Set<u64>,
    queue: VecDeque<State>,
    /// Whether the slot has ever settled in another shard. Otherwise the check would prove little.
    has_moved: bool,
}

impl ModelChecker {
    pub fn new(bounds: &str) -> ModelChecker {
        let mut world = World::new(Bounds::parse(bounds));
        let first = world
            .first_state()
            .unwrap_or_else(|violation| panic!("violation after 0 steps: {violation}"));
        let origins = vec![(0, 0)];
        let queue = VecDeque::from([first]);
        let seen = Set::from_iter([fingerprint(&first)]);
        ModelChecker { world, first, origins, seen, queue, has_moved: false }
    }

    /// Explores all states and returns their number. Panics with a trace at the first violation.
    pub fn exhaust(mut self) -> usize {
        let mut number = 0;
        while let Some(state) = self.queue.pop_front() {
            self.expand(&state, number);
            number += 1;
        }
        assert!(self.has_moved, "the slot never comes to rest in another shard");
        number
    }

    fn expand(&mut self, state: &State, number: usize) {
        let Steps { due, optional } = Steps::of(&self.world.bounds, state);
        let mut is_at_rest = true;
        for (choice, &step) in due.iter().chain(&optional).enumerate() {
            match steps::take(&mut self.world, state, step) {
                Ok(next) => {
                    is_at_rest &= choice >= due.len() || next == *state;
                    if self.seen.insert(fingerprint(&next)) {
                        self.origins.push((number as u32, choice as u32));
                        self.queue.push_back(next);
                    }
                }
                Err(Stop::Impossible) => {}
                Err(Stop::Violation(violation)) => self.fail(violation, number, Some(choice)),
            }
        }

        if is_at_rest {
            if let Err(violation) = properties::check_rest(state) {
                self.fail(violation, number, None);
            }
            let claims = |seat| heartbeat(state, seat).is_some_and(|heartbeat| heartbeat.claims);
            self.has_moved |= (1..3).any(claims);
        }
    }

    /// Panics with the trace of a violation in state `number`, or in its step `last`.
    fn fail(&mut self, violation: Violation, mut number: usize, last: Option<usize>) -> ! {
        let mut path = Vec::from_iter(last);
        while number > 0 {
            path.push(self.origins[number].1 as usize);
            number = self.origins[number].0 as usize;
        }

        let mut state = self.first;
        let mut trace = String::new();
        for (index, &choice) in path.iter().rev().enumerate() {
            let Steps { due, optional } = Steps::of(&self.world.bounds, &state);
            let step = [due, optional].concat()[choice];
            writeln!(trace, "{:2}. {}", index + 1, describe_step(step)).unwrap();
            let Ok(next) = steps::take(&mut self.world, &state, step) else { break };
            for seat in (0..4).filter(|&seat| next.nodes[seat] != state.nodes[seat]) {
                let node = next.nodes[seat].map_or("gone".into(), |node| format!("{node:?}"));
                writeln!(trace, "      {seat}: {node}").unwrap();
            }
            for seat in (0..3).filter(|&seat| next.foreign[seat] != state.foreign[seat]) {
                writeln!(trace, "      {seat}: {:?}", next.foreign[seat]).unwrap();
            }
            state = next;
        }
        panic!("{trace}violation after {} steps: {violation}", path.len());
    }
}

fn describe_step(step: Step) -> String {
    match step {
        Step::At(seat, Event::Hear(_)) => format!("Hear({seat})"),
        Step::Mixed(Mixed::Succeed { seat, .. }) => format!("Succeed({seat})"),
        Step::At(seat, Event::Offer(_)) => format!("AcceptImport({seat})"),
        Step::Fault(Fault::FailOver { seat, log, map, runs_on }) => {
            let map = describe(only(&map.versions));
            format!("FailOver({seat}) to log {log:?}, map {map}, runs on: {runs_on}")
        }
        step => format!("{step:?}"),
    }
}
