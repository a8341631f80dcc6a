//! A user with passwords and selectors. The first selector contains the rules outside of
//! parentheses.

use std::sync::OnceLock;

use base::text::{self, repr};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use super::selector::{Access, AccessRequest, DbUse, Denied, Selector};
use super::{RuleContext, RuleError, RulesError};

/// The SHA-256 hash of a password. The password itself is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hash(pub(super) [u8; 32]);

impl Hash {
    pub(super) fn of(password: &[u8]) -> Self {
        Hash(Sha256::digest(password).into())
    }

    /// Parses 64 lowercase hex digits.
    fn parse(hex: &[u8]) -> Result<Self, RuleError> {
        if hex.len() != 64 || !hex.iter().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(RuleError::BadHash);
        }
        let digit = |b: u8| if b.is_ascii_digit() { b - b'0' } else { b - b'a' + 10 };
        let mut hash = [0; 32];
        for (byte, pair) in hash.iter_mut().zip(hex.chunks_exact(2)) {
            *byte = digit(pair[0]) << 4 | digit(pair[1]);
        }
        Ok(Hash(hash))
    }

    fn hex(&self) -> String {
        text::hex(&self.0)
    }
}

/// An ACL user. It may run a request if any one of its selectors allows the whole request.
#[derive(Clone, Debug)]
pub struct User {
    pub name: Box<[u8]>,
    /// Whether the user may authenticate.
    pub(super) enabled: bool,
    /// Whether every password is accepted.
    pub(super) nopass: bool,
    /// Whether the user has `skip-sanitize-payload`. RESTORE checks every payload anyway.
    skips_sanitizing: bool,
    passwords: Vec<Hash>,
    /// The selectors. There is always at least one.
    selectors: Vec<Selector>,
    /// The last result of `line`. Each change of the rules must clear it.
    line: OnceLock<Box<[u8]>>,
}

impl User {
    /// Creates a disabled user without any permissions.
    pub fn new(name: &[u8], all_channels: bool) -> Self {
        User {
            name: name.into(),
            enabled: false,
            nopass: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            selectors: vec![Selector::new(all_channels)],
            line: OnceLock::new(),
        }
    }

    pub(super) fn new_unrestricted(name: &[u8]) -> Self {
        let selectors = vec![Selector::new_unrestricted()];
        User { enabled: true, nopass: true, selectors, ..User::new(name, true) }
    }

    /// Applies rules in order. After an error, the rules before it stay applied.
    pub fn apply_all(
        &mut self,
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<(), RulesError> {
        for rule in join_selectors(rules).map_err(RulesError::OpenSelector)? {
            self.apply(&rule, context).map_err(|error| RulesError::Rule(rule, error))?;
        }
        Ok(())
    }

    /// Applies one rule of ACL SETUSER. Rules about permissions go to the first selector.
    pub(super) fn apply(&mut self, rule: &[u8], context: RuleContext<'_>) -> Result<(), RuleError> {
        self.line.take();
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"nopass" => self.reset_passwords(true),
            b"resetpass" => self.reset_passwords(false),
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => *self = User::new(&self.name, context.all_channels),
            [b'>', ..] => self.add_password(Hash::of(&rule[1..])),
            [b'#', ..] => self.add_password(Hash::parse(&rule[1..])?),
            [b'<', ..] => self.remove_password(Hash::of(&rule[1..]))?,
            [b'!', ..] => self.remove_password(Hash::parse(&rule[1..])?)?,
            [b'(', .., b')'] => self.selectors.push(Selector::parse(rule, context)?),
            _ => self.selectors[0].apply(rule, context)?,
        }
        Ok(())
    }

    fn reset_passwords(&mut self, nopass: bool) {
        self.nopass = nopass;
        self.passwords = Vec::new();
    }

    fn add_password(&mut self, hash: Hash) {
        self.nopass = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: Hash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| *known == hash);
        self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// Replaces all passwords. With `None`, every password is accepted.
    pub fn set_passwords(&mut self, passwords: &[Option<&[u8]>]) {
        self.line.take();
        self.nopass = passwords.contains(&None);
        let needed = if self.nopass { &[] } else { passwords };
        self.passwords = needed.iter().flatten().copied().map(Hash::of).collect();
    }

    /// Whether this user needs a password, and has exactly these.
    pub(super) fn has_only_passwords(&self, passwords: &[Option<&[u8]>]) -> bool {
        let is_known = |password: &Option<&[u8]>| {
            password.is_some_and(|password| self.passwords.contains(&Hash::of(password)))
        };
        self.passwords.len() == passwords.len() && passwords.iter().all(is_known)
    }

