//! One iteration of the event loop: wait for events, serve the ready clients, run the cron if it is
//! due, and finish by writing changes to the AOF and the replicas, and replies to the clients.
//!
//! A long-running (*busy*) script yields regularly, and the node then runs the same iteration from
//! inside the script. At that point the keyspace may contain some of the script's changes while the
//! write log contains none. Each step therefore declares whether it runs [`EventLoop::always`] or
//! only [`EventLoop::unless_busy`]. A step may always run if it uses neither keys nor functions,
//! and changes neither the node's role nor its slots.

use std::io;
use std::time::Duration;

use base::alloc;
use base::io::clock::{self, CycleClock};
use base::io::net::{Event, PollSource};
use base::resp::Output;
use node::change_feed::{self, reader, standby};
use node::clients::Client;
use node::core::{Core, Lifecycle, Now};
use node::dispatch::{self, blocked, paused, sharing};
use node::module;
use node::proxy::Proxy;
use scripting::KillReason;

use super::aof::{self, with_aof};
use super::durability::refuse_unconfirmed;
use super::reconfigure::Reconfiguration;
use super::{EventLoop, migration, shutdown};

impl EventLoop {
    /// Starts loading the dataset. Loading continues in the following iterations.
    pub(super) fn start(&mut self, core: &mut Core) -> io::Result<()> {
        self.process.sample_system(core, &self.cron);
        core.memory.update_peak(core.now.unix_s());
        self.process.announce_start(core);
        self.begin_load(core)?;
        self.turn_started = CycleClock::now();
        self.end_turn(core);
        Ok(())
    }

    /// Waits up to `timeout` for events, and runs one iteration.
    pub(super) fn turn(&mut self, core: &mut Core, timeout: Duration) -> io::Result<()> {
        self.poll.wait(&mut self.events, timeout)?;
        self.turn_started = CycleClock::now();
        core.set_now(Now::read());

        self.unless_busy(core, |event_loop, core| wake_cluster(core, event_loop.turn_started));
        self.always(core, Self::take_events);
        self.unless_busy(core, Self::poll_load).transpose()?;
        self.unless_busy(core, Self::poll_aof_load).transpose()?;
        self.unless_busy(core, Self::poll_aof);
        self.unless_busy(core, |event_loop, core| core.poll_durability_marker(&event_loop.waker));
        self.always(core, Self::release_held);
        self.unless_busy(core, Self::poll_primary_link);
        self.always(core, |event_loop, core| event_loop.forward(core, Proxy::receive));

        // During a busy script, dispatch refuses all commands that use keys or functions.
        self.always(core, Self::serve_clients);
        self.always(core, Self::accept_waiting);
        self.always(core, Self::serve_handshakes);
        // During a busy script, the cluster answers pings and postpones the rest.
        self.always(core, Self::serve_bus);
        self.always(core, |event_loop, core| {
            event_loop.http.serve(core, event_loop.table, &event_loop.registry)
        });

        self.unless_busy(core, |_, core| core.poll_defrag());
        self.always(core, Self::poll_shutdown);
        self.always(core, Self::run_cron_if_due);
        self.unless_busy(core, Self::run_cluster_cron_if_due);

        self.end_turn(core);
        Ok(())
    }

