//! The regular expressions of ARGREP, which match bytes.
//!
//! Redis's dialect differs from that of the `regex` crates in many details, so `syntax` parses it,
//! and this file builds the NFA. The lazy DFA of `regex-automata` then runs it. We step through the
//! DFA ourselves, so that each new state is charged to the budget before it is computed.

mod syntax;

use base::budget::{Budget, OverBudget};
use base::resp::Error;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{BuildError, Builder, NFA, Transition};
use regex_automata::util::primitives::StateID;
use regex_automata::util::start;

use self::syntax::Pattern;

/// The memory of an NFA state, in the builder, the NFA and the DFA's cache together.
const BYTES_PER_STATE: usize = 64;
/// Following this many known transitions costs one unit.
const BYTES_PER_UNIT: usize = 4;
/// The cost of computing a transition, in addition to one unit for each state of the NFA. It covers
/// hashing and allocating a new state of the DFA, which takes about a microsecond.
const UNITS_PER_TRANSITION: usize = 100;

const NEVER_GIVES_UP: &str = "the DFA has no quit bytes, and may clear its cache at any time";

pub struct Regex {
    dfa: DFA,
    cache: Cache,
}

impl Regex {
    /// Fails with Redis's message if the expression is invalid, or if its repetitions expand to
    /// more states than the budget allows.
    pub fn new(text: &[u8], ignores_case: bool, budget: &mut Budget) -> Result<Regex, Error> {
        let pattern = syntax::parse(text, ignores_case)?;
        let nfa = Compiler { builder: Builder::new(), budget }.finish(&pattern)?;

        let config = DFA::config().skip_cache_capacity_check(true);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa);
        let dfa = dfa.map_err(|_| OverBudget::Memory)?;
        Ok(Regex { cache: dfa.create_cache(), dfa })
    }

    /// Returns whether the expression matches any part of `text`.
    pub fn is_match(&mut self, text: &[u8], budget: &mut Budget) -> Result<bool, OverBudget> {
        let Regex { dfa, cache } = self;
        budget.spend(text.len() / BYTES_PER_UNIT)?;

        let mut state = dfa.start_state(cache, &start::Config::new()).expect(NEVER_GIVES_UP);
        for &byte in text {
            // Only a match and a dead end have a tag.
            if state.is_tagged() {
                break;
            }

            let next = dfa.next_state_untagged(cache, state, byte);
            state = if next.is_unknown() {
                budget.spend(UNITS_PER_TRANSITION + dfa.get_nfa().states().len())?;
                dfa.next_state(cache, state, byte).expect(NEVER_GIVES_UP)
            } else {
                next
            };
        }

        // The DFA reports a match one byte late, so the end of the text is a transition too.
        Ok(state.is_match() || dfa.next_eoi_state(cache, state).expect(NEVER_GIVES_UP).is_match())
    }
}

/// Builds an NFA backwards, so that the successor of each new state is already known.
struct Compiler<'b> {
    builder: Builder,
    budget: &'b mut Budget,
}

/// The builder fails only if the NFA is too large.
fn too_large(_: BuildError) -> OverBudget {
    OverBudget::Memory
}

impl Compiler<'_> {
    fn finish(mut self, pattern: &Pattern) -> Result<NFA, OverBudget> {
        self.builder.start_pattern().map_err(too_large)?;
        let accept = self.builder.add_match().map_err(too_large)?;
        let anchored = self.add(pattern, accept)?;
        self.builder.finish_pattern(anchored).map_err(too_large)?;

        let any_byte = Pattern::Bytes(vec![(0, u8::MAX)]);
        let unanchored = self.add_repetition(&any_byte, 0, None, anchored)?;
        self.builder.build(anchored, unanchored).map_err(too_large)
    }

    /// Returns a state that matches `pattern`, and then continues with `next`.
    fn add(&mut self, pattern: &Pattern, mut next: StateID) -> Result<StateID, OverBudget> {
        self.budget.hold(BYTES_PER_STATE)?;
        match pattern {
            Pattern::Bytes(ranges) => {
                self.budget.hold(2 * ranges.len() * size_of::<Transition>())?;
                let transitions =
                    ranges.iter().map(|&(start, end)| Transition { start, end, next });
                self.builder.add_sparse(transitions.collect()).map_err(too_large)
            }
            Pattern::Assertion(look) => self.builder.add_look(next, *look).map_err(too_large),
            Pattern::Sequence(parts) => {
                for part in parts.iter().rev() {
                    next = self.add(part, next)?;
                }
                Ok(next)
            }
            Pattern::Choice(branches) => {
                let mut starts = Vec::new();
                for branch in branches {
                    starts.push(self.add(branch, next)?);
                }
                self.builder.add_union(starts).map_err(too_large)
            }
            Pattern::Repetition { body, min, max } => self.add_repetition(body, *min, *max, next),
        }
    }

    fn add_repetition(
        &mut self,
        body: &Pattern,
        min: u8,
        max: Option<u8>,
        next: StateID,
    ) -> Result<StateID, OverBudget> {
        let mut start = next;
        let mut required = min;
        if let Some(max) = max {
            for _ in min..max {
                let once_more = self.add(body, start)?;
                start = self.builder.add_union(vec![next, once_more]).map_err(too_large)?;
            }
        } else {
            let fork = self.builder.add_union(vec![next]).map_err(too_large)?;
            let once_more = self.add(body, fork)?;
            self.builder.patch(fork, once_more).map_err(too_large)?;

            // The loop serves as one required copy, or each nested `+` would double the states.
            start = if min == 0 { fork } else { once_more };
            required = min.saturating_sub(1);
        }

        for _ in 0..required {
            start = self.add(body, start)?;
        }
        Ok(start)
    }
}
