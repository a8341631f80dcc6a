//! Plugins: subsystems that live in a crate above the engine.
//!
//! Code above the engine calls a plugin directly. This file is for the opposite direction. The node
//! keeps the plugin's state, which persistence treats as a [`SnapshotSection`]. Through [`Plugin`],
//! the engine announces its events, asks what the plugin needs, and collects its reports.
//!
//! An ordinary request calls no plugin. The gates read the cached [`DataRules`] instead.

use std::any::Any;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

use base::format;
use base::slots::SlotSet;
use clients::ClientId;
use clients::observe::fields::Fields;
use cluster::autopilot::ServiceIssue;
use cluster::{Cluster, SlotRecords};
use config::Config;
use consensus::lineage::ShardLineage;
use consensus::slot_map::Slots;
use persistence::snapshot::section::{DataEvent, DataRules, LoadTarget, SnapshotSection};
use persistence::snapshot::{LoadError, SnapshotContents};
use storage::keyspace::{Keyspace, Sharding};
use storage::log::Log;
use storage::rdb::reader::RdbItem;
use storage::rdb::writer::FileExtras;

use super::{Core, info};

/// The calls from the engine to a subsystem above it. The implementing type has no fields, because
/// the state is in [`Plugins`].
pub trait Plugin: Sync {
    /// Creates the state for a new node.
    fn new_state(&self) -> Box<dyn SnapshotSection>;

    /// Reacts to an event. What it propagates joins the running execution unit.
    fn on_event(&self, _core: &mut Core, _event: EngineEvent<'_>) {}

    /// Ends the wait of a command that has its own reply for a timeout, for CLIENT UNBLOCK. Returns
    /// false if the client is not blocked in a command of this plugin.
    fn interrupt_wait(&self, _core: &mut Core, _client: ClientId) -> bool {
        false
    }

    /// Returns the offset from which the log must stay in memory. It is called in each event-loop
    /// iteration, but only while the log's index is enabled.
    fn retain_log(&self, _core: &mut Core) -> u64 {
        u64::MAX
    }

    /// The memory that is buffered for readers of the log, in bytes. It will be freed soon, so it
    /// triggers no eviction. The buffers may outlast the log's index by one iteration.
    fn log_reader_bytes(&self, _core: &Core) -> usize {
        0
    }

    /// On a standby, returns the slots that must not be read, if there are any.
    fn incomplete_slots<'a>(&self, _core: &'a Core) -> Option<IncompleteSlots<'a>> {
        None
    }

    /// Adds fields to the end of one section of INFO. The metrics are derived from the same fields.
    fn add_info(&self, _core: &Core, _section: info::Sections, _fields: &mut Fields) {}

    /// Returns the current health issues. It is called every 100 milliseconds.
    fn check_health(&self, _core: &mut Core) -> Vec<ServiceIssue> {
        Vec::new()
    }
}

/// A moment at which a plugin may have to act before the engine continues.
#[derive(Clone, Copy)]
pub enum EngineEvent<'a> {
    /// The node is starting, or CONFIG SET has run.
    Configured,
    /// The node is becoming a primary or a replica. The log and the connections follow later.
    RoleChanging,
    /// The running unit has logged entries of the shard, with these slot records.
    ShardEntriesLogged(&'a [SlotRecords]),
    /// The node is about to delete keys of slots that its shard no longer needs. No unit is
    /// running.
    Trimming,
    /// The running unit is about to delete the keys of a shard that the node has left.
    LeavingShard,
    /// The blocked command of this client will not run again.
    WaitAbandoned(ClientId),
}

/// The slots of which a standby has only some keys.
pub struct IncompleteSlots<'a> {
    pub slots: &'a Slots,
    /// How keys are assigned to these slots, unless the node is in a cluster and has its own rule.
    pub sharding: Sharding,
}

/// Selects the state of type `T` in [`Plugins`].
pub struct StateKey<T>(PhantomData<T>);

impl<T> StateKey<T> {
    pub const NEW: Self = StateKey(PhantomData);
}

/// The plugins of one node, with their states.
pub struct Plugins {
    all: &'static [&'static dyn Plugin],
    states: Vec<Box<dyn SnapshotSection>>,
    /// The rules of all states. They are cached because the gates ask before every command.
    rules: DataRules,
}

