//! Gives searches their time, and asks the other shards for them.
//!
//! A search runs for one slice. If it is not done then, it parks its job and waits like a blocked
//! command. It runs again at the end of a turn, through all gates. So at the moment of its reply,
//! the user has the rights, the node has its lease, and a shard has the slots that the entry
//! expects. In a transaction or a script, a search runs to its end.

use std::time::Duration;

use base::alloc;
use base::io::budget::Slice;
use base::io::clock;
use base::resp::{Encoded, Error};
use bytes::Bytes;
use storage::keyspace::Listeners;

use super::command::{Flags, Group};
use super::execute::Request;
use super::{Context, Table, blocked, one_server, sharing};
use crate::clients::client::{Awaited, Deadline};
use crate::clients::{Client, ClientId};
use crate::core::Core;
use crate::search::index::{Index, Serial};
use crate::search::tasks::{Parts, View, damaged_part};
use crate::search::work::Allowance;
use crate::search::{Job, Parked};

/// The searches of a turn share this many slices. Those that have waited get as many again.
const SLICES_PER_TURN: u64 = 2;
/// A slice has about ten steps. The clock is read after each.
const STEP_UNITS_PER_SLICE_US: usize = 10;
/// A step gets this much more for each changed document, so that it catches up with the writers.
const UNITS_PER_CHANGE: usize = 500;

/// Queries keep at most `maxmemory / MAXMEMORY_PART` bytes.
const MAXMEMORY_PART: usize = 8;

/// How a slice of a job ends.
pub enum Progress {
    /// The task must reply now.
    Done,
    Paused,
    /// The job no longer fits its index, and must begin again.
    Outdated,
}

fn step_allowance(core: &Core) -> Allowance {
    Allowance::new(core.config.search_slice_us as usize * STEP_UNITS_PER_SLICE_US)
}

fn turn_us(core: &Core) -> u64 {
    SLICES_PER_TURN * u64::from(core.config.search_slice_us)
}

/// Whether more memory could end the process. Scripts have the same limit.
fn is_memory_exhausted(core: &Core) -> bool {
    (1..alloc::used_memory()).contains(&core.memory.limits().script_bytes)
}

/// The memory that all queries and cursors may keep.
pub fn query_bytes_max(core: &Core) -> usize {
    match core.memory.limits().maxmemory_bytes as usize {
        0 => core.config.search_max_query_memory,
        maxmemory => core.config.search_max_query_memory.min(maxmemory / MAXMEMORY_PART),
    }
}

/// Makes the indexes know of all definitions and changes so far. A handler begins with this.
pub fn prepare(core: &mut Core, running: Option<&mut Client>) {
    sharing::indexes::follow_items(core);
    core.keyspace.set_listening(Listeners::INDEXES, !core.indexes.catalog().is_empty());
    core.announce_changes(running);
}

/// Does the work of one turn. Returns whether postponed writers may go on.
#[inline]
pub fn poll(core: &mut Core, table: &'static Table) -> bool {
    let is_idle =
        core.indexes.is_unused() && !core.queries.has_work() && core.queries.garbage.is_empty();
    !is_idle && poll_now(core, table)
}

fn poll_now(core: &mut Core, table: &'static Table) -> bool {
    prepare(core, None);
    let slice = Slice::begin(turn_us(core));
    for _ in 0..core.queries.waiting() {
        let Some(id) = core.queries.next_client() else { break };
        core.queries.spent_us = 0;
        core.laps.pause();
        blocked::wake(core, table, ClientId(id));
        if slice.is_over() {
            break;
        }
    }
    core.queries.spent_us = 0;
    if core.indexes.is_incomplete() && may_scan(core) {
        let slice = Slice::begin(turn_us(core));
        while !core.indexes.complete_all(&core.keyspace, &mut step_allowance(core))
            && !slice.is_over()
        {}
    }
    for garbage in [&mut core.indexes.garbage, &mut core.queries.garbage] {
        if !garbage.is_empty() {
            core.reclaimer.drop_later(std::mem::take(garbage));
        }
    }
    core.indexes.link()
}

fn may_scan(core: &Core) -> bool {
    !core.is_loading() && !is_memory_exhausted(core)
}

/// How long the loop may sleep.
#[inline]
pub fn wait(core: &Core) -> Duration {
    match core.queries.has_work() || core.indexes.is_incomplete() && may_scan(core) {
        true => Duration::ZERO,
        false => core.indexes.linker_interval(),
    }
}

/// The gate for requests that may write a vector, while some graph is far behind.
#[cold]
pub(super) fn must_wait(core: &Core, client: &Client, request: &Request<'_>) -> bool {
    let Some((command, (_, key))) = request.entry.map(|it| it.command).zip(request.key) else {
        return false;
    };
    let writes_documents =
        matches!(command.group, Group::Hash | Group::Generic | Group::Extension("json"));
    (writes_documents && command.flags.contains(Flags::DENYOOM)
        || command.flags.intersects(Flags::RUNS_SCRIPT))
        && core.indexes.is_behind_for(client.db, key.bytes())
}

