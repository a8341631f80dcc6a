//! FT.CONFIG, the legacy interface to the `search-*` directives.

use ::commands::config::set_directives;
use base::glob;
use base::resp::Error;
use node::dispatch::Context;

use crate::schema::arguments::error;

/// Each FT.CONFIG option, with the directive that it maps to.
const OPTIONS: [(&str, &str); 3] = [
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("TIMEOUT", "search-timeout"),
];

/// FT.CONFIG GET pattern
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let pattern = ctx.args.at(2).to_ascii_uppercase();
    let found = OPTIONS.iter().filter(|(option, _)| glob::matches(&pattern, option.as_bytes()));

    let out = &mut ctx.client.reply;
    let map = out.keyed_deferred();
    for (option, directive) in found.clone() {
        out.keyed();
        out.bulk(option.as_bytes());
        out.bulk(&ctx.core.config.get(directive).expect("the directive exists"));
    }
    out.end(map, found.count());
    Ok(())
}

/// FT.CONFIG SET option value
pub fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found =
        OPTIONS.iter().find(|(option, _)| option.as_bytes().eq_ignore_ascii_case(ctx.args.at(2)));
    let (_, directive) = found.ok_or_else(|| error("Invalid option"))?;
    set_directives(ctx, &[(directive.as_bytes(), ctx.args.at(3))])
}
