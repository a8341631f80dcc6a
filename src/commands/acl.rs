//! The ACL command. Rules are parsed and enforced by `config::acl`.
//!
//! In proxy mode, where a cluster acts as one server, users are the same on all nodes. SETUSER and
//! DELUSER then only compute the new definitions, and `sharing::run` applies them on every node.

use std::collections::BTreeSet;

use base::resp::cursor::parse_i64;
use base::resp::{Args, Error, Reply};
use base::rng;
use cluster::shared::ItemKind;
use config::OPEN_BUS;
use config::acl::{DEFAULT_USER, Denied, RulesError, Selector, has_blanks};
use engine::core::Core;
use engine::dispatch::command::Categories;
use engine::dispatch::declare::*;
use engine::dispatch::{Context, permissions, sharing};

/// The number of entries that ACL LOG shows by default.
const LOG_COUNT: i64 = 10;
/// The maximum size of a password from ACL GENPASS, in bits.
const PASSWORD_BITS_MAX: i64 = 4096;
const PASSWORD_BITS_DEFAULT: i64 = 256;

/// ACL SETUSER username [rule …]
pub fn acl_setuser(ctx: &mut Context<'_>) -> Result<(), Error> {
    for index in 2..ctx.args.len() {
        ctx.unit.redacted.hide(index);
    }
    let name = ctx.args.at(2);
    if has_blanks(name) {
        return Err(Error::err("Usernames can't contain spaces or null characters"));
    }

    let rules: Vec<&[u8]> = ctx.args.iter_from(3).collect();
    let context = permissions::rule_context(ctx.core, ctx.table);
    if sharing::is_wanted(ctx) {
        return sharing::run(ctx, |ctx, reply| {
            let user = ctx.core.acl.changed_user(name, &rules, context).map_err(refusal)?;
            reply.ok();
            sharing::credentials::of_user(ctx.core, &user, &rules)
        });
    }

    let narrowed = ctx.core.acl.set_user(name, &rules, context).map_err(refusal)?;
    ctx.core.users_changed(Some(ctx.client), narrowed.as_slice());
    ctx.client.reply.ok();
    Ok(())
}

/// Whether the audit log may show an argument of ACL SETUSER. Besides passwords and their hashes,
/// it hides unknown words, which may be passwords that lack their `>`.
fn is_public(args: Args<'_>, index: usize) -> bool {
    const KEYWORDS: &str = "on off nopass reset resetpass clearselectors allkeys resetkeys \
        allchannels resetchannels alldbs resetdbs allcommands nocommands sanitize-payload \
        skip-sanitize-payload";

    let word = args.at(index);
    let is_keyword =
        || KEYWORDS.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()));
    match word {
        [b'>' | b'<' | b'#' | b'!', ..] => false,
        [b'(', inside @ ..] => !inside.iter().any(|byte| b"><#!".contains(byte)),
        // Several rules that were quoted as one.
        _ if has_blanks(word) => false,
        [b'+' | b'-' | b'~' | b'%' | b'&', ..] | [b'd', b'b', b'=', ..] => true,
        // The first argument is the name of the user.
        _ => index == 2 || is_keyword(),
    }
}

/// Converts invalid rules to the error reply of ACL SETUSER.
fn refusal(error: RulesError) -> Error {
    match error {
        RulesError::OpenSelector(rule) => Error::err(format_args!(
            "Unmatched parenthesis in acl selector starting at '{}'.",
            String::from_utf8_lossy(&rule)
        )),
        RulesError::OpenBus => Error::err(format_args!("Error in ACL SETUSER: {OPEN_BUS}")),
        RulesError::Rule(rule, error) => Error::err(format_args!(
            "Error in ACL SETUSER modifier '{}': {error}",
            String::from_utf8_lossy(&rule)
        )),
    }
}

/// ACL DELUSER username [username …]
pub fn acl_deluser(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.iter_from(2).any(|name| name == DEFAULT_USER) {
        return Err(Error::err("The 'default' user cannot be removed"));
    }

    if sharing::is_wanted(ctx) {
        return sharing::run(ctx, share_deletions);
    }
    let deleted = ctx.args.iter_from(2).filter(|name| ctx.core.acl.delete_user(name)).count();
    ctx.core.users_changed(Some(ctx.client), &[]);
    ctx.client.reply.int(deleted as i64);
    Ok(())
}

