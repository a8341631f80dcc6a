//! DEBUG subcommands that change settings.

use std::ffi::CString;
use std::io;

use base::alloc;
use base::numbers::parse_memory;
use base::resp::cursor::parse_i64;
use base::text::until_nul;
use cluster::{LinkDirection, NodeId};
use engine::core::debug::REPLY_PEAK_RESET_MS;
use storage::rdb::dump::PayloadChecksum;
use storage::value::list::LARGE_BYTES;

use super::{Context, Error, is_nonzero, unknown};

/// SLOTMIGRATION PREVENT-PAUSE | PREVENT-FAILOVER 0 | 1
pub(super) fn slot_migration(ctx: &mut Context<'_>) -> Result<(), Error> {
    let step = ctx.args.at(2).to_ascii_uppercase();
    let holds = &mut ctx.core.debug.migration_holds;
    match &step[..] {
        b"PREVENT-PAUSE" => holds.pause = is_nonzero(ctx.args.at(3)),
        b"PREVENT-FAILOVER" => holds.failover = is_nonzero(ctx.args.at(3)),
        _ => return Err(Error::Syntax),
    }
    ctx.client.reply.ok();
    Ok(())
}

/// PAUSE-CRON 0 | 1
pub(super) fn pause_cron(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.debug.cron_paused = is_nonzero(ctx.args.at(2));
    ctx.client.reply.ok();
    Ok(())
}

/// CLUSTERLINK KILL (TO | FROM | ALL) node-id
pub(super) fn clusterlink(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.args.at(2).eq_ignore_ascii_case(b"KILL") {
        return Err(unknown(ctx.args.at(1)));
    }
    let Some(cluster) = &mut ctx.core.cluster else {
        return Err(Error::err("Debug option only available for cluster mode enabled setup!"));
    };

    let direction = ctx.args.at(3);
    let name = ctx.args.at(4);
    let node = NodeId::parse(name).ok().and_then(|id| cluster.nodes().find(&id));
    let node = node.ok_or_else(|| {
        Error::err(format_args!("Unknown node {}", String::from_utf8_lossy(name)))
    })?;
    let ends = if direction.eq_ignore_ascii_case(b"TO") {
        LinkDirection::To
    } else if direction.eq_ignore_ascii_case(b"FROM") {
        LinkDirection::From
    } else if direction.eq_ignore_ascii_case(b"ALL") {
        LinkDirection::All
    } else {
        let direction = String::from_utf8_lossy(direction);
        return Err(Error::err(format_args!("Unknown direction {direction}")));
    };

    cluster.peers_mut().kill_links(node, ends);
    ctx.client.reply.ok();
    Ok(())
}

/// DROP-CLUSTER-PACKET-FILTER kind. An unknown kind drops no packets.
pub(super) fn drop_cluster_packet_filter(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.debug.dropped_packet_kind = parse_i64(ctx.args.at(2))?;
    ctx.client.reply.ok();
    Ok(())
}

/// CLOSE-CLUSTER-LINK-ON-PACKET-DROP 0 | 1
pub(super) fn close_link_on_drop(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.debug.closes_link_on_drop = is_nonzero(ctx.args.at(2));
    ctx.client.reply.ok();
    Ok(())
}

/// DISABLE-CLUSTER-RANDOM-PING 0 | 1
pub(super) fn disable_random_ping(ctx: &mut Context<'_>) -> Result<(), Error> {
    let is_disabled = is_nonzero(ctx.args.at(2));
    if let Some(cluster) = &mut ctx.core.cluster {
        cluster.peers_mut().disabled.random_ping = is_disabled;
    }
    ctx.client.reply.ok();
    Ok(())
}

/// DISABLE-CLUSTER-RECONNECTION 0 | 1
pub(super) fn disable_reconnection(ctx: &mut Context<'_>) -> Result<(), Error> {
    let is_disabled = is_nonzero(ctx.args.at(2));
    if let Some(cluster) = &mut ctx.core.cluster {
        cluster.peers_mut().disabled.reconnection = is_disabled;
    }
    ctx.client.reply.ok();
    Ok(())
}

/// AOF-FLUSH-SLEEP microseconds
pub(super) fn aof_flush_sleep(ctx: &mut Context<'_>) -> Result<(), Error> {
    let delay_us = parse_i64(ctx.args.at(2))?;
    ctx.core.debug.aof_flush_sleep_us = u64::try_from(delay_us).unwrap_or(0);
    ctx.client.reply.ok();
    Ok(())
}

/// SET-ACTIVE-EXPIRE 0 | 1
pub(super) fn set_active_expire(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.debug.active_expire = is_nonzero(ctx.args.at(2));
    ctx.client.reply.ok();
    Ok(())
}

