//! A selector: the allowed databases, commands, keys and channels. A user may run a request if one
//! of the user's selectors allows the whole request.

use std::ops::Range;

use base::resp::Args;
use base::text::split_args;
use bitflags::bitflags;

use super::command_permissions::CommandPermissions;
use super::databases::Databases;
use super::pattern::Pattern;
use super::{RuleContext, RuleError, has_blanks};

bitflags! {
    /// The access to the data of a key.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Access: u8 {
        const READ = 1 << 0;
        const WRITE = 1 << 1;
    }
}

/// A key of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse {
    /// The index of the key among the arguments.
    pub index: usize,
    pub access: Access,
}

/// A database of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DbUse {
    /// The database that the client has selected.
    Selected(usize),
    /// The argument at `index` names the database.
    Named { index: usize, db: usize },
    /// All databases of the node. The number is their count.
    All(usize),
}

/// The parts of a request that are subject to ACL rules.
#[derive(Clone, Debug)]
pub struct AccessRequest<'a> {
    /// The number of the command.
    pub command: usize,
    /// The arguments. The first one is the command's name.
    pub args: Args<'a>,
    pub databases: Vec<DbUse>,
    pub keys: Vec<KeyUse>,
    /// The indexes of the channels.
    pub channels: Range<usize>,
    /// Whether the channels are patterns (PSUBSCRIBE). A rule must contain exactly the same
    /// pattern.
    pub are_patterns: bool,
}

/// The part of a request that is denied. If several selectors deny a request, the greatest `Denied`
/// value is reported, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The database at this index among the arguments. The index is 0 if no argument names it.
    Database(usize),
    Command,
    /// The key at this index among the arguments.
    Key(usize),
    /// The channel at this index among the arguments.
    Channel(usize),
}

impl Denied {
    /// The index of the denied argument. 0 is the command's name.
    pub fn index(self) -> usize {
        match self {
            Denied::Command => 0,
            Denied::Database(index) | Denied::Key(index) | Denied::Channel(index) => index,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Pattern,
    access: Access,
}

/// Allowed databases, commands, keys and channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    databases: Databases,
    commands: CommandPermissions,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Pattern>,
}

impl Selector {
    /// Creates a selector that allows no commands and no keys.
    pub(super) fn new(all_channels: bool) -> Self {
        Selector {
            databases: Databases::All,
            commands: CommandPermissions::new(false),
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
        }
    }

    pub(super) fn new_unrestricted() -> Self {
        let commands = CommandPermissions::new(true);
        Selector { commands, all_keys: true, ..Selector::new(true) }
    }

    /// Parses `(rule …)`.
    pub(super) fn parse(text: &[u8], context: RuleContext<'_>) -> Result<Self, RuleError> {
        // Strip the parentheses.
        let inside = &text[1..text.len().max(2) - 1];
        let mut selector = Selector::new(context.all_channels);
        for rule in split_args(inside).ok_or(RuleError::Syntax)? {
            selector.apply(&rule, context)?;
        }
        Ok(selector)
    }

    pub(super) fn apply(&mut self, rule: &[u8], context: RuleContext<'_>) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => self.reset_keys(true),
            b"resetkeys" => self.reset_keys(false),
            b"allchannels" | b"&*" => self.reset_channels(true),
            b"resetchannels" => self.reset_channels(false),
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(Default::default()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::parse(list)?,
            b"allcommands" => self.commands = CommandPermissions::new(true),
            b"nocommands" => self.commands = CommandPermissions::new(false),
            [b'+' | b'-', ..] => self.commands.apply(rule, context.commands)?,
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// Drops all key patterns, and allows either every key or none.
    fn reset_keys(&mut self, allows_all: bool) {
        self.all_keys = allows_all;
        self.keys = Vec::new();
    }

    /// Drops all channel patterns, and allows either every channel or none.
    fn reset_channels(&mut self, allows_all: bool) {
        self.all_channels = allows_all;
        self.channels = Vec::new();
    }

    /// Adds a key pattern: `~pattern`, `%R~pattern`, `%W~pattern` or `%RW~pattern`.
    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::HasAllKeys);
        }

        // As in Redis, a rule without a tilde has the empty pattern.
        let tilde = rule.iter().position(|&b| b == b'~').unwrap_or(rule.len());
        let letters = &rule[..tilde];
        let text = rule.get(tilde + 1..).unwrap_or_default();
        let access = match letters.to_ascii_uppercase().as_slice() {
            b"" | b"%RW" | b"%WR" => Access::all(),
            b"%R" => Access::READ,
            b"%W" => Access::WRITE,
            _ => return Err(RuleError::Syntax),
        };
        if has_blanks(text) {
            return Err(RuleError::Syntax);
        }

        match self.keys.iter_mut().find(|known| *known.pattern.text == *text) {
            Some(known) => known.access |= access,
            None => self.keys.push(KeyPattern { pattern: Pattern::new(text), access }),
        }
        Ok(())
    }

