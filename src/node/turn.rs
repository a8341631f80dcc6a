//! A turn of the event loop, in order: wait for events, serve the clients that are ready, run the
//! cron if it is due, and end the turn. At the end, the append-only file and the replicas get the
//! changes, and clients get their replies. While a script is busy, other clients are served in
//! shorter turns.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::event::Event;

use super::helper::Job;
use super::tokens::Source;
use super::{Node, crash};
use crate::base::alloc;
use crate::base::clock::{self, CycleClock};
use crate::base::limits::FREE_PAGES_KEPT_MS;
use crate::core::Now;
use crate::core::tasks::Shutdown;
use crate::dispatch::blocked;

/// The most events that one poll returns.
pub const EVENTS_PER_POLL: usize = 1024;

impl Node {
    /// Runs the event loop until an exit code is set, and returns the exit code.
    pub(super) fn run(&mut self) -> io::Result<i32> {
        let _counted = self.memory.register_thread();
        let _deferred = alloc::defer_unmapping();
        alloc::keep_free_pages_for(FREE_PAGES_KEPT_MS);
        alloc::set_background_thread(self.core.config.jemalloc_bg_thread);
        let _stack = crash::CrashStack::of_this_thread();
        // Only a process that handles signals writes crash reports. Such a process runs a single
        // node.
        let _watched = self.signals.is_some().then(|| crash::watch(&self.core));
        self.sample_system();
        self.core.note_memory_peak();
        self.announce_start();
        self.begin_load()?;
        self.turn_started = CycleClock::now();
        loop {
            self.end_turn();
            if let Some(code) = self.exit {
                self.finish();
                return Ok(code);
            }
            self.core.stats.note_turn(self.turn_started.elapsed_ns());
            self.wait()?;
            self.turn_started = CycleClock::now();
            self.core.set_now(Now { unix_us: clock::unix_us() });
            if let Some(cluster) = &mut self.core.cluster {
                cluster.wake(self.core.now.ms());
            }
            self.take_events();
            self.load_on()?;
            self.load_aof_on()?;
            self.look_after_aof();
            self.release_held();
            self.pace_writers();
            if self.upstream.is_some() {
                self.look_after_upstream();
            }
            self.serve_clients();
            self.accept_waiting();
            self.serve_handshakes();
            self.serve_bus();
            self.serve_http();
            self.core.defrag_on();
            self.run_cron_if_due();
            self.run_cluster_cron_if_due();
        }
    }

