//! Writes the snapshot and the replication stream to a replica's socket.

use base::io::net::{Socket, WriteOutcome};
use base::limits::WRITE_BYTES_PER_TURN;
use base::redact;
use base::resp::Error;
use clients::ClientId;
use clients::client::{ClientFlags, ClientKind};
use engine::core::Core;
use persistence::replication::UnsentBytes;

use super::tasks::answer;

/// Sends a replica as much as its socket accepts, up to `bytes_max`. A higher limit applies to the
/// in-memory write log, so that changes reach replicas before clients get their replies. Returns
/// false if the replica must be disconnected.
pub(super) fn feed(
    core: &mut Core,
    id: ClientId,
    token: usize,
    socket: &mut Socket,
    bytes_max: usize,
) -> bool {
    let mut total = 0;
    while socket.is_writable() {
        if total >= bytes_max {
            core.replication.request_turn();
            return true;
        }

        let mut unsent = match core.replication.poll_transmit(id, &core.log, core.now().ms()) {
            Ok(Some(unsent)) => unsent,
            Ok(None) => return true,
            Err(_) => return false,
        };
        let is_log = matches!(unsent, UnsentBytes::Log { .. });
        let limit = if is_log { WRITE_BYTES_PER_TURN } else { bytes_max };
        let (outcome, sent) = socket.flush(&mut unsent, limit - total);
        if let WriteOutcome::Closed(kind) = outcome {
            log::debug!("Error writing to replica: {kind}");
            return false;
        }

        if sent > 0 {
            core.replication.on_sent(id, sent, core.now().ms());
            core.stats.net_output_bytes += sent as u64;
            core.stats.net_repl_output_bytes += sent as u64;
            if let Some(client) = core.clients.get_mut(token) {
                client.traffic.output_bytes += sent as u64;
            }
            total += sent;
        }
    }

    core.check_output_limits(token);
    true
}

/// Logs that a replica is being disconnected for sending a command that produced a reply. The
/// connection may carry only the snapshot and the replication stream.
#[cold]
pub(super) fn log_rogue_replica(core: &Core, token: usize) {
    let Some(client) = core.clients.get(token) else { return };
    let command = client.last_command.map_or("NULL", |id| core.command_name(id));
    let reply = client.reply.output.iter().next().unwrap_or_default();
    if let Some(error) = reply.strip_prefix(b"-") {
        let line = error.split(|&byte| byte == b'\r').next().unwrap_or_default();
        log::warn!(
            "== CRITICAL == This master is sending an error to its replica: '{}' after \
             processing the command '{command}'",
            redact::text_for_log(line)
        );
    }
    log::warn!(
        "Replica generated a reply to command '{command}', disconnecting it: {}",
        core.client_for_log(client)
    );
}

/// Fails a replica's SYNC or PSYNC because its snapshot has failed, and closes it after the reply.
pub(super) fn refuse_replica(core: &mut Core, id: ClientId) {
    if let Some(client) = core.clients.by_id_mut(id) {
        client.kind = ClientKind::Regular;
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    }
    answer(core, Some(id), Err(Error::err("BGSAVE failed, replication can't continue")));
}
