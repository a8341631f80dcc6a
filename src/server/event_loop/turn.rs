//! A turn of the event loop, in order: wait for events, serve the clients that are ready, run the
//! cron if it is due, and end the turn. At the end, the append-only file and the replicas get the
//! changes, and clients get their replies.
//!
//! A busy script pauses regularly, and the node runs the same turn inside the script. The keys may
//! then contain half of the script's changes, and the log contains none. So each step of a turn
//! states whether it runs [`EventLoop::always`] or only [`EventLoop::unless_busy`]. A step may run
//! always if it neither uses the keys or the functions, nor changes the node's role or slots.

use std::io;
use std::time::Duration;

use base::alloc;
use base::io::clock::{self, CycleClock};
use base::io::net::{Event, Source};
use base::resp::Output;
use node::clients::Client;
use node::core::{Core, Lifecycle, Now};
use node::dispatch::{self, blocked, sharing};
use node::forward::Forwarding;
use node::module;
use scripting::Kill;

use super::aof::{self, with_aof};
use super::durability::refuse_unconfirmed;
use super::{EventLoop, migration, shutdown};

impl EventLoop {
    /// Begins to load the data. Turns follow.
    pub(super) fn start(&mut self, core: &mut Core) -> io::Result<()> {
        self.process.sample_system(core, &self.cron);
        core.memory.update_peak(core.now.unix_s());
        self.process.announce_start(core);
        self.begin_load(core)?;
        self.turn_started = CycleClock::now();
        self.end_turn(core);
        Ok(())
    }

    /// Waits for events for at most `timeout`, and runs one turn.
    pub(super) fn turn(&mut self, core: &mut Core, timeout: Duration) -> io::Result<()> {
        self.poll.wait(&mut self.events, timeout)?;
        self.turn_started = CycleClock::now();
        core.set_now(Now::read());
        self.unless_busy(core, |_, core| wake_cluster(core));
        self.always(core, Self::take_events);
        self.unless_busy(core, Self::poll_load).transpose()?;
        self.unless_busy(core, Self::poll_aof_load).transpose()?;
        self.unless_busy(core, Self::poll_aof);
        self.unless_busy(core, |it, core| core.poll_voucher(&it.waker));
        self.always(core, Self::release_held);
        self.unless_busy(core, Self::poll_primary_link);
        self.always(core, |it, core| it.forward(core, Forwarding::receive));
        // During a busy script, the gates refuse all commands that use keys or functions.
        self.always(core, Self::serve_clients);
        self.always(core, Self::accept_waiting);
        self.always(core, Self::serve_handshakes);
        // During a busy script, the cluster answers pings and postpones the rest.
        self.always(core, Self::serve_bus);
        self.always(core, |it, core| it.http.serve(core, it.table, &it.registry));
        self.unless_busy(core, |_, core| core.poll_defrag());
        self.always(core, Self::poll_shutdown);
        self.always(core, Self::run_cron_if_due);
        self.unless_busy(core, Self::run_cluster_cron_if_due);
        self.end_turn(core);
        Ok(())
    }

    /// Ends a turn. The order of the steps matters: nodes.conf and the append-only file get the
    /// changes before clients get the replies.
    fn end_turn(&mut self, core: &mut Core) {
        self.unless_busy(core, Self::poll_migrations);
        self.unless_busy(core, Self::apply_cluster_changes);
        self.unless_busy(core, |_, core| core.trim_slots());
        // These steps may change keys, wake commands and write replies.
        self.unless_busy(core, Self::answer_blocked);
        self.unless_busy(core, Self::poll_modules);
        self.unless_busy(core, Self::poll_readiness);
        self.unless_busy(core, Self::poll_snapshot);
        self.unless_busy(core, |_, core| core.expire_between_turns());
        self.unless_busy(core, |_, core| core.evict_in_background());
        self.unless_busy(core, |_, core| core.sample_removals());
        self.always(core, Self::run_tasks);
        // A command that has waited may have changed the cluster again.
        if core.cluster.as_ref().is_some_and(|cluster| cluster.wants_save()) {
            self.unless_busy(core, Self::apply_cluster_changes);
        }
        // All changes of the turn are known now, so clients get the invalidation messages. These
        // messages may take a client over its memory limit.
        self.unless_busy(core, |_, core| core.send_messages_of_turn());
        self.always(core, |it, core| it.forward(core, Forwarding::send));
        self.always(core, Self::close_large_clients);
        self.always(core, |it, core| aof::feed(core, &it.waker, &it.connections));
        // The replies of a turn wait for all changes of the turn, and so for the busy script.
        self.unless_busy(core, |_, core| core.end_durability_turn());
        self.always(core, Self::feed_replicas);
        self.always(core, Self::flush_pending);
        self.always(core, Self::flush_bus);
        // No reply depends on the remaining steps, so they come last.
        self.unless_busy(core, |_, core| core.snapshots.step(&mut core.keyspace));
        self.unless_busy(core, Self::feed_syncing_replicas);
        self.always(core, |_, core| release_memory(core));
        if cfg!(debug_assertions) {
            self.unless_busy(core, |_, core| check_invariants(core));
        }
        if let Lifecycle::Exiting(code) = core.lifecycle {
            self.finish(core);
            core.lifecycle = Lifecycle::Exited(code);
        }
    }

