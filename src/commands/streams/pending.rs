//! XPENDING: shows entries that were delivered to consumers of a group, but not acknowledged.

use base::resp::cursor::parse_i64;
use base::resp::{Error, Reply};
use engine::dispatch::Context;
use storage::value::stream::{ConsumerGroup, Id, PendingEntry};

use super::groups::no_key_or_group;
use super::{ids, stream_of};

/// The filters for pending entries.
struct Selection<'a> {
    start: Id,
    end: Id,
    count: usize,
    min_idle: i64,
    consumer: Option<&'a [u8]>,
}

impl<'a> Selection<'a> {
    /// Parses the filters. Returns `None` if the client asks for a summary.
    fn parse(ctx: &Context<'a>) -> Result<Option<Self>, Error> {
        let args = ctx.args;
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(Error::Syntax),
        }

        let mut first = 3;
        let mut min_idle = 0;
        if args.at(3).eq_ignore_ascii_case(b"IDLE") {
            min_idle = parse_i64(args.at(4))?;
            if args.len() < 8 {
                return Err(Error::Syntax);
            }
            first += 2;
        }

        let count = parse_i64(args.at(first + 2))?.max(0) as usize;
        let start = ids::parse_start(args.at(first))?;
        let end = ids::parse_end(args.at(first + 1))?;
        Ok(Some(Selection { start, end, count, min_idle, consumer: args.get(first + 3) }))
    }

    /// Writes the pending entries of `group` that pass the filters.
    fn reply(&self, reply: &mut Reply, group: &ConsumerGroup, now: i64) {
        let after_end = self.end.next();
        let within = |id: &Id| after_end.is_none_or(|after_end| *id < after_end);

        let begun = reply.array_deferred();
        let mut returned = 0;
        // Writes an entry if it passes the IDLE filter. Returns false once `count` is reached.
        let mut deliver = |id: Id, pending: &PendingEntry| {
            if returned == self.count {
                return false;
            }
            let idle = now.wrapping_sub(pending.delivery_time);
            if pending.consumer.is_none() {
                // An entry that XNACK has released has no consumer and no idle time. It passes any
                // IDLE filter.
                reply_one(reply, group, id, pending, -1);
                returned += 1;
            } else if self.min_idle == 0 || idle >= self.min_idle {
                reply_one(reply, group, id, pending, idle.max(0));
                returned += 1;
            }
            true
        };

        match self.consumer {
            None => {
                let candidates = group.pending_from(self.start).take_while(|(id, _)| within(id));
                for (id, pending) in candidates {
                    if !deliver(id, pending) {
                        break;
                    }
                }
            }
            Some(name) => {
                let consumer = group.find_consumer(name).map(|id| group.consumer(id));
                let candidates = consumer
                    .into_iter()
                    .flat_map(|consumer_state| consumer_state.pending_from(self.start));
                for id in candidates.take_while(within) {
                    if group.pending(id).is_some_and(|pending| !deliver(id, pending)) {
                        break;
                    }
                }
            }
        }
        reply.end(begun, returned);
    }
}

fn reply_one(reply: &mut Reply, group: &ConsumerGroup, id: Id, pending: &PendingEntry, idle: i64) {
    reply.array(4);
    ids::reply_id(reply, id);
    reply.bulk(group.owner(pending));
    reply.int(idle);
    reply.int(pending.delivery_count as i64);
}

/// Writes the summary: the number of pending entries, the first and the last id, and the number of
/// pending entries of each consumer.
fn reply_summary(reply: &mut Reply, group: &ConsumerGroup) {
    reply.array(4);
    reply.int(group.pending_len() as i64);
    let mut pending_ids = group.pending_from(Id::MIN).map(|(id, _)| id);
    let Some(first) = pending_ids.next() else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };

    let last = pending_ids.next_back().unwrap_or(first);
    ids::reply_id(reply, first);
    ids::reply_id(reply, last);

    let begun = reply.array_deferred();
    let mut returned = 0;
    for consumer in group.consumers().filter(|consumer| consumer.pending_len() > 0) {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_int(consumer.pending_len() as i64);
        returned += 1;
    }
    reply.end(begun, returned);
}

/// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
pub(crate) fn xpending(ctx: &mut Context<'_>) -> Result<(), Error> {
    let selection = Selection::parse(ctx)?;
    let key = ctx.key(1);
    let name = ctx.args.at(2);
    let now = ctx.unix_ms() as i64;
    let group = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => stream_of(record)?.group(name),
        None => None,
    };
    let group = group.ok_or_else(|| no_key_or_group(&key, name))?;
    let reply = &mut ctx.client.reply;
    match selection {
        None => reply_summary(reply, group),
        Some(selection) => selection.reply(reply, group, now),
    }
    Ok(())
}
