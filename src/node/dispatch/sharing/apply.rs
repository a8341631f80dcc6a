//! Applies cluster-wide items to this node. The values come from a peer or a file, so they are
//! validated in the same way as by the command that would set them.
//!
//! A *cluster-wide item* is a user, a directive, a function library or an index definition that all
//! nodes share (`cluster::shared`). This file applies users and directives itself, and calls the
//! code that handles the other two.

use cluster::shared::{Item, ItemKind, ItemValue, Items};

use crate::acl::{DEFAULT_USER, RulesError, has_blanks};
use crate::config::{self, Config, ConfigCaller, ConfigChange, OPEN_BUS};
use crate::core::{Core, Task};
use crate::dispatch::{Table, permissions};
use crate::migration::libraries;

/// How long this node delays acknowledging a library that it has not loaded yet. A replica receives
/// the library through replication, and a primary may have to wait for a pause to end.
const LIBRARY_MS: u64 = 1000;

/// Applies the cluster-wide directives at startup, before anything reads the configuration.
pub fn directives_at_start(items: &Items, config: &mut Config) {
    for item in items.in_force() {
        let Some(name) = item.subject(ItemKind::Directive) else { continue };
        match set_directive(config, name, &item.value) {
            Ok(_) => log_override(item),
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
pub fn poll(core: &mut Core, table: &Table) {
    crate::module::follow_shared_items(core);
    if core
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.shared().is_due() || cluster.shared().has_unapplied())
    {
        poll_now(core, table);
    }
}

/// Applies the pending items, and reports the outcome of each to the cluster.
#[cold]
fn poll_now(core: &mut Core, table: &Table) {
    super::end_abandoned_change(core);
    core.load_shared_libraries();

    let Some(cluster) = &core.cluster else { return };
    let is_next = |&(item, since_ms): &(&Item, u64)| {
        !libraries::differs(item, &core.scripts) || core.now.ms() >= since_ms + LIBRARY_MS
    };
    let items = cluster.shared().unapplied().filter(is_next).map(|(item, _)| item.clone());

    for item in items.collect::<Vec<_>>() {
        let outcome = match (item.subject(ItemKind::User), item.subject(ItemKind::Directive)) {
            _ if item.value == ItemValue::Forgotten => Ok(()),
            (Some(name), _) => set_user(core, table, name, &item.value),
            (_, Some(name)) => reconfigure(core, name, &item.value),
            (None, None) => check_module_is_included(&item),
        };
        if let Some(cluster) = &mut core.cluster {
            cluster.shared_mut().note_applied(&item.name, outcome);
        }
    }
}

/// Reports an error for an index definition whose module is not in this build, so that the operator
/// finds out.
fn check_module_is_included(item: &Item) -> Result<(), String> {
    for module in crate::module::omitted() {
        let subject = module.item_prefix.and_then(|prefix| item.subject(ItemKind::Module(prefix)));
        if subject.is_some() && item.value.text().is_some() {
            return Err(format!("this build lacks the feature {}", module.feature));
        }
    }
    Ok(())
}

/// Replaces a user with the rules in `value`, or deletes the user if `value` has none.
fn set_user(core: &mut Core, table: &Table, name: &[u8], value: &ItemValue) -> Result<(), String> {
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

    // Do this now rather than after all items, because a new user may reuse a deleted user's ID.
    core.users_changed(None, narrowed.as_slice(), false);
    Ok(())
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

/// Sets a directive on a running node, and schedules its side effects.
fn reconfigure(core: &mut Core, name: &[u8], value: &ItemValue) -> Result<(), String> {
    let change = set_directive(&mut core.config, name, value)?;
    core.directives_set([name]);
    core.tasks.push(Task::Reconfigure { client: None, change, sets_password: false });
    Ok(())
}
