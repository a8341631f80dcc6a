//! COMMAND: describes the commands to clients.

use base::glob;
use base::resp::{Error, Reply};
use engine::dispatch::command::Categories;
use engine::dispatch::declare::*;
use engine::dispatch::keyspec::{self, BeginSearch, Find, KeyFlags, KeySearch};
use engine::dispatch::syntax::{self, Argument, ArgumentType};
use engine::dispatch::{Context, Registered, Table};
use engine::module;

const COMMAND_SUBCOMMANDS: &[Command] = &[
    Command::new("command|count", 2, command_count)
        .summary("Returns the number of commands.")
        .since("2.8.13", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("command|docs", -2, command_docs)
        .summary("Returns the documentation of commands.")
        .syntax("[command-name...]")
        .since("7.0.0", Group::Server)
        .complexity("O(N) for N requested commands")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION])
        .tips(&["nondeterministic_output_order"]),
    Command::new("command|getkeys", -3, command_getkeys)
        .summary("Returns the keys of a full command line.")
        .syntax("command [arg...]")
        .since("2.8.13", Group::Server)
        .complexity("O(N) for N arguments")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("command|getkeysandflags", -3, command_getkeysandflags)
        .summary("Returns the keys of a full command line, and how the command uses them.")
        .syntax("command [arg...]")
        .since("7.0.0", Group::Server)
        .complexity("O(N) for N arguments")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("command|help", 2, command_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("command|info", -2, command_info)
        .summary("Describes the given commands.")
        .syntax("[command-name...]")
        .since("2.8.13", Group::Server)
        .complexity("O(N) for N requested commands")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION])
        .tips(&["nondeterministic_output_order"]),
    Command::new("command|list", -2, command_list)
        .summary("Lists the names of commands.")
        .syntax("[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]")
        .since("7.0.0", Group::Server)
        .complexity("O(N) for N commands")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION])
        .tips(&["nondeterministic_output_order"]),
];

pub const COMMANDS: &[Command] = &[Command::new("command", -1, command)
    .summary("Describes all commands.")
    .since("2.8.13", Group::Server)
    .complexity("O(N) for N commands")
    .flags(&[LOADING, STALE])
    .categories(&[CONNECTION])
    .tips(&["nondeterministic_output_order"])
    .subcommands(COMMAND_SUBCOMMANDS)];

pub fn command(ctx: &mut Context<'_>) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    reply.array(ctx.table.count());
    for registered in ctx.table.iter() {
        reply_info(reply, ctx.table, registered);
    }
    Ok(())
}

fn command_count(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.int(ctx.table.count() as i64);
    Ok(())
}

/// COMMAND INFO: describes the given commands, or all commands. The reply for an unknown command is
/// null.
fn command_info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let names = ctx.args.iter_from(2);
    if names.len() == 0 {
        return command(ctx);
    }

    let reply = &mut ctx.client.reply;
    reply.array(names.len());
    for name in names {
        match ctx.table.by_full_name(name) {
            Some(registered) => reply_info(reply, ctx.table, registered),
            None => reply.null(),
        }
    }
    Ok(())
}

/// COMMAND DOCS: describes the given commands, or all commands. Unknown commands are left out.
fn command_docs(ctx: &mut Context<'_>) -> Result<(), Error> {
    let names = ctx.args.iter_from(2);
    let reply = &mut ctx.client.reply;
    if names.len() == 0 {
        reply.map(ctx.table.count());
        for registered in ctx.table.iter() {
            reply_named_docs(reply, ctx.table, registered);
        }
        return Ok(());
    }

    let found = names.filter_map(|name| ctx.table.by_full_name(name));
    reply.map(found.clone().count());
    for registered in found {
        reply_named_docs(reply, ctx.table, registered);
    }
    Ok(())
}

/// The FILTERBY option of COMMAND LIST.
enum Filter<'a> {
    All,
    Module(&'a [u8]),
    /// ACLCAT. `None` stands for an unknown category: no command matches.
    Category(Option<Categories>),
    Pattern(&'a [u8]),
}

impl Filter<'_> {
    fn admits(&self, registered: &Registered) -> bool {
        match *self {
            Filter::All => true,
            Filter::Module(name) => module::all().iter().any(|module| {
                module.name.as_bytes() == name
                    && module.groups.contains(&registered.command.group.name())
            }),
            Filter::Category(category) => category
                .is_some_and(|category| registered.command.acl_categories().contains(category)),
            Filter::Pattern(pattern) => {
                glob::matches_nocase(pattern, registered.full_name.as_bytes())
            }
        }
    }
}

