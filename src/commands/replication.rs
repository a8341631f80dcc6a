//! Replication: PSYNC, SYNC, REPLCONF, WAIT, WAITAOF and ROLE.

use base::limits::NODE_NAME_BYTES_MAX;
use base::resp::Error;
use base::resp::cursor::{parse_i64, parse_range};
use base::text::split_args;
use clients::client::{Acks, Deadline};
use clients::pause::PauseBy;
use cluster::NodeId;
use consensus::shard::Term;
use engine::core::Task;
use engine::core::health::BackupKind;
use engine::dispatch::Context;
use engine::dispatch::blocked::{self, NO_AOF};
use engine::dispatch::command::Categories;
use engine::dispatch::declare::*;
use persistence::aof::AofStatus;
use persistence::replication::{OWN_CAPABILITY, PsyncRequest, ReplconfOptions, ReplicaAck};
use persistence::snapshot::SnapshotContents;

/// The longest that a backup can pause writes, even if its process is killed.
const BACKUP_PAUSE_MS: u64 = 1000;
/// The longest that a backup's reservation can delay other snapshots.
const BACKUP_RESERVATION_S: u64 = 5;

const NOT_A_NODE: &str =
    "NOPERM Only masteruser or a user with all permissions may replicate as a node of the cluster";

pub fn sync(ctx: &mut Context<'_>) -> Result<(), Error> {
    synchronize(ctx, None, false)
}

/// PSYNC replicationid offset
pub fn psync(ctx: &mut Context<'_>) -> Result<(), Error> {
    let next = parse_i64(ctx.args.at(2)).inspect_err(|_| {
        let peer = &ctx.client.peer;
        log::warn!("Replica {peer} asks for synchronization but with a wrong offset");
    })?;

    let hands_over = ctx.args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"FAILOVER"));
    if hands_over {
        // A request that will be refused must not promote this node first.
        if !ctx.client.is_replica() {
            ctx.client.check_may_change_kind()?;
        }
        // It has the effect of REPLICAOF NO ONE, which a user for backups must not have.
        if !is_node_user(ctx) {
            ctx.check_may_run("replicaof", ctx.args)?;
        }
        super::replicaof::take_over(ctx)?;
    }

    let request = PsyncRequest { id: ctx.args.at(1).into(), next };
    synchronize(ctx, Some(request), hands_over)
}

fn is_node_user(ctx: &Context<'_>) -> bool {
    ctx.core.acl.is_node_user(ctx.client.user, &ctx.core.config)
}

/// Checks that the client may become a replica, and queues the task that starts its sync. `request`
/// is the position for a partial sync, or `None` for SYNC. `is_promoted` is true if the same
/// request has just made this node a primary.
fn synchronize(
    ctx: &mut Context<'_>,
    request: Option<PsyncRequest>,
    is_promoted: bool,
) -> Result<(), Error> {
    if ctx.client.is_replica() {
        return Ok(());
    }
    ctx.client.check_may_change_kind()?;
    if ctx.core.replication.is_failing_over() {
        return Err(Error::Custom("NOMASTERLINK Can't SYNC while failing over".into()));
    }
    if ctx.core.replication.lacks_primary() && !is_promoted {
        let message = "NOMASTERLINK Can't SYNC while not connected with my master";
        return Err(Error::Custom(message.into()));
    }

    // The acknowledgements of a replica that names its node commit writes, and its link replaces
    // that node's earlier one.
    let is_node_user = is_node_user(ctx);
    let options = ctx.core.replication.options_mut(ctx.client.id);
    options.is_node_user = is_node_user;
    if (options.node.is_some() || options.term.is_some()) && !is_node_user {
        return Err(Error::Custom(NOT_A_NODE.into()));
    }

    // In quorum mode (`min-replicas-to-ack`), the replica names the election term whose data it
    // wants. Only the primary of that term may serve it.
    let term = ctx.core.replication.options_mut(ctx.client.id).term;
    if term.is_some()
        && ctx.core.cluster.as_ref().and_then(|cluster| cluster.role().led_term()) != term
    {
        let message = "NOMASTERLINK Can't SYNC while this node is not the primary of that term";
        return Err(Error::Custom(message.into()));
    }

    // A replica in a cluster also names its node ID.
    let node = ctx.core.replication.options_mut(ctx.client.id).node;
    if node
        .zip(ctx.core.cluster.as_ref())
        .is_some_and(|(id, cluster)| !cluster.peers().serves_replica(&id, cluster.settings()))
    {
        let message = "NOMASTERLINK Can't SYNC while this node is not in the shard of the replica";
        return Err(Error::Custom(message.into()));
    }

    if ctx.client.reply.output.pending() > 0 {
        return Err(Error::err("SYNC and PSYNC are invalid with pending output"));
    }
    let options = ctx.core.replication.options_mut(ctx.client.id);
    if options.filter.is_some() && !options.takes_streams {
        return Err(Error::err("Filtered replica requires EOF capability"));
    }
    // A Redis or Valkey node would put the keys of an unsharded database 0 into the slots of other
    // shards, and lose them when it is promoted. It rejects the other databases by itself.
    if !options.is_redis_rust && options.port != 0 {
        engine::dispatch::proxy::check_nodes_for(ctx.core, 0)?;
    }

    ctx.core.defer(Task::Sync { client: ctx.client.id, request });
    Ok(())
}

