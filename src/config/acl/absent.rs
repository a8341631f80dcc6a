//! Internal commands of the modules bundled with Redis 8, and the commands and categories of
//! modules that this build omits.
//!
//! ACL rules may name them, so that users defined for other servers can be loaded. Such a rule is
//! kept but grants nothing. Any other unknown name is an error, because a misspelled `-flushall`
//! must not go unnoticed.

use crate::module_registry::omitted;

/// The prefixes under which Redis 8 has internal and debugging commands that we lack.
const PREFIXES: [&[u8]; 6] =
    [b"cf.compact", b"cf.debug", b"ft.", b"_ft.", b"search.", b"timeseries."];

/// Returns true if a rule names something that only other servers have. `name` is the rule without
/// its leading `+` or `-`.
pub(super) fn contains(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    if let Some(category) = name.strip_prefix(b"@") {
        let mut groups = omitted().iter().flat_map(|module| module.groups);
        return groups.any(|group| group.as_bytes() == category);
    }

    let command = name.split(|&byte| byte == b'|').next().unwrap_or_default();
    omitted().iter().any(|module| module.has_command(command))
        || PREFIXES.iter().any(|prefix| command.starts_with(prefix))
}
