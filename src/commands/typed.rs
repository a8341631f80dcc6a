//! Helpers that look up a value of a given type and fail with WRONGTYPE for any other type, and a
//! helper that writes a collection element to a reply.

use base::resp::{Error, Reply};
use storage::data::listpack::Element;
use storage::keyspace::{Key, Keyspace, RecordMut};
use storage::value::{Hash, List, Record, Set, Stream, ValueMut, ValueRef, Zset};

/// A type of values that can be edited in place.
pub(super) trait Typed {
    fn of(value: ValueRef<'_>) -> Option<&Self>;
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Self>;
}

macro_rules! typed {
    ($($kind:ident),*) => {$(
        impl Typed for $kind {
            #[inline(always)]
            fn of(value: ValueRef<'_>) -> Option<&Self> {
                match value {
                    ValueRef::$kind(value) => Some(value),
                    _ => None,
                }
            }

            #[inline(always)]
            fn of_mut(value: ValueMut<'_>) -> Option<&mut Self> {
                match value {
                    ValueMut::$kind(value) => Some(value),
                    _ => None,
                }
            }
        }
    )*};
}

typed!(Hash, List, Set, Stream, Zset);

/// Returns the value of a record.
#[inline(always)]
pub(super) fn of_record<T: Typed>(record: &Record) -> Result<&T, Error> {
    T::of(record.value()).ok_or(Error::WrongType)
}

/// Returns the value of a record, for editing.
#[inline(always)]
pub(super) fn of_record_mut<T: Typed>(record: RecordMut<'_>) -> Result<&mut T, Error> {
    record.into_boxed_mut().and_then(T::of_mut).ok_or(Error::WrongType)
}

/// Returns the value at a key, for reading.
#[inline(always)]
pub(super) fn read<'k, T: Typed + 'k>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k T>, Error> {
    keyspace.lookup_read(db, key).map(of_record).transpose()
}

#[inline(always)]
pub(super) fn reply_element(reply: &mut Reply, element: Element<'_>) {
    match element {
        Element::Bytes(bytes) => reply.bulk(bytes),
        Element::Int(n) => reply.bulk_int(n),
        Element::Blob(blob) => reply.bulk_blob(blob, 0..blob.len()),
    }
}
