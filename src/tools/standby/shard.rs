//! CHANGES STATE and CHANGES APPLY on one primary.

use std::time::Duration;

use base::format;
use change_feed::wire::StandbyReport;

use crate::tool::{NodeConnection, Result};
use crate::value::ReplyValue;

/// The pause before a section is sent again to a primary that is still deleting keys.
pub(super) const CLEARING_PAUSE: Duration = Duration::from_millis(10);

/// The reply to CHANGES APPLY.
pub(super) enum ApplyOutcome {
    Applied,
    /// The slots have another cursor, or another owner.
    Conflict,
    /// The slots are still being cleared.
    TryAgain,
    NotStandby,
    NeedsResync,
    /// The text of any other error.
    Refused(String),
}

pub(super) fn state(node: &mut NodeConnection) -> Result<StandbyReport> {
    node.send("CHANGES STATE PACKED")?;
    receive_state(node)
}

pub(super) fn receive_state(node: &mut NodeConnection) -> Result<StandbyReport> {
    let reply = node.receive()?;
    format::decode(reply.bytes().unwrap_or_default())
        .map_err(|error| node.fatal(format_args!("Unexpected reply to CHANGES STATE: {error}")))
}

/// Queues an encoded section. The next call on the connection sends it.
pub(super) fn queue_apply(node: &mut NodeConnection, section: &[u8], resync: bool) {
    /// The lowest `proto-max-bulk-len` that a node can have.
    const PART_BYTES_MAX: usize = base::limits::BULK_BYTES_MAX_MIN as usize;

    let (first, rest) = section.split_at(section.len().min(PART_BYTES_MAX));
    let mut words = vec![&b"CHANGES"[..], b"APPLY", first];
    if resync {
        words.push(b"RESYNC");
    }
    if !rest.is_empty() {
        words.push(b"MORE");
        words.extend(rest.chunks(PART_BYTES_MAX));
    }
    node.link.outgoing.request(&words);
}

pub(super) fn receive_outcome(node: &mut NodeConnection) -> Result<ApplyOutcome> {
    let ReplyValue::Error(text) = node.receive_any()? else { return Ok(ApplyOutcome::Applied) };
    let text = String::from_utf8_lossy(&text).into_owned();
    Ok(match text.split(' ').next() {
        Some("CONFLICT") => ApplyOutcome::Conflict,
        Some("TRYAGAIN") => ApplyOutcome::TryAgain,
        Some("NOTSTANDBY") => ApplyOutcome::NotStandby,
        Some("NEEDRESYNC") => ApplyOutcome::NeedsResync,
        _ => ApplyOutcome::Refused(text),
    })
}
