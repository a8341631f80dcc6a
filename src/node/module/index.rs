//! Derived indexes: the state of a module that is computed from the keys.
//!
//! Only the *definitions* of an index are primary data. On a standalone node they are replicated as
//! commands, and in a cluster they are *cluster-wide items*, which all nodes share
//! (`cluster::shared`). Each node builds the index contents itself, from a *backfill* (a background
//! scan of the existing keys) and from the *journal*, the keyspace's list of changed keys.
//!
//! A module implements [`DerivedIndex`] for its state and supplies [`IndexHooks`]. The node keeps
//! that state in [`DerivedIndexes`].

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use base::resp::{Args, Error, OwnedArgs};
use cluster::CursorNotice;
use cluster::shared::{ItemText, ItemValue};
use storage::keyspace::Keyspace;
use storage::keyspace::journal::KeyChanges;
use storage::rdb::writer::FileExtras;

use crate::clients::{Client, ClientId};
use crate::config::Config;
use crate::core::Core;
use crate::dispatch::execute::Request;
use crate::dispatch::{Command, Context, Table, sharing};
use crate::observe::fields::Fields;
use crate::observe::prometheus::MetricsText;

/// All indexes of one module on one node, together with the queries that run on them.
pub trait DerivedIndex: Any + Send {
    // ---- following the keys

    /// Applies [`KeyChanges::unindexed`], and returns the cost in the units of a `Budget`. It runs
    /// before the next command, so that a query sees every acknowledged write. The node may skip
    /// this call while no index is defined.
    ///
    /// Without `builds_indexes` (the directive `build-indexes`), it must not read any key, and only
    /// keeps the definitions in step with their databases.
    fn follow(&mut self, changes: &KeyChanges, keyspace: &Keyspace, builds_indexes: bool) -> usize;

    /// Starts a new backfill, because keys are about to arrive that the journal does not list.
    fn restart_backfill(&mut self);

    /// Whether some index has not seen all keys yet. After a load, that keeps the node unready.
    fn is_backfilling(&self) -> bool;

    /// Whether background work lags so far that [`IndexHooks::write_must_wait`] must be asked. The
    /// answer may change only in [`DerivedIndex::follow`] and in [`IndexHooks::poll`].
    fn is_behind(&self) -> bool;

    /// Whether [`IndexHooks::poll`] has nothing to do. Called in every event-loop iteration.
    fn is_idle(&self) -> bool;

    // ---- definitions

    /// Whether nothing is defined.
    fn is_empty(&self) -> bool;

    /// Lists all definitions.
    fn definitions(&self) -> Vec<Definition>;

    /// Removes a definition that [`DerivedIndex::definitions`] has listed, with its contents.
    fn remove(&mut self, definition: &Definition);

    // ---- snapshots

    /// Adds the definitions, and any contents that are worth saving, to a snapshot that begins now.
    fn save(&self, extras: &mut FileExtras);

    /// Takes an AUX field of a snapshot, and ignores fields that are not its own. Returns the
    /// highest database that has a definition now. `builds_indexes` is the directive of that name.
    ///
    /// # Errors
    ///
    /// Fails if the field holds an invalid definition.
    fn load(
        &mut self,
        field: &[u8],
        value: &[u8],
        builds_indexes: bool,
    ) -> Result<Option<usize>, Error>;

    /// Swaps the indexes with those of `other`, which has the same type. Queries stay. A replica
    /// does this around each slice of a full sync during which it still serves its old data.
    fn exchange(&mut self, other: &mut dyn DerivedIndex);

    /// Drops all indexes, and takes those of `other`, which has the same type.
    fn replace(&mut self, other: Box<dyn DerivedIndex>);

    // ---- queries

    /// Drops the state of a paused command that will not run again.
    fn forget_client(&mut self, client: ClientId);

    /// Renews and frees the cursors that this node keeps for a coordinator
    /// ([`super::scatter_gather`]). `now_ms` is on the monotonic clock.
    fn on_cursor_notice(&mut self, _notice: &CursorNotice, _now_ms: u64) {}

    /// Periodic work, such as the expiry of cursors. `now_ms` is on the monotonic clock.
    fn cron(&mut self, now_ms: u64);

    // ---- accounting

