//! `maxmemory-db-policy`, which overrides `maxmemory-policy` for single databases.

use std::collections::BTreeMap;

use base::numbers::parse_u64;

use super::setting::{Before, Rewrite, RewriteLine, Setting, SettingError};
use super::{Choice, Config, MaxmemoryPolicy};

pub(super) const NAME: &str = "maxmemory-db-policy";
pub(super) const NO_SUCH_DB: &str = "maxmemory-db-policy names a database that does not exist";

/// The databases that have their own eviction policy.
pub type DbPolicies = BTreeMap<usize, MaxmemoryPolicy>;

/// As with `save`, the lines of a file add up, whereas CONFIG SET replaces the whole value.
impl Setting for DbPolicies {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "pairs of `database policy`".into()
    }

    fn parse(_: &(), args: &[&[u8]], before: Before<'_, Self>) -> Result<Self, SettingError> {
        if matches!(args, [b""]) {
            return Ok(DbPolicies::new());
        }
        if !args.len().is_multiple_of(2) {
            return Err("argument must be pairs of a database number and a policy".into());
        }

        let mut named = DbPolicies::new();
        for pair in args.chunks_exact(2) {
            let db = parse_u64(pair[0]).and_then(|db| usize::try_from(db).ok());
            let db = db.ok_or("invalid database number")?;
            let policy = MaxmemoryPolicy::from_word(pair[1])
                .ok_or_else(super::choices::one_of::<MaxmemoryPolicy>)?;
            if named.insert(db, policy).is_some() {
                return Err(format!("database {db} is named twice").into());
            }
        }

        let mut policies = if before.adding { before.value.clone() } else { DbPolicies::new() };
        policies.extend(named);
        Ok(policies)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        Vec::from_iter(self.iter().map(|(db, policy)| format!("{db} {}", policy.word())))
            .join(" ")
            .into_bytes()
    }

    fn rewrite(&self, rule: &(), _: &Self) -> Rewrite {
        if self.is_empty() {
            return Rewrite::line(b"\"\"".to_vec(), false);
        }
        // The empty value discards the pairs of an included file, which may have been removed.
        let lines = [b"\"\"".to_vec(), self.show(rule)];
        Rewrite::Lines(lines.map(|value| RewriteLine { value, force: true }).into())
    }
}

impl Config {
    /// The eviction policy that applies to a database.
    pub fn maxmemory_policy_of(&self, db: usize) -> MaxmemoryPolicy {
        self.maxmemory_db_policy.get(&db).copied().unwrap_or(self.maxmemory_policy)
    }
}

pub(super) fn names_missing_db(config: &Config) -> bool {
    config.maxmemory_db_policy.keys().any(|&db| db >= config.databases_in_use() as usize)
}
