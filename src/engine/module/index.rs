//! The hooks of a module with a derived index ([`crate::core::indexes`]), and the background work
//! and commands that involve all such modules.

use std::time::Duration;

use base::resp::{Args, Error, OwnedArgs, Reply};
use base::sort::CollectByInserting;
use clients::{Client, ClientId};
use cluster::CursorNotice;
use cluster::shared::ItemValue;
use config::acl::DenialReason;

use super::{Context, ModuleCore};
use crate::core::Core;
use crate::core::indexes::DerivedIndex;
use crate::dispatch::execute::Request;
use crate::dispatch::sharing::{self, ItemValues};
use crate::dispatch::{self, Command, Table, blocked, standby};

/// The functions of a derived index that need more than its own state, or no state at all.
pub struct IndexHooks {
    /// Creates the state for a new node.
    pub create: fn() -> Box<dyn DerivedIndex>,
    /// Does one event-loop iteration's share of the paused queries and backfills. Returns true if
    /// postponed writes may resume.
    pub poll: fn(&mut ModuleCore, &'static Table) -> bool,
    /// How long the event loop may sleep before it must call `poll` again.
    pub sleep_limit: fn(&ModuleCore) -> Duration,
    /// Whether a request must be postponed until the background work has caught up.
    pub write_must_wait: fn(&ModuleCore, &Client, &Request<'_>) -> bool,
    /// In a cluster, brings the definitions in line with the cluster-wide items.
    pub follow_shared_items: fn(&mut ModuleCore),
    /// Reads a definition from an AUX field, for the restore of a backup. Returns `None` for other
    /// fields.
    pub read_definition: ReadDefinition,
    /// Reads a definition from the `name` and `text` of its `Definition`. Returns `None` if it
    /// belongs to another module.
    pub parse_definition: ReadDefinition,
    /// Returns other arguments for a request if the library of its client needs them. This is done
    /// before a request is forwarded, because the upstream does not know that library.
    pub adapt_request: fn(&Client, &Command, Args<'_>) -> Option<OwnedArgs>,
    /// The command without arguments that lists the indexes of a database. A restore uses it to
    /// check its target, and only users who may run it see index names in the metrics.
    pub list_command: &'static str,
}

type ReadDefinition = fn(field: &[u8], value: &[u8]) -> Option<Result<SavedDefinition, Error>>;

/// A definition from a snapshot or from CHANGES ITEMS.
pub struct SavedDefinition {
    pub db: usize,
    /// Definitions are created in ascending order of this number, because they may refer to others.
    pub rank: u8,
    /// Unique among the definitions with the same database and rank.
    pub name: Vec<u8>,
    /// The commands that create it.
    pub commands: Vec<OwnedArgs>,
    /// The command that deletes it, and keeps the keys.
    pub delete_command: OwnedArgs,
}

/// What [`IndexHooks::poll`] may do.
impl ModuleCore {
    /// Brings the derived indexes up to date with all definitions and changes so far.
    pub fn update_indexes(&mut self) {
        self.0.update_indexes(None);
    }

    /// Runs the command again that a client has blocked in.
    pub fn resume_command(&mut self, table: &'static Table, client: ClientId) {
        self.0.laps.pause();
        blocked::wake(&mut self.0, table, client);
    }

    /// Sends a notice about cursors to all primaries, including this node.
    pub fn send_cursor_notice(&mut self, notice: CursorNotice) {
        self.0.on_cursor_notice(&notice);
        if let Some(cluster) = &mut self.0.cluster {
            cluster.messenger().send_cursor_notice(notice);
        }
    }
}

/// What the commands of a derived index may do.
impl Context<'_> {
    /// Brings the derived indexes up to date. A handler that reads or defines an index begins with
    /// this.
    pub fn update_indexes(&mut self) {
        self.core.0.update_indexes(Some(self.client));
    }

    /// Passes the keys that the handler has changed so far to the indexes, and sends their
    /// invalidation messages and keyspace events.
    pub fn announce_changes(&mut self) {
        self.core.0.announce_changes(Some(self.client));
    }

    /// Fails on a standby. This is for handlers whose flags do not tell that they change keys.
    pub fn check_writable(&self) -> Result<(), Error> {
        standby::check_writable(&self.core.0)
    }

    /// Adds an entry to the ACL log, because the user lacks access to the keys of a pattern.
    pub fn log_denied_keys(&mut self, pattern: &[u8]) {
        self.core.0.log_denied(self.client, self.unit.actor, DenialReason::Key, pattern, None);
    }

    /// In a cluster, changes the cluster-wide items that define the indexes of the selected
    /// database. See [`sharing::run`] for the contract of `plan`.
    pub fn share_definitions(
        &mut self,
        plan: impl FnOnce(&mut Context<'_>, &mut Reply) -> Result<ItemValues, Error>,
    ) -> Result<(), Error> {
        let slot = sharing::slot_of_db(&self.core.0, self.client.db);
        sharing::run_for_slot(&mut self.viewed(|core| core), slot, |ctx, out| {
            plan(&mut ctx.viewed(ModuleCore::of_mut), out)
        })
    }

    /// Fails if [`Context::share_definitions`] is certain to fail.
    pub fn check_may_share_definitions(&mut self) -> Result<(), Error> {
        let slot = sharing::slot_of_db(&self.core.0, self.client.db);
        sharing::check_ready(&self.viewed(|core| core), slot)
    }
}

/// Returns the hooks of all modules that have a derived index.
pub fn index_hooks() -> impl Iterator<Item = &'static IndexHooks> {
    super::all().iter().filter_map(|module| module.index.as_ref())
}

/// Resumes the commands whose fan-out has finished, and gives each index its share of the
/// event-loop iteration. Returns true if postponed writes may resume.
#[inline]
pub fn poll(core: &mut Core, table: &'static Table) -> bool {
    let has_work = core.indexes.is_behind() || core.gathered.has_work() || !core.indexes.is_idle();
    has_work && poll_now(core, table)
}

#[inline(never)]
fn poll_now(core: &mut Core, table: &'static Table) -> bool {
    let was_behind = core.indexes.is_behind();
    super::scatter_gather::wake_clients(core, table);

    let mut has_caught_up = false;
    for hooks in index_hooks() {
        has_caught_up |= (hooks.poll)(ModuleCore::of_mut(core), table);
    }
    core.indexes.update_is_behind();

    has_caught_up || (was_behind && !core.indexes.is_behind())
}

/// Returns how long the event loop may sleep before it must call [`poll`] again.
#[inline]
pub fn sleep_limit(core: &Core) -> Duration {
    if core.gathered.has_work() {
        Duration::ZERO
    } else if core.indexes.is_idle() {
        Duration::MAX
    } else {
        sleep_limit_of_indexes(core)
    }
}

#[inline(never)]
fn sleep_limit_of_indexes(core: &Core) -> Duration {
    let mut limit = Duration::MAX;
    for (hooks, index) in index_hooks().zip(core.indexes.iter()) {
        if !index.is_idle() {
            limit = limit.min((hooks.sleep_limit)(ModuleCore::of(core)));
        }
    }
    limit
}

/// Runs FLUSHDB, or FLUSHALL if `db` is `None`, and drops the definitions of the emptied databases.
///
/// In a cluster, they are dropped only by the primary that is responsible for the database's
/// definitions. This involves other nodes, so the definitions are kept if there is no quorum, or if
/// the flush is part of a transaction or script.
pub fn flush_with_definitions(
    ctx: &mut dispatch::Context<'_>,
    db: Option<usize>,
    flush: impl FnOnce(&mut dispatch::Context<'_>),
) -> Result<(), Error> {
    ctx.core.update_indexes(Some(ctx.client));
    let is_cluster = ctx.core.keyspace.is_cluster();

    // Each definition is paired with the position of its module.
    let mut dropped = Vec::new();
    for (position, index) in ctx.core.indexes.iter().enumerate() {
        for definition in index.definitions() {
            let slot = sharing::slot_of_db(ctx.core, definition.db);
            let is_flushed = db.is_none_or(|db| db == definition.db);
            if is_flushed && (!is_cluster || sharing::check_ready(ctx, slot).is_ok()) {
                dropped.push((position, definition));
            }
        }
    }

    if is_cluster && let Some((_, first)) = dropped.first() {
        let slot = sharing::slot_of_db(ctx.core, first.db);
        return sharing::run_for_slot(ctx, slot, |ctx, out| {
            flush(ctx);
            out.ok();
            Ok(dropped
                .into_iter()
                .map(|(_, dropped)| (dropped.item, ItemValue::Deleted))
                .collect_by_inserting())
        });
    }

    flush(ctx);
    for (position, definition) in &dropped {
        let index = ctx.core.indexes.iter_mut().nth(*position);
        index.expect("it has listed the definition").remove(definition);
    }
    ctx.core.keyspace.dirty += dropped.len() as u64;
    ctx.client.reply.ok();
    Ok(())
}