/// QUICKLIST-PACKED-THRESHOLD size
pub(super) fn quicklist_packed_threshold(ctx: &mut Context<'_>) -> Result<(), Error> {
    // The size of a list node, including the listpack overhead, must fit in 32 bits.
    const BYTES_MAX: u64 = (1 << 32) - (1 << 20);
    let bytes = parse_memory(ctx.args.at(2)).filter(|&bytes| bytes <= BYTES_MAX);
    let bytes = bytes.ok_or_else(|| {
        Error::err("argument must be a memory value bigger than 1 and smaller than 4gb")
    })?;
    ctx.core.debug.list_large_bytes = if bytes == 0 { LARGE_BYTES } else { bytes as usize };
    ctx.client.reply.ok();
    Ok(())
}

/// SET-SKIP-CHECKSUM-VALIDATION 0 | 1
pub(super) fn set_skip_checksum_validation(ctx: &mut Context<'_>) -> Result<(), Error> {
    let skip = is_nonzero(ctx.args.at(2));
    ctx.core.debug.payload_checksum =
        if skip { PayloadChecksum::Ignored } else { PayloadChecksum::Verified };
    ctx.client.reply.ok();
    Ok(())
}

/// REPLYBUFFER PEAK-RESET-TIME (NEVER | RESET | milliseconds), REPLYBUFFER RESIZING 0 | 1
pub(super) fn replybuffer(ctx: &mut Context<'_>) -> Result<(), Error> {
    let what = ctx.args.at(2);
    let value = ctx.args.at(3);
    if what.eq_ignore_ascii_case(b"PEAK-RESET-TIME") {
        ctx.core.debug.reply_peak_reset_ms = if value.eq_ignore_ascii_case(b"NEVER") {
            None
        } else if value.eq_ignore_ascii_case(b"RESET") {
            Some(REPLY_PEAK_RESET_MS)
        } else {
            // A negative time means never.
            u64::try_from(parse_i64(value)?).ok()
        };
    } else if what.eq_ignore_ascii_case(b"RESIZING") {
        ctx.core.debug.reply_resizing = is_nonzero(value);
    } else {
        return Err(unknown(ctx.args.at(1)));
    }
    ctx.client.reply.ok();
    Ok(())
}

/// SET-DISABLE-DENY-SCRIPTS <0|1>
pub(super) fn set_disable_deny_scripts(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.debug.scripts_may_all = super::is_nonzero(ctx.args.at(2));
    ctx.client.reply.ok();
    Ok(())
}

/// CONFIG-REWRITE-FORCE-ALL: like CONFIG REWRITE, but also writes directives with default values.
pub(super) fn config_rewrite_force_all(ctx: &mut Context<'_>) -> Result<(), Error> {
    let config = &ctx.core.config;
    let written = match &config.startup.config_file {
        Some(file) => config.rewrite_file_in_full(file, &ctx.core.acl.config_lines()),
        None => Err(io::Error::from_raw_os_error(libc::EFAULT)),
    };
    written.map_err(|error| {
        let message = errno_message(error.raw_os_error().unwrap_or(libc::EIO));
        Error::err(format_args!("CONFIG-REWRITE-FORCE-ALL failed: {message}"))
    })?;
    ctx.client.reply.ok();
    Ok(())
}

/// MALLCTL key [value]
pub(super) fn mallctl(ctx: &mut Context<'_>) -> Result<(), Error> {
    let new = ctx.args.get(3).map(parse_i64).transpose()?;
    let name = c_string(ctx.args.at(2));
    match alloc::control_integer(&name, new).map_err(refused)? {
        Some(old) => ctx.client.reply.int(old),
        None => ctx.client.reply.ok(),
    }
    Ok(())
}

/// MALLCTL-STR key [value]
pub(super) fn mallctl_str(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = c_string(ctx.args.at(2));
    let new = ctx.args.get(3).map(c_string);
    match alloc::control_string(&name, new.as_deref()).map_err(refused)? {
        Some(old) => ctx.client.reply.bulk(&old),
        None => ctx.client.reply.ok(),
    }
    Ok(())
}

/// Converts an argument to a C string, cutting it off at the first NUL.
fn c_string(bytes: &[u8]) -> CString {
    CString::new(until_nul(bytes)).unwrap_or_default()
}

fn refused(errno: i32) -> Error {
    Error::err(errno_message(errno))
}

/// Returns the system's message for an errno.
fn errno_message(errno: i32) -> String {
    nix::errno::Errno::from_raw(errno).desc().to_owned()
}
