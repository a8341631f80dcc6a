//! Applies `--cluster-pattern` to commands.
//!
//! After `RENAME draft user:1`, a selected key depends on the history of one that is not selected.
//! Such a *dependency* is restored too, and deleted at the end. The filter discovers dependencies
//! as it goes, so its output is exact only in a pass that has found no new ones.

use std::collections::BTreeSet;

use change_feed::wire::FeedCommand;
use engine::module;

use super::links::module_payload;
use crate::backup::selection::Selection;
use crate::standby::narrow::{is_named, split};

/// The limit for the names of all dependencies, and the approximate overhead of each.
const DEPENDENCY_BYTES_MAX: usize = 512 * 1024 * 1024;
const OVERHEAD_BYTES: usize = 64;

pub(super) struct KeyFilter<'a> {
    pub(super) selection: &'a Selection,
    pub(super) dependencies: BTreeSet<Vec<u8>>,
    dependency_bytes: usize,
    /// The commands of the modules that have linked keys.
    linking_commands: Vec<&'static str>,
    /// Whether a needed key may be linked, like the compaction of a time series. Commands do not
    /// show the links, so every key that could have one is then a dependency.
    needs_linked_keys: bool,
    /// Whether commands that were dropped earlier may be needed after all.
    pub(super) has_grown: bool,
}

impl KeyFilter<'_> {
    pub(super) fn new(selection: &Selection) -> KeyFilter<'_> {
        let mut linking_commands = Vec::new();
        for module in module::all() {
            if module.commands.iter().any(|command| command.find_links.is_some()) {
                linking_commands.extend(module.commands.iter().map(|command| command.full_name));
            }
        }

        KeyFilter {
            selection,
            dependencies: BTreeSet::new(),
            dependency_bytes: 0,
            linking_commands,
            needs_linked_keys: false,
            has_grown: false,
        }
    }

    pub(super) fn needs(&self, key: &[u8]) -> bool {
        self.selection.matches(key) || self.dependencies.contains(key)
    }

    /// Returns the part of a command that the needed keys depend on, or why that is unknown.
    pub(super) fn apply(&mut self, command: FeedCommand) -> Result<Option<FeedCommand>, String> {
        if self.selection.patterns.is_empty() {
            return Ok(Some(command));
        }

        let may_link = self.may_link(&command);
        let is_needed =
            (may_link && self.needs_linked_keys) || command.keys().any(|key| self.needs(key));
        if !is_needed {
            return Ok(None);
        }
        if reads_unnamed_keys(&command) {
            return Err(
                "A selected key depends on a SORT that reads other keys by pattern".to_owned()
            );
        }

        if may_link {
            self.has_grown |= !self.needs_linked_keys;
            self.needs_linked_keys = true;
        } else if let Some(mut parts) = split(&command, &|key| self.needs(key).then_some(0)) {
            return Ok(parts.pop());
        }

        for key in command.keys() {
            if !self.needs(key) {
                self.dependencies.insert(key.to_vec());
                self.dependency_bytes += key.len() + OVERHEAD_BYTES;
                self.has_grown = true;
            }
        }
        if self.dependency_bytes > DEPENDENCY_BYTES_MAX {
            return Err("The selected keys depend on too many other keys".to_owned());
        }
        Ok(Some(command))
    }

    fn may_link(&self, command: &FeedCommand) -> bool {
        module_payload(command).is_some()
            || self.linking_commands.iter().any(|name| is_named(command, name))
    }
}

/// Whether this is a SORT with a BY or GET pattern.
pub(super) fn reads_unnamed_keys(command: &FeedCommand) -> bool {
    is_named(command, "SORT")
        && command.args.windows(2).any(|pair| {
            let is_lookup =
                pair[0].eq_ignore_ascii_case(b"BY") || pair[0].eq_ignore_ascii_case(b"GET");
            is_lookup && pair[1].contains(&b'*')
        })
}
