//! Decides what is propagated to replicas and the AOF. Most commands are propagated unchanged. The
//! handler of a non-deterministic command calls [`Context::propagate`] to substitute other commands
//! (Redis: `rewriteClientCommandVector`, `alsoPropagate`).
//!
//! Propagating a command adds it to the *effects* of the current execution [`Unit`] (a request,
//! transaction or script). When the unit ends, they are appended together to the *log*, the stream
//! of changes that replicas and the AOF read.

use clients::Client;
use storage::keyspace::audit::KeyAccess;
use storage::log::Targets;

use super::command::{Flags, Group};
use super::execute::Request;
use super::registry::Registered;
use super::{Context, keyspec};
use crate::core::{Actor, Core, CoreView, Unit};
use crate::dispatch::linked_keys;

impl<C: CoreView> Context<'_, C> {
    /// Returns true if changes are being logged for replicas or the AOF. If not, a handler can skip
    /// preparing arguments for the methods below.
    #[inline]
    pub fn propagates(&self) -> bool {
        self.core.whole().log.is_wanted()
    }

    /// Propagates another command instead of the running one. `args` starts with its name. Each
    /// further call adds one more command.
    pub fn propagate(&mut self, args: &[&[u8]]) {
        self.unit.replaced = true;
        if self.propagates() {
            let core = self.core.whole_mut();
            core.propagate_deletions();
            let args = args.iter().copied();
            core.log.push_to(self.unit.targets, self.client.db, args, self.args.blobs());
        }
    }

    /// Propagates the running command with some arguments replaced. `changes` has pairs of an index
    /// and a new argument. If the index is past the end, the new argument is appended.
    pub fn propagate_with(&mut self, changes: &[(usize, &[u8])]) {
        if self.propagates() {
            let mut args: Vec<&[u8]> = self.args.iter_from(0).collect();
            for &(place, arg) in changes {
                match args.get_mut(place) {
                    Some(old) => *old = arg,
                    None => args.push(arg),
                }
            }
            self.propagate(&args);
        }
    }

    /// Propagates the running command even if it has changed nothing.
    pub fn propagate_anyway(&mut self) {
        self.propagate_with(&[]);
    }
}

impl Context<'_> {
    /// Propagates the arguments from `first` on as a command that only replicas get.
    pub fn propagate_to_replicas(&mut self, first: usize) {
        let targets = self.unit.targets & Targets::REPLICAS;
        self.core.log.push_to(
            targets,
            self.client.db,
            self.args.iter_from(first),
            self.args.blobs(),
        );
    }

    /// Does not propagate the running command. Commands from calls of [`Context::propagate`] are
    /// still propagated.
    pub fn propagate_nothing(&mut self) {
        self.unit.replaced = true;
    }
}

/// Propagates a command that has run, if it `changed` something and its handler has not replaced it
/// with other commands.
#[inline(never)]
pub(super) fn note(
    core: &mut Core,
    client: &mut Client,
    unit: &mut Unit,
    entry: &Registered,
    request: &Request<'_>,
    changed: bool,
) {
    let deleted = core.keyspace.effects.deletions.has_pending();
    core.propagate_deletions();

    let replaced = std::mem::take(&mut unit.replaced);
    let flags = entry.command.flags;
    // The commands inside EXEC and scripts were propagated one by one.
    if changed && !replaced && !flags.intersects(Flags::RUNS_QUEUE | Flags::RUNS_SCRIPT) {
        propagate_unchanged(core, client, unit, request);
    }

    if core.durability.is_active() {
        // A handler may have replaced its command with nothing.
        let replaced = replaced && core.log.has_effects();
        delay_reply(core, client, entry, request, changed || replaced || deleted);
    }

    // SCAN and RANDOMKEY may delete several expired keys. Each deletion is independent, so MULTI
    // and EXEC do not enclose them in the log.
    if flags.contains(Flags::TOUCHES_ARBITRARY_KEYS) && unit.actor == Actor::Client {
        core.log.commit(false);
    }
}

/// Propagates a command as the client sent it. Usually it is the only effect of its unit, and its
/// bytes are copied straight from the input buffer to the log.
#[inline(always)] // every write runs this
fn propagate_unchanged(core: &mut Core, client: &mut Client, unit: &Unit, request: &Request<'_>) {
    if let Some(bytes) = request.verbatim
        && core.log.append_alone(client.db, bytes)
    {
        client.logged_to = core.log.end();
    } else {
        core.log.push_to(unit.targets, client.db, request.args.iter_from(0), request.args.blobs());
    }
}

/// Holds a command's reply until the last change to its keys is committed (`durability/mod.rs`).
pub(super) fn delay_reply(
    core: &mut Core,
    client: &mut Client,
    entry: &Registered,
    request: &Request<'_>,
    changed: bool,
) {
    if entry.command.find_links.is_some() {
        delay_for_linked_keys(core, client, request, changed);
    }

    // Most commands have a single key, whose hash is known.
    if let Some((_, key)) = &request.key
        && entry.command.is_routed_by_one_key()
    {
        if changed {
            core.durability.note_change(client, false);
        }
        core.durability.note_access(client, key, changed);
        return;
    }
    delay_for_keys(core, client, entry, request, changed);
}

/// Does the work of [`delay_reply`] for the keys that a request uses without naming them.
#[inline(never)]
fn delay_for_linked_keys(core: &mut Core, client: &mut Client, request: &Request, changed: bool) {
    for linked in linked_keys::of_request(core, client.db, request.command(), request.args) {
        let key = core.keyspace.key(&linked.name);
        core.durability.note_access(client, &key, changed && linked.access == KeyAccess::Change);
    }
}

/// Does the work of [`delay_reply`] for a command that has several keys or none.
#[inline(never)]
fn delay_for_keys(
    core: &mut Core,
    client: &mut Client,
    entry: &Registered,
    request: &Request<'_>,
    changed: bool,
) {
    let flags = entry.command.flags;
    let mut keys = keyspec::routed(entry.command, request.args).peekable();
    // For EXEC and scripts, `delay_reply` has already run for each of their commands.
    let any_key =
        keys.peek().is_none() && !flags.intersects(Flags::RUNS_QUEUE | Flags::RUNS_SCRIPT);
    // SCRIPT KILL and FUNCTION STATS must get through to a node with a busy script.
    let concerns_busy_script = flags.contains(Flags::ALLOW_BUSY) && core.scripts.busy().is_some();

    if changed {
        core.durability.note_change(client, any_key);
    } else if any_key && flags.intersects(Flags::READONLY | Flags::WRITE | Flags::READS_OTHER_KEYS)
    {
        // Examples are KEYS, SCAN and DBSIZE.
        core.durability.note_any_access(client);
    } else if entry.command.group == Group::Scripting && !concerns_busy_script {
        core.durability.note_function_access(client);
    }

    for index in keys {
        let key = match request.key {
            Some((hashed, key)) if hashed == index => key,
            _ => core.keyspace.key(request.args.at(index)),
        };
        core.durability.note_access(client, &key, changed);
    }
}