impl Plugins {
    pub(super) fn new(all: &'static [&'static dyn Plugin]) -> Plugins {
        let states = all.iter().map(|plugin| plugin.new_state()).collect();
        Plugins { all, states, rules: DataRules::default() }
    }

    #[inline]
    pub(crate) fn all(&self) -> &'static [&'static dyn Plugin] {
        self.all
    }

    /// A plugin must call this after it has changed its state in a way that affects its rules.
    pub fn update_rules(&mut self) {
        self.rules = self.current_rules();
    }

    fn current_rules(&self) -> DataRules {
        self.states.iter().map(|state| state.rules()).fold(DataRules::default(), DataRules::union)
    }
}

impl<T: SnapshotSection> Index<StateKey<T>> for Plugins {
    type Output = T;

    #[inline]
    fn index(&self, _: StateKey<T>) -> &T {
        let found = self.states.iter().find_map(|state| (&**state as &dyn Any).downcast_ref());
        found.expect("the node has this plugin")
    }
}

impl<T: SnapshotSection> IndexMut<StateKey<T>> for Plugins {
    #[inline]
    fn index_mut(&mut self, _: StateKey<T>) -> &mut T {
        let mut states = self.states.iter_mut();
        let found = states.find_map(|state| (&mut **state as &mut dyn Any).downcast_mut());
        found.expect("the node has this plugin")
    }
}

/// Passes each call to the states of all plugins, and keeps the cached rules up to date.
impl SnapshotSection for Plugins {
    fn is_empty(&self) -> bool {
        self.states.iter().all(|state| state.is_empty())
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        for state in &self.states {
            state.save(contents, extras);
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, target: LoadTarget<'_>) -> Result<(), LoadError> {
        let loaded = self.states.iter_mut().try_for_each(|state| state.load(item, target));
        self.update_rules();
        loaded
    }

    fn new_empty(&self) -> Box<dyn SnapshotSection> {
        let states = self.states.iter().map(|state| state.new_empty()).collect();
        Box::new(Plugins { all: self.all, states, rules: DataRules::default() })
    }

    fn exchange(&mut self, other: &mut dyn SnapshotSection) {
        let others = other.as_type::<Self>();
        for (state, other) in self.states.iter_mut().zip(&mut others.states) {
            state.exchange(&mut **other);
        }
        self.update_rules();
        others.update_rules();
    }

    fn replace(&mut self, other: Box<dyn SnapshotSection>) {
        for (state, other) in self.states.iter_mut().zip(other.into_type::<Self>().states) {
            state.replace(other);
        }
        self.update_rules();
    }

    #[inline]
    fn rules(&self) -> DataRules {
        debug_assert_eq!(self.rules, self.current_rules(), "a plugin has not called update_rules");
        self.rules
    }

    fn on_data_event(&mut self, event: &DataEvent<'_>) {
        for state in &mut self.states {
            state.on_data_event(event);
        }
    }

    fn follow_deletions(&mut self, keyspace: &mut Keyspace, config: &Config) {
        for state in &mut self.states {
            state.follow_deletions(keyspace, config);
        }
    }

    fn lineage(&self) -> Option<&ShardLineage> {
        self.states.iter().find_map(|state| state.lineage())
    }

    fn export_slots(&self, slots: &SlotSet) -> Option<Vec<u8>> {
        self.states.iter().find_map(|state| state.export_slots(slots))
    }

    fn import_slots(
        &mut self,
        slots: &SlotSet,
        encoded: Option<&[u8]>,
        cluster: &Cluster,
        log: &mut Log,
    ) -> Result<(), format::Error> {
        let mut states = self.states.iter_mut();
        let imported =
            states.try_for_each(|state| state.import_slots(slots, encoded, cluster, log));
        self.update_rules();
        imported
    }
}

impl Core {
    /// The restrictions that the plugins place on the keys.
    #[inline]
    pub fn data_rules(&self) -> DataRules {
        self.plugins.rules()
    }

    /// Whether this node's shard has standby slots, whose keys only their source may change.
    #[inline]
    pub fn is_standby(&self) -> bool {
        self.data_rules().is_standby
    }

    /// Tells the plugins something about the data that the log does not.
    pub fn note_data_event(&mut self, event: DataEvent<'_>) {
        self.plugins.on_data_event(&event);
    }

    /// The sum of [`Plugin::log_reader_bytes`]. With `maxmemory`, every request needs it.
    #[inline]
    pub(super) fn log_reader_bytes(&self) -> usize {
        self.plugins.all.iter().map(|plugin| plugin.log_reader_bytes(self)).sum()
    }

    pub(super) fn notify_plugins(&mut self, event: EngineEvent<'_>) {
        for plugin in self.plugins.all {
            plugin.on_event(self, event);
        }
    }
}
