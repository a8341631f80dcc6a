//! The FT.* command table and its handlers.
//!
//! Each index belongs to one database. To use an index, a user needs ACL permission to read all
//! keys with the prefixes of that index.

mod definitions;
mod documents;
mod queries;
mod rounds;
mod settings;

use base::resp::Error;
use config::acl::Access;
use engine::dispatch::declare::*;
use engine::module::{Context, Handler, ModuleCore};
pub use queries::adapt_request;

use crate::index::{Index, IndexLayout, IndexSerial};
use crate::schema::arguments::{error, shown};
use crate::suggestions::commands as suggestions;
use crate::{GROUP_NAME, SearchAccess};

/// Finds the index named by the argument at position `at`. Fails if it does not exist, or if the
/// user lacks `access` to its keys.
fn find_index(ctx: &mut Context<'_>, at: usize, access: Access) -> Result<IndexSerial, Error> {
    ctx.update_indexes();
    let index = ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(at));
    let index = index.ok_or_else(|| missing_index(ctx, at))?;
    let serial = index.serial;
    let layout = index.layout().clone();

    check_permissions(ctx, &layout, access)?;
    Ok(serial)
}

fn index_of(core: &ModuleCore, serial: IndexSerial) -> &Index {
    core.search().indexes.get(serial).expect("the running command has found the index")
}

/// Returns the error for an unknown index. Client libraries match on these texts, and expect
/// different ones from different commands.
fn missing_index(ctx: &Context<'_>, at: usize) -> Error {
    match ctx.command.full_name {
        "ft.info" => error("Unknown index name: index not found"),
        _ if ctx.command.policy == Policy::Definition => error("Unknown index name"),
        _ => error(format_args!("{}: no such index", shown(ctx.args.at(at)))),
    }
}

/// Fails, and adds an entry to the ACL log, unless the user has `access` to all prefixes of an
/// index.
fn check_permissions(
    ctx: &mut Context<'_>,
    layout: &IndexLayout,
    access: Access,
) -> Result<(), Error> {
    let Some(prefix) = layout.prefixes().find(|prefix| !ctx.may_use_prefix(prefix, access)) else {
        return Ok(());
    };
    ctx.log_denied_keys(&[prefix, b"*"].concat());
    let verb = if access.contains(Access::WRITE) { "change" } else { "query" };
    Err(error(format_args!(
        "NOPERM User does not have the required permissions to {verb} the index"
    )))
}

/// Fails unless the user has `access` to the dictionary that the argument at position `at` names. A
/// dictionary belongs to no index, so the user's key patterns apply to its name.
fn check_dictionary(ctx: &mut Context<'_>, at: usize, access: Access) -> Result<(), Error> {
    let name = ctx.args.at(at);
    if ctx.may_use_key(name, access) {
        return Ok(());
    }
    ctx.log_denied_keys(name);
    Err(error("NOPERM No permissions to access a dictionary"))
}

const SINCE: &str = "8.0.0";

const fn command(name: &'static str, arity: i32, handler: Handler) -> Command {
    Command::of_module(name, arity, handler).since(SINCE, Group::Extension(GROUP_NAME))
}

/// Declares a command that reads an index or the catalog.
const fn query(name: &'static str, arity: i32, handler: Handler) -> Command {
    command(name, arity, handler).flags(&[READONLY, TOUCHES_ARBITRARY_KEYS]).policy(Policy::Query)
}

/// Declares a command that modifies the catalog.
const fn definition(name: &'static str, arity: i32, handler: Handler) -> Command {
    command(name, arity, handler).flags(&[WRITE]).policy(Policy::Definition)
}

const CONFIG_SUBCOMMANDS: &[Command] = &[
    command("ft.config|get", 3, settings::get)
        .summary("Returns search configuration options.")
        .syntax("pattern")
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT]),
    command("ft.config|help", 3, settings::help)
        .summary("Describes search configuration options.")
        .syntax("pattern")
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT]),
    settings::SET,
];

const CURSOR_SUBCOMMANDS: &[Command] = &[
    query("ft.cursor|del", 4, queries::cursor_del)
        .summary("Deletes a cursor.")
        .syntax("index:string cursor")
        .complexity("O(1)"),
    query("ft.cursor|read", -4, queries::cursor_read)
        .summary("Returns the next rows of a cursor.")
        .syntax("index:string cursor [COUNT count]")
        .complexity("O(N) for N rows")
        .flags(&[MOVES_CURSOR]),
];

