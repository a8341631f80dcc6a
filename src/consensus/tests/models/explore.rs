//! Explores all states of a model breadth-first, so that the trace of a violation is as short as
//! possible. Two states with the same 64-bit fingerprint count as equal.

use std::collections::VecDeque;
use std::fmt::Write;
use std::hash::Hash;

use crate::shared::{Set, fingerprint};

/// The property that does not hold.
pub type Violation = &'static str;

pub trait Model {
    type State: Clone + Eq + Hash;
    type Step: Copy;

    /// The steps that must happen eventually, and those that may never happen.
    fn steps(&self, state: &Self::State) -> (Vec<Self::Step>, Vec<Self::Step>);

    /// Returns the next state, or `None` if the step is impossible.
    fn take(
        &mut self,
        state: &Self::State,
        step: Self::Step,
    ) -> Result<Option<Self::State>, Violation>;

    /// Checks a state that only optional steps can change.
    fn check_rest(&mut self, state: &Self::State) -> Result<(), Violation>;

    fn describe_step(step: Self::Step) -> String;

    /// The lines of a trace that show what a step has changed.
    fn describe_change(old: &Self::State, new: &Self::State) -> Vec<String>;
}

/// Explores all states and returns their number. Panics with a trace at the first violation.
pub fn exhaust<M: Model>(model: &mut M, first: &M::State) -> usize {
    // For each state, the index of its predecessor and of the step that led from there.
    let mut origins = vec![(0, 0)];
    let mut seen = Set::from_iter([fingerprint(first)]);
    let mut queue = VecDeque::from([first.clone()]);
    let mut number = 0;

    while let Some(state) = queue.pop_front() {
        let (due, optional) = model.steps(&state);
        let mut is_at_rest = true;
        for (choice, &step) in due.iter().chain(&optional).enumerate() {
            match model.take(&state, step) {
                Ok(Some(next)) => {
                    is_at_rest &= choice >= due.len() || next == state;
                    if seen.insert(fingerprint(&next)) {
                        origins.push((number as u32, choice as u16));
                        queue.push_back(next);
                    }
                }
                Ok(None) => {}
                Err(violation) => {
                    fail(model, first, violation, &[path(&origins, number), vec![choice]].concat())
                }
            }
        }

        if is_at_rest && let Err(violation) = model.check_rest(&state) {
            fail(model, first, violation, &path(&origins, number));
        }
        number += 1;
    }
    number
}

/// The indexes of the steps that lead to the state `number`.
pub fn path(origins: &[(u32, u16)], mut number: usize) -> Vec<usize> {
    let mut path = Vec::new();
    while number > 0 {
        path.push(origins[number].1.into());
        number = origins[number].0 as usize;
    }
    path.reverse();
    path
}

fn fail<M: Model>(model: &mut M, first: &M::State, violation: Violation, path: &[usize]) -> ! {
    let mut state = first.clone();
    let mut trace = String::new();
    for (index, &choice) in path.iter().enumerate() {
        let (due, optional) = model.steps(&state);
        let step = [due, optional].concat()[choice];
        writeln!(trace, "{:2}. {}", index + 1, M::describe_step(step)).unwrap();

        let Ok(Some(next)) = model.take(&state, step) else { break };
        for line in M::describe_change(&state, &next) {
            writeln!(trace, "      {line}").unwrap();
        }
        state = next;
    }
    panic!("{trace}violation after {} steps: {violation}", path.len());
}
