//! Private copies of keys, for a script whose changes must be discarded (SCRIPT DEBUG YES).
//!
//! The copies live in a second [`Core`] that has no clients, log or files, so the script's events,
//! messages and changes reach nobody. A key is copied when the script first names it.

use std::collections::BTreeSet;

use base::limits::{OVERLAY_BYTES_MAX, OVERLAY_KEYS_MAX};
use base::resp::Args;
use clients::Client;
use storage::keyspace::Keyspace;
use storage::value::Record;

use crate::core::{Core, Unit};
use crate::dispatch::command::Flags;
use crate::dispatch::context::CallEnv;
use crate::dispatch::execute::{self, Request};
use crate::dispatch::keyspec::{KeySearch, keys_of};
use crate::dispatch::linked_keys;
use crate::dispatch::registry::Registered;

const TOO_LARGE: &str = "The keys of this command are too many or too large for SCRIPT DEBUG YES, \
                         which works on copies. Use SCRIPT DEBUG SYNC.";
const NOT_UNDONE: &str = "SCRIPT DEBUG YES cannot undo this command. Use SCRIPT DEBUG SYNC.";

/// The copied keys of one debugging session. For each command, call [`Overlay::prepare`] and then
/// [`Overlay::call`]. In these methods, `node` is the real node.
pub(super) struct Overlay {
    /// The private node that holds the copies.
    core: Box<Core>,
    /// The keys that the script has named. Each was copied from all databases that had it.
    named: BTreeSet<Vec<u8>>,
    /// Whether all keys were copied.
    is_complete: bool,
    /// The memory of the copies and of `named`, which [`OVERLAY_BYTES_MAX`] limits.
    copied_bytes: usize,
}

impl Overlay {
    pub fn new(node: &Core) -> Self {
        let mut config = node.config.clone();
        config.cluster_enabled = false;
        config.databases = node.keyspace.ordinary_databases() as _;

        let command_names = node.identity.command_names.clone();
        let core = Box::new(Core::new(config, command_names, node.plugins.all(), node.now));
        Overlay { core, named: BTreeSet::new(), is_complete: false, copied_bytes: 0 }
    }

    /// Copies the keys that a command may use. The error says why the command cannot run.
    pub fn prepare(
        &mut self,
        node: &Keyspace,
        entry: &Registered,
        args: Args<'_>,
    ) -> Result<(), &'static str> {
        const ANY_KEY: Flags = Flags::READS_OTHER_KEYS
            .union(Flags::CHANGES_OTHER_KEYS)
            .union(Flags::TOUCHES_ARBITRARY_KEYS);
        let flags = entry.command.flags;
        if flags.intersects(Flags::MOVES_KEYS | Flags::ADMIN | Flags::NOSCRIPT) {
            return Err(NOT_UNDONE);
        }
        if self.is_complete {
            return Ok(());
        }

        let counts_keys = flags.contains(Flags::READONLY) && !entry.command.may_have_keys();
        if flags.intersects(ANY_KEY) || counts_keys {
            return self.copy_all(node);
        }

        let mut keys = Vec::new();
        // A request with invalid arguments has no keys.
        let _ = keys_of(entry.command, args, KeySearch::Keys, &mut keys);
        for key in &keys {
            self.copy_named(node, args.at(key.index))?;
        }
        for db in 0..node.ordinary_databases() {
            for linked in linked_keys::of_request(&self.core, db, entry.command, args) {
                self.copy_named(node, &linked.name)?;
            }
        }
        Ok(())
    }

    /// Copies a key from every database, unless the script has named it before.
    fn copy_named(&mut self, node: &Keyspace, name: &[u8]) -> Result<(), &'static str> {
        if self.named.contains(name) {
            return Ok(());
        }

        let key = node.key(name);
        let found =
            (0..node.ordinary_databases()).filter_map(|db| Some((db, node.peek(db, &key)?)));
        self.copy(found.collect(), name.len())?;
        self.named.insert(name.to_vec());
        Ok(())
    }

    /// Copies all remaining keys, for a command that may use keys that it does not name.
    fn copy_all(&mut self, node: &Keyspace) -> Result<(), &'static str> {
        if node.total_keys() > OVERLAY_KEYS_MAX {
            return Err(TOO_LARGE);
        }

        let records = (0..node.ordinary_databases())
            .flat_map(|db| node.db(db).iter().map(move |record| (db, record)));
        let is_wanted =
            |record: &Record| !node.is_expired(record) && !self.named.contains(record.key());
        let wanted = records.filter(|(_, record)| is_wanted(record)).collect();
        self.copy(wanted, 0)?;
        self.is_complete = true;
        Ok(())
    }

    /// Copies all records or none. `name_bytes` is the memory that `named` needs for them.
    fn copy(
        &mut self,
        records: Vec<(usize, &Record)>,
        name_bytes: usize,
    ) -> Result<(), &'static str> {
        let bytes =
            name_bytes + records.iter().map(|(_, record)| record.heap_bytes()).sum::<usize>();
        if self.copied_bytes + bytes > OVERLAY_BYTES_MAX {
            return Err(TOO_LARGE);
        }

        self.copied_bytes += bytes;
        let copies = &mut self.core.keyspace;
        for (db, record) in records {
            copies.insert_record(db, db, &copies.key(record.key()), record.duplicate(record.key()));
        }
        Ok(())
    }

    /// Runs a command against the copies. It must have passed the checks of `node`
    /// ([`crate::dispatch::gates`]) and [`Overlay::prepare`].
    pub fn call(
        &mut self,
        node: &mut Core,
        client: &mut Client,
        env: &CallEnv<'_>,
        entry: &'static Registered,
        args: Args<'_>,
    ) {
        let core = &mut *self.core;
        let unit = &mut Unit::new(core, env.unit.actor);
        core.now = node.now;
        let request = Request::of_command(core, entry, args);
        let env = &mut CallEnv { unit, table: env.table, event_loop: None };

        // Lend the overlay the node's ACL, because some handlers, such as SORT with BY, check
        // permissions themselves.
        std::mem::swap(&mut core.acl, &mut node.acl);
        let tracking = client.tracking.take();
        execute::call_nested(core, client, env, entry, &request);
        client.tracking = tracking;
        std::mem::swap(&mut core.acl, &mut node.acl);

        core.now = unit.now;
        core.tasks.clear();
        drop(core.keyspace.effects.bin.take());
    }
}
