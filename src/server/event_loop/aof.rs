//! Connects the AOF subsystem to the rest of the node, including clients and held replies. Loading
//! the AOF is done in `load.rs`.
//!
//! A *held* reply is not sent until the writes that it reveals are committed, which with AOF
//! enabled means that they have reached the file.

use std::time::Duration;

use base::io::net::Waker;
use base::resp::Error;
use clients::ClientId;
use engine::core::Core;
use persistence::aof::Aof;

use super::connections::Connections;
use super::cron::Cron;
use super::tasks::reply;

/// Hands new writes to the AOF. Runs at the end of each iteration, before replies are sent.
#[inline]
pub(super) fn feed(core: &mut Core, waker: &Waker, connections: &Connections) {
    if !core.aof.is_writing() {
        return;
    }

    // While more requests are pending, the AOF may batch these changes with those of the next
    // iteration, which saves write calls.
    let has_requests = !connections.ready().is_empty() || core.durability.has_releasable_clients();
    if !(has_requests && core.aof.collects(&core.log)) {
        let writers = core.durability.take_writers();
        core.with_aof(waker, |aof, env| aof.feed(writers, env));
    }
}

/// Advances the backup of BACKUP START, if there is one.
#[inline]
pub(super) fn poll_backup(core: &mut Core, waker: &Waker) {
    if !core.aof.backup.needs_poll() {
        return;
    }
    if core.lacks_data() {
        interrupt_backup(core, waker, "the data was removed");
    }

    core.with_aof(waker, |aof, env| {
        if aof.backup.is_at_boundary() {
            aof.feed(0, env);
        }
        aof.backup.poll(env);
    });
}

/// See `persistence::aof::backup::Backup::interrupt`.
pub(super) fn interrupt_backup(core: &mut Core, waker: &Waker, reason: &str) {
    if core.aof.backup.needs_poll() {
        core.with_aof(waker, |aof, env| aof.backup.interrupt(reason, env));
    }
}

/// Reports the durations of recent writes and fsyncs to the latency monitor.
pub(super) fn report_latencies(core: &mut Core) {
    for (event, ms) in core.aof.take_latencies(core.snapshots.purpose().is_some()) {
        core.stats.latency_event(&core.config, core.now(), event, ms);
    }
}

/// Runs the AOF's periodic work, and starts a rewrite if one is due.
pub(super) fn cron(core: &mut Core, waker: &Waker, cron: &Cron) {
    if cron.every(Duration::from_secs(1)) {
        core.aof.tick(&core.config, core.is_replica());
        let now = core.now();
        core.with_backup(|backup, config, reclaimer| backup.tick(config, now, reclaimer));
    }
    core.with_aof(waker, Aof::rewrite_if_due);
}

/// BGREWRITEAOF
pub(super) fn bgrewriteaof_command(core: &mut Core, waker: &Waker, client: ClientId) {
    let outcome = if core.with_aof(waker, Aof::begin_rewrite) {
        Ok("Background append only file rewriting started")
    } else {
        Err(Error::err(
            "Can't execute an AOF background rewriting. Please check the server logs for more \
             information.",
        ))
    };
    reply(core, Some(client), outcome);
}

/// Holds the reply to `CONFIG SET aof-disable-auto-gc no` until the obsolete AOF files are removed.
pub(super) fn hold_reply_for_history(core: &mut Core, client: Option<ClientId>) {
    if core.aof.removes_history()
        && let Some(client) = client.and_then(|id| core.clients.by_id_mut(id))
    {
        core.durability.note_change(client, false);
    }
}
