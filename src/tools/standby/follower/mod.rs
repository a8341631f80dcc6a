//! `--cluster follow`. The main thread reads the source ahead of the standby, and divides each
//! section among the queues of the standby's primaries. Each primary has a thread that applies its
//! queue. The slots of a primary that has failed, or whose queue is full, are left out of the next
//! read, so they delay no others.
//!
//! | file | purpose |
//! |---|---|
//! | `queue.rs` | which slots of one primary to read, and from where; performs no I/O |
//! | `writers.rs` | the threads that find the primaries and apply their queues |
//! | `item_sync.rs` | polls the items, and decides when they may be trusted |

mod item_sync;
mod queue;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use base::io::clock;
use base::limits::SLOTS;
use change_feed::wire::{FeedCursor, IncompleteReason, ResetReason, Section, SlotCursor, SlotRole};
use consensus::slot_map::{RangeMap, Slots};

use self::item_sync::ItemSync;
use self::writers::{StandbyWriters, lock};
use super::source::{refuse_same_deployment, source_options};
use super::{ChangeSource, failback, open_source, slots};
use crate::options::CliOptions;
use crate::tool::topology::leave_proxy;
use crate::tool::{NodeConnection, Progress, Result, ToolError, log, retry, signals};

/// How long a read waits for changes. An idle standby's lag grows to this value.
const BLOCK: Duration = Duration::from_millis(200);
/// The shortest time between two reads, which batches the changes of a nearby source.
const READ_INTERVAL: Duration = Duration::from_millis(5);
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
const STATUS_INTERVAL_MS: u64 = 200;
/// `--cluster-resync` lapses once no slot has been copied for this long.
const RESYNC_WINDOW_MS: u64 = 30_000;
/// A source that has worked may refuse requests for this long before the follower gives up. A
/// restarted node, for example, may not have its users yet.
const REFUSAL_MAX_MS: u64 = 60_000;

struct Follower {
    source: Box<dyn ChangeSource>,
    writers: Arc<StandbyWriters>,
    items: ItemSync,
    progress: Progress,
    /// Prints the status while nothing is being copied.
    heartbeat: Progress,
    was_complete: bool,
    resync_until_ms: u64,
}

pub(crate) fn follow(options: &CliOptions) -> Result<String> {
    signals::install()?;
    match run(options) {
        Err(_) if signals::is_interrupted() => {
            Ok("Stopped. The next follower continues from the standby's position.".to_owned())
        }
        ended => ended
            .map(|()| format!("{} has been promoted, so the follower ends.", options.address())),
    }
}

/// Returns `Ok` once the standby is promoted.
fn run(options: &CliOptions) -> Result<()> {
    let source_address = source_options(options)?.address();
    let writers = StandbyWriters::start(options)?;

    let source = retry(Duration::MAX, || {
        if is_promoted(&writers.roles())? {
            return Ok(None);
        }
        let mut node = NodeConnection::first(options)?;
        let mut node = leave_proxy(&mut node, options)?.unwrap_or(node);
        refuse_same_deployment(options, &mut node)?;
        open_source(options).map(Some)
    })?;
    let Some(mut source) = source else { return Ok(()) };

    // Slots whose primary is down may turn out to be newly demoted, and must not be overwritten
    // before their changes are saved.
    let roles = writers.roles();
    let standby = slots::standby_slots(&roles);
    if standby.iter().any(|(_, slot)| slot.cursor == SlotCursor::Start) {
        failback::run(options, &mut *source)?;
    }
    if options.standby.resyncs {
        *lock(&writers.may_resync) = standby.select(|_| true);
    }

    log(&format!("Following {source_address}."));
    let items = ItemSync::start(options, &mut *source)?;
    writers.begin();
    let mut follower = Follower {
        source,
        writers,
        items,
        progress: Progress::default(),
        heartbeat: Progress::every(Duration::from_secs(60)),
        was_complete: false,
        resync_until_ms: clock::now_ms() + RESYNC_WINDOW_MS,
    };
    follower.run()
}

/// Fails if the target has no standby slots for another reason than a promotion.
fn is_promoted(roles: &RangeMap<SlotRole>) -> Result<bool> {
    if !roles.complement().is_empty() || !slots::standby_slots(roles).is_empty() {
        return Ok(false);
    }
    if roles.iter().all(|(_, role)| *role == SlotRole::Ordinary) {
        let why = "The target is not a standby. Check that the first address is the standby, \
                   and that --cluster-from names the source.\n\
                   If so, run --cluster demote on the standby, which stops its writes.";
        return Err(ToolError::Fatal(why.to_owned()));
    }
    Ok(true)
}

