//! Applies cluster-wide items to this node. The values come from a peer or a file, so they are
//! validated in the same way as by the command that would set them.
//!
//! A *cluster-wide item* is a user, a directive, a function library or an index definition that all
//! nodes share (`cluster::shared`). This file applies users and directives itself, and calls the
//! code that handles the other two.

use base::sort::CollectByInserting;
use base::text::strerror;
use cluster::shared::{Item, ItemKind, ItemValue, Items};
use config::acl::{DEFAULT_USER, RulesError, UserId, has_blanks};
use config::{Apply, Config, ConfigCaller, ConfigChange, OPEN_BUS, SetError, module_registry};
use persistence::migration::libraries;

use crate::core::{Core, indexes};
use crate::dispatch::{Table, permissions};

/// How long this node delays acknowledging a library that it has not loaded yet. A replica receives
/// the library through replication, and a primary may have to wait for a pause to end.
const LIBRARY_MS: u64 = 1000;

/// Performs the side effects of a changed directive, or reverts it.
pub type Reconfigure<'a> = &'a mut dyn FnMut(&mut Core, ConfigChange) -> Result<(), SetError>;

/// Applies the cluster-wide directives at startup. Only the process has read the configuration by
/// then, and `update_process` returns whether it accepts a change.
pub fn directives_at_start(
    items: &Items,
    config: &mut Config,
    update_process: impl Fn(Apply, &Config) -> bool,
) {
    for item in items.in_force() {
        let Some(name) = item.subject(ItemKind::Directive) else { continue };
        let outcome = set_directive(config, name, &item.value).and_then(|change| {
            if change.reactions.iter().all(|reaction| update_process(reaction.apply, config)) {
                return Ok(());
            }
            change.undo(config);
            Err("the operating system refuses the value".into())
        });

        match outcome {
            Ok(()) => log_override(item),
            Err(reason) => log::warn!("This node cannot apply {}: {reason}", item.name),
        }
    }
}

/// Applies the cluster-wide users at startup. An error must abort the startup, because the local
/// files may grant more permissions.
pub fn users_at_start(items: &Items, core: &mut Core, table: &Table) -> Result<(), String> {
    for item in items.in_force() {
        let Some(name) = item.subject(ItemKind::User) else { continue };
        let is_in_files = core.acl.by_name(name).is_some();
        set_user(core, table, name, &item.value).map_err(|reason| {
            format!("Cannot apply the cluster-wide item {}: {reason}", item.name)
        })?;
        if is_in_files {
            log_override(item);
        }
    }
    Ok(())
}

fn log_override(item: &Item) {
    log::info!("The cluster-wide item {} overrides the configuration of this node.", item.name);
}

/// Applies new items. Call this at the end of an event-loop iteration, before the cluster
/// acknowledges them.
#[inline]
pub fn poll(core: &mut Core, table: &Table, reconfigure: Reconfigure<'_>) {
    indexes::follow_shared_items(core);
    if core
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.shared().is_due() || cluster.shared().has_unapplied())
    {
        poll_now(core, table, reconfigure);
    }
}

/// Applies the pending items, and reports the outcome of each to the cluster.
#[cold]
fn poll_now(core: &mut Core, table: &Table, reconfigure: Reconfigure<'_>) {
    super::end_abandoned_change(core);
    core.load_shared_libraries();
    report_users_in_files(core);

    let Some(cluster) = &core.cluster else { return };
    let is_next = |&(item, since_ms): &(&Item, u64)| {
        !libraries::differs(item, &core.scripts) || core.now.ms() >= since_ms + LIBRARY_MS
    };
    let items = cluster.shared().unapplied().filter(is_next).map(|(item, _)| item.clone());
    let (users, others): (Vec<_>, Vec<_>) = items.partition(|item| item.is(ItemKind::User));

    if !users.is_empty() {
        apply_users(core, table, &users);
    }
    for item in others {
        let outcome = match item.subject(ItemKind::Directive) {
            _ if item.value == ItemValue::Forgotten => Ok(()),
            // The AOF can only be switched on or off once the data is loaded.
            Some(b"appendonly") if core.snapshots.is_loading_any() || core.is_loading() => continue,
            Some(name) => apply_directive(core, name, &item.value, reconfigure),
            None => check_module_is_included(&item),
        };
        note_applied(core, &item, outcome);
    }
}

fn note_applied(core: &mut Core, item: &Item, outcome: Result<(), String>) {
    if let Some(cluster) = &mut core.cluster {
        cluster.shared_mut().note_applied(&item.name, outcome);
    }
}

