//! Data that has no key, but is saved, loaded and replaced together with the keys.

use scripting::Scripts;
use storage::keyspace::FreeMode;
use storage::rdb::reader::RdbItem;
use storage::rdb::writer::{FEED_ENTRY_FIELD, FileExtras};

use super::{LoadError, SnapshotContents, SnapshotEnv};
use crate::change_feed::{FeedEntry, LoggedFeedState};
use crate::module::DerivedIndexes;

/// What the loading node can accept.
#[derive(Clone, Copy)]
pub(super) struct LoadTarget {
    /// Whether an item may replace an existing one with the same name.
    pub replaces: bool,
    /// The number of databases.
    pub databases: usize,
    /// The directive `build-indexes`.
    pub builds_indexes: bool,
}

/// One kind of such data: function libraries, index definitions, or the change feed's state.
pub(super) trait Keyless {
    fn is_empty(&self) -> bool;

    /// Adds the data to a snapshot that begins now.
    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras);

    /// Loads an item of a snapshot, or ignores it if it belongs to other data.
    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget) -> Result<(), LoadError>;

    fn clear(&mut self);
}

impl SnapshotEnv<'_> {
    pub(super) fn keyless(&mut self) -> [&mut dyn Keyless; 3] {
        [self.scripts, self.indexes, &mut self.change_feed.logged]
    }

    /// Whether a snapshot would contain anything.
    pub fn has_data(mut self) -> bool {
        self.keyspace.total_keys() > 0 || self.keyless().iter().any(|data| !data.is_empty())
    }

    /// Deletes everything that a snapshot would contain, without logging the deletion.
    pub fn clear(mut self, free: FreeMode) {
        self.keyspace.flush(None, free);
        for data in self.keyless() {
            data.clear();
        }
    }
}

/// The function libraries.
impl Keyless for Scripts {
    fn is_empty(&self) -> bool {
        self.stats().libraries == 0
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        if contents.functions {
            extras.functions = self.library_texts();
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget) -> Result<(), LoadError> {
        let RdbItem::Function(text) = item else { return Ok(()) };
        self.load_library(text, target.replaces).map_err(LoadError::Function)
    }

    fn clear(&mut self) {
        self.flush_libraries();
    }
}

/// The definitions of indexes, and what the modules save of their contents.
impl Keyless for DerivedIndexes {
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

    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget) -> Result<(), LoadError> {
        let RdbItem::Aux { name, value } = item else { return Ok(()) };

        for index in self.iter_mut() {
            let loaded = index.load(name, value, target.builds_indexes);
            let last_db = loaded.map_err(|error| LoadError::Index(error.to_string()))?;
            if last_db.is_some_and(|db| db >= target.databases) {
                return Err(LoadError::Database { databases: target.databases });
            }
        }
        Ok(())
    }

    fn clear(&mut self) {
        self.replace(DerivedIndexes::default());
    }
}

impl Keyless for LoggedFeedState {
    /// The state only describes the keys, so it is not worth keeping without them.
    fn is_empty(&self) -> bool {
        true
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        if contents.keys {
            extras.feed_entries = self.snapshot().iter().map(FeedEntry::to_text).collect();
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, _: LoadTarget) -> Result<(), LoadError> {
        if let RdbItem::Aux { name, value } = item
            && *name == FEED_ENTRY_FIELD.as_bytes()
            && let Some(entry) = FeedEntry::parse(value)
        {
            self.apply(entry.map_err(LoadError::FeedEntry)?);
        }
        Ok(())
    }

    fn clear(&mut self) {
        *self = LoggedFeedState::default();
    }
}
