//! Derived indexes: the state of a module that is computed from the keys.
//!
//! Only the *definitions* of an index are primary data. On a standalone node they are replicated as
//! commands, and in a cluster they are *cluster-wide items*, which all nodes share
//! (`cluster::shared`). Each node builds the index contents itself, from a *backfill* (a background
//! scan of the existing keys) and from the *journal*, the keyspace's list of changed keys.
//!
//! A module implements [`DerivedIndex`] for its state and supplies `module::IndexHooks`. The node
//! keeps that state in [`DerivedIndexes`].

use std::any::Any;
use std::sync::{Arc, OnceLock};

use base::resp::Error;
use clients::ClientId;
use clients::observe::fields::Fields;
use clients::observe::prometheus::MetricsText;
use cluster::CursorNotice;
use cluster::shared::ItemText;
use config::Config;
use persistence::snapshot::section::{LoadTarget, SnapshotSection};
use persistence::snapshot::{LoadError, SnapshotContents};
use storage::keyspace::Keyspace;
use storage::keyspace::journal::KeyChanges;
use storage::rdb::reader::RdbItem;
use storage::rdb::writer::FileExtras;

use super::{Core, ModuleCore};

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

    /// Whether background work lags so far that `IndexHooks::write_must_wait` must be asked. The
    /// answer may change only in [`DerivedIndex::follow`] and in `IndexHooks::poll`.
    fn is_behind(&self) -> bool;

    /// Whether `IndexHooks::poll` has nothing to do. Called in every event-loop iteration.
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
    /// (`module::scatter_gather`). `now_ms` is on the monotonic clock.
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

/// The part of a module's `IndexHooks` that concerns the state of its indexes.
pub(crate) struct IndexKind {
    pub create: fn() -> Box<dyn DerivedIndex>,
    pub follow_shared_items: fn(&mut ModuleCore),
}

static KINDS: OnceLock<Vec<IndexKind>> = OnceLock::new();

pub(crate) fn register(kinds: Vec<IndexKind>) {
    KINDS.get_or_init(|| kinds);
}

fn kinds() -> &'static [IndexKind] {
    KINDS.get().map_or(&[], Vec::as_slice)
}

/// In a cluster, brings the definitions of all modules in line with the cluster-wide items.
#[inline]
pub(crate) fn follow_shared_items(core: &mut Core) {
    if core.cluster.is_some() {
        for kind in kinds() {
            (kind.follow_shared_items)(ModuleCore::of_mut(core));
        }
    }
}

impl Core {
    /// Passes the keys that have changed to the indexes, without announcing them to clients.
    pub fn follow_journal(&mut self) {
        self.indexes.follow(&mut self.keyspace, &self.config);
    }

    /// Makes all indexes read all keys again.
    pub fn restart_backfills(&mut self) {
        for index in self.indexes.iter_mut() {
            index.restart_backfill();
        }
    }

    pub fn run_index_cron(&mut self) {
        for index in self.indexes.iter_mut() {
            index.cron(self.now.ms());
        }
    }

    /// Continues to measure the memory of keys, which includes their share of the indexes.
    pub fn step_key_measurements(&mut self) {
        self.stats.step_measurements(&self.keyspace, &|db, key| self.indexes.bytes_of_key(db, key));
    }
}

/// The derived indexes of all modules on one node.
pub struct DerivedIndexes {
    all: Vec<Box<dyn DerivedIndex>>,
    /// Whether any index is behind. It is cached because the gates ask before every command.
    is_behind: bool,
    /// See [`DerivedIndexes::spent_units`].
    spent_units: u64,
}

impl Default for DerivedIndexes {
    fn default() -> Self {
        let all = kinds().iter().map(|kind| (kind.create)()).collect();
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
        self.all.iter().map(|index| &**index)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut dyn DerivedIndex> {
        self.all.iter_mut().map(|index| &mut **index)
    }

    /// Whether no module has a definition.
    pub fn is_empty(&self) -> bool {
        self.iter().all(DerivedIndex::is_empty)
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.all.iter().all(|index| index.is_idle())
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub(crate) fn update_is_behind(&mut self) {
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
            for index in &mut self.all {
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

    /// Estimates the memory that all indexes use for one key, in bytes.
    pub fn bytes_of_key(&self, db: usize, key: &[u8]) -> usize {
        self.iter().map(|index| index.bytes_of_key(db, key)).sum()
    }
}

/// The definitions of indexes, and what the modules save of their contents.
impl SnapshotSection for DerivedIndexes {
    fn is_empty(&self) -> bool {
        DerivedIndexes::is_empty(self)
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        if contents.keys {
            for index in self.iter() {
                index.save(extras);
            }
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget<'_>) -> Result<(), LoadError> {
        let RdbItem::Aux { name, value } = item else { return Ok(()) };

        for index in self.iter_mut() {
            let last_db =
                index.load(name, value, target.config.build_indexes).map_err(|error| {
                    LoadError::Section(format!("Failed creating an index: {error}"))
                })?;
            if last_db.is_some_and(|db| db >= target.databases) {
                return Err(LoadError::Database { databases: target.databases });
            }
        }
        Ok(())
    }

    fn new_empty(&self) -> Box<dyn SnapshotSection> {
        Box::new(DerivedIndexes::default())
    }

    fn exchange(&mut self, other: &mut dyn SnapshotSection) {
        for (index, other) in self.iter_mut().zip(other.as_type::<Self>().iter_mut()) {
            index.exchange(other);
        }
    }

    fn replace(&mut self, other: Box<dyn SnapshotSection>) {
        for (index, other) in self.iter_mut().zip(other.into_type::<Self>().all) {
            index.replace(other);
        }
    }

    fn follow_deletions(&mut self, keyspace: &mut Keyspace, config: &Config) {
        self.follow(keyspace, config);
    }
}