/// REPLCONF option value [option value ...]
pub fn replconf(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    for index in (1..ctx.args.len()).step_by(2) {
        let option = ctx.args.at(index);
        let value = ctx.args.at(index + 1);
        match option.to_ascii_lowercase().as_slice() {
            b"ack" => {
                acknowledge(ctx, index);
                return Ok(());
            }
            b"expire" if ctx.client.is_replica() => {
                expire_for_replica(ctx, index);
                return Ok(());
            }
            // Only replicas answer GETACK, and only to their primary
            // (`event_loop/primary_link.rs`). Other clients get no reply.
            b"getack" => return Ok(()),
            // The ACL permission `replconf|backup` is checked only for the first option.
            b"backup" if index > 1 => return Err(Error::Syntax),
            b"backup" if value.eq_ignore_ascii_case(b"done") => {
                BackupKind::OneOff.record(ctx.core, ctx.core.now().unix_s());
            }
            b"backup" => backup(ctx, value)?,
            // PSYNC has checked the identity that these options claim.
            b"capa" if ctx.client.is_replica() => {}
            name => set_option(ctx.core.replication.options_mut(ctx.client.id), name, value)?,
        }
    }
    ctx.client.reply.ok();
    Ok(())
}

/// REPLCONF BACKUP RESERVE | PAUSE | RESUME, used by `tools/backup/point_in_time.rs`. CLIENT PAUSE
/// is not enough, because all clients share that pause, and none can tell whether it was
/// interrupted.
///
/// RESERVE holds back other snapshots, PAUSE stops writes, and RESUME ends both. RESUME fails if
/// the pause has timed out in between.
fn backup(ctx: &mut Context<'_>, step: &[u8]) -> Result<(), Error> {
    let try_again = |why: &str| Err(Error::Custom(format!("TRYAGAIN {why}").into()));
    let core = &mut *ctx.core;
    if !core.has_consistent_data() {
        return try_again("A script is running");
    }

    let pausing = core.clients.pause().backup_client();
    let is_busy = !core.snapshots.is_idle() || core.replication.awaits_snapshot();
    match step.to_ascii_lowercase().as_slice() {
        b"reserve" | b"pause" if pausing.is_some() => {
            return try_again("Another backup is beginning");
        }
        b"reserve" => core.snapshots.reserve(core.now().seconds() + BACKUP_RESERVATION_S),
        b"pause" if is_busy => {}
        b"pause" => {
            let until_ms = core.now().ms() + BACKUP_PAUSE_MS;
            core.clients.pause_mut().start_backup(ctx.client.id, until_ms);
            core.update_expire_mode();
        }
        b"resume" if pausing == Some(ctx.client.id) => {
            core.clients.pause_mut().end(PauseBy::Backup);
            core.snapshots.reserve(0);
            core.defer(Task::Unpaused);
            return Ok(());
        }
        b"resume" => return try_again("The pause for this backup has ended too early"),
        _ => return Err(Error::Syntax),
    }

    if is_busy { try_again("Another snapshot is being written") } else { Ok(()) }
}

