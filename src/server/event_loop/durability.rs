//! Sends, refuses and closes the clients whose replies wait for the commit point.

use base::resp::Error;
use node::aof::WriteError;
use node::clients::ClientId;
use node::core::Core;
use node::durability::{NOT_IN_FILE, UNCOMMITTED};

use super::EventLoop;
use super::tasks::answer;

impl EventLoop {
    /// Sends the replies that are committed now. Their clients may then run further requests.
    #[inline]
    pub(super) fn release_held(&mut self, core: &mut Core) {
        core.commit();
        if core.durability.has_held_clients() {
            self.send_committed_replies(core);
        }
    }

    fn send_committed_replies(&mut self, core: &mut Core) {
        let count = if core.lifecycle.is_serving() { self.ready.len() } else { usize::MAX };
        core.durability.release(&mut core.clients, count, |token| self.connections[token].queued);
        while let Some(token) = core.durability.pop_released() {
            let connection = self.connections.get(token);
            let may_have_requests =
                connection.is_some_and(|it| it.socket.is_readable() || !it.starved);
            self.flush(core, token);
            if may_have_requests {
                self.enqueue(token);
            }
        }
    }

    /// Resumes the requests that wait for the shard, if it has made progress.
    #[inline]
    pub(super) fn poll_readiness(&mut self, core: &mut Core) {
        if core.durability.is_unready()
            && core.with_quorum(|it, quorum, _| it.poll_readiness(quorum))
        {
            self.resume_postponed(core);
        }
    }

    /// Runs every second. Ends waits that could last for hours.
    pub(super) fn durability_cron(&mut self, core: &mut Core) {
        if core.aof.error().is_some() {
            self.close_gone_clients(core);
        }
        if core.aof.error() == Some(WriteError::NoBase) {
            for id in core.durability.refuse_waiting(&mut core.clients) {
                answer(core, Some(id), Err(Error::Custom(NOT_IN_FILE.into())));
            }
        }
        let refused = core.with_quorum(|it, quorum, clients| it.check_quorum(quorum, clients));
        reply_uncommitted(core, refused);
    }

    /// Closes held clients that have probably given up. Returns whether there were any.
    pub(super) fn close_gone_clients(&mut self, core: &mut Core) -> bool {
        let is_closed =
            |token| self.connections.get(token).is_some_and(|it| it.socket.is_peer_closed());
        let gone =
            core.durability.take_gone_clients(&core.clients, &core.aof, core.now.ms(), is_closed);
        gone.iter().for_each(|&token| self.close(core, token));
        !gone.is_empty()
    }
}

/// Call this when a primary becomes a replica, or loses the majority of its failover group.
pub(super) fn refuse_unconfirmed(core: &mut Core) {
    let refused = core.with_quorum(|it, quorum, clients| it.on_demotion(quorum, clients));
    reply_uncommitted(core, refused);
}

/// Call this when a full synchronization has removed or replaced the keys.
pub(super) fn forget_changes(core: &mut Core) {
    if core.quorum().is_required() {
        let refused = core.durability.forget_changes(&mut core.clients);
        reply_uncommitted(core, refused);
    } else {
        core.durability.limit_to_log(&core.log);
    }
}

fn reply_uncommitted(core: &mut Core, clients: Vec<ClientId>) {
    for id in clients {
        answer(core, Some(id), Err(Error::Custom(UNCOMMITTED.into())));
    }
}
