//! Rewrites of the append-only file. The current keyspace becomes the new base, and later changes
//! go to a new increment. Reasons for a rewrite are BGREWRITEAOF, the growth of the file, CONFIG
//! SET appendonly yes, and a lost part.

use std::io;

use base::io::disk::{File, disk};
use base::io::worker::{Handle, Step, Thread, block_until};

use super::files::AofFiles;
use super::manifest::BaseFormat;
use super::writer::{Event, NewBase};
use super::{Aof, Env, FirstBase, State, Status, lease};
use crate::snapshot::{Ended, Outcome, Purpose};

/// Number of failures in a row after which automatic rewrites are delayed (Redis:
/// AOF_REWRITE_LIMITE_THRESHOLD).
const FAILURES_MAX: u32 = 3;
/// The longest delay (Redis: AOF_REWRITE_LIMITE_MAX_MINUTES).
const DELAY_MINUTES_MAX: u64 = 60;
/// The limits of the retry delay while the append-only file is incomplete.
const REPAIR_DELAY_S_MIN: u64 = 2;
const REPAIR_DELAY_S_MAX: u64 = 30;

/// The running rewrite.
#[derive(Default)]
pub enum Rewrite {
    #[default]
    Idle,
    /// The background snapshot is the new base. With `lacks_increment`, the snapshot was cancelled
    /// because of an error.
    Writing { started_s: u64, format: BaseFormat, lacks_increment: bool },
    /// The writer adds the base to the manifest. While the file is off, `worker` does that.
    Installing { started_s: u64, worker: Option<Handle<io::Result<Vec<File>>>> },
}

