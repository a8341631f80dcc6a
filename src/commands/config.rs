//! CONFIG: shows and changes directives at run time, and writes them to the configuration file. The
//! node applies the effects of a change.
//!
//! In proxy mode, where a cluster acts as one server, CONFIG SET changes a directive on all nodes
//! or refuses. It publishes the directive as a *cluster-wide item* through `sharing::run`.

use base::glob;
use base::resp::{Args, Error};
use base::text::strerror;
use config::acl::{Acl, DEFAULT_USER};
use config::{
    ConfigCaller, ConfigChange, Flags as DirectiveFlags, OPEN_BUS, SetError, lookup, sharable,
};
use engine::core::{Core, Task};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, permissions, sharing};

/// The index of the first pair of CONFIG SET, and of the first pattern of CONFIG GET.
const FIRST: usize = 2;

/// CONFIG GET parameter [parameter ...]
pub fn config_get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let patterns: Vec<&[u8]> = ctx.args.iter_from(FIRST).collect();
    let matches = |pattern: &[u8], name: &[u8]| glob::matches_nocase(pattern, name);
    let shown = ctx.core.config.get_matching(&patterns, matches);
    // Clients expect a number of bytes, even if `maxmemory` is configured as a percentage.
    let maxmemory = ctx.core.memory.maxmemory_bytes(&ctx.core.config).to_string().into_bytes();
    let databases = ctx.databases().to_string().into_bytes();

    ctx.client.reply.map(shown.len());
    for (name, value) in shown {
        ctx.client.reply.bulk(&name);
        let value = if is_maxmemory(&name) {
            &maxmemory
        } else if name.eq_ignore_ascii_case(b"databases") {
            &databases
        } else {
            &value
        };
        ctx.client.reply.bulk(value);
    }
    Ok(())
}

fn is_maxmemory(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"maxmemory")
}

/// CONFIG SET parameter value [parameter value ...]
pub fn config_set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let words: Vec<&[u8]> = ctx.args.iter_from(FIRST).collect();
    if words.len() % 2 == 1 {
        return Err(Error::Syntax);
    }
    let mut pairs: Vec<(&[u8], &[u8])> =
        words.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    redact_secrets(ctx, &pairs);

    // A client that writes back the result of CONFIG GET must not turn a percentage into bytes.
    let shown = ctx.core.memory.maxmemory_bytes(&ctx.core.config).to_string();
    let configured = ctx.core.config.get("maxmemory").unwrap_or_default();
    for (name, value) in &mut pairs {
        if is_maxmemory(name) && *value == shown.as_bytes() {
            *value = &configured;
        }
    }
    set_directives(ctx, &pairs)
}

/// Sets all directives or none, and replies.
pub fn set_directives(ctx: &mut Context<'_>, pairs: &[(&[u8], &[u8])]) -> Result<(), Error> {
    let caller =
        ConfigCaller { loading: ctx.core.snapshots.is_loading_any(), local: ctx.client.is_local() };
    if sharing::is_wanted(ctx) {
        return set_cluster_wide(ctx, pairs, caller);
    }

    check_old_password(ctx.core, pairs)?;
    let change = ctx.core.config.set_many(pairs, caller).map_err(refusal)?;
    if let Some(warning) = ctx.core.config.oom_score_adj_values.warning()
        && change.before().oom_score_adj_values != ctx.core.config.oom_score_adj_values
    {
        log::warn!("{warning}");
    }

    let sets_password = sets_password(ctx.core, pairs, &change);
    if leaves_only_the_bus_open(ctx.core, sets_password) {
        change.undo(&mut ctx.core.config);
        return Err(refusal(SetError::refused(pairs[0].0, OPEN_BUS)));
    }

    ctx.core.directives_set(pairs.iter().map(|(name, _)| *name));
    reply_once_applied(ctx, change, sets_password);
    Ok(())
}

