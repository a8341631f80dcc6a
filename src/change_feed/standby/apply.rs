//! CHANGES APPLY: a compare-and-set of the cursor of some slots, together with the commands that
//! lead from the old cursor to the new one. Any number of followers may therefore race or retry.
//!
//! A section normally takes one execution unit. The exception is a reset or flush with more keys
//! than one time slice can delete (`clearing.rs`). If it ends its section, the cursor advances at
//! once, and the next section has to wait. If commands follow it, the slots remember the flush
//! instead, and continue from there when the section is sent again.

use base::io::budget::TimeSlice;
use base::resp::{Error, OwnedArgs};
use base::slots::SlotKeys;
use cluster::to_set;
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use engine::core::Core;
use engine::dispatch::{Context, execute, linked_keys};
use storage::keyspace::Sharding;
use storage::keyspace::audit::KeyAccess;

use super::clearing::{ClearingJob, SLICE_US_MIN};
use super::roles::{ClearingScope, FlushPoint, Following, to_changes};
use super::validate::{self, CheckedCommand, Step};
use super::{check_primary, count, ownership, set_following, slots_of};
use crate::FEED;
use crate::wire::{FeedRecord, ResetReason, Section, SectionHeader, SlotCursor};

/// While nothing but the resolved time changes, it is logged once in this interval. That keeps the
/// AOF of an idle standby small, at the price that its replicas overstate the lag by as much.
const IDLE_LOG_INTERVAL_MS: u64 = 10_000;

const OTHER_CURSOR: &str = "CONFLICT The slots are at another position";
const STILL_CLEARING: &str = "TRYAGAIN The slots are still being cleared";

fn refusal(line: &'static str) -> Error {
    Error::Custom(line.into())
}

/// Applies a section as part of the running command. With `may_resync`, a reset may delete data
/// that the source might not have.
///
/// # Errors
///
/// - `CONFLICT`: the slots have another cursor, or are not served here.
/// - `TRYAGAIN`: keys are still being deleted. The same section must be sent again.
/// - `NOTSTANDBY`: the slots have not been demoted, or have been promoted.
/// - `NEEDRESYNC`: the reset needs `may_resync`. The slots are now reported as held.
/// - `OOM`: the node has reached `maxmemory`.
/// - `ERR`: the section is invalid, and nothing has changed. Or one of its commands has failed,
///   in which case the rest has been applied, and that command's slot is incomplete.
pub fn apply(ctx: &mut Context<'_>, section: &Section, may_resync: bool) -> Result<(), Error> {
    let header = &section.header;
    check_primary(ctx.core)?;
    validate::check_shape(section)?;
    let sharding = validate::sharding(ctx.core, header)?;
    let current = current_state(ctx.core, section)?;

    if let [FeedRecord::Reset { reason }] = section.records[..] {
        if !may_resync {
            check_reset(ctx.core, header, reason, &current)?;
        }
        reset(ctx.core, header, &current, sharding);
        return Ok(());
    }
    if current.iter().any(|(_, slot)| slot.clearing.is_some()) {
        return Err(refusal(STILL_CLEARING));
    }
    if section.records.is_empty() {
        advance_without_records(ctx.core, header, &current);
        return Ok(());
    }

    // A follower may combine slots that have stopped at a flush with others at the same cursor. The
    // former go first, and the follower comes back for the rest.
    let stopped_at = current.iter().find_map(|(_, slot)| slot.stopped_at);
    let slots = current.select(|slot| slot.stopped_at == stopped_at);
    let steps = validate::steps(ctx, section, sharding)?;

    let mut run = SectionRun { header, sharding, state: current.within(&slots), failure: None };
    let is_finished = run.run_steps(ctx, &steps, stopped_at);
    set_following(ctx.core, &run.state);

    if let Some(failure) = run.failure {
        log::warn!("Standby slots are incomplete until they are copied again. {failure}");
        Err(Error::err(format_args!("The standby is incomplete, and needs a resync. {failure}")))
    } else if !is_finished {
        Err(refusal(STILL_CLEARING))
    } else if slots != header.slots {
        Err(refusal(OTHER_CURSOR))
    } else {
        Ok(())
    }
}

