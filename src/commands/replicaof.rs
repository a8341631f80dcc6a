//! REPLICAOF, and the change of the role by PSYNC with FAILOVER.

use base::resp::Error;
use base::resp::cursor::parse_i64;
use config::ReplicaOf;
use engine::dispatch::Context;
use engine::dispatch::declare::*;

/// `REPLICAOF <host port | NO ONE>`
pub fn replicaof(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_no_group(ctx)?;
    if ctx.core.cluster.is_some() {
        return Err(Error::err("REPLICAOF not allowed in cluster mode."));
    }
    if ctx.core.replication.is_failing_over() {
        return Err(Error::err("REPLICAOF not allowed while failing over."));
    }

    let host = ctx.args.at(1);
    let port = ctx.args.at(2);
    let requester = ctx.core.client_for_log(ctx.client);
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        if ctx.core.is_replica() {
            ctx.core.follow(None);
            log::info!("MASTER MODE enabled (user request from '{requester}')");
        }
        ctx.client.reply.ok();
        return Ok(());
    }

    if ctx.client.is_replica() {
        return Err(Error::err("Command is not valid when client is a replica."));
    }
    let port = u16::try_from(parse_i64(port)?).map_err(|_| Error::err("Invalid master port"))?;

    let known = ctx.core.config.replicaof.as_ref();
    if known.is_some_and(|old| old.port == port && old.host.eq_ignore_ascii_case(host)) {
        log::info!(
            "REPLICAOF would result into synchronization with the master we are already connected \
             with. No operation performed."
        );
        ctx.client.reply.simple("OK Already connected to specified master");
        return Ok(());
    }

    let primary = ReplicaOf { host: host.to_vec(), port };
    let shown = String::from_utf8_lossy(host);
    log::info!("REPLICAOF {shown}:{port} enabled (user request from '{requester}')");
    ctx.core.follow(Some(primary));
    ctx.client.reply.ok();
    Ok(())
}

/// Refuses a command that assigns roles manually, if this node is in a failover group: a primary
/// and its replicas that elect a new primary on their own.
pub(super) fn check_no_group(ctx: &Context<'_>) -> Result<(), Error> {
    if ctx.core.group().is_none() {
        return Ok(());
    }
    Err(Error::err(format_args!(
        "{} not allowed in a failover group, which elects its primary. Send CLUSTER FAILOVER \
         to a replica, or SENTINEL FAILOVER to sentinel-port.",
        ctx.command.full_name.to_uppercase()
    )))
}

/// Handles PSYNC with FAILOVER, by which the primary hands its role over to this replica.
pub(super) fn take_over(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_no_group(ctx)?;
    if ctx.core.config.cluster_enabled {
        return Err(Error::err("PSYNC FAILOVER not allowed in cluster mode."));
    }

    let id = String::from_utf8_lossy(ctx.args.at(1)).into_owned();
    log::info!("Failover request received for replid {id}.");
    if !ctx.core.is_replica() {
        return Err(Error::err("PSYNC FAILOVER can't be sent to a master."));
    }
    if !id.eq_ignore_ascii_case(&ctx.core.replication.history().id.to_string()) {
        return Err(Error::err("PSYNC FAILOVER replid must match my replid."));
    }

    ctx.core.follow(None);
    let requester = ctx.core.client_for_log(ctx.client);
    log::info!("MASTER MODE enabled (failover request from '{requester}')");
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("replicaof", 3, replicaof)
        .audited(Audit::ALL)
        .summary("Makes the node a replica of another node, or a primary.")
        .syntax("<<host port:integer>:host-port | <NO ONE>:no-one>:args")
        .since("5.0.0", Group::Server)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .flags(&[NO_ASYNC_LOADING, ADMIN, NOSCRIPT, STALE])
        .reach(DbReach::All),
    Command::new("slaveof", 3, replicaof)
        .audited(Audit::ALL)
        .summary("Makes the node a replica of another node, or a primary.")
        .syntax("<<host port:integer>:host-port | <NO ONE>:no-one>:args")
        .since("1.0.0", Group::Server)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .deprecated("5.0.0", "`REPLICAOF`")
        .flags(&[NO_ASYNC_LOADING, ADMIN, NOSCRIPT, STALE])
        .reach(DbReach::All),
];
