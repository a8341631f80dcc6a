//! Creates the ACL users at startup, from the `user` lines of the configuration or from the ACL
//! file. Cluster-wide users override both.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use base::sort::CompactSort;
use cluster::shared::Items;
use config::acl::{RulesError, has_blanks};
use config::{LoadError, OPEN_BUS, UserLine};
use engine::core::Core;
use engine::dispatch::{Table, permissions, sharing};

/// Creates the users. An error aborts the startup.
pub(super) fn create(core: &mut Core, table: &Table, shared: Option<&Items>) -> io::Result<()> {
    let context = permissions::rule_context(core, table);
    let mut lines = std::mem::take(&mut core.config.startup.users);
    // CONFIG REWRITE writes all users to the main file, including those defined elsewhere. A name
    // is therefore a duplicate only within one origin, and the origins are applied in order.
    lines.compact_sort_by_key(|line| line.origin);
    let mut seen = BTreeSet::new();
    for line in &lines {
        let Some((name, rules)) = line.words.split_first() else { continue };
        if !seen.insert((line.origin, name)) {
            let reason = "Duplicate user found. A user can only be defined once in config files";
            return Err(refuse(line, reason));
        }
        if has_blanks(name) {
            return Err(refuse(line, "Spaces not allowed in ACL usernames"));
        }
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        core.acl.declare_user(name, &rules, context).map_err(|error| match error {
            RulesError::OpenSelector(_) => refuse(line, "Unmatched parenthesis in acl selector"),
            RulesError::Rule(_, error) => refuse(line, &error.to_string()),
            RulesError::OpenBus => refuse(line, OPEN_BUS),
        })?;
    }

    if !core.config.aclfile.is_empty() {
        core.acl.load(&core.config, context).map_err(|errors| {
            io::Error::other(format!("Aborting Redis startup because of ACL errors: {}", errors.0))
        })?;
    }

    if core.config.forbids_password() && !core.acl.is_open() {
        return Err(io::Error::new(ErrorKind::InvalidInput, format!("Cannot start: {OPEN_BUS}.")));
    }
    core.acl.warn_if_requirepass_is_overridden(&core.config);
    if let Some(items) = shared {
        sharing::apply::users_at_start(items, core, table).map_err(io::Error::other)?;
    }

    let config = &core.config;
    if !core.acl.is_open() && config.masterauth.is_none() && !config.cluster_seeds.is_empty() {
        log::warn!(
            "This node has a password, but no masterauth. It can neither become a replica nor send \
             slots to nodes with the same password."
        );
    }
    Ok(())
}

/// Builds an error that names the line and the user, but not the rules, which may hold passwords.
fn refuse(line: &UserLine, reason: &str) -> io::Error {
    let name = String::from_utf8_lossy(line.words.first().map_or(&[], Vec::as_slice));
    let message = format!("Error in user declaration '{name}': {reason}");
    io::Error::new(ErrorKind::InvalidInput, LoadError::at(&line.line, message))
}
