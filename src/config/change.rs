//! CONFIG SET and CONFIG GET. CONFIG SET is atomic: it changes either all of the given directives
//! or none, and reports the same errors as Redis.

use std::fmt;

use super::directive::Source;
use super::setting::SettingError;
use super::{Apply, Config, Directive, Flags, FoundDirective, all_directives, db_policies, lookup};

/// The circumstances of a CONFIG SET, which determine the directives that it may change.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConfigCaller {
    /// Whether a snapshot or an AOF is being loaded.
    pub loading: bool,
    /// Whether the connection comes from this host.
    pub local: bool,
}

/// Why CONFIG SET was refused. The configuration is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetError {
    /// No directive has this name.
    Unknown(Vec<u8>),
    /// The directive cannot change while a snapshot or an AOF is being loaded.
    Loading,
    /// The directive does not accept the value.
    Refused {
        /// The directive's name for the message.
        name: Vec<u8>,
        /// The reason, with Redis's text.
        words: SettingError,
    },
}

impl SetError {
    /// Refuses a directive. Also used when the node cannot apply a change (see [`Apply::failure`]).
    pub fn refused(name: impl AsRef<[u8]>, words: impl Into<SettingError>) -> Self {
        SetError::Refused { name: name.as_ref().to_vec(), words: words.into() }
    }
}

/// The error line without its error code.
impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown(name) => write!(
                f,
                "Unknown option or number of arguments for CONFIG SET - '{}'",
                String::from_utf8_lossy(name)
            ),
            SetError::Loading => f.write_str("Redis is loading the dataset in memory"),
            SetError::Refused { name, words } => write!(
                f,
                "CONFIG SET failed (possibly related to argument '{}') - {words}",
                String::from_utf8_lossy(name)
            ),
        }
    }
}

impl std::error::Error for SetError {}

/// An action that the node must perform after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reaction {
    pub apply: Apply,
    /// The directive that needs the action. If the action fails, the error names this directive.
    pub name: &'static str,
}

/// A change that has been made. The caller must perform all reactions in order. If one fails, it
/// undoes the change and performs the reactions again for the old values.
#[derive(Debug)]
#[must_use = "the reactions must be performed"]
pub struct ConfigChange {
    /// The actions that the node must perform, each once.
    pub reactions: Vec<Reaction>,
    /// The configuration before the change, for [`ConfigChange::undo`].
    before: Box<Config>,
}

impl ConfigChange {
    pub fn undo(self, config: &mut Config) {
        let refused = std::mem::replace(config, *self.before);
        config.dir.restore(&refused.dir);
    }

    pub fn before(&self) -> &Config {
        &self.before
    }
}

/// Splits a value into words. If the directive accepts several words, each space is a separator.
/// Otherwise the value is one word.
pub(super) fn words(directive: &Directive, value: &[u8]) -> Vec<Vec<u8>> {
    if !directive.flags.contains(Flags::MULTI_ARG) {
        return vec![value.to_vec()];
    }
    if value.is_empty() {
        return Vec::new();
    }
    value.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect()
}

impl Config {
    /// Implements CONFIG SET: changes all given directives, or none if one is refused.
    pub fn set_many(
        &mut self,
        pairs: &[(&[u8], &[u8])],
        caller: ConfigCaller,
    ) -> Result<ConfigChange, SetError> {
        let found = self.settable(pairs, caller)?;
        self.dir.refresh();

        let mut candidate = self.clone();
        let reactions = candidate.change(&found, pairs).inspect_err(|_| {
            self.dir.restore(&candidate.dir);
        })?;
        Ok(ConfigChange { reactions, before: Box::new(std::mem::replace(self, candidate)) })
    }

    /// Sets the directives in order and validates the result. Returns the actions that the changed
    /// values need. After an error, `self` may be partly changed, so call this on a copy.
    fn change(
        &mut self,
        found: &[FoundDirective],
        pairs: &[(&[u8], &[u8])],
    ) -> Result<Vec<Reaction>, SetError> {
        let mut reactions: Vec<Reaction> = Vec::new();
        for (found, (_, value)) in found.iter().zip(pairs) {
            let split = words(found.directive, value);
            let args: Vec<&[u8]> = split.iter().map(Vec::as_slice).collect();
            let changed = found
                .directive
                .set(self, &args, Source::Set)
                .map_err(|reason| SetError::refused(found.name, reason))?;
            if changed
                && let Some(apply) = found.directive.apply
                && reactions.iter().all(|reaction| reaction.apply != apply)
            {
                reactions.push(Reaction { apply, name: found.name });
            }
        }

        self.normalize();
        if super::acks::lacks_members(self) {
            return Err(SetError::refused("min-replicas-to-ack", super::acks::NO_MEMBERS));
        }
        if db_policies::names_missing_db(self) {
            return Err(SetError::refused(db_policies::NAME, db_policies::NO_SUCH_DB));
        }
        if self.violates_bus_protection() {
            let name = "cluster-bus-port-protected-mode";
            return Err(SetError::refused(name, super::access::UNPROTECTED_BUS));
        }
        match self.missing_feature() {
            Some(feature) => Err(SetError::refused(feature.name, feature.message)),
            None => Ok(reactions),
        }
    }

    /// Looks up the directives, and checks that `caller` may change them.
    fn settable(
        &self,
        pairs: &[(&[u8], &[u8])],
        caller: ConfigCaller,
    ) -> Result<Vec<FoundDirective>, SetError> {
        let mut directives: Vec<FoundDirective> = Vec::with_capacity(pairs.len());
        for (name, _) in pairs {
            let found = lookup(name).ok_or_else(|| SetError::Unknown(name.to_vec()))?;
            let flags = found.directive.flags;
            if flags.contains(Flags::IMMUTABLE) {
                return Err(SetError::refused(name, "can't set immutable config"));
            }
            if flags.contains(Flags::PROTECTED)
                && !self.enable_protected_configs.allows(caller.local)
            {
                return Err(SetError::refused(name, "can't set protected config"));
            }
            if caller.loading && flags.contains(Flags::DENY_LOADING) {
                return Err(SetError::Loading);
            }
            // Redis treats a directive's name and its alias as two directives.
            if directives.iter().any(|earlier| earlier.name == found.name) {
                return Err(SetError::refused(name, "duplicate parameter"));
            }
            directives.push(found);
        }
        Ok(directives)
    }

    /// Implements CONFIG GET: returns the names and values of all matching directives, each name
    /// once. `matches` tells whether a pattern matches a name, ignoring case.
    pub fn get_matching(
        &self,
        patterns: &[&[u8]],
        matches: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut shown: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut show = |name: &[u8], directive: &Directive| {
            if !shown.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                shown.push((name.to_vec(), directive.get(self)));
            }
        };

        for pattern in patterns {
            if !pattern.iter().any(|b| matches!(b, b'[' | b'*' | b'?')) {
                // The reply repeats an exact name as the client wrote it.
                if let Some(found) = lookup(pattern) {
                    show(pattern, found.directive);
                }
                continue;
            }

            let visible =
                all_directives().filter(|directive| !directive.flags.contains(Flags::HIDDEN));
            for directive in visible {
                let hides_alias = directive.flags.contains(Flags::HIDDEN_ALIAS);
                let alias = if hides_alias { None } else { directive.alias };
                for name in [Some(directive.name), alias].into_iter().flatten() {
                    if matches(pattern, name.as_bytes()) {
                        show(name.as_bytes(), directive);
                    }
                }
            }
        }
        shown
    }

    /// The value of one directive, as CONFIG GET shows it.
    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        lookup(name.as_bytes()).map(|found| found.directive.get(self))
    }
}