pub const COMMANDS: &[Command] = &[
    query("ft._list", 1, definitions::list)
        .summary("Lists the indexes of the database.")
        .complexity("O(N) for N indexes"),
    query("ft.aggregate", -3, queries::aggregate)
        .summary("Groups, sorts and transforms the documents that match a query.")
        .syntax("index:string query [step...]")
        .complexity("O(N) for N matching documents"),
    definition("ft.aliasadd", 3, definitions::aliasadd)
        .summary("Gives an index another name.")
        .syntax("alias index:string")
        .complexity("O(1)")
        .flags(&[DENYOOM]),
    definition("ft.aliasdel", 2, definitions::aliasdel)
        .summary("Removes an alias.")
        .syntax("alias")
        .complexity("O(1)"),
    query("ft.aliaslist", 2, definitions::aliaslist)
        .summary("Lists the aliases of an index.")
        .syntax("index:string")
        .complexity("O(N) for N aliases in the database"),
    definition("ft.aliasupdate", 3, definitions::aliasupdate)
        .summary("Points an alias to an index, replacing its previous target.")
        .syntax("alias index:string")
        .complexity("O(1)")
        .flags(&[DENYOOM]),
    definition("ft.alter", -6, definitions::alter)
        .summary("Adds fields to an index.")
        .syntax("index:string [SKIPINITIALSCAN] SCHEMA ADD definition...")
        .complexity("O(N) for N keys, in the background")
        .flags(&[DENYOOM]),
    definition("ft.create", -5, definitions::create)
        .summary("Creates an index on hashes or JSON documents.")
        .syntax("index:string [option...] SCHEMA definition...")
        .complexity("O(N) for N keys, in the background")
        .flags(&[DENYOOM]),
    command("ft.del", -3, documents::del)
        .summary("Deletes a key.")
        .syntax("index:string key [DD]")
        .complexity("O(1)")
        .flags(&[WRITE])
        .keys(&[KeySpec::key(2, &[RM, DELETE])]),
    definition("ft.dictadd", -3, definitions::dictadd)
        .summary("Adds terms to a dictionary for FT.SPELLCHECK.")
        .syntax("dict term...")
        .complexity("O(N) for N terms in the dictionary")
        .flags(&[DENYOOM]),
    definition("ft.dictdel", -3, definitions::dictdel)
        .summary("Removes terms from a dictionary.")
        .syntax("dict term...")
        .complexity("O(N) for N terms in the dictionary"),
    query("ft.dictdump", 2, definitions::dictdump)
        .summary("Returns the terms of a dictionary.")
        .syntax("dict")
        .complexity("O(N) for N terms"),
    definition("ft.dropindex", -2, definitions::dropindex)
        .audited(Audit::ALL)
        .summary("Removes an index, and with DD its keys.")
        .syntax("index:string [DD]")
        .complexity("O(1), or O(N) for N deleted keys")
        .flags(&[CHANGES_OTHER_KEYS, TOUCHES_ARBITRARY_KEYS])
        .reach(DbReach::Selected)
        .categories(&[DANGEROUS]),
    query("ft.explain", -3, queries::explain)
        .summary("Shows how a query is parsed.")
        .syntax("index:string query [option...]")
        .complexity("O(1)"),
    query("ft.explaincli", -3, queries::explaincli)
        .summary("Shows how a query is parsed, as a list of lines.")
        .syntax("index:string query [option...]")
        .complexity("O(1)"),
    query("ft.hybrid", -7, queries::hybrid)
        .summary("Combines the results of a text query and a vector query into one ranking.")
        .syntax("index:string SEARCH query VSIM field vector [option...]")
        .complexity("O(N) for N matching documents"),
    query("ft.info", 2, queries::info)
        .summary("Returns the definition and the statistics of an index.")
        .syntax("index:string")
        .complexity("O(1)"),
    command("ft.mget", -3, documents::mget)
        .summary("Returns the contents of keys that belong to an index.")
        .syntax("index:string key...")
        .complexity("O(N) for N fields")
        .flags(&[READONLY])
        .keys(&[KeySpec::range(2, -1, 1, &[RO, ACCESS])]),
    query("ft.profile", -5, queries::profile)
        .summary("Runs a query, and reports where its time was spent.")
        .syntax("index:string type [LIMITED] QUERY query [option...]")
        .complexity("O(N) for N matching documents"),
    query("ft.search", -3, queries::search)
        .summary("Returns the documents that match a query.")
        .syntax("index:string query [option...]")
        .complexity("O(N) for N matching documents"),
    query("ft.spellcheck", -3, queries::spellcheck)
        .summary("Suggests terms for the words of a query that no document has.")
        .syntax("index:string query [option...]")
        .complexity("O(N) for N terms in the index"),
    command("ft.sugadd", -4, suggestions::add)
        .summary("Adds a string to a dictionary of suggestions.")
        .syntax("key string score:double [INCR] [PAYLOAD payload]")
        .complexity("O(log N) for N suggestions")
        .flags(&[WRITE, DENYOOM])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    command("ft.sugdel", 3, suggestions::del)
        .summary("Removes a string from a dictionary of suggestions.")
        .syntax("key string")
        .complexity("O(log N) for N suggestions")
        .flags(&[WRITE])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    command("ft.sugget", -3, suggestions::get)
        .summary("Returns the best suggestions for a prefix.")
        .syntax("key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [TRIM] [MAX count:integer]")
        .complexity("O(M log N) for M results from N suggestions")
        .flags(&[READONLY])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    command("ft.suglen", 2, suggestions::len)
        .summary("Returns the number of suggestions in a dictionary.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[READONLY])
        .keys(&[KeySpec::key(1, &[RO])]),
    query("ft.syndump", 2, definitions::syndump)
        .summary("Returns the synonyms of an index.")
        .syntax("index:string")
        .complexity("O(N) for N synonyms"),
    definition("ft.synupdate", -4, definitions::synupdate)
        .summary("Adds terms to a group of synonyms.")
        .syntax("index:string group [SKIPINITIALSCAN] term...")
        .complexity("O(N) for N synonyms")
        .flags(&[DENYOOM]),
    query("ft.tagvals", 3, queries::tagvals)
        .summary("Returns all tags of a field.")
        .syntax("index:string field")
        .complexity("O(N) for N tags")
        .categories(&[DANGEROUS]),
    Command::container("ft.config", CONFIG_SUBCOMMANDS)
        .summary("A container for search configuration commands.")
        .since(SINCE, Group::Extension(GROUP_NAME))
        .complexity("Depends on the subcommand"),
    Command::container("ft.cursor", CURSOR_SUBCOMMANDS)
        .summary("A container for FT.AGGREGATE cursor commands.")
        .since(SINCE, Group::Extension(GROUP_NAME))
        .complexity("Depends on the subcommand"),
];
