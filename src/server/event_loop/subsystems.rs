//! The subsystems of a node: when each needs the event loop, and what it does in each phase.
//!
//! Within a phase, the subsystems run in the order of their list. Correctness depends on it:
//!
//! - In `Receive`, the AOF reports its progress before held replies are released, and before a
//!   replica confirms its offset.
//! - In `Reconfigure`, migrations and the cluster settle the slots before the change feed records
//!   their lineage.
//! - In `Commit`, the changes go to the AOF, and then to the replicas, before any client gets its
//!   reply. The cluster's packets leave last.

use std::time::Duration;

use base::alloc;
use base::io::clock;
use change_feed::ChangeFeedPlugin;
use clients::Clients;
use clients::memory::Memory;
use cluster::Cluster;
use engine::core::Core;
use engine::core::plugin::Plugin;
use engine::dispatch::{blocked, paused};
use engine::module;
use engine::subsystem::{Phase, Subsystem, Turn, Wake};
use persistence::aof::Aof;
use persistence::durability::Durability;
use persistence::migration::Migration;
use persistence::replication::Replication;
use persistence::snapshot::Snapshots;
use proxy::Proxy;

use super::aof;
use super::cron::Cron;
use super::http::HttpServer;
use super::{EventLoop, migration, shutdown};

macro_rules! subsystems {
    ($($subsystem:ty),* $(,)?) => {
        /// Runs one phase of all subsystems.
        #[inline(always)] // the phase is a constant, so only its own steps remain
        pub(super) fn run_phase(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
            $(<$subsystem as Subsystem<EventLoop>>::run(phase, turn);)*
        }

        /// Returns how long the loop may sleep before some subsystem needs it.
        #[inline]
        pub(super) fn sleep_limit(event_loop: &EventLoop, core: &Core) -> Duration {
            let mut limit = Duration::MAX;
            $(match <$subsystem as Subsystem<EventLoop>>::next_wake(event_loop, core) {
                Wake::Now => return Duration::ZERO,
                Wake::Within(time) => limit = limit.min(time),
                Wake::OnEvent => {}
            })*
            limit
        }
    };
}

subsystems![
    Migration,
    Aof,
    Durability,
    Replication,
    Clients,
    Proxy,
    Modules,
    Cluster,
    ChangeFeedPlugin,
    HttpServer,
    Snapshots,
    SyncingReplicas,
    Expiry,
    Memory,
    Shutdown,
    Cron,
];

/// The subsystems that live above the engine. They include [`commands::PLUGINS`].
pub(super) static PLUGINS: &[&dyn Plugin] = &[&ChangeFeedPlugin];

impl Subsystem<EventLoop> for Migration {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.migration.slots.has_work(&core.clients, &core.snapshots))
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Reconfigure => turn.unless_busy(poll_migrations),
            Phase::Resume => turn.unless_busy(|_, core| core.trim_slots()),
            _ => {}
        }
    }
}

#[inline]
fn poll_migrations(event_loop: &mut EventLoop, core: &mut Core) {
    if !core.migration.slots.is_idle() {
        migration::advance(
            core,
            event_loop.table,
            &mut event_loop.connections,
            &event_loop.registry,
        );
        event_loop.run_tasks(core);
    }
}

impl Subsystem<EventLoop> for Aof {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.aof.is_collecting() || core.aof.is_loading())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Receive => turn.unless_busy(poll_aof),
            Phase::Resume => {
                turn.unless_busy(|event_loop, core| aof::poll_backup(core, &event_loop.waker))
            }
            Phase::Commit => turn.always(|event_loop, core| {
                aof::feed(core, &event_loop.waker, &event_loop.connections)
            }),
            _ => {}
        }
    }
}

/// Collects the results of the AOF threads, and resumes the requests that were waiting for
/// them.
#[inline]
fn poll_aof(event_loop: &mut EventLoop, core: &mut Core) {
    if !core.aof.needs_poll() {
        return;
    }

    let has_held_replies = core.durability.has_uncommitted_turns();
    if core.with_aof(&event_loop.waker, |aof, env| aof.poll(has_held_replies, env)) {
        event_loop.resume_postponed(core);
    }
    aof::report_latencies(core);
}

