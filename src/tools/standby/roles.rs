//! `--cluster demote`, and `--cluster promote` without a source.

use std::time::Duration;

use change_feed::wire::{SlotCursor, SlotRole};

use super::applier::incomplete_slots;
use super::{Applier, failback, slots, switchover};
use crate::options::CliOptions;
use crate::tool::{NodeConnection, Result, ToolError, retry};

/// How long each step may take without `--cluster-wait`.
pub(super) const DEFAULT_WAIT: Duration = Duration::from_secs(30);

pub(crate) fn demote(options: &CliOptions) -> Result<String> {
    // Fail immediately, rather than retrying, if the address is wrong.
    NodeConnection::first(options)?;

    let wait = options.backup.wait.unwrap_or(DEFAULT_WAIT);
    let address = options.address();
    let mut target = Applier::new(options);
    if retry(wait, || target.cursor())?.0.complement().is_empty() {
        return Ok(format!("{address} is already a standby."));
    }

    if options.standby.demotes_only_new && !retry(wait, || is_new(&mut target))? {
        return Ok(format!("{address} has keys or has been promoted, so it was not demoted."));
    }

    let advice = "Some shards may be read-only. Demote again, or undo it with --cluster promote.";
    retry(wait, || target.demote()).map_err(|error| error.with(advice))?;
    failback::warn_if_feed_is_off(&mut target);

    let mut report = format!("Demoted {address}. It refuses writes until it is promoted.");
    let keys = retry(wait, || target.key_count())?;
    if keys > 0 {
        report += &format!(
            "\nIts data stays readable (keys: {keys}). In a failback, a follower continues from \
             this data. Otherwise, it needs --cluster-resync to overwrite it."
        );
    }
    Ok(report)
}

/// Whether a deployment is empty and was never promoted, so that automation may demote it.
fn is_new(target: &mut Applier) -> Result<bool> {
    let roles = target.state()?;
    let was_promoted = roles.iter().any(|(_, role)| matches!(role, SlotRole::Promoted(_)));
    Ok(!was_promoted && target.key_count()? == 0)
}

pub(crate) fn promote(options: &CliOptions) -> Result<String> {
    if options.source.is_some() && options.standby.forces {
        let why = "A switchover loses nothing, so --cluster-from excludes --cluster-force.";
        return Err(ToolError::Fatal(why.to_owned()));
    }
    if options.source.is_none()
        && (options.backup.restores_users || options.backup.restores_directives)
    {
        let why = "Options --cluster-users and --cluster-directives need --cluster-from.";
        return Err(ToolError::Fatal(why.to_owned()));
    }
    if options.source.is_none() && options.standby.has_temporary_fence {
        let why = "Option --cluster-temporary-fence needs --cluster-from.";
        return Err(ToolError::Fatal(why.to_owned()));
    }
    NodeConnection::first(options)?;

    let wait = options.backup.wait.unwrap_or(DEFAULT_WAIT);
    let address = options.address();
    let mut target = Applier::new(options);
    let roles = retry(wait, || target.state())?;
    if options.source.is_some() {
        return switchover::run(options, target, wait);
    }

    let standby = slots::standby_slots(&roles);
    if standby.is_empty() {
        return Ok(format!("{address} already accepts writes."));
    }

    // A shard that has restarted without its data has also forgotten that it was a standby.
    let ordinary = roles.select(|role| *role == SlotRole::Ordinary);
    let has_followed = standby.iter().any(|(_, slot)| slot.cursor != SlotCursor::Start);
    if has_followed && !ordinary.is_empty() && !options.standby.forces {
        return Err(ToolError::Fatal(format!(
            "The standby has no copy of {}. To promote the others, use --cluster-force.",
            slots::describe(&ordinary)
        )));
    }

    failback::warn_if_feed_is_off(&mut target);
    let lag_ms = slots::lag_ms(&standby);
    retry(wait, || target.promote(options.standby.forces))?;

    let mut report = format!("Promoted {address}.");
    if let Some(lag_ms) = lag_ms {
        report += &format!(
            " It may lack what the source wrote in the last {:.1} seconds.\nThe source was not \
             stopped. Redirect the applications, and demote it as soon as it is reachable.",
            Duration::from_millis(lag_ms).as_secs_f64()
        );
    } else if !has_followed {
        report += " It has received nothing since it was demoted.";
    }

    let incomplete = incomplete_slots(&roles);
    if options.standby.forces && !incomplete.is_empty() {
        report += &format!("\nThe copy of {} was incomplete.", slots::describe(&incomplete));
    }
    Ok(report)
}
