//! Subcommands of CLUSTER that change slots, nodes or epochs. They only parse arguments.
//! `cluster::admin` checks and applies the changes.

use base::resp::cursor::parse_i64;
use base::resp::{Args, Error};
use base::slots::Slot;
use clients::client::{Awaited, Deadline};
use cluster::{AdminError, FailoverKind, HandshakeError, ResetKind, SlotChange};
use engine::core::Task;
use engine::core::cluster_settings::BUS_PORT_OFFSET;
use engine::dispatch::Context;

use super::{FIRST, apply, change, refused, wrong_shape};

/// How long CLUSTER SETSLOT waits for the replicas if it has no TIMEOUT option, as in Valkey.
const SETSLOT_TIMEOUT_MS: u64 = 2000;

pub(super) fn parse_slot(arg: &[u8]) -> Result<Slot, AdminError> {
    parse_i64(arg).ok().and_then(Slot::of_number).ok_or(AdminError::InvalidSlot)
}

/// Parses all slots. An invalid number is an error before any slot is changed.
fn parse_slots(args: Args<'_>) -> Result<Vec<Slot>, AdminError> {
    args.iter_from(FIRST).map(parse_slot).collect()
}

/// Returns each slot as a range of one slot.
fn ranges_of(slots: Vec<Slot>) -> impl Iterator<Item = Result<(Slot, Slot), AdminError>> {
    slots.into_iter().map(|slot| Ok((slot, slot)))
}

/// Parses ranges one by one. The caller checks each range before the next one is parsed.
pub(super) fn parse_ranges(
    args: Args<'_>,
    first: usize,
) -> impl Iterator<Item = Result<(Slot, Slot), AdminError>> + use<'_> {
    (first..args.len()).step_by(2).map(move |at| {
        let start = parse_slot(args.at(at))?;
        Ok((start, parse_slot(args.at(at + 1))?))
    })
}

/// Fails unless the arguments of the subcommand come in pairs.
fn check_pairs(ctx: &Context<'_>) -> Result<(), Error> {
    let paired = ctx.args.len().is_multiple_of(2);
    if paired { Ok(()) } else { Err(Error::WrongArity(ctx.command.full_name.into())) }
}

/// CLUSTER ADDSLOTS slot [slot …]
pub fn cluster_addslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    change(ctx, |cluster, env| cluster.slot_admin().add_slots(ranges_of(parse_slots(args)?), env))
}

/// CLUSTER ADDSLOTSRANGE start end [start end …]
pub fn cluster_addslotsrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    check_pairs(ctx)?;
    let args = ctx.args;
    change(ctx, |cluster, env| cluster.slot_admin().add_slots(parse_ranges(args, FIRST), env))
}

/// CLUSTER DELSLOTS slot [slot …]
pub fn cluster_delslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    change(ctx, |cluster, env| cluster.slot_admin().del_slots(ranges_of(parse_slots(args)?), env))
}

/// CLUSTER DELSLOTSRANGE start end [start end …]
pub fn cluster_delslotsrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    check_pairs(ctx)?;
    let args = ctx.args;
    change(ctx, |cluster, env| cluster.slot_admin().del_slots(parse_ranges(args, FIRST), env))
}

pub fn cluster_flushslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |cluster, env| cluster.slot_admin().flush_slots(env))
}