/// Tells the cluster which deleted users would come back without their tombstones.
fn report_users_in_files(core: &mut Core) {
    if let Some(cluster) = &mut core.cluster
        && cluster.shared().wants_local_names()
    {
        let names = match core.acl.names_in_files(&core.config) {
            Ok(users) => {
                Some(users.iter().map(|user| ItemKind::User.name(user)).collect_by_inserting())
            }
            Err(error) => {
                let reason = strerror(&error);
                log::warn!("Can't look for deleted users in the ACL or config file: {reason}");
                None
            }
        };
        cluster.shared_mut().set_local_names(names);
    }
}

/// Applies the items of users, and closes the connections that have lost their right to exist.
fn apply_users(core: &mut Core, table: &Table, items: &[Item]) {
    let Some(shared) = core.cluster.as_deref().map(|cluster| cluster.shared()) else { return };
    let in_doubt_since_ms = shared.in_doubt_since_ms();
    let named = || items.iter().filter_map(|item| Some((item.subject(ItemKind::User)?, item)));

    // Clients must learn of the deletions first, because a new user may reuse a deleted user's ID.
    let mut has_deleted = false;
    for (name, item) in named() {
        if item.value == ItemValue::Deleted || shared.is_recreated(&item.name) {
            has_deleted |= core.acl.delete_user(name);
        }
    }
    if has_deleted {
        core.users_changed(None, &[]);
    }

    let mut changed = Vec::new();
    let mut narrowed = Vec::new();
    for (name, item) in named() {
        let mut outcome = Ok(());
        if item.value != ItemValue::Forgotten {
            outcome = set_user(core, table, name, &item.value).map(|id| narrowed.extend(id));
            changed.extend(core.acl.by_name(name).map(|(id, _)| id));
        }
        note_applied(core, item, outcome);
    }

    // As in Redis, a new password does not affect earlier logins. But these may have come after it.
    if let Some(since_ms) = in_doubt_since_ms {
        core.clients.revoke_logins(&core.acl, &changed, since_ms);
    }
    core.users_changed(None, &narrowed);
}

/// Reports an error for an index definition whose module is not in this build, so that the operator
/// finds out.
fn check_module_is_included(item: &Item) -> Result<(), String> {
    for module in module_registry::omitted() {
        let subject = module.item_prefix.and_then(|prefix| item.subject(ItemKind::Module(prefix)));
        if subject.is_some() && item.value.text().is_some() {
            return Err(format!("this build lacks the feature {}", module.feature));
        }
    }
    Ok(())
}

/// Replaces a user with the rules in `value`, or deletes the user if `value` has none. Returns the
/// user's ID if it has lost access to some channels.
fn set_user(
    core: &mut Core,
    table: &Table,
    name: &[u8],
    value: &ItemValue,
) -> Result<Option<UserId>, String> {
    let narrowed = match value.text() {
        _ if has_blanks(name) => return Err("the name has a space".into()),
        None if name == DEFAULT_USER => return Err("the default user cannot be removed".into()),
        None => {
            core.acl.delete_user(name);
            None
        }
        Some(text) => {
            let rules = [&b"reset"[..]].into_iter().chain(text.split(|&byte| byte == b' '));
            let context = permissions::rule_context(core, table);
            // The error leaves out the rule, which may be the hash of a password.
            core.acl.set_user(name, &Vec::from_iter(rules), context).map_err(
                |error| match error {
                    RulesError::OpenSelector(_) => "a selector does not end".into(),
                    RulesError::Rule(_, error) => error.to_string(),
                    RulesError::OpenBus => OPEN_BUS.into(),
                },
            )?
        }
    };
    Ok(narrowed)
}

/// Sets a directive in `config`, without its side effects. Fails unless it can be cluster-wide.
fn set_directive(
    config: &mut Config,
    name: &[u8],
    value: &ItemValue,
) -> Result<ConfigChange, String> {
    match (config::sharable(name), value.text()) {
        (Some(directive), Some(text)) if directive.name.as_bytes() == name => config
            .set_many(&[(name, text)], ConfigCaller::default())
            .map_err(|error| error.to_string()),
        _ if config::lookup(name).is_none() => Err("this build lacks the directive".into()),
        _ => Err("this directive belongs to one node".into()),
    }
}

/// Sets a directive on a running node, with its side effects.
fn apply_directive(
    core: &mut Core,
    name: &[u8],
    value: &ItemValue,
    reconfigure: Reconfigure<'_>,
) -> Result<(), String> {
    let change = set_directive(&mut core.config, name, value)?;
    core.directives_set([name]);
    reconfigure(core, change).map_err(|error| error.to_string())
}