/// Stores an option that a replica announces before it sends PSYNC. `option` is in lower case.
fn set_option(options: &mut ReplconfOptions, option: &[u8], value: &[u8]) -> Result<(), Error> {
    match option {
        b"listening-port" => options.port = parse_i64(value)?,
        b"ip-address" => options.address = Some(parse_address(value)?),
        b"capa" => {
            if let Some(id) = value.strip_prefix(b"node=") {
                options.node = NodeId::parse(id).ok();
            }
            if let Some(term) = value.strip_prefix(b"term=") {
                options.term = parse_term(term);
            }
            options.takes_streams |= value.eq_ignore_ascii_case(b"eof");
            options.takes_new_id |= value.eq_ignore_ascii_case(b"psync2");
            options.is_redis_rust |= value == OWN_CAPABILITY;
        }
        b"rdb-only" => options.snapshot_only = parse_range(value, 0, 1)? == 1,
        b"rdb-filter-only" => options.filter = Some(parse_filter(value)?),
        b"version" => options.has_version = true,
        _ => {
            let option = String::from_utf8_lossy(option);
            return Err(Error::err(format_args!("Unrecognized REPLCONF option: {option}")));
        }
    }
    Ok(())
}

/// Parses `epoch-primary`.
fn parse_term(text: &[u8]) -> Option<Term<NodeId>> {
    let (epoch, primary) = str::from_utf8(text).ok()?.split_once('-')?;
    Some(Term { epoch: epoch.parse().ok()?, primary: NodeId::parse(primary.as_bytes()).ok()? })
}

fn parse_address(address: &[u8]) -> Result<Box<str>, Error> {
    if address.len() > NODE_NAME_BYTES_MAX {
        return Err(Error::err(format_args!(
            "REPLCONF ip-address provided by replica instance is too long: {} bytes",
            address.len()
        )));
    }
    Ok(String::from_utf8_lossy(address).into())
}

/// Parses the parts of the snapshot that a client wants. An empty list means neither keys nor
/// functions.
fn parse_filter(value: &[u8]) -> Result<SnapshotContents, Error> {
    let names = split_args(value).ok_or(Error::err("Missing rdb-filter-only values"))?;
    let is_known = |name: &Vec<u8>| name.eq_ignore_ascii_case(b"functions");
    match names.iter().find(|name| !is_known(name)) {
        None => Ok(SnapshotContents { keys: false, functions: !names.is_empty() }),
        Some(name) => Err(Error::err(format_args!(
            "Unsupported rdb-filter-only option: {}",
            String::from_utf8_lossy(name)
        ))),
    }
}

/// REPLCONF ACK processed [FACK synced] [SAFE confirmed]. This command never gets a reply.
fn acknowledge(ctx: &mut Context<'_>, index: usize) {
    // A higher offset would acknowledge future writes.
    let end = ctx.core.log.end();
    let offset = |index| {
        let offset = parse_i64(ctx.args.get(index)?).ok()?;
        Some(u64::try_from(offset).ok()?.min(end))
    };
    // Returns the offset after an optional keyword, or `None` if the keyword is missing.
    let named = |name: &[u8]| {
        let mut names = (index + 2..ctx.args.len()).step_by(2);
        let found = names.find(|&at| ctx.args.at(at).eq_ignore_ascii_case(name))?;
        Some(offset(found + 1).unwrap_or(0))
    };

    let Some(processed) = offset(index + 1) else { return };
    let synced = named(b"FACK").unwrap_or(0);
    let confirmed = named(b"SAFE").unwrap_or(processed);
    let ack = ReplicaAck { processed, synced, confirmed };
    ctx.core.replication.on_ack(ctx.client.id, ack, ctx.core.now().ms());
}

/// REPLCONF EXPIRE key DB db: a replica asks this primary to delete a key that has expired by the
/// replica's clock. There is no reply, because the replica gets the result through the replication
/// stream (`durability/due_keys.rs`).
fn expire_for_replica(ctx: &mut Context<'_>, index: usize) {
    let last_db = ctx.core.keyspace.databases() as i64 - 1;
    if let Some(Ok(db)) = ctx.args.get(index + 3).map(|db| parse_range(db, 0, last_db)) {
        ctx.core.expire_for_replica(db as usize, ctx.args.at(index + 1));
    }
}

/// WAIT numreplicas timeout
pub fn wait(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.is_replica() {
        return Err(Error::err(
            "WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if \
             a replica is configured to be writable (which is not the default) writes to replicas \
             are just local and are not propagated.",
        ));
    }
    let replicas = parse_i64(ctx.args.at(1))?;
    let deadline = ctx.parse_timeout_ms(ctx.args.at(2))?;
    wait_for(ctx, Acks { offset: ctx.client.logged_to, replicas, on_disk: None }, deadline);
    Ok(())
}