/// CLUSTER SETSLOT slot MIGRATING node | IMPORTING node | STABLE | NODE node [TIMEOUT ms]
///
/// Unlike in Redis 7.2, the command can block. It waits for an earlier migration of the slot to
/// finish, for a requested transfer of ownership, and for the replicas to receive the change.
pub fn cluster_setslot(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Valkey propagates this command to its replicas. Ignore it, because this node learns the
    // result from the cluster bus.
    if ctx.client.must_obey() {
        ctx.client.reply.ok();
        return Ok(());
    }

    super::cluster(ctx)?.moves().check_set_slot().map_err(refused)?;
    super::migration::check_no_migration(ctx.core)?;
    let slot = parse_slot(ctx.args.at(FIRST)).map_err(refused)?;

    let is = |at: usize, word: &str| ctx.args.at(at).eq_ignore_ascii_case(word.as_bytes());
    // `len` is the number of arguments before TIMEOUT. If TIMEOUT is not the last option, the value
    // 0 leads to the error below.
    let (len, deadline) = match (FIRST + 2..ctx.args.len()).find(|&at| is(at, "TIMEOUT")) {
        None => (ctx.args.len(), Deadline::At(ctx.now_ms() + SETSLOT_TIMEOUT_MS)),
        Some(at) if at + 1 == ctx.args.len() => return Err(Error::err("Missing timeout value")),
        Some(at) if at + 2 == ctx.args.len() => (at, ctx.parse_timeout_ms(ctx.args.at(at + 1))?),
        Some(_) => (0, Deadline::Never),
    };

    let node = if len == FIRST + 3 { ctx.args.get(FIRST + 2) } else { None };
    let wanted = match node {
        Some(node) if is(FIRST + 1, "MIGRATING") => SlotChange::Migrating(node),
        Some(node) if is(FIRST + 1, "IMPORTING") => SlotChange::Importing(node),
        Some(node) if is(FIRST + 1, "NODE") => SlotChange::Node(node),
        None if is(FIRST + 1, "STABLE") && len == FIRST + 2 => SlotChange::Stable,
        _ => {
            return Err(Error::err(
                "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ));
        }
    };

    if matches!(wanted, SlotChange::Migrating(_) | SlotChange::Importing(_))
        && ctx.core.is_standby()
    {
        return Err(Error::err("A standby moves slots only with CLUSTER MIGRATESLOTS"));
    }
    if matches!(wanted, SlotChange::Migrating(_)) {
        check_movable_by_keys(ctx, slot)?;
    }

    let until_ms = if let Deadline::At(at_ms) = deadline { at_ms } else { u64::MAX };
    let may_block = ctx.may_block();
    // `Unsettled` means that the slot's previous migration is about to finish. The command then
    // blocks, and runs again when the slot states have changed.
    let mut must_wait = false;
    apply(ctx, |cluster, env| {
        let result = cluster.slot_admin().set_slot(slot, wanted, until_ms, env);
        must_wait = may_block && result == Err(AdminError::Unsettled(slot));
        if must_wait { Ok(()) } else { result }
    })?;

    let cluster = super::cluster(ctx)?;
    if must_wait {
        ctx.block_on_shard(Awaited::Settled(slot, cluster.slot_states().version()), deadline);
        return Ok(());
    }

    // The slot, if this node has asked its source for the ownership and is still waiting for it.
    let demanded = cluster.slot_states().has_transfer_request(slot).then_some(slot);
    let is_primary = cluster.me().is_primary();
    let has_replicas_to_wait_for = !ctx.core.has_replicated(u64::MAX);
    if is_primary && (demanded.is_some() || has_replicas_to_wait_for) && ctx.may_block() {
        // A timeout is an error only in quorum mode (`min-replicas-to-ack`) or with an explicit
        // TIMEOUT, because `redis-cli --cluster reshard` must succeed even if a replica lags.
        let needs_replicas = ctx.core.is_quorum_mode() || len < ctx.args.len();
        ctx.block_on_shard(Awaited::SlotState { needs_replicas, demanded, offset: None }, deadline);
        return Ok(());
    }

    // A transaction cannot block, but its reply can be held until the change is durable.
    ctx.core.durability.note_any_access(ctx.client);
    ctx.client.reply.ok();
    Ok(())
}

/// Refuses a key-by-key migration of a slot that holds an unsharded database, whose keys all live
/// in this one slot. A transaction there may use any keys, so they must never be split between two
/// nodes.
fn check_movable_by_keys(ctx: &Context<'_>, slot: Slot) -> Result<(), Error> {
    let keyspace = &ctx.core.keyspace;
    let mut unsharded = keyspace.sharded_databases()..keyspace.databases();
    match unsharded.find(|&db| keyspace.db(db).count_in_slot(slot) > 0) {
        Some(db) => Err(Error::err(format_args!(
            "Slot {} has the unsharded database {db}. Move it with CLUSTER MIGRATESLOTS",
            slot.0
        ))),
        None => Ok(()),
    }
}

/// CLUSTER MEET ip port [bus-port]
pub fn cluster_meet(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    if ctx.args.len() > FIRST + 3 {
        return Err(wrong_shape(ctx));
    }

    let ip = ctx.args.at(FIRST);
    let port = ctx.args.at(FIRST + 1);
    let number = parse_port(port, "base")?;
    let bus_number = match ctx.args.get(FIRST + 2) {
        Some(bus_port) => parse_port(bus_port, "bus")?,
        None => number.saturating_add(BUS_PORT_OFFSET.into()),
    };

    change(ctx, |cluster, env| {
        let invalid = || AdminError::InvalidAddress { ip: ip.into(), port: port.into() };
        let (Ok(number), Ok(bus_number)) = (number.try_into(), bus_number.try_into()) else {
            return Err(invalid());
        };
        let text = std::str::from_utf8(ip).map_err(|_| invalid())?;
        match cluster.peers_mut().start_handshake(text, number, bus_number, env.now_ms) {
            Ok(()) | Err(HandshakeError::AlreadyUnderWay) => Ok(()),
            Err(HandshakeError::InvalidAddress) => Err(invalid()),
        }
    })
}

/// Parses a port number without checking its range. `kind` names the port in the error.
fn parse_port(arg: &[u8], kind: &str) -> Result<i64, Error> {
    parse_i64(arg).map_err(|_| {
        let shown = String::from_utf8_lossy(arg);
        Error::err(format_args!("Invalid {kind} port specified: {shown}"))
    })
}

/// CLUSTER FORGET node
pub fn cluster_forget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let node = ctx.args.at(FIRST);
    change(ctx, |cluster, env| cluster.forget(node, env.now_ms))
}

/// CLUSTER RESET [HARD | SOFT]
pub fn cluster_reset(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    let kind = match option(ctx)? {
        None => ResetKind::Soft,
        Some(word) if word.eq_ignore_ascii_case(b"SOFT") => ResetKind::Soft,
        Some(word) if word.eq_ignore_ascii_case(b"HARD") => ResetKind::Hard,
        Some(_) => return Err(Error::Syntax),
    };
    change(ctx, |cluster, env| cluster.reset(kind, env))
}

/// CLUSTER REPLICATE node | NO ONE
pub fn cluster_replicate(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut words = ctx.cursor(FIRST);
    if words.remaining() == 1 {
        let node = words.required()?;
        return change(ctx, |cluster, env| cluster.replicate(node, env));
    }
    if !(words.take_word("NO") && words.take_word("ONE") && words.remaining() == 0) {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }
    change(ctx, |cluster, env| {
        cluster.detach_from_primary(env);
        Ok(())
    })
}

/// CLUSTER FAILOVER [FORCE | TAKEOVER]
pub fn cluster_failover(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    let kind = match option(ctx)? {
        None => FailoverKind::Plain,
        Some(word) if word.eq_ignore_ascii_case(b"FORCE") => FailoverKind::Force,
        Some(word) if word.eq_ignore_ascii_case(b"TAKEOVER") => FailoverKind::Takeover,
        Some(_) => return Err(Error::Syntax),
    };
    change(ctx, |cluster, env| cluster.failover(kind, env))
}

/// Returns the optional argument of RESET or FAILOVER.
fn option<'a>(ctx: &Context<'a>) -> Result<Option<&'a [u8]>, Error> {
    if ctx.args.len() > FIRST + 1 { Err(wrong_shape(ctx)) } else { Ok(ctx.args.get(FIRST)) }
}