/// Returns the state of the section's slots, if the section continues from it.
fn current_state(core: &Core, section: &Section) -> Result<RangeMap<Following>, Error> {
    let header = &section.header;
    if header.slots.within(&ownership::served_slots(core)) != header.slots {
        return Err(refusal("CONFLICT This node does not serve all of the slots"));
    }

    let following = core.plugins[FEED].logged.roles.following();
    let current = following.within(&header.slots);
    if count(&current) != count(&header.slots) {
        return Err(refusal("NOTSTANDBY The slots have not been demoted, or have been promoted"));
    }

    let is_reset = matches!(section.records[..], [FeedRecord::Reset { .. }]);
    let starts_over = is_reset && header.from == SlotCursor::Start;
    let fits = |slot: &Following| slot.cursor == header.from || (starts_over && slot.has_failed);
    if !current.iter().all(|(_, slot)| fits(slot)) {
        return Err(refusal(OTHER_CURSOR));
    }

    // Outside a cluster, the source decides which keys a slot stands for.
    let has_other_rule = |slot: &Following| {
        slot.cursor != SlotCursor::Start && slot.sharded_databases != header.sharded_databases
    };
    let may_change_rule = core.keyspace.is_cluster() || (is_reset && header.slots == Slots::all());
    if !may_change_rule && following.iter().any(|(_, slot)| has_other_rule(slot)) {
        return Err(Error::err(
            "The previous source had other slots. Promote and demote the standby to start over",
        ));
    }
    Ok(current)
}

/// Refuses a reset that could delete the only copy of acknowledged writes, and holds its slots.
fn check_reset(
    core: &mut Core,
    header: &SectionHeader,
    reason: ResetReason,
    current: &RangeMap<Following>,
) -> Result<(), Error> {
    let line = if reason == ResetReason::Diverged {
        "NEEDRESYNC The source has diverged, so the standby may have writes that the source lacks"
    } else if header.from == SlotCursor::Start && may_have_keys(core, current) {
        "NEEDRESYNC The slots have keys without a position in the source's change feed"
    } else {
        return Ok(());
    };

    let newly_held = current.filter_map(|slot| {
        let awaits_copy = slot.awaits_copy && slot.is_empty;
        if slot.is_held { None } else { Some(Following { is_held: true, awaits_copy, ..*slot }) }
    });
    if !newly_held.is_empty() {
        log::warn!("Holding {} standby slots: {line}", count(&newly_held));
        set_following(core, &newly_held);
    }
    Err(refusal(line))
}

fn may_have_keys(core: &Core, slots: &RangeMap<Following>) -> bool {
    if core.keyspace.total_keys() == 0 || slots.iter().all(|(_, slot)| slot.is_empty) {
        return false;
    }
    !core.keyspace.is_cluster()
        || to_set(slots).iter().any(|slot| core.keyspace.keys_in_slot(slot) > 0)
}

fn reset(
    core: &mut Core,
    header: &SectionHeader,
    current: &RangeMap<Following>,
    sharding: Option<Sharding>,
) {
    let mut fresh = advanced(&Following::NEW, header);
    if may_have_keys(core, current) {
        let scope = ClearingScope { db: None };
        let mut job = ClearingJob::new(header.slots.clone(), scope, sharding.unwrap_or_default());
        if !job.run(core, &TimeSlice::begin(SLICE_US_MIN)) {
            fresh.clearing = Some(scope);
        }
    }

    // A snapshot arrives in steps. Between two of them, the shard must not look complete.
    let mut changed = ownership::served_standby_slots(core).filter_map(|slot| {
        let is_next = slot.cursor == SlotCursor::Start && !slot.is_held && !slot.awaits_copy;
        if is_next { Some(Following { awaits_copy: true, ..*slot }) } else { None }
    });
    changed.set_all(&header.slots.filter_map(|()| Some(fresh)));
    set_following(core, &changed);
}

/// The state of a slot at the end of a section.
fn advanced(slot: &Following, header: &SectionHeader) -> Following {
    Following {
        cursor: header.to,
        resolved_ms: header.resolved_ms.max(slot.resolved_ms),
        sharded_databases: header.sharded_databases,
        has_failed: slot.has_failed,
        ..Following::NEW
    }
}

fn advance_without_records(core: &mut Core, header: &SectionHeader, current: &RangeMap<Following>) {
    if header.to == SlotCursor::Start {
        return;
    }

    // A section that a second follower has read before the flush proves nothing about that flush.
    let next = current.filter_map(|slot| match slot.stopped_at {
        Some(_) => Some(Following { cursor: header.to, ..*slot }),
        None => Some(advanced(slot, header)),
    });

    let rounded = |slot: &Following| Following {
        resolved_ms: slot.resolved_ms / IDLE_LOG_INTERVAL_MS,
        ..*slot
    };
    if current.zip(&next).all(|(_, old, new)| rounded(old) == rounded(new)) {
        core.plugins[FEED].logged.roles.apply(&to_changes(&next));
        return;
    }

    // An older cursor is just as valid for the same keys, so this is no reason to save them again.
    let dirty = core.keyspace.dirty;
    set_following(core, &next);
    if header.from != SlotCursor::Start {
        core.keyspace.dirty = dirty;
    }
}

