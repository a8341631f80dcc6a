//! The commands that a selector allows: one bit per command, and the rules for ACL LIST. The bits
//! are updated when a rule is applied.
//!
//! A *selector* is one set of permissions of a user, as in Redis's ACL. Commands are identified by
//! their number in the command table.

use std::collections::BTreeSet;

use super::{COMMANDS_MAX, CommandLookup, RuleError, absent, has_blanks};

/// The length of the bit set, in 64-bit words.
const WORDS: usize = COMMANDS_MAX / 64;

/// Allows a command with one first argument. For example, the rule `+select|0` allows `SELECT 0`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FirstArg {
    command: usize,
    /// The argument in lower case.
    word: Vec<u8>,
}

/// `+name` or `-name`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    allows: bool,
    /// The name in lower case. The name of a category begins with `@`.
    name: Vec<u8>,
}

/// The allowed commands, both as a bit set for checks and as rules for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommandPermissions {
    /// One bit per command number.
    allowed: [u64; WORDS],
    first_args: BTreeSet<FirstArg>,
    /// Whether the rules begin with `+@all` instead of `-@all`.
    from_all: bool,
    /// The rules after the first one. If a later rule replaces a rule, the older rule is removed.
    rules: Vec<Rule>,
}

impl CommandPermissions {
    pub(super) fn new(all: bool) -> Self {
        CommandPermissions {
            allowed: [if all { u64::MAX } else { 0 }; WORDS],
            first_args: BTreeSet::new(),
            from_all: all,
            rules: Vec::new(),
        }
    }

    pub(super) fn is_all(&self) -> bool {
        self.allowed == [u64::MAX; WORDS]
    }

    #[inline]
    pub(super) fn allows(&self, command: usize) -> bool {
        // `% WORDS` changes no valid index, but lets the compiler omit the bounds check.
        self.allowed[command / 64 % WORDS] & (1 << (command % 64)) != 0
    }

    pub(super) fn allows_first_arg(&self, command: usize, word: &[u8]) -> bool {
        let matches =
            |arg: &FirstArg| arg.command == command && arg.word.eq_ignore_ascii_case(word);
        self.first_args.iter().any(matches)
    }

    /// Applies a rule that begins with `+` or `-`.
    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        commands: &dyn CommandLookup,
    ) -> Result<(), RuleError> {
        match rule {
            [sign, b'@', category @ ..] if category.eq_ignore_ascii_case(b"all") => {
                *self = CommandPermissions::new(*sign == b'+');
            }
            [sign, name @ ..]
                if absent::contains(name)
                    && commands.number(name).is_none()
                    && !has_blanks(name) =>
            {
                self.note(*sign == b'+', name, &[]);
            }
            [sign, b'@', category @ ..] => {
                let members = commands.in_category(category).ok_or(RuleError::UnknownName)?;
                for command in members {
                    self.set(command, *sign == b'+', commands);
                }
                self.note(*sign == b'+', &rule[1..], &[]);
            }
            [b'+', name @ ..] if name.contains(&b'|') && commands.number(name).is_none() => {
                self.allow_first_arg(name, commands)?
            }
            [sign, name @ ..] => {
                let command = commands.number(name).ok_or(RuleError::UnknownName)?;
                let allows = *sign == b'+';
                self.set(command, allows, commands);

                let unchanged = if allows { commands.actions(command) } else { 0..0 };
                let unchanged = Vec::from_iter(unchanged.map(|action| commands.full_name(action)));
                self.note(allows, commands.full_name(command).as_bytes(), &unchanged);
            }
            [] => {}
        }
        Ok(())
    }

    /// Allows `command|word` for a command without subcommands.
    fn allow_first_arg(
        &mut self,
        name: &[u8],
        commands: &dyn CommandLookup,
    ) -> Result<(), RuleError> {
        let bar = name.iter().rposition(|&b| b == b'|').unwrap_or(name.len());
        let command = commands.number(&name[..bar]).ok_or(RuleError::UnknownName)?;
        let word = name.get(bar + 1..).unwrap_or_default();

        if commands.full_name(command).contains('|') {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        if word.is_empty() || has_blanks(word) {
            return Err(RuleError::Syntax);
        }

        if !commands.subcommands(command).is_empty() {
            return Err(RuleError::UnknownName);
        }

        self.first_args.insert(FirstArg { command, word: word.to_ascii_lowercase() });
        self.note(true, name, &[]);
        Ok(())
    }

    /// Allows or forbids a command and its subcommands. Removes its rules for first arguments.
    ///
    /// Actions are forbidden together with their command. They are allowed only with its container,
    /// as in `+cluster`, which stands for everything below it.
    fn set(&mut self, command: usize, allow: bool, commands: &dyn CommandLookup) {
        self.first_args.retain(|arg| arg.command != command);

        let mut numbers = vec![command];
        for subcommand in commands.subcommands(command) {
            numbers.push(subcommand);
            numbers.extend(commands.actions(subcommand));
        }
        if !allow {
            numbers.extend(commands.actions(command));
        }

        for number in numbers {
            let bit = 1 << (number % 64);
            let word = &mut self.allowed[number / 64 % WORDS];
            *word = if allow { *word | bit } else { *word & !bit };
        }
    }

    /// Adds a rule, and removes the older rules that it overrides: those for the same command and
    /// for everything below it. Rules that still decide about the actions `unchanged` are kept.
    fn note(&mut self, allows: bool, name: &[u8], unchanged: &[&str]) {
        let name = name.to_ascii_lowercase();
        self.rules.retain(|rule| match rule.name.strip_prefix(name.as_slice()) {
            Some([]) => !rule.allows && !unchanged.is_empty(),
            Some([b'|', ..]) => unchanged.iter().any(|action| action.as_bytes() == rule.name),
            _ => true,
        });
        self.rules.push(Rule { allows, name });
    }

    /// Returns the rules, one word each.
    pub(super) fn words(&self) -> Vec<Vec<u8>> {
        let word = |allows, name: &[u8]| [if allows { b"+" } else { b"-" }, name].concat();
        let later = self.rules.iter().map(|rule| word(rule.allows, &rule.name));
        std::iter::once(word(self.from_all, b"@all")).chain(later).collect()
    }
}
