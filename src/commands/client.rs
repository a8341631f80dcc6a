//! CLIENT: names, lists, kills and pauses connections.

mod filter;

use std::collections::BTreeSet;

use base::limits::CLIENT_NAME_BYTES_MAX;
use base::resp::Error;
use base::resp::cursor::parse_i64;
use clients::client::{ClientFlags, ClientId};
use clients::pause::{PauseBy, PauseMode};
use engine::core::Task;
use engine::dispatch::blocked::{self, WaitEnd};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, proxy};

use self::filter::{ClientFilter, FilterPurpose};
use super::tracking;

pub fn client_id(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.int(ctx.client.id.0 as i64);
    Ok(())
}

pub fn client_info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let line = ctx.core.describe_client(ctx.client) + "\n";
    ctx.client.reply.verbatim("txt", line.as_bytes());
    Ok(())
}

/// CLIENT LIST [filter value …]
pub fn client_list(ctx: &mut Context<'_>) -> Result<(), Error> {
    let clients = ClientFilter::parse(ctx, FilterPurpose::List)?.select(ctx.core, ctx.client);
    let text: String =
        clients.iter().map(|client| ctx.core.describe_client(client) + "\n").collect();
    ctx.client.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// Parses one of two words, such as ON and OFF. Returns true for `on`.
fn parse_switch(value: &[u8], on: &str, off: &str) -> Result<bool, Error> {
    if value.eq_ignore_ascii_case(on.as_bytes()) {
        Ok(true)
    } else if value.eq_ignore_ascii_case(off.as_bytes()) {
        Ok(false)
    } else {
        Err(Error::Syntax)
    }
}

/// CLIENT KILL ip:port | filter value [filter value …]
pub fn client_kill(ctx: &mut Context<'_>) -> Result<(), Error> {
    let is_old_form = ctx.args.len() == 3;
    let filter = if is_old_form {
        ClientFilter::of_address(ctx.args.at(2))
    } else {
        ClientFilter::parse(ctx, FilterPurpose::Kill)?
    };

    let clients = filter.select(ctx.core, ctx.client);
    let killed: BTreeSet<ClientId> = clients.iter().map(|client| client.id).collect();
    for &id in &killed {
        if id == ctx.client.id {
            ctx.client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        } else if ctx.client.link().is_some_and(|link| link.client == Some(id)) {
            proxy::close_after_batch(ctx.core, id);
        } else {
            ctx.core.defer(Task::Close(id));
        }
    }

    match (is_old_form, killed.len()) {
        (false, count) => ctx.client.reply.int(count as i64),
        (true, 0) => return Err(Error::err("No such client")),
        (true, _) => ctx.client.reply.ok(),
    }
    Ok(())
}

/// Fails if a command that runs on all nodes could find a different client with this ID on each.
fn check_cluster_wide(id: ClientId) -> Result<(), Error> {
    if id.is_cluster_wide() {
        return Ok(());
    }
    Err(Error::err(
        "This client ID is not unique in the cluster. Use the regular port of the client's node",
    ))
}

/// CLIENT SETNAME connection-name
pub fn client_setname(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.name = check_name(ctx.args.at(2))?;
    ctx.client.reply.ok();
    Ok(())
}

/// Validates a client name. An empty name removes the old one.
pub fn check_name(name: &[u8]) -> Result<Option<Box<[u8]>>, Error> {
    if !is_attribute(name) {
        return Err(Error::err(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    stored_attribute("Client names", name)
}

/// Checks the length of a client name, library name or library version, and returns the value to
/// store. An empty value removes the attribute. `what` names the attribute in the error.
fn stored_attribute(what: &str, value: &[u8]) -> Result<Option<Box<[u8]>>, Error> {
    if value.len() > CLIENT_NAME_BYTES_MAX {
        return Err(Error::err(format_args!(
            "{what} cannot be longer than {CLIENT_NAME_BYTES_MAX} bytes."
        )));
    }
    Ok((!value.is_empty()).then(|| value.into()))
}

/// Whether a value has only visible ASCII characters. Other characters would break the format of
/// CLIENT LIST.
fn is_attribute(value: &[u8]) -> bool {
    value.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

pub fn client_getname(ctx: &mut Context<'_>) -> Result<(), Error> {
    let client = &mut *ctx.client;
    match &client.name {
        Some(name) => client.reply.bulk(name),
        None => client.reply.null(),
    }
    Ok(())
}

/// CLIENT SETINFO LIB-NAME libname | LIB-VER libver
pub fn client_setinfo(ctx: &mut Context<'_>) -> Result<(), Error> {
    let attribute = ctx.args.at(2);
    let value = ctx.args.at(3);
    let shown = String::from_utf8_lossy(attribute);
    let target = if attribute.eq_ignore_ascii_case(b"lib-name") {
        &mut ctx.client.lib_name
    } else if attribute.eq_ignore_ascii_case(b"lib-ver") {
        &mut ctx.client.lib_ver
    } else {
        return Err(Error::err(format_args!("Unrecognized option '{shown}'")));
    };

    if !is_attribute(value) {
        return Err(Error::err(format_args!(
            "{shown} cannot contain spaces, newlines or special characters."
        )));
    }
    *target = stored_attribute(&shown, value)?;
    ctx.client.reply.ok();
    Ok(())
}

/// CLIENT NO-EVICT ON | OFF
pub fn client_no_evict(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_flag(ctx, ClientFlags::NO_EVICT)
}

/// CLIENT NO-TOUCH ON | OFF
pub fn client_no_touch(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_flag(ctx, ClientFlags::NO_TOUCH)
}

/// CLIENT CAPA capability [capability …]. Unknown capabilities are ignored, because a client cannot
/// know the version of the server.
pub fn client_capa(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.iter_from(2).any(|word| word.eq_ignore_ascii_case(b"redirect")) {
        ctx.client.flags |= ClientFlags::FOLLOWS_REDIRECT;
    }
    ctx.client.reply.ok();
    Ok(())
}

/// CLIENT IMPORT-SOURCE ON | OFF
pub fn client_import_source(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.core.config.import_mode && !ctx.args.at(2).eq_ignore_ascii_case(b"off") {
        return Err(Error::err("Server is not in import mode"));
    }
    set_flag(ctx, ClientFlags::IMPORT_SOURCE)
}

/// Sets or clears a flag of the client, according to the argument ON or OFF.
fn set_flag(ctx: &mut Context<'_>, flag: ClientFlags) -> Result<(), Error> {
    let on = parse_switch(ctx.args.at(2), "on", "off")?;
    ctx.client.flags.set(flag, on);
    ctx.client.reply.ok();
    Ok(())
}

/// CLIENT REPLY ON | OFF | SKIP. Only ON gets a reply.
pub fn client_reply(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mode = ctx.args.at(2);
    let client = &mut *ctx.client;
    if mode.eq_ignore_ascii_case(b"on") {
        client.flags -= ClientFlags::REPLY_OFF | ClientFlags::REPLY_SKIP;
        client.update_mute();
        client.reply.ok();
    } else if mode.eq_ignore_ascii_case(b"off") {
        client.flags |= ClientFlags::REPLY_OFF;
        client.update_mute();
    } else if mode.eq_ignore_ascii_case(b"skip") {
        if !client.is(ClientFlags::REPLY_OFF) {
            client.flags |= ClientFlags::REPLY_SKIP_NEXT;
        }
    } else {
        return Err(Error::Syntax);
    }
    Ok(())
}

/// CLIENT PAUSE timeout [WRITE | ALL]
pub fn client_pause(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 4 {
        return Err(Error::subcommand_syntax("client", ctx.args.at(1)));
    }

    let mode = match ctx.args.get(3) {
        None => PauseMode::All,
        Some(word) if word.eq_ignore_ascii_case(b"all") => PauseMode::All,
        Some(word) if word.eq_ignore_ascii_case(b"write") => PauseMode::Write,
        Some(_) => return Err(Error::err("CLIENT PAUSE mode must be WRITE or ALL")),
    };

    let timeout = parse_i64(ctx.args.at(2)).map_err(|_| Error::TimeoutNotAnInteger)?;
    let timeout = u64::try_from(timeout).map_err(|_| Error::TimeoutNegative)?;
    let until = ctx.now_ms().checked_add(timeout).filter(|&until| until <= i64::MAX as u64);
    let until = until.ok_or(Error::TimeoutOutOfRange)?;

    ctx.core.clients.pause_mut().start(PauseBy::Command, mode, until);
    ctx.core.update_expire_mode();
    ctx.client.reply.ok();
    Ok(())
}

pub fn client_unpause(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.clients.pause_mut().end(PauseBy::Command) {
        ctx.core.defer(Task::Unpaused);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// CLIENT UNBLOCK client-id [TIMEOUT | ERROR]
pub fn client_unblock(ctx: &mut Context<'_>) -> Result<(), Error> {
    let end = match ctx.args.get(3) {
        Some(reason) if reason.eq_ignore_ascii_case(b"error") => WaitEnd::Failed(&Error::Unblocked),
        Some(reason) if !reason.eq_ignore_ascii_case(b"timeout") => {
            return Err(Error::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        _ => WaitEnd::Replies,
    };

    let id = ClientId(parse_i64(ctx.args.at(2))? as u64);
    // A link also carries this command for a single node, to unblock another link.
    if ctx.client.is_standalone() {
        check_cluster_wide(id)?;
    }
    if proxy::forward_unblock(ctx, id) {
        return Ok(());
    }
    // Clients that wait for the end of CLIENT PAUSE are not unblocked.
    let waited = blocked::unblock(ctx.core, ctx.table, id, end);
    ctx.client.reply.int(waited.into());
    Ok(())
}

/// CLIENT FORWARD user db protocol address [option ...]
///
/// Internal to proxy mode: a node that forwards a client's commands sends this first, so that they
/// run with that client's user, database and protocol.
pub fn client_forward(ctx: &mut Context<'_>) -> Result<(), Error> {
    proxy::begin_node_batch(ctx.core, ctx.client, ctx.args)
}

pub fn client_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("CLIENT", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "CACHING (YES|NO)",
    "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
    "CAPA <capability> [<capability> ...]",
    "    Announce what the client understands. With REDIRECT, a replica names its primary.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "IMPORT-SOURCE (ON|OFF)",
    "    While import-mode is on, treat expired keys as existing for this connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <filter> <value> [<filter> <value> [...]]",
    "    Kill the connections that pass all filters. See LIST for the filters.",
    "LIST [<filter> <value> [...]]",
    "    Return information about the connections that pass all filters:",
    "    * ID <client-id> [<client-id> ...]",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "    * ADDR (<ip:port>|<unixsocket>:0), LADDR (<ip:port>|<unixsocket>:0), IP <ip>",
    "    * USER <username>, NAME <name>, LIB-NAME <name>, LIB-VER <version>, DB <number>",
    "    * FLAGS <letters>, CAPA <letters>",
    "      With the prefix NOT-, each filter above selects the other connections.",
    "    * MAXAGE <seconds>, IDLE <seconds>",
    "      Connections that are at least so old, or have been idle so long.",
    "    * SKIPME (YES|NO)",
    "      Skip the current connection (default: yes for KILL, no for LIST).",
    "UNPAUSE",
    "    Stop the current client pause, resuming traffic.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all, or just write, clients for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "SETINFO <option> <value>",
    "    Set client meta attr. Options are:",
    "    * LIB-NAME: the client lib name.",
    "    * LIB-VER: the client lib version.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Unblock the specified blocked client.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "NO-EVICT (ON|OFF)",
    "    Protect current client connection from eviction.",
    "NO-TOUCH (ON|OFF)",
    "    Will not touch LRU/LFU stats when this mode is on.",
];

const CLIENT_SUBCOMMANDS: &[Command] = &[
    Command::new("client|caching", 3, tracking::client_caching)
        .summary("Chooses whether the keys of the next command are tracked.")
        .syntax("<YES | NO>:mode")
        .since("6.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|capa", -3, client_capa)
        .summary("Announces capabilities of the client.")
        .syntax("capability...")
        .since("8.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|forward", -6, client_forward)
        .summary("Lets a connection between two nodes act for a client of the standalone port.")
        .syntax("user db protocol address [option]...")
        .since("7.2.0", Group::Connection)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, NO_AUTH, NO_MULTI, ALLOW_BUSY, BEGINS_NODE_BATCH])
        // The first header of a link has a proof of the secret.
        .flags(&[SKIP_SLOWLOG])
        .internal(),
    Command::new("client|getname", 2, client_getname)
        .summary("Returns the name of the connection.")
        .since("2.6.9", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|getredir", 2, tracking::client_getredir)
        .summary("Returns the id of the client that gets the connection's invalidation messages.")
        .since("6.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|help", 2, client_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|id", 2, client_id)
        .summary("Returns the id of the connection.")
        .since("5.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|import-source", 3, client_import_source)
        .summary("Marks the connection as the source of an import.")
        .syntax("<ON | OFF>:enabled")
        .since("8.1.0", Group::Connection)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|info", 2, client_info)
        .summary("Describes the connection in one line.")
        .since("6.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION])
        .tips(&["nondeterministic_output"]),
    Command::new("client|kill", -3, client_kill)
        .audited(Audit::ALL)
        .summary("Closes connections.")
        .syntax(
            "<'ip:port':old-format!2.8.12 | <[ID client-id...]@2.8.12 | [TYPE <NORMAL | \
             MASTER@3.2.0 | PRIMARY@8.0.0 | SLAVE | REPLICA@5.0.0 | PUBSUB>:client-type]@2.8.12 | \
             [USER username] | [ADDR 'ip:port':addr] | [LADDR 'ip:port':laddr]@6.2.0 | [SKIPME \
             <YES | NO>] | [MAXAGE maxage:integer]@7.4.0 | [NAME name] | [IDLE idle:integer] | \
             [FLAGS flags] | [LIB-NAME lib-name] | [LIB-VER lib-ver] | [DB db:integer] | [CAPA \
             capa] | [IP ip] | [NOT-TYPE <NORMAL | MASTER | REPLICA | PUBSUB>:not-client-type] | \
             [NOT-ID not-client-id:integer...] | [NOT-USER not-username] | [NOT-ADDR not-addr] | \
             [NOT-LADDR not-laddr] | [NOT-NAME not-name] | [NOT-FLAGS not-flags] | [NOT-LIB-NAME \
             not-lib-name] | [NOT-LIB-VER not-lib-ver] | [NOT-DB not-db:integer] | [NOT-CAPA \
             not-capa] | [NOT-IP not-ip]>:new-format...>:filter",
        )
        .since("2.4.0", Group::Connection)
        .policy(Policy::Everywhere(NodeSet::All, Merge::Killed))
        .complexity("O(N) for N clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|list", -2, client_list)
        .summary("Describes all connections, one per line.")
        .syntax(
            "[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>:client-type]@5.0.0 [ID \
             client-id...]@6.2.0 [USER username] [ADDR 'ip:port':addr] [LADDR 'ip:port':laddr] \
             [SKIPME <YES | NO>] [MAXAGE maxage:integer] [NAME name] [IDLE idle:integer] [FLAGS \
             flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db:integer] [CAPA capa] [IP ip] \
             [NOT-TYPE <NORMAL | MASTER | REPLICA | PUBSUB>:not-client-type] [NOT-ID \
             not-client-id:integer...] [NOT-USER not-username] [NOT-ADDR not-addr] [NOT-LADDR \
             not-laddr] [NOT-NAME not-name] [NOT-FLAGS not-flags] [NOT-LIB-NAME not-lib-name] \
             [NOT-LIB-VER not-lib-ver] [NOT-DB not-db:integer] [NOT-CAPA not-capa] [NOT-IP \
             not-ip]",
        )
        .since("2.4.0", Group::Connection)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::Text))
        .complexity("O(N) for N clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION])
        .tips(&["nondeterministic_output"]),
    Command::new("client|no-evict", 3, client_no_evict)
        .summary("Protects the connection from client eviction.")
        .syntax("<ON | OFF>:enabled")
        .since("7.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|no-touch", 3, client_no_touch)
        .summary("Chooses whether commands of the connection update the access time of keys.")
        .syntax("<ON | OFF>:enabled")
        .since("7.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("client|pause", -3, client_pause)
        .audited(Audit::ALL)
        .summary("Delays the commands of all clients for a given time.")
        .syntax("timeout:integer [WRITE | ALL]:mode@6.2.0")
        .since("3.0.0", Group::Connection)
        .policy(Policy::Everywhere(NodeSet::Primaries, Merge::AllSucceeded))
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|reply", 3, client_reply)
        .summary("Turns replies to the connection on or off.")
        .syntax("<ON | OFF | SKIP>:action")
        .since("3.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|setinfo", 4, client_setinfo)
        .summary("Sets the name or the version of the client's library.")
        .syntax("<LIB-NAME libname | LIB-VER libver>:attr")
        .since("7.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("client|setname", 3, client_setname)
        .summary("Sets the name of the connection.")
        .syntax("connection-name")
        .since("2.6.9", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .categories(&[CONNECTION])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("client|tracking", -3, tracking::client_tracking)
        .summary("Turns messages about changed keys on or off, for client-side caching.")
        .syntax(
            "<ON | OFF>:status [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] \
             [NOLOOP]",
        )
        .since("6.0.0", Group::Connection)
        .complexity("O(1), with BCAST O(N) for N prefixes")
        .flags(&[NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|trackinginfo", 2, tracking::client_trackinginfo)
        .summary("Describes how the connection tracks keys.")
        .since("6.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|unblock", -3, client_unblock)
        .summary("Ends the blocking command of another client.")
        .syntax("client-id [TIMEOUT | ERROR]:unblock-type")
        .since("5.0.0", Group::Connection)
        .complexity("O(log(N)) for N clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
    Command::new("client|unpause", 2, client_unpause)
        .audited(Audit::ALL)
        .summary("Ends a pause that CLIENT PAUSE started.")
        .since("6.2.0", Group::Connection)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::AllSucceeded))
        .complexity("O(N) for N delayed clients")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .categories(&[CONNECTION]),
];

pub const COMMANDS: &[Command] = &[Command::container("client", CLIENT_SUBCOMMANDS)
    .summary("Container of commands about client connections.")
    .since("2.4.0", Group::Connection)
    .complexity("Depends on the subcommand")];
