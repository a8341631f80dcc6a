//! Answers a fetch: asks the lineage how each group of slots continues, and then reads the log and
//! the snapshots, within one slice of work.

use std::collections::BTreeMap;

use base::resp::Error;
use consensus::lineage::ReadDecision;
use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;
use engine::dispatch::{Context, Table};
use storage::keyspace::audit::AuditScope;

use super::fetch::{FetchAnswer, FetchRequest, SlotTask, SlotVerdict, TASKS_MAX};
use super::output::{self, RecordEncoder};
use super::{assign, groups, slots_of};
use crate::reader::{self, CopyRead, LogRead, LogReadError, ReadBudget};
use crate::wire::{FeedPosition, ResetReason, Section, SlotCursor};
use crate::{FEED, lineage};

const FEED_IS_OFF: &str = "The change feed is off. To enable it, set change-feed-size on all \
    nodes to the amount of log that each should retain, such as 1gb";

/// The most stretches of the log that one fetch reads.
const LOG_READS_MAX: usize = TASKS_MAX;

/// Answers a fetch for the user of `ctx`. The answer is empty while this node cannot vouch for its
/// log, for example during an election.
pub(super) fn answer(ctx: &mut Context<'_>, request: &FetchRequest) -> Result<FetchAnswer, Error> {
    check_can_answer(ctx.core)?;
    output::check_permissions(ctx, request)?;
    let Some(visible) = reader::visible_offset(ctx.core) else { return Ok(FetchAnswer::default()) };

    // A snapshot reads undeclared keys. The feed does its own ACL checks and waits for commits.
    let _scope = AuditScope::unlimited();
    let mut work = FetchWork {
        served: served_slots(ctx.core),
        core: ctx.core,
        table: ctx.table,
        request,
        visible,
        budget: ReadBudget::new(request.count),
        log_reads: BTreeMap::new(),
        copies: Vec::new(),
        resets: BTreeMap::new(),
        sections: Vec::new(),
        answer: FetchAnswer::default(),
    };
    for (task, slots) in groups(&request.tasks).into_iter().take(TASKS_MAX) {
        work.plan(task, &slots);
    }
    work.run();
    work.note_reader(ctx.client.origin());

    let FetchWork { sections, mut answer, .. } = work;

    let encoder = RecordEncoder::new(ctx, &request.output);
    answer.sections = sections.into_iter().map(|section| encoder.encode(section)).collect();
    Ok(answer)
}

fn check_can_answer(core: &Core) -> Result<(), Error> {
    if core.config.change_feed_size == 0 {
        Err(Error::err(FEED_IS_OFF))
    } else if core.cluster.is_some() {
        Ok(())
    } else if core.is_replica() {
        // Clients that use Sentinel look for the new primary after this error code.
        Err(Error::Custom("READONLY This is a replica. Read the change feed on its primary".into()))
    } else if core.is_loading() {
        Err(Error::Loading)
    } else {
        Ok(())
    }
}

fn served_slots(core: &Core) -> Slots {
    match &core.cluster {
        Some(cluster) => cluster::to_slots(cluster.slots().stable()),
        None => Slots::all(),
    }
}

struct FetchWork<'a> {
    core: &'a mut Core,
    table: &'static Table,
    request: &'a FetchRequest,
    served: Slots,
    visible: u64,
    budget: ReadBudget,
    /// The slots at each position, in the order of the offsets. Each has the offset at which its
    /// span ends, unless that is still open.
    log_reads: BTreeMap<(u64, FeedPosition), RangeMap<Option<u64>>>,
    /// The slots that are being copied, with their job and next piece.
    copies: Vec<(Slots, u64, u64)>,
    /// The slots that need a snapshot.
    resets: BTreeMap<(SlotCursor, ResetReason), Slots>,
    sections: Vec<Section>,
    answer: FetchAnswer,
}

