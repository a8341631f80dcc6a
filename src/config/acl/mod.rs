//! ACL users, with their passwords and permissions.
//!
//! This module parses the rules of ACL SETUSER, of `user` directives and of the ACL file, and
//! decides whether a user may run a request. `dispatch::permissions` calls it for each request, and
//! supplies the commands and their categories through [`CommandLookup`].
//!
//! Rules are compiled into one bit per command, lists of patterns, and a set of databases. Each
//! command declares which databases it uses (`DbReach`).

mod absent;
mod command_permissions;
mod databases;
mod file;
pub mod log;
mod pattern;
mod selector;
mod user;

use std::collections::BTreeMap;
use std::fmt;
use std::hint::black_box;
use std::ops::Range;

use base::crc64;
use base::io::net::Address;
pub use log::{AclLog, AclLogEntry, DenialContext, DenialReason};
pub use selector::{Access, AccessRequest, DbUse, Denied, KeyUse, Selector};
use slab::Slab;
use user::Hash;
pub use user::User;

use crate::Config;

/// The name of the user for clients that have not authenticated.
pub const DEFAULT_USER: &[u8] = b"default";

/// All command numbers are below this limit.
pub const COMMANDS_MAX: usize = 704;

/// The command table. Rules use the declared names, which `rename-command` does not change.
pub trait CommandLookup {
    /// Returns the number of a command, a subcommand (`container|word`) or an action. Case is
    /// ignored.
    fn number(&self, name: &[u8]) -> Option<usize>;
    fn full_name(&self, command: usize) -> &'static str;
    /// Returns the numbers of the subcommands of a command.
    fn subcommands(&self, command: usize) -> Range<usize>;
    /// Returns the numbers of the *actions* of a command or subcommand: the values of its first
    /// argument that need a permission of their own, such as `cluster|shared|forget`.
    fn actions(&self, command: usize) -> Range<usize>;
    /// Returns the numbers of all that belongs to a category. `name` has no `@`.
    /// Returns `None` if the category does not exist.
    fn in_category(&self, name: &[u8]) -> Option<Vec<usize>>;
}

/// Settings that change the meaning of rules.
#[derive(Clone, Copy)]
pub struct RuleContext<'a> {
    pub commands: &'a dyn CommandLookup,
    /// Whether new users and selectors may use all channels (`acl-pubsub-default`).
    pub all_channels: bool,
    /// Whether the default user must keep working without a password, because anybody could bypass
    /// that password through an unauthenticated cluster bus (`Config::forbids_password`).
    pub forbids_password: bool,
}

/// Identifies a user until the user is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserId(u32);

impl UserId {
    /// The default user, which always exists.
    pub const DEFAULT: UserId = UserId(0);
    /// An ID that no user has, and that therefore has no permissions.
    pub const NOBODY: UserId = UserId(u32::MAX);
}

/// What a client has presented in order to authenticate.
#[derive(Clone, Copy, Debug)]
pub enum Credential {
    /// Nothing, because the default user needed no password.
    Anonymous,
    /// The result of [`hash_of_password`].
    Password([u8; 32]),
    Certificate,
}

/// Why an ACL rule is invalid. `Display` gives the text for the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// No command or category has this name.
    UnknownName,
    /// The text is not a rule.
    Syntax,
    /// The rule adds a key pattern although all keys are allowed.
    HasAllKeys,
    /// The rule adds a channel pattern although all channels are allowed.
    HasAllChannels,
    /// The rule removes a password that the user does not have.
    NoSuchPassword,
    /// The hash of a password does not consist of 64 lowercase hex digits.
    BadHash,
    /// The rule allows a first argument of a subcommand.
    FirstArgOfSubcommand,
    /// The number of a database is negative, or needs more than 31 bits.
    DatabaseOutOfRange,
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RuleError::UnknownName => "Unknown command or category name in ACL",
            RuleError::Syntax => "Syntax error",
            RuleError::DatabaseOutOfRange => "The provided database ID is out of range",
            RuleError::HasAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and \
                 does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::HasAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of \
                 channels"
            }
            RuleError::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            RuleError::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters"
            }
            RuleError::FirstArgOfSubcommand => {
                "Allowing first-arg of a subcommand is not supported"
            }
        })
    }
}

