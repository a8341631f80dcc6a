//! Propagation of entries that were delivered to consumers. Replicas and the AOF get the state of
//! each pending entry, so that they reproduce the consumer group exactly (Redis:
//! streamPropagateXCLAIM, streamPropagateGroupID).

use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::value::stream::{ConsumerGroup, Id, PendingEntry};

/// The maximum number of ids in one propagated command.
const IDS_PER_COMMAND: usize = 1000;

/// A copy of a pending entry, taken when a command changes it and propagated afterwards.
pub(super) struct PendingState {
    id: Id,
    /// `None` for an entry that had no consumer after XNACK and has now been removed from the
    /// pending entries. It is propagated as XACK.
    consumer: Option<Box<[u8]>>,
    delivery_time: i64,
    delivery_count: u64,
    /// The last delivered id of the group.
    last_id: Id,
}

impl PendingState {
    /// The state of an entry that is or was pending.
    pub(super) fn of(group: &ConsumerGroup, id: Id, pending: PendingEntry) -> PendingState {
        PendingState {
            id,
            consumer: pending.consumer.map(|id| group.consumer(id).name().into()),
            delivery_time: pending.delivery_time,
            delivery_count: pending.delivery_count,
            last_id: group.last_id,
        }
    }
}

/// Propagates a new consumer, unless the XCLAIM of one of the `states` creates it.
pub(super) fn propagate_consumer(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    group: &[u8],
    consumer: &[u8],
    states: &[PendingState],
) {
    if states.iter().all(|state| state.consumer.as_deref() != Some(consumer)) {
        ctx.propagate(&[b"XGROUP", b"CREATECONSUMER", key.bytes(), group, consumer]);
    }
}

/// Propagates the state of pending entries as XCLAIM. If the LASTID of such an XCLAIM advances the
/// group, the XCLAIM stands for the first delivery of its entry.
pub(super) fn propagate_pending(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    group: &[u8],
    states: &[PendingState],
) {
    for state in states {
        let Some(consumer) = &state.consumer else {
            propagate_ids(ctx, &[b"XACK", key.bytes(), group], &[state.id]);
            continue;
        };
        let mut time = itoa::Buffer::new();
        let mut count = itoa::Buffer::new();
        ctx.propagate(&[
            b"XCLAIM",
            key.bytes(),
            group,
            consumer,
            b"0",
            &state.id.text()[..],
            b"TIME",
            time.format(state.delivery_time).as_bytes(),
            b"RETRYCOUNT",
            count.format(state.delivery_count).as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            &state.last_id.text()[..],
        ]);
    }
}

/// Propagates the position of a group as XGROUP SETID.
pub(super) fn propagate_position(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    group: &[u8],
    last_id: Id,
    entries_read: Option<i64>,
) {
    let mut read = itoa::Buffer::new();
    let read = read.format(entries_read.unwrap_or(-1)).as_bytes();
    let last_id = &last_id.text()[..];
    ctx.propagate(&[b"XGROUP", b"SETID", key.bytes(), group, last_id, b"ENTRIESREAD", read]);
}

/// Propagates commands that consist of `head` and some of the `ids`.
pub(super) fn propagate_ids(ctx: &mut Context<'_>, head: &[&[u8]], ids: &[Id]) {
    if !ctx.propagates() {
        return;
    }
    for ids in ids.chunks(IDS_PER_COMMAND) {
        let texts: Vec<_> = ids.iter().map(|id| id.text()).collect();
        let args = head.iter().copied().chain(texts.iter().map(|text| &text[..]));
        ctx.propagate(&args.collect::<Vec<_>>());
    }
}

/// Propagates the acknowledged entries of some groups as XACK.
pub(super) fn propagate_acknowledged(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    groups: &[(Box<[u8]>, Vec<Id>)],
) {
    for (group, ids) in groups {
        propagate_ids(ctx, &[b"XACK", key.bytes(), group], ids);
    }
}
