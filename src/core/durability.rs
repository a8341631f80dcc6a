//! Connects the held replies with the append-only file and the replicas.

use super::Core;
use crate::clients::Clients;
use crate::durability::{Durability, Quorum};

/// Borrows only the fields of a [`Quorum`], so that the caller may change the other fields.
macro_rules! quorum {
    ($core:expr) => {
        Quorum {
            config: &$core.config,
            replication: &$core.replication,
            cluster: $core.cluster.as_deref(),
            is_replica: $core.is_replica(),
            now_ms: $core.now.ms(),
        }
    };
}

impl Core {
    pub fn quorum(&self) -> Quorum<'_> {
        quorum!(self)
    }

    pub fn with_quorum<R>(
        &mut self,
        call: impl FnOnce(&mut Durability, &Quorum<'_>, &mut Clients) -> R,
    ) -> R {
        let quorum = quorum!(self);
        call(&mut self.durability, &quorum, &mut self.clients)
    }

    /// Call this after the append-only file, the role or the configuration has changed.
    pub fn configure_durability(&mut self) {
        self.aof.configure_waiting(&self.config, self.is_replica());
        self.durability.set_active(self.aof.holds_replies() || self.quorum().is_required());
    }

    /// Ends a turn, after the append-only file got its changes.
    #[inline]
    pub fn end_durability_turn(&mut self) {
        let is_awaited = self.durability.end_turn(&self.log, !self.aof.is_collecting());
        if is_awaited && self.quorum().is_required() {
            self.replication.request_acks();
        }
        // Replicas may have acknowledged changes during this turn.
        self.commit();
    }

    /// Moves the commit point.
    #[inline]
    pub fn commit(&mut self) {
        if self.durability.has_uncommitted_turns() {
            let quorum = quorum!(self);
            self.durability.commit(&self.aof, &quorum, &mut self.clients);
        }
    }
}
