//! Connects the change feed to the event loop, the engine and persistence. The latter two do not
//! know it by name.

use base::format;
use base::slots::SlotSet;
use clients::ClientId;
use clients::observe::fields::Fields;
use cluster::Cluster;
use cluster::autopilot::ServiceIssue;
use consensus::lineage::ShardLineage;
use engine::core::plugin::{EngineEvent, IncompleteSlots, Plugin};
use engine::core::{Core, info};
use engine::subsystem::{LoopServices, Phase, Subsystem, Turn, Wake};
use persistence::replication::Replication;
use persistence::snapshot::section::{DataEvent, DataRules, LoadTarget, SnapshotSection};
use persistence::snapshot::{LoadError, SnapshotContents};
use storage::log::Log;
use storage::rdb::reader::RdbItem;
use storage::rdb::writer::{FEED_ENTRY_FIELD, FileExtras};

use super::standby::{self, monitoring, ownership};
use super::{ChangeFeed, FeedEntry, command, lineage, reader};
use crate::FEED;

/// The change feed, as the event loop and the engine see it.
pub struct ChangeFeedPlugin;

impl<L: LoopServices> Subsystem<L> for ChangeFeedPlugin {
    #[inline(always)]
    fn next_wake(_: &L, core: &Core) -> Wake {
        let feed = &core.plugins[FEED];
        if feed.standby.has_work() { Wake::Now } else { feed.reads.next_wake(&core.proxy) }
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, L>) {
        match phase {
            Phase::Reconfigure => {
                turn.unless_busy(|event_loop, core| {
                    if core.config.change_feed_size > 0 || core.data_rules().needs_complete_log {
                        poll_lineage(event_loop, core);
                    }
                });
                turn.unless_busy(|_, core| standby::poll(core));
            }
            Phase::Resume => {
                turn.unless_busy(|event_loop, core| command::poll(core, event_loop.table()))
            }
            Phase::Background => turn.unless_busy(|_, core| reader::poll(core)),
            _ => {}
        }
    }
}

/// Keeps the lineage in step with the configuration and with other shards.
#[inline(never)]
fn poll_lineage(event_loop: &mut impl LoopServices, core: &mut Core) {
    let is_on = core.plugins[FEED].logged.lineage.is_on();
    if is_on && !core.is_loading() && core.replication.take_own_changes() {
        let reason = "This replica has local changes, which the change feed lacks";
        event_loop
            .with_replication(core, |replication, env| replication.leave_history(reason, env));
    }

    if lineage::may_write(core) && lineage::is_due(core) && !core.clients.pause().freezes_log() {
        if core.config.change_feed_size > 0 {
            event_loop.with_replication(core, Replication::open_backlog);
        }
        lineage::poll(core);
    }
}

impl Plugin for ChangeFeedPlugin {
    fn new_state(&self) -> Box<dyn SnapshotSection> {
        Box::new(ChangeFeed::default())
    }

    fn on_event(&self, core: &mut Core, event: EngineEvent<'_>) {
        match event {
            EngineEvent::Configured => reader::configure_log(&mut core.log, &core.config),
            EngineEvent::RoleChanging => {
                core.plugins[FEED].lineage_writer.on_role_change(core.keyspace.dirty)
            }
            EngineEvent::ShardEntriesLogged(records) => lineage::follow_records(core, records),
            EngineEvent::Trimming => ownership::follow_slot_states(core),
            EngineEvent::LeavingShard => ownership::forget_roles(core),
            EngineEvent::WaitAbandoned(client) => command::forget(core, client),
        }
    }

    /// CHANGES READ replies with a cursor even after a timeout, so its handler has to run again.
    fn interrupt_wait(&self, core: &mut Core, client: ClientId) -> bool {
        core.plugins[FEED].reads.interrupt(client)
    }

    fn retain_log(&self, core: &mut Core) -> u64 {
        reader::retain_log(core)
    }

    fn incomplete_slots<'a>(&self, core: &'a Core) -> Option<IncompleteSlots<'a>> {
        core.plugins[FEED].logged.roles.incomplete_slots()
    }

    fn log_reader_bytes(&self, core: &Core) -> usize {
        core.plugins[FEED].reader.buffered_bytes()
    }

    fn add_info(&self, core: &Core, section: info::Sections, fields: &mut Fields) {
        if section == info::Sections::REPLICATION {
            monitoring::describe(core, fields);
            reader::describe(core, fields);
        }
    }

    fn check_health(&self, core: &mut Core) -> Vec<ServiceIssue> {
        monitoring::check_health(core)
    }
}

/// Only [`ChangeFeed::logged`] belongs to the data. The rest stays when the data is replaced.
impl SnapshotSection for ChangeFeed {
    /// The state only describes the keys, so it is not worth keeping without them.
    fn is_empty(&self) -> bool {
        true
    }

    fn save(&self, contents: SnapshotContents, extras: &mut FileExtras) {
        if contents.keys {
            extras.feed_entries = self.logged.snapshot().iter().map(FeedEntry::to_text).collect();
        }
    }

    fn load(&mut self, item: &RdbItem<'_>, _: LoadTarget<'_>) -> Result<(), LoadError> {
        if let RdbItem::Aux { name, value } = item
            && *name == FEED_ENTRY_FIELD.as_bytes()
            && let Some(entry) = FeedEntry::parse(value)
        {
            let invalid = |error| LoadError::Section(format!("Invalid change feed state: {error}"));
            self.logged.apply(entry.map_err(invalid)?);
        }
        Ok(())
    }

    fn new_empty(&self) -> Box<dyn SnapshotSection> {
        Box::new(ChangeFeed::default())
    }

    fn exchange(&mut self, other: &mut dyn SnapshotSection) {
        std::mem::swap(&mut self.logged, &mut other.as_type::<Self>().logged);
    }

    fn rules(&self) -> DataRules {
        DataRules {
            needs_complete_log: self.logged.lineage.is_on(),
            is_standby: self.logged.roles.has_standby(),
        }
    }

    fn on_data_event(&mut self, event: &DataEvent<'_>) {
        let lineage = &mut self.logged.lineage;
        match *event {
            DataEvent::Quiet(ref offsets) => lineage.note_quiet(offsets.clone()),
            DataEvent::LogReset(offset) => lineage.on_log_reset(offset),
            DataEvent::Diverged => lineage.invalidate(),
            DataEvent::SlotsAccepted(slots, offered) => {
                if lineage.is_on() {
                    self.lineage_writer.on_accept(slots, offered.clone());
                }
            }
        }
    }

    fn lineage(&self) -> Option<&ShardLineage> {
        self.logged.lineage.get()
    }

    fn export_slots(&self, slots: &SlotSet) -> Option<Vec<u8>> {
        ownership::export_roles(&self.logged.roles, slots)
    }

    fn import_slots(
        &mut self,
        slots: &SlotSet,
        encoded: Option<&[u8]>,
        cluster: &Cluster,
        log: &mut Log,
    ) -> Result<(), format::Error> {
        ownership::import_roles(&mut self.logged.roles, slots, encoded, cluster, log)
    }
}