    fn wait(&mut self) -> io::Result<()> {
        let core = &self.core;
        let idle = self.ready.is_empty()
            && core.clients.pending_writes.is_empty()
            && core.clients.pending_pushes.is_empty()
            && !(core.expiring || core.evicting)
            && !self.has_unfiled_changes()
            && !self.held.has_safe_replies
            && self.loading.is_none()
            && self.aof_loading.is_none()
            && !self.saver.has_work
            && !self.feeds.have_work
            && !self.handshakes.has_work()
            && !self.bus.as_ref().is_some_and(|bus| bus.has_work());
        // Timeouts of blocked clients do not wake the loop. An idle node replies to these clients
        // in the next cron run, as in Redis. Libraries such as BullMQ rely on that.
        let timeout = if idle { self.cron.until_next(self.bus.is_some()) } else { Duration::ZERO };
        let timeout = timeout.min(self.http.wait()).min(self.core.defrag.wait());
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(e) if e.kind() == io::ErrorKind::Interrupted => Ok(()),
            other => other,
        }
    }

    pub(super) fn take_events(&mut self) {
        // The list is moved out of `self`, because handling an event needs `&mut self`.
        let events = std::mem::replace(&mut self.events, mio::Events::with_capacity(0));
        for event in &events {
            match Source::of(event.token()) {
                Source::Client(token) => self.note_edge(token, event),
                Source::Waker => self.note_stop(),
                Source::Signals => self.take_signals(),
                Source::Listener(index) => self.accepting.push(index),
                Source::BusListener(_) | Source::Link(_) => self.note_bus_event(event),
                Source::Handshake(slot) => self.handshakes.note_event(slot),
                Source::HttpListener(_) | Source::Http(_) => self.http.note(event),
            }
        }
        self.events = events;
    }

    fn note_stop(&mut self) {
        if self.stop.load(Ordering::Acquire) {
            // The owner of the `Handle` waits until the node ends. So the node must end even if
            // saving fails.
            self.shutdown(Shutdown { force: true, now: true, ..Shutdown::default() });
        }
    }

    fn note_edge(&mut self, token: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        if event.is_writable() {
            connection.writable = true;
            self.flush_blocked(token);
        }
        let Some(connection) = self.connections.get_mut(token) else { return };
        if event.is_read_closed() || event.is_error() {
            connection.peer_closed = true;
        }
        if event.is_readable() || connection.peer_closed {
            connection.readable = true;
            self.enqueue(token);
        }
    }

    fn note_bus_event(&mut self, event: &Event) {
        let Some(bus) = &mut self.bus else { return };
        match Source::of(event.token()) {
            Source::BusListener(index) => bus.note_accept(index),
            Source::Link(slot) => bus.note_edge(slot, event, &mut self.core),
            _ => {}
        }
    }

    pub(super) fn serve_bus(&mut self) {
        if let Some(bus) = &mut self.bus {
            bus.serve(&mut self.core);
        }
    }

    /// Adds a connection to `ready`, for the next call of `serve_clients`.
    pub(super) fn enqueue(&mut self, token: usize) {
        if let Some(connection) = self.connections.get_mut(token)
            && !std::mem::replace(&mut connection.queued, true)
        {
            self.ready.push_back(token);
        }
    }

    /// Serves the connections that are in `ready` now. All connections are read before the first
    /// request runs. This order uses the processor's caches better.
    pub(super) fn serve_clients(&mut self) {
        let count = self.ready.len();
        for index in 0..count {
            self.receive(self.ready[index]);
        }
        for _ in 0..count {
            let Some(token) = self.ready.pop_front() else { return };
            self.serve(token);
        }
    }

    /// Ends a turn. The order of the steps matters: nodes.conf and the append-only file get the
    /// changes before clients get the replies.
    pub(super) fn end_turn(&mut self) {
        // Writes nodes.conf.
        if let Some(bus) = &mut self.bus {
            bus.before_sleep(&mut self.core);
        }
        // These steps may change keys, wake commands and write replies.
        if !self.core.clients.timeouts.is_empty() {
            blocked::time_out(&mut self.core, self.table, clock::unix_ms());
        }
        if !self.core.replication.waiting.is_empty() {
            blocked::serve_acks(&mut self.core, self.table);
        }
        self.look_after_saving();
        self.core.expire_between_turns();
        self.core.evict_in_background();
        self.core.sample_removals();
        self.run_tasks();
        // All changes of the turn are known now, so clients get the invalidation messages. These
        // messages may take a client over its memory limit.
        self.core.send_messages_of_turn();
        self.core.evict_clients(None);
        self.core.relieve_memory();
        // Closes the clients that need too much memory.
        self.run_tasks();
        self.feed_aof_at_turn_end();
        self.hold_turn();
        self.feed_replicas();
        self.flush_pending();
        if let Some(bus) = &mut self.bus {
            bus.flush(&mut self.core);
        }
        // No reply depends on the remaining steps, so they come last.
        self.copy_keys_for_snapshot();
        self.feed_syncing_replicas();
        self.core.release_log(self.aof.as_ref().map_or(u64::MAX, |aof| aof.handed));
        self.ship_garbage();
    }

    fn ship_garbage(&mut self) {
        let garbage = self.core.keyspace.take_garbage();
        if !garbage.is_empty() {
            self.helper.free(Job::Garbage(garbage));
        }
        if let Some(blocks) = alloc::take_freed() {
            self.helper.free(Job::Blocks(blocks));
        }
    }
}