impl Subsystem<EventLoop> for Durability {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.durability.has_releasable_clients())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Receive => {
                turn.unless_busy(|event_loop, core| core.poll_durability_marker(&event_loop.waker));
                turn.always(EventLoop::release_held);
            }
            Phase::Background => turn.unless_busy(poll_readiness),
            Phase::Commit => {
                // The replies of an iteration wait for all of its changes, including those of a
                // busy script.
                turn.unless_busy(|_, core| core.end_durability_turn());
            }
            _ => {}
        }
    }
}

/// Resumes the requests that wait for the shard, if it has made progress.
#[inline]
fn poll_readiness(event_loop: &mut EventLoop, core: &mut Core) {
    if core.durability.is_unready()
        && core.with_quorum(|durability, quorum, _| durability.poll_readiness(quorum))
    {
        event_loop.resume_postponed(core);
    }
}

impl Subsystem<EventLoop> for Replication {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.replication.has_work())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Receive => turn.unless_busy(EventLoop::poll_primary_link),
            Phase::Commit => turn.always(EventLoop::feed_replicas),
            _ => {}
        }
    }
}

impl Subsystem<EventLoop> for Clients {
    #[inline(always)]
    fn next_wake(event_loop: &EventLoop, core: &Core) -> Wake {
        // The timeouts of blocked clients do not wake the loop. As in Redis, an idle node replies
        // to them in the next cron run. Libraries such as BullMQ rely on that.
        Wake::now_if(
            !event_loop.connections.ready().is_empty()
                || core.clients.has_pending_writes()
                || event_loop.listeners.has_work()
                || event_loop.handshakes.has_work(),
        )
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Serve => {
                // During a busy script, dispatch refuses all commands that use keys or functions.
                turn.always(serve_clients);
                turn.always(EventLoop::accept_waiting);
                turn.always(|event_loop, core| {
                    if event_loop.handshakes.has_work() {
                        event_loop.serve_handshakes(core);
                    }
                });
            }
            Phase::Resume => turn.unless_busy(answer_blocked),
            Phase::Notify => turn.unless_busy(|_, core| core.send_messages_of_turn()),
            Phase::Commit => turn.always(EventLoop::flush_pending),
            _ => {}
        }
    }
}

/// Serves the connections that are ready. All sockets are read before the first request runs,
/// which makes better use of the CPU caches.
#[inline]
fn serve_clients(event_loop: &mut EventLoop, core: &mut Core) {
    if core.awaits_users() {
        event_loop.connections.park_clients(core);
    }

    let count = event_loop.connections.ready().len();
    for index in 0..count {
        event_loop.receive(core, event_loop.connections.ready()[index]);
    }

    for _ in 0..count {
        if !core.lifecycle().is_serving() {
            return;
        }
        let Some(token) = event_loop.connections.pop_ready() else { return };
        event_loop.serve(core, token);
    }
}

/// Replies to blocked commands that have timed out, and to WAIT once enough replicas have
/// acknowledged.
#[inline]
fn answer_blocked(event_loop: &mut EventLoop, core: &mut Core) {
    if core.clients.deadline_count() > 0 {
        blocked::time_out(core, event_loop.table, clock::now_ms());
    }
    if core.replication.has_ack_waiters() {
        blocked::serve_acks(core, event_loop.table);
    }
}

impl Subsystem<EventLoop> for Proxy {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.proxy.has_work())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Receive => {
                turn.always(|event_loop, core| event_loop.forward(core, Proxy::receive))
            }
            Phase::Notify => turn.always(|event_loop, core| event_loop.forward(core, Proxy::send)),
            _ => {}
        }
    }
}

/// Commands that work in slices, and the derived indexes.
struct Modules;

impl Subsystem<EventLoop> for Modules {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        if paused::has_work(core) { Wake::Now } else { Wake::Within(module::sleep_limit(core)) }
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Resume {
            turn.unless_busy(poll_modules);
        }
    }
}

#[inline]
fn poll_modules(event_loop: &mut EventLoop, core: &mut Core) {
    if paused::has_work(core) {
        paused::resume_some(core, event_loop.table);
    }
    if module::poll(core, event_loop.table) {
        event_loop.resume_postponed(core);
    }
}

impl Subsystem<EventLoop> for Cluster {
    #[inline(always)]
    fn next_wake(event_loop: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(
            event_loop.bus.as_ref().is_some_and(|bus| bus.has_work())
                || core.has_autopilot_work()
                || core.cluster.as_ref().is_some_and(|cluster| cluster.has_work()),
        )
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Serve => {
                // During a busy script, the cluster answers pings and postpones the rest.
                turn.always(serve_bus);
            }
            Phase::Reconfigure => turn.unless_busy(|event_loop, core| {
                // This check is inlined, and spares a standalone node the call.
                if event_loop.bus.is_some() {
                    event_loop.apply_cluster_changes(core);
                }
            }),
            Phase::Commit => turn.always(flush_bus),
            _ => {}
        }
    }
}

