//! Changes the lineage on a primary, and logs each change.
//!
//! The feed takes a new ID whenever the replication ID changes, that is, on every promotion and
//! every start. A primary that merely wins another term keeps its ID, as its log has not forked.

use std::collections::VecDeque;
use std::mem::take;

use base::slots::{SlotKeys, SlotSet};
use cluster::{PossibleLoss, SlotRecords, to_set, to_slots};
use consensus::lineage::{
    CopyRole, LineageEntry, LineageTransfer, MoveNotice, RecordChange, ShardLineage,
};
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use engine::core::Core;
use storage::keyspace::Keyspace;

use super::{LineageLogEntry, LoggedLineage, current, find_shard, shard_number, sharded_cluster};
use crate::{FEED, FeedEntry, entries};

/// An imported slot waits between one and two of these periods for its source's notice.
const NOTICE_WAIT_MS: u64 = 3000;
/// How many notices can wait for the end of a pause or of a busy script.
const QUEUED_NOTICES_MAX: usize = 1024;

/// What a primary has received but not logged yet.
#[derive(Default)]
pub struct LineageWriter {
    /// The lineages of accepted atomic imports.
    offers: Vec<(Slots, LineageTransfer)>,
    notices: VecDeque<MoveNotice>,
    /// When to look for overdue notices next, and the slots that were waiting at the last check.
    notice_check: Option<(u64, Slots)>,
    /// The keyspace's count of changes when a command changed the role, until the log follows.
    dirty_at_role_change: Option<u64>,
}

impl LineageWriter {
    /// Drops what this node has received in its former role.
    pub fn on_role_change(&mut self, dirty: u64) {
        let dirty_at_role_change = self.dirty_at_role_change.or(Some(dirty));
        *self = LineageWriter { dirty_at_role_change, ..LineageWriter::default() };
    }

    /// Keeps the lineage from a transfer offer until the accept of `slots` is logged.
    pub fn on_accept(&mut self, slots: &SlotSet, lineage: LineageTransfer) {
        self.offers.push((to_slots(slots), lineage));
    }

    /// Whether the transaction that changed the role has gone on to write.
    pub fn take_writes_since_role_change(&mut self, dirty: u64) -> bool {
        self.dirty_at_role_change.take().is_some_and(|before| dirty > before)
    }

    fn is_notice_check_due(&self, now_ms: u64) -> bool {
        self.notice_check.as_ref().is_some_and(|(due_ms, _)| *due_ms <= now_ms)
    }
}

/// Queues a notice from the source of a key-by-key migration.
pub fn on_notice(core: &mut Core, notice: MoveNotice) {
    if current(core).is_none() {
        return;
    }

    let notices = &mut core.plugins[FEED].lineage_writer.notices;
    if notices.len() < QUEUED_NOTICES_MAX {
        notices.push_back(notice);
    }
}

/// Whether [`poll`] has work.
pub fn is_due(core: &Core) -> bool {
    let writer = &core.plugins[FEED].lineage_writer;
    core.plugins[FEED].logged.lineage.is_on() != (core.config.change_feed_size > 0)
        || needs_new_id(core)
        || !writer.notices.is_empty()
        || writer.is_notice_check_due(core.now().ms())
}

/// Whether this node is a primary that may add a unit to its log.
pub fn may_write(core: &Core) -> bool {
    let has_own_log = !core.is_replica() && !core.log.is_mirroring() && !core.is_loading();
    let leads = core.cluster.as_ref().is_none_or(|cluster| cluster.role().leads());
    has_own_log && leads && core.has_consistent_data()
}

pub(super) fn needs_new_id(core: &Core) -> bool {
    let logged = &core.plugins[FEED].logged.lineage;
    logged.state.as_ref().is_some_and(|lineage| {
        logged.is_stale
            || logged.writer != core.replication.history().id.as_str()
            || lineage.shard() != own_shard(core)
    })
}

fn own_shard(core: &Core) -> u64 {
    sharded_cluster(core).map_or(0, |cluster| shard_number(cluster.me().shard))
}