/// Deletes users cluster-wide. A deletion is recorded even for a user that this node does not know,
/// because the files of other nodes may define it.
fn share_deletions(ctx: &mut Context<'_>, reply: &mut Reply) -> Result<sharing::ItemValues, Error> {
    let names: BTreeSet<&[u8]> = ctx.args.iter_from(2).filter(|name| !has_blanks(name)).collect();
    reply.int(names.iter().filter_map(|name| ctx.core.acl.by_name(name)).count() as i64);
    sharing::credentials::of_deleted_users(ctx.core, names)
}

/// ACL GETUSER username
pub fn acl_getuser(ctx: &mut Context<'_>) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    let Some((_, user)) = ctx.core.acl.by_name(ctx.args.at(2)) else {
        reply.null();
        return Ok(());
    };

    let (root_selector, extra_selectors) = user.selectors();
    reply.map(7);
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    for flag in flags.iter() {
        reply.bulk(flag.as_bytes());
    }

    reply.bulk(b"passwords");
    let passwords = user.password_hashes();
    reply.array(passwords.len());
    for hash in passwords {
        reply.bulk(hash.as_bytes());
    }
    describe_selector(reply, root_selector);

    reply.bulk(b"selectors");
    reply.array(extra_selectors.len());
    for selector in extra_selectors {
        reply.map(4);
        describe_selector(reply, selector);
        describe_databases(reply, selector);
    }
    describe_databases(reply, root_selector);
    Ok(())
}

/// Writes the three fields of ACL GETUSER for a selector's commands, keys and channels.
fn describe_selector(reply: &mut Reply, selector: &Selector) {
    reply.bulk(b"commands");
    reply.bulk(&selector.describe_commands());
    reply.bulk(b"keys");
    reply.bulk(&selector.describe_keys());
    reply.bulk(b"channels");
    reply.bulk(&selector.describe_channels());
}

/// Writes the field `databases` of ACL GETUSER. It comes last, because some clients of Redis find
/// the other fields by their positions.
fn describe_databases(reply: &mut Reply, selector: &Selector) {
    reply.bulk(b"databases");
    reply.bulk(&selector.describe_databases());
}

pub fn acl_list(ctx: &mut Context<'_>) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    reply.array(ctx.core.acl.len());
    for user in ctx.core.acl.iter() {
        reply.bulk(user.line());
    }
    Ok(())
}

pub fn acl_users(ctx: &mut Context<'_>) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    reply.array(ctx.core.acl.len());
    for user in ctx.core.acl.iter() {
        reply.bulk(&user.name);
    }
    Ok(())
}

pub fn acl_whoami(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.client.user_name(&ctx.core.acl);
    ctx.client.reply.bulk(name);
    Ok(())
}

/// ACL CAT [category]
pub fn acl_cat(ctx: &mut Context<'_>) -> Result<(), Error> {
    let names: Vec<&str> = match ctx.args.get(2) {
        None => Categories::named().map(|(_, name)| name).collect(),
        Some(_) if ctx.args.len() > 3 => return Err(bad_form(ctx)),
        Some(name) => {
            let category = Categories::by_name(name).ok_or_else(|| {
                let shown = String::from_utf8_lossy(&name[..name.len().min(128)]);
                Error::err(format_args!("Unknown category '{shown}'"))
            })?;
            let commands = ctx.table.all().iter().map(|entry| entry.command);
            let commands = commands
                .filter(|command| command.group != Group::Sentinel || ctx.core.group().is_some());
            let members = commands.filter(|command| command.acl_categories().contains(category));
            members.map(|command| command.full_name).collect()
        }
    };

    let reply = &mut ctx.client.reply;
    reply.array(names.len());
    for name in names.iter() {
        reply.bulk(name.as_bytes());
    }
    Ok(())
}

/// Returns the error for a subcommand with too many arguments.
fn bad_form(ctx: &Context<'_>) -> Error {
    Error::subcommand_syntax("acl", ctx.args.at(1))
}

