//! CHANGES READ. The node that holds the client's connection is the *coordinator*. It divides the
//! cursor by slot owner, and sends each owner a *fetch*. The owner checks the positions against the
//! lineage, and answers with sections that are already filtered and encoded for the client. If a
//! slot's position lies in an earlier span, the owner refers the coordinator to the shard that
//! wrote it. A single node is its own coordinator and owner.
//!
//! The client's cursor is the only state that matters. An answer counts only if its sections
//! continue that cursor, and it advances the cursor in the same step in which its records join the
//! reply. Any fetch can therefore be lost or repeated without losing or repeating a record.
//!
//! | file | purpose |
//! |---|---|
//! | `coordinator.rs` | whom one command asks, how long it waits, and when it replies |
//! | `collected.rs` | the cursor and the sections of the reply so far |
//! | `fetch.rs` | the messages between nodes, and fetches that outlive their command |
//! | `owner.rs` | answering a fetch |
//! | `output.rs` | filters, ACL permissions, and the format of records |
//! | `readers.rs` | the recent readers, for which a shutdown and CLUSTER LEAVE wait |

mod collected;
mod coordinator;
mod fetch;
mod output;
mod owner;
mod readers;

use std::collections::BTreeMap;
use std::time::Duration;

use base::io::budget::TimeSlice;
use base::io::clock;
use base::resp::Error;
use clients::ClientId;
use clients::client::{Awaited, Deadline};
use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;
use engine::dispatch::{Context, Table, blocked};
use engine::subsystem::Wake;
use proxy::Proxy;

pub use self::coordinator::ReadRequest;
use self::coordinator::{PendingRead, ReadStep};
use self::fetch::ParkedFetches;
pub use self::fetch::serve_fetch;
pub use self::output::{OutputOptions, check_reads_all_keys};
pub use self::readers::{READER_WAIT_MS, RecentReaders};
use super::slots_of;
use crate::FEED;

/// The time that all waiting commands share in one event-loop iteration.
const TURN_US: u64 = 2000;

/// The state of CHANGES READ on one node.
#[derive(Default)]
pub struct FeedReads {
    /// The blocked commands, each with the monotonic time at which it runs again.
    waiting: BTreeMap<ClientId, (u64, Box<PendingRead>)>,
    /// No command runs before this time, unless a reply arrives for it.
    next_wake_ms: u64,
    parked: ParkedFetches,
    pub readers: RecentReaders,
}

impl FeedReads {
    #[inline]
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.parked.is_empty() && self.readers.is_empty()
    }

    /// When the event loop must call [`poll`] again.
    #[inline]
    pub(crate) fn next_wake(&self, proxy: &Proxy) -> Wake {
        if self.waiting.is_empty() {
            Wake::OnEvent
        } else if proxy.has_new_outcomes() {
            Wake::Now
        } else {
            Wake::Within(Duration::from_millis(self.next_wake_ms.saturating_sub(clock::now_ms())))
        }
    }

    /// Makes a blocked command reply with what it has, for CLIENT UNBLOCK. Returns false if the
    /// client is not blocked in CHANGES READ.
    pub fn interrupt(&mut self, client: ClientId) -> bool {
        let Some((wake_ms, read)) = self.waiting.get_mut(&client) else { return false };
        read.interrupt();
        *wake_ms = 0;
        self.next_wake_ms = 0;
        true
    }
}

/// Starts or resumes CHANGES READ, which then either replies or blocks. `parse` is called only in
/// the first run.
pub fn run(
    ctx: &mut Context<'_>,
    parse: fn(&Context<'_>) -> Result<ReadRequest, Error>,
) -> Result<(), Error> {
    // Inside a larger unit, the keys would be ahead of the log.
    if !ctx.may_block() || ctx.client.replays() {
        return Err(Error::err("CHANGES READ cannot run in a transaction or a script"));
    }

    let mut read = match ctx.core.plugins[FEED].reads.waiting.remove(&ctx.client.id) {
        Some((_, read)) => read,
        None => Box::new(PendingRead::new(parse(ctx)?, clock::now_ms())),
    };

    match read.step(ctx) {
        Ok(ReadStep::WaitUntil(wake_ms)) => {
            let reads = &mut ctx.core.plugins[FEED].reads;
            reads.next_wake_ms = reads.next_wake_ms.min(wake_ms);
            reads.waiting.insert(ctx.client.id, (wake_ms, read));
            ctx.keep(ctx.args.to_owned(), Deadline::Never, Awaited::Changes);
        }
        Ok(ReadStep::Reply) => read.reply(ctx),
        Err(error) => {
            read.cancel(&mut ctx.core.proxy);
            return Err(error);
        }
    }
    Ok(())
}

/// Drops the state of a blocked command that will not run again.
pub fn forget(core: &mut Core, client: ClientId) {
    if let Some((_, read)) = core.plugins[FEED].reads.waiting.remove(&client) {
        read.cancel(&mut core.proxy);
    }
}

/// Runs the blocked commands that are due. Call this in each event-loop iteration.
#[inline]
pub fn poll(core: &mut Core, table: &'static Table) {
    if !core.plugins[FEED].reads.is_idle() {
        poll_now(core, table);
    }
}

fn poll_now(core: &mut Core, table: &'static Table) {
    let now_ms = clock::now_ms();
    let reads = &mut core.plugins[FEED].reads;
    reads.parked.expire(&mut core.proxy, now_ms);
    let syncs = core.stats.full_syncs + core.stats.partial_syncs;
    reads.readers.update(core.cluster.as_deref_mut(), syncs, core.log.last_unit_end(), now_ms);
    if now_ms < reads.next_wake_ms && !core.proxy.has_new_outcomes() {
        return;
    }

    core.proxy.clear_new_outcomes();
    let mut due = Vec::new();
    for (&client, (wake_ms, read)) in &mut reads.waiting {
        if read.has_answers(&core.proxy) {
            *wake_ms = now_ms.min(*wake_ms);
        }
        if *wake_ms <= now_ms {
            due.push((*wake_ms, client));
        }
    }
    due.sort_unstable();

    let slice = TimeSlice::begin(TURN_US);
    for (_, client) in due {
        // CLIENT PAUSE can postpone the command, which then resumes at the end of the pause.
        if let Some((wake_ms, _)) = core.plugins[FEED].reads.waiting.get_mut(&client) {
            *wake_ms = u64::MAX;
        }
        core.pause_command_timer();
        blocked::wake(core, table, client);
        if slice.is_over() {
            break;
        }
    }

    let reads = &mut core.plugins[FEED].reads;
    reads.next_wake_ms = reads.waiting.values().map(|(ms, _)| *ms).min().unwrap_or(u64::MAX);
}

/// Returns the slots of each distinct value.
fn groups<T: Copy + Ord>(map: &RangeMap<T>) -> BTreeMap<T, Slots> {
    let mut groups: BTreeMap<T, Slots> = BTreeMap::new();
    for (span, &value) in map.iter() {
        groups.entry(value).or_default().push(span, ());
    }
    groups
}

/// Gives all `slots` the same value.
fn assign<T: Copy + PartialEq>(map: &mut RangeMap<T>, slots: &Slots, value: T) {
    map.set_all(&slots.filter_map(|()| Some(value)));
}
