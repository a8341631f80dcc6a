//! XDELEX and XACKDEL: delete entries, taking references from consumer groups into account. Both
//! are propagated as XACK and XDEL, which every replica understands.

use base::resp::cursor::parse_range;
use base::resp::{Cursor, Error};
use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::value::Stream;
use storage::value::stream::{Acknowledged, Id, ReferencePolicy};

use super::propagation::{propagate_acknowledged, propagate_ids};
use super::{changed, ids, stream_mut, stream_of};

/// Parses KEEPREF, DELREF or ACKED, if that is the next argument.
pub(super) fn take_references(cursor: &mut Cursor<'_>) -> Option<ReferencePolicy> {
    let words = [
        ("KEEPREF", ReferencePolicy::Keep),
        ("DELREF", ReferencePolicy::Delete),
        ("ACKED", ReferencePolicy::Respect),
    ];
    words.into_iter().find(|(word, _)| cursor.take_word(word)).map(|(_, references)| references)
}

struct Options<'a> {
    references: ReferencePolicy,
    ids: Vec<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(mut cursor: Cursor<'a>) -> Result<Self, Error> {
        let mut references = None;
        let mut ids = None;
        while cursor.remaining() > 0 {
            if cursor.remaining() > 1 && cursor.take_word("IDS") {
                let count = parse_range(cursor.required()?, 1, i64::MAX)
                    .map_err(|_| Error::err("Number of IDs must be a positive integer"))?;
                ids = Some(ids::take(&mut cursor, count).ok_or_else(|| {
                    Error::err("The `numids` parameter must match the number of arguments")
                })?);
            } else if references.is_none() {
                references = Some(take_references(&mut cursor).ok_or(Error::Syntax)?);
            } else {
                return Err(Error::Syntax);
            }
        }
        let ids = ids.ok_or_else(|| Error::err("IDS option is required"))?;
        Ok(Options { references: references.unwrap_or_default(), ids })
    }
}

/// The reply for one ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    NotFound = -1,
    Deleted = 1,
    /// ACKED has kept the entry.
    Referenced = 2,
}

/// The changes of one command.
#[derive(Default)]
struct Changes {
    acknowledged: Acknowledged,
    deleted: Vec<Id>,
}

impl Changes {
    /// Deletes the entries that `references` allows. Returns an outcome for each ID.
    fn delete(
        &mut self,
        stream: &mut Stream,
        ids: &[Id],
        references: ReferencePolicy,
    ) -> Vec<Outcome> {
        let mut referenced = Vec::new();
        match references {
            ReferencePolicy::Respect => referenced = stream.referenced(ids.to_vec()),
            ReferencePolicy::Delete => {
                self.acknowledged = stream.acknowledge_everywhere(ids.to_vec())
            }
            ReferencePolicy::Keep => {}
        }

        let delete = |&id: &Id| {
            if referenced.binary_search(&id).is_ok() {
                Outcome::Referenced
            } else if stream.remove(&[id]) == 0 {
                Outcome::NotFound
            } else {
                self.deleted.push(id);
                Outcome::Deleted
            }
        };
        ids.iter().map(delete).collect()
    }

    /// Like `delete`, but only for the entries that are pending in the group `name`.
    fn acknowledge_and_delete(
        &mut self,
        stream: &mut Stream,
        name: &[u8],
        ids: &[Id],
        references: ReferencePolicy,
    ) -> Vec<Outcome> {
        let (group, _, _) = stream.group_mut(name).expect("the caller has found the group");
        let (positions, pending_ids): (Vec<usize>, Vec<Id>) =
            ids.iter().copied().enumerate().filter(|&(_, id)| group.remove_pending(id)).unzip();

        let mut outcomes = vec![Outcome::NotFound; ids.len()];
        for (position, outcome) in
            positions.into_iter().zip(self.delete(stream, &pending_ids, references))
        {
            outcomes[position] = match outcome {
                Outcome::Referenced => Outcome::Referenced,
                // As in Redis, a pending entry that was deleted earlier counts as deleted.
                Outcome::Deleted | Outcome::NotFound => Outcome::Deleted,
            };
        }
        if !pending_ids.is_empty() {
            self.acknowledged.push((name.into(), pending_ids));
        }
        outcomes
    }
}

/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id …]
pub(crate) fn xdelex(ctx: &mut Context<'_>) -> Result<(), Error> {
    delete(ctx, None)
}

/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id …]
pub(crate) fn xackdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    delete(ctx, Some(ctx.args.at(2)))
}

/// Runs XACKDEL for `group`, or XDELEX if `group` is `None`.
fn delete(ctx: &mut Context<'_>, group: Option<&[u8]>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let exists = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(record) => {
            let stream = stream_of(&record)?;
            group.is_none_or(|name| stream.group(name).is_some())
        }
        None => false,
    };

    let Options { references, ids } = Options::parse(ctx.cursor(2 + usize::from(group.is_some())))?;
    let reply = &mut ctx.client.reply;
    let record = match ctx.core.keyspace.lookup_again(db, &key) {
        Some(record) if exists => record,
        _ => {
            reply.array(ids.len());
            for _ in &ids {
                reply.int(Outcome::NotFound as i64);
            }
            return Ok(());
        }
    };

    let stream = stream_mut(record)?;
    let ids = ids::parse_all(ids.into_iter())?;
    let mut changes = Changes::default();
    let outcomes = match group {
        Some(group) => changes.acknowledge_and_delete(stream, group, &ids, references),
        None => changes.delete(stream, &ids, references),
    };

    reply.array(outcomes.len());
    for outcome in outcomes {
        reply.int(outcome as i64);
    }
    report(ctx, &key, &changes.acknowledged, &changes.deleted);
    Ok(())
}

/// Counts and propagates the changes. `acknowledged` has the IDs by group name.
fn report(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    acknowledged: &[(Box<[u8]>, Vec<Id>)],
    deleted: &[Id],
) {
    if !deleted.is_empty() {
        changed(ctx, "xdel", key, deleted.len() as u64);
    } else if !acknowledged.is_empty() {
        ctx.core.keyspace.dirty += 1;
    }
    ctx.core.keyspace.track_pending_entries(ctx.client.db, key);
    propagate_acknowledged(ctx, key, acknowledged);
    propagate_ids(ctx, &[b"XDEL", key.bytes()], deleted);
}
