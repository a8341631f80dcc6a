//! The further types, which Redis has as modules. A folder has all of one type: its value
//! ([`Extension`]), its format in files, and its commands.
//!
//! Everything else follows from [`ALL`]: TYPE, MODULE LIST, ACL categories, files, snapshots and
//! moves of slots. No other folder names one of these folders.

mod bloom;
mod json;
mod vset;

use base::resp::Error;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, Key, Keyspace};
use storage::value::extension::{Extension, Kind};
use storage::value::{NewValue, Record, Value};

use crate::dispatch::{Command, Context};

pub const ALL: &[(&Kind, &[Command])] =
    &[(json::KIND, json::COMMANDS), (bloom::KIND, bloom::COMMANDS), (vset::KIND, vset::COMMANDS)];

fn of_record<T: Extension>(record: &Record) -> Result<&T, Error> {
    record.value().extension().ok_or(Error::WrongType)
}

fn read<'k, T: Extension>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k T>, Error> {
    keyspace.lookup_read(db, key).map(of_record).transpose()
}

/// After a change of the value, the caller must call [`changed`].
fn write<'k, T: Extension>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k mut T>, Error> {
    let Some(record) = keyspace.lookup_write(db, key) else { return Ok(None) };
    record.into_boxed_mut().and_then(|value| value.extension()).map(Some).ok_or(Error::WrongType)
}

/// Creates a key, or replaces its value and keeps its expiry. The caller must call [`changed`].
fn store(ctx: &mut Context<'_>, key: &Key<'_>, value: Box<dyn Extension>) {
    ctx.core.keyspace.set(
        ctx.client.db,
        key,
        NewValue::Owned(Value::Extension(value)),
        Expiry::Keep,
    );
}

fn changed(ctx: &mut Context<'_>, key: &Key<'_>, event: &'static str) {
    ctx.core.keyspace.report_edit(ctx.client.db, key, Some((EventClass::MODULE, event)), 1);
}
