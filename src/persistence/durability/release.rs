//! Advances the commit point, and releases, refuses or closes the clients that wait for it.
//!
//! A client is *held* while its reply reveals a change that is not committed yet. Changes are
//! committed per *turn* (event-loop iteration). A held client is *released* when its turn is
//! committed, or *refused*, with an error instead of its reply, if that may never happen.

use std::collections::BTreeSet;

use clients::client::ClientFlags;
use clients::{Client, ClientId, Clients};
use storage::log::Log;

use super::{Durability, Quorum};
use crate::aof::Aof;

/// The number of clients released per turn is limited, so that new requests do not queue up behind
/// all the replies. This is the lower bound of that limit.
const RELEASED_PER_TURN_MIN: usize = 6;

/// A held client counts as gone if its peer has closed its side and has sent nothing for this long.
const GONE_AFTER_MS: u64 = 1000;

/// The error for a client whose held reply may never be committed.
pub const UNCOMMITTED: &str =
    "NOREPLICAS Too few replicas have a change that this command made or read";

/// The error for a client whose held reply waits for a first AOF base file that cannot be written.
pub const NOT_IN_FILE: &str = "MISCONF The AOF lacks a change that this command made or read";

/// Whether `error` is one that replaces a held reply, which means that the command did run.
pub fn is_uncommitted(error: &[u8]) -> bool {
    [UNCOMMITTED, NOT_IN_FILE].iter().any(|message| error == message.as_bytes())
}

/// Returns the commit point, which is the log offset up to which the AOF and enough replicas have
/// every change. Returns `None` while nothing may be committed.
pub fn commit_point(aof: &Aof, quorum: &Quorum<'_>) -> Option<u64> {
    // A CONFIG SET that removes old AOF files gets its reply only once they are gone. The replies
    // to all writing clients wait along with it.
    if aof.removes_history() {
        return None;
    }
    let in_file = aof.safe_offset(quorum.now_ms).unwrap_or(u64::MAX);
    if !quorum.is_required() {
        Some(in_file)
    } else if quorum.is_replica {
        // The primary's commit point already covers the files of enough members.
        quorum.offset()
    } else {
        Some(in_file.min(quorum.offset()?))
    }
}

impl Durability {
    /// Commits the turns that end before the commit point.
    pub fn commit(&mut self, aof: &Aof, quorum: &Quorum<'_>, clients: &mut Clients) {
        let Some(offset) = commit_point(aof, quorum) else { return };
        let Some(turn) = self.last_turn_within(offset) else { return };
        self.commit_turn(turn);

        // Writing to a client sends its committed messages, and holds it again if others remain.
        for token in self.receivers.drain(..) {
            if let Some(client) = clients.get_mut(token) {
                client.flags -= ClientFlags::HELD_MESSAGES;
                clients.list_for_writing(token);
            }
        }
    }

    /// Marks all turns up to and including `turn` as committed.
    pub(super) fn commit_turn(&mut self, turn: u64) {
        assert!(turn < self.turn, "the running turn may get further changes");
        let count = self.uncommitted.partition_point(|&(ended, _)| ended <= turn);
        self.uncommitted.drain(..count);
        self.committed_turn = self.committed_turn.max(turn);
        self.changed.forget_up_to(turn);
        self.may_release = self.has_held_clients();
    }

    /// The last uncommitted turn whose changes end at or before `offset`.
    fn last_turn_within(&self, offset: u64) -> Option<u64> {
        let within = self.uncommitted.iter().take_while(|&&(_, end)| end <= offset);
        within.last().map(|&(turn, _)| turn)
    }

    /// Returns how many bytes of a client's output may be sent now. If other output must wait, the
    /// client is remembered until the commit point moves.
    #[inline]
    pub fn sendable_bytes(&mut self, client: &mut Client) -> usize {
        if self.holds(client) {
            self.hold(client);
            return 0;
        }

        let Some(bytes) = client.held_messages.committed_bytes(self.committed_turn) else {
            return usize::MAX;
        };
        enlist(&mut self.receivers, client, ClientFlags::HELD_MESSAGES);
        bytes
    }

