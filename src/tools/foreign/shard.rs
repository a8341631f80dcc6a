//! One shard of the source, through all its failovers: its stream, its snapshot, and the sections
//! that they yield.

use std::collections::{BTreeMap, BTreeSet};

use base::io::clock;
use change_feed::wire::{
    FeedPosition, FeedRecord, KeyFinder, ResetReason, SECTION_BYTES, Section, SectionHeader,
    SlotCursor,
};
use consensus::slot_map::{RangeMap, SlotSpan, Slots};

use super::checkpoints::Checkpoints;
use super::history::selected_db;
use super::psync::{ReplicaLink, Transfer};
use super::snapshot::SpooledSnapshot;
use super::stream::SpooledStream;
use super::topology::SourceNode;
use super::translate;
use crate::options::CliOptions;
use crate::standby::slots;
use crate::tool::{Result, log};

/// How much one read returns for each group of slots.
const SECTIONS_PER_READ: u64 = 4;
const LOOKAHEAD_BYTES_PER_READ: u64 = 4 * 1024 * 1024;
/// The pause between full syncs, which doubles while they follow each other closely.
const BACKOFF_MS_MIN: u64 = 1000;
const BACKOFF_MS_MAX: u64 = 300_000;
/// An applied snapshot is kept this long, because a failover of the standby can lose its end.
const SNAPSHOT_KEPT_MS: u64 = 60_000;

enum FullSync {
    Idle,
    Downloading(Transfer<(SpooledSnapshot, Option<SpooledStream>)>),
    Ready { snapshot: SpooledSnapshot, used_ms: u64 },
}

pub(super) struct SourceShard {
    /// The last answer of the primary.
    pub(super) primary: SourceNode,
    /// The slots that, in the last poll, this shard alone claimed and no node had open.
    pub(super) stable_slots: Slots,
    /// The IDs of all nodes that were seen as its replicas.
    pub(super) replica_ids: BTreeSet<String>,
    /// Whether the process of `primary` has since answered that it has no slots.
    pub(super) is_drained: bool,
    /// For each slot, the last offset at which it may have had keys in another shard. The stream
    /// continues only positions at or after it.
    pub(super) barriers: RangeMap<u64>,
    /// The cursors that the slots had when the snapshot was requested for them.
    pub(super) requested: RangeMap<SlotCursor>,
    /// Since when slots have been waiting for a full sync.
    pub(super) waiting_since_ms: Option<u64>,
    checkpoints: Checkpoints,
    stream: Option<SpooledStream>,
    full_sync: FullSync,
    next_full_sync_ms: u64,
    backoff_ms: u64,
}

impl SourceShard {
    pub(super) fn new(primary: SourceNode) -> SourceShard {
        SourceShard {
            primary,
            stable_slots: Slots::default(),
            replica_ids: BTreeSet::new(),
            is_drained: false,
            barriers: RangeMap::of(SlotSpan::ALL, 0),
            requested: RangeMap::default(),
            waiting_since_ms: None,
            checkpoints: Checkpoints::default(),
            stream: None,
            full_sync: FullSync::Idle,
            next_full_sync_ms: 0,
            backoff_ms: BACKOFF_MS_MIN,
        }
    }

    /// Takes the results of the threads. A poll must follow before they are used, because only
    /// that shows whether slots have moved during a download.
    pub(super) fn collect_transfers(&mut self) -> Result<()> {
        if let FullSync::Downloading(transfer) = &mut self.full_sync
            && let Some(result) = transfer.take_result()
        {
            self.full_sync = FullSync::Idle;
            self.next_full_sync_ms = clock::now_ms() + self.backoff_ms;
            self.backoff_ms = BACKOFF_MS_MAX.min(self.backoff_ms * 2);

            let (snapshot, stream) = result?;
            let (host, port) = &self.primary.address;
            log(&format!("Received {} keys from {host}:{port}.", snapshot.keys));
            self.stream = self.stream.take().or(stream);
            self.full_sync = FullSync::Ready { snapshot, used_ms: clock::now_ms() };
        }
        self.stream.as_mut().map_or(Ok(()), SpooledStream::check_connection)
    }

    /// Records the answer of the shard's primary, which may be a new one.
    pub(super) fn observe(&mut self, mut primary: SourceNode, waits_for_replicas: bool) {
        let previous = &self.primary.history;
        primary.history.inherit(previous);
        if primary.history.current_id() != previous.current_id() {
            let end = primary.history.common_end(previous).unwrap_or(0);
            self.checkpoints.discard_after(end);
            self.barriers = self.barriers.filter_map(|&offset| Some(offset.min(end)));
        }

        self.stream.take_if(|stream| !stream.align_with(&primary));
        if self.snapshot().is_some_and(|snapshot| !primary.history.contains(snapshot.position)) {
            self.full_sync = FullSync::Idle;
        }

        self.checkpoints.add(&primary, waits_for_replicas);
        self.raise_barriers(&primary.slots.complement(), primary.offset);
        self.replica_ids.extend(primary.replica_ids.iter().cloned());
        self.is_drained = false;
        self.primary = primary;
    }

