//! Refuses the clients whose replies wait for a commit that will not come.

use base::resp::Error;
use node::aof::WriteError;
use node::clients::ClientId;
use node::core::Core;
use node::durability::{NOT_IN_FILE, UNCOMMITTED};

use super::tasks::answer;

/// Runs every second. Ends waits that could last for hours.
pub(super) fn cron(core: &mut Core) {
    if core.aof.error() == Some(WriteError::NoBase) {
        for id in core.durability.refuse_waiting(&mut core.clients) {
            answer(core, Some(id), Err(Error::Custom(NOT_IN_FILE.into())));
        }
    }

    let refused = core.with_quorum(|it, quorum, clients| it.check_quorum(quorum, clients));
    reply_uncommitted(core, refused);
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