/// WAITAOF numlocal numreplicas timeout
pub fn waitaof(ctx: &mut Context<'_>) -> Result<(), Error> {
    let local = parse_range(ctx.args.at(1), 0, 1)? == 1;
    let replicas = parse_range(ctx.args.at(2), 0, i64::MAX)?;
    let deadline = ctx.parse_timeout_ms(ctx.args.at(3))?;
    if ctx.core.is_replica() {
        return Err(Error::err(
            "WAITAOF cannot be used with replica instances. Please also note that writes to \
             replicas are just local and are not propagated.",
        ));
    }
    if local && ctx.core.aof.status() == AofStatus::Off {
        return Err(Error::err(NO_AOF));
    }
    let acks = Acks { offset: ctx.client.logged_to, replicas, on_disk: Some(local) };
    wait_for(ctx, acks, deadline);
    Ok(())
}

/// Replies at once if the client's writes have enough acknowledgements, or if the command may not
/// wait. Otherwise the client waits.
fn wait_for(ctx: &mut Context<'_>, acks: Acks, deadline: Deadline) {
    if ctx.core.has_enough_acks(&acks) || !ctx.may_block() {
        blocked::reply_ack_counts(ctx.core, ctx.client, &acks);
    } else {
        ctx.block_on_acks(acks, deadline);
    }
}

pub fn role(ctx: &mut Context<'_>) -> Result<(), Error> {
    match ctx.core.replication.link_state_name() {
        _ if ctx.client.is_sentinel() => super::sentinel::role(ctx),
        Some(state) if !ctx.client.is_proxy_client() => role_of_replica(ctx, state),
        Some(_) | None => role_of_primary(ctx),
    }
    Ok(())
}

fn role_of_replica(ctx: &mut Context<'_>, state: &str) {
    let reply = &mut ctx.client.reply;
    let primary = ctx.core.config.replicaof.as_ref();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(primary.map_or(&[], |primary| &primary.host));
    reply.int(primary.map_or(0, |primary| primary.port.into()));
    reply.bulk(state.as_bytes());
    reply.int(if ctx.core.replication.lacks_primary() { -1 } else { ctx.core.log.end() as i64 });
}

/// Replies with the replication offset, and with the replicas that are online.
fn role_of_primary(ctx: &mut Context<'_>) {
    let reply = &mut ctx.client.reply;
    reply.array(3);
    reply.bulk(b"master");
    reply.int(ctx.core.log.end() as i64);
    let replication = &ctx.core.replication;
    reply.array(replication.online_sessions().count());
    for replica in replication.online_sessions() {
        reply.array(3);
        reply.bulk(replica.address().as_bytes());
        reply.bulk(replica.options().port.to_string().as_bytes());
        reply.bulk(replica.acked().to_string().as_bytes());
    }
}

pub const COMMANDS: &[Command] = &[
    Command::new("psync", -3, psync)
        .summary("Requests the changes from an offset on, or a snapshot of all keys.")
        .syntax("replicationid offset:integer")
        .since("2.8.0", Group::Server)
        .policy(Policy::Refused)
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI])
        .reach(DbReach::All),
    Command::new("replconf", -1, replconf)
        .actions(&["replconf|backup"])
        .summary("Informs the primary about a replica.")
        .since("3.0.0", Group::Server)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_BUSY])
        .internal(),
    Command::new("role", 1, role)
        .summary("Returns the replication role of the node.")
        .since("2.8.12", Group::Server)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST])
        .categories(&[Categories::ADMIN, DANGEROUS]),
    Command::new("sync", 1, sync)
        .summary("Requests a snapshot of all keys, and the changes after it.")
        .since("1.0.0", Group::Server)
        .policy(Policy::Refused)
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI])
        .reach(DbReach::All),
    Command::new("wait", 3, wait)
        .summary("Waits until replicas have the changes of this client.")
        .syntax("numreplicas:integer timeout:integer")
        .since("3.0.0", Group::Generic)
        .policy(Policy::Wait { is_on_disk: false })
        .complexity("O(1)")
        .categories(&[Categories::CONNECTION])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    Command::new("waitaof", 4, waitaof)
        .summary("Waits until the changes of this client are on the disks of nodes.")
        .syntax("numlocal:integer numreplicas:integer timeout:integer")
        .since("7.2.0", Group::Generic)
        .policy(Policy::Wait { is_on_disk: true })
        .complexity("O(1)")
        .flags(&[BLOCKING])
        .categories(&[Categories::CONNECTION])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
];
