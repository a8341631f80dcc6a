//! Rewrites of the append-only file. The current keyspace becomes the new base, and later changes
//! go to a new increment. Reasons for a rewrite are BGREWRITEAOF, the growth of the file, CONFIG
//! SET appendonly yes, and a lost part.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use super::append::base_format;
use super::checksum::Checksum;
use super::files::AofFiles;
use super::manifest::BaseFormat;
use super::status::AofState;
use super::writer::{Event, Start, remove_history};
use crate::base::limits::SNAPSHOT_STEP_BYTES;
use crate::clients::ClientId;
use crate::config::Apply;
use crate::dispatch::execute;
use crate::io::clock;
use crate::io::disk::{File, disk};
use crate::keyspace::snapshot::Step;
use crate::resp::Error;
use crate::server::Node;
use crate::snapshot::{Ended, Outcome, Purpose};

/// Number of failures in a row after which automatic rewrites are delayed (Redis:
/// AOF_REWRITE_LIMITE_THRESHOLD).
const FAILURES_MAX: u32 = 3;
/// The longest delay (Redis: AOF_REWRITE_LIMITE_MAX_MINUTES).
const DELAY_MINUTES_MAX: u64 = 60;
/// The limits of the retry delay while the append-only file is incomplete.
const REPAIR_DELAY_S_MIN: u64 = 2;
const REPAIR_DELAY_S_MAX: u64 = 30;

/// The reason to discard the new base, even if it is written successfully.
#[derive(Clone, Copy)]
enum Useless {
    Cancelled,
    NoIncrement,
}

/// The running rewrite, and the delay of the next one.
#[derive(Default)]
pub struct Rewriter {
    useless: Option<Useless>,
    format: Option<BaseFormat>,
    /// The result of adding a base to the manifest while the append-only file is off.
    installing: Option<Receiver<io::Result<Vec<File>>>>,
    /// The last delay after failures.
    delay_minutes: u64,
    /// The time in seconds before which no automatic rewrite begins, or 0.
    not_before_s: u64,
    /// Replaces `not_before_s` while there is no complete file.
    repair_not_before_s: u64,
}