    /// Whether a client can be authenticated as this user without a password.
    pub(super) fn is_open(&self) -> bool {
        self.nopass && self.enabled
    }

    /// Returns the hashes of the passwords that currently authenticate this user.
    pub(super) fn valid_hashes(&self) -> Vec<[u8; 32]> {
        let passwords = if self.enabled { &self.passwords[..] } else { &[] };
        passwords.iter().map(|hash| hash.0).collect()
    }

    /// Whether a password is correct. Hashes are compared in constant time.
    pub(super) fn accepts(&self, given: &Hash) -> bool {
        let mut found = Choice::from(0);
        for known in &self.passwords {
            found |= known.0.ct_eq(&given.0);
        }
        // `|` and `&` do not short-circuit, so the time does not depend on the outcome.
        (self.nopass | bool::from(found)) & self.enabled
    }

    /// Whether a client can authenticate with this password, or without one if it is `None`.
    pub fn accepts_password(&self, password: Option<&[u8]>) -> bool {
        password.map_or(self.is_open(), |password| self.accepts(&Hash::of(password)))
    }

    /// Whether the user has a password, or is the default user and rejects anonymous clients.
    pub fn is_guarded(&self) -> bool {
        !self.passwords.is_empty() || (*self.name == *super::DEFAULT_USER && !self.is_open())
    }

    /// Logs a hint if the user is disabled.
    pub(super) fn warn_if_disabled(&self) {
        if !self.enabled {
            log::info!(
                "The user '{}' is disabled (there is no 'on' modifier in the user description). \
                 Make sure this is not a configuration error.",
                String::from_utf8_lossy(&self.name)
            );
        }
    }