/// ACL GENPASS [bits]
pub fn acl_genpass(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(bad_form(ctx));
    }
    let bits = ctx.args.get(2).map_or(Ok(PASSWORD_BITS_DEFAULT), parse_i64)?;
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(Error::err(format_args!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {PASSWORD_BITS_MAX}"
        )));
    }

    // Each hexadecimal digit holds four bits.
    let password = rng::secret_digits((bits as usize).div_ceil(4));
    ctx.client.reply.bulk(password.as_bytes());
    Ok(())
}

/// ACL LOG [count | RESET]
pub fn acl_log(ctx: &mut Context<'_>) -> Result<(), Error> {
    let count = match ctx.args.get(2) {
        None => LOG_COUNT,
        Some(_) if ctx.args.len() > 3 => return Err(bad_form(ctx)),
        Some(word) if word.eq_ignore_ascii_case(b"reset") => {
            ctx.core.acl.log.clear();
            ctx.client.reply.ok();
            return Ok(());
        }
        Some(count) => parse_i64(count)?,
    };

    let now_ms = ctx.unix_ms();
    let entries = ctx.core.acl.log.iter();
    let count = usize::try_from(count).unwrap_or(0).min(entries.len());
    let reply = &mut ctx.client.reply;
    reply.array(count);
    for entry in entries.take(count) {
        reply.map(10);
        reply.bulk(b"count");
        reply.int(entry.count as i64);
        let texts: [(&str, &[u8]); 4] = [
            ("reason", entry.reason.name().as_bytes()),
            ("context", entry.context.name().as_bytes()),
            ("object", &entry.object),
            ("username", &entry.user),
        ];
        for (name, text) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double(now_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(entry.client.as_bytes());
        let numbers = [
            ("entry-id", entry.id),
            ("timestamp-created", entry.created_ms),
            ("timestamp-last-updated", entry.updated_ms),
        ];
        for (name, number) in numbers {
            reply.bulk(name.as_bytes());
            reply.int(number as i64);
        }
    }
    Ok(())
}

/// ACL DRYRUN username command [arg …]
pub fn acl_dryrun(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    let args = ctx.args.skip(3);
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let Some((_, user)) = ctx.core.acl.by_name(name) else {
        return Err(Error::err(format_args!("User '{}' not found", shown(name))));
    };

    let Some(entry) = ctx.table.lookup(args) else {
        return Err(Error::err(format_args!("Command '{}' not found", shown(args.at(0)))));
    };
    if !entry.command.arity_fits(args.len()) {
        return Err(Error::WrongArity(entry.full_name.into()));
    }

    let Err(denied) =
        permissions::denied(user, permissions::Dbs::of(ctx.core, ctx.client), entry, args)
    else {
        ctx.client.reply.ok();
        return Ok(());
    };

    let object = shown(args.at(denied.index()));
    let what = match denied {
        Denied::Command => format!("run the '{}' command", entry.permission(args).1),
        Denied::Database(_) => format!("access database {object}"),
        Denied::Key(_) => format!("access the '{object}' key"),
        Denied::Channel(_) => format!("access the '{object}' channel"),
    };
    let line = format!("User {} has no permissions to {what}", shown(name));
    ctx.client.reply.bulk(line.as_bytes());
    Ok(())
}

/// Returns an error if `aclfile` is not set. ACL LOAD and ACL SAVE need this file.
fn check_file(ctx: &Context<'_>) -> Result<(), Error> {
    if !ctx.core.config.aclfile.is_empty() {
        return Ok(());
    }
    Err(Error::err(
        "This Redis instance is not configured to use an ACL file. You may want to specify users \
         via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis \
         configuration file set) in order to store users in the Redis configuration.",
    ))
}

/// ACL LOAD. Disconnects the clients of deleted users and of users whose permissions have changed.
/// Clients of the default user are disconnected only if a subscription is no longer allowed.
pub fn acl_load(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_file(ctx)?;
    if ctx.client.is_proxy_client() {
        // The files may differ, and nothing could undo the other nodes' loads if one is invalid.
        return Err(Error::err(
            "Each node has its own ACL file. Run ACL LOAD on the regular port of each node, or use \
             ACL SETUSER and ACL DELUSER here, which change all nodes",
        ));
    }

    let context = permissions::rule_context(ctx.core, ctx.table);
    let Core { acl, config, cluster, .. } = &mut *ctx.core;
    // A user with a cluster-wide definition keeps it, whatever this node's file says.
    let is_shared = |name: &[u8]| {
        cluster
            .as_ref()
            .is_some_and(|cluster| cluster.shared().items().overrides(&ItemKind::User.name(name).0))
    };

    let was_open = acl.is_open();
    let changed =
        acl.load_except(config, context, is_shared).map_err(|errors| Error::err(errors.0))?;
    acl.warn_if_requirepass_is_overridden(config);
    if acl.is_open() && !was_open {
        log::warn!("WARNING ACL LOAD has opened the node: the default user needs no password now.");
    }

    ctx.core.users_changed(Some(ctx.client), &changed);
    ctx.core.clients.end_sessions(&changed, Some(ctx.client));
    ctx.client.reply.ok();
    Ok(())
}

pub fn acl_save(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_file(ctx)?;
    let path = ctx.core.config.path(&ctx.core.config.aclfile);
    ctx.core.acl.save(&path).map_err(|error| {
        log::warn!("Writing ACL file for ACL SAVE: {}", base::text::strerror(&error));
        Error::err(
            "There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        )
    })?;
    ctx.client.reply.ok();
    Ok(())
}

pub fn acl_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("ACL", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    List all commands that belong to <category>, or all command categories",
    "    when no category is specified.",
    "DELUSER <username> [<username> ...]",
    "    Delete a list of users.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Returns whether the user can execute the given command without executing the command.",
    "GETUSER <username>",
    "    Get the user's details.",
    "GENPASS [<bits>]",
    "    Generate a secure 256-bit user password. The optional `bits` argument can",
    "    be used to specify a different size.",
    "LIST",
    "    Show users details in config file format.",
    "LOAD",
    "    Reload users from the ACL file.",
    "LOG [<count> | RESET]",
    "    Show the ACL log entries.",
    "SAVE",
    "    Save the current config to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Create or modify a user with the specified attributes.",
    "USERS",
    "    List all the registered usernames.",
    "WHOAMI",
    "    Return the current connection username.",
];

const ACL_SUBCOMMANDS: &[Command] = &[
    Command::new("acl|cat", -2, acl_cat)
        .summary("Lists the categories, or the commands of a category.")
        .syntax("[category]")
        .since("6.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE]),
    Command::new("acl|deluser", -3, acl_deluser)
        .audited(Audit::ALL)
        .summary("Deletes users and closes their connections.")
        .syntax("username...")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, SHARES])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("acl|dryrun", -4, acl_dryrun)
        .summary("Returns whether a user may run a command, without running it.")
        .syntax("username command [arg...]")
        .since("7.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|genpass", -2, acl_genpass)
        .summary("Generates a random password.")
        .syntax("[bits:integer]")
        .since("6.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE]),
    Command::new("acl|getuser", 3, acl_getuser)
        .summary("Shows the rules of a user.")
        .syntax("username")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N rules of the user")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|help", 2, acl_help)
        .summary("Describes the subcommands.")
        .since("6.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("acl|list", 2, acl_list)
        .summary("Shows the rules of all users in the format of the ACL file.")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N users")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|load", 2, acl_load)
        .audited(Audit::ALL)
        .summary("Replaces all users by those of the ACL file.")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N users and clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|log", -2, acl_log)
        .audited(Audit::when(|args| Audit::has_action(args, &["RESET"])))
        .summary("Shows refused requests and failed authentications.")
        .syntax("[count:integer | RESET]:operation")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N entries in the reply")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|save", 2, acl_save)
        .policy(Policy::AllNodes(Merge::AllSucceeded))
        .audited(Audit::ALL)
        .summary("Writes the users to the ACL file.")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N users")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("acl|setuser", -3, acl_setuser)
        .audited(Audit::showing(is_public))
        .summary("Creates a user or changes the rules of a user.")
        .syntax("username [rule...]")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N rules in the request")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, SHARES])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("acl|users", 2, acl_users)
        .summary("Lists the names of all users.")
        .since("6.0.0", Group::Server)
        .complexity("O(N), N users")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("acl|whoami", 2, acl_whoami)
        .summary("Returns the user name of the connection.")
        .since("6.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE]),
];

pub const COMMANDS: &[Command] = &[Command::container("acl", ACL_SUBCOMMANDS)
    .summary("Container of commands about users and their permissions.")
    .since("6.0.0", Group::Server)
    .complexity("Depends on the subcommand")];
