//! Compaction rules, which aggregate the samples of a *source* series into a *destination*.
//!
//! The source stores the rule with its open bucket, and the destination stores the source's name.
//! The two are linked keys (`engine::dispatch::linked_keys`), so a rule is *live* only while each
//! names the other. A rule that is not live is invisible, and is dropped when it would next write.
//!
//! Only the command that changes the source is propagated. A replica has the same open buckets, and
//! therefore computes the same compactions.

pub mod commands;
pub mod policy;
mod rule;

use base::resp::Error;
use engine::dispatch::linked_keys::{self, LinkedKey, NamedKey};
use engine::module::Context;
use storage::keyspace::audit::KeyAccess;
use storage::keyspace::{Key, Keyspace};

pub use self::rule::{DestinationEdit, OpenBucket, Rule};
use crate::samples::Sample;
use crate::series::{self, Series};
use crate::{directives, errors, write};

/// The part that a series plays in compaction rules.
#[derive(Clone, Debug, Default)]
pub struct Links {
    /// The name under which the other ends know this series. A copy has another name.
    pub own_name: Box<[u8]>,
    pub source: Option<Box<[u8]>>,
    /// Their destinations are distinct.
    pub rules: Vec<Rule>,
}

impl Links {
    pub fn is_empty(&self) -> bool {
        self.source.is_none() && self.rules.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        let names_bytes = self.own_name.len() + self.source.as_ref().map_or(0, |name| name.len());
        let rules_bytes: usize = self.rules.iter().map(Rule::heap_bytes).sum();
        size_of::<Links>() + names_bytes + self.rules.capacity() * size_of::<Rule>() + rules_bytes
    }

    /// Follows a RENAME, which has also ended any link to the key that it has overwritten.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) {
        self.source.take_if(|source| **source == *to);
        self.rules.retain(|rule| *rule.destination != *to);

        let destinations = self.rules.iter_mut().map(|rule| &mut rule.destination);
        for name in destinations.chain(&mut self.source).chain([&mut self.own_name]) {
            if **name == *from {
                *name = to.into();
            }
        }
    }
}

/// Returns the series at a key, without any side effect.
pub fn peek<'k>(keyspace: &'k Keyspace, db: usize, name: &[u8]) -> Option<&'k Series> {
    keyspace.peek(db, &keyspace.key(name))?.value().extension()
}

/// Returns the live rule that writes to `series`, whose key is `name`.
pub fn incoming<'k>(
    keyspace: &'k Keyspace,
    db: usize,
    name: &[u8],
    series: &Series,
) -> Option<&'k Rule> {
    peek(keyspace, db, series.source()?)?.rules().iter().find(|rule| *rule.destination == *name)
}

/// Returns the open bucket of a compaction, for the option LATEST.
pub fn latest(keyspace: &Keyspace, db: usize, name: &[u8], series: &Series) -> Option<Sample> {
    incoming(keyspace, db, name, series)?.latest()
}

/// Whether the series `destination` names `source`, which makes a rule between them live.
pub fn accepts(keyspace: &Keyspace, db: usize, source: &[u8], destination: &[u8]) -> bool {
    source != destination
        && peek(keyspace, db, destination).and_then(Series::source) == Some(source)
}

/// Deletes the linked keys of a series that have expired. A write calls this before it depends on
/// whether a rule is live, so that replicas, which do not judge expiry, come to the same result.
pub fn expire_linked(ctx: &mut Context<'_>, key: &Key<'_>) {
    let db = ctx.client.db;
    let mut linked = Vec::new();
    linked_keys::read(&NamedKey { core: ctx.core, db, key, args: ctx.args }, &mut linked);

    for LinkedKey { name, .. } in &linked {
        let other = ctx.core.keyspace().key(name);
        linked_keys::probe(ctx.core.keyspace_mut(), db, &other);
    }
}

/// Whether a command on `key` may write the key `name`, which requires the same slot. A replayed
/// command may come from a standalone server, which has no such limit.
fn is_reachable(ctx: &Context<'_>, key: &Key<'_>, name: &[u8]) -> bool {
    let keyspace = ctx.core.keyspace();
    !keyspace.is_cluster()
        || ctx.client.replays()
        || keyspace.sharding().slot_of(ctx.client.db, name) == ctx.slot_of(key)
}

/// Whether a rule of the series at `key` leads to another slot. Such a rule can only come from the
/// data of a standalone server.
pub fn crosses_slots(ctx: &Context<'_>, key: &Key<'_>, series: &Series, rule: &Rule) -> bool {
    let is_original = series.links.as_ref().is_some_and(|links| *links.own_name == *key.bytes());
    is_original && !is_reachable(ctx, key, &rule.destination)
}