/// Logs the new ID of a node that has become a primary or has loaded data. Call this before any
/// command runs. In quorum mode, [`follow_records`] does it along with the term's no-op entry.
pub fn take_over(core: &mut Core) {
    if needs_new_id(core) && may_write(core) {
        log_unit(core, take_new_id);
    }
}

/// Starts or ends the feed as `change-feed-size` says, and logs the received notices. The caller
/// must have checked [`may_write`], and opened the backlog if the feed is wanted.
pub fn poll(core: &mut Core) {
    log_unit(core, |core| {
        take_new_id(core);
        if core.plugins[FEED].logged.lineage.is_on() != (core.config.change_feed_size > 0) {
            restart(core);
        }

        for notice in take(&mut core.plugins[FEED].lineage_writer.notices) {
            change(core, |lineage| lineage.on_notice(&notice));
        }
        if core.plugins[FEED].lineage_writer.is_notice_check_due(core.now().ms()) {
            give_up_overdue_notices(core);
        }
    });
}

fn log_unit(core: &mut Core, work: fn(&mut Core)) {
    // The lineage must never be ahead of the slot records in the log.
    core.log_shard_entries();
    core.log_entries(work);
}

/// Continues the history under a new ID if the data still follows from it, or else restarts it.
fn take_new_id(core: &mut Core) {
    if !needs_new_id(core) {
        return;
    }
    if !continues_history(core) {
        log::warn!("The data does not continue the change feed, so its cursors have diverged.");
        return restart(core);
    }

    let id = core.rng.next_u64();
    let offset = core.log.end();
    let is_proven = core.cluster.as_deref().is_some_and(|cluster| {
        cluster.role().has_members() && PossibleLoss::all(cluster).next().is_none()
    });
    change(core, |lineage| Some(lineage.fork(id, offset, !is_proven)));
    schedule_notice_check(core);
}

fn continues_history(core: &Core) -> bool {
    let logged = &core.plugins[FEED].logged.lineage;
    let Some((previous, _)) = &core.replication.history().previous else { return false };

    // A Redis primary relays our entries, but logs no fork when it takes over. Its replication ID
    // gives it away. A member of a quorum follows no such primary, and may well have learned an ID
    // under which it has received nothing.
    let has_all_forks = logged.writer == previous.as_str() || core.is_quorum_mode();
    let is_own = logged.get().is_some_and(|lineage| lineage.shard() == own_shard(core));
    is_own && has_all_forks && core.log.has_backlog()
}

/// Ends the history, and begins an unrelated one if the feed is wanted.
fn restart(core: &mut Core) {
    let mut state = None;
    if core.config.change_feed_size > 0 && core.log.has_backlog() {
        let roles = match sharded_cluster(core) {
            Some(cluster) => roles_of(&cluster.slot_states().records(), cluster.me().shard),
            None => RangeMap::of(SlotSpan::ALL, CopyRole::Whole),
        };
        let lineage = state.insert(ShardLineage::new(own_shard(core), core.rng.next_u64()));
        lineage.follow_records(&RecordChange {
            roles: &roles,
            offset: core.log.end(),
            offered: None,
            with_keys: &Slots::clone,
        });
    }

    core.plugins[FEED].logged.lineage = LoggedLineage::default();
    core.plugins[FEED].logged.lineage.state.clone_from(&state);
    core.plugins.update_rules();
    propagate(core, LineageEntry::Replace(state));
}

/// Adds to the running unit what follows from the cluster's entries in it. `logged` has the slot
/// records of those entries, in order.
pub fn follow_records(core: &mut Core, logged: &[SlotRecords]) {
    take_new_id(core);
    let Some(me) = sharded_cluster(core).map(|cluster| cluster.me().shard) else { return };
    if logged.is_empty() || !core.plugins[FEED].logged.lineage.is_on() {
        return;
    }

    let offers = take(&mut core.plugins[FEED].lineage_writer.offers);
    for records in logged {
        let roles = roles_of(records, me);
        forget_lost_targets(core, &roles);
        for (slots, offered) in &offers {
            follow_roles(core, &roles.within(slots), Some(offered));
        }
        follow_roles(core, &roles, None);
    }
    schedule_notice_check(core);
}

