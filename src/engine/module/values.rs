//! Typed access to the keys of a module, for its command handlers. Each function fails with
//! WRONGTYPE if the key holds another type than `T`.

use base::resp::Error;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, Key, Keyspace};
use storage::value::{Extension, NewValue, Record, Value};

use super::Context;

/// Returns the value of a record.
pub fn of_record<T: Extension>(record: &Record) -> Result<&T, Error> {
    record.value().extension().ok_or(Error::WrongType)
}

/// Looks up a key for reading.
pub fn read<'k, T: Extension>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k T>, Error> {
    keyspace.lookup_read(db, key).map(of_record).transpose()
}

/// Looks up a key for writing. After a change of the value, the caller must call [`changed`].
pub fn write<'k, T: Extension>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k mut T>, Error> {
    let Some(record) = keyspace.lookup_write(db, key) else { return Ok(None) };
    record.into_boxed_mut().and_then(|value| value.extension()).map(Some).ok_or(Error::WrongType)
}

/// Creates a key, or replaces its value and keeps its expiry. The caller must call [`changed`].
pub fn store(ctx: &mut Context<'_>, key: &Key<'_>, value: Box<dyn Extension>) {
    ctx.core.keyspace_mut().set(
        ctx.client.db,
        key,
        NewValue::Owned(Value::Extension(value)),
        Expiry::Keep,
    );
}

/// Reports a change to watchers, indexes and replication, and emits the keyspace event `event`.
pub fn changed(ctx: &mut Context<'_>, key: &Key<'_>, event: &'static str) {
    ctx.core.keyspace_mut().report_edit(ctx.client.db, key, Some((EventClass::MODULE, event)), 1);
}

/// Works like [`changed`] if nothing but `paths` has changed, in the notation of the module. No
/// paths stand for the whole value.
pub fn changed_at(ctx: &mut Context<'_>, key: &Key<'_>, event: &'static str, paths: &[Vec<u8>]) {
    ctx.core.keyspace_mut().report_path_edit(
        ctx.client.db,
        key,
        (EventClass::MODULE, event),
        paths,
    );
}
