//! AOF rewrites. A snapshot of the keyspace becomes the new base, and later changes go to a new
//! incremental file. A rewrite is triggered by BGREWRITEAOF, by the growth of the AOF, by `CONFIG
//! SET appendonly yes`, or by a lost part.
//!
//! The AOF is *lost* if one of its files (*parts*) was deleted or could not be fsynced. The *first
//! base* is the one that is written after the AOF has been enabled. In both cases a restart would
//! not find the data, so failed rewrites are retried within seconds instead of minutes.

use std::io;

use base::io::disk::{File, disk};
use base::io::worker::{Handle, Step, Thread, block_until};

use super::files::AofFiles;
use super::manifest::BaseFormat;
use super::outdated::IdleFiles;
use super::writer::{NewBase, WriterEvent};
use super::{Aof, AofEnv, AofState, FirstBase, lease};
use crate::snapshot::{EndedSnapshot, SnapshotOutcome, SnapshotPurpose};

/// Number of failures in a row after which automatic rewrites are delayed (Redis:
/// AOF_REWRITE_LIMITE_THRESHOLD).
const FAILURES_MAX: u32 = 3;
/// The longest delay (Redis: AOF_REWRITE_LIMITE_MAX_MINUTES).
const DELAY_MINUTES_MAX: u64 = 60;
/// The limits of the retry delay while the AOF is incomplete.
const REPAIR_DELAY_S_MIN: u64 = 2;
const REPAIR_DELAY_S_MAX: u64 = 30;

/// The running rewrite.
#[derive(Default)]
pub enum Rewrite {
    #[default]
    Idle,
    /// A background snapshot is writing the new base. `lacks_incr_file` means that it has been
    /// cancelled because the new incremental file could not be created.
    Writing { started_s: u64, format: BaseFormat, lacks_incr_file: bool },
    /// The AOF writer is adding the base to the manifest. If the AOF is off, `worker` does so.
    Installing { started_s: u64, worker: Option<Handle<io::Result<Vec<File>>>> },
}

/// Statistics of earlier rewrites, and the backoff after failures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rewrites {
    /// Whether a rewrite begins as soon as possible.
    pub is_scheduled: bool,
    /// Whether the last rewrite has failed.
    pub has_failed: bool,
    /// The number of failures since the last success.
    pub failures: u32,
    /// The number of rewrites that were begun.
    pub begun: u64,
    /// The duration of the last rewrite.
    pub last_seconds: Option<u64>,
    /// The peak memory that the last rewrite used for copies.
    pub last_copies_bytes: u64,
    /// The last delay after failures.
    delay_minutes: u64,
    /// The time before which no automatic rewrite begins, or 0.
    not_before_s: u64,
    /// Replaces `not_before_s` while there is no complete file.
    repair_not_before_s: u64,
}

impl Rewrites {
    /// Whether an automatic rewrite may begin (Redis: aofRewriteLimited).
    fn may_try(&mut self, now_s: u64) -> bool {
        if self.failures < FAILURES_MAX {
            self.delay_minutes = 0;
            self.not_before_s = 0;
            return true;
        }

        if self.not_before_s != 0 {
            let is_over = now_s >= self.not_before_s;
            if is_over {
                self.not_before_s = 0;
            }
            return is_over;
        }

        self.delay_minutes = (2 * self.delay_minutes).clamp(1, DELAY_MINUTES_MAX);
        self.not_before_s = now_s + 60 * self.delay_minutes;
        log::warn!(
            "Background AOF rewrite has repeatedly failed and triggered the limit, will retry in \
             {} minutes",
            self.delay_minutes
        );
        false
    }
}

/// The delay in seconds before retrying the rewrite of an incomplete AOF. It is at least as long as
/// the failed rewrite took. For a first base, it also doubles with each failure. For a lost AOF it
/// does not, because writes are refused until the repair.
fn repair_delay_s(took_s: u64, failures: u32, is_first_base: bool) -> u64 {
    let doublings = if is_first_base { failures.saturating_sub(FAILURES_MAX) } else { 0 };
    let min_s = REPAIR_DELAY_S_MIN.saturating_mul(2u64.saturating_pow(doublings));
    took_s.max(min_s).min(REPAIR_DELAY_S_MAX)
}

impl Aof {
    pub fn rewrites(&self) -> &Rewrites {
        &self.rewrites
    }

