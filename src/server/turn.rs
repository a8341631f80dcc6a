//! A turn of the event loop, in order: wait for events, serve the clients that are ready, run the
//! cron if it is due, and end the turn. At the end, the append-only file and the replicas get the
//! changes, and clients get their replies.
//!
//! A busy script pauses regularly, and the node runs the same turn inside the script (`busy.rs`).
//! The keys may then contain half of the script's changes, and the log contains none. So each step
//! of a turn states whether it runs [`Node::always`] or only [`Node::unless_busy`]. A step may run
//! always if it neither uses the keys or the functions, nor changes the node's role or slots.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::io::net::{Event, Source};

use super::Node;
use crate::base::alloc;
use crate::core::{Lifecycle, Now, ShutdownOptions};
use crate::dispatch::blocked;
use crate::io::clock::{self, CycleClock};

impl Node {
    /// Runs the event loop until an exit code is set, and returns the exit code.
    pub(crate) fn run(&mut self) -> io::Result<i32> {
        let _counted = self.memory.register_thread();
        let _entered = self.process.as_ref().map(|process| process.enter_loop(&self.core));
        self.start()?;
        loop {
            match self.next_wait() {
                ControlFlow::Continue(timeout) => self.turn(timeout)?,
                ControlFlow::Break(code) => return Ok(code),
            }
        }
    }