    pub(super) fn raise_barriers(&mut self, slots: &Slots, offset: u64) {
        raise(&mut self.barriers, &slots.filter_map(|()| Some(offset)));
    }

    /// Searches the new part of a cluster's stream for migrations that began and ended between two
    /// polls, or while no follower ran. Returns the slots into which MIGRATE has brought keys.
    pub(super) fn look_ahead(&mut self, sharded_databases: Option<usize>) -> Result<Slots> {
        let Some(stream) = &mut self.stream else { return Ok(Slots::default()) };
        if sharded_databases.is_none() {
            stream.lookahead = stream.reader(stream.kept().end, 0);
            return Ok(Slots::default());
        }

        let mut imports = BTreeMap::new();
        let stop = stream.lookahead.offset().saturating_add(LOOKAHEAD_BYTES_PER_READ);
        while stream.lookahead.offset() < stop
            && let Some(unit) = stream.lookahead.next(u64::MAX, &|_| Vec::new())?
        {
            for command in &unit.commands {
                if let Some(slot) = translate::imported_slot(command) {
                    imports.insert(slot, unit.end);
                } else if sharded_databases > Some(1) && translate::is_atomic_import(command) {
                    // Valkey 9.1 passes the SELECTs of an import on without noting them, so its own
                    // writes can appear in the wrong database until the next snapshot.
                    raise(&mut self.barriers, &RangeMap::of(SlotSpan::ALL, unit.end));
                } else if let Some(slots) = translate::disturbed_slots(command) {
                    raise(&mut self.barriers, &slots.filter_map(|()| Some(unit.end)));
                }
            }
        }

        let imports: RangeMap<u64> = imports
            .into_iter()
            .filter_map(|(slot, end)| Some((SlotSpan::new(slot, slot)?, end)))
            .collect();
        raise(&mut self.barriers, &imports);
        Ok(imports.select(|_| true))
    }

    /// The offset up to which sections may go.
    fn visible_offset(&self) -> u64 {
        let searched = self.stream.as_ref().map_or(u64::MAX, |stream| stream.lookahead.offset());
        self.checkpoints.confirmed_up_to(searched)
    }

    pub(super) fn can_continue(&self, offset: u64) -> bool {
        self.has_spooled(offset) || self.primary.retains(offset)
    }

