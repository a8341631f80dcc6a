//! Connects replication with the sockets of replicas.

use super::Node;
use crate::base::limits::{SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use crate::clients::ClientId;
use crate::clients::client::ClientFlags;
use crate::io::net::{SendQueue, WriteOutcome};
use crate::replication::{PsyncRequest, Round, Unsent};
use crate::resp::Error;

impl Node {
    /// SYNC and PSYNC
    pub(crate) fn accept_replica(&mut self, id: ClientId, request: Option<PsyncRequest>) {
        let Some(client) = self.core.clients.by_id_mut(id) else { return };
        client.flags |= ClientFlags::REPLICA;
        let peer = client.peer.clone();
        self.replicate(|it, env| it.open_session(id, &peer, request.as_ref(), env));
    }

    pub(super) fn refuse_replica(&mut self, id: ClientId) {
        if let Some(client) = self.core.clients.by_id_mut(id) {
            client.flags -= ClientFlags::REPLICA;
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
        self.answer(Some(id), Err(Error::err("BGSAVE failed, replication can't continue")));
    }

    /// Sends new changes to the replicas that read the log from memory.
    #[inline]
    pub(crate) fn feed_replicas(&mut self) {
        if self.core.replication.has_rounds() {
            self.feed_round(Round::BeforeReplies);
            self.run_tasks();
        }
    }

    /// Sends snapshots and older changes to the other replicas.
    #[inline]
    pub(crate) fn feed_syncing_replicas(&mut self) {
        if self.core.replication.has_rounds() {
            self.feed_round(Round::AfterReplies);
            self.core.replication.end_rounds(&self.core.snapshots);
        }
    }

    #[inline(never)] // keeps the turns of a node without replicas short
    fn feed_round(&mut self, round: Round) {
        // The limit is low after a short turn, so that the next requests do not wait long. A long
        // turn can add many bytes to the log, so the limit grows with the duration of the turn.
        const BYTES_PER_NS: usize = 2;
        let turn_ns = self.turn_started.elapsed_ns() as usize;
        let bytes_max = (turn_ns * BYTES_PER_NS).clamp(SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN);
        for id in self.replicate(|it, env| it.begin_round(round, env)) {
            self.feed(id, bytes_max);
        }
    }

    /// Sends a replica as much as its socket accepts, up to `bytes_max`. A higher limit applies to
    /// the log in memory, so that changes go to replicas before clients get the replies.
    fn feed(&mut self, id: ClientId, bytes_max: usize) {
        let Some(token) = self.core.clients.token_of(id) else { return };
        let (core, connection, mut total) = (&mut *self.core, &mut self.connections[token], 0);
        while connection.socket.is_writable() {
            if total >= bytes_max {
                return core.replication.request_turn();
            }
            let mut unsent = match core.replication.poll_transmit(id, &core.log, core.now.ms()) {
                Ok(Some(unsent)) => unsent,
                Ok(None) => return,
                Err(_) => return self.close(token),
            };
            let is_log = matches!(unsent, Unsent::Log { .. });
            let limit = if is_log { WRITE_BYTES_PER_TURN } else { bytes_max };
            let (outcome, sent) = connection.socket.flush(&mut unsent, limit - total);
            if let WriteOutcome::Closed(kind) = outcome {
                log::debug!("Error writing to replica: {kind}");
                return self.close(token);
            }
            if sent > 0 {
                core.replication.on_sent(id, core.now.ms());
                core.stats.net_output_bytes += sent as u64;
                core.stats.net_repl_output_bytes += sent as u64;
                total += sent;
            }
        }
        core.check_output_limits(token);
    }

    /// Closes a replica that has sent a command to which this node replies. Replies are not
    /// allowed, because the connection carries only the snapshot and the log.
    #[cold]
    pub(crate) fn close_rogue_replica(&mut self, token: usize) {
        let Some(client) = self.core.clients.get(token) else { return };
        let command = client.last_command.map_or("NULL", |id| self.core.command_name(id));
        let reply = client.reply.output.iter().next().unwrap_or_default();
        if let Some(error) = reply.strip_prefix(b"-") {
            let line = error.split(|&byte| byte == b'\r').next().unwrap_or_default();
            log::warn!(
                "== CRITICAL == This master is sending an error to its replica: '{}' after \
                 processing the command '{command}'",
                String::from_utf8_lossy(line)
            );
        }
        log::warn!(
            "Replica generated a reply to command '{command}', disconnecting it: {}",
            self.core.describe_client(client)
        );
        self.close(token);
    }
}

impl SendQueue for Unsent<'_> {
    fn is_sent(&self) -> bool {
        match self {
            Unsent::Output(output) => output.is_sent(),
            Unsent::Log { log, next } => **next == log.end(),
        }
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        match self {
            Unsent::Output(output) => output.slices(out),
            Unsent::Log { log, next } => log.slices(**next, out),
        }
    }

    fn advance(&mut self, count: usize) {
        match self {
            Unsent::Output(output) => output.advance(count),
            Unsent::Log { next, .. } => **next += count as u64,
        }
    }
}
