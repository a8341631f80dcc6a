//! Matches the polled primaries to shards, and decides what each slot of a cursor needs next.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::io::clock;
use change_feed::wire::{
    FeedCursor, FeedPosition, FeedRecord, ResetReason, Section, SectionHeader, SlotCursor,
    SlotProgress,
};
use consensus::slot_map::{RangeMap, Slots};
use engine::dispatch::Table;

use super::history::IdHistory;
use super::shard::{SectionChain, SourceShard};
use super::topology::{SourceNode, SourceTopology};
use super::translate;
use crate::standby::slots;
use crate::tool::{Progress, Result, ToolError};

/// Moved slots are copied once no slot has moved for this long, so that a reshard costs each of its
/// targets one full sync.
const QUIET_MS: u64 = 3000;
/// During a longer reshard, they are copied at this interval.
const BATCH_MS: u64 = 300_000;
/// How long the stream is kept for slots that are not read, such as those of a failed standby.
const UNREAD_MAX_MS: u64 = 900_000;
const DRAINED_MAX: usize = 1024;
/// The cursor of a slot that has accepted its reset, and has no snapshot yet.
const AWAITING_SNAPSHOT: SlotCursor = SlotCursor::Copying { job: 0, piece: 0 };

/// Who reads the feed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Follow,
    /// Neither copies slots nor waits for the source's replicas.
    Cutover,
}

/// What a slot needs next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Stream(FeedPosition),
    /// A reset that the standby may refuse. It comes before the full sync, which would be wasted.
    AskToReset(ResetReason),
    Download(ResetReason),
    BeginSnapshot(ResetReason),
    ContinueSnapshot {
        piece: u64,
    },
}

type Plan = RangeMap<(SlotProgress, Step)>;

pub(super) struct ForeignFeed {
    pub(super) topology: SourceTopology,
    pub(super) purpose: Purpose,
    table: &'static Table,
    /// The primaries that have answered the last poll, with or without slots.
    pub(super) primaries: Vec<SourceNode>,
    shards: Vec<SourceShard>,
    /// The histories of the shards that have given all their slots away.
    drained: VecDeque<IdHistory>,
    /// The run IDs of the primaries that were seen before they had slots, and so have lost none.
    newcomers: BTreeSet<String>,
    /// The latest cursor of each slot, and when it was read.
    known: RangeMap<(SlotProgress, u64)>,
    /// The fatal error of a transfer. It is final, so that unsupported data is not fetched again.
    pub(super) failure: Option<String>,
    changed_ms: u64,
    warnings: Progress,
}

impl ForeignFeed {
    pub(super) fn new(topology: SourceTopology, table: &'static Table) -> ForeignFeed {
        ForeignFeed {
            topology,
            purpose: Purpose::Follow,
            table,
            primaries: Vec::new(),
            shards: Vec::new(),
            drained: VecDeque::new(),
            newcomers: BTreeSet::new(),
            known: RangeMap::default(),
            failure: None,
            changed_ms: 0,
            warnings: Progress::default(),
        }
    }

    pub(super) fn poll(&mut self) -> Result<()> {
        for index in 0..self.shards.len() {
            let collected = self.shards[index].collect_transfers();
            self.note(collected);
        }

        let stable_before = Vec::from_iter(
            self.shards.iter_mut().map(|shard| std::mem::take(&mut shard.stable_slots)),
        );
        self.primaries.clear();
        let nodes = self.topology.poll()?;
        self.update_shards(&nodes);
        self.primaries.extend(nodes.into_iter().filter(|node| node.is_primary));

        let stable = self.shards.iter().map(|shard| &shard.stable_slots);
        if !stable_before.is_empty() && !stable.eq(&stable_before) {
            self.changed_ms = clock::now_ms();
        } else if clock::now_ms() - self.changed_ms > QUIET_MS
            && let Err(error) = self.check_stable()
        {
            self.warnings.waiting(error.message());
        }
        Ok(())
    }

    fn update_shards(&mut self, nodes: &[SourceNode]) {
        let mut claimed = Slots::default();
        let mut contested = Slots::default();
        let mut open = Slots::default();
        for node in nodes {
            contested.set_all(&node.slots.within(&claimed));
            claimed.set_all(&node.slots);
            open.set_all(&node.open_slots);
        }

        let mut unmatched = std::mem::take(&mut self.shards);
        for node in nodes {
            let owned = node.slots.within(&contested.complement());
            let same_process =
                unmatched.iter().position(|shard| shard.primary.run_id == node.run_id);
            if owned.is_empty() {
                match same_process {
                    Some(index) => unmatched[index].is_drained = !node.node_id.is_empty(),
                    None if node.is_primary && node.slots.is_empty() => {
                        _ = self.newcomers.insert(node.run_id.clone())
                    }
                    None => {}
                }
                continue;
            }

            let is_predecessor = |shard: &SourceShard| {
                node.history.common_end(&shard.primary.history).is_some()
                    && owned.zip(&shard.primary.slots).next().is_some()
            };
            let mut shard = match same_process.or_else(|| unmatched.iter().position(is_predecessor))
            {
                Some(index) => unmatched.remove(index),
                None => SourceShard::new(node.clone()),
            };
            shard.observe(node.clone(), self.purpose == Purpose::Follow);
            shard.raise_barriers(&open, node.offset);
            shard.stable_slots = owned.within(&open.complement());
            self.shards.push(shard);
        }

        let mut ownerless = claimed.complement();
        ownerless.set_all(&contested);
        for shard in unmatched {
            // A replica with an unrelated history has taken the slots over without their keys.
            let is_taken_over = nodes
                .iter()
                .any(|node| !node.slots.is_empty() && shard.replica_ids.contains(&node.node_id));
            if shard.primary.slots.zip(&ownerless).next().is_some() {
                self.shards.push(shard);
            } else if shard.is_drained && !is_taken_over {
                self.drained.push_front(shard.primary.history);
                self.drained.truncate(DRAINED_MAX);
            }
        }
    }

