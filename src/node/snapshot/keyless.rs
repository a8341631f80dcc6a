//! Data that has no key, and is saved, loaded and replaced together with the keys.

use scripting::Scripts;
use storage::keyspace::Free;
use storage::rdb::reader::Item;
use storage::rdb::writer::Extras;

use super::{Contents, Env, LoadError};
use crate::search::{Indexes, saving};

pub(super) trait Keyless {
    fn is_empty(&self) -> bool;

    /// Adds the data to a snapshot that begins now.
    fn save(&self, contents: Contents, extras: &mut Extras);

    /// Takes an item of a snapshot, or ignores an item of other data.
    fn load(&mut self, item: &Item<'_>, replaces: bool) -> Result<(), LoadError>;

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

    fn load(&mut self, item: &Item<'_>, replaces: bool) -> Result<(), LoadError> {
        let Item::Function(text) = item else { return Ok(()) };
        self.load_library(text, replaces).map_err(LoadError::Function)
    }

    fn clear(&mut self) {
        self.flush_libraries();
    }
}

/// The definitions of indexes, and their graphs.
impl Keyless for Indexes {
    fn is_empty(&self) -> bool {
        self.catalog().is_empty()
    }

    fn save(&self, contents: Contents, extras: &mut Extras) {
        if contents.keys {
            saving::save(self, extras);
        }
    }

    fn load(&mut self, item: &Item<'_>, _: bool) -> Result<(), LoadError> {
        let Item::Aux { name, value } = item else { return Ok(()) };
        saving::load(self, name, value).map_err(|error| LoadError::Index(error.to_string()))
    }

    fn clear(&mut self) {
        self.replace(Indexes::default());
    }
}