/// Runs the steps of a section, and works out the new state of its slots.
struct SectionRun<'a> {
    header: &'a SectionHeader,
    sharding: Option<Sharding>,
    /// The commands of other slots are skipped.
    state: RangeMap<Following>,
    /// Describes the first failure.
    failure: Option<String>,
}

impl SectionRun<'_> {
    /// Runs the steps that follow `stopped_at`. Returns false if it had to stop at a flush.
    fn run_steps(
        &mut self,
        ctx: &mut Context<'_>,
        mut steps: &[Step],
        stopped_at: Option<FlushPoint>,
    ) -> bool {
        if let Some(point) = stopped_at {
            let is_point = |step: &Step| matches!(step, Step::Flush(flush) if *flush == point);
            match steps.iter().position(is_point) {
                Some(index) => steps = &steps[index + 1..],
                None => self.fail(SlotSpan::ALL, "The source has lost an applied flush".into()),
            }
        }

        let slice = TimeSlice::begin(SLICE_US_MIN);
        let mut clearing = None;
        for (index, step) in steps.iter().enumerate() {
            match step {
                Step::Run(command) => self.run_command(ctx, command),
                Step::Flush(point) => {
                    clearing = self.flush(ctx, point.db, &slice);
                    if clearing.is_some() && index + 1 < steps.len() {
                        let stopped_at = Some(*point);
                        self.state = self
                            .state
                            .filter_map(|slot| Some(Following { clearing, stopped_at, ..*slot }));
                        return false;
                    }
                }
            }
        }

        let header = self.header;
        self.state =
            self.state.filter_map(|slot| Some(Following { clearing, ..advanced(slot, header) }));
        true
    }

    fn run_command(&mut self, ctx: &mut Context<'_>, command: &CheckedCommand) {
        if command.slot.is_some_and(|slot| self.state.get(slot.0).is_none()) {
            return;
        }

        let result = if self.header.sharded_databases.is_none() && leaves_slot(ctx.core, command) {
            let name = command.entry.full_name;
            Err(format!("The command '{name}' changes a linked key in another slot"))
        } else {
            execute::apply_from_source(ctx, command.entry, command.db, command.args.args())
        };
        if let Err(failure) = result {
            let span = command.slot.and_then(|slot| SlotSpan::new(slot.0, slot.0));
            self.fail(span.unwrap_or(SlotSpan::ALL), failure);
        }
    }

    /// Empties the slots in a database, or in all of them. Returns what remains to be cleared.
    fn flush(
        &mut self,
        ctx: &mut Context<'_>,
        db: Option<usize>,
        slice: &TimeSlice,
    ) -> Option<ClearingScope> {
        if let Some(sharding) = self.sharding {
            let scope = ClearingScope { db };
            let is_done =
                ClearingJob::new(slots_of(&self.state), scope, sharding).run(ctx.core, slice);
            ctx.core.announce_changes(Some(ctx.client));
            return if is_done { None } else { Some(scope) };
        }

        // Neither side has slots, so the source's own command has the right effect.
        let name: &[u8] = if db.is_some() { b"FLUSHDB" } else { b"FLUSHALL" };
        let args = OwnedArgs::from_parts([name, b"ASYNC"].into_iter());
        let entry = ctx.table.lookup_logged(args.args()).expect("a declared command");
        self.run_command(ctx, &CheckedCommand { entry, db: db.unwrap_or(0), args, slot: None });
        None
    }

    fn fail(&mut self, span: SlotSpan, failure: String) {
        let failed = Slots::from(span)
            .zip_map(&self.state, |(), slot| Some(Following { has_failed: true, ..*slot }));
        self.state.set_all(&failed);
        self.failure.get_or_insert(failure);
    }
}

/// Whether a command reaches another slot through a value, such as the compaction rule of a time
/// series. A source without slots allows that, but here the other key may be on another shard.
fn leaves_slot(core: &Core, command: &CheckedCommand) -> bool {
    let Some(slot) = command.slot else { return false };
    let linked =
        linked_keys::of_request(core, command.db, command.entry.command, command.args.args());
    let sharding = core.keyspace.sharding();
    linked.iter().any(|key| {
        let other = sharding.slot_of(command.db, &key.name);
        // A link to another shard never looks live here, although it may be live in the source.
        let is_remote = || ownership::served_slots(core).get(other.0).is_none();
        other != slot && (key.access == KeyAccess::Change || is_remote())
    })
}
