//! Sections: state that has no key, but is saved, loaded and replaced together with the keys.
//!
//! Function libraries are one section. The others belong to code above persistence, which knows
//! them only as a [`SnapshotSection`]. A section may describe the keys, for example by their
//! positions in the log. It then learns of everything that happens to them outside the log
//! ([`DataEvent`]), moves with their slots, and can restrict how they change ([`DataRules`]).

use std::any::Any;
use std::ops::Range;

use base::format;
use base::resp::Args;
use base::slots::SlotSet;
use cluster::Cluster;
use config::Config;
use consensus::lineage::{LineageTransfer, ShardLineage};
use scripting::Scripts;
use storage::keyspace::{FreeMode, Keyspace};
use storage::log::Log;
use storage::rdb::reader::RdbItem;
use storage::rdb::writer::FileExtras;

use super::{LoadError, SnapshotContents, SnapshotEnv};

/// What the loading node can accept.
#[derive(Clone, Copy)]
pub struct LoadTarget<'a> {
    pub config: &'a Config,
    /// Whether an item may replace an existing one with the same name.
    pub replaces: bool,
    /// The number of databases.
    pub databases: usize,
}

/// The restrictions that sections place on the keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataRules {
    /// Clients identify the data by offsets. No change may bypass the log, and its history must
    /// continue even while there are no replicas.
    pub needs_complete_log: bool,
    /// The keys are a copy of another deployment, which alone may change, expire or evict them.
    pub is_standby: bool,
}

impl DataRules {
    /// Returns the restrictions that either side has.
    #[inline]
    pub fn union(self, other: DataRules) -> DataRules {
        DataRules {
            needs_complete_log: self.needs_complete_log || other.needs_complete_log,
            is_standby: self.is_standby || other.is_standby,
        }
    }
}

/// Something that has happened to the data, and that the commands in the log do not tell.
pub enum DataEvent<'a> {
    /// The log changes no keys between these offsets. See [`may_change_keys`].
    Quiet(Range<u64>),
    /// Loaded data continues with an empty log at this offset.
    LogReset(u64),
    /// The data has changed without being logged, so it no longer follows from its history.
    Diverged,
    /// This shard has accepted migrated slots, whose source has offered this lineage.
    SlotsAccepted(&'a SlotSet, &'a LineageTransfer),
}

/// Whether a logged command ends a [quiet](DataEvent::Quiet) stretch.
pub fn may_change_keys(args: Args<'_>) -> bool {
    const QUIET: [&[u8]; 5] = [b"PING", b"REPLCONF", b"SELECT", b"MULTI", b"EXEC"];
    args.get(0).is_some_and(|name| !QUIET.iter().any(|quiet| name.eq_ignore_ascii_case(quiet)))
}

/// State that is saved, loaded and replaced together with the keys.
pub trait SnapshotSection: Any + Send {
    // ---- snapshots

    /// Whether nothing here would be worth keeping on a node without keys.
    fn is_empty(&self) -> bool;

    /// Adds the state to a snapshot that begins now.
    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras);

    /// Loads an item of a snapshot, or ignores it if it belongs to another section.
    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget<'_>) -> Result<(), LoadError>;

    /// Creates an empty section of the same type, for data that is loaded beside the current data.
    fn new_empty(&self) -> Box<dyn SnapshotSection>;

    /// Swaps the saved state with that of `other`, which has the same type. A replica does this
    /// around each slice of a full sync during which it still serves its old data.
    fn exchange(&mut self, other: &mut dyn SnapshotSection);

    /// Drops the saved state, and takes that of `other`, which has the same type.
    fn replace(&mut self, mut other: Box<dyn SnapshotSection>) {
        self.exchange(&mut *other);
    }

    /// Drops the saved state.
    fn clear(&mut self) {
        self.replace(self.new_empty());
    }

    // ---- following the keys

    /// The restrictions that follow from the current state.
    fn rules(&self) -> DataRules {
        DataRules::default()
    }

    /// Takes note of something that the log does not tell.
    fn on_data_event(&mut self, _event: &DataEvent<'_>) {}

    /// Catches up with a batch of background deletions, so that this work counts toward their time
    /// slice.
    fn follow_deletions(&mut self, _keyspace: &mut Keyspace, _config: &Config) {}

    // ---- atomic slot migration. Its messages have room for the state of one section.

    /// The lineage that goes into this shard's transfer offers.
    fn lineage(&self) -> Option<&ShardLineage> {
        None
    }

    /// Encodes the state of migrating slots, once writes are paused. `None` if they have none.
    fn export_slots(&self, _slots: &SlotSet) -> Option<Vec<u8>> {
        None
    }

    /// Takes and logs the result of [`SnapshotSection::export_slots`], once all keys of the slots
    /// are in the log. Fails if the state cannot be decoded.
    fn import_slots(
        &mut self,
        _slots: &SlotSet,
        _encoded: Option<&[u8]>,
        _cluster: &Cluster,
        _log: &mut Log,
    ) -> Result<(), format::Error> {
        Ok(())
    }
}