/// What earlier rewrites have done, and when the next one may begin.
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
    /// The most memory that the last rewrite needed for copies.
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
            (self.delay_minutes, self.not_before_s) = (0, 0);
            return true;
        }
        if self.not_before_s != 0 {
            let is_over = now_s >= self.not_before_s;
            self.not_before_s = if is_over { 0 } else { self.not_before_s };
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

/// The delay after a failed rewrite of an incomplete file, in seconds. The delay is at least the
/// duration of that rewrite. For a first base, it also doubles with each failure. For a lost file
/// it does not grow, because writes are refused until the repair.
fn repair_delay_s(took_s: u64, failures: u32, is_first_base: bool) -> u64 {
    let doublings = if is_first_base { failures.saturating_sub(FAILURES_MAX) } else { 0 };
    let least_s = REPAIR_DELAY_S_MIN.saturating_mul(2u64.saturating_pow(doublings));
    took_s.max(least_s).min(REPAIR_DELAY_S_MAX)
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
    pub fn rewrite_if_due(&mut self, env: &mut Env<'_>) {
        let may_begin = env.snapshots.is_idle() && !self.is_rewriting();
        if may_begin && self.is_rewrite_due(env) {
            self.begin_rewrite(env);
        }
    }

    fn is_rewrite_due(&mut self, env: &Env<'_>) -> bool {
        let (config, now_s) = (env.config, env.now.seconds());
        let Rewrites { is_scheduled, failures, repair_not_before_s, .. } = self.rewrites;
        let is_lost = self.is_lost();
        if is_lost || matches!(self.state, State::WaitsForBase(_)) {
            let is_due = failures < FAILURES_MAX || now_s >= repair_not_before_s;
            if is_due && is_lost {
                log::warn!("A part of the AOF was lost. Rewriting the AOF");
            }
            return is_due;
        }
        match self.state {
            State::Loading { .. } | State::Finished { .. } => return false,
            State::On(_) if !is_scheduled => {}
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

    /// Begins a rewrite, and returns whether that succeeded. No background snapshot may run.
    pub fn begin_rewrite(&mut self, env: &mut Env<'_>) -> bool {
        assert!(!self.is_rewriting(), "one rewrite runs at a time");
        // The base contains all changes so far, so they belong to the old increment.
        self.feed(0, env);
        self.rewrites.is_scheduled = false;
        let (snapshots, snapshot_env) = env.for_snapshot();
        if snapshots.start(Purpose::Base, None, snapshot_env).is_err() {
            self.end_rewrite(Some(false), env);
            return false;
        }
        let (started_s, format) = (env.now.seconds(), env.base_format());
        self.rewrite = Rewrite::Writing { started_s, format, lacks_increment: false };
        self.rewrites.begun += 1;
        self.appender_mut().into_iter().for_each(|appender| appender.begin_increment(env));
        true
    }

    /// Cancels the base that is being written. Returns whether there is one that was not cancelled
    /// before. The message is Redis's, although there is no child process.
    pub fn cancel_rewrite(&mut self, env: &mut Env<'_>) -> bool {
        let is_cancelled =
            matches!(self.rewrite, Rewrite::Writing { .. }) && env.snapshots.cancel(env.keyspace);
        if is_cancelled {
            log::info!("Killing running AOF rewrite child");
        }
        is_cancelled
    }

    /// Call this before a writer starts or ends, because a rewrite belongs to one writer. A worker
    /// that installs the base continues, but its result is ignored.
    pub(super) fn abandon_rewrite(&mut self, env: &mut Env<'_>) {
        match self.rewrite {
            Rewrite::Idle => {}
            Rewrite::Writing { .. } => _ = self.cancel_rewrite(env),
            Rewrite::Installing { .. } => self.end_rewrite(None, env),
        }
    }

    /// Handles the end of a snapshot with [`Purpose::Base`]. `is_serving` is false at shutdown.
    pub fn on_base_ended(&mut self, base: Ended, is_serving: bool, env: &mut Env<'_>) {
        let Rewrite::Writing { started_s, format, lacks_increment } = self.rewrite else {
            unreachable!("only a rewrite writes a base in the background")
        };
        self.rewrites.last_copies_bytes = base.progress.copies_peak_bytes;
        if let Outcome::Complete { crc32c } = base.outcome {
            log::info!("Background AOF rewrite terminated with success");
            let keeps_history = env.config.aof_disable_auto_gc;
            let base = NewBase { path: base.path, format, crc32c, keeps_history };
            return self.install_base(base, started_s, env);
        }
        env.reclaimer.remove_file(base.path);
        let is_broken = matches!(base.outcome, Outcome::Failed(_));
        if is_broken {
            log::warn!("Background AOF rewrite terminated with error");
        }
        let has_failed = is_broken || lacks_increment;
        self.end_rewrite(has_failed.then_some(false), env);
        // Retry at once. Otherwise, polling clients could think that the first base is done.
        if !has_failed && is_serving && self.status() == Status::WaitsForBase {
            self.rewrite_if_due(env);
        }
    }

    fn install_base(&mut self, base: NewBase, started_s: u64, env: &mut Env<'_>) {
        self.rewrite = Rewrite::Installing { started_s, worker: None };
        if let Some(appender) = self.appender_mut() {
            // Before the first base, clients got their replies without waiting for the file. So the
            // writer must have all their changes before it installs the base.
            appender.feed(0, env);
            return appender.writer.install_base(base);
        }
        let (mut files, lease) = (AofFiles::unread(env.config), self.leases.issue());
        let step = move || match lease.has_begun() {
            true => Step::Done(install_while_off(&mut files, &base)),
            false => Step::ParkFor(lease::POLL_INTERVAL),
        };
        match Thread::named("aof-base").waking(env.waker.clone()).start(step) {
            Ok(worker) => self.rewrite = Rewrite::Installing { started_s, worker: Some(worker) },
            Err(error) => self.on_base_installed(Err(error), env),
        }
    }

    /// Handles the results of the workers' jobs.
    pub(super) fn poll_workers(&mut self, env: &mut Env<'_>) {
        if let Rewrite::Installing { worker, .. } = &mut self.rewrite
            && let Some(worker) = worker.take_if(|worker| worker.is_done())
        {
            self.on_base_installed(worker.join(), env);
        }
        for event in self.appender().map_or(Vec::new(), |appender| appender.writer.take_events()) {
            match event {
                Event::IncrementFailed(error) => {
                    log::warn!("{error}");
                    // Without a new increment, changes after the start of the rewrite go to the
                    // last increment. The new base does not contain these changes, so it cannot
                    // replace the last increment.
                    if self.cancel_rewrite(env)
                        && let Rewrite::Writing { lacks_increment, .. } = &mut self.rewrite
                    {
                        *lacks_increment = true;
                    }
                }
                Event::BaseInstalled(installed) => self.on_base_installed(installed, env),
                Event::HistoryRemoved(removed) => {
                    env.reclaimer.drop_later(removed);
                    self.appender_mut().into_iter().for_each(|it| it.removes_history = false);
                }
            }
        }
    }

    fn on_base_installed(&mut self, installed: io::Result<Vec<File>>, env: &mut Env<'_>) {
        let Ok(removed) = installed.inspect_err(|error| log::warn!("{error}")) else {
            return self.end_rewrite(Some(false), env);
        };
        env.reclaimer.drop_later(removed);
        self.state = match std::mem::take(&mut self.state) {
            State::WaitsForBase(appender) => State::On(appender),
            state => state,
        };
        self.base_bytes = self.current_bytes();
        self.first_base = FirstBase::default();
        log::info!("Background AOF rewrite finished successfully");
        self.end_rewrite(Some(true), env);
    }

    /// `is_ok` is `None` if the rewrite was cancelled.
    fn end_rewrite(&mut self, is_ok: Option<bool>, env: &Env<'_>) {
        let (now_s, is_first) = (env.now.seconds(), matches!(self.state, State::WaitsForBase(_)));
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
            appender.writer.drop_increment();
        }
    }

    /// Rewrites a lost file before the node ends, while the loop does no other work. Returns false
    /// if the file is still lost. No background save may run. A base must contain either all
    /// changes of a script or none, so it needs `has_whole_data`.
    pub fn repair(&mut self, has_whole_data: bool, env: &mut Env<'_>) -> bool {
        self.appender().into_iter().for_each(|appender| appender.writer.check_now());
        if self.is_lost() && has_whole_data {
            log::warn!("A part of the AOF was lost. Rewriting the AOF before exiting.");
            self.wait_for_rewrite(env);
            if self.is_lost() && self.begin_rewrite(env) {
                self.wait_for_rewrite(env);
            }
        }
        !self.is_lost()
    }

    fn wait_for_rewrite(&mut self, env: &mut Env<'_>) {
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
    files.replace_base(&base.path, base.format, 0)?;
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
