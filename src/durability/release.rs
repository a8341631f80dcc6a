//! Sends held replies as soon as their changes are safe (`durability/mod.rs`). The node notes the
//! offset of the log at the end of each turn. A turn is safe if the append-only file and enough
//! replicas have the log up to this offset.

use std::collections::VecDeque;
use std::task::Poll;

use crate::clients::client::ClientFlags;
use crate::clients::{Client, ClientId};
use crate::resp::Error;
use crate::server::Node;

/// Each turn releases a limited number of clients, so that new requests do not wait behind all
/// replies. This constant is the minimum of that limit.
const RELEASED_PER_TURN_MIN: usize = 6;

/// A held client counts as gone if its peer has closed its side and has sent nothing for this long.
const GONE_AFTER_MS: u64 = 1000;

/// Turns and clients that wait.
#[derive(Default)]
pub struct Held {
    /// Turns whose changes are not safe yet, with the offset of the log at the end of each turn.
    turns: VecDeque<(u64, u64)>,
    /// The tokens of clients whose output waits, in the order in which they began to wait.
    clients: Vec<usize>,
    /// The tokens of clients that have push messages which wait (`clients/held_messages.rs`).
    receivers: Vec<usize>,
    /// Whether the next turn may have safe replies to send.
    pub(crate) has_safe_replies: bool,
    /// The time at which this node lost contact with the required replicas, in ms since the epoch.
    cut_off_since_ms: Option<u64>,
}

impl Held {
    /// Whether replies wait for changes.
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// The tokens of all clients whose replies or push messages wait. A token may appear twice.
    fn all_clients(&self) -> impl Iterator<Item = usize> {
        self.clients.iter().chain(&self.receivers).copied()
    }
}

impl Node {
    /// Notes the end of a turn. Asks the replicas for acknowledgements if replies wait for
    /// replicas.
    pub(crate) fn hold_turn(&mut self) {
        if let Some(turn) = self.core.held.end_turn() {
            self.held.turns.push_back((turn, self.core.log.end()));
            if self.core.waits_for_replicas() {
                self.core.replication.request_acks();
            }
        }
        // Replicas may have acknowledged changes during this turn.
        self.settle_turns();
        if !self.core.aof.is_collecting() {
            self.core.held.note_handed_over();
        }
    }

    /// Notes which turns are safe now.
    #[inline]
    fn settle_turns(&mut self) {
        // While old parts of the append-only file are removed for CONFIG SET, no turn counts as
        // safe. So the reply to CONFIG SET waits, and so do the replies of all writing clients.
        let removes_history = self.core.aof.removes_history();
        if self.held.turns.is_empty() || removes_history {
            return;
        }
        let safe = self.safe_offset();
        while self.held.turns.front().is_some_and(|&(_, end)| end <= safe) {
            if let Some((turn, _)) = self.held.turns.pop_front() {
                self.core.held.note_safe(turn);
                self.held.has_safe_replies = !self.held.clients.is_empty();
                self.release_messages();
            }
        }
    }

    /// Remembers a client whose push messages must wait.
    #[cold]
    pub(crate) fn hold_messages(&mut self, token: usize) {
        if let Some(connection) = self.connections.get_mut(token)
            && !std::mem::replace(&mut connection.has_held_messages, true)
        {
            self.held.receivers.push(token);
        }
    }

    /// Lists all clients with held messages for writing. `flush` then sends the safe messages. If
    /// other messages remain, `flush` calls `hold_messages` again.
    fn release_messages(&mut self) {
        for token in self.held.receivers.drain(..) {
            if let Some(connection) = self.connections.get_mut(token) {
                connection.has_held_messages = false;
                self.core.clients.list_for_writing(token);
            }
        }
    }

    fn safe_offset(&self) -> u64 {
        let filed = self.core.aof.safe_offset(self.core.now.ms()).unwrap_or(u64::MAX);
        match self.core.waits_for_replicas() {
            true => filed.min(self.core.replicated_offset()),
            false => filed,
        }
    }

    /// Sends the replies that are safe now. Their clients may then run further requests.
    pub(crate) fn release_held(&mut self) {
        self.settle_turns();
        self.send_safe_replies();
    }

    /// Sends some of the replies whose turns are safe.
    fn send_safe_replies(&mut self) {
        self.held.has_safe_replies = false;
        if self.held.clients.is_empty() {
            return;
        }
        let mut tokens = std::mem::take(&mut self.held.clients);
        let mut left = match self.core.lifecycle.is_serving() {
            false => usize::MAX,
            // Held clients are served at least as fast as other clients.
            true => RELEASED_PER_TURN_MIN.max(tokens.len() / 8).max(self.ready.len()),
        };
        tokens.retain(|&token| self.release_client(token, &mut left).is_pending());
        tokens.append(&mut self.held.clients);
        self.held.clients = tokens;
    }

