//! AUTH, HELLO, PING, ECHO, SELECT, RESET and QUIT: commands about the client's own connection.

use base::resp::cursor::{parse_i32, parse_i64};
use base::resp::{Error, Protocol};
use clients::client::ClientFlags;
use cluster::entries::{EntrySource, is_entry};
use config::acl::{Credential, DEFAULT_USER, DenialReason, hash_of_password};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, proxy, transaction};
use storage::log::{LogMark, SELECT_UNSHARDED};

use super::client::check_name;

/// `AUTH [username] password`
pub fn auth(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(Error::Syntax);
    }
    for index in 1..ctx.args.len() {
        ctx.unit.redacted.hide(index);
    }

    if ctx.args.len() == 2 {
        // `requirepass-old` lets clients send a password while the first one is being rolled out.
        if ctx.core.acl.lacks_password() && ctx.core.config.requirepass_old.plain().is_none() {
            return Err(Error::err(
                "AUTH <password> called without any password configured for the default user. Are \
                 you sure your configuration is correct?",
            ));
        }
        authenticate(ctx, DEFAULT_USER, ctx.args.at(1))?;
    } else {
        authenticate(ctx, ctx.args.at(1), ctx.args.at(2))?;
    }
    ctx.client.reply.ok();
    Ok(())
}

/// Authenticates the client. If the name or the password is wrong, adds an entry to ACL LOG and
/// returns an error.
fn authenticate(ctx: &mut Context<'_>, user: &[u8], password: &[u8]) -> Result<(), Error> {
    if let Some(user) = ctx.core.acl.authenticate(user, password) {
        ctx.client.log_in(&ctx.core.acl, user, Credential::Password(hash_of_password(password)));
        return Ok(());
    }
    ctx.core.log_denied(ctx.client, ctx.unit.actor, DenialReason::Auth, ctx.args.at(0), Some(user));
    Err(Error::WrongPass)
}

/// HELLO [protover [AUTH username password] [SETNAME clientname]]
pub fn hello(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(1);
    let protocol = options.next().map(parse_protocol).transpose()?;

    let mut credentials = None;
    let mut name = None;
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"AUTH") && options.remaining() >= 2 {
            let at = options.position();
            ctx.unit.redacted.hide(at);
            ctx.unit.redacted.hide(at + 1);
            credentials = Some((options.required()?, options.required()?));
        } else if option.eq_ignore_ascii_case(b"SETNAME") && options.remaining() >= 1 {
            name = Some(check_name(options.required()?)?);
        } else {
            let shown = String::from_utf8_lossy(option);
            return Err(Error::err(format_args!("Syntax error in HELLO option '{shown}'")));
        }
    }

    if let Some((user, password)) = credentials {
        authenticate(ctx, user, password)?;
    }
    if !ctx.client.is(ClientFlags::AUTHENTICATED) && !ctx.client.may_skip_auth(&ctx.core.config) {
        return Err(Error::Custom(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time"
                .into(),
        ));
    }

    if let Some(name) = name {
        ctx.client.name = name;
    }
    if let Some(protocol) = protocol {
        ctx.client.reply.protocol = protocol;
    }

    let is_informed = || ctx.core.group_view().is_some_and(|view| view.is_informed);
    if ctx.client.is_sentinel() && !is_informed() {
        // This node does not know the state of its group. Close the connection, because Lettuce
        // tries the next Sentinel only if the handshake fails, and other libraries would give up
        // after an error reply.
        ctx.client.flags |= ClientFlags::CLOSE_ASAP;
    } else {
        reply_hello(ctx);
    }
    Ok(())
}

fn parse_protocol(version: &[u8]) -> Result<Protocol, Error> {
    let version = parse_i64(version)
        .map_err(|_| Error::err("Protocol version is not an integer or out of range"))?;
    match version {
        2 => Ok(Protocol::Resp2),
        3 => Ok(Protocol::Resp3),
        _ => Err(Error::Custom("NOPROTO unsupported protocol version".into())),
    }
}

/// Writes the reply of HELLO. In proxy mode, even a replica reports the role `master`, because the
/// cluster acts as one server there.
fn reply_hello(ctx: &mut Context<'_>) {
    let mode = if ctx.shows_cluster() { "cluster" } else { "standalone" };
    let is_sentinel = ctx.client.is_sentinel();
    let is_replica = ctx.core.is_replica() && !ctx.client.is_proxy_client();
    let role: &[u8] = if is_replica { b"replica" } else { b"master" };
    let id = ctx.client.id.0;
    let reply = &mut ctx.client.reply;
    let protocol = if reply.protocol == Protocol::Resp3 { 3 } else { 2 };
    let zone = ctx.core.config.availability_zone.as_deref();

    reply.map(6 + usize::from(!is_sentinel) + usize::from(zone.is_some()));
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(ctx.core.config.redis_version.number.to_string().as_bytes());
    reply.bulk(b"proto");
    reply.int(protocol);
    reply.bulk(b"id");
    reply.int(id as i64);
    reply.bulk(b"mode");
    reply.bulk(if is_sentinel { b"sentinel" } else { mode.as_bytes() });
    if !is_sentinel {
        reply.bulk(b"role");
        reply.bulk(role);
    }
    reply.bulk(b"modules");
    super::modules::write_list(reply);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone);
    }
}