#[inline]
fn serve_bus(event_loop: &mut EventLoop, core: &mut Core) {
    if let Some(bus) = &mut event_loop.bus {
        bus.serve(core);
        event_loop.limit_preauth(core);
    }
}

#[inline]
fn flush_bus(event_loop: &mut EventLoop, core: &mut Core) {
    if let Some(bus) = &mut event_loop.bus {
        bus.flush(core);
    }
}

impl Subsystem<EventLoop> for HttpServer {
    #[inline(always)]
    fn next_wake(event_loop: &EventLoop, _: &Core) -> Wake {
        Wake::Within(event_loop.http.wait())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Serve {
            turn.always(|event_loop, core| {
                event_loop.http.serve(core, event_loop.table, &event_loop.registry)
            });
        }
    }
}

impl Subsystem<EventLoop> for Snapshots {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.snapshots.has_work())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Background => turn.unless_busy(EventLoop::poll_snapshot),
            Phase::Cleanup => turn.unless_busy(|_, core| core.snapshots.step(&mut core.keyspace)),
            _ => {}
        }
    }
}

/// The replicas that are receiving a snapshot or older changes. No reply waits for them.
struct SyncingReplicas;

impl Subsystem<EventLoop> for SyncingReplicas {
    #[inline(always)]
    fn next_wake(_: &EventLoop, _: &Core) -> Wake {
        // Replication reports their work too.
        Wake::OnEvent
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Cleanup {
            turn.unless_busy(EventLoop::feed_syncing_replicas);
        }
    }
}

/// Active expiry between two cron runs.
struct Expiry;

impl Subsystem<EventLoop> for Expiry {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::now_if(core.is_expiring())
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Background {
            turn.unless_busy(|_, core| core.expire_between_turns());
        }
    }
}

impl Subsystem<EventLoop> for Memory {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        if core.memory.is_evicting() {
            Wake::Now
        } else {
            Wake::Within(core.memory.defrag().wait())
        }
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        match phase {
            Phase::Serve => turn.unless_busy(|_, core| core.poll_defrag()),
            Phase::Background => {
                turn.unless_busy(|_, core| core.evict_in_background());
                turn.unless_busy(|_, core| core.sample_removals());
            }
            Phase::Notify => {
                // The messages of this phase may have pushed a client over its memory limit.
                turn.always(close_large_clients);
            }
            Phase::Cleanup => turn.always(|_, core| release_memory(core)),
            _ => {}
        }
    }
}

#[inline]
fn close_large_clients(event_loop: &mut EventLoop, core: &mut Core) {
    core.limit_clients(None);
    core.relieve_memory(0, None);
    event_loop.run_tasks(core);
}

/// Frees the part of the write log that is no longer needed, and hands deleted values to the
/// lazy-free thread.
#[inline]
fn release_memory(core: &mut Core) {
    core.release_log(core.aof.needed_offset());
    if let Some(garbage) = core.keyspace.effects.bin.take() {
        core.reclaimer().drop_later(garbage);
    }
    if let Some(blocks) = alloc::take_surplus(core.memory.budget().limit_bytes) {
        core.reclaimer().drop_later(blocks);
    }
}

/// A shutdown that is scheduled, or that waits for replicas or for a handover.
struct Shutdown;

impl Subsystem<EventLoop> for Shutdown {
    #[inline(always)]
    fn next_wake(_: &EventLoop, core: &Core) -> Wake {
        Wake::Within(shutdown::wait(core))
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Serve {
            turn.always(EventLoop::poll_shutdown);
        }
    }
}

impl Subsystem<EventLoop> for Cron {
    #[inline(always)]
    fn next_wake(event_loop: &EventLoop, _: &Core) -> Wake {
        Wake::Within(event_loop.cron.until_next(event_loop.bus.is_some()))
    }

    #[inline(always)]
    fn run(phase: Phase, turn: &mut Turn<'_, EventLoop>) {
        if phase == Phase::Serve {
            turn.always(EventLoop::run_cron_if_due);
            turn.unless_busy(EventLoop::run_cluster_cron_if_due);
        }
    }
}
