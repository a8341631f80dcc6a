//! Handles the internal search commands of Redis 8, and the commands of modules that this build
//! omits, when they arrive from a primary or an AOF. This is the only part of `dispatch` that knows
//! command names, because these commands have no declaration.

use base::resp::Args;
use config::module_registry;
use storage::rdb::UnsupportedData;

use super::Context;
use super::command::Group;
use crate::core::Core;

/// Prefixes of the internal commands with which Redis replicates index definitions.
const DEFINITIONS: [&[u8]; 3] = [b"FT._CREATE", b"FT._ALTER", b"FT._ALIAS"];

/// The number of bytes of a command or index name that are logged.
const LOGGED_NAME_BYTES: usize = 100;

/// Decides whether to skip an unknown command that another server executed in database `db`.
/// Returns false if the command is not recognized at all, and an error describing the data if the
/// configuration does not allow skipping it.
#[cold]
pub fn skips(core: &mut Core, db: usize, args: Args<'_>) -> Result<bool, UnsupportedData> {
    let name = args.at(0).to_ascii_uppercase();
    let Some(first) = args.get(1) else { return Ok(false) };

    if DEFINITIONS.iter().any(|known| name.starts_with(known)) {
        let [name, index] =
            [&name[..], first].map(|text| text[..text.len().min(LOGGED_NAME_BYTES)].escape_ascii());
        log::warn!("Skipped {name} {index}. Indexes of Redis must be created again.");
        return Ok(true);
    }

    let found = match module_registry::omitted().iter().find(|module| module.has_command(&name)) {
        Some(module) => match module.type_name {
            Some(type_name) if module.definition_fields.is_empty() => {
                UnsupportedData::key(db as u64, first, type_name)
            }
            _ => UnsupportedData::ModuleData(module.feature.into()),
        },
        None if name.starts_with(b"FT.") => UnsupportedData::ModuleData("search".into()),
        // The command of an unknown module may modify ordinary keys.
        None => return Ok(false),
    };
    core.snapshots.skipped().skip(found, &core.config).map(|()| true)
}

impl Context<'_> {
    /// Call this after a handler has failed. Returns true if a module's command lacked its key
    /// because that had an unknown encoding and was skipped. The command is then skipped too.
    #[cold]
    pub(super) fn skips_failed_command(&mut self) -> bool {
        let Some((_, key)) = self.prepared_key else { return false };
        let is_skipped = self.may_lack_skipped_keys()
            && matches!(self.command.group, Group::Extension(_))
            && !self.core.keyspace.exists(self.client.db, key);

        self.core.snapshots.skipped().count += u64::from(is_skipped);
        is_skipped
    }

    /// Returns true if the current command succeeded on another server whose keys this node may
    /// have skipped. If a key is missing, that can then only be because it was skipped. Scripts are
    /// excluded, because old servers propagate them whole, including commands that failed.
    pub fn may_lack_skipped_keys(&self) -> bool {
        self.client.must_obey() && self.core.config.skip_unsupported_keys && !self.is_in_script()
    }
}
