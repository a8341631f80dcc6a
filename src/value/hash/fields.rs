//! The fields of a hash that is a table, and the order in which they expire. Used only by `hash`.

use std::collections::BTreeSet;

use crate::base::alloc::usable_size;
use crate::base::hash::hash;
use crate::data::hashtable::{Lookup, Table, position_of};
use crate::resp::Arg;
use crate::value::Type;
use crate::value::field::Field;
use crate::value::frozen::{Batch, Freezable, Frozen, Outline};

/// The approximate memory of a field in `order`, in bytes, without its name.
const ORDER_BYTES: usize = 32;

/// A table of fields, and the order in which they expire.
///
/// Invariant: `order` contains exactly the fields that have an expiry, with this expiry.
pub(super) struct Fields {
    pub(super) table: Table<Field>,
    /// The memory of all fields in bytes, including their memory in `order`.
    pub(super) bytes: usize,
    order: BTreeSet<(i64, Box<[u8]>)>,
    frozen: Option<Box<Frozen>>,
}

impl Fields {
    pub(super) fn new() -> Self {
        Fields { table: Table::new(), bytes: 0, order: BTreeSet::new(), frozen: None }
    }

    /// Returns `None` if two fields have the same name. The fields must have no expiries.
    pub(super) fn of_distinct(fields: Vec<Field>) -> Option<Self> {
        let bytes = fields.iter().map(Field::heap_bytes).sum();
        Some(Fields { table: Table::of_distinct(fields)?, bytes, ..Fields::new() })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.table.heap_bytes() + self.bytes
    }

    #[inline]
    pub(super) fn get(&self, field: &[u8]) -> Option<&Field> {
        self.table.get(hash(field), field)
    }

    /// Returns the earliest expiry. Returns `None` if no field has an expiry.
    #[inline]
    pub(super) fn next_expiry(&self) -> Option<i64> {
        self.order.first().map(|(at_ms, _)| *at_ms)
    }

    /// Sets a field. An existing expiry is removed, unless `keeps` is true. Returns whether the
    /// field is new.
    #[inline]
    pub(super) fn set(&mut self, field: &[u8], value: Arg<'_>, keeps: bool) -> bool {
        let hash = hash(field);
        match self.table.lookup(hash, field) {
            Lookup::Found(found) => {
                let entry = found.into_mut();
                if let Some(frozen) = &mut self.frozen {
                    frozen.before_change(position_of(hash), (&*entry).into());
                }
                self.bytes -= entry.heap_bytes();
                let dropped = if keeps { None } else { entry.expire_at() };
                if dropped.is_some() {
                    entry.set_expire(None);
                }
                entry.set_value(value);
                self.bytes += entry.heap_bytes();
                if let Some(at_ms) = dropped {
                    self.leave_order(at_ms, field);
                }
                false
            }
            Lookup::Vacant(vacant) => {
                if let Some(frozen) = &mut self.frozen {
                    frozen.before_insertion(position_of(hash), field);
                }
                let entry = Field::new(field, value);
                self.bytes += entry.heap_bytes();
                vacant.insert(entry);
                true
            }
        }
    }

    /// Sets, changes or removes the expiry of a field. Returns whether the field exists.
    pub(super) fn set_expiry(&mut self, field: &[u8], expire_at: Option<i64>) -> bool {
        let hash = hash(field);
        let Some(entry) = self.table.get_mut(hash, field) else { return false };
        if let Some(frozen) = &mut self.frozen {
            frozen.before_change(position_of(hash), (&*entry).into());
        }
        let old = entry.expire_at();
        self.bytes -= entry.heap_bytes();
        entry.set_expire(expire_at);
        self.bytes += entry.heap_bytes();
        if let Some(at_ms) = old {
            self.leave_order(at_ms, field);
        }
        if let Some(at_ms) = expire_at {
            self.bytes += order_bytes(field);
            self.order.insert((at_ms, field.into()));
        }
        true
    }

    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let Some(removed) = self.take(field) else { return false };
        if let Some(at_ms) = removed.expire_at() {
            self.leave_order(at_ms, field);
        }
        true
    }

    /// Removes a field from the table, but not from `order`.
    #[inline]
    fn take(&mut self, field: &[u8]) -> Option<Field> {
        let hash = hash(field);
        let removed = self.table.remove(hash, field)?;
        if let Some(frozen) = &mut self.frozen {
            frozen.before_removal(position_of(hash), (&removed).into());
        }
        self.bytes -= removed.heap_bytes();
        Some(removed)
    }

    pub(super) fn due_fields(&self, now_ms: i64, max: usize) -> Vec<Box<[u8]>> {
        let due = self.order.iter().take_while(|(at_ms, _)| *at_ms < now_ms);
        due.take(max).map(|(_, field)| field.to_vec().into()).collect()
    }

    /// Removes fields that expired before `now_ms`, but at most `max`. Returns the number of
    /// removed fields.
    pub(super) fn remove_due(&mut self, now_ms: i64, max: usize) -> usize {
        let mut removed = 0;
        while removed < max && self.next_expiry().is_some_and(|at_ms| at_ms < now_ms) {
            let Some((_, field)) = self.order.pop_first() else { break };
            self.bytes -= order_bytes(&field);
            self.take(&field);
            removed += 1;
        }
        removed
    }

    fn leave_order(&mut self, at_ms: i64, field: &[u8]) {
        if self.order.remove(&(at_ms, field.into())) {
            self.bytes -= order_bytes(field);
        }
    }
}

fn order_bytes(field: &[u8]) -> usize {
    ORDER_BYTES + usable_size(field.len())
}

impl Freezable for Fields {
    fn outline(&self) -> Outline {
        Outline { kind: Type::Hash, len: self.table.len(), next_expiry: self.next_expiry() }
    }

    fn frozen(&mut self) -> &mut Option<Box<Frozen>> {
        &mut self.frozen
    }

    fn read(&mut self, bytes: usize) -> Option<Batch> {
        let frozen = self.frozen.as_mut()?;
        let current = self.table.descend_from(frozen.cursor().map_or(u64::MAX, |(at, _)| at));
        Some(frozen.read(current.map(|(position, field)| (position, field.into())), bytes))
    }
}

impl Clone for Fields {
    fn clone(&self) -> Self {
        let mut table = Table::with_capacity(self.table.len());
        for entry in &self.table {
            table.insert(hash(entry.field()), entry.clone());
        }
        Fields { table, bytes: self.bytes, order: self.order.clone(), frozen: None }
    }
}