/// Refuses a write whose compaction would silently be lost.
pub fn check_slots(ctx: &Context<'_>, key: &Key<'_>, series: &Series) -> Result<(), Error> {
    if series.rules().iter().any(|rule| crosses_slots(ctx, key, series, rule)) {
        return Err(errors::tsdb(
            "the destination of a compaction rule is in another hash slot. Remove the rule with \
             TS.DELETERULE, and give both keys the same hash tag",
        ));
    }
    Ok(())
}

/// The edits that a change of a source has caused, each with the name of its destination.
pub type PendingEdits = Vec<(Box<[u8]>, DestinationEdit)>;

/// Applies edits to the destinations of `source`, and drops the rules that turn out not to be live.
pub fn apply(ctx: &mut Context<'_>, source: &Key<'_>, edits: PendingEdits) -> Result<(), Error> {
    let db = ctx.client.db;
    let mut dead = std::collections::BTreeSet::new();

    for (name, edit) in &edits {
        let key = ctx.core.keyspace().key(name);
        linked_keys::probe(ctx.core.keyspace_mut(), db, &key);
        if !accepts(ctx.core.keyspace(), db, source.bytes(), name) {
            dead.insert(name);
            continue;
        }

        let destination = series::edit(ctx, &key)?;
        // Only a crafted file gives a destination rules of its own. They do not follow this edit.
        for rule in destination.links.iter_mut().flat_map(|links| &mut links.rules) {
            rule.forget_checkpoint();
        }

        match *edit {
            DestinationEdit::Store(sample) => {
                if sample.timestamp >= destination.retention_start() {
                    destination.store(sample);
                    write::samples_changed(ctx, &key, "ts.add:dest");
                }
            }
            DestinationEdit::Remove(from, to) => {
                if destination.samples.remove(from, to, destination.settings.format) > 0 {
                    write::samples_changed(ctx, &key, "ts.del");
                }
            }
        }
    }

    if !dead.is_empty()
        && let Some(links) = &mut series::edit(ctx, source)?.links
    {
        links.rules.retain(|rule| !dead.contains(&rule.destination));
    }
    if ctx.core.has_tracking_clients() {
        invalidate_latest(ctx, source);
    }
    Ok(())
}

/// Invalidates the cached replies about the destinations, since LATEST shows their open buckets.
fn invalidate_latest(ctx: &mut Context<'_>, source: &Key<'_>) {
    let db = ctx.client.db;
    let mut linked = Vec::new();
    destinations(&NamedKey { core: ctx.core, db, key: source, args: ctx.args }, &mut linked);

    for key in linked.iter().filter(|key| key.access == KeyAccess::Change) {
        ctx.core.keyspace_mut().invalidate_cached(db, &key.name);
    }
}

fn stored<'a>(named: &NamedKey<'a>) -> Option<&'a Series> {
    named.core.keyspace().peek_stored(named.db, named.key)?.value().extension()
}

/// Finds the linked keys of a query, which reads the source of a compaction if it has LATEST.
pub fn sources(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    // This runs for each key, so searching a long request would take quadratic time. Such a request
    // is assumed to have the option.
    const SEARCHED_ARGS_MAX: usize = 32;
    let is_long = named.args.len() > SEARCHED_ARGS_MAX;
    let mut words = named.args.iter_from(0);
    if stored(named).and_then(Series::source).is_some()
        && (is_long || words.any(|word| word.eq_ignore_ascii_case(b"LATEST")))
    {
        linked_keys::read(named, out);
    }
}

/// Finds the linked keys of a command that changes samples. It only reads the source of a
/// compaction, because IGNORE does not apply while the rule is live.
pub fn destinations(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    match stored(named) {
        Some(series) if !series.rules().is_empty() => linked_keys::changed(named, out),
        Some(series) if series.source().is_some() => linked_keys::read(named, out),
        _ => {}
    }
}

/// Like [`destinations`], for a command that creates a missing series with its default rules.
pub fn new_destinations(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    destinations(named, out);

    // A series that has expired is created anew.
    let record = named.core.keyspace().peek_stored(named.db, named.key);
    let now_ms = named.core.now().unix_ms() as i64;
    if record.is_none_or(|record| record.expire_at().is_some_and(|at_ms| at_ms <= now_ms)) {
        for rule in directives::compaction_policy(named.core.config()) {
            let name = rule.destination(named.key.bytes());
            out.push(LinkedKey { name, access: KeyAccess::Change });
        }
    }
}
