//! Recognizes configuration lines for the modules that are bundled with Redis 8.
//!
//! Redis 8's image and its `redis-full.conf` always load these modules, so such a line does not
//! mean that anyone uses them, and the node starts even if this build leaves them out. A snapshot
//! with a key whose type is not built in is still refused. The arguments of such a line are the
//! older spelling of the module's directives.
//!
//! Any other module prevents startup, because it may be protecting the data, for example by
//! authenticating clients.

use super::{Directive, all_directives};

/// A module that comes with Redis 8.
pub(super) struct BundledModule {
    pub(super) file: &'static str,
    /// The names of the module's directives begin like this. An argument may omit the first prefix.
    prefixes: &'static [&'static str],
}

static MODULES: [BundledModule; 4] = [
    BundledModule { file: "redisbloom.so", prefixes: &["bf-", "cf-"] },
    BundledModule { file: "redisearch.so", prefixes: &["search-"] },
    BundledModule { file: "rejson.so", prefixes: &["json-"] },
    BundledModule { file: "redistimeseries.so", prefixes: &["ts-"] },
];

impl BundledModule {
    fn has_prefix_of(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
    }

    /// Finds the directive that an argument of `loadmodule` stands for, such as
    /// `ts-retention-policy` for `RETENTION_POLICY`, or `search-min-prefix` for `MINPREFIX`.
    pub(super) fn directive_for(&self, argument: &[u8]) -> Option<&'static Directive> {
        let given = without_separators(argument);
        let prefixed = without_separators(&[self.prefixes[0].as_bytes(), argument].concat());

        all_directives().find(|directive| {
            let name = without_separators(directive.name.as_bytes());
            self.has_prefix_of(directive.name.as_bytes()) && (name == given || name == prefixed)
        })
    }
}

/// Returns a name in lower case, and without hyphens and underscores.
fn without_separators(name: &[u8]) -> Vec<u8> {
    let mut letters = name.to_ascii_lowercase();
    letters.retain(|byte| !matches!(*byte, b'-' | b'_'));
    letters
}

/// Translates the value of an argument of `loadmodule` for the directive that it stands for.
pub(super) fn directive_value(directive: &Directive, value: &[u8]) -> Vec<u8> {
    // `MAXSEARCHRESULTS -1` means no limit.
    if directive.name == "search-max-search-results" && value == b"-1" {
        return i32::MAX.to_string().into_bytes();
    }
    value.to_vec()
}

/// Whether an argument of `loadmodule` is followed by a secret, which must not be logged.
pub(super) fn has_secret_value(argument: &[u8]) -> bool {
    argument.eq_ignore_ascii_case(b"OSS_GLOBAL_PASSWORD")
}

/// A line of a configuration file that belongs to a module of Redis 8.
pub(super) enum BundledLine<'a> {
    /// `loadmodule`, with the arguments after the path.
    Load(&'static BundledModule, &'a [Vec<u8>]),
    /// A directive of a module, with its name.
    Directive(&'a [u8]),
}

impl<'a> BundledLine<'a> {
    pub(super) fn of(words: &'a [Vec<u8>]) -> Option<Self> {
        let [name, value, arguments @ ..] = words else { return None };
        if name.eq_ignore_ascii_case(b"loadmodule") {
            let file = value.rsplit(|b| *b == b'/').next()?;
            let module = MODULES.iter().find(|module| module.file.as_bytes() == file)?;
            return Some(BundledLine::Load(module, arguments));
        }

        let lower = name.to_ascii_lowercase();
        let is_bundled = MODULES.iter().any(|module| module.has_prefix_of(&lower));
        (is_bundled && super::lookup(name).is_none()).then_some(BundledLine::Directive(name))
    }
}