fn roles_of(records: &SlotRecords, me: cluster::ShardId) -> RangeMap<CopyRole> {
    records.filter_map(|record| Some(CopyRole::of(record, me, shard_number)))
}

fn follow_roles(core: &mut Core, roles: &RangeMap<CopyRole>, offered: Option<&LineageTransfer>) {
    let Some(lineage) = &mut core.plugins[FEED].logged.lineage.state else { return };
    let (entry, notices) = lineage.follow_records(&RecordChange {
        roles,
        // A replica can acknowledge the clock mark alone, which must not make an accept visible.
        offset: core.log.start_of_unit(),
        offered,
        with_keys: &|slots| with_keys(&core.keyspace, slots),
    });

    if let Some(entry) = entry {
        propagate(core, entry);
    }
    for (to, notice) in notices {
        if let Some(shard) = find_shard(core, to)
            && let Some(cluster) = &mut core.cluster
        {
            cluster.messenger().send_move_notice(shard, notice);
        }
    }
}

/// A slot closes by itself when its target is forgotten. The keys that had moved there are lost,
/// which a reader must not mistake for an aborted migration.
fn forget_lost_targets(core: &mut Core, roles: &RangeMap<CopyRole>) {
    let Some(lineage) = current(core) else { return };
    for (to, slots) in lineage.draining(&roles.select(|&role| role == CopyRole::Whole)) {
        if find_shard(core, to).is_none() {
            change(core, |lineage| lineage.forget(&slots));
        }
    }
}

/// Call this before a command flushes `slots`, or all slots for `None`. No reader sees that a
/// hidden copy loses keys, so the copy cannot continue its lineage afterwards.
pub fn before_flush(core: &mut Core, slots: Option<&SlotSet>) {
    let Some(lineage) = current(core) else { return };
    let hidden = lineage.hidden().within(&slots.map_or_else(Slots::all, to_slots));
    let emptied = with_keys(&core.keyspace, &hidden);
    change(core, |lineage| lineage.forget(&emptied));
}

/// Call this before a command adds keys without regard to the owners of their slots.
pub fn forget_hidden(core: &mut Core) {
    if current(core).is_some() {
        change(core, |lineage| lineage.forget(&lineage.hidden()));
    }
}

/// Call this in the unit that completes a new copy of served `slots`. Their readers start over.
pub fn interrupt(core: &mut Core, slots: &Slots) {
    let offset = core.log.end();
    if current(core).is_some() {
        change(core, |lineage| lineage.interrupt(slots, offset));
    }
}

fn with_keys(keyspace: &Keyspace, slots: &Slots) -> Slots {
    to_slots(&to_set(slots).iter().filter(|&slot| keyspace.keys_in_slot(slot) > 0).collect())
}

fn schedule_notice_check(core: &mut Core) {
    let now_ms = core.now().ms();
    let check = &mut core.plugins[FEED].lineage_writer.notice_check;
    check.get_or_insert((now_ms + NOTICE_WAIT_MS, Slots::default()));
}

fn give_up_overdue_notices(core: &mut Core) {
    let (_, overdue) = core.plugins[FEED].lineage_writer.notice_check.take().unwrap_or_default();
    change(core, |lineage| lineage.stop_waiting(&overdue));

    let waiting = current(core).map(ShardLineage::awaiting_notice).unwrap_or_default();
    if !waiting.is_empty() {
        let due_ms = core.now().ms() + NOTICE_WAIT_MS;
        core.plugins[FEED].lineage_writer.notice_check = Some((due_ms, waiting));
    }
}

/// Makes a transition, and adds its entry to the running unit.
fn change(core: &mut Core, transition: impl FnOnce(&mut ShardLineage) -> Option<LineageEntry>) {
    if let Some(entry) = core.plugins[FEED].logged.lineage.state.as_mut().and_then(transition) {
        propagate(core, entry);
    }
}

fn propagate(core: &mut Core, change: LineageEntry) {
    let writer = core.replication.history().id.to_string();
    core.plugins[FEED].logged.lineage.writer.clone_from(&writer);

    entries::push(core, &FeedEntry::Lineage(LineageLogEntry { change, writer, quiet: 0..0 }));
    // Readers wait until the replicas have the entry.
    core.replication.request_acks();
}
