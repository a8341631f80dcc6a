//! The cron. It runs `hz` times per second, even if the loop is busy. It expires keys, checks some
//! clients in each run, and updates figures for INFO.

use std::time::{Duration, Instant};

use super::Node;
use super::connection::Connection;
use crate::base::limits::{QUERY_IDLE_MS, QUERY_SHRINK_BYTES};
use crate::clients::Client;
use crate::clients::limits::Fit;
use crate::core::Core;
use crate::dispatch::blocked;
use crate::io::clock::{self, CycleClock};
use crate::memory::Pressure;
use crate::observe::rates::BufferPeak;
use crate::process::Process;
use crate::replication::Replication;

/// The schedule of the cron.
#[derive(Debug)]
pub struct Cron {
    period: Duration,
    next: Instant,
    /// The current time. It is read once per turn, and after each run.
    now: Instant,
    /// The time of the cluster's next run, which does not depend on `hz`.
    next_cluster: Instant,
    /// Whether the last run was inside a busy script, and has skipped the jobs that need the data.
    has_skipped: bool,
    /// Number of runs.
    pub(crate) runs: u64,
    /// `commands_processed` at the last sample of the system.
    sampled_at: u64,
}

/// Interval of the cluster's cron.
const CLUSTER_PERIOD: Duration = Duration::from_millis(100);
/// The cluster's cron may run this much earlier, so that an idle node wakes once for both crons.
const CLUSTER_SLACK: Duration = Duration::from_millis(5);

impl Cron {
    /// Creates the schedule. The first run is due at once, so that INFO has figures for the first
    /// client.
    pub fn new(core: &Core) -> Self {
        let mut cron = Cron {
            period: Duration::from_millis(100),
            next: clock::instant(),
            now: clock::instant(),
            next_cluster: clock::instant(),
            has_skipped: false,
            runs: 0,
            sampled_at: 0,
        };
        cron.set_hz(core);
        cron
    }

    /// Computes the rate from the configuration and the number of clients.
    pub fn set_hz(&mut self, core: &Core) {
        self.period = Duration::from_secs(1) / core.hz();
    }

    /// Time until the next run.
    pub fn until_next(&self, in_cluster: bool) -> Duration {
        let next = if in_cluster { self.next.min(self.next_cluster) } else { self.next };
        next.saturating_duration_since(self.now)
    }

    /// Whether the cluster's cron is due. If so, sets its next time.
    fn take_cluster_due(&mut self) -> bool {
        let due = self.now + CLUSTER_SLACK >= self.next_cluster;
        if due {
            self.next_cluster = self.now + CLUSTER_PERIOD;
        }
        due
    }

    /// Whether a run is due. If so, sets the next time. Skipped jobs are due directly after a busy
    /// script, because the next script may follow at once.
    fn take_due(&mut self, has_whole_data: bool) -> bool {
        self.now = clock::instant();
        let due = self.now >= self.next || self.has_skipped && has_whole_data;
        if due {
            self.has_skipped = !has_whole_data;
            self.next = self.now + self.period;
            self.runs += 1;
        }
        due
    }

    /// Whether a job with this interval is due in this run (Redis: run_with_period).
    pub(crate) fn every(&self, period: Duration) -> bool {
        period <= self.period
            || self.runs.is_multiple_of((period.as_micros() / self.period.as_micros()) as u64)
    }
}

impl Node {
    pub(crate) fn run_cron_if_due(&mut self) {
        if self.cron.take_due(self.has_whole_data()) && !self.core.debug.cron_paused {
            self.run_cron();
            self.cron.now = clock::instant();
        }
    }

    #[cold]
    fn run_cron(&mut self) {
        let started = CycleClock::now();
        self.always(Node::process_cron);
        self.unless_busy(Node::data_cron);
        self.core.stats.cron_nanos += started.elapsed_ns();
    }

    /// The jobs for sockets and figures.
    fn process_cron(&mut self) {
        self.cron.set_hz(&self.core);
        self.listeners.retry();
        self.core.memory.update_peak();
        if self.cron.every(Duration::from_millis(100)) {
            self.sample_system_if_used();
            self.core.stats.sample_rates(clock::monotonic_us(), self.core.now.seconds());
            self.process.iter().for_each(Process::keep_spare_descriptor);
        }
        if self.cron.every(Duration::from_secs(1)) {
            self.time_out_handshakes();
            self.core.clients.preauth_mut().age_peaks();
            self.core.memory.poll_draining_sockets();
            self.core.certificates.renew(&self.core.config.tls_settings());
            self.http.cron();
        }
    }

