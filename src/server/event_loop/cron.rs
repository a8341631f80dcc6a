//! Periodic jobs (Redis: serverCron). The cron runs `hz` times per second, even under load. It
//! expires keys, checks a subset of the clients in each run, and updates the statistics for INFO.
//!
//! A *busy script* is one that has run for so long that the loop runs from inside it. The dataset
//! may then be half modified, so the jobs are split into `sockets_cron`, which always runs, and
//! `data_cron`, which waits until the script has ended.

use std::time::{Duration, Instant};

use base::alloc;
use base::io::clock::{self, CycleClock};
use base::limits::FREE_PAGES_KEPT_MS;
use clients::Client;
use clients::client::Blocked;
use clients::observe::rates::BufferPeak;
use config::Apply;
use engine::core::{Core, audit_limits, health};
use engine::dispatch::blocked;
use engine::subsystem::Turn;
use persistence::replication::Replication;

use super::connection::Connection;
use super::{EventLoop, aof, durability, primary_link};

/// The schedule of the cron.
#[derive(Debug)]
pub struct Cron {
    /// The time between two runs.
    period: Duration,
    /// When the next run is due.
    next: Instant,
    /// The cached current time. It is refreshed once per iteration, and after each run.
    now: Instant,
    /// The time of the cluster's next run, which does not depend on `hz`.
    next_cluster: Instant,
    /// Whether the last run was inside a busy script, and so skipped the jobs that need the data.
    has_skipped: bool,
    /// The number of runs so far (Redis: cronloops).
    pub(super) runs: u64,
}

/// Interval of the cluster's cron.
const CLUSTER_PERIOD: Duration = Duration::from_millis(100);
/// The cluster's cron may run this much earlier, so that an idle node wakes once for both crons.
const CLUSTER_SLACK: Duration = Duration::from_millis(5);

impl Cron {
    /// Creates the schedule. The first run is due immediately, so that INFO has statistics for the
    /// very first client.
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
    #[inline]
    pub fn until_next(&self, in_cluster: bool) -> Duration {
        let next = if in_cluster { self.next.min(self.next_cluster) } else { self.next };
        next.saturating_duration_since(self.now)
    }

    /// Returns whether the cluster cron is due, and if so schedules its next run.
    fn take_cluster_due(&mut self) -> bool {
        let due = self.now + CLUSTER_SLACK >= self.next_cluster;
        if due {
            self.next_cluster = self.now + CLUSTER_PERIOD;
        }
        due
    }