impl Rewriter {
    /// Whether an automatic rewrite may begin (Redis: aofRewriteLimited).
    fn may_try(&mut self, failures: u32, now_s: u64) -> bool {
        if failures < FAILURES_MAX {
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

impl Node {
    /// BGREWRITEAOF
    pub(crate) fn rewrite_aof_for(&mut self, client: ClientId) {
        let begun = self.begin_rewrite();
        let Some(mut client) = self.core.clients.take_by_id(client) else { return };
        if begun {
            client.reply.simple("Background append only file rewriting started");
        } else {
            let error = Error::err(
                "Can't execute an AOF background rewriting. Please check the server logs for more \
                 information.",
            );
            execute::reply_error(&mut self.core, &mut client, &error);
        }
        let token = client.token;
        self.core.clients.put_back(client);
        self.core.list_for_writing(token);
    }

    /// Begins a rewrite. Returns whether that succeeded. No other background save may run.
    fn begin_rewrite(&mut self) -> bool {
        // The base contains all changes so far, so they belong to the old increment.
        self.feed_aof();
        let begun = self.start_rewriting();
        let now_s = self.core.now.seconds();
        let rewrites = &mut self.core.append_only.rewrites;
        rewrites.scheduled = false;
        match begun {
            Ok(()) => {
                rewrites.started_s = Some(now_s);
                rewrites.begun += 1;
                if let Some(aof) = &self.aof {
                    aof.writer.begin_increment();
                    self.core.log.select_again();
                    self.note_new_part();
                }
                true
            }
            Err(_) => {
                self.end_rewrite(Some(false));
                false
            }
        }
    }

    fn start_rewriting(&mut self) -> io::Result<()> {
        self.core.start_snapshot(Purpose::Base)?;
        self.rewriter.format = Some(base_format(&self.core.config));
        self.rewriter.useless = None;
        Ok(())
    }

    /// Whether a base is being written.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.core.snapshots.purpose() == Some(Purpose::Base)
    }

    /// Cancels the running rewrite. The message is Redis's, although there is no child process.
    pub(crate) fn give_up_rewrite(&mut self) {
        self.stop_base(Useless::Cancelled);
    }

    fn stop_base(&mut self, reason: Useless) {
        if self.is_rewriting() && self.core.snapshots.cancel(&mut self.core.keyspace) {
            log::info!("Killing running AOF rewrite child");
            self.rewriter.useless = Some(reason);
        }
    }

    /// Call this before a writer starts or ends, because a rewrite belongs to one writer. If a
    /// thread is installing the base, the thread continues, but its result is ignored.
    pub(crate) fn abandon_rewrite(&mut self) {
        self.give_up_rewrite();
        if !self.is_rewriting() && self.core.append_only.rewrites.started_s.is_some() {
            self.rewriter.installing = None;
            self.end_rewrite(None);
        }
    }

    /// Checks whether a thread has installed the new base.
    pub(crate) fn look_after_rewrite(&mut self) {
        let installing = self.rewriter.installing.as_ref();
        if let Some(replaced) = installing.and_then(|installing| installing.try_recv().ok()) {
            self.rewriter.installing = None;
            self.base_replaced(replaced);
        }
    }

    /// Call this when the snapshot for a base has ended.
    pub(crate) fn on_base_end(&mut self, ended: Ended) {
        self.core.append_only.rewrites.last_held_bytes = ended.progress.copies_peak_bytes;
        if !matches!(ended.outcome, Outcome::Complete { .. }) {
            self.core.reclaimer.remove_file(ended.path.clone());
        }
        match (ended.outcome, self.rewriter.useless.take()) {
            (Outcome::Complete { crc32c }, None) => {
                log::info!("Background AOF rewrite terminated with success");
                self.install_base(ended.path, Checksum::of_base(crc32c));
            }
            (_, Some(Useless::NoIncrement)) => self.end_rewrite(Some(false)),
            (_, Some(Useless::Cancelled)) | (Outcome::Cancelled, None) => {
                self.end_rewrite(None);
                // Retry at once. Otherwise, polling clients could think that the first base is
                // done.
                if self.core.append_only.state == AofState::WaitsForBase
                    && self.core.lifecycle.is_serving()
                {
                    self.rewrite_if_due();
                }
            }
            (Outcome::Failed, None) => {
                log::warn!("Background AOF rewrite terminated with error");
                self.end_rewrite(Some(false));
            }
        }
    }

    /// Adds the complete base to the manifest.
    fn install_base(&mut self, written: PathBuf, checksum: u32) {
        let format = self.rewriter.format.unwrap_or(BaseFormat::Rdb);
        let keeps = self.core.config.aof_disable_auto_gc;
        if self.core.append_only.state == AofState::WaitsForBase {
            // Clients got their replies without waiting for the file. So the writing thread must
            // write all their changes before it installs the base. From now on, replies wait.
            self.feed_aof();
            self.core.append_only.is_opening = true;
            self.core.settle_held();
        }
        match &self.aof {
            Some(aof) => aof.writer.replace_base(written, format, checksum, keeps),
            None => self.install_base_while_off(written, format, keeps),
        }
    }

    /// Adds the complete base to the manifest while the append-only file is off. A new thread does
    /// this, because it must wait for the disk.
    fn install_base_while_off(&mut self, written: PathBuf, format: BaseFormat, keeps: bool) {
        let (config, waker) = (self.core.config.clone(), self.waker.clone());
        let (sender, replaced) = channel();
        let work = move || {
            let replaced = AofFiles::open(&config).and_then(|mut files| {
                files.make_directory()?;
                files.replace_base(&written, format, 0)?;
                Ok(if keeps { Vec::new() } else { remove_history(&mut files) })
            });
            if replaced.is_err() {
                // The file may be gone already.
                let _ = disk().remove(&written);
            }
            // The loop may have ended.
            let _ = sender.send(replaced);
            waker.wake();
        };
        match self.aof_closing.threads.then("aof-base", work) {
            Ok(()) => self.rewriter.installing = Some(replaced),
            Err(error) => self.base_replaced(Err(error)),
        }
    }

    fn base_replaced(&mut self, replaced: io::Result<Vec<File>>) {
        match replaced {
            Ok(old) => {
                self.core.reclaimer.drop_later(old);
                if self.core.append_only.state == AofState::WaitsForBase {
                    self.look_after_closing();
                    self.core.append_only.state = AofState::On;
                }
                log::info!("Background AOF rewrite finished successfully");
                self.end_rewrite(Some(true));
            }
            Err(error) => {
                log::warn!("{error}");
                self.end_rewrite(Some(false));
            }
        }
        self.core.append_only.is_opening = false;
        self.core.settle_held();
    }

    /// Ends a rewrite. `ok` is `None` if it was cancelled.
    fn end_rewrite(&mut self, ok: Option<bool>) {
        let now_s = self.core.now.seconds();
        let waits = self.core.append_only.state == AofState::WaitsForBase;
        let rewrites = &mut self.core.append_only.rewrites;
        rewrites.last_seconds =
            rewrites.started_s.take().map(|started_s| now_s.saturating_sub(started_s));
        if let Some(ok) = ok {
            rewrites.last_ok = ok;
            rewrites.failures = if ok { 0 } else { rewrites.failures + 1 };
        }
        rewrites.scheduled |= waits;
        let took_s = rewrites.last_seconds.unwrap_or(0);
        self.rewriter.repair_not_before_s =
            now_s + repair_delay_s(took_s, rewrites.failures, waits);
        let Some(aof) = &self.aof else { return };
        if ok == Some(true) {
            return self.note_aof_sizes(true);
        }
        if waits {
            log::info!("Removing the temp incr aof file in the background");
        }
        aof.writer.drop_increment();
    }

    /// Handles the events of the writing threads.
    pub(crate) fn take_aof_events(&mut self) {
        let events = self.aof.as_ref().map_or(Vec::new(), |aof| aof.writer.take_events());
        for event in events {
            match event {
                Event::IncrementBegun(Ok(())) => {}
                Event::IncrementBegun(Err(error)) => {
                    log::warn!("{error}");
                    // Without a new increment, changes after the start of the rewrite go to the
                    // last increment. The new base does not contain these changes, so it cannot
                    // replace the last increment.
                    self.stop_base(Useless::NoIncrement);
                }
                Event::BaseReplaced(replaced) => self.base_replaced(replaced),
                Event::HistoryRemoved(old) => {
                    self.core.reclaimer.drop_later(old);
                    if let Some(aof) = &mut self.aof {
                        aof.removes_history = false;
                    }
                }
            }
        }
    }

    /// Begins a rewrite if it is due.
    pub(crate) fn rewrite_if_due(&mut self) {
        let busy = self.core.snapshots.purpose().is_some()
            || self.core.append_only.rewrites.started_s.is_some()
            || self.core.is_loading();
        if self.aof.is_some() && !self.core.is_loading() {
            self.note_aof_sizes(false);
        }
        if busy {
            return;
        }
        if self.rewrite_is_due() {
            self.begin_rewrite();
        }
    }

    fn rewrite_is_due(&mut self) -> bool {
        let (append_only, config) = (&self.core.append_only, &self.core.config);
        let (failures, now_s) = (append_only.rewrites.failures, self.core.now.seconds());
        let is_lost = self.aof_is_lost();
        if is_lost || append_only.state == AofState::WaitsForBase {
            let is_due = failures < FAILURES_MAX || now_s >= self.rewriter.repair_not_before_s;
            if is_due && is_lost {
                log::warn!("A part of the AOF was lost. Rewriting the AOF");
            }
            return is_due && self.aof.is_some();
        }
        if append_only.rewrites.scheduled || self.aof.is_none() {
            return append_only.rewrites.scheduled;
        }
        let (bytes, base) = (append_only.current_bytes, append_only.base_bytes.max(1));
        let growth = (100 * bytes / base).saturating_sub(100);
        let grown = config.auto_aof_rewrite_percentage > 0
            && bytes > config.auto_aof_rewrite_min_size
            && growth >= u64::from(config.auto_aof_rewrite_percentage);
        if !grown || !self.rewriter.may_try(failures, now_s) {
            return false;
        }
        log::info!("Starting automatic rewriting of AOF on {growth}% growth");
        true
    }

    pub(crate) fn aof_is_lost(&self) -> bool {
        self.core.append_only.state == AofState::On
            && self.aof.as_ref().is_some_and(|aof| aof.writer.is_lost())
    }

    /// Rewrites a lost file before the node ends. The loop does no other work meanwhile. Returns
    /// false if the file is still lost. No background save may run.
    pub(crate) fn repair_aof_at_end(&mut self) -> bool {
        self.aof.iter().for_each(|aof| aof.writer.check_now());
        // A base must contain either all changes of a script or none.
        if self.aof_is_lost() && self.has_whole_data() {
            log::warn!("A part of the AOF was lost. Rewriting the AOF before exiting.");
            self.finish_rewrite();
            if self.aof_is_lost() && self.begin_rewrite() {
                self.finish_rewrite();
            }
        }
        !self.aof_is_lost()
    }

    /// Stops the loop until the running rewrite has ended.
    fn finish_rewrite(&mut self) {
        while self.core.append_only.rewrites.started_s.is_some() {
            if self.core.keyspace.snapshot_step(SNAPSHOT_STEP_BYTES) != Step::More {
                clock::sleep(Duration::from_micros(100));
            }
            self.look_after_rewrite();
            if let Some(ended) = self.core.snapshots.poll(&mut self.core.keyspace) {
                self.on_snapshot_end(ended);
            }
            self.take_aof_events();
        }
    }

    /// Applies a changed directive to the append-only file. Returns whether that succeeded.
    pub(crate) fn apply_to_aof(&mut self, change: Apply) -> bool {
        let config = &self.core.config;
        match (&mut self.aof, change) {
            (None, Apply::AppendOnly) if config.appendonly => return self.start_append_only(),
            (Some(_), Apply::AppendOnly) if !config.appendonly => self.stop_append_only(),
            (Some(aof), Apply::AofAutoGc) if !config.aof_disable_auto_gc => {
                aof.writer.remove_history();
                aof.removes_history = true;
            }
            _ => {}
        }
        true
    }

    /// CONFIG SET appendonly yes. The file is in use as soon as its first base is complete. Returns
    /// whether the first rewrite has begun or is scheduled.
    pub(crate) fn start_append_only(&mut self) -> bool {
        self.abandon_rewrite();
        let files = AofFiles::unread(&self.core.config);
        if let Err(error) = self.write_aof(Start::After(files, self.aof_closing.threads.clone())) {
            log::warn!("{error}");
            return false;
        }
        self.core.append_only.state = AofState::WaitsForBase;
        self.core.append_only.is_opening = false;
        self.core.settle_held();
        if self.core.snapshots.purpose().is_some() {
            self.core.append_only.rewrites.scheduled = true;
            log::info!(
                "AOF was enabled but there is already another background operation. An AOF \
                 background was scheduled to start when possible."
            );
            return true;
        }
        let begun = self.begin_rewrite();
        if !begun {
            self.stop_append_only();
        }
        begun
    }

    /// CONFIG SET appendonly no
    pub(crate) fn stop_append_only(&mut self) {
        self.abandon_rewrite();
        self.core.append_only.rewrites.scheduled = false;
        self.close_aof();
    }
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
        let mut rewriter = Rewriter::default();
        assert!(rewriter.may_try(2, 1000));
        assert!(!rewriter.may_try(3, 1000));
        assert!(!rewriter.may_try(3, 1059));
        assert!(rewriter.may_try(3, 1060));
        assert!(!rewriter.may_try(4, 1060));
        assert!(!rewriter.may_try(4, 1179));
        assert!(rewriter.may_try(4, 1180));
        assert!(rewriter.may_try(0, 1180));
        assert!(!rewriter.may_try(3, 2000));
        assert!(rewriter.may_try(3, 2060));
    }
}