    /// The jobs that use the data, run commands, or change the role.
    fn data_cron(&mut self) {
        self.replicate(Replication::failover_cron);
        if self.core.clients.pause_mut().end_if_over(self.core.now.ms()) {
            self.core.settle_expiry();
            self.resume_postponed();
        }
        self.clients_cron();
        self.core.expire_cycle();
        self.core.limit_tracking(None);
        self.core.clients.free_retired_tracking();
        self.core.scripts.note_figures();
        self.snapshot_cron();
        if self.cron.every(Duration::from_secs(1)) {
            self.held_cron();
            self.replicate(Replication::sessions_cron);
        }
        self.aof_cron();
        self.resume_primary_link();
        if self.cron.every(Duration::from_secs(1)) {
            self.core.memory.plan_defrag(&self.core.config, &self.core.stats.system.allocator);
            self.primary_link_cron();
            self.core.migration.close_idle(self.core.now.seconds());
        }
        if self.cron.every(Duration::from_secs(5)) {
            self.core.memory.count_dbs(&self.core.keyspace);
            self.core.log_verbose_summary();
        }
    }

    /// Samples figures of the operating system: every second, and more often while commands run. An
    /// idle node takes fewer samples, because they are most of the work of its cron.
    fn sample_system_if_used(&mut self) {
        let commands = self.core.stats.commands_processed;
        // While memory is full, every run takes a sample, so that writes resume as soon as
        // possible. Refused writes do not increase `commands_processed`.
        let is_full = self.core.memory.limits().pressure == Pressure::Full;
        if is_full || commands != self.cron.sampled_at || self.cron.every(Duration::from_secs(1)) {
            self.cron.sampled_at = commands;
            self.sample_system();
        }
    }

    pub(crate) fn run_cluster_cron_if_due(&mut self) {
        if let Some(bus) = &mut self.bus
            && self.cron.take_cluster_due()
            && !self.core.debug.cron_paused
        {
            bus.cron(&mut self.core);
        }
    }
}

impl Node {
    /// Visits some clients, so that each client is visited about once a second.
    pub(crate) fn clients_cron(&mut self) {
        let visited = self.core.clients.begin_visits(self.core.hz());
        for &(id, token) in &visited {
            let core = &self.core;
            if core
                .clients
                .get(token)
                .is_some_and(|it| it.is_timed_out(&core.config, core.now.ms()))
            {
                log::debug!("Closing idle client");
                self.close(token);
                continue;
            }
            blocked::redirect_if_moved(&mut self.core, self.table, id);
            self.note_buffers(token);
            self.fit_buffers(token);
            self.core.check_output_limits(token);
            self.core.clients.recount(&self.core.config, token);
            if self.core.clients.get(token).is_some_and(|client| client.socket_bytes > 0) {
                self.measure_socket(token);
            }
            self.charge_preauth(token);
        }
        self.core.clients.end_visits(&visited);
        self.run_tasks();
    }

    fn note_buffers(&mut self, token: usize) {
        let Some(Client { query, reply, .. }) = self.core.clients.get(token) else { return };
        let input_bytes = query.used + query.free + query.args;
        let buffers = BufferPeak { input_bytes, output_bytes: reply.output.heap_bytes() };
        self.core.stats.note_buffers(buffers, self.core.now.seconds());
    }

    fn fit_buffers(&mut self, token: usize) {
        let now_ms = self.core.now.ms();
        let debug = self.core.debug;
        let Some(client) = self.core.clients.get_mut(token) else { return };
        if let Some(connection) = self.connections.get_mut(token) {
            fit_query_buffer(client, connection, now_ms);
        }
        if !debug.reply_resizing {
            return;
        }
        let stats = &mut self.core.stats;
        match client.fit_reply_buffer(now_ms, debug.reply_peak_reset_ms) {
            Fit::Shrunk => stats.reply_buffer_shrinks += 1,
            Fit::Grown => stats.reply_buffer_expands += 1,
            Fit::Kept => {}
        }
    }
}

/// Frees the query buffer of an idle client, and shrinks a large one to its recent maximum (Redis:
/// clientsCronResizeQueryBuffer).
fn fit_query_buffer(client: &mut Client, connection: &mut Connection, now_ms: u64) {
    let buffer = &mut connection.query;
    let (used, capacity) = (buffer.input().len(), buffer.capacity());
    let wanted = client.query.peak.max(used);
    let idle = now_ms.saturating_sub(client.active_ms) > QUERY_IDLE_MS;
    if idle {
        buffer.shrink(used);
    } else if capacity > QUERY_SHRINK_BYTES && wanted < capacity / 2 {
        buffer.shrink(wanted);
    }
    client.query.peak = used;
    let (used, capacity) = connection.waiting();
    client.query.keep(connection.parser.parsed(), used, capacity);
}