/// Why a list of ACL rules could not be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RulesError {
    /// The selector that begins with this word has no closing parenthesis.
    OpenSelector(Vec<u8>),
    /// This rule has an error.
    Rule(Vec<u8>, RuleError),
    /// The rules would lock the default user although [`RuleContext::forbids_password`] is set.
    OpenBus,
}

/// All ACL users of a node, and the ACL log.
#[derive(Debug)]
pub struct Acl {
    users: Slab<User>,
    ids: BTreeMap<Box<[u8]>, UserId>,
    pub log: AclLog,
    /// The users that the configuration has defined at startup.
    declared: Vec<Vec<u8>>,
    /// The result of [`Acl::fingerprint`], until a user changes.
    fingerprint: Option<u64>,
}

impl Default for Acl {
    /// Creates the default user with all permissions and no password.
    fn default() -> Self {
        let mut acl = Acl {
            users: Slab::new(),
            ids: BTreeMap::new(),
            log: AclLog::default(),
            declared: Vec::new(),
            fingerprint: None,
        };
        acl.put(User::new_unrestricted(DEFAULT_USER));
        acl
    }
}

impl Acl {
    /// Returns the user with this ID, unless the user was deleted.
    #[inline]
    pub fn get(&self, id: UserId) -> Option<&User> {
        self.users.get(id.0 as usize)
    }

    /// Whether a client with this user may claim to be another node. That is true for `masteruser`,
    /// for the user that this node itself authenticates as, and for users with all permissions.
    pub fn is_node_user(&self, id: UserId, config: &Config) -> bool {
        let is_own =
            |name: &[u8]| name == config.node_user() || Some(name) == config.masteruser.as_deref();
        self.get(id).is_some_and(|user| user.is_unrestricted() || is_own(&user.name))
    }

    pub fn by_name(&self, name: &[u8]) -> Option<(UserId, &User)> {
        let id = *self.ids.get(name)?;
        Some((id, self.get(id)?))
    }

    /// Iterates over all users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.ids.values().filter_map(|id| self.get(*id))
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns a checksum of all users and their rules, for comparison with other nodes. It covers
    /// only the number of passwords, so that it cannot be used to test a guessed password.
    pub fn fingerprint(&mut self) -> u64 {
        let compute = || {
            let lines: Vec<Vec<u8>> = self.iter().map(User::line_without_passwords).collect();
            crc64::checksum(&lines.join(&b'\n'))
        };
        let fingerprint = self.fingerprint.unwrap_or_else(compute);
        self.fingerprint = Some(fingerprint);
        fingerprint
    }

    /// Call this after users have changed.
    pub fn forget_fingerprint(&mut self) {
        self.fingerprint = None;
    }

    /// Whether new clients are authenticated without a password.
    pub fn is_open(&self) -> bool {
        self.get(UserId::DEFAULT).is_some_and(User::is_open)
    }

    /// Whether the default user needs no password (for `protected-mode`).
    pub fn lacks_password(&self) -> bool {
        self.get(UserId::DEFAULT).is_some_and(|user| user.nopass)
    }

    /// Whether `protected-mode` refuses a peer that shows neither a secret nor a password.
    pub fn is_protected_from(&self, config: &Config, peer: &Address) -> bool {
        config.protected_mode && self.lacks_password() && !peer.is_loopback()
    }

    /// Logs a warning if `requirepass` is set, but the default user has other passwords, or none.
    /// The rules of this user take precedence over `requirepass`, as in Redis.
    pub fn warn_if_requirepass_is_overridden(&self, config: &Config) {
        let accepted = config.accepted_passwords();
        let is_set = config.requirepass.plain().is_some();
        let place = if config.aclfile.is_empty() { "configuration" } else { "ACL" };
        let default = &self.users[UserId::DEFAULT.0 as usize];

        if self.is_open() && !accepted.contains(&None) {
            ::log::warn!(
                "WARNING requirepass has no effect, because the default user has the rule \
                 'nopass' in the {place} file. With this file, clients need no password."
            );
        } else if self.is_open() && is_set {
            ::log::warn!("WARNING Clients need no password until requirepass-old is removed.");
        } else if is_set && !default.has_only_passwords(&accepted) {
            ::log::warn!(
                "WARNING The default user has other passwords than requirepass and \
                 requirepass-old. Those of its line in the {place} file apply."
            );
        }
    }

    /// Adds a user, or replaces the user with the same name.
    fn put(&mut self, user: User) {
        match self.ids.get(&user.name) {
            Some(id) => self.users[id.0 as usize] = user,
            None => {
                let name = user.name.clone();
                self.ids.insert(name, UserId(self.users.insert(user) as u32));
            }
        }
    }