    /// Returns whether a run is due, and if so schedules the next. Skipped jobs are due as soon as
    /// a busy script ends, because another script may follow immediately.
    #[inline]
    fn take_due(&mut self, has_consistent_data: bool) -> bool {
        self.now = clock::instant();
        let due = self.now >= self.next || (self.has_skipped && has_consistent_data);
        if due {
            self.has_skipped = !has_consistent_data;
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
    #[inline]
    pub(super) fn run_cron_if_due(&mut self, core: &mut Core) {
        if self.cron.take_due(core.has_consistent_data()) && !core.debug.cron_paused {
            self.run_cron(core);
            self.cron.now = clock::instant();
        }
    }

    #[cold]
    fn run_cron(&mut self, core: &mut Core) {
        let started = CycleClock::now();
        let mut turn = Turn::new(self, core);
        turn.always(Self::sockets_cron);
        turn.unless_busy(Self::data_cron);
        core.stats.cron_nanos += started.elapsed_ns();
    }

    /// Runs the jobs for sockets and statistics, which are safe during a busy script.
    fn sockets_cron(&mut self, core: &mut Core) {
        self.cron.set_hz(core);
        self.process.apply(Apply::Watchdog, &core.config);
        self.listeners.retry();
        core.memory.update_peak(core.now().unix_s());

        if self.cron.every(Duration::from_millis(100)) {
            self.process.sample_system_if_used(core, &self.cron);
            core.stats.poll_hot_keys(core.now());
            core.sample_disk();
            health::cron(core);
            core.stats.sample_rates(clock::monotonic_us(), core.now().seconds());
            self.process.keep_spare_descriptor();
        }

        if self.cron.every(Duration::from_millis(FREE_PAGES_KEPT_MS as u64))
            && let Some(blocks) = alloc::take_freed()
        {
            core.reclaimer().drop_later(blocks);
        }

        if self.cron.every(Duration::from_secs(1)) {
            self.handshakes.time_out(core);
            core.clients.preauth_mut().age_peaks();
            core.memory.poll_draining_sockets();
            core.stats.forget_lost_slots(core.cluster.as_deref());
            core.renew_certificates();
            self.http.cron();
            audit_limits::cron(core);
        }
    }

    /// Runs the jobs that use the dataset, execute commands, or change the node's role.
    fn data_cron(&mut self, core: &mut Core) {
        self.replicate(core, Replication::failover_cron);
        let now_ms = core.now().ms();
        if core.clients.pause_mut().end_if_over(now_ms) {
            self.on_pause_end(core);
        }

        self.clients_cron(core);
        core.expire_cycle();
        core.expire_idempotent_ids();
        core.run_index_cron();
        core.limit_tracking(None);
        core.clients.free_retired_tracking();
        core.scripts.cache_stats();

        self.snapshot_cron(core);
        if self.cron.every(Duration::from_secs(1)) {
            self.shrink_tables(core);
            if core.aof.error().is_some() {
                self.close_gone_clients(core);
            }
            core.set_aside_cron();
            durability::cron(core);
            self.replicate(core, Replication::sessions_cron);
        }

        aof::cron(core, &self.waker, &self.cron);
        self.repeat_postponed_shutdown(core);
        primary_link::resume(core, &mut self.connections);
        if core.config.activedefrag && core.is_loading() {
            // An AOF replays hours of deletions in seconds. Its long slices also slow down the
            // cron, so the check below could miss the whole load.
            self.process.sample_system(core, &self.cron);
            core.memory.plan_defrag(&core.config, &core.stats.system.allocator);
        }
        if self.cron.every(Duration::from_secs(1)) {
            core.memory.plan_defrag(&core.config, &core.stats.system.allocator);
            self.primary_link_cron(core);
            core.migration.close_idle(core.now().seconds());
        }
        self.replicate(core, Replication::redial_cron);
        if self.cron.every(Duration::from_secs(5)) {
            core.log_verbose_summary();
        }
    }

    #[inline]
    pub(super) fn run_cluster_cron_if_due(&mut self, core: &mut Core) {
        if self.bus.is_some() && self.cron.take_cluster_due() && !core.debug.cron_paused {
            self.run_cluster_cron(core);
        }
    }

    #[cold]
    fn run_cluster_cron(&mut self, core: &mut Core) {
        let Some(bus) = &mut self.bus else { return };
        core.report_writes();
        core.report_health();
        bus.cron(core);
        core.update_hidden_slots();
        core.migration.slots.limit_history(&core.config);
        self.poll_recovery(core);
    }

    /// Checks a subset of the clients, so that each is checked about once per second.
    fn clients_cron(&mut self, core: &mut Core) {
        // A request in this iteration may have changed slot ownership. Apply that first, because
        // the error that a blocked client gets depends on the resulting cluster state.
        self.apply_cluster_changes(core);

        let visited = core.clients.begin_visits(core.hz());
        for &(id, token) in &visited {
            let client = core.clients.get(token);
            if client.is_some_and(|client| {
                // A client that has just been unblocked is not idle, but waits for its reply.
                let awaits_reply = client.reply.output.pending() > 0
                    && self.connections[token].socket.is_writable();
                (client.is_timed_out(&core.config, core.now().ms()) && !awaits_reply)
                    || has_given_up(client, &self.connections[token], core.now().ms())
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

/// Whether the peer half-closed its connection long ago, while its requests are still waiting for
/// another node or for a search query.
fn has_given_up(client: &Client, connection: &Connection, now_ms: u64) -> bool {
    (matches!(client.blocked, Some(Blocked::Forwarded)) || client.is_in_query())
        && connection.socket.is_peer_closed()
        && client.is_idle(now_ms)
}

/// Records a client's buffer sizes for the recent peaks that INFO reports.
fn note_buffers(core: &mut Core, token: usize) {
    let Some(Client { query, reply, .. }) = core.clients.get(token) else { return };
    let input_bytes = query.used + query.free + query.args;
    let buffers = BufferPeak { input_bytes, output_bytes: reply.output.heap_bytes() };
    core.stats.note_buffers(buffers, core.now().seconds());
}