/// `PING [message]`
pub fn ping(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 2 {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    // Cluster log entries travel in the replication stream and the AOF as the argument of a PING.
    if let Some(text) = ctx.args.get(1).filter(|text| ctx.client.must_obey() && is_entry(text))
        && let Some(cluster) = &mut ctx.core.cluster
    {
        let origin =
            if ctx.client.is_primary() { EntrySource::Primary } else { EntrySource::Files };
        cluster.shard_log().apply_entry(text, origin, ctx.unit.now.ms());
        ctx.core.follow_hidden_slots();
    }
    if ctx.client.must_obey()
        && let Some(text) = ctx.args.get(1)
    {
        change_feed::entries::replay(ctx.core, text)
            .map_err(|error| Error::err(format!("Invalid change feed entry: {error}")))?;
    }

    if ctx.client.is_primary()
        && let Some(LogMark::Clock(unix_ms)) = ctx.args.get(1).and_then(LogMark::parse)
    {
        ctx.core.log.index_mut().note_replayed_clock(unix_ms);
    }

    let reply = &mut ctx.client.reply;
    if ctx.client.flags.contains(ClientFlags::PUBSUB) && reply.protocol == Protocol::Resp2 {
        // Under RESP2, a subscribed client expects the format of a message.
        reply.array(2);
        reply.bulk(b"pong");
        reply.bulk(ctx.args.get(1).unwrap_or_default());
        return Ok(());
    }
    match ctx.args.len() {
        1 => ctx.client.reply.simple("PONG"),
        _ => ctx.client.reply.bulk(ctx.args.at(1)),
    }
    Ok(())
}

/// ECHO message
pub fn echo(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.bulk(ctx.args.at(1));
    Ok(())
}

/// SELECT index
pub fn select(ctx: &mut Context<'_>) -> Result<(), Error> {
    let index = parse_i32(ctx.args.at(1))?;
    if index != 0 && ctx.is_in_plain_cluster() {
        return Err(Error::err("SELECT is not allowed in cluster mode"));
    }
    let db = usize::try_from(index).ok().filter(|&db| db < ctx.databases());
    let db = db.ok_or(Error::DbIndexOutOfRange)?;

    // All keys of an unsharded database share one slot. The node that propagated this SELECT must
    // agree with this one on whether the database is sharded. A client may select an unsharded
    // database only if the cluster has no Redis or Valkey nodes.
    if ctx.client.replays() {
        let is_unsharded_there = ctx.args.at(0) == SELECT_UNSHARDED;
        if let Err(error) = proxy::check_sharding(ctx.core, db, is_unsharded_there)
            && (is_unsharded_there || !ctx.converts_file())
        {
            return Err(error);
        }
    } else {
        proxy::check_nodes_for(ctx.core, db)?;

        // Whether this node also has the other database is a matter of chance.
        let slot = |db| ctx.core.keyspace.slot_of_db(db);
        if ctx.is_in_script() && slot(db) != slot(ctx.client.db) {
            let message =
                "CROSSSLOT A script cannot leave an unsharded database. Keep all its keys in one";
            return Err(Error::Custom(message.into()));
        }
    }

    ctx.client.db = db;
    ctx.client.reply.ok();
    Ok(())
}

pub fn quit(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.ok();
    ctx.client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    Ok(())
}

/// RESET: restores the initial state of the connection.
pub fn reset(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.client.is(ClientFlags::MULTI) {
        transaction::discard(ctx.core, ctx.client);
    }
    ctx.core.clients.reset(ctx.client, &mut ctx.core.keyspace);

    let client = &mut *ctx.client;
    client.flags -= ClientFlags::REPLY_OFF
        | ClientFlags::REPLY_SKIP
        | ClientFlags::REPLY_SKIP_NEXT
        | ClientFlags::NO_EVICT
        | ClientFlags::NO_TOUCH
        | ClientFlags::ASKING
        | ClientFlags::READONLY;
    client.reset_user(&ctx.core.acl);
    client.update_mute();
    client.db = 0;
    client.name = None;
    client.debug_mode = None;
    client.fieldsets = Default::default();
    client.reply.protocol = Protocol::Resp2;
    client.reply.simple("RESET");
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("auth", -2, auth)
        .summary("Authenticates the connection.")
        .syntax("[username]@6.0.0 password")
        .since("1.0.0", Group::Connection)
        .complexity("O(N) for N passwords of the user")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("echo", 2, echo)
        .summary("Returns its argument.")
        .syntax("message")
        .since("1.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST])
        .categories(&[CONNECTION]),
    Command::new("hello", -1, hello)
        .summary("Chooses the protocol version. Can also authenticate and name the connection.")
        .syntax("[protover [AUTH <username password>] [SETNAME clientname]]:arguments")
        .since("6.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY])
        .categories(&[CONNECTION]),
    Command::new("ping", -1, ping)
        .summary("Replies, to show that the server is alive.")
        .syntax("[message]")
        .since("1.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[FAST, SHOWS_DISK_ERRORS, SUBSCRIBER])
        .categories(&[CONNECTION])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Command::new("quit", -1, quit)
        .summary("Closes the connection after the reply.")
        .since("1.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY, RUNS_IN_MULTI, SUBSCRIBER])
        .categories(&[CONNECTION])
        .deprecated("7.2.0", "closing the connection"),
    Command::new("reset", 1, reset)
        .summary("Restores the initial state of the connection.")
        .since("6.2.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, NO_AUTH, ALLOW_BUSY, RUNS_IN_MULTI, SUBSCRIBER])
        .categories(&[CONNECTION]),
    Command::new("select", 2, select)
        .summary("Chooses the database of the connection.")
        .syntax("index")
        .since("1.0.0", Group::Connection)
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST, SELECTS_DB, ALLOW_BUSY])
        .categories(&[CONNECTION])
        .reach(DbReach::Arguments),
];