    /// The memory of paused queries, in bytes. It will be freed soon, so it triggers no eviction.
    fn query_bytes(&self) -> usize;

    /// Estimates the index memory of one key, in bytes, for balancing slots.
    fn bytes_of_key(&self, db: usize, key: &[u8]) -> usize;

    /// Estimates the cost of indexing one write of the key, in ordinary commands.
    fn cost_of_write(&self, db: usize, key: &[u8]) -> u64;

    /// Adds the fields of `INFO search`. They must not contain the names of indexes or keys.
    fn add_info(&self, fields: &mut Fields);

    /// Writes Prometheus metrics. They may contain the names of indexes only with `shows_names`.
    fn write_metrics(&self, keyspace: &Keyspace, shows_names: bool, sheet: &mut MetricsText);
}

/// The functions of a derived index that need the whole node, or no node at all.
pub struct IndexHooks {
    /// Creates the state for a new node.
    pub create: fn() -> Box<dyn DerivedIndex>,
    /// Does one event-loop iteration's share of the paused queries and backfills. Returns true if
    /// postponed writes may resume.
    pub poll: fn(&mut Core, &'static Table) -> bool,
    /// How long the event loop may sleep before it must call `poll` again.
    pub sleep_limit: fn(&Core) -> Duration,
    /// Whether a request must be postponed until the background work has caught up.
    pub write_must_wait: fn(&Core, &Client, &Request<'_>) -> bool,
    /// In a cluster, brings the definitions in line with the cluster-wide items.
    pub follow_shared_items: fn(&mut Core),
    /// Reads a definition from an AUX field, for the restore of a backup. Returns `None` for other
    /// fields.
    pub read_definition: ReadDefinition,
    /// Reads a definition from its [`Definition::name`] and [`Definition::text`]. Returns `None` if
    /// it belongs to another module.
    pub parse_definition: ReadDefinition,
    /// Returns other arguments for a request if the library of its client needs them. This is done
    /// before a request is forwarded, because the upstream does not know that library.
    pub adapt_request: fn(&Client, &Command, Args<'_>) -> Option<OwnedArgs>,
    /// The command without arguments that lists the indexes of a database. A restore uses it to
    /// check its target, and only users who may run it see index names in the metrics.
    pub list_command: &'static str,
}

type ReadDefinition = fn(field: &[u8], value: &[u8]) -> Option<Result<SavedDefinition, Error>>;

/// A definition on this node.
pub struct Definition {
    pub db: usize,
    /// The name of the cluster-wide item that stores it in a cluster.
    pub item: ItemText,
    /// The name under which CHANGES ITEMS lists it. It is unique across all databases.
    pub name: Vec<u8>,
    /// The RESP encoding of the commands that create it.
    pub text: Arc<[u8]>,
}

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

/// Returns the hooks of all modules that have a derived index.
pub fn index_hooks() -> impl Iterator<Item = &'static IndexHooks> {
    super::all().iter().filter_map(|module| module.index.as_ref())
}

/// The derived indexes of all modules on one node.
pub struct DerivedIndexes {
    all: Vec<(&'static IndexHooks, Box<dyn DerivedIndex>)>,
    /// Whether any index is behind. It is cached because the gates ask before every command.
    is_behind: bool,
    /// See [`DerivedIndexes::spent_units`].
    spent_units: u64,
}

impl Default for DerivedIndexes {
    fn default() -> Self {
        let all = index_hooks().map(|hooks| (hooks, (hooks.create)())).collect();
        DerivedIndexes { all, is_behind: false, spent_units: 0 }
    }
}

impl DerivedIndexes {
    /// Returns the state of one module.
    ///
    /// # Panics
    ///
    /// If no registered module has created a `T`.
    pub fn get<T: DerivedIndex>(&self) -> &T {
        let found = self.iter().find_map(|index| (index as &dyn Any).downcast_ref());
        found.expect("the module is registered")
    }

    /// Like [`DerivedIndexes::get`], for changes.
    pub fn get_mut<T: DerivedIndex>(&mut self) -> &mut T {
        let found = self.iter_mut().find_map(|index| (index as &mut dyn Any).downcast_mut());
        found.expect("the module is registered")
    }

    pub fn iter(&self) -> impl Iterator<Item = &dyn DerivedIndex> {
        self.all.iter().map(|(_, index)| &**index)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut dyn DerivedIndex> {
        self.all.iter_mut().map(|(_, index)| &mut **index)
    }

    /// Whether no module has a definition.
    pub fn is_empty(&self) -> bool {
        self.iter().all(DerivedIndex::is_empty)
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    fn update_is_behind(&mut self) {
        let is_behind = self.iter().any(DerivedIndex::is_behind);
        self.is_behind = is_behind;
    }

    /// Returns the total cost of following the journal so far, in the units of a `Budget`. The
    /// event loop charges its growth to the client that it is serving.
    #[inline]
    pub fn spent_units(&self) -> u64 {
        self.spent_units
    }

    /// Applies the entries of the journal that the indexes have not read yet.
    pub(crate) fn follow(&mut self, keyspace: &mut Keyspace, config: &Config) {
        keyspace.index_changes(|changes, keyspace| {
            for (_, index) in &mut self.all {
                self.spent_units += index.follow(changes, keyspace, config.build_indexes) as u64;
            }
            self.update_is_behind();
        });
    }

    /// Returns a function that runs [`DerivedIndexes::follow`].
    #[inline]
    pub(crate) fn follower(&mut self, config: &Config) -> impl FnMut(&mut Keyspace) {
        |keyspace| self.follow(keyspace, config)
    }

    pub(crate) fn exchange(&mut self, others: &mut DerivedIndexes) {
        for (index, other) in self.iter_mut().zip(others.iter_mut()) {
            index.exchange(other);
        }
    }

    pub(crate) fn replace(&mut self, others: DerivedIndexes) {
        for (index, (_, other)) in self.iter_mut().zip(others.all) {
            index.replace(other);
        }
    }
}

/// Resumes the commands whose fan-out has finished, and gives each index its share of the
/// event-loop iteration. Returns true if postponed writes may resume.
#[inline]
pub fn poll(core: &mut Core, table: &'static Table) -> bool {
    let was_behind = core.indexes.is_behind;
    if !was_behind && !core.gathered.has_work() && core.indexes.iter().all(DerivedIndex::is_idle) {
        return false;
    }

    super::scatter_gather::wake_clients(core, table);

    let mut has_caught_up = false;
    for hooks in index_hooks() {
        has_caught_up |= (hooks.poll)(core, table);
    }
    core.indexes.update_is_behind();

    has_caught_up || (was_behind && !core.indexes.is_behind)
}

/// Returns how long the event loop may sleep before it must call [`poll`] again.
#[inline]
pub fn sleep_limit(core: &Core) -> Duration {
    if core.gathered.has_work() {
        return Duration::ZERO;
    }

    let mut limit = Duration::MAX;
    for (hooks, index) in &core.indexes.all {
        if !index.is_idle() {
            limit = limit.min((hooks.sleep_limit)(core));
        }
    }
    limit
}

/// Returns true if a write must be postponed, because the background work of an index is far
/// behind.
#[cold]
pub fn write_must_wait(core: &Core, client: &Client, request: &Request<'_>) -> bool {
    index_hooks().any(|hooks| (hooks.write_must_wait)(core, client, request))
}

/// In a cluster, brings the definitions of all modules in line with the cluster-wide items.
#[inline]
pub fn follow_shared_items(core: &mut Core) {
    if core.cluster.is_some() {
        for hooks in index_hooks() {
            (hooks.follow_shared_items)(core);
        }
    }
}

/// Runs FLUSHDB, or FLUSHALL if `db` is `None`, and drops the definitions of the emptied databases.
///
/// In a cluster, they are dropped only by the primary that is responsible for the database's
/// definitions. This involves other nodes, so the definitions are kept if there is no quorum, or if
/// the flush is part of a transaction or script.
pub fn flush_with_definitions(
    ctx: &mut Context<'_>,
    db: Option<usize>,
    flush: impl FnOnce(&mut Context<'_>),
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
            Ok(dropped.into_iter().map(|(_, dropped)| (dropped.item, ItemValue::Deleted)).collect())
        });
    }

    flush(ctx);
    for (position, definition) in &dropped {
        ctx.core.indexes.all[*position].1.remove(definition);
    }
    ctx.core.keyspace.dirty += dropped.len() as u64;
    ctx.client.reply.ok();
    Ok(())
}
