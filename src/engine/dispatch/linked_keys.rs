//! Linked keys: keys that a command uses although its request does not name them, because the value
//! of a named key refers to them. TS.ADD, for example, also writes the compactions of its series.
//!
//! Key specs cannot describe such keys, so the command declares a [`FindLinks`] function.
//! Everything that relies on knowing a command's keys calls [`of_request`] as well:
//!
//! - A user needs write permission for each linked key that may change (`permissions.rs`).
//! - A reply is held until the changes to its linked keys are committed (`propagate.rs`).
//! - During a key-by-key migration, a request gets TRYAGAIN unless its linked keys are on the same
//!   node as the named ones (`gates.rs`).
//! - A script's rollback and its debugger copy them (`undo.rs`, `overlay.rs`), and a snapshot that
//!   is short of memory delays their changes (`saving.rs`).
//! - Debug builds check that the handler uses no further keys (`audit.rs`).
//!
//! A link is *live* only while both values name each other ([`Extension::links`]). Deleting,
//! expiring, overwriting or copying a key thus ends its links without a write to the other key.
//! Only RENAME has to update both ends. The other end keeps its half of a link that has ended, so a
//! command that stores a whole value could revive it. Such a command calls [`check_revived`].
//!
//! Requests are routed by their named keys alone, so a handler must not change a linked key in
//! another slot.

use std::collections::BTreeSet;

use base::resp::{Args, Error};
use config::acl::Access;
use storage::keyspace::audit::KeyAccess;
use storage::keyspace::{Key, Keyspace, Lookup};
use storage::value::{Extension, Record, ValueMut, ValueRef};

use crate::core::{Core, CoreView, ModuleCore};
use crate::dispatch::{Command, Context, keyspec};

/// A key in the selected database that a request uses without naming it.
#[derive(Debug)]
pub struct LinkedKey {
    pub name: Vec<u8>,
    /// Reading needs no permission, so a handler may reveal only what belongs to the named key.
    pub access: KeyAccess,
}

/// One of the keys that a request names. The other arguments may be invalid.
pub struct NamedKey<'a> {
    pub core: &'a ModuleCore,
    pub db: usize,
    pub key: &'a Key<'a>,
    pub args: Args<'a>,
}