    /// Runs a step that may also run inside a busy script.
    #[inline(always)]
    pub(super) fn always(&mut self, core: &mut Core, step: impl FnOnce(&mut Self, &mut Core)) {
        if !core.lifecycle.has_ended() {
            step(self, core);
        }
    }

    /// Runs a step that needs whole data. Returns `None` if the step is skipped.
    #[inline(always)]
    pub(super) fn unless_busy<R>(
        &mut self,
        core: &mut Core,
        step: impl FnOnce(&mut Self, &mut Core) -> R,
    ) -> Option<R> {
        core.has_whole_data().then(|| step(self, core))
    }

    /// How long the next turn may wait for events.
    pub(super) fn timeout(&self, core: &Core) -> Duration {
        let idle = self.connections.ready().is_empty()
            && core.tasks.is_empty()
            && !core.clients.has_pending_writes()
            && !core.is_expiring()
            && !core.memory.is_evicting()
            && !core.aof.is_collecting()
            && !core.durability.has_releasable_clients()
            && !core.aof.is_loading()
            && !core.snapshots.has_work()
            && !core.replication.has_work()
            && !core.migration.slots.has_work(&core.clients, &core.snapshots)
            && !core.forwarding.has_work()
            && !self.listeners.has_work()
            && !self.handshakes.has_work()
            && !self.bus.as_ref().is_some_and(|bus| bus.has_work())
            && !core.has_autopilot_work()
            && !core.cluster.as_ref().is_some_and(|cluster| cluster.has_work());
        // Timeouts of blocked clients do not wake the loop. An idle node replies to these clients
        // in the next cron run, as in Redis. Libraries such as BullMQ rely on that.
        let timeout = if idle { self.cron.until_next(self.bus.is_some()) } else { Duration::ZERO };
        let timeout = timeout.min(module::sleep_limit(core));
        timeout.min(self.http.wait()).min(core.memory.defrag().wait()).min(shutdown::wait(core))
    }

    fn take_events(&mut self, core: &mut Core) {
        // The list is moved out of `self`, because handling an event needs `&mut self`.
        let events = std::mem::take(&mut self.events);
        for event in &events {
            match Source::of(event.token) {
                Source::Client(token) => self.on_client_event(core, token, event),
                Source::Waker => self.poll_stop(core),
                Source::Signals => self.on_signal(core),
                Source::Listener(index) => self.listeners.on_event(index),
                // The link is polled in each turn while it connects.
                Source::PrimaryLink => core.replication.on_handshake_event(),
                // Each turn polls these connections.
                Source::Export => {}
                Source::Forward(link) => core.forwarding.on_event(link, event),
                Source::BusListener(_) | Source::Link(_) => {
                    self.bus.iter_mut().for_each(|bus| bus.on_event(event))
                }
                Source::Handshake(slot) => self.handshakes.on_event(slot),
                Source::HttpListener(_) | Source::Http(_) => self.http.on_event(event),
            }
        }
        self.events = events;
    }

    fn on_client_event(&mut self, core: &mut Core, token: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.socket.on_event(event);
        let has_input = event.is_readable || connection.socket.is_peer_closed();
        let has_output = |client: &Client| client.reply.output.pending() > 0;
        if event.is_writable && core.clients.get(token).is_some_and(has_output) {
            self.flush(core, token);
        }
        if has_input {
            self.connections.enqueue(token);
        }
    }

    pub(super) fn apply_cluster_changes(&mut self, core: &mut Core) {
        if let Some(bus) = &mut self.bus {
            sharing::apply::poll(core, self.table);
            bus.before_sleep(core);
            if core.follow_group() {
                // A client whose reply waits for replicas must go, too.
                refuse_unconfirmed(core);
            }
            // After a change of the role, the log must follow before the node removes a key.
            self.run_tasks(core);
        }
    }