    /// The start of the running rewrite.
    #[inline]
    pub fn rewrite_started_s(&self) -> Option<u64> {
        match self.rewrite {
            Rewrite::Idle => None,
            Rewrite::Writing { started_s, .. } | Rewrite::Installing { started_s, .. } => {
                Some(started_s)
            }
        }
    }

    #[inline]
    pub fn is_rewriting(&self) -> bool {
        self.rewrite_started_s().is_some()
    }

    /// Lets a rewrite begin as soon as possible.
    pub fn schedule_rewrite(&mut self) {
        self.rewrites.is_scheduled = true;
    }

    /// Whether a client has asked for a rewrite, or the files need one to become complete.
    pub fn awaits_snapshot(&self) -> bool {
        !self.is_rewriting() && (self.rewrites.is_scheduled || self.is_lost())
    }

    /// Call this if a client requests a rewrite, which earlier failures must not delay.
    pub fn forget_failures(&mut self) {
        self.rewrites.failures = 0;
    }

    /// Begins a rewrite if one is due and possible.
    pub fn rewrite_if_due(&mut self, env: &mut AofEnv<'_>) {
        let may_begin = env.snapshots.is_idle() && !self.is_rewriting();
        if may_begin && self.is_rewrite_due(env) {
            self.begin_rewrite(env);
        }
    }

    /// Whether a rewrite is needed because the AOF is incomplete, because one was scheduled, or
    /// because the AOF has grown by `auto-aof-rewrite-percentage`.
    fn is_rewrite_due(&mut self, env: &AofEnv<'_>) -> bool {
        let config = env.config;
        let now_s = env.now.seconds();
        let Rewrites { is_scheduled, failures, repair_not_before_s, .. } = self.rewrites;
        let is_lost = self.is_lost();
        if is_lost || matches!(self.state, AofState::WaitingForBase(_)) {
            let is_due = failures < FAILURES_MAX || now_s >= repair_not_before_s;
            if is_due && is_lost {
                log::warn!("A part of the AOF was lost. Rewriting the AOF");
            }
            return is_due;
        }

        match self.state {
            AofState::Loading { .. } | AofState::Finished { .. } => return false,
            AofState::On(_) if !is_scheduled => {}
            _ => return is_scheduled,
        }

        let bytes = self.current_bytes();
        let growth = (100 * bytes / self.base_bytes.max(1)).saturating_sub(100);
        let is_due = config.auto_aof_rewrite_percentage > 0
            && bytes > config.auto_aof_rewrite_min_size
            && growth >= u64::from(config.auto_aof_rewrite_percentage)
            && !env.snapshots.is_reserved(now_s)
            && self.rewrites.may_try(now_s);
        if is_due {
            log::info!("Starting automatic rewriting of AOF on {growth}% growth");
        }
        is_due
    }

    /// Starts a rewrite, and returns whether that succeeded. No background snapshot may be running.
    pub fn begin_rewrite(&mut self, env: &mut AofEnv<'_>) -> bool {
        assert!(!self.is_rewriting(), "one rewrite runs at a time");
        // The base will contain all changes so far, so they belong in the old incremental file.
        self.feed(0, env);
        self.rewrites.is_scheduled = false;

        let (snapshots, snapshot_env) = env.for_snapshot();
        if snapshots.start(SnapshotPurpose::Base, None, snapshot_env).is_err() {
            self.end_rewrite(Some(false), env);
            return false;
        }

        self.rewrite = Rewrite::Writing {
            started_s: env.now.seconds(),
            format: env.base_format(),
            lacks_incr_file: false,
        };
        self.rewrites.begun += 1;
        if let Some(appender) = self.appender_mut() {
            appender.begin_incr_file(env);
        }
        true
    }

    /// Cancels the base that is being written, and returns whether there was one to cancel. The log
    /// message is Redis's, although there is no child process.
    pub fn cancel_rewrite(&mut self, env: &mut AofEnv<'_>) -> bool {
        let is_cancelled =
            matches!(self.rewrite, Rewrite::Writing { .. }) && env.snapshots.cancel(env.keyspace);
        if is_cancelled {
            log::info!("Killing running AOF rewrite child");
        }
        is_cancelled
    }

