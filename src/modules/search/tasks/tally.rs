//! A task whose result is a set of named numbers. The entry adds up those of all shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::resp::{Error, Reply};

use super::{Role, Task, View, decode_number, decode_text};
use crate::value::Value;
use crate::work::Allowance;

/// The memory of a sum in bytes, without its name.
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

    /// The sums whose names have a prefix, without it, and sorted.
    pub fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], f64)> {
        let later = self.by_name.range(Arc::from(prefix)..);
        later.map_while(move |(name, &sum)| Some((name.strip_prefix(prefix)?, sum)))
    }
}

/// What a command counts, and how it shows the sums.
pub trait Census: Send {
    /// Returns whether all is counted.
    fn count(&mut self, view: View<'_>, sums: &mut Sums, allowance: &mut Allowance) -> bool;

    fn write(&self, view: View<'_>, sums: &Sums, out: &mut Reply);

    /// See [`Task::awaits_scan`].
    fn awaits_scan(&self) -> bool {
        true
    }
}

struct Tally {
    census: Box<dyn Census>,
    role: Role,
    sums: Sums,
}

pub fn begin(census: Box<dyn Census>, role: Role) -> Box<dyn Task> {
    Box::new(Tally { census, role, sums: Sums::default() })
}

impl Task for Tally {
    fn advance(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<bool, Error> {
        let Role::Entry(parts) = &mut self.role else {
            return Ok(self.census.count(view, &mut self.sums, allowance));
        };
        while !allowance.is_spent() {
            match parts.next(|input| decode_text(input).zip(decode_number(input)))? {
                Some((name, number)) => self.sums.add(&name, number),
                None => return Ok(true),
            }
            allowance.spend(40);
        }
        Ok(false)
    }

    fn reply(&mut self, view: View<'_>, out: &mut Reply) {
        if !matches!(self.role, Role::Shard) {
            return self.census.write(view, &self.sums, out);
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

    fn awaits_scan(&self) -> bool {
        self.census.awaits_scan()
    }
}
