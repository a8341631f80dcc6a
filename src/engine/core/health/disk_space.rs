//! Watches the free space on the volume of `dir`. The measurement runs on a thread, because it
//! blocks if the disk hangs.

use base::io::disk::{self, VolumeSpace, disk};
use base::io::worker::{Handle, Thread};
use config::Config;

/// The time between two measurements.
const INTERVAL_MS: u64 = 5000;
/// Besides the room for a snapshot, the volume's size divided by this should be free.
const MARGIN_DIVISOR: u64 = 10;
/// This margin is enough for a volume of any size.
const MARGIN_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
struct Measurement {
    space: VolumeSpace,
    /// The size of the RDB file, or 0 if the node does not save it regularly.
    rdb_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    last: Option<Measurement>,
    running: Option<Handle<Option<Measurement>>>,
    due_ms: u64,
}

impl DiskSpace {
    /// `None` if it is unknown, or if the node keeps no files.
    pub(super) fn space(&self) -> Option<VolumeSpace> {
        self.last.map(|last| last.space)
    }

    /// Collects a finished measurement, and starts the next one when it is due.
    pub(super) fn poll(&mut self, config: &Config, now_ms: u64) {
        if let Some(finished) = self.running.take_if(|running| running.is_done()) {
            self.last = finished.join();
        }

        let saves = !config.save.is_empty();
        if !saves && !config.appendonly && !config.has_bus() {
            self.last = None;
        } else if self.running.is_none() && now_ms >= self.due_ms {
            let rdb_path = config.path(&config.dbfilename);
            let measure = move || {
                let space = disk().space(disk::parent(&rdb_path))?;
                let rdb = if saves { disk().metadata(&rdb_path).ok() } else { None };
                Some(Measurement { space, rdb_bytes: rdb.map_or(0, |rdb| rdb.bytes) })
            };
            // If no thread can be started, the last measurement stands until the next attempt.
            self.running = Thread::named("disk-space").run(measure).ok();
            self.due_ms = now_ms + INTERVAL_MS;
        }
    }

    /// Whether the next snapshot or AOF rewrite would leave too little space. Either writes a new
    /// file before it removes the old one.
    pub(super) fn is_low(&self, aof_base_bytes: u64) -> bool {
        self.last.is_some_and(|Measurement { space, rdb_bytes }| {
            let margin_bytes = (space.total_bytes / MARGIN_DIVISOR).min(MARGIN_BYTES_MAX);
            space.free_bytes < rdb_bytes.max(aof_base_bytes) + margin_bytes
        })
    }
}