/// Time.
impl Context<'_> {
    /// Repeats `step` until it returns a result. Returns `None` if the slice ends first.
    pub fn in_slice<T>(
        &mut self,
        step: &mut dyn FnMut(&mut Self, &mut Allowance) -> Option<T>,
    ) -> Option<T> {
        if self.may_block() && self.core.queries.spent_us >= turn_us(self.core) {
            return None;
        }
        let slice = Slice::begin(self.core.config.search_slice_us.into());
        loop {
            let result = step(self, &mut step_allowance(self.core));
            if result.is_some() || self.may_block() && slice.is_over() {
                self.core.queries.spent_us += slice.elapsed_us();
                return result;
            }
        }
    }

    /// Lets the command run again in a later turn.
    pub fn pause(&mut self, parked: Parked) {
        self.core.queries.park(self.client.id.0, parked);
        self.keep(self.args.to_owned(), Deadline::Never, Awaited::Search);
    }

    /// Returns whether an index agrees with the keys that a reader sees now.
    pub fn catch_up(&mut self, serial: Serial, allowance: &mut Allowance) -> Result<bool, Error> {
        let is_scanning = self.core.indexes.get(serial).is_some_and(Index::is_scanning);
        if is_scanning && is_memory_exhausted(self.core) {
            return Err(Error::Custom("OOM The node has no memory to complete the index".into()));
        }
        let Core { indexes, keyspace, .. } = &mut *self.core;
        Ok(indexes.complete(serial, keyspace, allowance)
            && indexes.edit(serial).expire(keyspace, allowance))
    }

    /// Runs a job for one slice.
    pub fn advance(&mut self, job: &mut Job) -> Result<Progress, Error> {
        let mut step = |ctx: &mut Self, allowance: &mut Allowance| match ctx.step(job, allowance) {
            Ok(Progress::Paused) => ctx.check_limits(job).err().map(Err),
            ended => Some(ended),
        };
        self.in_slice(&mut step).unwrap_or(Ok(Progress::Paused))
    }

    fn step(&mut self, job: &mut Job, allowance: &mut Allowance) -> Result<Progress, Error> {
        let is_ready =
            if job.epoch.is_some() { self.catch_up(job.serial, allowance) } else { Ok(true) };
        let Core { indexes, queries, keyspace, .. } = &mut *self.core;
        let index = indexes.edit(job.serial);
        if (job.task.awaits_scan() || !index.is_scanning()) && !is_ready? {
            return Ok(Progress::Paused);
        } else if !job.fits(index) {
            return Ok(Progress::Outdated);
        }
        let changed = &(std::mem::take(&mut job.changed) | queries.spread_changes(index));
        allowance.add(1 + UNITS_PER_CHANGE * changed.len().min(2000) as usize);
        let is_done =
            job.task.advance(View::new(indexes, job.serial, keyspace, changed), allowance)?;
        Ok(if is_done { Progress::Done } else { Progress::Paused })
    }

    /// Refuses to keep a job that has taken too much time or memory.
    pub fn check_limits(&self, job: &Job) -> Result<(), Error> {
        const MODEST_BYTES: usize = 1 << 20;
        let (config, bytes) = (&self.core.config, job.heap_bytes());
        let usual_ms = u64::from(config.search_timeout_ms);
        let is_past =
            |limit_ms| (1..clock::now_ms().saturating_sub(job.began_ms)).contains(&limit_ms);
        let is_short = || {
            bytes + self.core.queries.heap_bytes() > query_bytes_max(self.core)
                || is_memory_exhausted(self.core)
        };
        // A query that cannot pause stops all clients, so it cannot ask for more time.
        if is_past(job.task.timeout_ms().unwrap_or(usual_ms))
            || !self.may_block() && is_past(usual_ms)
        {
            Err(Error::Custom("Timeout limit was reached".into()))
        } else if bytes > MODEST_BYTES && is_short() {
            Err(Error::Custom(
                "OOM The query needs too much memory (search-max-query-memory)".into(),
            ))
        } else {
            Ok(())
        }
    }
}

/// Shards.
impl Context<'_> {
    /// Whether an entry has sent the request to all shards.
    pub fn is_shard(&self) -> bool {
        self.client.link.as_ref().is_some_and(|link| link.slots.is_some())
    }

    /// Whether this node must send the request to all shards.
    pub fn is_entry(&self) -> bool {
        self.core.keyspace.slot_of_db(self.client.db).is_none() && !self.is_shard()
    }

    /// Lets the command run again with [`Parked::Gathered`].
    pub fn ask_shards(&mut self) -> Result<(), Error> {
        if !self.may_block() {
            return Err(one_server::sees_one_shard(self.command));
        }
        one_server::gather(self);
        Ok(())
    }

    /// Begins the reply of a shard. Its part must follow.
    pub fn begin_part(&mut self, fingerprint: i64) {
        self.client.reply.array(2);
        self.client.reply.int(fingerprint);
    }
}

/// Takes the parts out of the replies of all shards. Each shard must have the definition with this
/// fingerprint, which is `None` if this node has none. `missing` is the error for a missing index.
pub fn parts_of(
    replies: Vec<Vec<u8>>,
    fingerprint: Option<i64>,
    missing: Error,
) -> Result<Parts, Error> {
    let differs = || Error::Custom("TRYAGAIN The shards do not agree on the index yet".into());
    let errors: Vec<_> =
        replies.iter().filter_map(|it| Encoded(it).error()).map(String::from_utf8_lossy).collect();
    match errors.iter().find(|&error| *error != missing.to_string()) {
        Some(error) => return Err(Error::Custom(error.to_string().into())),
        None if errors.len() == replies.len() => return Err(missing),
        None if !errors.is_empty() => return Err(differs()),
        None => {}
    }
    let part = |reply: Bytes| {
        let mut elements = Encoded(&reply).elements();
        let theirs = elements.next().and_then(Encoded::integer).ok_or_else(damaged_part)?;
        let part = elements.next().and_then(Encoded::string).ok_or_else(damaged_part)?;
        if Some(theirs) == fingerprint { Ok(reply.slice_ref(part)) } else { Err(differs()) }
    };
    replies.into_iter().map(Bytes::from).map(part).collect::<Result<_, _>>().map(Parts)
}