/// COMMAND LIST: lists the full names of commands and subcommands.
fn command_list(ctx: &mut Context<'_>) -> Result<(), Error> {
    let filter = parse_filter(ctx)?;

    let reply = &mut ctx.client.reply;
    let array = reply.array_deferred();
    let mut listed = 0;
    for top in ctx.table.iter() {
        for registered in std::iter::once(top).chain(ctx.table.subcommands(top)) {
            if filter.admits(registered) {
                reply.bulk(registered.full_name.as_bytes());
                listed += 1;
            }
        }
    }
    reply.end(array, listed);
    Ok(())
}

fn parse_filter<'a>(ctx: &Context<'a>) -> Result<Filter<'a>, Error> {
    if ctx.args.len() == 2 {
        return Ok(Filter::All);
    }
    if ctx.args.len() != 5 || !ctx.args.at(2).eq_ignore_ascii_case(b"filterby") {
        return Err(Error::Syntax);
    }
    let by = ctx.args.at(4);
    match ctx.args.at(3).to_ascii_lowercase().as_slice() {
        b"module" => Ok(Filter::Module(by)),
        b"aclcat" => Ok(Filter::Category(Categories::by_name(by))),
        b"pattern" => Ok(Filter::Pattern(by)),
        _ => Err(Error::Syntax),
    }
}

/// COMMAND GETKEYS: returns the keys of a full command line.
fn command_getkeys(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_keys(ctx, |reply, key, _| reply.bulk(key))
}

/// COMMAND GETKEYSANDFLAGS: returns the keys of a full command line with their flags.
fn command_getkeysandflags(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_keys(ctx, |reply, key, flags| {
        reply.array(2);
        reply.bulk(key);
        reply_names(reply, flags.names());
    })
}

/// Finds the keys in the command line after the subcommand, and lets `each` write every one.
fn reply_keys(
    ctx: &mut Context<'_>,
    each: impl Fn(&mut Reply, &[u8], KeyFlags),
) -> Result<(), Error> {
    let args = ctx.args.skip(2);
    let Some(registered) = ctx.table.lookup(args) else {
        return Err(Error::err("Invalid command specified"));
    };

    let command = registered.command;
    if !command.may_have_keys() {
        return Err(Error::err("The command has no key arguments"));
    }
    if !command.arity_fits(args.len()) {
        return Err(Error::err("Invalid number of arguments specified for command"));
    }

    let mut keys = Vec::new();
    let found = keyspec::keys_of(command, args, KeySearch::Keys, &mut keys);
    if (found.is_err() || keys.is_empty()) && !command.flags.contains(NO_MANDATORY_KEYS) {
        return Err(Error::err("Invalid arguments specified for command"));
    }

    let reply = &mut ctx.client.reply;
    reply.array(keys.len());
    for key in keys {
        each(reply, args.at(key.index), key.flags);
    }
    Ok(())
}

fn command_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("COMMAND", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
];

/// Replies with a set of words as simple strings.
fn reply_names(reply: &mut Reply, names: impl Iterator<Item = &'static str> + Clone) {
    reply.set(names.clone().count());
    for name in names {
        reply.simple(name);
    }
}

/// Writes the reply of [`encode_info`], through the command table's cache of encoded replies.
fn reply_info(reply: &mut Reply, table: &Table, registered: &Registered) {
    table.description(registered).info.write(reply, |reply| encode_info(reply, table, registered));
}

/// Writes one command with its subcommands, in the format of COMMAND INFO.
fn encode_info(reply: &mut Reply, table: &Table, registered: &Registered) {
    let command = registered.command;
    reply.array(10);
    reply.bulk(registered.full_name.as_bytes());
    reply.int(i64::from(command.arity));
    reply_names(reply, command.flags.names());

    let range = command.legacy_range;
    reply.int(i64::from(range.first));
    reply.int(i64::from(range.last));
    reply.int(i64::from(range.step));

    let categories = command.acl_categories();
    reply.set(categories.names().count());
    for name in categories.names() {
        reply.simple(&format!("@{name}"));
    }

    reply.set(command.tips.len());
    for tip in command.tips {
        reply.bulk(tip.as_bytes());
    }
    reply.set(command.keys.len());
    for spec in command.keys {
        reply_key_spec(reply, spec);
    }

    let subcommands = table.subcommands(registered);
    if command.is_container() {
        reply.array(subcommands.len())
    } else {
        reply.set(0)
    }
    for subcommand in subcommands {
        encode_info(reply, table, subcommand);
    }
}

