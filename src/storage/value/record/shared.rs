//! Records in snapshots: the mark that shows whether a snapshot has handled a record, and values
//! that a snapshot does not copy at once. Used by `keyspace::snapshot` and by the tables of a slot.

use std::mem::take;

use super::{MARK_MASK, MARK_SHIFT, Record};
use crate::value::frozen::{Charge, Meter};
use crate::value::loan::Borrower;
use crate::value::{Encoding, NewValue, Value, ValueMut};

/// Shows whether a snapshot has handled a record. Each snapshot sets its own mark in the records
/// that it saves. New records get the same mark, so that the snapshot skips them. There are only
/// `COUNT` marks, so later snapshots use the same marks again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark(pub(super) u32);

impl Mark {
    pub fn next(self) -> Mark {
        Mark((self.0 + 1) % Mark::COUNT)
    }

    pub const COUNT: u32 = (MARK_MASK >> MARK_SHIFT) + 1;
}

/// A record as it was at one moment. It shares the memory of its value with the keyspace.
pub enum Lent {
    String {
        key: Box<[u8]>,
        expire_at: Option<i64>,
        text: Borrower,
    },
    /// A value in shared parts. The charge counts its memory, if the keyspace has given it up.
    Nodes {
        record: Record,
        _charge: Charge,
    },
}

impl Record {
    /// Whether a snapshot can take the value without a copy: it can be lent ([`Record::lend`])
    /// or frozen (`frozen.rs`).
    #[inline]
    pub fn can_avoid_copy(&self) -> bool {
        use Encoding::{Hashtable, Quicklist, Raw, Skiplist, Stream};
        self.is_boxed()
            && matches!(self.encoding(), Raw | Quicklist | Stream | Hashtable | Skiplist)
    }

    /// Lends a value. Returns `None` for a table or an inline value. `is_leaving` is true if
    /// the caller drops the value next. Never moves the record.
    pub fn lend(&mut self, meter: &Meter, is_leaving: bool) -> Option<Lent> {
        let value = match self.boxed_mut()? {
            ValueMut::String(text) => {
                let text = text.lend(meter);
                return Some(Lent::String {
                    key: self.key().into(),
                    expire_at: self.expire_at(),
                    text,
                });
            }
            ValueMut::List(list) => Value::List(list.share()),
            ValueMut::Stream(stream) => Value::Stream(Box::new(stream.share())),
            ValueMut::Extension(value) => Value::Extension(value.share()),
            ValueMut::Set(_) | ValueMut::Hash(_) | ValueMut::Zset(_) => return None,
        };
        let _charge = meter.charge(if is_leaving { value.heap_bytes() } else { 0 });
        let record = Record::new(self.key(), NewValue::Owned(value), self.expire_at());
        Some(Lent::Nodes { record, _charge })
    }

    /// Takes out a hash, a set or a sorted set, and leaves an empty one. Never moves the record.
    ///
    /// # Panics
    /// If the value has another type.
    pub fn take_table(&mut self) -> Value {
        match self.boxed_mut() {
            Some(ValueMut::Hash(hash)) => Value::Hash(take(hash)),
            Some(ValueMut::Set(set)) => Value::Set(take(set)),
            Some(ValueMut::Zset(zset)) => Value::Zset(take(zset)),
            _ => unreachable!("only these types are tables"),
        }
    }
}