impl dyn SnapshotSection {
    /// Returns the section as its own type.
    ///
    /// # Panics
    ///
    /// If it is not a `T`.
    pub fn as_type<T: SnapshotSection>(&mut self) -> &mut T {
        (self as &mut dyn Any).downcast_mut().expect("both sections have the same type")
    }

    /// Like `as_type`, for an owned section.
    pub fn into_type<T: SnapshotSection>(self: Box<Self>) -> T {
        *(self as Box<dyn Any>).downcast().expect("both sections have the same type")
    }
}

/// The sections that come from above, which are those of the modules and those of the plugins.
pub struct Sections<'a>(pub [&'a mut dyn SnapshotSection; 2]);

impl Sections<'_> {
    #[inline]
    pub(crate) fn reborrow(&mut self) -> Sections<'_> {
        let [first, second] = &mut self.0;
        Sections([&mut **first, &mut **second])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn SnapshotSection> {
        self.0.iter().map(|section| &**section)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut dyn SnapshotSection> {
        self.0.iter_mut().map(|section| &mut **section)
    }

    pub(crate) fn rules(&self) -> DataRules {
        self.iter().map(SnapshotSection::rules).fold(DataRules::default(), DataRules::union)
    }

    pub(crate) fn notify(&mut self, event: DataEvent<'_>) {
        for section in self.iter_mut() {
            section.on_data_event(&event);
        }
    }

    /// Returns all sections, beginning with the function libraries.
    pub(crate) fn with_libraries<'s>(
        &'s mut self,
        scripts: &'s mut Scripts,
    ) -> [&'s mut dyn SnapshotSection; 3] {
        let [first, second] = self.reborrow().0;
        [scripts, first, second]
    }
}

impl SnapshotEnv<'_> {
    pub(super) fn all_sections(&mut self) -> [&mut dyn SnapshotSection; 3] {
        self.sections.with_libraries(self.scripts)
    }

    /// Whether a snapshot would contain anything.
    pub fn has_data(mut self) -> bool {
        self.keyspace.total_keys() > 0
            || self.all_sections().iter().any(|section| !section.is_empty())
    }

    /// Deletes everything that a snapshot would contain, without logging the deletion.
    pub fn clear(mut self, free: FreeMode) {
        self.keyspace.bulk().flush(None, free);
        for section in self.all_sections() {
            section.clear();
        }
    }
}

/// The function libraries.
impl SnapshotSection for Scripts {
    fn is_empty(&self) -> bool {
        self.stats().libraries == 0
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        if contents.functions {
            extras.functions = self.library_texts();
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget<'_>) -> Result<(), LoadError> {
        let RdbItem::Function(text) = item else { return Ok(()) };
        self.load_library(text, target.replaces).map_err(LoadError::Function)
    }

    fn new_empty(&self) -> Box<dyn SnapshotSection> {
        Box::new(Scripts::new(self.version()))
    }

    fn exchange(&mut self, other: &mut dyn SnapshotSection) {
        std::mem::swap(self, other.as_type());
    }

    fn replace(&mut self, other: Box<dyn SnapshotSection>) {
        self.replace_libraries(other.into_type());
    }

    fn clear(&mut self) {
        self.flush_libraries();
    }
}