fn reply_key_spec(reply: &mut Reply, spec: &KeySpec) {
    reply.map(3 + usize::from(!spec.note.is_empty()));
    if !spec.note.is_empty() {
        pair(reply, "notes", spec.note);
    }
    reply.bulk(b"flags");
    reply_names(reply, spec.flags.names());

    reply.bulk(b"begin_search");
    match spec.begin {
        BeginSearch::Index(index) => {
            spec_part(reply, "index", 1);
            number(reply, "index", i64::from(index));
        }
        BeginSearch::Keyword { word, start_from } => {
            spec_part(reply, "keyword", 2);
            pair(reply, "keyword", word);
            number(reply, "startfrom", i64::from(start_from));
        }
        BeginSearch::Unknown => spec_part(reply, "unknown", 0),
    }

    reply.bulk(b"find_keys");
    match spec.find {
        Find::Range { last, step, limit } => {
            spec_part(reply, "range", 3);
            number(reply, "lastkey", i64::from(last));
            number(reply, "keystep", i64::from(step));
            number(reply, "limit", i64::from(limit));
        }
        Find::KeyNum { count_at, first, step } => {
            spec_part(reply, "keynum", 3);
            number(reply, "keynumidx", i64::from(count_at));
            number(reply, "firstkey", i64::from(first));
            number(reply, "keystep", i64::from(step));
        }
        Find::Unknown => spec_part(reply, "unknown", 0),
    }
}

/// Writes the type of one half of a key spec, and begins a map with `details` fields.
fn spec_part(reply: &mut Reply, kind: &str, details: usize) {
    reply.map(2);
    pair(reply, "type", kind);
    reply.bulk(b"spec");
    reply.map(details);
}

/// Writes a map entry whose value is a string.
fn pair(reply: &mut Reply, field: &str, value: &str) {
    reply.bulk(field.as_bytes());
    reply.bulk(value.as_bytes());
}

/// Writes a map entry whose value is an integer.
fn number(reply: &mut Reply, field: &str, value: i64) {
    reply.bulk(field.as_bytes());
    reply.int(value);
}

fn reply_named_docs(reply: &mut Reply, table: &Table, registered: &Registered) {
    reply.bulk(registered.full_name.as_bytes());
    table.description(registered).docs.write(reply, |reply| encode_docs(reply, table, registered));
}

/// Writes one command with its subcommands, in the format of COMMAND DOCS.
fn encode_docs(reply: &mut Reply, table: &Table, registered: &Registered) {
    let command = registered.command;
    // Every declared syntax is valid, because a test parses all of them.
    let arguments = syntax::arguments_of(command).unwrap_or_default();
    let begun = reply.map_deferred();
    // The summary, the version and the group are always present.
    let mut fields = 3;
    pair(reply, "summary", command.summary);
    pair(reply, "since", command.since);
    pair(reply, "group", command.group.name());

    if !command.complexity.is_empty() {
        pair(reply, "complexity", command.complexity);
        fields += 1;
    }
    if command.deprecated.is_some() || command.internal {
        reply.bulk(b"doc_flags");
        let flags = [(command.deprecated.is_some(), "deprecated"), (command.internal, "syscmd")];
        reply_names(reply, flags.into_iter().filter_map(|(set, name)| set.then_some(name)));
        fields += 1;
    }
    if let Some(deprecated) = command.deprecated {
        pair(reply, "deprecated_since", deprecated.since);
        pair(reply, "replaced_by", deprecated.replaced_by);
        fields += 2;
    }
    if !arguments.is_empty() {
        reply.bulk(b"arguments");
        reply_arguments(reply, &arguments);
        fields += 1;
    }

    if command.is_container() {
        let subcommands = table.subcommands(registered);
        reply.bulk(b"subcommands");
        reply.map(subcommands.len());
        for subcommand in subcommands {
            reply_named_docs(reply, table, subcommand);
        }
        fields += 1;
    }
    reply.end(begun, fields);
}

fn reply_arguments(reply: &mut Reply, arguments: &[Argument]) {
    reply.array(arguments.len());
    for argument in arguments {
        reply_argument(reply, argument);
    }
}

fn reply_argument(reply: &mut Reply, argument: &Argument) {
    let is_group = matches!(argument.kind, ArgumentType::OneOf | ArgumentType::Block);
    let flags = argument.flag_names();
    let has_flags = flags.clone().next().is_some();
    let texts = [
        ("token", argument.token),
        ("since", argument.since),
        ("deprecated_since", argument.deprecated_since),
    ];
    let texts = texts.iter().filter_map(|&(field, text)| Some((field, text?)));

    // Every argument has a name, a type, and either a display text or a list of arguments.
    let fields = 3 + usize::from(argument.key_spec.is_some()) + usize::from(has_flags);
    reply.map(fields + texts.clone().count());
    pair(reply, "name", &argument.name);
    pair(reply, "type", argument.kind.name());
    if !is_group {
        pair(reply, "display_text", &argument.display);
    }
    if let Some(spec) = argument.key_spec {
        number(reply, "key_spec_index", spec as i64);
    }
    for (field, text) in texts {
        pair(reply, field, text);
    }
    if has_flags {
        reply.bulk(b"flags");
        reply_names(reply, flags);
    }
    if is_group {
        reply.bulk(b"arguments");
        reply_arguments(reply, &argument.arguments);
    }
}
