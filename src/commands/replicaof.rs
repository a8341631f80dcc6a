//! REPLICAOF. This file also handles two commands on a replica: ROLE, and PSYNC with FAILOVER. The
//! node connects to the primary (`node::upstream`).

use crate::clients::client::ClientFlags;
use crate::config::ReplicaOf;
use crate::core::Task;
use crate::dispatch::Context;
use crate::dispatch::cursor::parse_i64;
use crate::dispatch::declare::*;
use crate::replication::LinkState;
use crate::resp::Error;

/// `REPLICAOF <host port | NO ONE>`
pub fn replicaof(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.cluster.is_some() {
        return Err(Error::err("REPLICAOF not allowed in cluster mode."));
    }
    if ctx.core.replication.is_failing_over() {
        return Err(Error::err("REPLICAOF not allowed while failing over."));
    }
    let (host, port) = (ctx.args.at(1), ctx.args.at(2));
    let asker = ctx.core.describe_client(ctx.client);
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        if ctx.core.is_replica() {
            change_role(ctx, None);
            log::info!("MASTER MODE enabled (user request from '{asker}')");
        }
        ctx.client.reply.ok();
        return Ok(());
    }
    if ctx.client.is(ClientFlags::REPLICA) {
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
    log::info!("REPLICAOF {shown}:{port} enabled (user request from '{asker}')");
    change_role(ctx, Some(primary));
    ctx.client.reply.ok();
    Ok(())
}

/// Makes this node a replica of `primary`, or a primary if `primary` is `None`. The role changes at
/// once, because INFO or CONFIG REWRITE may follow in the same transaction.
fn change_role(ctx: &mut Context<'_>, primary: Option<ReplicaOf>) {
    let was_replica = ctx.core.is_replica();
    ctx.core.note_primary(primary);
    ctx.core.tasks.push(Task::ChangeRole { was_replica });
}

/// PSYNC with FAILOVER: the primary of this replica hands over its role. So this node becomes a
/// primary.
pub(super) fn take_over(ctx: &mut Context<'_>) -> Result<(), Error> {
    let id = String::from_utf8_lossy(ctx.args.at(1)).into_owned();
    log::info!("Failover request received for replid {id}.");
    if !ctx.core.is_replica() {
        return Err(Error::err("PSYNC FAILOVER can't be sent to a master."));
    }
    if !id.eq_ignore_ascii_case(&ctx.core.replication.history().id.to_string()) {
        return Err(Error::err("PSYNC FAILOVER replid must match my replid."));
    }
    change_role(ctx, None);
    let asker = ctx.core.describe_client(ctx.client);
    log::info!("MASTER MODE enabled (failover request from '{asker}')");
    Ok(())
}

/// ROLE on a replica.
pub(super) fn role(ctx: &mut Context<'_>) -> Result<(), Error> {
    let link = ctx.core.replication.link_state().unwrap_or_default();
    let offset = ctx.core.log.end() as i64;
    let reply = &mut ctx.client.reply;
    reply.array(5);
    reply.bulk(b"slave");
    let primary = ctx.core.config.replicaof.as_ref();
    reply.bulk(primary.map_or(&[], |primary| &primary.host));
    reply.int(primary.map_or(0, |primary| primary.port.into()));
    reply.bulk(link.word().as_bytes());
    reply.int(if link == LinkState::Up { offset } else { -1 });
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("replicaof", 3, replicaof)
        .summary("Makes the node a replica of another node, or a primary.")
        .syntax("<<host port:integer>:host-port | <NO ONE>:no-one>:args")
        .since("5.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[NO_ASYNC_LOADING, ADMIN, NOSCRIPT, STALE]),
    Command::new("slaveof", 3, replicaof)
        .summary("Makes the node a replica of another node, or a primary.")
        .syntax("<<host port:integer>:host-port | <NO ONE>:no-one>:args")
        .since("1.0.0", Group::Server)
        .complexity("O(1)")
        .deprecated("5.0.0", "`REPLICAOF`")
        .flags(&[NO_ASYNC_LOADING, ADMIN, NOSCRIPT, STALE]),
];