    fn has_spooled(&self, offset: u64) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.kept().start <= offset)
    }

    /// Receives and keeps the stream from `needed` on. `None` means that no slot needs it.
    pub(super) fn keep_stream(&mut self, needed: Option<u64>, options: &CliOptions) -> Result<()> {
        if let Some(offset) = needed
            && !self.has_spooled(offset)
            && self.primary.retains(offset)
        {
            self.stream = Some(SpooledStream::new(self.primary.history.current_id(), offset)?);
        }

        let Some(stream) = &mut self.stream else { return Ok(()) };
        if !matches!(self.full_sync, FullSync::Downloading(_)) {
            stream.release(needed.unwrap_or(u64::MAX));
        }
        stream.connect(&self.primary, options)
    }

    pub(super) fn snapshot(&self) -> Option<&SpooledSnapshot> {
        match &self.full_sync {
            FullSync::Ready { snapshot, .. } => Some(snapshot),
            FullSync::Idle | FullSync::Downloading(_) => None,
        }
    }

    /// Drops the snapshot once it has been unused for a while.
    pub(super) fn keep_snapshot(&mut self, is_used: bool) {
        if let FullSync::Ready { used_ms, .. } = &mut self.full_sync {
            if is_used {
                *used_ms = clock::now_ms();
            } else if clock::now_ms() - *used_ms > SNAPSHOT_KEPT_MS {
                self.full_sync = FullSync::Idle;
                self.backoff_ms = BACKOFF_MS_MIN;
            }
        }
    }

    pub(super) fn can_start_full_sync(&self) -> bool {
        !matches!(self.full_sync, FullSync::Downloading(_))
            && clock::now_ms() >= self.next_full_sync_ms
    }

    /// Begins to download the slots of `cursors`. The other slots keep following the stream.
    pub(super) fn start_full_sync(
        &mut self,
        cursors: RangeMap<SlotCursor>,
        is_cluster: bool,
        options: &CliOptions,
    ) -> Result<()> {
        let address = self.primary.address.clone();
        let count = slots::count(&cursors);
        log(&format!("Starting a full sync with {}:{} for {count} slots.", address.0, address.1));

        let slots = if is_cluster { Some(cursors.select(|_| true)) } else { None };
        let has_stream = self.stream.is_some();
        let options = options.clone();
        self.requested = cursors;
        // The previous snapshot does not match `requested`, even if no thread can be started.
        self.full_sync = FullSync::Idle;
        self.full_sync = FullSync::Downloading(Transfer::start(move |is_cancelled| {
            let open = || ReplicaLink::open(&options, address.clone(), is_cancelled.clone());
            let mut link = open()?;
            // Connect in advance, because a busy backlog has the snapshot's offset only briefly.
            let stream_link = if has_stream { None } else { Some(open()?) };
            let (id, position) = link.request_snapshot()?;

            let mut stream = None;
            if let Some(mut stream_link) = stream_link {
                stream_link.request_stream(&id, position.offset)?;
                stream
                    .insert(SpooledStream::new(position.id, position.offset)?)
                    .attach(stream_link)?;
            }
            Ok((SpooledSnapshot::download(&mut link, position, slots.as_ref())?, stream))
        })?);
        Ok(())
    }

    /// Adds the reset, once the snapshot's position is confirmed.
    pub(super) fn begin_snapshot(&self, reason: ResetReason, out: &mut SectionChain<'_>) {
        if let Some(snapshot) = self.snapshot()
            && snapshot.position.offset <= self.visible_offset()
        {
            out.push(
                SlotCursor::Copying { job: snapshot.job, piece: 0 },
                vec![FeedRecord::Reset { reason }],
            );
        }
    }

    /// Adds the pieces of the snapshot from number `first` on, and finally its end.
    pub(super) fn read_snapshot(&self, first: u64, out: &mut SectionChain<'_>) -> Result<()> {
        let Some(snapshot) = self.snapshot() else { return Ok(()) };
        for piece in first..first.saturating_add(SECTIONS_PER_READ) {
            if piece >= snapshot.piece_count() {
                let position = snapshot.position;
                let time_ms = self.checkpoints.resolved_ms(position.offset);
                self.push_at(position, vec![FeedRecord::Copied { position, time_ms }], out);
                break;
            }

            let mut commands = snapshot.piece(piece, out.find_keys)?;
            if out.header.sharded_databases.is_some() {
                commands.retain(|command| translate::is_within(command, &out.header.slots));
            }
            out.push(
                SlotCursor::Copying { job: snapshot.job, piece: piece + 1 },
                vec![FeedRecord::Copy { commands }],
            );
        }
        Ok(())
    }

    /// Adds the changes after `from`, or else an empty section with the resolved time.
    pub(super) fn read_stream(&self, from: FeedPosition, out: &mut SectionChain<'_>) -> Result<()> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let visible = self.visible_offset();
        let stop = from.offset.saturating_add(SECTIONS_PER_READ * SECTION_BYTES as u64);
        let is_flush = |record: &FeedRecord| matches!(record, FeedRecord::Flush { .. });

        let mut reader = stream.reader(from.offset, selected_db(from));
        let mut position = from;
        let mut records = Vec::new();
        // The offset beyond which a unit no longer fits into the section of `records`.
        let mut section_end = 0;
        while position.offset < stop
            && let Some(mut unit) = reader.next(visible, out.find_keys)?
        {
            translate::check_supported(&unit)?;
            if out.header.sharded_databases.is_some() {
                unit.commands.retain(|command| translate::is_within(command, &out.header.slots));
            }
            unit.time_ms = self.primary.polled_ms;
            let end = self.primary.history.position(unit.end, reader.db());
            let added = unit.into_records(end);

            let has_flush = added.iter().any(is_flush);
            if !records.is_empty() && (has_flush || end.offset > section_end) {
                self.push_at(position, std::mem::take(&mut records), out);
            }
            if records.is_empty() {
                section_end = if has_flush { 0 } else { position.offset + SECTION_BYTES as u64 };
            }
            records.extend(added);
            position = end;
        }

        self.push_at(position, records, out);
        Ok(())
    }

    fn push_at(
        &self,
        position: FeedPosition,
        records: Vec<FeedRecord>,
        out: &mut SectionChain<'_>,
    ) {
        let header = &mut out.header;
        header.resolved_ms = header.resolved_ms.max(self.checkpoints.resolved_ms(position.offset));
        header.is_at_end = position.offset >= self.primary.offset;
        out.push(SlotCursor::At(position), records);
    }
}

fn raise(barriers: &mut RangeMap<u64>, offsets: &RangeMap<u64>) {
    barriers.set_all(&barriers.zip_map(offsets, |&old, &new| Some(old.max(new))));
}

/// Collects consecutive sections for one group of slots.
pub(super) struct SectionChain<'a> {
    /// The header of the next section, except for its `to`.
    pub(super) header: SectionHeader,
    pub(super) find_keys: KeyFinder<'a>,
    pub(super) sections: &'a mut Vec<Section>,
}

impl SectionChain<'_> {
    pub(super) fn push(&mut self, to: SlotCursor, records: Vec<FeedRecord>) {
        if !matches!(to, SlotCursor::At(_)) {
            self.header.resolved_ms = 0;
        }
        self.sections
            .push(Section { header: SectionHeader { to, ..self.header.clone() }, records });
        self.header.from = to;
    }
}