/// Runs CONFIG SET for the whole cluster, by storing the directives as cluster-wide items.
fn set_cluster_wide(
    ctx: &mut Context<'_>,
    pairs: &[(&[u8], &[u8])],
    caller: ConfigCaller,
) -> Result<(), Error> {
    // An immutable directive gets the same error as on any port.
    let not_local = DirectiveFlags::SHARABLE | DirectiveFlags::IMMUTABLE;
    let is_local =
        |name| lookup(name).is_some_and(|found| !found.directive.flags.intersects(not_local));
    if let Some((name, _)) = pairs.iter().find(|(name, _)| is_local(name)) {
        let reason = "it belongs to one node. Set it on the regular port of each node";
        return Err(refusal(SetError::refused(name, reason)));
    }
    sharing::run(ctx, |ctx, reply| {
        check_old_password(ctx.core, pairs)?;

        // Validate on a copy. This node's configuration changes only when the items are applied.
        let mut config = ctx.core.config.clone();
        drop(config.set_many(pairs, caller).map_err(refusal)?);
        reply.ok();
        let directives = pairs.iter().filter_map(|(name, _)| sharable(name));
        sharing::credentials::of_directives(ctx.core, &config, &Vec::from_iter(directives))
    })
}

/// Changing `requirepass-old` rebuilds the default user's passwords from both directives. If ACL
/// rules have replaced `requirepass`, that would bring back a revoked password, or remove all.
fn check_old_password(core: &Core, pairs: &[(&[u8], &[u8])]) -> Result<(), Error> {
    let find =
        |wanted: &str| pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted.as_bytes()));
    if let Some((name, value)) = find("requirepass-old")
        && core.config.get("requirepass-old").as_deref() != Some(*value)
        && find("requirepass").is_none()
        && !core.acl.has_default_passwords(&core.config)
    {
        let reason = "ACL rules have changed the default user's passwords. Set requirepass too";
        return Err(refusal(SetError::refused(name, reason)));
    }
    Ok(())
}

/// Whether the changed directives would protect the client port with a password but leave the
/// cluster bus open. The node refuses to start with such a configuration.
fn leaves_only_the_bus_open(core: &Core, sets_password: bool) -> bool {
    let stays_open = if sets_password {
        core.config.accepted_passwords().contains(&None) && core.acl.enabled(DEFAULT_USER).is_some()
    } else {
        core.acl.is_open()
    };
    core.config.forbids_password() && !stays_open
}

/// Whether CONFIG SET replaces the passwords of the default user. Setting `requirepass` to its old
/// value does so only if ACL rules have removed the password in the meantime.
fn sets_password(core: &Core, pairs: &[(&[u8], &[u8])], change: &ConfigChange) -> bool {
    let is_named = pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass"));
    change.before().accepted_passwords() != core.config.accepted_passwords()
        || (is_named && core.acl.lacks_password())
}

/// Hides secret values from the slow log and MONITOR, even if another pair is invalid.
fn redact_secrets(ctx: &mut Context<'_>, pairs: &[(&[u8], &[u8])]) {
    for (index, (name, _)) in pairs.iter().enumerate() {
        let found = lookup(name).map(|found| found.directive.flags);
        if found.is_some_and(|flags| flags.contains(DirectiveFlags::SENSITIVE)) {
            ctx.unit.redacted.hide(FIRST + 2 * index + 1);
        }
    }
}

/// Whether the audit log may show an argument of CONFIG SET. An unknown name may be a part of a
/// password that was not quoted.
fn is_public(args: Args<'_>, index: usize) -> bool {
    let is_name = (index - FIRST).is_multiple_of(2);
    let name = args.at(if is_name { index } else { index - 1 });
    lookup(name)
        .is_some_and(|found| is_name || !found.directive.flags.contains(DirectiveFlags::SENSITIVE))
}