impl Follower {
    fn run(&mut self) -> Result<()> {
        let mut status_at_ms = 0;
        let mut tolerant_until_ms = 0;
        loop {
            signals::check()?;
            let started = clock::instant();
            if clock::now_ms() >= status_at_ms {
                status_at_ms = clock::now_ms() + STATUS_INTERVAL_MS;
                let roles = self.writers.roles();
                if is_promoted(&roles)? {
                    return Ok(());
                }
                self.report(&roles);
            }

            let (mut cursor, is_congested) = self.writers.wanted();
            // Idle slots must not keep those waiting whose queue is about to have room again.
            let block = if is_congested { READ_INTERVAL } else { BLOCK };
            self.items.poll(&mut *self.source, &self.writers, &mut cursor);
            if !cursor.0.is_empty() {
                match self.read(&cursor, block) {
                    Ok(sections) => {
                        tolerant_until_ms = clock::now_ms() + REFUSAL_MAX_MS;
                        self.writers.distribute(&sections)?;
                    }
                    Err(fatal @ ToolError::Fatal(_))
                        if self.source.has_failed() || clock::now_ms() > tolerant_until_ms =>
                    {
                        return Err(fatal);
                    }
                    Err(error) => {
                        self.items.forget_proof();
                        self.progress.waiting(error.message());
                        signals::sleep(RECONNECT_PAUSE);
                    }
                }
            }
            clock::sleep(READ_INTERVAL.saturating_sub(clock::instant() - started));
        }
    }

    fn read(&mut self, cursor: &FeedCursor, block: Duration) -> Result<Vec<Section>> {
        let sections = self.source.read(cursor, block)?;

        if clock::now_ms() > self.resync_until_ms {
            *lock(&self.writers.may_resync) = Slots::default();
        }
        for section in &sections {
            self.items.observe(section);
            if matches!(section.header.to, SlotCursor::Copying { .. }) {
                self.resync_until_ms = clock::now_ms() + RESYNC_WINDOW_MS;
            }
            if let Some(reason @ (ResetReason::Behind | ResetReason::Moved)) =
                slots::reset_reason(section)
            {
                let slots = slots::describe(&section.header.slots);
                self.progress.warn(&format!("Copying {slots} again ({}).", reason.name()));
            }
        }
        Ok(sections)
    }

    fn report(&mut self, roles: &RangeMap<SlotRole>) {
        let standby = slots::standby_slots(roles);
        let protected = standby.within(&lock(&self.writers.may_resync).complement());
        let problems = [
            (
                protected.select(|slot| slot.is_held),
                "Holding",
                "the standby has diverged from the source, and may have the only copy of some \
                 writes. Promote it, or overwrite it with --cluster-resync",
            ),
            (
                protected.select(|slot| slot.incomplete == Some(IncompleteReason::Failed)),
                "Cannot complete",
                "a change could not be applied. Copy again with --cluster-resync",
            ),
            (
                roles.select(|role| *role == SlotRole::Ordinary),
                "Skipping",
                "not a standby. If a shard has lost its data, run --cluster demote again",
            ),
        ];
        for (slots, action, reason) in problems {
            if !slots.is_empty() {
                self.progress.warn(&format!("{action} {}: {reason}.", slots::describe(&slots)));
            }
        }

        let complete = standby.select(|slot| {
            matches!(slot.cursor, SlotCursor::At(_)) && slot.incomplete.is_none() && !slot.is_held
        });
        let status = || {
            let lag = slots::lag_ms(&standby).map_or("unknown".to_owned(), |ms| format!("{ms} ms"));
            let megabytes = self.writers.applied_bytes() as f64 / 1e6;
            format!(
                "Complete slots: {} of {SLOTS}, applied: {megabytes:.1} MB, lag: {lag}.",
                slots::count(&complete)
            )
        };

        let is_complete = complete == Slots::all();
        if is_complete && !self.was_complete {
            log(&status());
        } else if standby.iter().any(|(_, slot)| matches!(slot.cursor, SlotCursor::Copying { .. }))
        {
            self.progress.report(status);
        } else {
            self.heartbeat.report(status);
        }
        self.was_complete = is_complete;
    }
}
