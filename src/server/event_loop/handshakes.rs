//! TLS handshakes with clients. A connection becomes a client only after its handshake completes.
//! Both the number of concurrent handshakes and their duration are limited.

use std::collections::VecDeque;
use std::io;

use base::io::net::{Established, PollSource, Registry};
use base::limits::{TLS_HANDSHAKE_MS, TLS_HANDSHAKES_MAX};
use clients::preauth::{PreAuth, Rank};
use engine::core::Core;
use slab::Slab;

/// The handshakes in progress. Their memory counts toward the budget of unauthenticated
/// connections, which the caller enforces after `begin` and `advance`.
#[derive(Default)]
pub struct Handshakes {
    open: Slab<Handshake>,
    /// Handshakes whose socket has had an event.
    ready: VecDeque<usize>,
}

/// A connection in its handshake. Its index in `Handshakes::open` is called its *slot*.
struct Handshake {
    new: Established,
    /// When the handshake began.
    since_ms: u64,
    /// The entry in the memory budget for unauthenticated connections.
    preauth: Option<Rank>,
}

impl Handshakes {
    /// Whether a handshake can make progress without a new event.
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

    /// Returns the next handshake whose socket has had an event.
    pub fn pop_ready(&mut self) -> Option<usize> {
        self.ready.pop_front()
    }

    /// Starts a handshake. If there are too many, the oldest one is aborted.
    pub fn begin(
        &mut self,
        core: &mut Core,
        registry: &Registry,
        mut new: Established,
    ) -> io::Result<()> {
        if self.len() >= TLS_HANDSHAKES_MAX
            && let Some((oldest, _)) = self.open.iter().min_by_key(|(_, open)| open.since_ms)
        {
            self.end(core, oldest);
        }

        let slot = self.open.vacant_key();
        new.socket.register(registry, PollSource::Handshake(slot).token())?;
        self.open.insert(Handshake { new, since_ms: core.now().ms(), preauth: None });
        self.charge(core, slot);
        Ok(())
    }

    /// Continues a handshake. Returns the connection once the handshake is complete. An error ends
    /// the handshake.
    pub fn advance(&mut self, core: &mut Core, slot: usize) -> io::Result<Option<Established>> {
        match self.open[slot].new.socket.poll_handshake() {
            Ok(true) => Ok(self.end(core, slot)),
            Ok(false) => {
                self.charge(core, slot);
                Ok(None)
            }
            Err(error) => {
                self.end(core, slot);
                Err(error)
            }
        }
    }

    /// Charges the memory of a handshake to the budget of unauthenticated connections.
    fn charge(&mut self, core: &mut Core, slot: usize) {
        let open = &mut self.open[slot];
        let mut cost = open.new.socket.cost();
        cost.fixed += core.memory.socket_state_bytes();
        core.clients.preauth_mut().charge(&mut open.preauth, PreAuth::Handshake(slot), cost);
    }

    /// Ends a handshake. Dropping the result closes the connection.
    pub fn end(&mut self, core: &mut Core, slot: usize) -> Option<Established> {
        let Handshake { new, mut preauth, .. } = self.open.try_remove(slot)?;
        core.clients.preauth_mut().release(&mut preauth);
        self.ready.retain(|other| *other != slot);
        Some(new)
    }

    /// Aborts handshakes that have taken too long.
    pub fn time_out(&mut self, core: &mut Core) {
        let limit_ms = core.now().ms().saturating_sub(TLS_HANDSHAKE_MS);
        let late = self.open.iter().filter(|(_, open)| open.since_ms < limit_ms);
        for slot in late.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.end(core, slot);
        }
    }
}
