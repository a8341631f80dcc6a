//! TS.CREATERULE and TS.DELETERULE.

use base::numbers::parse_i64;
use base::resp::Error;
use engine::dispatch::linked_keys::{LinkedKey, NamedKey};
use engine::module::{Context, values};
use storage::keyspace::Key;
use storage::keyspace::audit::KeyAccess;

use super::{Links, Rule, accepts, crosses_slots, expire_linked, incoming, peek};
use crate::aggregate::{Aggregator, Buckets};
use crate::errors::{missing_key, tsdb};
use crate::series;
use crate::settings::unparsable;

/// TS.CREATERULE source destination AGGREGATION aggregator duration [alignment]
pub fn createrule(ctx: &mut Context<'_>) -> Result<(), Error> {
    let rule = parse_rule(ctx)?;
    let source = ctx.key(1);
    let destination = ctx.key(2);
    if source.bytes() == destination.bytes() {
        return Err(tsdb("the source key and destination key should be different"));
    }

    let source_role = live_role(ctx, &source)?;
    if source_role == Some(RuleRole::Destination) {
        return Err(tsdb("the source key already has a source rule"));
    }
    match live_role(ctx, &destination)? {
        Some(RuleRole::Source) => return Err(tsdb("the destination key already has a dst rule")),
        Some(RuleRole::Destination) => {
            return Err(tsdb("the destination key already has a src rule"));
        }
        None => {}
    }

    // A copy still has the rules of its original, which must not pass for its own.
    if source_role.is_none() {
        series::edit(ctx, &source)?.links.take_if(|links| *links.own_name != *source.bytes());
    }

    link(ctx, &source, &destination, rule)?;
    values::changed(ctx, &source, "ts.createrule:src");
    values::changed(ctx, &destination, "ts.createrule:dest");
    ctx.client.reply.ok();
    Ok(())
}

fn parse_rule(ctx: &Context<'_>) -> Result<Rule, Error> {
    let args = ctx.args;
    if args.len() > 7 || !args.at(3).eq_ignore_ascii_case(b"AGGREGATION") {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    let duration = parse_i64(args.at(5)).ok_or_else(|| unparsable("AGGREGATION"))?;
    let aggregator =
        Aggregator::parse(args.at(4)).ok_or_else(|| tsdb("Unknown aggregation type"))?;
    if duration <= 0 {
        return Err(tsdb("bucketDuration must be greater than zero"));
    }
    let alignment = args.get(6).map_or(Some(0), parse_i64).filter(|&alignment| alignment >= 0);
    let alignment = alignment.ok_or_else(|| unparsable("alignTimestamp"))?;

    let buckets = Buckets { duration: duration as u64, alignment: alignment as u64 };
    Ok(Rule::new(args.at(2), aggregator, buckets))
}

#[derive(PartialEq, Eq)]
pub enum RuleRole {
    Source,
    Destination,
}

/// Returns the part that an existing series plays in live rules, for a write command.
pub fn live_role(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<Option<RuleRole>, Error> {
    series::edit(ctx, key)?;
    expire_linked(ctx, key);

    let keyspace = ctx.core.keyspace();
    let db = ctx.client.db;
    let series = peek(keyspace, db, key.bytes()).ok_or_else(missing_key)?;
    if incoming(keyspace, db, key.bytes(), series).is_some() {
        return Ok(Some(RuleRole::Destination));
    }
    if series.rules().iter().any(|rule| accepts(keyspace, db, key.bytes(), &rule.destination)) {
        return Ok(Some(RuleRole::Source));
    }
    Ok(None)
}

/// Stores both ends of a new rule. This replaces the links that would contradict it, which the
/// caller has found not to be live.
pub fn link(ctx: &mut Context, source: &Key, destination: &Key, rule: Rule) -> Result<(), Error> {
    let links = series::edit(ctx, source)?.links.get_or_insert_default();
    links.own_name = source.bytes().into();
    links.source = None;
    links.rules.retain(|old| old.destination != rule.destination);
    links.rules.reserve_exact(1);
    links.rules.push(rule);

    series::edit(ctx, destination)?.links = Some(Box::new(Links {
        own_name: destination.bytes().into(),
        source: Some(source.bytes().into()),
        rules: Vec::new(),
    }));
    Ok(())
}

/// Finds the destination of TS.DELETERULE. It does not count as a named key, because a rule that
/// crosses slots could otherwise not be deleted.
pub fn deleted_destination(named: &NamedKey<'_>, out: &mut Vec<LinkedKey>) {
    if let Some(name) = named.args.get(2) {
        out.push(LinkedKey { name: name.into(), access: KeyAccess::Change });
    }
}

/// TS.DELETERULE source destination
pub fn deleterule(ctx: &mut Context<'_>) -> Result<(), Error> {
    let db = ctx.client.db;
    let source = ctx.key(1);
    let destination = ctx.key(2);
    let no_rule = || tsdb("compaction rule does not exist");

    let mut rules = series::edit(ctx, &source)?.rules().iter();
    let index = rules.position(|rule| *rule.destination == *destination.bytes());
    let index = index.ok_or_else(no_rule)?;

    let keyspace = ctx.core.keyspace();
    let series = peek(keyspace, db, source.bytes()).ok_or_else(missing_key)?;
    let is_live = ctx.slot_of(&source) == ctx.slot_of(&destination)
        && accepts(keyspace, db, source.bytes(), destination.bytes());
    if !is_live
        && !ctx.client.replays()
        && !crosses_slots(ctx, &source, series, &series.rules()[index])
    {
        return Err(no_rule());
    }

    if let Some(links) = &mut series::edit(ctx, &source)?.links {
        links.rules.remove(index);
        links.rules.shrink_to_fit();
    }
    values::changed(ctx, &source, "ts.deleterule:src");

    if is_live {
        series::edit(ctx, &destination)?.links = None;
        values::changed(ctx, &destination, "ts.deleterule:dest");
    }
    ctx.client.reply.ok();
    Ok(())
}
