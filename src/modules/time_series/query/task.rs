//! Runs a query in slices, within its budget.
//!
//! A query consists of nested loops over groups, series, buckets and samples, any of which can be
//! long. It is written as an `async` function only so that the compiler turns these loops into a
//! state machine. There is no executor: the command's handler polls the future once per slice, and
//! the only thing that is ever awaited is [`Meter::spend`].

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, Waker};

use base::budget::{Budget, OverBudget, UNITS_PER_MS};
use base::resp::{Error, Reply};
use engine::module::Context;

use super::read::Wait;
use super::selection::Selection;

/// The estimated work in one slice.
const SLICE_UNITS: usize = UNITS_PER_MS;
/// The fixed cost of each step that handles a whole series, such as a lookup.
pub const SERIES_UNITS: usize = 50;

/// Charges the work of a query to its budget, and ends a slice when that is used up.
pub struct Meter {
    pub budget: Budget,
    /// The reply so far. The client gets it only once it is complete, because the query can still
    /// fail, and pushes may be sent between the slices.
    pub reply: Reply,
    /// The part of `reply` that has been charged.
    charged_bytes: usize,
    /// The value of [`Budget::spent`] at which the slice ends.
    slice_end: usize,
    /// The time that each new slice has at least.
    renewed_units: usize,
}

impl Meter {
    pub fn new(ctx: &Context<'_>) -> Meter {
        let mut budget = ctx.budget();
        budget.allow(SLICE_UNITS, 0);
        Meter {
            renewed_units: budget.units_left(),
            budget,
            reply: Reply { protocol: ctx.client.reply.protocol, ..Reply::default() },
            charged_bytes: 0,
            slice_end: if ctx.may_pause() { SLICE_UNITS } else { usize::MAX },
        }
    }

    pub fn is_slice_over(&self) -> bool {
        self.budget.spent() > self.slice_end
    }

    /// Begins the next slice, after [`Budget::suspend`].
    pub fn resume(&mut self) {
        self.budget.resume();
        self.budget.renew_time(self.budget.units_left().max(self.renewed_units));
        self.slice_end = self.budget.spent() + SLICE_UNITS;
    }

    /// Charges time, and lets other clients run if the slice is over.
    #[inline]
    pub async fn spend(&mut self, units: usize) -> Result<(), OverBudget> {
        self.budget.spend(units)?;
        if self.is_slice_over() {
            self.budget.suspend();
            let mut state = Poll::Pending;
            poll_fn(move |_| std::mem::replace(&mut state, Poll::Ready(()))).await;
            self.resume();
        }
        Ok(())
    }

    /// Like [`Meter::spend`], and also charges what has been added to the reply.
    pub async fn wrote(&mut self, units: usize) -> Result<(), OverBudget> {
        // A reply in small chunks is never copied as it grows.
        self.reply.output.seal_if_full();
        let bytes = self.reply.output.queued_bytes();
        self.budget.hold(bytes - self.charged_bytes)?;
        self.charged_bytes = bytes;
        self.spend(units).await
    }
}

/// A query that owns all that it reads, and results in its reply.
pub type QueryTask = Pin<Box<dyn Future<Output = Result<Reply, Error>> + Send>>;

/// What a command keeps until its handler runs again.
pub enum Progress {
    Waiting(Wait),
    Selecting(Box<Selection>),
    Running(QueryTask),
}

/// Continues the client's command, or calls `begin` if this is its first run.
pub fn resume_or(
    ctx: &mut Context<'_>,
    begin: fn(&mut Context<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    match ctx.resume::<Progress>().map(|progress| *progress) {
        None => {
            let outcome = begin(ctx);
            // A coordinator parses its request again, and may exceed its budget only then.
            if outcome.is_err() {
                ctx.take_shard_replies();
            }
            outcome
        }
        Some(Progress::Waiting(wait)) => wait.resume(ctx),
        Some(Progress::Selecting(selection)) => selection.resume(ctx),
        Some(Progress::Running(task)) => run(ctx, task),
    }
}

/// Runs one slice of a task, and then either replies or pauses the command.
pub fn run(ctx: &mut Context<'_>, mut task: QueryTask) -> Result<(), Error> {
    let polled = task.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop()));
    let Poll::Ready(outcome) = polled else {
        ctx.pause(Box::new(Progress::Running(task)));
        return Ok(());
    };

    let mut output = outcome?.output;
    let reply = &mut ctx.client.reply;
    if output.chunks() == 0 {
        reply.take_from(&mut output);
    } else if !reply.muted && reply.spare_bytes(0).is_some() {
        reply.output.take_all(&mut output);
    }
    Ok(())
}