    /// Call this before a writer starts or ends, because a rewrite belongs to a single writer. A
    /// worker that is installing the base keeps running, but its result is ignored.
    pub(super) fn abandon_rewrite(&mut self, env: &mut AofEnv<'_>) {
        match self.rewrite {
            Rewrite::Idle => {}
            Rewrite::Writing { .. } => _ = self.cancel_rewrite(env),
            Rewrite::Installing { .. } => self.end_rewrite(None, env),
        }
    }

    /// Handles the end of a snapshot with [`SnapshotPurpose::Base`]. `is_serving` is false at
    /// shutdown.
    pub fn on_base_ended(&mut self, base: EndedSnapshot, is_serving: bool, env: &mut AofEnv<'_>) {
        let Rewrite::Writing { started_s, format, lacks_incr_file } = self.rewrite else {
            unreachable!("only a rewrite writes a base in the background")
        };
        self.rewrites.last_copies_bytes = base.progress.copies_peak_bytes;
        if let SnapshotOutcome::Complete { crc32c } = base.outcome {
            log::info!("Background AOF rewrite terminated with success");
            let keeps_history = env.config.aof_disable_auto_gc;
            let base = NewBase { path: base.path, format, crc32c, keeps_history };
            return self.install_base(base, started_s, env);
        }

        env.reclaimer.remove_file(base.path);
        let is_broken = matches!(base.outcome, SnapshotOutcome::Failed(_));
        if is_broken {
            log::warn!("Background AOF rewrite terminated with error");
        }
        let has_failed = is_broken || lacks_incr_file;
        self.end_rewrite(has_failed.then_some(false), env);

        // Retry immediately, or clients that poll INFO could conclude that the rewrite is done.
        if !has_failed && is_serving && self.rewrites.is_scheduled {
            self.rewrite_if_due(env);
        }
    }

    /// Has a finished base added to the manifest: by the AOF writer, or by a one-off worker if the
    /// AOF is off.
    fn install_base(&mut self, base: NewBase, started_s: u64, env: &mut AofEnv<'_>) {
        self.rewrite = Rewrite::Installing { started_s, worker: None };
        if let Some(appender) = self.appender_mut() {
            // Before the first base, clients got their replies without waiting for the AOF, so the
            // writer must have all their changes before it installs the base.
            appender.feed(0, env);
            appender.writer.install_base(base);
            return;
        }

        let mut files = AofFiles::unread(env.config);
        let lease = self.leases.issue();
        let step = move || {
            if lease.has_begun() {
                Step::Done(install_while_off(&mut files, &base))
            } else {
                Step::ParkFor(lease::POLL_INTERVAL)
            }
        };
        match Thread::named("aof-base").waking(env.waker.clone()).start(step) {
            Ok(worker) => self.rewrite = Rewrite::Installing { started_s, worker: Some(worker) },
            Err(error) => self.on_base_installed(Err(error), env),
        }
    }

    /// Handles the results of the workers' jobs.
    pub(super) fn poll_workers(&mut self, env: &mut AofEnv<'_>) {
        if let Rewrite::Installing { worker, .. } = &mut self.rewrite
            && let Some(worker) = worker.take_if(|worker| worker.is_done())
        {
            self.on_base_installed(worker.join(), env);
        }

        for event in self.appender().map_or(Vec::new(), |appender| appender.writer.take_events()) {
            match event {
                WriterEvent::IncrFileFailed(error) => {
                    log::warn!("{error}");
                    // Without a new incremental file, changes made during the rewrite go to the old
                    // one. The new base lacks those changes, so it must not replace that file.
                    if self.cancel_rewrite(env)
                        && let Rewrite::Writing { lacks_incr_file, .. } = &mut self.rewrite
                    {
                        *lacks_incr_file = true;
                    }
                }
                WriterEvent::BaseInstalled(installed) => self.on_base_installed(installed, env),
                WriterEvent::HistoryRemoved(removed) => {
                    env.reclaimer.drop_later(removed);
                    if let Some(appender) = self.appender_mut() {
                        appender.removes_history = false;
                    }
                }
            }
        }
    }

    fn on_base_installed(&mut self, installed: io::Result<Vec<File>>, env: &mut AofEnv<'_>) {
        let removed = match installed {
            Ok(removed) => removed,
            Err(error) => {
                log::warn!("{error}");
                self.end_rewrite(Some(false), env);
                return;
            }
        };

        env.reclaimer.drop_later(removed);
        self.state = match std::mem::take(&mut self.state) {
            AofState::WaitingForBase(appender) => AofState::On(appender),
            state => state,
        };
        self.forget_idle_files();
        if !self.is_writing() {
            self.idle_files = Some(IdleFiles::left_behind(env.config, false));
        }
        self.base_bytes = self.current_bytes();
        self.first_base = FirstBase::default();
        log::info!("Background AOF rewrite finished successfully");
        self.end_rewrite(Some(true), env);
    }