    /// Finishes an iteration (Redis: beforeSleep). The order matters: changes must reach nodes.conf
    /// and the AOF before clients get their replies.
    fn end_turn(&mut self, core: &mut Core) {
        self.unless_busy(core, Self::poll_migrations);
        self.unless_busy(core, Self::apply_cluster_changes);
        self.unless_busy(core, Self::poll_lineage);
        self.unless_busy(core, |_, core| standby::poll(core));
        self.unless_busy(core, |_, core| core.trim_slots());

        // These steps may change keys, unblock commands and write replies.
        self.unless_busy(core, |event_loop, core| aof::poll_backup(core, &event_loop.waker));
        self.unless_busy(core, Self::answer_blocked);
        self.unless_busy(core, Self::poll_modules);
        self.unless_busy(core, |event_loop, core| {
            change_feed::command::poll(core, event_loop.table)
        });
        self.unless_busy(core, Self::poll_readiness);
        self.unless_busy(core, |_, core| reader::poll(core));
        self.unless_busy(core, Self::poll_snapshot);
        self.unless_busy(core, |_, core| core.expire_between_turns());
        self.unless_busy(core, |_, core| core.evict_in_background());
        self.unless_busy(core, |_, core| core.sample_removals());
        self.always(core, Self::run_tasks);
        // An unblocked command may have changed the cluster configuration again.
        if core.cluster.as_ref().is_some_and(|cluster| cluster.wants_save()) {
            self.unless_busy(core, Self::apply_cluster_changes);
        }

        // All changes of this iteration are known now, so invalidation messages can be sent. They
        // may push a client over its memory limit.
        self.unless_busy(core, |_, core| core.send_messages_of_turn());
        self.always(core, |event_loop, core| event_loop.forward(core, Proxy::send));
        self.always(core, Self::close_large_clients);

        self.always(core, |event_loop, core| {
            aof::feed(core, &event_loop.waker, &event_loop.connections)
        });
        // The replies of an iteration wait for all of its changes, including those of a busy
        // script.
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

    /// Runs a step that needs a consistent dataset. Returns `None` if the step is skipped.
    #[inline(always)]
    pub(super) fn unless_busy<R>(
        &mut self,
        core: &mut Core,
        step: impl FnOnce(&mut Self, &mut Core) -> R,
    ) -> Option<R> {
        core.has_consistent_data().then(|| step(self, core))
    }

    /// Returns how long the next iteration may sleep while waiting for events.
    pub(super) fn timeout(&self, core: &Core) -> Duration {
        let idle = self.connections.ready().is_empty()
            && core.tasks.is_empty()
            && !core.clients.has_pending_writes()
            && !core.is_expiring()
            && !core.change_feed.standby.has_work()
            && !core.memory.is_evicting()
            && !core.aof.is_collecting()
            && !core.durability.has_releasable_clients()
            && !core.aof.is_loading()
            && !core.snapshots.has_work()
            && !core.replication.has_work()
            && !core.migration.slots.has_work(&core.clients, &core.snapshots)
            && !core.proxy.has_work()
            && !core.paused.has_work()
            && !self.listeners.has_work()
            && !self.handshakes.has_work()
            && !self.bus.as_ref().is_some_and(|bus| bus.has_work())
            && !core.has_autopilot_work()
            && !core.cluster.as_ref().is_some_and(|cluster| cluster.has_work());

        // The timeouts of blocked clients do not wake the loop. As in Redis, an idle node replies
        // to them in the next cron run. Libraries such as BullMQ rely on that.
        let timeout = if idle { self.cron.until_next(self.bus.is_some()) } else { Duration::ZERO };
        let timeout =
            timeout.min(module::sleep_limit(core)).min(change_feed::command::sleep_limit(core));
        timeout.min(self.http.wait()).min(core.memory.defrag().wait()).min(shutdown::wait(core))
    }

    /// Passes each event of the last poll to the owner of its socket.
    fn take_events(&mut self, core: &mut Core) {
        // The list is moved out of `self`, because handling an event needs `&mut self`.
        let events = std::mem::take(&mut self.events);
        for event in &events {
            match PollSource::of(event.token) {
                PollSource::Client(token) => self.on_client_event(core, token, event),
                PollSource::Waker => self.poll_stop(core),
                PollSource::Signals => self.on_signal(core),
                PollSource::Listener(index) => self.listeners.on_event(index),
                // While the link is connecting, every iteration polls it.
                PollSource::PrimaryLink => core.replication.on_handshake_event(),
                // Every iteration polls these connections anyway.
                PollSource::Export | PollSource::PortProbe => {}
                PollSource::Forward(link) => core.proxy.on_event(link, event),
                PollSource::BusListener(_) | PollSource::Link(_) => {
                    if let Some(bus) = &mut self.bus {
                        bus.on_event(event);
                    }
                }
                PollSource::Handshake(slot) => self.handshakes.on_event(slot),
                PollSource::HttpListener(_) | PollSource::Http(_) => self.http.on_event(event),
            }
        }
        self.events = events;
    }

    /// Sends pending output if the socket has become writable, and queues the client if it has
    /// input.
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

    /// Applies changed cluster-wide settings, and performs the cluster's pending actions, such as
    /// saving nodes.conf or changing the role.
    pub(super) fn apply_cluster_changes(&mut self, core: &mut Core) {
        if self.bus.is_some() {
            sharing::apply::poll(core, self.table, &mut |core, change| {
                Reconfiguration::new(self).apply_all(core, change)
            });
        }

        if let Some(bus) = &mut self.bus {
            bus.before_sleep(core);
            if !core.awaits_users() {
                self.connections.unpark_clients();
            }
            if core.follow_group() {
                // Clients whose replies are waiting for replicas must be disconnected too.
                refuse_unconfirmed(core);
            }
            // After a role change, the write log must be switched over before any key is removed.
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

    /// Serves the connections that are ready. All sockets are read before the first request runs,
    /// which makes better use of the CPU caches.
    fn serve_clients(&mut self, core: &mut Core) {
        if core.awaits_users() {
            self.connections.park_clients(core);
        }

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

    /// Replies to blocked commands that have timed out, and to WAIT once enough replicas have
    /// acknowledged.
    fn answer_blocked(&mut self, core: &mut Core) {
        if core.clients.deadline_count() > 0 {
            blocked::time_out(core, self.table, clock::now_ms());
        }
        if core.replication.has_ack_waiters() {
            blocked::serve_acks(core, self.table);
        }
    }

    fn poll_modules(&mut self, core: &mut Core) {
        if core.paused.has_work() {
            paused::resume_some(core, self.table);
        }
        if module::poll(core, self.table) {
            self.resume_postponed(core);
        }
    }

    /// Resumes the requests that wait for the shard, if it has made progress.
    #[inline]
    fn poll_readiness(&mut self, core: &mut Core) {
        if core.durability.is_unready()
            && core.with_quorum(|durability, quorum, _| durability.poll_readiness(quorum))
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

    /// Collects the results of the AOF threads, and resumes the requests that were waiting for
    /// them.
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

fn wake_cluster(core: &mut Core, cycles: CycleClock) {
    let Some(cluster) = &mut core.cluster else { return };
    cluster.wake(core.now.ms());

    if cluster.role().has_members()
        && core.durability.pause_detector.has_missed_time(core.now, cycles)
    {
        log::info!("The clocks have jumped apart, so this machine may have been paused.");
        cluster.with_role(|role, cx| role.distrust_lease(cx));
    }
}

fn check_invariants(core: &Core) {
    core.replication.check(&core.log);
    core.durability.check(&core.log);
    if let Some(cluster) = &core.cluster {
        core.migration.slots.check(cluster, &core.log, &core.clients);
    }
}

/// Frees the part of the write log that is no longer needed, and hands deleted values to the
/// lazy-free thread.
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
            script.killed = Some(KillReason::Exit);
        } else if is_replaced {
            script.killed = Some(KillReason::Replaced);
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
