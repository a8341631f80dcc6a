//! Sends, refuses and closes the clients whose replies wait for the commit point.

use super::Node;
use crate::clients::ClientId;
use crate::durability::UNCOMMITTED;
use crate::resp::Error;

impl Node {
    /// Sends the replies that are committed now. Their clients may then run further requests.
    #[inline]
    pub(crate) fn release_held(&mut self) {
        self.core.commit();
        if self.core.durability.has_held_clients() {
            self.send_committed_replies();
        }
    }

    fn send_committed_replies(&mut self) {
        let core = &mut *self.core;
        let count = if core.lifecycle.is_serving() { self.ready.len() } else { usize::MAX };
        core.durability.release(&mut core.clients, count, |token| self.connections[token].queued);
        while let Some(token) = self.core.durability.pop_released() {
            let connection = self.connections.get(token);
            let may_have_requests =
                connection.is_some_and(|it| it.socket.is_readable() || !it.starved);
            self.flush(token);
            if may_have_requests {
                self.enqueue(token);
            }
        }
    }

    /// Runs every second. Ends waits that could last for hours.
    pub(crate) fn held_cron(&mut self) {
        if self.core.aof.error().is_some() {
            self.close_gone_clients();
        }
        let refused = self.core.with_quorum(|it, quorum, clients| it.check_quorum(quorum, clients));
        self.reply_uncommitted(refused);
    }

    /// Closes held clients that have probably given up. Returns whether there were any.
    pub(crate) fn close_gone_clients(&mut self) -> bool {
        let core = &mut *self.core;
        let is_closed =
            |token| self.connections.get(token).is_some_and(|it| it.socket.is_peer_closed());
        let gone =
            core.durability.take_gone_clients(&core.clients, &core.aof, core.now.ms(), is_closed);
        gone.iter().for_each(|&token| self.close(token));
        !gone.is_empty()
    }

    /// Call this when a primary becomes a replica.
    pub(crate) fn refuse_unconfirmed(&mut self) {
        let refused = self.core.with_quorum(|it, quorum, clients| it.on_demotion(quorum, clients));
        self.reply_uncommitted(refused);
    }

    fn reply_uncommitted(&mut self, clients: Vec<ClientId>) {
        for id in clients {
            self.answer(Some(id), Err(Error::Custom(UNCOMMITTED.into())));
        }
    }
}
