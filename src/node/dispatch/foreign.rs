//! Commands from a primary or from an append-only file that only Redis 8 and Valkey have. This is
//! the only place of `dispatch` that knows names of commands, because no declaration has them.

use base::resp::Args;
use storage::rdb::Unsupported;

use super::Context;
use crate::core::Core;
use crate::module;

/// The commands that change only keys of an unsupported type, and the name of that type. A name
/// that ends with a dot stands for all commands of a module. Other modules are missing on purpose,
/// because their commands may change ordinary keys.
const TYPES: &[(&[&str], &str)] = &[
    (&["ARDEL", "ARDELRANGE", "ARINSERT", "ARMSET", "ARRING", "ARSEEK", "ARSET"], "array"),
    (&["CF."], "MBbloomCF"),
    (&["CMS."], "CMSk-TYPE"),
    (&["TOPK."], "TopK-TYPE"),
    (&["TDIGEST."], "TDIS-TYPE"),
    (&["TS."], "TSDB-TYPE"),
];

/// The beginnings of the internal commands with which Redis replicates definitions of indexes.
const DEFINITIONS: [&[u8]; 3] = [b"FT._CREATE", b"FT._ALTER", b"FT._ALIAS"];

/// Decides about an unknown command that has run on another server, in the database `db`. Returns
/// whether this node continues without the command. The error names a key that must not be skipped.
#[cold]
pub fn skips(core: &mut Core, db: usize, args: Args<'_>) -> Result<bool, Unsupported> {
    let (name, Some(first)) = (args.at(0).to_ascii_uppercase(), args.get(1)) else {
        return Ok(false);
    };
    let fits = |known: &&str| match known.ends_with('.') {
        true => name.starts_with(known.as_bytes()),
        false => name == known.as_bytes(),
    };
    let found = match TYPES.iter().find(|(names, _)| names.iter().any(fits)) {
        Some((_, type_name)) => Unsupported::key(db as u64, first, *type_name),
        None if DEFINITIONS.iter().any(|known| name.starts_with(known)) => {
            let [name, index] = [&name[..], first].map(|it| it[..it.len().min(100)].escape_ascii());
            log::warn!("Skipped {name} {index}. Indexes of Redis must be created again.");
            return Ok(true);
        }
        None => match module::omitted().iter().find(|module| module.has_command(&name)) {
            Some(module) => match module.type_name {
                Some(type_name) => Unsupported::key(db as u64, first, type_name),
                None => Unsupported::ModuleData(module.feature.into()),
            },
            None if name.starts_with(b"FT.") => Unsupported::ModuleData("search".into()),
            None => return Ok(false),
        },
    };
    core.snapshots.skipped().skip(found, &core.config).map(|()| true)
}

impl Context<'_> {
    /// Whether the running command has succeeded on another server, whose keys this node may have
    /// skipped. A key that the command needs is then missing only because it was skipped. Old
    /// servers propagate whole scripts, whose commands need not have succeeded.
    pub fn may_lack_skipped_keys(&self) -> bool {
        self.client.is_obeyed() && self.core.config.skip_unsupported_keys && !self.is_in_script()
    }
}
