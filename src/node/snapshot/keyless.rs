//! Data that has no key, and is saved, loaded and replaced together with the keys.

use scripting::Scripts;
use storage::keyspace::Free;
use storage::rdb::reader::Item;
use storage::rdb::writer::Extras;

use super::{Contents, Env, LoadError};
use crate::module::DerivedIndexes;

/// What the node that loads a snapshot can take.
#[derive(Clone, Copy)]
pub(super) struct LoadTarget {
    /// Whether an item may replace an existing one with the same name.
    pub replaces: bool,
    /// The number of databases.
    pub databases: usize,
}

pub(super) trait Keyless {
    fn is_empty(&self) -> bool;

    /// Adds the data to a snapshot that begins now.
    fn save(&self, contents: Contents, extras: &mut Extras);

    /// Takes an item of a snapshot, or ignores an item of other data.
    fn load(&mut self, item: &Item<'_>, target: LoadTarget) -> Result<(), LoadError>;

    fn clear(&mut self);
}

impl Env<'_> {
    pub(super) fn keyless(&mut self) -> [&mut dyn Keyless; 2] {
        [self.scripts, self.indexes]
    }

    /// Whether a snapshot would contain anything.
    pub fn has_data(mut self) -> bool {
        self.keyspace.total_keys() > 0 || self.keyless().iter().any(|data| !data.is_empty())
    }

    /// Deletes all that a snapshot would contain. Adds nothing to the log.
    pub fn clear(mut self, free: Free) {
        self.keyspace.flush(None, free);
        self.keyless().into_iter().for_each(Keyless::clear);
    }
}

/// The function libraries.
impl Keyless for Scripts {
    fn is_empty(&self) -> bool {
        self.figures().libraries == 0
    }

    fn save(&self, contents: Contents, extras: &mut Extras) {
        if contents.functions {
            extras.functions = self.library_texts();
        }
    }

    fn load(&mut self, item: &Item<'_>, target: LoadTarget) -> Result<(), LoadError> {
        let Item::Function(text) = item else { return Ok(()) };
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

    fn save(&self, contents: Contents, extras: &mut Extras) {
        if contents.keys {
            for index in self.iter() {
                index.save(extras);
            }
        }
    }

    fn load(&mut self, item: &Item<'_>, target: LoadTarget) -> Result<(), LoadError> {
        let Item::Aux { name, value } = item else { return Ok(()) };

        for index in self.iter_mut() {
            let loaded = index.load(name, value);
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