    /// The primaries with slots. Fails unless those of all slots have answered the last poll.
    pub(super) fn owners(&self) -> Result<Vec<SourceNode>> {
        require_all(self.primaries.iter().map(|node| &node.slots), "has no reachable primary for")?;
        Ok(self.primaries.iter().filter(|node| !node.slots.is_empty()).cloned().collect())
    }

    /// Fails unless all slots can be read.
    pub(super) fn check_stable(&self) -> Result<()> {
        self.owners()?;
        require_all(self.shards.iter().map(|shard| &shard.stable_slots), "is migrating")
    }

    /// Returns the sections that are available now, and starts the transfers that `cursor` needs.
    pub(super) fn read(&mut self, cursor: &FeedCursor) -> Result<Vec<Section>> {
        let now_ms = clock::now_ms();
        self.known =
            self.known.within(&self.known.select(|(_, read_ms)| now_ms - read_ms < UNREAD_MAX_MS));
        self.known.set_all(&cursor.0.filter_map(|&progress| Some((progress, now_ms))));
        self.look_ahead();

        let asked = cursor.0.select(|_| true);
        let mut sections = Vec::new();
        for index in 0..self.shards.len() {
            if self.failure.is_none() && !self.shards[index].stable_slots.is_empty() {
                let plan = self.plan(&self.shards[index]);
                let read = self.manage_transfers(index, &plan, &asked).and_then(|()| {
                    self.read_shard(&self.shards[index], &plan.within(&asked), &mut sections)
                });
                self.note(read);
            }
        }
        self.failure.clone().map_or(Ok(sections), |message| Err(ToolError::Fatal(message)))
    }

