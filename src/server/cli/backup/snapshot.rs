//! Reads a snapshot file. The snapshot of a cluster node also has hidden keys, which a migration
//! is bringing or has left behind. Its entries say which slots count.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use base::slots::{Slot, SlotSet, all_slots};
use cluster::entries::SnapshotSlots;
use node::module::{self, SavedDefinition};
use storage::keyspace::Sharding;
use storage::rdb::reader::{Entry, Item, Reader};
use storage::rdb::writer::sharding_in;
use storage::rdb::{ReadLimits, Unsupported, module_name};

use super::{Error, Result, at};

pub(super) enum Content<'a> {
    Library(&'a [u8]),
    /// The names of indexes of Redis or Valkey, which cannot be restored.
    ForeignIndexes(Vec<String>),
    /// The definition of an index, and the command that lists such indexes.
    Definition(SavedDefinition, &'static str),
    Key {
        db: u64,
        slot: Slot,
        entry: Entry<'a>,
    },
}

/// What a file says before its data.
#[derive(Default)]
struct Header {
    /// `None` if all keys count.
    slots: Option<SnapshotSlots>,
    sharding: Sharding,
}

impl Header {
    fn read(path: &Path) -> Result<Header> {
        let (mut file, mut header) = (File::open(path).map_err(at(path))?, Header::default());
        let mut reader = open(&mut file, path)?;
        while let Item::Aux { name, value } = reader.next_item().map_err(at(path))? {
            if name == b"shard-entry" {
                header.slots = SnapshotSlots::parse(value).map_err(at(path))?.or(header.slots);
            }
            header.sharding = sharding_in(name, value).unwrap_or(header.sharding);
        }
        Ok(header)
    }

    fn shows(&self, slot: Slot) -> bool {
        self.slots.as_ref().is_none_or(|it| it.whole.contains(slot) || it.open.contains(slot))
    }
}

fn open<'a>(file: &'a mut dyn Read, path: &Path) -> Result<Reader<&'a mut dyn Read>> {
    Reader::new(file, true, ReadLimits::DEFAULT).map_err(at(path))
}

/// Checks that each slot is whole in exactly one of the files.
pub(super) fn check_coverage(paths: &[PathBuf]) -> Result<()> {
    let mut missing: SlotSet = all_slots().collect();
    for path in paths {
        let all = || SnapshotSlots { whole: all_slots().collect(), open: SlotSet::default() };
        let SnapshotSlots { whole, open } = Header::read(path)?.slots.unwrap_or_else(all);
        if !open.is_empty() || !whole.is_subset(&missing) {
            return Err(Error::Transient("A slot is open, or is in two snapshots".into()));
        }
        missing.subtract(&whole);
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(Error::Transient(format!("No snapshot has the slots {missing}"))),
    }
}

/// Reads a file to its end, and leaves hidden keys out. One value is in memory at a time.
pub(super) fn read(path: &Path, visit: &mut dyn FnMut(Content<'_>) -> Result<()>) -> Result<()> {
    let (header, mut file) = (Header::read(path)?, File::open(path).map_err(at(path))?);
    let (mut reader, mut db) = (open(&mut file, path)?, 0);
    let unsupported = loop {
        match reader.next_item() {
            Ok(Item::Key(entry)) => {
                let slot = header.sharding.slot_of(db as usize, entry.key);
                if header.shows(slot) {
                    visit(Content::Key { db, slot, entry })?;
                }
            }
            Ok(Item::Function(code)) => visit(Content::Library(code))?,
            Ok(Item::Database(number)) => db = number,
            Ok(Item::Aux { name, value }) => {
                if let Some(omitted) = module::omitted_owner_of_field(name) {
                    break Unsupported::ModuleData(omitted.feature.into());
                }
                for hooks in module::index_hooks() {
                    if let Some(definition) = (hooks.read_definition)(name, value) {
                        let definition = definition.map_err(at(path))?;
                        visit(Content::Definition(definition, hooks.list_command))?;
                    }
                }
            }
            Ok(Item::Hint { .. } | Item::EmptyKey(_)) => {}
            Ok(Item::UnsupportedKey { key, type_name, .. }) => {
                break Unsupported::key(db, key, type_name);
            }
            Ok(Item::ForeignIndexes(names)) => visit(Content::ForeignIndexes(names))?,
            Ok(Item::ModuleAux { id, .. }) => break Unsupported::ModuleData(module_name(id)),
            Ok(Item::End(_)) => return Ok(()),
            Err(damage) => return Err(at(path)(reader.cause(damage))),
        }
    };
    let advice = "A server with skip-unsupported-keys loads the rest, and can save it again.";
    Err(at(path)(format!("{unsupported} is not supported")).with(advice))
}
