//! Connects the steps and properties of the slot model to the exploration of its states.

use super::bounds::Bounds;
use super::faults::Fault;
use super::foreign::{Mixed, heartbeat};
use super::node::{Event, describe, only};
use super::properties;
use super::steps::{self, Step, Steps, Stop};
use super::world::{State, World};
use crate::explore::{self, Model, Violation};

pub struct ModelChecker {
    world: World,
    /// Whether the slot has ever settled in another shard. Otherwise the check would prove little.
    has_moved: bool,
}

impl ModelChecker {
    pub fn new(bounds: &str) -> ModelChecker {
        ModelChecker { world: World::new(Bounds::parse(bounds)), has_moved: false }
    }

    /// Explores all states and returns their number. Panics with a trace at the first violation.
    pub fn exhaust(mut self) -> usize {
        let first = self.world.first_state();
        let first =
            first.unwrap_or_else(|violation| panic!("violation after 0 steps: {violation}"));
        let states = explore::exhaust(&mut self, &first);
        assert!(self.has_moved, "the slot never comes to rest in another shard");
        states
    }
}

impl Model for ModelChecker {
    type State = State;
    type Step = Step;

    fn steps(&self, state: &State) -> (Vec<Step>, Vec<Step>) {
        let Steps { due, optional } = Steps::of(&self.world.bounds, state);
        (due, optional)
    }

    fn take(&mut self, state: &State, step: Step) -> Result<Option<State>, Violation> {
        match steps::take(&mut self.world, state, step) {
            Ok(next) => Ok(Some(next)),
            Err(Stop::Impossible) => Ok(None),
            Err(Stop::Violation(violation)) => Err(violation),
        }
    }

    fn check_rest(&mut self, state: &State) -> Result<(), Violation> {
        let claims = |seat| heartbeat(state, seat).is_some_and(|heartbeat| heartbeat.claims);
        self.has_moved |= (1..3).any(claims);
        properties::check_rest(state)
    }

    fn describe_change(old: &State, new: &State) -> Vec<String> {
        let mut lines = Vec::new();
        for seat in (0..4).filter(|&seat| new.nodes[seat] != old.nodes[seat]) {
            let node = new.nodes[seat].map_or("gone".into(), |node| format!("{node:?}"));
            lines.push(format!("{seat}: {node}"));
        }
        for seat in (0..3).filter(|&seat| new.foreign[seat] != old.foreign[seat]) {
            lines.push(format!("{seat}: {:?}", new.foreign[seat]));
        }
        lines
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
}