fn refusal(error: SetError) -> Error {
    match error {
        SetError::Loading => Error::Custom(format!("LOADING {error}").into()),
        SetError::Unknown(_) | SetError::Refused { .. } => Error::err(error),
    }
}

/// Replies OK after the node has applied all effects of a change. In a transaction, OK is sent at
/// once to keep the order of replies. If an effect then fails, the node reverts the change and logs
/// the failure.
fn reply_once_applied(ctx: &mut Context<'_>, change: ConfigChange, sets_password: bool) {
    let in_exec = !ctx.is_alone();
    let replies_now = change.reactions.is_empty() || in_exec;
    if replies_now {
        // Later commands of a transaction may change or save the default user.
        if sets_password {
            ctx.core.apply_requirepass(Some(ctx.client));
        }
        ctx.client.reply.ok();
    }

    if !change.reactions.is_empty() {
        let client = (!in_exec).then_some(ctx.client.id);
        let sets_password = sets_password && !replies_now;
        ctx.core.defer(Task::Reconfigure { client, change, sets_password });
    }
}

pub fn config_resetstat(ctx: &mut Context<'_>) -> Result<(), Error> {
    let core = &mut *ctx.core;
    core.stats.reset();
    core.keyspace.effects.reset_stats();
    core.scripts.evicted = 0;
    core.memory.reset_stats();
    core.snapshots.reset_stats();

    ctx.client.reply.ok();
    Ok(())
}

pub fn config_rewrite(ctx: &mut Context<'_>) -> Result<(), Error> {
    let config = &ctx.core.config;
    let Some(path) = &config.startup.config_file else {
        return Err(Error::err("The server is running without a config file"));
    };

    if let Err(error) = config.rewrite_file(path, &ctx.core.acl.config_lines()) {
        let message = strerror(&error);
        log::warn!("CONFIG REWRITE failed: {message}");
        return Err(Error::err(format_args!("Rewriting config file: {message}")));
    }

    log::info!("CONFIG REWRITE executed with success.");
    warn_if_next_start_is_open(ctx);
    ctx.client.reply.ok();
    Ok(())
}

/// Warns if `requirepass` will be overridden after a restart, which takes the default user from the
/// ACL file or from the rewritten `user` line.
fn warn_if_next_start_is_open(ctx: &Context<'_>) {
    let config = &ctx.core.config;
    let mut stored = Acl::default();
    if config.aclfile.is_empty() {
        ctx.core.acl.warn_if_requirepass_is_overridden(config);
    } else if stored.load(config, permissions::rule_context(ctx.core, ctx.table)).is_ok() {
        stored.warn_if_requirepass_is_overridden(config);
    }
}

pub fn config_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("CONFIG", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
];

const CONFIG_SUBCOMMANDS: &[Command] = &[
    Command::new("config|get", -3, config_get)
        .summary("Returns the directives that match the patterns.")
        .syntax("parameter...")
        .since("2.0.0", Group::Server)
        .complexity("O(N) for N patterns")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("config|help", 2, config_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("config|resetstat", 2, config_resetstat)
        .audited(Audit::ALL)
        .summary("Sets the counters of INFO to zero.")
        .since("2.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::AllSucceeded))
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("config|rewrite", 2, config_rewrite)
        .audited(Audit::ALL)
        .summary("Writes the current directives to the configuration file.")
        .since("2.8.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::All, Merge::AllSucceeded))
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("config|set", -4, config_set)
        .audited(Audit::showing(is_public))
        .summary("Changes directives. If one value is invalid, no directive is changed.")
        .syntax("<parameter value>...")
        .since("2.0.0", Group::Server)
        .complexity("O(N) for N directives")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, SHARES])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
];

pub const COMMANDS: &[Command] = &[Command::container("config", CONFIG_SUBCOMMANDS)
    .summary("Container of commands about the configuration.")
    .since("2.0.0", Group::Server)
    .complexity("Depends on the subcommand")];
