//! Sends an error to clients whose replies are waiting for a commit that will never happen.
//!
//! A reply is held back until its writes are *committed*, meaning that the AOF and the replicas
//! required by `min-replicas-to-ack` have them (see `persistence::durability`).

use base::resp::Error;
use clients::ClientId;
use engine::core::Core;
use persistence::aof::WriteError;
use persistence::durability::{NOT_IN_FILE, UNCOMMITTED};

use super::tasks::answer;

/// Runs once per second, and ends waits that could otherwise last for hours.
pub(super) fn cron(core: &mut Core) {
    // The first base file of the AOF could not be written, so the waiting writes are in no file.
    if core.aof.error() == Some(WriteError::NoBase) {
        for id in core.durability.refuse_waiting(&mut core.clients) {
            answer(core, Some(id), Err(Error::Custom(NOT_IN_FILE.into())));
        }
    }

    let refused =
        core.with_quorum(|durability, quorum, clients| durability.check_quorum(quorum, clients));
    reply_uncommitted(core, refused);
}

/// Call this when a primary becomes a replica, or loses the quorum of its failover group.
pub(super) fn refuse_unconfirmed(core: &mut Core) {
    let refused =
        core.with_quorum(|durability, quorum, clients| durability.on_demotion(quorum, clients));
    reply_uncommitted(core, refused);

    // A primary with a hung disk is replaced without a pause, so even outside quorum mode its
    // successor may lack the writes whose replies still wait for that disk.
    if core.cluster.as_ref().is_some_and(|cluster| !cluster.me().health().can_commit()) {
        let refused = core.durability.refuse_waiting(&mut core.clients);
        reply_uncommitted(core, refused);
    }
}

/// Call this when a full sync has removed or replaced the dataset.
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