    /// Begins to load the data. Turns follow.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        self.sample_system();
        self.core.memory.update_peak();
        self.announce_start();
        self.begin_load()?;
        self.turn_started = CycleClock::now();
        self.end_turn();
        Ok(())
    }

    /// Call this between two turns. Returns how long the next turn may wait, or the exit code.
    pub(crate) fn next_wait(&mut self) -> ControlFlow<i32, Duration> {
        if let Lifecycle::Exited(code) = self.core.lifecycle {
            return ControlFlow::Break(code);
        }
        self.core.stats.note_turn(self.turn_started.elapsed_ns());
        ControlFlow::Continue(self.timeout())
    }

    /// Waits for events for at most `timeout`, and runs one turn.
    pub(crate) fn turn(&mut self, timeout: Duration) -> io::Result<()> {
        self.poll.wait(&mut self.events, timeout)?;
        self.turn_started = CycleClock::now();
        self.core.set_now(Now { unix_us: clock::unix_us() });
        self.unless_busy(Node::wake_cluster);
        self.always(Node::take_events);
        self.unless_busy(Node::poll_load).transpose()?;
        self.unless_busy(Node::poll_aof_load).transpose()?;
        self.unless_busy(Node::poll_aof);
        self.always(Node::release_held);
        self.unless_busy(Node::poll_primary_link);
        // During a busy script, the gates refuse all commands that use keys or functions.
        self.always(Node::serve_clients);
        self.always(Node::accept_waiting);
        self.always(Node::serve_handshakes);
        // During a busy script, the cluster answers pings and postpones the rest.
        self.always(Node::serve_bus);
        self.always(Node::serve_http);
        self.unless_busy(|node| node.core.poll_defrag());
        self.always(Node::poll_shutdown);
        self.always(Node::run_cron_if_due);
        self.unless_busy(Node::run_cluster_cron_if_due);
        self.end_turn();
        Ok(())
    }

    /// Ends a turn. The order of the steps matters: nodes.conf and the append-only file get the
    /// changes before clients get the replies.
    fn end_turn(&mut self) {
        self.unless_busy(Node::save_cluster_changes);
        // These steps may change keys, wake commands and write replies.
        self.unless_busy(Node::end_waits);
        self.unless_busy(Node::poll_snapshot);
        self.unless_busy(|node| node.core.expire_between_turns());
        self.unless_busy(|node| node.core.evict_in_background());
        self.unless_busy(|node| node.core.sample_removals());
        self.always(Node::run_tasks);
        // All changes of the turn are known now, so clients get the invalidation messages. These
        // messages may take a client over its memory limit.
        self.unless_busy(|node| node.core.send_messages_of_turn());
        self.always(Node::close_large_clients);
        self.always(Node::feed_aof);
        // The replies of a turn wait for all changes of the turn, and so for the busy script.
        self.unless_busy(|node| node.core.end_durability_turn());
        self.always(Node::feed_replicas);
        self.always(Node::flush_pending);
        self.always(Node::flush_bus);
        // No reply depends on the remaining steps, so they come last.
        self.unless_busy(|node| node.core.snapshots.step(&mut node.core.keyspace));
        self.unless_busy(Node::feed_syncing_replicas);
        self.always(Node::release_memory);
        if let Lifecycle::Exiting(code) = self.core.lifecycle {
            self.finish();
            self.core.lifecycle = Lifecycle::Exited(code);
        }
    }

    /// Runs a step that may also run inside a busy script.
    #[inline(always)]
    pub(crate) fn always(&mut self, step: impl FnOnce(&mut Node)) {
        if !self.has_ended() {
            step(self);
        }
    }

    /// Runs a step that needs whole data. Returns `None` if the step is skipped.
    #[inline(always)]
    pub(crate) fn unless_busy<R>(&mut self, step: impl FnOnce(&mut Node) -> R) -> Option<R> {
        self.has_whole_data().then(|| step(self))
    }

    /// Whether the keys, the functions and the log show the same moment between two units.
    #[inline]
    pub(crate) fn has_whole_data(&self) -> bool {
        self.core.scripts.running.is_none() && !self.has_ended()
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.core.lifecycle, Lifecycle::Exited(_))
    }

    /// How long the next turn may wait for events.
    fn timeout(&self) -> Duration {
        let core = &self.core;
        let idle = self.ready.is_empty()
            && core.tasks.is_empty()
            && !core.clients.has_pending_writes()
            && !core.is_expiring()
            && !core.memory.is_evicting()
            && !core.aof.is_collecting()
            && !self.core.durability.has_releasable_clients()
            && !self.core.aof.is_loading()
            && !core.snapshots.has_work()
            && !core.replication.has_work()
            && !self.listeners.has_work()
            && !self.handshakes.has_work()
            && !self.bus.as_ref().is_some_and(|bus| bus.has_work());
        // Timeouts of blocked clients do not wake the loop. An idle node replies to these clients
        // in the next cron run, as in Redis. Libraries such as BullMQ rely on that.
        let timeout = if idle { self.cron.until_next(self.bus.is_some()) } else { Duration::ZERO };
        timeout.min(self.http.wait()).min(self.core.memory.defrag().wait())
    }

    fn take_events(&mut self) {
        // The list is moved out of `self`, because handling an event needs `&mut self`.
        let events = std::mem::take(&mut self.events);
        for event in &events {
            match Source::of(event.token) {
                Source::Client(token) => self.note_edge(token, event),
                Source::Waker => self.note_stop(),
                Source::Signals => self.on_signal(),
                Source::Listener(index) => self.listeners.on_event(index),
                // The link is polled in each turn while it connects.
                Source::PrimaryLink => self.core.replication.on_handshake_event(),
                Source::BusListener(_) | Source::Link(_) => {
                    self.bus.iter_mut().for_each(|bus| bus.on_event(event))
                }
                Source::Handshake(slot) => self.handshakes.on_event(slot),
                Source::HttpListener(_) | Source::Http(_) => self.http.on_event(event),
            }
        }
        self.events = events;
    }

    fn note_stop(&mut self) {
        if self.stop.load(Ordering::Acquire) {
            // The owner of the `Handle` waits until the node ends. So the node must end even if
            // saving fails.
            self.shutdown(ShutdownOptions { force: true, now: true, ..Default::default() });
        }
    }

    fn note_edge(&mut self, token: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.socket.on_event(event);
        let has_input = event.is_readable || connection.socket.is_peer_closed();
        if event.is_writable {
            self.flush_blocked(token);
        }
        if has_input {
            self.enqueue(token);
        }
    }

    fn wake_cluster(&mut self) {
        if let Some(cluster) = &mut self.core.cluster {
            cluster.wake(self.core.now.ms());
        }
    }

    pub(super) fn save_cluster_changes(&mut self) {
        if let Some(bus) = &mut self.bus {
            bus.before_sleep(&mut self.core);
        }
    }

    fn flush_bus(&mut self) {
        if let Some(bus) = &mut self.bus {
            bus.flush(&mut self.core);
        }
    }

    fn serve_bus(&mut self) {
        if let Some(bus) = &mut self.bus {
            bus.serve(&mut self.core);
        }
    }

    /// Adds a connection to `ready`, for the next call of `serve_clients`.
    pub(crate) fn enqueue(&mut self, token: usize) {
        if let Some(connection) = self.connections.get_mut(token)
            && !std::mem::replace(&mut connection.queued, true)
        {
            self.ready.push_back(token);
        }
    }

    /// Serves the connections that are in `ready` now. All connections are read before the first
    /// request runs. This order uses the processor's caches better.
    fn serve_clients(&mut self) {
        let count = self.ready.len();
        for index in 0..count {
            self.receive(self.ready[index]);
        }
        for _ in 0..count {
            if !self.core.lifecycle.is_serving() {
                return;
            }
            let Some(token) = self.ready.pop_front() else { return };
            self.serve(token);
        }
    }

    /// Replies to blocked commands whose time is over, and to WAIT if its replicas have answered.
    fn end_waits(&mut self) {
        if self.core.clients.deadline_count() > 0 {
            blocked::time_out(&mut self.core, self.table, clock::unix_ms());
        }
        if self.core.replication.has_ack_waiters() {
            blocked::serve_acks(&mut self.core, self.table);
        }
    }

    fn close_large_clients(&mut self) {
        self.core.limit_clients(None);
        self.core.relieve_memory(0, None);
        self.run_tasks();
    }

    /// Frees the part of the log that nobody needs, and gives removed values to the helper thread.
    fn release_memory(&mut self) {
        self.core.release_log(self.core.aof.needed_offset());
        let garbage = self.core.keyspace.take_garbage();
        if !garbage.is_empty() {
            self.core.reclaimer.drop_later(garbage);
        }
        if let Some(blocks) = alloc::take_freed() {
            self.core.reclaimer.drop_later(blocks);
        }
    }
}
