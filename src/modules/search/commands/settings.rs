//! FT.CONFIG, the legacy interface to the `search-*` directives.

use ::commands::config::set_directives;
use base::glob;
use base::resp::Error;
use config::Directive;
use engine::dispatch;
use engine::dispatch::declare::*;
use engine::module::Context;

use super::SINCE;
use crate::schema::arguments::error;
use crate::{GROUP_NAME, directives};

/// The name of an option is that of its directive without the prefix, in upper case and with
/// underscores, except for these.
const IRREGULAR_OPTIONS: [(&str, &str); 11] = [
    ("FORKGC_SLEEP_BEFORE_EXIT", "search-fork-gc-sleep-before-exit"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXDOCTABLESIZE", "search-max-doctablesize"),
    ("MAXEXPANSIONS", "search-max-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MINPREFIX", "search-min-prefix"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("SEARCH_IO_THREADS", "search-io-threads"),
    ("SEARCH_THREADS", "search-threads"),
];

/// Returns each option with its directive.
fn options() -> impl Iterator<Item = (String, &'static Directive)> + Clone {
    directives::ALL.iter().map(|directive| {
        let option = match IRREGULAR_OPTIONS.iter().find(|(_, name)| *name == directive.name) {
            Some((option, _)) => option.to_string(),
            None => directive.name["search-".len()..].replace('-', "_").to_ascii_uppercase(),
        };
        (option, *directive)
    })
}

/// FT.CONFIG GET pattern
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let pattern = ctx.args.at(2).to_ascii_uppercase();
    let found = options().filter(|(option, _)| glob::matches(&pattern, option.as_bytes()));

    let out = &mut ctx.client.reply;
    let map = out.keyed_deferred();
    for (option, directive) in found.clone() {
        out.keyed();
        out.bulk(option.as_bytes());
        out.bulk(&ctx.core.config().get(directive.name).expect("the directive exists"));
    }
    out.end(map, found.count());
    Ok(())
}

/// FT.CONFIG HELP pattern
pub fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    let pattern = ctx.args.at(2).to_ascii_uppercase();
    let found = options().filter(|(option, _)| glob::matches(&pattern, option.as_bytes()));

    let out = &mut ctx.client.reply;
    out.array(found.clone().count());
    for (option, directive) in found {
        out.array(5);
        for text in [&option, "Description", directive.description, "Value"] {
            out.simple(text);
        }
        out.bulk(&ctx.core.config().get(directive.name).expect("the directive exists"));
    }
    Ok(())
}

/// FT.CONFIG SET is CONFIG SET under another name, so it needs the context of a built-in command.
pub const SET: Command = Command::new("ft.config|set", 4, set)
    .since(SINCE, Group::Extension(GROUP_NAME))
    .audited(Audit::ALL)
    .summary("Sets a search configuration option.")
    .syntax("option value")
    .complexity("O(1)")
    .flags(&[ADMIN, NOSCRIPT, SHARES]);

/// FT.CONFIG SET option value
fn set(ctx: &mut dispatch::Context<'_>) -> Result<(), Error> {
    let found =
        options().find(|(option, _)| option.as_bytes().eq_ignore_ascii_case(ctx.args.at(2)));
    let (_, directive) = found.ok_or_else(|| error("Invalid option"))?;

    // Only this command lets -1 stand for the highest limit.
    let highest = i32::MAX.to_string();
    let value = match ctx.args.at(3) {
        b"-1" if directive.name == directives::MAX_SEARCH_RESULTS.name => highest.as_bytes(),
        value => value,
    };
    set_directives(ctx, &[(directive.name.as_bytes(), value)])
}