    /// Records the end of a rewrite. `is_ok` is `None` if it was cancelled.
    fn end_rewrite(&mut self, is_ok: Option<bool>, env: &AofEnv<'_>) {
        let now_s = env.now.seconds();
        let is_first = matches!(self.state, AofState::WaitingForBase(_));
        let took_s = self.rewrite_started_s().map(|started_s| now_s.saturating_sub(started_s));
        self.rewrite = Rewrite::Idle;

        if let (Some(is_ok), Some(appender)) = (is_ok, self.appender_mut()) {
            appender.has_failed_base = is_first && !is_ok;
        }
        let rewrites = &mut self.rewrites;
        if let Some(is_ok) = is_ok {
            rewrites.has_failed = !is_ok;
            rewrites.failures = if is_ok { 0 } else { rewrites.failures + 1 };
        }
        rewrites.last_seconds = took_s;
        rewrites.is_scheduled |= is_first;
        rewrites.repair_not_before_s =
            now_s + repair_delay_s(took_s.unwrap_or(0), rewrites.failures, is_first);

        if is_ok != Some(true)
            && let Some(appender) = self.appender()
        {
            if is_first {
                log::info!("Removing the temp incr aof file in the background");
            }
            appender.writer.drop_incr_file();
        }
    }

    /// Rewrites a lost AOF before shutdown, blocking the event loop. Returns false if the AOF is
    /// still lost. No background save may be running.
    ///
    /// A base must contain either all or none of a script's changes, so the rewrite only happens
    /// with `has_consistent_data`.
    pub fn repair(&mut self, has_consistent_data: bool, env: &mut AofEnv<'_>) -> bool {
        if let Some(appender) = self.appender() {
            appender.writer.check_now();
        }
        if self.is_lost() && has_consistent_data {
            log::warn!("A part of the AOF was lost. Rewriting the AOF before exiting.");
            self.wait_for_rewrite(env);
            if self.is_lost() && self.begin_rewrite(env) {
                self.wait_for_rewrite(env);
            }
        }
        !self.is_lost()
    }

    /// Blocks the event loop until the running rewrite, if any, has ended.
    pub(super) fn wait_for_rewrite(&mut self, env: &mut AofEnv<'_>) {
        if matches!(self.rewrite, Rewrite::Writing { .. }) {
            let base = env.snapshots.wait(env.keyspace).expect("the base is being written");
            self.on_base_ended(base, false, env);
        }
        block_until(|| {
            self.poll_workers(env);
            !self.is_rewriting()
        });
    }
}

/// Adds `base` to the manifest, and returns the removed parts. After an error, the base is removed.
fn install_while_off(files: &mut AofFiles, base: &NewBase) -> io::Result<Vec<File>> {
    let opened = files.read().and_then(|()| files.make_directory());
    opened.inspect_err(|_| _ = disk().remove(&base.path))?;
    files.replace_base(&base.path, base.format, 0, None)?;
    Ok(if base.keeps_history { Vec::new() } else { files.remove_history() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_delay_of_a_first_base_grows() {
        let failures = [3, 4, 5, 7, u32::MAX];
        assert_eq!(failures.map(|count| repair_delay_s(0, count, true)), [2, 4, 8, 30, 30]);
        assert_eq!(failures.map(|count| repair_delay_s(5, count, false)), [5; 5]);
    }

    #[test]
    fn failures_delay_the_next_rewrite() {
        let mut rewrites = Rewrites::default();
        let mut may_try = |failures, now_s| {
            rewrites.failures = failures;
            rewrites.may_try(now_s)
        };
        assert!(may_try(2, 1000));
        assert!(!may_try(3, 1000));
        assert!(!may_try(3, 1059));
        assert!(may_try(3, 1060));
        assert!(!may_try(4, 1060));
        assert!(!may_try(4, 1179));
        assert!(may_try(4, 1180));
        assert!(may_try(0, 1180));
        assert!(!may_try(3, 2000));
        assert!(may_try(3, 2060));
    }
}
