//! Notices removed files and a disk that does not answer. Also prepares the repair of lost files.
//! A repair works like the first rewrite: the manifest names the new increment only together with
//! the new base. So failed attempts leave no files.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::channel;
use std::time::Duration;

use super::{AofWriter, Job, WriteThread};

/// A disk operation counts as failed when it has run for this time.
pub const STALL_SECONDS: u64 = 30;
/// The longest time for which [`AofWriter::check_now`] waits.
const CHECK_WAIT: Duration = Duration::from_secs(5);

impl AofWriter {
    /// Call this once per second. The age of a disk operation is measured in these calls, so a
    /// suspended process does not look like a stalled disk.
    pub fn tick(&self) {
        let progress = &self.shared.progress;
        progress.write_age_s.fetch_add(1, Relaxed);
        progress.sync_age_s.fetch_add(self.is_syncing().into(), Relaxed);
        self.send(Job::Check(None));
    }

    /// Waits until the writing thread has checked that all files exist.
    pub fn check_now(&self) {
        let (done, checked) = channel();
        self.send(Job::Check(Some(done)));
        // After a timeout, the result of the last check applies.
        let _ = checked.recv_timeout(CHECK_WAIT);
    }

    /// Whether an operation has not returned for [`STALL_SECONDS`].
    pub fn is_stalled(&self) -> bool {
        let progress = &self.shared.progress;
        progress.write_age_s.load(Relaxed).max(progress.sync_age_s.load(Relaxed)) >= STALL_SECONDS
    }

    /// Whether only a rewrite can make the files complete again.
    pub fn is_lost(&self) -> bool {
        self.shared.progress.file_errno.load(Relaxed) != 0
    }

    /// Call this when a rewrite has ended without a base. Removes the temporary increment.
    pub fn drop_increment(&self) {
        self.send(Job::DropIncrement);
    }

    /// If writes fail, drops the bytes that wait. Then the files count as lost.
    pub fn give_up_if_blocked(&self) {
        self.send(Job::GiveUpIfBlocked);
    }
}

impl WriteThread<'_> {
    pub(super) fn check_files(&self) {
        let Some(file) = self.file.as_ref().filter(|_| !self.files.waits_for_base()) else {
            return;
        };
        let lacks_current = self.files.lacks_increment(file);
        if lacks_current || self.files.lacks_file() {
            let mut sync = self.shared.sync_state();
            let lost = if lacks_current { &mut sync.lost } else { &mut sync.lost_before };
            lost.get_or_insert(libc::ENOENT);
            self.shared.note_lost(&sync);
            drop(sync);
            (self.shared.notify)();
        }
    }

    /// At the beginning of a rewrite: stops writing to files that are incomplete.
    pub(super) fn leave_lost_files(&mut self) {
        self.check_files();
        if self.shared.progress.file_errno.load(Relaxed) != 0 {
            self.files.wait_for_base();
        }
        self.drop_increment();
    }

    pub(super) fn give_up_if_blocked(&mut self) {
        let errno = self.shared.progress.write_errno.load(Relaxed);
        if errno != 0 {
            self.shared.sync_state().lost = Some(errno);
            self.files.wait_for_base();
            self.drop_increment();
        }
    }

    /// If the files wait for a base: closes the increment, and drops the bytes that wait.
    pub(super) fn drop_increment(&mut self) {
        if self.files.waits_for_base() {
            self.switch(None);
            self.write();
            self.files.remove_temporary_increment();
            self.overlaps_base = true;
        }
    }
}