    fn flush_bus(&mut self, core: &mut Core) {
        if let Some(bus) = &mut self.bus {
            bus.flush(core);
        }
    }

    fn serve_bus(&mut self, core: &mut Core) {
        if let Some(bus) = &mut self.bus {
            bus.serve(core);
            self.limit_preauth(core);
        }
    }

    /// Serves the connections that are ready now. All connections are read before the first
    /// request runs. This order uses the processor's caches better.
    fn serve_clients(&mut self, core: &mut Core) {
        let count = self.connections.ready().len();
        for index in 0..count {
            self.receive(core, self.connections.ready()[index]);
        }
        for _ in 0..count {
            if !core.lifecycle.is_serving() {
                return;
            }
            let Some(token) = self.connections.pop_ready() else { return };
            self.serve(core, token);
        }
    }

    /// Replies to blocked commands whose time is over, and to WAIT if its replicas have answered.
    fn answer_blocked(&mut self, core: &mut Core) {
        if core.clients.deadline_count() > 0 {
            blocked::time_out(core, self.table, clock::now_ms());
        }
        if core.replication.has_ack_waiters() {
            blocked::serve_acks(core, self.table);
        }
    }

    fn poll_modules(&mut self, core: &mut Core) {
        if module::poll(core, self.table) {
            self.resume_postponed(core);
        }
    }

    /// Resumes the requests that wait for the shard, if it has made progress.
    #[inline]
    fn poll_readiness(&mut self, core: &mut Core) {
        if core.durability.is_unready()
            && core.with_quorum(|it, quorum, _| it.poll_readiness(quorum))
        {
            self.resume_postponed(core);
        }
    }

    #[inline]
    fn poll_migrations(&mut self, core: &mut Core) {
        if !core.migration.slots.is_idle() {
            migration::advance(core, self.table, &mut self.connections, &self.registry);
            self.run_tasks(core);
        }
    }

    #[inline]
    fn poll_aof(&mut self, core: &mut Core) {
        if !core.aof.needs_poll() {
            return;
        }

        let has_held_replies = core.durability.has_uncommitted_turns();
        if with_aof(core, &self.waker, |aof, env| aof.poll(has_held_replies, env)) {
            self.resume_postponed(core);
        }
        aof::report_latencies(core);
    }

    fn close_large_clients(&mut self, core: &mut Core) {
        core.limit_clients(None);
        core.relieve_memory(0, None);
        self.run_tasks(core);
    }
}

fn wake_cluster(core: &mut Core) {
    if let Some(cluster) = &mut core.cluster {
        cluster.wake(core.now.ms());
    }
}

fn check_invariants(core: &Core) {
    core.replication.check(&core.log);
    core.durability.check(&core.log);
    if let Some(cluster) = &core.cluster {
        core.migration.slots.check(cluster, &core.log, &core.clients);
    }
}

/// Frees the part of the log that nobody needs, and gives removed values to the helper thread.
fn release_memory(core: &mut Core) {
    core.release_log(core.aof.needed_offset());
    let garbage = core.keyspace.take_garbage();
    if !garbage.is_empty() {
        core.reclaimer.drop_later(garbage);
    }
    if let Some(blocks) = alloc::take_surplus(core.memory.budget().limit_bytes) {
        core.reclaimer.drop_later(blocks);
    }
}

impl dispatch::EventLoop for EventLoop {
    fn turn_inside_script(&mut self, core: &mut Core) {
        core.report_writes();
        if !core.lifecycle.has_ended()
            && let Err(error) = self.turn(core, Duration::ZERO)
        {
            log::debug!("Can't poll for events while a script runs: {error}");
        }
        let is_replaced = core.is_replaced_while_busy();
        let Some(script) = &mut core.scripts.running else { return };
        if core.lifecycle.has_ended() {
            script.killed = Some(Kill::Exit);
        } else if is_replaced {
            script.killed = Some(Kill::Replaced);
        }
    }

    fn turn_beside_script(&mut self, core: &mut Core, may_wait: bool) {
        let timeout = if may_wait { self.timeout(core) } else { Duration::ZERO };
        if !core.lifecycle.has_ended()
            && let Err(error) = self.turn(core, timeout)
        {
            log::error!("{error}");
            core.lifecycle = Lifecycle::Exited(1);
        }
    }

    fn exchange(
        &mut self,
        token: usize,
        output: &mut Output,
        input: &mut Vec<u8>,
        wait: Duration,
    ) -> Option<usize> {
        self.connections.get_mut(token)?.exchange(output, input, wait)
    }
}
