//! Gives `snapshot/` the parts of the node that it needs.

use std::io;

use storage::rdb::dump::Checksum;

use super::{Core, value_limits};
use crate::config::SanitizeDumpPayload;
use crate::snapshot::{Env, LoadOptions, Origin, Purpose, Snapshots};

impl Core {
    /// Calls a method of [`Snapshots`] that needs an [`Env`].
    pub fn with_snapshots<R>(&mut self, call: impl FnOnce(&mut Snapshots, Env<'_>) -> R) -> R {
        let Core { snapshots, config, keyspace, scripts, indexes, cluster, log, now, .. } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        call(snapshots, Env { config, keyspace, scripts, indexes, cluster, now: *now })
    }

    /// See [`Snapshots::start`].
    pub fn start_snapshot(&mut self, purpose: Purpose) -> io::Result<()> {
        let origin = self.snapshot_origin();
        self.with_snapshots(|snapshots, env| snapshots.start(purpose, origin, env))
    }

    /// The end of the log, if replicas may continue from there.
    pub fn snapshot_origin(&self) -> Option<Origin> {
        self.replication.snapshot_origin(&self.log)
    }

    /// The options for loading a complete file.
    pub fn load_options(&self) -> LoadOptions {
        let repeats = self.config.sanitize_dump_payload != SanitizeDumpPayload::Yes;
        LoadOptions {
            limits: value_limits::of_reading(self, usize::MAX, repeats),
            verifies_checksum: self.config.rdbchecksum
                && self.debug.payload_checksum == Checksum::Verified,
            keeps_expired: self.is_replica() || self.quorum().is_required(),
            replaces: false,
            arrives: false,
        }
    }

    /// Whether most commands get the error LOADING.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.snapshots.is_loading()
    }

    /// Whether data is being loaded, even if clients can still use the old data.
    pub fn is_loading_any(&self) -> bool {
        self.snapshots.load_progress().is_some()
    }

    /// Whether a load is running or has failed. Then the node does not replace its files by itself,
    /// because they have more data than the keyspace.
    pub fn lacks_data(&self) -> bool {
        self.is_loading() || self.replication.lacks_data()
    }

    /// Ends a load. Keys expire again.
    pub fn end_load(&mut self) {
        self.snapshots.end_load();
        self.update_expire_mode();
    }
}