/// CLUSTER SET-CONFIG-EPOCH epoch
pub fn cluster_set_config_epoch(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    let epoch = parse_i64(ctx.args.at(FIRST))?;
    change(ctx, |cluster, _| cluster.set_config_epoch(epoch))
}

pub fn cluster_bumpepoch(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cluster = super::cluster_mut(ctx)?;
    let outcome = if cluster.bump_epoch() { "BUMPED" } else { "STILL" };
    let epoch = cluster.me().config_epoch;
    ctx.client.reply.simple(&format!("{outcome} {epoch}"));
    Ok(())
}

/// CLUSTER SAVECONFIG. The reply is sent after the file is written. In a transaction, OK is sent at
/// once to keep the order of replies, and a failure is only logged.
pub fn cluster_saveconfig(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::cluster(ctx)?;
    let in_exec = !ctx.is_alone();
    if in_exec {
        ctx.client.reply.ok();
    }
    let client = (!in_exec).then_some(ctx.client.id);
    ctx.core.defer(Task::SaveClusterConfig { client });
    Ok(())
}

/// CLUSTER INTRODUCE introduction
///
/// The first request of a replica or a migration source. It precedes AUTH, so that the password is
/// never sent to an unknown node that has taken over the address of this one.
pub fn cluster_introduce(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cluster = super::cluster(ctx)?;
    cluster
        .peers()
        .check_introduction(ctx.args.at(FIRST), cluster.settings())
        .map_err(Error::err)?;
    ctx.client.reply.ok();
    Ok(())
}
