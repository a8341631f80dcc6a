//! The cron. It runs `hz` times per second, even if the loop is busy. It expires keys, checks some
//! clients in each run, and updates figures for INFO.

use std::time::{Duration, Instant};

use base::alloc;
use base::io::clock::{self, CycleClock};
use base::limits::FREE_PAGES_KEPT_MS;
use node::clients::Client;
use node::clients::client::Blocked;
use node::config::Apply;
use node::core::{Core, report};
use node::dispatch::blocked;
use node::observe::rates::BufferPeak;
use node::replication::Replication;

use super::connection::Connection;
use super::{EventLoop, aof, durability, primary_link};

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
    pub(super) runs: u64,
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
    pub(super) fn every(&self, period: Duration) -> bool {
        period <= self.period
            || self.runs.is_multiple_of((period.as_micros() / self.period.as_micros()) as u64)
    }
}

impl EventLoop {
    pub(super) fn run_cron_if_due(&mut self, core: &mut Core) {
        if self.cron.take_due(core.has_whole_data()) && !core.debug.cron_paused {
            self.run_cron(core);
            self.cron.now = clock::instant();
        }
    }

    #[cold]
    fn run_cron(&mut self, core: &mut Core) {
        let started = CycleClock::now();
        self.always(core, Self::sockets_cron);
        self.unless_busy(core, Self::data_cron);
        core.stats.cron_nanos += started.elapsed_ns();
    }

    /// The jobs for sockets and figures.
    fn sockets_cron(&mut self, core: &mut Core) {
        self.cron.set_hz(core);
        self.process.apply(Apply::Watchdog, &core.config);
        self.listeners.retry();
        core.memory.update_peak(core.now.unix_s());
        if self.cron.every(Duration::from_millis(100)) {
            self.process.sample_system_if_used(core, &self.cron);
            core.stats.poll_hot_keys(core.now);
            report::watch_troubles(core);
            core.stats.sample_rates(clock::monotonic_us(), core.now.seconds());
            self.process.keep_spare_descriptor();
        }
        if self.cron.every(Duration::from_millis(FREE_PAGES_KEPT_MS as u64))
            && let Some(blocks) = alloc::take_freed()
        {
            core.reclaimer.drop_later(blocks);
        }
        if self.cron.every(Duration::from_secs(1)) {
            self.handshakes.time_out(core);
            core.clients.preauth_mut().age_peaks();
            core.memory.poll_draining_sockets();
            core.stats.forget_lost_slots(core.cluster.as_deref());
            core.certificates
                .renew(&core.config.tls_settings(), core.config.tls_auto_reload_interval);
            self.http.cron();
        }
    }

    /// The jobs that use the data, run commands, or change the role.
    fn data_cron(&mut self, core: &mut Core) {
        self.replicate(core, Replication::failover_cron);
        if core.clients.pause_mut().end_if_over(core.now.ms()) {
            self.on_pause_end(core);
        }
        self.clients_cron(core);
        core.expire_cycle();
        core.expire_idempotent_ids();
        for index in core.indexes.iter_mut() {
            index.cron(core.now.ms());
        }
        core.limit_tracking(None);
        core.clients.free_retired_tracking();
        core.scripts.note_figures();
        self.snapshot_cron(core);
        if self.cron.every(Duration::from_secs(1)) {
            self.shrink_tables(core);
            if core.aof.error().is_some() {
                self.close_gone_clients(core);
            }
            durability::cron(core);
            self.replicate(core, Replication::sessions_cron);
        }
        aof::cron(core, &self.waker, &self.cron);
        primary_link::resume(core, &mut self.connections);
        if self.cron.every(Duration::from_secs(1)) {
            core.memory.plan_defrag(&core.config, &core.stats.system.allocator);
            self.primary_link_cron(core);
            core.migration.close_idle(core.now.seconds());
        }
        self.replicate(core, Replication::redial_cron);
        if self.cron.every(Duration::from_secs(5)) {
            core.log_verbose_summary();
        }
    }

    pub(super) fn run_cluster_cron_if_due(&mut self, core: &mut Core) {
        if let Some(bus) = &mut self.bus
            && self.cron.take_cluster_due()
            && !core.debug.cron_paused
        {
            core.report_writes();
            bus.cron(core);
            core.update_hidden_slots();
            core.migration.slots.limit_history(&core.config);
        }
    }

    /// Visits some clients, so that each client is visited about once a second.
    fn clients_cron(&mut self, core: &mut Core) {
        // A request of this turn may have changed the slots. The error for a blocked client depends
        // on the state of the cluster that follows from this change.
        self.apply_cluster_changes(core);
        let visited = core.clients.begin_visits(core.hz());
        for &(id, token) in &visited {
            let client = core.clients.get(token);
            if client.is_some_and(|it| {
                it.is_timed_out(&core.config, core.now.ms())
                    || has_given_up(it, &self.connections[token], core.now.ms())
            }) {
                log::debug!("Closing idle client");
                self.close(core, token);
                continue;
            }
            blocked::redirect_if_moved(core, self.table, id);
            note_buffers(core, token);
            self.connections.fit_buffers(core, token);
            core.check_output_limits(token);
            core.clients.recount(&core.config, token);
            if core.clients.get(token).is_some_and(|client| client.socket_bytes > 0) {
                self.connections.measure_socket(core, token);
            }
            self.charge_preauth(core, token);
        }
        core.clients.end_visits(&visited);
        self.run_tasks(core);
    }
}

/// Whether a peer has closed its side long ago, while its requests wait for a node or a search.
fn has_given_up(client: &Client, connection: &Connection, now_ms: u64) -> bool {
    (matches!(client.blocked, Some(Blocked::Forwarded)) || client.is_in_query())
        && connection.socket.is_peer_closed()
        && client.is_idle(now_ms)
}

fn note_buffers(core: &mut Core, token: usize) {
    let Some(Client { query, reply, .. }) = core.clients.get(token) else { return };
    let input_bytes = query.used + query.free + query.args;
    let buffers = BufferPeak { input_bytes, output_bytes: reply.output.heap_bytes() };
    core.stats.note_buffers(buffers, core.now.seconds());
}