    /// Sends the replies of a client if they are safe. `left` counts down the clients that this
    /// turn may release. A client in `Node::ready` is released even if `left` is 0.
    fn release_client(&mut self, token: usize, left: &mut usize) -> Poll<()> {
        let connection = self.connections.get_mut(token).filter(|connection| connection.is_held);
        let Some(connection) = connection else { return Poll::Ready(()) };
        if self.core.clients.get(token).is_some_and(|client| self.core.held.holds(client)) {
            return Poll::Pending;
        }
        // The replies must be sent before the next request of the client runs. Otherwise, a write
        // by that request would hold back these safe replies again.
        if *left == 0 && !connection.queued {
            self.held.has_safe_replies = true;
            return Poll::Pending;
        }
        *left = left.saturating_sub(1);
        connection.is_held = false;
        let may_have_requests = connection.socket.is_readable() || !connection.starved;
        self.flush(token);
        if may_have_requests {
            self.enqueue(token);
        }
        Poll::Ready(())
    }

    /// Remembers a client whose output must wait. `release_held` sends the output later.
    pub(crate) fn hold_output(&mut self, token: usize) {
        if let Some(connection) = self.connections.get_mut(token)
            && !std::mem::replace(&mut connection.is_held, true)
        {
            self.held.clients.push(token);
        }
    }

    /// Runs every second. Ends waits that could last for hours.
    pub(crate) fn held_cron(&mut self) {
        if self.core.aof.error().is_some() {
            self.close_gone_clients();
        }
        self.check_replicas_to_ack();
    }

    /// Closes held clients that have probably given up. Returns whether there were any. Otherwise,
    /// a program that retries with new connections would use up `maxclients`. A peer that has
    /// closed its side may still read. So call this only if the disk fails or connections run out.
    pub(crate) fn close_gone_clients(&mut self) -> bool {
        let core = &self.core;
        let waits_long = |client: &Client| {
            let is_old = core.now.ms().saturating_sub(client.active_ms) >= GONE_AFTER_MS;
            core.held.holds_any_output(client) && (is_old || core.aof.error().is_some())
        };
        let is_gone = |token: &usize| {
            self.connections
                .get(*token)
                .is_some_and(|connection| connection.socket.is_peer_closed())
                && core.clients.get(*token).is_some_and(waits_long)
        };
        let gone: Vec<usize> = self.held.all_clients().filter(is_gone).collect();
        self.held.clients.retain(|token| !is_gone(token));
        self.held.receivers.retain(|token| !is_gone(token));
        gone.iter().for_each(|&token| self.close(token));
        !gone.is_empty()
    }

    /// Checks whether enough replicas answer for min-replicas-to-ack. After min-replicas-max-lag
    /// seconds with too few replicas, held clients get an error and are closed. Their changes may
    /// be lost.
    fn check_replicas_to_ack(&mut self) {
        let core = &self.core;
        if !core.waits_for_replicas() || core.has_replicas_to_ack() {
            if self.held.cut_off_since_ms.take().is_some() && core.waits_for_replicas() {
                log::info!("Enough replicas answer for min-replicas-to-ack. Writes are accepted.");
            }
            return;
        }
        let now_ms = core.now.ms();
        let since_ms = *self.held.cut_off_since_ms.get_or_insert_with(|| {
            log::warn!(
                "Writes are refused: they need {} replicas (min-replicas-to-ack), and {} answer.",
                core.config.min_replicas_to_ack,
                core.acking_replicas()
            );
            // If enough replicas are connected, the timeout counts from their last answer.
            // Otherwise the timeout starts now, so that a replica has time to reconnect.
            core.quorum_heard_ms().unwrap_or(now_ms)
        });
        let patience_ms = u64::from(core.config.min_replicas_max_lag) * 1000;
        if now_ms.saturating_sub(since_ms) >= patience_ms {
            let waiting = self.held.all_clients().collect();
            self.refuse_changes(waiting);
        }
    }

    /// Replies with an error to clients that wait for unconfirmed changes. Call this when a primary
    /// becomes a replica, because its new primary may not have these changes. Other clients
    /// continue to wait for the append-only file.
    pub(crate) fn refuse_unconfirmed(&mut self) {
        if self.core.config.min_replicas_to_ack == 0 {
            return;
        }
        let replicated = self.core.replicated_offset();
        let confirmed = self.held.turns.iter().take_while(|&&(_, end)| end <= replicated).last();
        let confirmed_turn = confirmed.map_or(0, |&(turn, _)| turn);
        let core = &self.core;
        let is_refused = |client: &&Client| client.last_revealed_turn() > confirmed_turn;
        let refused = core.clients.in_order(None).filter(is_refused);
        let refused: Vec<usize> = refused.map(|client| client.token).collect();
        self.refuse_changes(refused);
    }

    /// Replies with an error to clients that wait for replicas, and closes their connections.
    fn refuse_changes(&mut self, tokens: Vec<usize>) {
        for token in tokens {
            let core = &mut *self.core;
            let held = &core.held;
            // Another client may have the token by now.
            let client = core.clients.get_mut(token).filter(|client| held.holds_any_output(client));
            let Some(client) = client else { continue };
            let id: ClientId = client.id;
            client.reply.output.reset();
            (client.waits_for_turn, client.held_messages) = Default::default();
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            let words = "NOREPLICAS Too few replicas have a change that this command made or read";
            self.answer(Some(id), Err(Error::Custom(words.into())));
        }
    }
}