    pub fn lacks_password(&self) -> bool {
        self.nopass
    }

    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Selector::allows_all)
    }

    /// Whether both users have the same rules. Passwords are not compared.
    pub fn has_same_permissions(&self, other: &User) -> bool {
        let rules = |user: &User| user.selectors.iter().map(Selector::rules).collect::<Vec<_>>();
        self.enabled == other.enabled && rules(self) == rules(other)
    }

    /// Whether this user may use all channels of another user.
    pub(super) fn has_channels_of(&self, other: &User) -> bool {
        let patterns = || other.selectors.iter().flat_map(Selector::channel_patterns);
        self.selectors.iter().any(Selector::allows_all_channels)
            || (!other.selectors.iter().any(Selector::allows_all_channels)
                && patterns().all(|pattern| self.allows_channel(pattern, true)))
    }

    /// Whether the user may run a command with one key in the database `db`, and no channel.
    /// Ignores rules for first arguments, so `check` may still allow the request.
    #[inline]
    pub fn allows_one_key(&self, command: usize, db: usize, key: &[u8], access: Access) -> bool {
        self.selectors.iter().any(|selector| {
            selector.allows_one_key(command, key, access) && selector.allows_db(DbUse::Selected(db))
        })
    }

    /// Whether a selector allows a database, whatever commands it allows.
    pub fn allows_db(&self, db: usize) -> bool {
        self.selectors.iter().any(|selector| selector.allows_db(DbUse::Selected(db)))
    }

    /// Whether a selector allows reading a key in each of the node's databases.
    pub fn may_read_everywhere(&self, key: &[u8], databases: usize) -> bool {
        self.selectors.iter().any(|selector| {
            selector.allows_key(key, Access::READ) && selector.allows_db(DbUse::All(databases))
        })
    }

    /// Whether a selector allows a command to read all keys in each of the node's databases.
    pub fn allows_reading_all(&self, command: usize, databases: usize) -> bool {
        self.selectors.iter().any(|selector| {
            selector.allows_command(command)
                && selector.allows_prefix(b"", Access::READ)
                && selector.allows_db(DbUse::All(databases))
        })
    }

    /// Lists the databases and the key patterns of the selectors that allow a command.
    pub fn describe_keys_of(&self, command: usize) -> Vec<u8> {
        let selectors = self.selectors.iter().filter(|selector| selector.allows_command(command));
        let lines = selectors
            .flat_map(|selector| [selector.describe_databases(), selector.describe_keys()]);
        Vec::from_iter(lines).join(&b'\n')
    }

    /// Whether a selector allows `access` to a key, whatever commands it allows.
    pub fn allows_key(&self, key: &[u8], access: Access) -> bool {
        self.selectors.iter().any(|selector| selector.allows_key(key, access))
    }

    /// Checks a request against all selectors. One of them must allow the whole request.
    pub fn check(&self, request: &AccessRequest<'_>) -> Result<(), Denied> {
        // Start with the least `Denied` value, and report the greatest of all selectors.
        let mut denied = Denied::Database(0);
        for selector in &self.selectors {
            match selector.check(request) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    /// Whether a single selector allows both the request and `access` to all keys with a prefix.
    pub fn allows_with_prefix(
        &self,
        request: &AccessRequest<'_>,
        prefix: &[u8],
        access: Access,
    ) -> bool {
        let fits = |selector: &Selector| {
            selector.check(request).is_ok() && selector.allows_prefix(prefix, access)
        };
        self.selectors.iter().any(fits)
    }

    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// Returns the flags in ACL GETUSER.
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizing =
            if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.nopass {
            flags.push("nopass");
        }
        flags.push(sanitizing);
        flags
    }

    /// Returns the hashes of the passwords as hex digits.
    pub fn password_hashes(&self) -> impl ExactSizeIterator<Item = String> {
        self.passwords.iter().map(Hash::hex)
    }

    /// Returns the first selector, and the other selectors.
    pub fn selectors(&self) -> (&Selector, &[Selector]) {
        (&self.selectors[0], &self.selectors[1..])
    }

    /// Returns `user`, the name and the rules, for the ACL file and ACL LIST.
    pub fn line(&self) -> &[u8] {
        self.line.get_or_init(|| [b"user ", &self.words().join(&b' ')[..]].concat().into())
    }

    /// The part of [`User::line`] after the name.
    pub fn rules(&self) -> &[u8] {
        &self.line()["user ".len() + self.name.len() + 1..]
    }

    /// Returns the name and the rules for a configuration file, in which words can be quoted.
    pub(super) fn config_line(&self) -> Vec<u8> {
        let words: Vec<Vec<u8>> = self.words().into_iter().map(quote).collect();
        words.join(&b' ')
    }

    /// Returns the name and the rules. Each password is only a `#`.
    pub(super) fn line_without_passwords(&self) -> Vec<u8> {
        self.words_with(self.passwords.iter().map(|_| String::new())).join(&b' ')
    }

    fn words(&self) -> Vec<Vec<u8>> {
        self.words_with(self.password_hashes())
    }

    /// Returns the name and all rules, one word each, with `hashes` as the passwords.
    fn words_with(&self, hashes: impl Iterator<Item = String>) -> Vec<Vec<u8>> {
        let mut words = vec![self.name.to_vec()];
        words.extend(self.flags().iter().map(|flag| flag.as_bytes().to_vec()));
        words.extend(hashes.map(|hash| format!("#{hash}").into_bytes()));
        words.extend(self.selectors[0].rules());
        for selector in &self.selectors[1..] {
            let rules: Vec<Vec<u8>> = selector.rules().into_iter().map(quote_inner).collect();
            words.push([b"(", &rules.join(&b' ')[..], b")"].concat());
        }
        words
    }
}

/// Quotes a word if `split_args` would not read it back.
fn quote(word: Vec<u8>) -> Vec<u8> {
    let has_quotes = word.iter().any(|byte| matches!(byte, b'"' | b'\''));
    if has_quotes || word.is_empty() { repr(&word) } else { word }
}

/// Quotes a rule inside parentheses. Without quotes, a final `)` would end the selector.
fn quote_inner(rule: Vec<u8>) -> Vec<u8> {
    if rule.ends_with(b")") { repr(&rule) } else { quote(rule) }
}

/// Joins the words of each selector. The first word begins with `(`, the last word ends with `)`.
/// The error is the first word of a selector that does not end.
fn join_selectors(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut rules: Vec<Vec<u8>> = Vec::with_capacity(words.len());
    // The selector whose `)` has not been seen yet: its text so far, and its first word.
    let mut open: Option<(Vec<u8>, &[u8])> = None;
    for &word in words {
        let (selector, first) = match open.take() {
            Some((before, first)) => ([&before[..], b" ", word].concat(), first),
            None if word.starts_with(b"(") => (word.to_vec(), word),
            None => {
                rules.push(word.to_vec());
                continue;
            }
        };
        if word.ends_with(b")") {
            rules.push(selector);
        } else {
            open = Some((selector, first));
        }
    }
    match open {
        Some((_, first)) => Err(first.to_vec()),
        None => Ok(rules),
    }
}