/// Adds the linked keys of a named key. It is called before and after the handler, and must include
/// the keys that the handler changes both times.
pub type FindLinks = fn(&NamedKey<'_>, &mut Vec<LinkedKey>);

/// Visits the links of the value that a request would store under its first key. It needs no
/// keyspace, so a restore can check the links before it writes anything.
pub type FindStoredLinks = fn(Args<'_>, &mut dyn FnMut(&[u8]));

/// Returns the linked keys of a request.
#[inline]
pub fn of_request(core: &Core, db: usize, command: &Command, args: Args) -> Vec<LinkedKey> {
    match command.find_links {
        Some(find_links) => collect(core, db, command, args, find_links),
        None => Vec::new(),
    }
}

#[inline(never)]
fn collect(
    core: &Core,
    db: usize,
    command: &Command,
    args: Args<'_>,
    find_links: FindLinks,
) -> Vec<LinkedKey> {
    let mut linked = Vec::new();
    // A request can repeat a key with many links any number of times.
    let mut expanded = BTreeSet::new();

    for name in keyspec::routed(command, args).map(|index| args.at(index)) {
        if expanded.contains(name) {
            continue;
        }

        let count_before = linked.len();
        let key = &core.keyspace.key(name);
        find_links(&NamedKey { core: ModuleCore::of(core), db, key, args }, &mut linked);
        if linked.len() > count_before {
            expanded.insert(name);
        }
    }
    linked
}

/// Returns the names of those keys that the request may change.
pub(crate) fn changed_names(linked: &[LinkedKey]) -> impl Iterator<Item = &[u8]> {
    linked.iter().filter(|key| key.access == KeyAccess::Change).map(|key| &key.name[..])
}

/// A [`FindLinks`] for a command that reads the keys that a value names.
pub fn read(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    if let Some(value) = module_value(named.core.keyspace().peek_stored(named.db, named.key)) {
        value.links(&mut |name| out.push(LinkedKey { name: name.into(), access: KeyAccess::Read }));
    }
}

/// A [`FindLinks`] for a command that changes the keys at the other end of a value's live links. It
/// reads the remaining ones, to find out that they are not live.
pub fn changed(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    let keyspace = named.core.keyspace();
    let Some(value) = module_value(keyspace.peek_stored(named.db, named.key)) else { return };

    value.links(&mut |name| {
        let other = keyspace.peek_stored(named.db, &keyspace.key(name));
        let is_live = links_to(other, named.key.bytes());
        let access = if is_live { KeyAccess::Change } else { KeyAccess::Read };
        out.push(LinkedKey { name: name.into(), access });
    });
}

/// Looks up a linked key for a write command. Unlike [`Keyspace::peek`], this deletes an expired
/// key, so that replicas also find it missing.
pub fn probe<'k>(keyspace: &'k mut Keyspace, db: usize, key: &Key<'_>) -> Option<&'k Record> {
    keyspace.lookup_read_with(db, key, Lookup::NOTOUCH | Lookup::NOSTATS | Lookup::NONOTIFY)
}

/// Fails if storing `value` under `key` could give the user access to another key. A copied or
/// crafted value could receive the data of the keys that it links to, or supply data to them, so
/// the user must be allowed to read and write those. It must also be allowed to read `key`, whose
/// later writes may reach them.
///
/// It does not matter whether a link would be live now, because its other end may be in the middle
/// of a migration.
pub fn check_revived<C: CoreView>(
    ctx: &Context<'_, C>,
    db: usize,
    key: &Key<'_>,
    value: ValueRef<'_>,
) -> Result<(), Error> {
    let ValueRef::Extension(value) = value else { return Ok(()) };

    let mut is_denied = false;
    value.links(&mut |name| {
        is_denied |= !ctx.may_use_key_in(db, key.bytes(), Access::READ);
        is_denied |= !ctx.may_use_key_in(db, name, Access::all());
    });
    if is_denied {
        return Err(Error::Custom("NOPERM No permissions to access a linked key".into()));
    }
    Ok(())
}

/// Like [`check_revived`], for the value of the key `from` in the selected database.
pub fn check_revived_by_copy(
    ctx: &Context<'_>,
    from: &Key<'_>,
    db: usize,
    key: &Key<'_>,
) -> Result<(), Error> {
    match ctx.core.keyspace.peek(ctx.client.db, from) {
        Some(record) => check_revived(ctx, db, key, record.value()),
        None => Ok(()),
    }
}

/// Keeps the links of a key live after it has been renamed.
pub fn follow_rename(keyspace: &mut Keyspace, db: usize, from: &Key<'_>, to: &Key<'_>) {
    let mut names = Vec::new();
    if let Some(value) = module_value(keyspace.peek(db, to)) {
        value.links(&mut |name| names.push(name.to_vec()));
    }
    if names.is_empty() {
        return;
    }

    let rename_in = |keyspace: &mut Keyspace, key: &Key<'_>| {
        let value = keyspace.lookup_again(db, key).and_then(|record| record.into_boxed_mut());
        if let Some(ValueMut::Extension(value)) = value {
            value.rename_link(from.bytes(), to.bytes());
            keyspace.report_edit(db, key, None, 0);
        }
    };

    rename_in(keyspace, to);
    for name in &names {
        let other = keyspace.key(name);
        if keyspace.slot_of(db, &other) == keyspace.slot_of(db, to)
            && links_to(probe(keyspace, db, &other), from.bytes())
        {
            rename_in(keyspace, &other);
        }
    }
}

fn module_value(record: Option<&Record>) -> Option<&dyn Extension> {
    if let ValueRef::Extension(value) = record?.value() { Some(value) } else { None }
}

fn links_to(record: Option<&Record>, name: &[u8]) -> bool {
    let mut is_found = false;
    if let Some(value) = module_value(record) {
        value.links(&mut |linked| is_found |= linked == name);
    }
    is_found
}
