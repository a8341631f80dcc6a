//! A follower that speaks the protocol of `redis-cli --cluster follow` on simulated sockets. It
//! keeps nothing between two rounds, as if it were killed after each.

use std::io;
use std::rc::Rc;

use base::format;
use base::io::simulated::{self, HostId};
use base::rng::Rng;
use change_feed::wire::{
    FeedCursor, IncompleteReason, Section, SlotCursor, SlotProgress, SlotRole, StandbyReport,
};
use consensus::slot_map::Slots;
use tools::standby::narrow;

use super::{REPLY_TIMEOUT, Source};
use crate::simulation::faults::up_to;
use crate::simulation::history::Anomaly;
use crate::simulation::{Connection, Nodes, Reply, address, ms, sleep};

/// In one of this many rounds, the follower stalls between reading and applying.
const STALLS_EVERY: u64 = 20;
/// How often a section is repeated while its slots are being cleared.
const RETRIES_MAX: usize = 20;

/// The running nodes that consider themselves primaries.
pub fn primaries(standby: &Nodes) -> Vec<HostId> {
    let mut nodes = standby.deployed();
    nodes.retain(|&node| standby.look(node, |server| server.core.is_replica()) == Some(false));
    nodes
}

/// The replies of the primaries to CHANGES STATE.
pub async fn reports(standby: &Nodes) -> Vec<(HostId, StandbyReport)> {
    let mut reports = Vec::new();
    for node in primaries(standby) {
        if let Ok(reply) = call(node, &[b"CHANGES", b"STATE", b"PACKED"]).await
            && !reply.is_error()
        {
            reports.push((node, format::decode(reply.bytes()).expect("a valid report")));
        }
    }
    reports
}

/// Sends a node the part of a section that concerns `slots`. Replies nil if there is none.
pub async fn apply(
    (node, report): &(HostId, StandbyReport),
    slots: &Slots,
    section: &Section,
) -> io::Result<Reply> {
    let narrowed = narrow(section, slots, report.sharded_databases);
    let Some(narrowed) = narrowed.expect("no command crosses slots") else { return Ok(Reply::Nil) };
    let mut encoded = Vec::new();
    narrowed.encode(&mut encoded);

    // The operator allows a resync as soon as the standby asks for one.
    let mut request = vec![&b"CHANGES"[..], b"APPLY", &encoded];
    let needs_resync = |role: &SlotRole| {
        has_failed(role) || matches!(role, SlotRole::Standby(slot) if slot.is_held)
    };
    if !report.slots.select(needs_resync).is_empty() {
        request.push(b"RESYNC");
    }

    let mut reply = call(*node, &request).await?;
    for _ in 0..RETRIES_MAX {
        if !reply.to_string().starts_with("-TRYAGAIN") {
            break;
        }
        sleep(ms(10)).await;
        reply = call(*node, &request).await?;
    }
    simulated::trace(format_args!("follower: {:?} on node {node}: {reply}", narrowed.header));
    Ok(reply)
}

async fn call(node: HostId, request: &[&[u8]]) -> io::Result<Reply> {
    Connection::open(address(node), REPLY_TIMEOUT).await?.call_with_bytes(request).await
}

fn has_failed(role: &SlotRole) -> bool {
    matches!(role, SlotRole::Standby(slot) if slot.incomplete == Some(IncompleteReason::Failed))
}

fn progress(role: &SlotRole) -> Option<SlotProgress> {
    let SlotRole::Standby(slot) = role else { return None };
    let cursor = if has_failed(role) { SlotCursor::Start } else { slot.cursor };
    Some(SlotProgress { cursor, resolved_ms: slot.resolved_ms })
}

/// Follows the source until the run is finished.
pub async fn run(source: Rc<Source>, standby: Nodes, mut rng: Rng) {
    let mut is_idle = false;
    while !source.is_finished.get() {
        sleep(up_to(ms(if is_idle { 600 } else { 100 }), &mut rng)).await;

        let reports = reports(&standby).await;
        let mut cursor = FeedCursor::default();
        for (node, report) in &reports {
            cursor.0.set_all(&report.slots.filter_map(progress));
            let failed = report.slots.select(has_failed);
            if !failed.is_empty() {
                source.report(Anomaly::WrongStandby, format!("{failed:?} fail on node {node}"));
            }
        }
        if cursor.0.is_empty() {
            continue;
        }

        let sections = source.read(&cursor, &mut rng).await;
        is_idle = sections.iter().all(|section| section.header.is_at_end);
        if rng.below(STALLS_EVERY) == 0 {
            sleep(up_to(2 * source.plan.timeout, &mut rng)).await;
        }

        // As in a pipeline, the later sections are sent even if an earlier one is refused.
        for primary in &reports {
            let slots = primary.1.slots.select(|role| progress(role).is_some());
            for section in &sections {
                match apply(primary, &slots, section).await {
                    Ok(Reply::Error(error)) if error.starts_with("ERR") => {
                        source.report(Anomaly::WrongStandby, format!("APPLY replies {error}"));
                    }
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
        }
    }
}