    /// Remembers a client whose output or next request waits, for [`Durability::release`].
    pub fn hold(&mut self, client: &mut Client) {
        enlist(&mut self.held, client, ClientFlags::HELD);
    }

    #[inline]
    pub fn has_held_clients(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the next turn may have committed replies to send.
    #[inline]
    pub fn has_releasable_clients(&self) -> bool {
        self.may_release
    }

    /// Selects clients whose replies are committed, for [`Durability::pop_released`]. Held clients
    /// are served at least as fast as the `ready_count` other clients. `is_ready` tells whether the
    /// next request of a client runs in this turn.
    pub fn release(
        &mut self,
        clients: &mut Clients,
        ready_count: usize,
        is_ready: impl Fn(usize) -> bool,
    ) {
        // Release at least an eighth of the held clients, so that a long list drains quickly.
        let mut quota = RELEASED_PER_TURN_MIN.max(self.held.len() / 8).max(ready_count);
        self.may_release = false;

        self.held.retain(|&token| {
            let client = clients.get_mut(token).filter(|client| client.is(ClientFlags::HELD));
            let Some(client) = client else { return false };
            if client.waits_for_turn > self.committed_turn {
                return true;
            }

            // The replies must be sent before the next request of the client runs. Otherwise, a
            // write by that request would hold these committed replies again.
            if quota == 0 && !is_ready(token) {
                self.may_release = true;
                return true;
            }

            quota = quota.saturating_sub(1);
            client.flags -= ClientFlags::HELD;
            self.released.push_back(token);
            false
        });
    }

    /// Returns the token of a client whose replies must be sent now.
    pub fn pop_released(&mut self) -> Option<usize> {
        self.released.pop_front()
    }

    /// Removes and returns the held clients that have probably given up. Otherwise, an application
    /// that retries on new connections would exhaust `maxclients`.
    ///
    /// A peer that has closed its side may still be reading, so call this only when the disk is
    /// failing or connections are running out.
    pub fn take_gone_clients(
        &mut self,
        clients: &Clients,
        aof: &Aof,
        now_ms: u64,
        is_peer_closed: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let waits_long = |client: &Client| {
            let is_old = now_ms.saturating_sub(client.active_ms) >= GONE_AFTER_MS;
            self.holds_any_output(client) && (is_old || aof.error().is_some())
        };
        let is_gone =
            |&token: &usize| is_peer_closed(token) && clients.get(token).is_some_and(waits_long);

        let gone: BTreeSet<usize> = self.waiting().filter(is_gone).collect();
        self.held.retain(|token| !gone.contains(token));
        self.receivers.retain(|token| !gone.contains(token));
        gone
    }

    /// Refuses the held clients after `min-replicas-max-lag` seconds with too few replicas, and
    /// returns them. Their changes may be lost. Call this every second.
    pub fn check_quorum(&mut self, quorum: &Quorum<'_>, clients: &mut Clients) -> Vec<ClientId> {
        let timeout_ms = u64::from(quorum.config.min_replicas_max_lag) * 1000;
        if self.stalled_ms(quorum.now_ms) >= timeout_ms && timeout_ms > 0 && quorum.is_required() {
            // Even responsive replicas may confirm nothing, for example if their disks are full.
            return self.refuse_waiting(clients);
        }

        if !quorum.is_required() || quorum.is_reached() {
            if self.cut_off_since_ms.take().is_some() && quorum.is_required() && !quorum.is_replica
            {
                log::info!("Enough replicas answer for min-replicas-to-ack again.");
            }
            return Vec::new();
        }

        let since_ms = *self.cut_off_since_ms.get_or_insert_with(|| {
            if quorum.is_replica {
                return quorum.now_ms;
            }
            log::warn!(
                "Writes are refused: they need {} replicas (min-replicas-to-ack), and {} answer.",
                quorum.replicas_to_ack(),
                quorum.acking_replicas()
            );
            // If enough replicas are connected, the timeout counts from their last answer.
            // Otherwise the timeout starts now, so that a replica has time to reconnect.
            quorum.heard_ms().unwrap_or(quorum.now_ms)
        });

        if quorum.now_ms.saturating_sub(since_ms) < timeout_ms {
            return Vec::new();
        }
        self.refuse_waiting(clients)
    }

    /// Returns how long clients have been waiting without any commit. Call this every second.
    fn stalled_ms(&mut self, now_ms: u64) -> u64 {
        let turn = self.committed_turn;
        if self.awaited_offset().is_none() {
            self.stall = None;
            return 0;
        }

        self.stall.take_if(|(stalled_turn, _)| *stalled_turn != turn);
        let (_, since_ms) = *self.stall.get_or_insert((turn, now_ms));
        now_ms.saturating_sub(since_ms)
    }

    /// Refuses and returns all clients whose replies or messages wait.
    pub fn refuse_waiting(&self, clients: &mut Clients) -> Vec<ClientId> {
        self.waiting().filter_map(|token| self.refuse(clients.get_mut(token)?)).collect()
    }

    /// Call this when a primary becomes a replica. Refuses and returns the clients that wait for
    /// changes which too few replicas have, because the new primary may lack those. Other clients
    /// keep waiting for the AOF.
    pub fn on_demotion(&self, quorum: &Quorum<'_>, clients: &mut Clients) -> Vec<ClientId> {
        if !quorum.config.min_replicas_to_ack.is_on() && quorum.shard().is_none() {
            return Vec::new();
        }

        let replicated_turn =
            quorum.offset().and_then(|offset| self.last_turn_within(offset)).unwrap_or(0);
        let refused =
            clients.in_order(None).filter(|client| client.last_revealed_turn() > replicated_turn);
        let tokens: Vec<usize> = refused.map(|client| client.token).collect();
        tokens.into_iter().filter_map(|token| self.refuse(clients.get_mut(token)?)).collect()
    }

    /// Call this when the data set is replaced, which invalidates the log offsets. Refuses and
    /// returns the waiting clients. Reads then wait until the new data is known to be committed.
    pub fn forget_changes(&mut self, clients: &mut Clients) -> Vec<ClientId> {
        let tokens: Vec<usize> = clients.in_order(None).map(|client| client.token).collect();
        let refused = tokens.into_iter().filter_map(|token| self.refuse(clients.get_mut(token)?));
        let refused = refused.collect();

        self.uncommitted.clear();
        self.note_own_change();
        refused
    }

    /// Call this when the log has restarted and replies wait only for the AOF. The new log might
    /// never reach the end offset of an old turn, which would block all later turns.
    pub fn limit_to_log(&mut self, log: &Log) {
        for (_, end) in &mut self.uncommitted {
            *end = log.end().min(*end);
        }
    }

    /// Discards a client's output if any of it is held. The caller then replies with
    /// [`UNCOMMITTED`], after which the connection closes.
    fn refuse(&self, client: &mut Client) -> Option<ClientId> {
        if !self.holds_any_output(client) {
            return None;
        }

        client.reply.output.reset();
        client.waits_for_turn = 0;
        client.held_messages = Default::default();
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        // A proxy node would mistake the error for the rest of a reply, or for another client's
        // reply.
        client.reply.muted |= client.is_link();
        Some(client.id)
    }

    /// The tokens of all clients whose replies or messages wait. A token may appear twice, or
    /// belong to another client by now.
    fn waiting(&self) -> impl Iterator<Item = usize> {
        self.held.iter().chain(&self.receivers).copied()
    }
}

/// Adds a client to `list`, unless `flag` shows that it is already there.
fn enlist(list: &mut Vec<usize>, client: &mut Client, flag: ClientFlags) {
    if !client.is(flag) {
        client.flags |= flag;
        list.push(client.token);
    }
}
