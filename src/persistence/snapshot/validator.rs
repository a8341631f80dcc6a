//! Reads a snapshot without loading it, so that a replica finds out that its primary's snapshot is
//! unusable while it still has its own data.

use std::io::Read;

use base::io::budget::TimeSlice;
use base::limits::LOAD_SLICE_US;
use config::version::VERSION;
use config::{Config, module_registry};
use storage::keyspace::{Keyspace, Sharding};
use storage::rdb::reader::{RdbItem, RdbReader};
use storage::rdb::writer::{OWN_VERSION_FIELD, sharding_in};
use storage::rdb::{UnsupportedData, module_name};

use super::loader::check_db;
use super::{LoadError, LoadOptions};

/// The number of items to read between two checks of the clock.
const ITEMS_PER_CHECK: usize = 16;

/// Checks, in time slices, whether a snapshot could be loaded.
pub struct SnapshotValidator<R> {
    reader: RdbReader<R>,
    db: u64,
    sharding: Sharding,
}

impl<R: Read> SnapshotValidator<R> {
    /// Reads the header of a snapshot that has arrived completely.
    pub fn open(source: R, options: LoadOptions) -> Result<Self, LoadError> {
        let reader = RdbReader::new(source, options.verifies_checksum, options.limits);
        Ok(SnapshotValidator {
            reader: reader.map_err(LoadError::Rdb)?,
            db: 0,
            sharding: Sharding::default(),
        })
    }

    pub fn source(&mut self) -> &mut R {
        self.reader.source()
    }

    /// Reads for one time slice, and returns whether the validation is complete.
    pub fn step(&mut self, config: &Config, keyspace: &Keyspace) -> Result<bool, LoadError> {
        let slice = TimeSlice::begin(LOAD_SLICE_US);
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

    /// Reads one item, and returns whether the validation is complete.
    fn read_item(&mut self, keyspace: &Keyspace) -> Result<bool, LoadError> {
        let found = match self.reader.next_item() {
            Ok(RdbItem::End(_)) => return Ok(true),
            Ok(RdbItem::Aux { name, value }) => match module_registry::omitted_owner_of_field(name)
            {
                Some(omitted) => UnsupportedData::ModuleData(omitted.feature.into()),
                None => {
                    self.sharding = sharding_in(name, value).unwrap_or(self.sharding);

                    // A build with all modules can read whatever the same version has written.
                    let is_same_version =
                        name == OWN_VERSION_FIELD.as_bytes() && value == VERSION.as_bytes();
                    return Ok(is_same_version && module_registry::omitted().is_empty());
                }
            },
            Ok(RdbItem::Database(db)) => {
                self.db = check_db(db, self.sharding, keyspace)? as u64;
                return Ok(false);
            }
            Ok(RdbItem::UnsupportedKey { key, type_name, .. }) => {
                UnsupportedData::key(self.db, key, type_name)
            }
            Ok(RdbItem::ModuleKeyData) => UnsupportedData::ModuleKeyData,
            Ok(RdbItem::ModuleAux { id, .. }) => UnsupportedData::ModuleData(module_name(id)),
            Ok(
                RdbItem::Key(_)
                | RdbItem::EmptyKey(_)
                | RdbItem::Function(_)
                | RdbItem::HashTemplate
                | RdbItem::Hint { .. }
                | RdbItem::ForeignIndexes(_),
            ) => {
                return Ok(false);
            }
            Err(error) => return Err(LoadError::Rdb(self.reader.cause(error))),
        };
        Err(LoadError::Unsupported(found))
    }
}
