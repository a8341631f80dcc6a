//! Commands and categories that Redis 8 or Valkey 9 have, and this server lacks. A rule may name
//! them, so that the users of these servers load. Such a rule is kept, but allows nothing. Other
//! unknown names are errors, because a misspelled `-flushall` must not go unnoticed.
//!
//! The same holds for the modules that this build leaves out.

use crate::module::omitted;

const COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
    arlastitems arlen armget armset arnext arop arring arscan arseek arset";

/// The names of the commands in the modules that come with Redis 8 begin with one of these words
/// and a dot.
const MODULES: &str = "cf cms ft _ft search tdigest timeseries topk ts";

const CATEGORIES: &str = "array cms cuckoo tdigest timeseries topk";

/// Whether a rule names something that only other servers have. `name` follows the sign of the
/// rule.
pub(super) fn contains(name: &[u8]) -> bool {
    let is_in = |list: &str, word: &[u8]| {
        list.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
    };
    let before = |end: u8| name.iter().position(|&byte| byte == end).map(|at| &name[..at]);
    match name {
        [b'@', category @ ..] => {
            is_in(CATEGORIES, category)
                || omitted()
                    .iter()
                    .flat_map(|module| module.groups)
                    .any(|group| is_in(group, category))
        }
        _ => {
            is_in(COMMANDS, name)
                || omitted().iter().any(|module| module.has_command(name))
                || before(b'|').is_some_and(|command| is_in(COMMANDS, command))
                || before(b'.').is_some_and(|module| is_in(MODULES, module))
        }
    }
}
