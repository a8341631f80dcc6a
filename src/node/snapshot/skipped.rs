//! `skip-unsupported-keys`: decides about data of types that this server does not have, and lists
//! the skipped keys in the server log. Snapshots, append-only files and primaries share the list.

use std::collections::BTreeSet;

use storage::rdb::Unsupported;

use crate::config::Config;

/// The server log names at most this many keys. `redis-check-rdb` names all keys of a file.
const LISTED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub struct Skipped {
    /// What the server log has named. Many commands for one key cause only one line.
    listed: BTreeSet<Unsupported>,
    /// The number of skipped values and commands.
    pub count: u64,
}

impl Skipped {
    /// Notes that a value or a command is skipped. Returns `found` as the error if the
    /// configuration does not allow that.
    pub fn skip(&mut self, found: Unsupported, config: &Config) -> Result<(), Unsupported> {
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
