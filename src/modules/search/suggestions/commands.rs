//! The `FT.SUG*` command handlers.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error};
use engine::module::Context;
use engine::module::values::{changed, read, store, write};

use super::TEXT_BYTES_MAX;
use super::lookup::Lookup;
use super::tree::{Entry, SuggestionTree};
use crate::schema::arguments::{error, keyword, shown};

const DEFAULT_RESULTS: usize = 5;
/// TRIM drops the results whose score is lower than the best by more than this factor.
const TRIM_FACTOR: f32 = 10.0;
const MISSING_VALUE: &str = "Expected an argument, but none provided";

fn invalid_score() -> Error {
    Error::err("invalid score")
}

fn check_length(text: &[u8]) -> Result<(), Error> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Error::err(format_args!("A suggestion is limited to {TEXT_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// FT.SUGADD key string score [INCR] [PAYLOAD payload]
pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let text = ctx.args.at(2);
    let mut cursor = ctx.cursor(4);
    let mut is_increment = false;
    let mut payload: &[u8] = &[];
    while let Some(option) = cursor.next() {
        match &keyword(option)[..] {
            "INCR" => is_increment = true,
            "PAYLOAD" => {
                let missing = || error(format_args!("Invalid payload: {MISSING_VALUE}"));
                payload = cursor.next().ok_or_else(missing)?;
            }
            _ => return Err(error(format_args!("Unknown argument `{}`", shown(option)))),
        }
    }
    let score = parse_f64(ctx.args.at(3)).ok_or_else(invalid_score)? as f32;
    check_length(text)?;

    // As in Redis, these add nothing, although they create the key.
    let is_ignored = text.is_empty() || score == 0.0;
    let length = match write::<SuggestionTree>(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
        Some(tree) if is_ignored => {
            ctx.client.reply.int(tree.len() as i64);
            return Ok(());
        }
        Some(tree) => {
            let old = tree.get(text);
            let score = match old {
                Some(old) if is_increment => old.score + score,
                _ => score,
            };
            if score.is_nan() {
                return Err(invalid_score());
            }
            tree.insert(match old {
                Some(old) if payload.is_empty() => old.with_score(score),
                _ => Entry::new(text, score, payload),
            });
            tree.len()
        }
        None => {
            let mut tree = SuggestionTree::default();
            if !is_ignored {
                tree.insert(Entry::new(text, score, payload));
            }
            store(ctx, &key, Box::new(tree));
            usize::from(!is_ignored)
        }
    };

    changed(ctx, &key, "ft.sugadd");
    ctx.client.reply.int(length as i64);
    Ok(())
}

/// FT.SUGDEL key string. As in Redis, the key remains when its last entry is gone.
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let text = ctx.args.at(2);
    let tree = write::<SuggestionTree>(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    let is_removed = text.len() <= TEXT_BYTES_MAX && tree.is_some_and(|tree| tree.remove(text));
    if is_removed {
        changed(ctx, &key, "ft.sugdel");
    }
    ctx.client.reply.int(i64::from(is_removed));
    Ok(())
}

/// FT.SUGLEN key
pub fn len(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let tree = read::<SuggestionTree>(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    ctx.client.reply.int(tree.map_or(0, SuggestionTree::len) as i64);
    Ok(())
}

#[derive(Default)]
struct GetOptions {
    is_fuzzy: bool,
    is_trimmed: bool,
    has_scores: bool,
    has_payloads: bool,
    results_max: usize,
}

impl GetOptions {
    fn parse(mut cursor: Cursor<'_>) -> Result<GetOptions, Error> {
        let mut options = GetOptions { results_max: DEFAULT_RESULTS, ..GetOptions::default() };
        while let Some(option) = cursor.next() {
            match &keyword(option)[..] {
                "FUZZY" => options.is_fuzzy = true,
                "TRIM" => options.is_trimmed = true,
                "WITHSCORES" => options.has_scores = true,
                "WITHPAYLOADS" => options.has_payloads = true,
                "MAX" => {
                    options.results_max = parse_max(cursor.next())
                        .map_err(|problem| error(format_args!("MAX: {problem}")))?;
                }
                _ => return Err(error(format_args!("Unrecognized argument: {}", shown(option)))),
            }
        }
        Ok(options)
    }
}

fn parse_max(value: Option<&[u8]>) -> Result<usize, &'static str> {
    match parse_i64(value.ok_or(MISSING_VALUE)?) {
        Some(count @ 1..) => Ok(count as usize),
        Some(_) => Err("Value is outside acceptable bounds"),
        None => Err("Could not convert argument to expected type"),
    }
}

/// FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [TRIM] [MAX count]
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let prefix = ctx.args.at(2);
    let options = GetOptions::parse(ctx.cursor(3))?;
    check_length(prefix)?;

    let budget = &mut ctx.budget();
    let reply = &mut ctx.client.reply;
    let Some(tree) = read::<SuggestionTree>(ctx.core.keyspace_mut(), ctx.client.db, &key)? else {
        reply.null();
        return Ok(());
    };

    let mut lookup = Lookup::new(tree, prefix, options.is_fuzzy, budget)?;
    let mut results: Vec<(&Entry, f32)> = Vec::new();
    while results.len() < options.results_max
        && let Some((entry, score)) = lookup.next(budget)?
    {
        if options.is_trimmed && results.first().is_some_and(|best| score < best.1 / TRIM_FACTOR) {
            break;
        }
        budget.allow_for_data(entry.text().len());
        results.push((entry, score));
    }

    let width = 1 + usize::from(options.has_scores) + usize::from(options.has_payloads);
    reply.array(results.len() * width);
    for (entry, score) in results {
        reply.bulk(entry.text());
        if options.has_scores {
            reply.double(score.into());
        }
        match entry.payload() {
            _ if !options.has_payloads => {}
            [] => reply.null(),
            payload => reply.bulk(payload),
        }
    }
    Ok(())
}
