//! Which keys of a backup a restore writes, and into which databases.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use base::glob;

/// What happens to a key or a function library that both the target and the backup have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergePolicy {
    Keep,
    Replace,
}

impl FromStr for MergePolicy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "keep" => Ok(MergePolicy::Keep),
            "replace" => Ok(MergePolicy::Replace),
            _ => Err("Option --cluster-merge takes keep or replace."),
        }
    }
}

/// The options `--cluster-db-map` and `--cluster-pattern`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// The databases that get another number, or `None` for those that are left out.
    mappings: BTreeMap<u64, Option<u64>>,
    /// A key must match one of these, unless there are none.
    pub(crate) patterns: Vec<Vec<u8>>,
}

impl Selection {
    /// Parses a list such as `0:1,1:none`.
    pub(crate) fn add_mappings(&mut self, list: &str) -> Result<(), String> {
        for pair in list.split(',') {
            let invalid =
                || format!("Invalid database mapping '{pair}'. Use FROM:TO or FROM:none.");
            let parse = |number: &str| number.parse().map_err(|_| invalid());
            let (from, to) = pair.split_once(':').ok_or_else(invalid)?;
            let to = if to == "none" { None } else { Some(parse(to)?) };
            if self.mappings.insert(parse(from)?, to).is_some() {
                return Err(format!("Database {from} is mapped twice."));
            }
        }
        Ok(())
    }

    /// Returns the target's database for one of the backup, unless that is left out.
    pub(crate) fn target_of(&self, db: u64) -> Option<u64> {
        self.mappings.get(&db).copied().unwrap_or(Some(db))
    }

    /// Returns the target's database for a key, unless that is left out.
    pub(super) fn target_of_key(&self, db: u64, key: &[u8]) -> Option<u64> {
        if self.matches(key) { self.target_of(db) } else { None }
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        let matches = |pattern: &Vec<u8>| pattern == b"*" || glob::matches(pattern, key);
        self.patterns.is_empty() || self.patterns.iter().any(matches)
    }

    /// Returns the target's databases. `present` are the databases of the backup, and `selected`
    /// are those from which something is restored.
    pub(crate) fn targets(
        &self,
        present: &BTreeSet<u64>,
        selected: &BTreeSet<u64>,
    ) -> Result<BTreeSet<u64>, String> {
        if let Some(db) = self.mappings.keys().find(|db| !present.contains(db)) {
            return Err(format!(
                "--cluster-db-map names database {db}, but the backup has only {present:?}"
            ));
        }
        if selected.is_empty() && !(present.is_empty() && self.patterns.is_empty()) {
            return Err("The options select no key of the backup".to_owned());
        }

        let mut targets = BTreeSet::new();
        for target in selected.iter().filter_map(|&db| self.target_of(db)) {
            if !targets.insert(target) {
                return Err(format!(
                    "Two databases would become database {target}, where their keys could collide. \
                     Restore one at a time, with FROM:none and --cluster-merge"
                ));
            }
        }
        Ok(targets)
    }
}