    /// Records an error without holding up the other shards.
    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        match &result {
            Ok(_) => {}
            Err(ToolError::Transient(reason)) => self.warnings.waiting(reason),
            Err(ToolError::Fatal(message)) => self.failure = Some(message.clone()),
        }
        result.ok()
    }

    fn look_ahead(&mut self) {
        for index in 0..self.shards.len() {
            let imported = self.shards[index].look_ahead(self.topology.sharded_databases());
            let Some(imported) = self.note(imported).filter(|slots| !slots.is_empty()) else {
                continue;
            };

            // The shard that these keys have left has logged them as deleted.
            self.changed_ms = clock::now_ms();
            for (_, shard) in
                self.shards.iter_mut().enumerate().filter(|(other, _)| *other != index)
            {
                shard.raise_barriers(&imported, shard.primary.offset);
            }
        }
    }

    /// The next step of each slot that is stable in `shard`. Slots that must wait have none.
    fn plan(&self, shard: &SourceShard) -> Plan {
        let history = &shard.primary.history;
        let known =
            self.known.within(&shard.stable_slots).filter_map(|&(progress, _)| Some(progress));
        let is_intact = self.newcomers.contains(&shard.primary.run_id)
            || known
                .iter()
                .any(|(_, slot)| matches!(slot.cursor, SlotCursor::At(at) if history.contains(at)));

        let mut plan = known.zip_map(&shard.barriers, |&progress, &barrier| {
            let step = match progress.cursor {
                SlotCursor::Start => Step::AskToReset(ResetReason::Start),
                SlotCursor::Copying { job, piece } => match shard.snapshot() {
                    Some(snapshot) if snapshot.job == job => Step::ContinueSnapshot { piece },
                    _ => Step::Download(ResetReason::Start),
                },
                SlotCursor::At(at) if !history.contains(at) => {
                    // An owner that has restarted since the move may have lost the keys.
                    let has_keys = is_intact || shard.primary.started_ms < progress.resolved_ms;
                    self.step_for_other_history(at, has_keys)?
                }
                SlotCursor::At(at) if at.offset < barrier => Step::Download(ResetReason::Moved),
                SlotCursor::At(at) if shard.can_continue(at.offset) => Step::Stream(at),
                SlotCursor::At(_) => Step::Download(ResetReason::Behind),
            };
            Some((progress, step))
        });

        if let Some(snapshot) = shard.snapshot() {
            let undisturbed = shard.barriers.select(|&barrier| barrier <= snapshot.position.offset);
            let requested = shard.requested.within(&undisturbed);
            plan.set_all(&plan.zip_map(&requested, |&(progress, step), &cursor| match step {
                Step::Download(reason) if cursor == progress.cursor => {
                    Some((progress, Step::BeginSnapshot(reason)))
                }
                _ => None,
            }));
        }
        plan
    }

    /// Decides about a position that the slot's owner does not know. The slot has moved only if
    /// its former shard has survived with everything up to that position.
    fn step_for_other_history(&self, position: FeedPosition, has_keys: bool) -> Option<Step> {
        let shards = self.shards.iter().filter(|shard| !shard.stable_slots.is_empty());
        let nodes = shards.map(|shard| &shard.primary).chain(&self.primaries);
        let mut histories = nodes.map(|node| &node.history).chain(&self.drained);
        if has_keys && histories.any(|history| history.contains(position)) {
            return Some(Step::Download(ResetReason::Moved));
        }

        // The proof may be with a shard that has not answered.
        self.owners().ok().map(|_| Step::AskToReset(ResetReason::Diverged))
    }

    fn manage_transfers(&mut self, index: usize, plan: &Plan, asked: &Slots) -> Result<()> {
        let shard = &mut self.shards[index];
        let mut needed = BTreeSet::new();
        let mut uses_snapshot = false;
        for (_, (_, step)) in plan.iter() {
            match step {
                Step::Stream(position) => _ = needed.insert(position.offset),
                Step::BeginSnapshot(_) | Step::ContinueSnapshot { .. } => uses_snapshot = true,
                Step::AskToReset(_) | Step::Download(_) => {}
            }
        }
        if uses_snapshot {
            needed.extend(shard.snapshot().map(|snapshot| snapshot.position.offset));
        }
        shard.keep_snapshot(uses_snapshot);
        shard.keep_stream(needed.first().copied(), &self.topology.options)?;

        let waiting = plan.select(|(_, step)| matches!(step, Step::Download(_)));
        if waiting.is_empty() || uses_snapshot || !shard.can_start_full_sync() {
            shard.waiting_since_ms = None;
            return Ok(());
        }

        let now_ms = clock::now_ms();
        let is_cluster = self.topology.sharded_databases().is_some();
        let waited_ms = now_ms - *shard.waiting_since_ms.get_or_insert(now_ms);
        let has_moved =
            plan.iter().any(|(_, (_, step))| *step == Step::Download(ResetReason::Moved));
        let is_batching = has_moved && now_ms - self.changed_ms < QUIET_MS && waited_ms < BATCH_MS;
        if self.purpose == Purpose::Cutover || is_batching || waiting.within(asked).is_empty() {
            return Ok(());
        }

        let cursors = plan.filter_map(|(progress, step)| match step {
            Step::Download(_) => Some(progress.cursor),
            // The shards of a standby do not all accept their resets at the same moment.
            Step::AskToReset(_) => Some(AWAITING_SNAPSHOT),
            _ => None,
        });
        shard.start_full_sync(cursors, is_cluster, &self.topology.options)
    }

    fn read_shard(
        &self,
        shard: &SourceShard,
        plan: &Plan,
        sections: &mut Vec<Section>,
    ) -> Result<()> {
        let mut groups: BTreeMap<(SlotCursor, Step), (Slots, u64)> = BTreeMap::new();
        for (span, &(progress, step)) in plan.iter() {
            let (slots, resolved_ms) = groups.entry((progress.cursor, step)).or_default();
            slots.push(span, ());
            *resolved_ms = progress.resolved_ms.max(*resolved_ms);
        }

        let sharded_databases = self.topology.sharded_databases();
        for ((from, step), (slots, resolved_ms)) in groups {
            let mut out = SectionChain {
                header: SectionHeader {
                    slots,
                    sharded_databases,
                    from,
                    to: from,
                    resolved_ms,
                    is_at_end: false,
                },
                find_keys: &|args| translate::key_indexes(self.table, args),
                sections,
            };
            match step {
                Step::Stream(position) => shard.read_stream(position, &mut out)?,
                Step::AskToReset(reason) => {
                    out.push(AWAITING_SNAPSHOT, vec![FeedRecord::Reset { reason }])
                }
                // A running follower may have these changes although the backlog does not.
                Step::Download(ResetReason::Behind) if self.purpose == Purpose::Cutover => {
                    out.push(from, Vec::new())
                }
                Step::Download(_) => {}
                Step::BeginSnapshot(reason) => shard.begin_snapshot(reason, &mut out),
                Step::ContinueSnapshot { piece } => shard.read_snapshot(piece, &mut out)?,
            }
        }
        Ok(())
    }
}

fn require_all<'a>(parts: impl Iterator<Item = &'a Slots>, problem: &str) -> Result<()> {
    let mut missing = Slots::all();
    for part in parts {
        slots::remove(&mut missing, part);
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(ToolError::Transient(format!("The source {problem} {}", slots::describe(&missing))))
}
