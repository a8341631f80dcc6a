//! What a standby reports in INFO, `/metrics` and its health issues.
//!
//! The lag is computed from the node's own clock, so it keeps growing when the follower is dead. It
//! includes any difference between the clocks of the source and the standby.

use clients::observe::fields::{FieldValue, Fields};
use cluster::autopilot::ServiceIssue;
use engine::core::Core;

use super::roles::Following;
use super::{count, ownership};
use crate::FEED;

/// A greater lag is a health issue.
const LAG_MS_MAX: u64 = 60_000;

/// The age of the oldest resolved time. A slot without one counts from when it was first seen.
fn lag_ms(core: &Core) -> u64 {
    let unresolved_since_ms = core.plugins[FEED].standby.unresolved_since_ms;
    let lag_of = |slot: &Following| match slot.resolved_ms {
        0 => unresolved_since_ms.map_or(0, |since_ms| core.now().ms().saturating_sub(since_ms)),
        resolved_ms => core.now().unix_ms().saturating_sub(resolved_ms),
    };
    ownership::served_standby_slots(core).iter().map(|(_, slot)| lag_of(slot)).max().unwrap_or(0)
}

/// Adds the fields of a standby to INFO. Other nodes have none.
pub(crate) fn describe(core: &Core, fields: &mut Fields) {
    if !core.is_standby() {
        return;
    }

    let slots = ownership::served_standby_slots(core);
    let incomplete = slots.select(|slot| slot.incomplete().is_some());
    fields.add("standby_slots", count(&slots));
    fields.add("standby_incomplete_slots", count(&incomplete));
    fields.add("standby_held_slots", count(&slots.select(|slot| slot.is_held)));
    fields.add("standby_lag_seconds", FieldValue::Decimal(lag_ms(core) as f64 / 1000.0, 3));
}

/// Returns the current health issues. The cron must call this regularly.
pub(crate) fn check_health(core: &mut Core) -> Vec<ServiceIssue> {
    let now_ms = core.now().ms();
    if !core.is_standby() {
        core.plugins[FEED].standby.unresolved_since_ms = None;
        return Vec::new();
    }

    let slots = ownership::served_standby_slots(core);
    let any = |test: fn(&Following) -> bool| slots.iter().any(|(_, slot)| test(slot));
    let since_ms = &mut core.plugins[FEED].standby.unresolved_since_ms;
    *since_ms = if any(|slot| slot.resolved_ms == 0) { since_ms.or(Some(now_ms)) } else { None };

    // The replicas would only repeat the issues of their primary.
    if core.is_replica() || core.is_loading() {
        return Vec::new();
    }
    let checks = [
        (ServiceIssue::StandbyHeld, any(|slot| slot.is_held)),
        (ServiceIssue::StandbyFailed, any(|slot| slot.has_failed)),
        (ServiceIssue::StandbyCopying, any(|slot| slot.incomplete().is_some() && !slot.has_failed)),
        (ServiceIssue::StandbyLags, lag_ms(core) > LAG_MS_MAX),
    ];
    checks.into_iter().filter(|(_, is_present)| *is_present).map(|(issue, _)| issue).collect()
}
