//! Implements `skip-unsupported-keys`: decides what happens to data whose types this server does
//! not support, and lists the skipped keys in the server log. Snapshots, the AOF and the
//! replication stream share one list.

use std::collections::BTreeSet;

use config::Config;
use storage::rdb::UnsupportedData;

/// At most this many keys are logged. `redis-check-rdb` lists all those in a file.
const LISTED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub struct Skipped {
    /// What has been logged already, so that many commands for one key cause only one line.
    listed: BTreeSet<UnsupportedData>,
    /// The number of skipped values and commands.
    pub count: u64,
}

impl Skipped {
    /// Notes that a value or a command is skipped. Returns `found` as the error if the
    /// configuration does not allow that.
    pub fn skip(&mut self, found: UnsupportedData, config: &Config) -> Result<(), UnsupportedData> {
        if !config.skip_unsupported_keys {
            return Err(found);
        }

        self.count += 1;
        if self.listed.len() < LISTED_MAX && !self.listed.contains(&found) {
            log::warn!("Skipped {}, which is not supported", found.for_log());
            self.listed.insert(found);
            if self.listed.len() == LISTED_MAX {
                log::warn!("Further skipped keys are only counted, in INFO persistence");
            }
        }
        Ok(())
    }
}
