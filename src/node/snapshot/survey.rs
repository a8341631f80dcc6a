//! Reads a snapshot without loading it. So a replica learns that the snapshot of its primary cannot
//! be loaded while it still has its own data.

use std::io::Read;

use base::io::budget::Slice;
use base::limits::LOAD_SLICE_US;
use storage::keyspace::{Keyspace, Sharding};
use storage::rdb::reader::{Item, Reader};
use storage::rdb::writer::{OWN_VERSION_FIELD, sharding_in};
use storage::rdb::{Unsupported, module_name};

use super::loader::check_db;
use super::{LoadError, LoadOptions};
use crate::config::Config;
use crate::config::version::VERSION;
use crate::module;

/// The number of items that are read between two readings of the clock.
const ITEMS_PER_CHECK: usize = 16;

pub struct Survey<R> {
    reader: Reader<R>,
    db: u64,
    sharding: Sharding,
}

impl<R: Read> Survey<R> {
    /// Reads the header of a snapshot that has arrived completely.
    pub fn open(source: R, options: LoadOptions) -> Result<Self, LoadError> {
        let reader = Reader::new(source, options.verifies_checksum, options.limits);
        Ok(Survey {
            reader: reader.map_err(LoadError::Damage)?,
            db: 0,
            sharding: Sharding::default(),
        })
    }

    pub fn source(&mut self) -> &mut R {
        self.reader.source()
    }

    /// Reads for the time of one slice. Returns whether the survey has ended.
    pub fn step(&mut self, config: &Config, keyspace: &Keyspace) -> Result<bool, LoadError> {
        let slice = Slice::begin(LOAD_SLICE_US);
        loop {
            for _ in 0..ITEMS_PER_CHECK {
                match self.read_item(keyspace) {
                    Ok(false) => {}
                    Err(LoadError::Unsupported(_)) if config.skip_unsupported_keys => {}
                    ended => return ended,
                }
            }
            if slice.is_over() {
                return Ok(false);
            }
        }
    }

    fn read_item(&mut self, keyspace: &Keyspace) -> Result<bool, LoadError> {
        let found = match self.reader.next_item() {
            Ok(Item::End(_)) => return Ok(true),
            Ok(Item::Aux { name, value }) => match module::omitted_owner_of_field(name) {
                Some(omitted) => Unsupported::ModuleData(omitted.feature.into()),
                None => {
                    self.sharding = sharding_in(name, value).unwrap_or(self.sharding);

                    // A build with all modules can read whatever the same version has written.
                    let is_same_version =
                        name == OWN_VERSION_FIELD.as_bytes() && value == VERSION.as_bytes();
                    return Ok(is_same_version && module::omitted().is_empty());
                }
            },
            Ok(Item::Database(db)) => {
                self.db = check_db(db, self.sharding, keyspace)? as u64;
                return Ok(false);
            }
            Ok(Item::UnsupportedKey { key, type_name, .. }) => {
                Unsupported::key(self.db, key, type_name)
            }
            Ok(Item::ModuleAux { id, .. }) => Unsupported::ModuleData(module_name(id)),
            Ok(
                Item::Key(_)
                | Item::EmptyKey(_)
                | Item::Function(_)
                | Item::Hint { .. }
                | Item::ForeignIndexes(_),
            ) => {
                return Ok(false);
            }
            Err(damage) => return Err(LoadError::Damage(self.reader.cause(damage))),
        };
        Err(LoadError::Unsupported(found))
    }
}
