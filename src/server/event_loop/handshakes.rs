//! TLS handshakes with clients. A connection becomes a client only after its handshake. The number
//! of handshakes and the time of each handshake are limited.

use std::collections::VecDeque;

use base::io::budget::Slice;
use base::io::net::{Established, Source};
use base::limits::{TLS_HANDSHAKE_MS, TLS_HANDSHAKE_SLICE_US, TLS_HANDSHAKES_MAX};
use node::clients::preauth::{PreAuth, Rank};
use node::core::Core;
use slab::Slab;

use super::EventLoop;

/// The handshakes that are not complete.
#[derive(Default)]
pub struct Handshakes {
    open: Slab<Handshake>,
    /// Handshakes whose socket has had an event.
    ready: VecDeque<usize>,
}

struct Handshake {
    new: Established,
    since_ms: u64,
    preauth: Option<Rank>,
}

impl Handshakes {
    /// Whether a handshake can go on without a new event.
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// The memory of the table of handshakes, in bytes.
    pub fn table_bytes(&self) -> usize {
        self.open.capacity() * size_of::<Handshake>() + self.ready.capacity() * size_of::<usize>()
    }

    pub fn on_event(&mut self, slot: usize) {
        if self.open.contains(slot) && !self.ready.contains(&slot) {
            self.ready.push_back(slot);
        }
    }
}

impl EventLoop {
    /// Starts a handshake. If there are too many handshakes, the oldest one ends.
    pub(super) fn begin_tls(&mut self, core: &mut Core, mut new: Established) {
        if self.handshakes.len() >= TLS_HANDSHAKES_MAX
            && let Some((oldest, _)) = self.handshakes.open.iter().min_by_key(|(_, it)| it.since_ms)
        {
            self.end_handshake(core, oldest);
        }
        let slot = self.handshakes.open.vacant_key();
        if let Err(error) = new.socket.register(&self.registry, Source::Handshake(slot).token()) {
            return log::warn!("Error registering the socket of a new client: {error}");
        }
        self.handshakes.open.insert(Handshake { new, since_ms: core.now.ms(), preauth: None });
        self.charge_handshake(core, slot);
    }

    /// Counts the memory of a handshake for the budget before the login. May close any connection
    /// that has not logged in.
    fn charge_handshake(&mut self, core: &mut Core, slot: usize) {
        let open = &mut self.handshakes.open[slot];
        let mut cost = open.new.socket.cost();
        cost.fixed += core.memory.socket_state_bytes();
        core.clients.preauth_mut().charge(&mut open.preauth, PreAuth::Handshake(slot), cost);
        self.limit_preauth(core);
    }

    /// Continues handshakes for a limited time, because their signatures take long.
    pub(super) fn serve_handshakes(&mut self, core: &mut Core) {
        if self.handshakes.ready.is_empty() {
            return;
        }
        let slice = Slice::begin(TLS_HANDSHAKE_SLICE_US);
        while let Some(slot) = self.handshakes.ready.pop_front() {
            self.continue_handshake(core, slot);
            if slice.is_over() {
                return;
            }
        }
    }

    fn continue_handshake(&mut self, core: &mut Core, slot: usize) {
        match self.handshakes.open[slot].new.socket.poll_handshake() {
            Ok(false) => self.charge_handshake(core, slot),
            Ok(true) => self
                .end_handshake(core, slot)
                .into_iter()
                .for_each(|new| self.admit_peer(core, new)),
            Err(error) => {
                log::debug!("Error accepting a client connection: {error}");
                self.end_handshake(core, slot);
            }
        }
    }

    /// Ends a handshake. Dropping the result closes the connection.
    pub(super) fn end_handshake(&mut self, core: &mut Core, slot: usize) -> Option<Established> {
        let Handshake { new, mut preauth, .. } = self.handshakes.open.try_remove(slot)?;
        core.clients.preauth_mut().release(&mut preauth);
        self.handshakes.ready.retain(|other| *other != slot);
        Some(new)
    }

    /// Ends handshakes that take too long.
    pub(super) fn time_out_handshakes(&mut self, core: &mut Core) {
        let limit_ms = core.now.ms().saturating_sub(TLS_HANDSHAKE_MS);
        let late = self.handshakes.open.iter().filter(|(_, open)| open.since_ms < limit_ms);
        for slot in late.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.end_handshake(core, slot);
        }
    }
}
