//! Connects replication with the sockets of replicas.

use base::io::net::WriteOutcome;
use base::limits::{SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use base::redact;
use base::resp::Error;
use node::clients::ClientId;
use node::clients::client::ClientFlags;
use node::core::Core;
use node::replication::{PsyncRequest, Round, Unsent};

use super::EventLoop;
use super::tasks::answer;

impl EventLoop {
    /// SYNC and PSYNC
    pub(super) fn accept_replica(
        &mut self,
        core: &mut Core,
        id: ClientId,
        request: Option<PsyncRequest>,
    ) {
        let Some(client) = core.clients.by_id_mut(id) else { return };
        client.flags |= ClientFlags::REPLICA;
        let peer = client.peer.clone();
        self.replicate(core, |it, env| it.open_session(id, &peer, request.as_ref(), env));
    }

    /// Sends new changes to the replicas that read the log from memory.
    #[inline]
    pub(super) fn feed_replicas(&mut self, core: &mut Core) {
        if core.replication.has_rounds() {
            self.feed_round(core, Round::BeforeReplies);
            self.run_tasks(core);
        }
    }

    /// Sends snapshots and older changes to the other replicas.
    #[inline]
    pub(super) fn feed_syncing_replicas(&mut self, core: &mut Core) {
        if core.replication.has_rounds() {
            self.feed_round(core, Round::AfterReplies);
            core.replication.end_rounds(&core.snapshots);
        }
    }

    #[inline(never)] // keeps the turns of a node without replicas short
    fn feed_round(&mut self, core: &mut Core, round: Round) {
        // The limit is low after a short turn, so that the next requests do not wait long. A long
        // turn can add many bytes to the log, so the limit grows with the duration of the turn.
        const BYTES_PER_NS: usize = 2;
        let turn_ns = self.turn_started.elapsed_ns() as usize;
        let bytes_max = (turn_ns * BYTES_PER_NS).clamp(SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN);
        for id in self.replicate(core, |it, env| it.begin_round(round, env)) {
            self.feed(core, id, bytes_max);
        }
    }

    /// Sends a replica as much as its socket accepts, up to `bytes_max`. A higher limit applies to
    /// the log in memory, so that changes go to replicas before clients get the replies.
    fn feed(&mut self, core: &mut Core, id: ClientId, bytes_max: usize) {
        let Some(token) = core.clients.token_of(id) else { return };
        let (connection, mut total) = (&mut self.connections[token], 0);
        while connection.socket.is_writable() {
            if total >= bytes_max {
                return core.replication.request_turn();
            }
            let mut unsent = match core.replication.poll_transmit(id, &core.log, core.now.ms()) {
                Ok(Some(unsent)) => unsent,
                Ok(None) => return,
                Err(_) => return self.close(core, token),
            };
            let is_log = matches!(unsent, Unsent::Log { .. });
            let limit = if is_log { WRITE_BYTES_PER_TURN } else { bytes_max };
            let (outcome, sent) = connection.socket.flush(&mut unsent, limit - total);
            if let WriteOutcome::Closed(kind) = outcome {
                log::debug!("Error writing to replica: {kind}");
                return self.close(core, token);
            }
            if sent > 0 {
                core.replication.on_sent(id, core.now.ms());
                core.stats.net_output_bytes += sent as u64;
                core.stats.net_repl_output_bytes += sent as u64;
                if let Some(client) = core.clients.get_mut(token) {
                    client.traffic.output_bytes += sent as u64;
                }
                total += sent;
            }
        }
        core.check_output_limits(token);
    }

    /// Closes a replica that has sent a command to which this node replies. Replies are not
    /// allowed, because the connection carries only the snapshot and the log.
    #[cold]
    pub(super) fn close_rogue_replica(&mut self, core: &mut Core, token: usize) {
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
        self.close(core, token);
    }
}

pub(super) fn refuse_replica(core: &mut Core, id: ClientId) {
    if let Some(client) = core.clients.by_id_mut(id) {
        client.flags -= ClientFlags::REPLICA;
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    }
    answer(core, Some(id), Err(Error::err("BGSAVE failed, replication can't continue")));
}
