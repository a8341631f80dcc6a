//! The commands that may examine a whole array for a short reply: ARGREP, AROP and ARINFO.
//!
//! A scan that does not finish within one time slice pauses, and continues on a copy-on-write clone
//! of its array. Other clients are served in between, and the reply still describes the array at
//! one point in time.

pub mod aggregate;
pub mod grep;
pub mod info;

use std::ops::ControlFlow;

use base::budget::{Budget, OverBudget, UNITS_PER_MS};
use base::resp::{Error, Reply};
use engine::module::Context;
use storage::data::listpack::Element;

use crate::Array;
use crate::protocol::open;
use crate::tree::Span;

const SLICE_UNITS: usize = UNITS_PER_MS;
/// Each element enlarges the budget like this much data, in addition to its text.
const ELEMENT_BYTES: usize = 8;

/// What a scan wants to see next.
pub enum ScanStep {
    NextElement,
    SkipTo(u64),
    Stop,
}

/// The arguments and the intermediate result of one command.
pub trait Scan: Send {
    /// Returns the indexes to examine, or `None` if the reply needs no scan.
    fn span(&self, array: &Array) -> Option<Span>;

    /// Examines one element, and charges the work for it.
    fn examine(
        &mut self,
        array: &Array,
        index: u64,
        element: Element<'_>,
        budget: &mut Budget,
    ) -> Result<ScanStep, OverBudget>;

    /// Writes the result. `array` is `None` if the key does not exist.
    fn reply(&self, array: Option<&Array>, reply: &mut Reply) -> Result<(), Error>;
}

/// Parses the arguments of a command.
type ScanParser = fn(&Context<'_>, &mut Budget) -> Result<Box<dyn Scan>, Error>;

struct RunningScan {
    scan: Box<dyn Scan>,
    array: Array,
    /// The indexes that are left to examine.
    rest: Option<Span>,
    budget: Budget,
}

impl RunningScan {
    /// Works until the scan has ended, or has used about `units` of time.
    fn advance(&mut self, units: usize) -> Result<(), OverBudget> {
        let RunningScan { scan, array, rest, budget } = self;
        let pause_at = budget.spent().saturating_add(units);

        while budget.spent() < pause_at
            && let Some(span) = rest.take()
        {
            _ = array.elements.visit(span, &mut |index, element| {
                if budget.spent() >= pause_at {
                    *rest = Some(span.rest_from(index));
                    return ControlFlow::Break(());
                }

                budget.allow_for_data(ELEMENT_BYTES + stored_text(element).len());
                match scan.examine(array, index, element, budget) {
                    Ok(ScanStep::NextElement) => return ControlFlow::Continue(()),
                    Ok(ScanStep::SkipTo(next)) => *rest = Some(span.rest_from(next)),
                    // The budget remembers its error.
                    Ok(ScanStep::Stop) | Err(_) => {}
                }
                ControlFlow::Break(())
            });
        }
        budget.check()
    }
}

/// Returns the text of an element, or nothing if it is stored as an integer.
fn stored_text(element: Element<'_>) -> &[u8] {
    match element {
        Element::Int(_) => &[],
        Element::Bytes(text) => text,
        Element::Blob(text) => text,
    }
}

/// Begins or continues the scan of a command.
pub fn run(ctx: &mut Context<'_>, parse: ScanParser) -> Result<(), Error> {
    if let Some(running) = ctx.resume() {
        return resume(ctx, running);
    }

    let mut budget = ctx.budget();
    let scan = parse(ctx, &mut budget)?;
    let units = if ctx.may_pause() { SLICE_UNITS } else { usize::MAX };
    let (array, reply) = open(ctx)?;
    let Some(array) = array else { return scan.reply(None, reply) };

    let mut running = RunningScan { rest: scan.span(array), scan, array: array.clone(), budget };
    running.advance(units)?;
    if running.rest.is_none() {
        return running.scan.reply(Some(array), reply);
    }

    running.budget.suspend();
    ctx.pause(Box::new(running));
    Ok(())
}

fn resume(ctx: &mut Context<'_>, mut running: Box<RunningScan>) -> Result<(), Error> {
    running.budget.resume();
    running.budget.renew_time(ctx.budget().units_left());
    let outcome = running.advance(SLICE_UNITS);
    running.budget.suspend();

    let result = match outcome {
        Ok(()) if running.rest.is_some() => {
            ctx.pause(running);
            return Ok(());
        }
        Ok(()) => running.scan.reply(Some(&running.array), &mut ctx.client.reply),
        Err(over) => Err(over.into()),
    };
    // If the key has been deleted meanwhile, this frees all of its elements.
    ctx.core.drop_later(running);
    result
}