    fn add_channels(&mut self, text: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::HasAllChannels);
        }
        if has_blanks(text) {
            return Err(RuleError::Syntax);
        }
        if !self.has_channel_pattern(text) {
            self.channels.push(Pattern::new(text));
        }
        Ok(())
    }

    fn has_channel_pattern(&self, text: &[u8]) -> bool {
        self.channels.iter().any(|known| *known.text == *text)
    }

    pub(super) fn allows_all_channels(&self) -> bool {
        self.all_channels
    }

    pub(super) fn channel_patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.channels.iter().map(|known| &known.text[..])
    }

    /// Whether the selector allows every request.
    pub(super) fn allows_all(&self) -> bool {
        self.allows_prefix(b"", Access::all())
            && self.all_channels
            && self.commands.is_all()
            && self.databases == Databases::All
    }

    #[inline]
    pub(super) fn allows_db(&self, used: DbUse) -> bool {
        match used {
            DbUse::Selected(db) | DbUse::Named { db, .. } => self.databases.allows(db),
            DbUse::All(count) => self.databases.allows_first(count),
        }
    }

    pub(super) fn allows_command(&self, command: usize) -> bool {
        self.commands.allows(command)
    }

    /// Whether a command with one key and no channel is allowed.
    #[inline]
    pub(super) fn allows_one_key(&self, command: usize, key: &[u8], access: Access) -> bool {
        self.commands.allows(command) && self.allows_key(key, access)
    }

    /// Whether `access` to a key is allowed. `%RW~*` is saved as `~*`, so both rules allow the
    /// empty name, which a star does not match.
    #[inline]
    pub(super) fn allows_key(&self, key: &[u8], access: Access) -> bool {
        let fits = |known: &KeyPattern| known.access.contains(access) && known.pattern.matches(key);
        self.all_keys
            || self.keys.iter().any(fits)
            || (key.is_empty() && self.allows_prefix(b"", Access::all()))
    }

    /// Whether `access` to every key with this prefix is allowed.
    pub(super) fn allows_prefix(&self, prefix: &[u8], access: Access) -> bool {
        let fits =
            |known: &KeyPattern| known.access.contains(access) && known.pattern.covers(prefix);
        self.all_keys || self.keys.iter().any(fits)
    }

    /// Whether a channel is allowed. A PSUBSCRIBE pattern must literally equal one of the rules.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_channels
            || if is_pattern {
                self.has_channel_pattern(name)
            } else {
                self.channels.iter().any(|known| known.matches(name))
            }
    }

    /// Checks a request. The error is the first part that is not allowed.
    pub(super) fn check(&self, request: &AccessRequest<'_>) -> Result<(), Denied> {
        let command = request.command;
        let args = request.args;

        match request.databases.iter().find(|used| !self.allows_db(**used)) {
            Some(DbUse::Named { index, .. }) => return Err(Denied::Database(*index)),
            Some(DbUse::Selected(_) | DbUse::All(_)) => return Err(Denied::Database(0)),
            None => {}
        }

        let by_first_arg =
            || args.get(1).is_some_and(|word| self.commands.allows_first_arg(command, word));
        if !self.commands.allows(command) && !by_first_arg() {
            return Err(Denied::Command);
        }

        for key in &request.keys {
            if !self.allows_key(args.at(key.index), key.access) {
                return Err(Denied::Key(key.index));
            }
        }
        for index in request.channels.clone() {
            if !self.allows_channel(args.at(index), request.are_patterns) {
                return Err(Denied::Channel(index));
            }
        }
        Ok(())
    }

    pub fn describe_commands(&self) -> Vec<u8> {
        self.commands.words().join(&b' ')
    }

    pub fn describe_databases(&self) -> Vec<u8> {
        self.databases.describe()
    }

    pub fn describe_keys(&self) -> Vec<u8> {
        self.key_rules().join(&b' ')
    }

    pub fn describe_channels(&self) -> Vec<u8> {
        if self.all_channels { b"&*".to_vec() } else { self.channel_rules().join(&b' ') }
    }

    /// Returns the rules for keys. If all keys are allowed, other patterns are left out, because no
    /// pattern may follow `~*`.
    fn key_rules(&self) -> Vec<Vec<u8>> {
        if self.allows_prefix(b"", Access::all()) {
            return vec![b"~*".to_vec()];
        }
        let rule = |known: &KeyPattern| {
            let sign: &[u8] = match known.access {
                Access::READ => b"%R~",
                Access::WRITE => b"%W~",
                _ => b"~",
            };
            [sign, &known.pattern.text].concat()
        };
        self.keys.iter().map(rule).collect()
    }

    fn channel_rules(&self) -> Vec<Vec<u8>> {
        self.channels.iter().map(|known| [b"&", &known.text[..]].concat()).collect()
    }

    /// Returns all rules of the selector, one word each.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules = self.key_rules();
        if self.all_channels {
            rules.push(b"&*".to_vec());
        } else {
            rules.push(b"resetchannels".to_vec());
            rules.extend(self.channel_rules());
        }
        rules.extend(self.databases.rule());
        rules.extend(self.commands.words());
        rules
    }
}