impl FetchWork<'_> {
    fn plan(&mut self, task: SlotTask, slots: &Slots) {
        match task {
            SlotTask::StartNow => {
                if let Some(position) = lineage::position_at(self.core, self.visible) {
                    self.jump(self.readable(slots), SlotCursor::Start, position);
                }
            }
            SlotTask::Continue(SlotCursor::Start) => {
                self.plan_reset(slots, SlotCursor::Start, ResetReason::Start);
            }
            SlotTask::Continue(SlotCursor::Copying { job, piece }) => {
                let slots = self.readable(slots);
                if !slots.is_empty() {
                    self.copies.push((slots, job, piece));
                }
            }
            SlotTask::Continue(SlotCursor::At(from)) | SlotTask::Reset { from } => {
                let slots = slots.within(&self.served);
                let decisions = reader::decide(self.core, &slots, from, self.visible);
                for (decision, slots) in groups(&decisions) {
                    // A reset is decided again, because this shard may have lost data since it
                    // referred the reader, and `behind` would let a standby discard its copy.
                    match (task, decision) {
                        (SlotTask::Reset { .. }, ReadDecision::Elsewhere { .. }) => {
                            self.report_gap(&slots, from, ResetReason::Behind);
                        }
                        _ => self.plan_decision(decision, slots, from),
                    }
                }
            }
            SlotTask::FinishSpan { from, end } => {
                let decision = reader::decide_span(self.core, from, end, self.visible);
                self.plan_decision(decision, slots.clone(), from);
            }
        }
    }

    /// Returns those of `slots` that this node serves in an open span whose start is visible.
    fn readable(&self, slots: &Slots) -> Slots {
        slots.within(&self.served).within(&reader::readable_at(self.core, self.visible))
    }

    fn plan_decision(&mut self, decision: ReadDecision, slots: Slots, from: FeedPosition) {
        match decision {
            ReadDecision::Here { end } => {
                let ends = self.log_reads.entry((from.offset, from)).or_default();
                assign(ends, &slots, end.map(|end| end.offset));
            }
            ReadDecision::Elsewhere { end } => self.refer(&slots, from, end),
            ReadDecision::Jump(to) => self.jump(slots, SlotCursor::At(from), to),
            ReadDecision::Paused => {}
            ReadDecision::Lost(reason) => self.report_gap(&slots, from, reason),
        }
    }

    /// Names the primary that has the span up to `end`. The owner looks it up, because a new
    /// coordinator could not tell a shard that has ended from one that it has not heard of yet.
    fn refer(&mut self, slots: &Slots, from: FeedPosition, end: FeedPosition) {
        let cluster = self.core.cluster.as_deref();
        let Some((cluster, shard)) = cluster.zip(lineage::find_shard(self.core, end.shard)) else {
            self.report_gap(slots, from, ResetReason::Behind);
            return;
        };

        if let Some(primary) = cluster.leaders().primary(shard) {
            let node = cluster.nodes()[primary].id;
            assign(&mut self.answer.verdicts, slots, SlotVerdict::Elsewhere { node, from, end });
        }
    }

    fn jump(&mut self, slots: Slots, from: SlotCursor, to: FeedPosition) {
        if slots.is_empty() {
            return;
        }

        let header = reader::section_header(self.core, &slots, from, SlotCursor::At(to));
        self.sections.push(Section { header, records: Vec::new() });
        self.answer.has_more = true;
    }

    /// Plans a snapshot if the reader wants one and this is the owner, and else reports the gap.
    fn report_gap(&mut self, slots: &Slots, from: FeedPosition, reason: ResetReason) {
        let is_earlier_shard =
            self.request.tasks.iter().any(|(_, task)| matches!(task, SlotTask::FinishSpan { .. }));
        if self.request.resync && !is_earlier_shard {
            self.plan_reset(slots, SlotCursor::At(from), reason);
        } else {
            assign(&mut self.answer.verdicts, slots, SlotVerdict::Lost { from, reason });
        }
    }

    fn plan_reset(&mut self, slots: &Slots, from: SlotCursor, reason: ResetReason) {
        let slots = self.readable(slots);
        if !slots.is_empty() && self.readable(&self.request.copying).is_empty() {
            self.resets.entry((from, reason)).or_default().set_all(&slots);
        }
    }

    /// Either the log or a snapshot can use up the budget, so chance decides which comes first.
    fn run(&mut self) {
        let has_begun_copy = self.core.rng.below(2) == 0 && self.read_snapshots();
        self.read_log();
        if !has_begun_copy {
            self.read_snapshots();
        }

        let has_work_left = !(self.log_reads.is_empty() && self.copies.is_empty());
        self.answer.has_more |= has_work_left || self.budget.has_more();
        self.answer.awaits_data = self.budget.awaits_data();
    }

    /// An answer can be lost, so a reader has caught up only once it asks and gets no records.
    fn note_reader(&mut self, address: &str) {
        let now_ms = self.core.now().ms();
        let is_referred =
            |(_, verdict): (_, &SlotVerdict)| matches!(verdict, SlotVerdict::Elsewhere { .. });
        let is_behind = self.answer.has_more
            || self.answer.awaits_data
            || self.answer.verdicts.iter().any(is_referred)
            || self.sections.iter().any(|section| !section.records.is_empty());
        if !is_behind && self.sections.is_empty() {
            return;
        }

        let mut confirmed_offset = self.visible;
        if is_behind {
            let shard = lineage::position_at(self.core, self.visible).map(|own| own.shard);
            for (_, task) in self.request.tasks.iter() {
                confirmed_offset = match task {
                    SlotTask::Continue(SlotCursor::At(from)) if Some(from.shard) == shard => {
                        confirmed_offset.min(from.offset)
                    }
                    _ => 0,
                };
            }
        }
        self.core.plugins[FEED].reads.readers.note(address, confirmed_offset, now_ms);
    }

    /// Reads the slots that are furthest behind, but only up to the position of the next group.
    /// From there on both are read together, so all slots of this shard converge to one position.
    fn read_log(&mut self) {
        let mut advanced = Slots::default();
        for _ in 0..LOG_READS_MAX {
            if self.budget.is_spent() {
                return;
            }
            let Some(((_, from), ends)) = self.log_reads.pop_first() else { return };

            let next_group = self
                .log_reads
                .keys()
                .map(|&(offset, _)| offset)
                .find(|&offset| offset > from.offset);
            let span_end = ends.iter().filter_map(|(_, &end)| end).chain(next_group).min();
            let slots = slots_of(&ends);
            let read = LogRead { slots: &slots, from, span_end };

            let first_new = self.sections.len();
            let outcome = reader::read_log(
                self.core,
                self.table,
                &read,
                &mut self.budget,
                &mut self.sections,
            );
            if let Err(error) = outcome {
                let reason = match error {
                    LogReadError::Behind => ResetReason::Behind,
                    LogReadError::NotABoundary => ResetReason::Diverged,
                };
                // A slot gets either sections or a verdict. The others find the gap next time.
                self.sections.truncate(first_new);
                self.report_gap(&slots.within(&advanced.complement()), from, reason);
                continue;
            }

            if let Some(last) = self.sections[first_new..].last()
                && let SlotCursor::At(to) = last.header.to
                && Some(to.offset) == span_end
            {
                let rest = ends.filter_map(|&end| if end == span_end { None } else { Some(end) });
                self.answer.has_more |= rest != ends;
                if !rest.is_empty() {
                    self.log_reads.entry((to.offset, to)).or_default().set_all(&rest);
                }
                advanced.set_all(&slots);
            }
        }
    }

    /// Continues the snapshots, and begins at most one. Returns whether it has begun one.
    fn read_snapshots(&mut self) -> bool {
        while !self.copies.is_empty() && !self.budget.is_spent() {
            let index = self.core.rng.below(self.copies.len() as u64) as usize;
            let (slots, job, piece) = self.copies.swap_remove(index);

            let read = CopyRead { slots: &slots, job, piece };
            let first_new = self.sections.len();
            match reader::read_copy(
                self.core,
                self.table,
                &read,
                &mut self.budget,
                &mut self.sections,
            ) {
                // Even after the last piece, the changes since the snapshot are waiting.
                Ok(()) => self.answer.has_more |= self.sections.len() > first_new,
                Err(_) => {
                    self.resets
                        .insert((SlotCursor::Copying { job, piece }, ResetReason::Start), slots);
                }
            }
        }

        if self.resets.is_empty() || self.budget.is_spent() {
            self.answer.has_more |= !self.resets.is_empty();
            return false;
        }

        // A standby refuses some resets, which must not keep the others from being offered.
        let index = self.core.rng.below(self.resets.len() as u64) as usize;
        let (&(from, reason), slots) = self.resets.iter().nth(index).expect("it is in range");
        reader::begin_copy(self.core, slots, from, reason, &mut self.sections);
        self.budget.charge_records(1);
        self.answer.has_more |= reason != ResetReason::Diverged;
        true
    }
}