    /// ACL SETUSER: applies rules to a new or existing user, changing nothing on error. Returns the
    /// user's ID if it has lost access to some channels.
    pub fn set_user(
        &mut self,
        name: &[u8],
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<Option<UserId>, RulesError> {
        let user = self.changed_user(name, rules, context)?;
        let narrowed = self.by_name(name).filter(|(_, known)| !user.has_channels_of(known));
        let narrowed = narrowed.map(|(id, _)| id);
        self.put(user);
        Ok(narrowed)
    }

    /// The user that [`Acl::set_user`] would store.
    pub fn changed_user(
        &self,
        name: &[u8],
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<User, RulesError> {
        let known = self.by_name(name).map(|(_, known)| known.clone());
        let mut user = known.unwrap_or_else(|| User::new(name, context.all_channels));
        user.apply_all(rules, context)?;
        if name == DEFAULT_USER && context.forbids_password && !user.is_open() {
            return Err(RulesError::OpenBus);
        }
        Ok(user)
    }

    /// Creates a user from the rules of a configuration file. If the name is `default`, the new
    /// user replaces the default user.
    pub fn declare_user(
        &mut self,
        name: &[u8],
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<(), RulesError> {
        let mut user = User::new(name, context.all_channels);
        user.apply_all(rules, context)?;
        user.warn_if_disabled();
        self.declared.push(name.to_vec());
        self.put(user);
        Ok(())
    }

    /// Deletes a user. Returns false if the user does not exist. The default user cannot be
    /// deleted.
    pub fn delete_user(&mut self, name: &[u8]) -> bool {
        match self.ids.get(name) {
            Some(&id) if id != UserId::DEFAULT => {
                self.ids.remove(name);
                self.users.remove(id.0 as usize);
                true
            }
            _ => false,
        }
    }

    /// Replaces all passwords of the default user with `requirepass` and `requirepass-old`.
    pub fn set_default_passwords(&mut self, config: &Config) {
        self.users[UserId::DEFAULT.0 as usize].set_passwords(&config.accepted_passwords());
    }

    /// Whether the default user still has the passwords of `config`, rather than those of ACL
    /// rules.
    pub fn has_default_passwords(&self, config: &Config) -> bool {
        let default = &self.users[UserId::DEFAULT.0 as usize];
        let passwords = config.accepted_passwords();
        if passwords.contains(&None) {
            default.lacks_password()
        } else {
            default.has_only_passwords(&passwords)
        }
    }

    /// Returns the hashes of the passwords that authenticate this user, or `None` if it needs no
    /// password.
    pub fn password_hashes(&self, name: &[u8]) -> Option<Vec<[u8; 32]>> {
        match self.by_name(name) {
            Some((_, user)) if user.is_open() => None,
            Some((_, user)) => Some(user.valid_hashes()),
            None => Some(Vec::new()),
        }
    }

    /// Checks a name and a password, and returns the user on success. The password is hashed even
    /// if the name is unknown, so that the response time does not reveal which names exist.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<UserId> {
        let given = black_box(Hash::of(password));
        let (id, user) = self.by_name(name)?;
        user.accepts(&given).then_some(id)
    }

    /// Whether a client could authenticate as this user with `credential` now.
    pub fn accepts(&self, id: UserId, credential: Credential) -> bool {
        self.get(id).is_some_and(|user| match credential {
            Credential::Anonymous => user.is_open(),
            Credential::Password(hash) => user.accepts(&Hash(hash)),
            Credential::Certificate => user.enabled,
        })
    }

    /// Returns the user with this name, unless the user is disabled.
    pub fn enabled(&self, name: &[u8]) -> Option<UserId> {
        self.by_name(name).filter(|(_, user)| user.enabled).map(|(id, _)| id)
    }

    /// Returns one line per user for a configuration file, without the word `user`.
    pub fn config_lines(&self) -> Vec<Vec<u8>> {
        self.iter().map(User::config_line).collect()
    }
}

/// The hash that stands for a password in [`Acl::password_hashes`].
pub fn hash_of_password(password: &[u8]) -> [u8; 32] {
    Hash::of(password).0
}

/// Whether a name, a pattern or a first argument contains whitespace or zero bytes, which the ACL
/// file does not support.
pub fn has_blanks(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
