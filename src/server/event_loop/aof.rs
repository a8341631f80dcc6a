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
use persistence::aof::{Aof, AofEnv};
use persistence::snapshot::section::Sections;

use super::connections::Connections;
use super::cron::Cron;
use super::tasks::reply;

/// Calls a method of [`Aof`] that needs an [`AofEnv`]. Afterwards it updates the durability
/// settings, because such a method may change whether replies wait for the AOF.
pub(super) fn with_aof<R>(
    core: &mut Core,
    waker: &Waker,
    call: impl FnOnce(&mut Aof, &mut AofEnv<'_>) -> R,
) -> R {
    let replication = &core.replication;
    let mut env = AofEnv {
        history: replication.has_history(&core.log).then_some(&replication.history().id),
        stream_db: replication.stream_db(),
        config: &core.config,
        log: &mut core.log,
        keyspace: &mut core.keyspace,
        scripts: &mut core.scripts,
        sections: Sections([&mut core.indexes, &mut core.plugins]),
        snapshots: &mut core.snapshots,
        cluster: core.cluster.as_deref_mut(),
        reclaimer: &core.reclaimer,
        waker,
        now: core.now,
        flush_sleep_us: core.debug.aof_flush_sleep_us,
    };

    let result = call(&mut core.aof, &mut env);
    core.configure_durability();
    result
}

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
        with_aof(core, waker, |aof, env| aof.feed(writers, env));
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

    with_aof(core, waker, |aof, env| {
        if aof.backup.is_at_boundary() {
            aof.feed(0, env);
        }
        aof.backup.poll(env);
    });
}

/// See `persistence::aof::backup::Backup::interrupt`.
pub(super) fn interrupt_backup(core: &mut Core, waker: &Waker, reason: &str) {
    if core.aof.backup.needs_poll() {
        with_aof(core, waker, |aof, env| aof.backup.interrupt(reason, env));
    }
}

/// Reports the durations of recent writes and fsyncs to the latency monitor.
pub(super) fn report_latencies(core: &mut Core) {
    for (event, ms) in core.aof.take_latencies(core.snapshots.purpose().is_some()) {
        core.stats.latency_event(&core.config, core.now, event, ms);
    }
}

/// Runs the AOF's periodic work, and starts a rewrite if one is due.
pub(super) fn cron(core: &mut Core, waker: &Waker, cron: &Cron) {
    if cron.every(Duration::from_secs(1)) {
        core.aof.tick(&core.config, core.is_replica());
        core.aof.backup.tick(&core.config, core.now, &core.reclaimer);
    }
    with_aof(core, waker, Aof::rewrite_if_due);
}

/// BGREWRITEAOF
pub(super) fn bgrewriteaof_command(core: &mut Core, waker: &Waker, client: ClientId) {
    let outcome = if with_aof(core, waker, Aof::begin_rewrite) {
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
