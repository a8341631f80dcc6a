//! A generic task for commands whose result is a set of named sums. Each shard computes its own
//! sums, and the coordinator adds up those with the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::resp::{Error, Reply};

use super::{IndexView, QueryRole, QueryTask, decode_number, decode_text};
use crate::value::Value;
use crate::work::WorkBudget;

/// The estimated size of an entry of [`Sums`], excluding its name.
const SUM_BYTES: usize = 56;

#[derive(Default)]
pub struct Sums {
    by_name: BTreeMap<Arc<[u8]>, f64>,
    bytes: usize,
}

impl Sums {
    pub fn add(&mut self, name: &[u8], number: f64) {
        *self.by_name.entry(name.into()).or_default() += number;
        self.bytes += SUM_BYTES + name.len();
    }

    pub fn get(&self, name: &[u8]) -> f64 {
        self.by_name.get(name).copied().unwrap_or(0.0)
    }

    /// Iterates in order over the sums whose names start with `prefix`, with that prefix removed.
    pub fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], f64)> {
        let later = self.by_name.range(Arc::from(prefix)..);
        later.map_while(move |(name, &sum)| Some((name.strip_prefix(prefix)?, sum)))
    }
}

/// The command-specific part of a tally: what to count, and how to format the sums.
pub trait TallyCommand: Send {
    /// Adds to `sums` until the budget is spent. Returns true when everything has been counted.
    fn count(&mut self, view: IndexView<'_>, sums: &mut Sums, budget: &mut WorkBudget) -> bool;

    fn write(&self, view: IndexView<'_>, sums: &Sums, out: &mut Reply);

    /// See [`QueryTask::awaits_backfill`].
    fn awaits_backfill(&self) -> bool {
        true
    }
}

struct Tally {
    command: Box<dyn TallyCommand>,
    role: QueryRole,
    sums: Sums,
}

pub fn begin(command: Box<dyn TallyCommand>, role: QueryRole) -> Box<dyn QueryTask> {
    Box::new(Tally { command, role, sums: Sums::default() })
}

impl QueryTask for Tally {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        let QueryRole::Coordinator(shard_results) = &mut self.role else {
            return Ok(self.command.count(view, &mut self.sums, budget));
        };

        while !budget.is_spent() {
            match shard_results.next(|input| decode_text(input).zip(decode_number(input)))? {
                Some((name, number)) => self.sums.add(&name, number),
                None => return Ok(true),
            }
            budget.spend(40);
        }
        Ok(false)
    }

    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply) {
        if !matches!(self.role, QueryRole::Shard) {
            self.command.write(view, &self.sums, out);
            return;
        }

        let mut part = Vec::new();
        for (name, &sum) in &self.sums.by_name {
            Value::Text(name.clone()).encode(&mut part);
            Value::Number(sum).encode(&mut part);
        }
        out.bulk_owned(part);
    }

    fn heap_bytes(&self) -> usize {
        self.sums.bytes
    }

    fn awaits_backfill(&self) -> bool {
        self.command.awaits_backfill()
    }
}
