//! Gives the shared items their effect on this node. A value comes from a peer or a file, so it
//! passes the checks of the command that would set it.

use cluster::shared::{Item, Items, Kind, Value};

use crate::acl::{DEFAULT_USER, RulesError, has_blanks};
use crate::config::{self, Caller, Change, Config, OPEN_BUS};
use crate::core::{Core, Task};
use crate::dispatch::{Table, rights};
use crate::migration::libraries;

/// How long a receipt waits for a library. A replica gets the library through the log, and a
/// primary may have to wait for the end of a pause.
const LIBRARY_MS: u64 = 1000;

/// Applies the directives at the start, before the parts of the node read them.
pub fn directives_at_start(items: &Items, config: &mut Config) {
    for item in items.in_force() {
        let Some(name) = item.subject(Kind::Directive) else { continue };
        match set_directive(config, name, &item.value) {
            Ok(_) => log_override(item),
            Err(reason) => log::warn!("This node cannot apply {}: {reason}", item.name),
        }
    }
}

/// Applies the users at the start. An error must end the start, because the files may allow more.
pub fn users_at_start(items: &Items, core: &mut Core, table: &Table) -> Result<(), String> {
    for item in items.in_force() {
        let Some(name) = item.subject(Kind::User) else { continue };
        let is_in_files = core.acl.by_name(name).is_some();
        set_user(core, table, name, &item.value)
            .map_err(|reason| format!("Cannot apply the shared item {}: {reason}", item.name))?;
        if is_in_files {
            log_override(item);
        }
    }
    Ok(())
}

fn log_override(item: &Item) {
    log::info!("The shared item {} overrides the configuration of this node.", item.name);
}

/// Applies the new items. Call this at the end of a turn, before the cluster sends its receipts.
#[inline]
pub fn poll(core: &mut Core, table: &Table) {
    crate::module::follow_shared_items(core);
    if core.cluster.as_ref().is_some_and(|it| it.shared().is_due() || it.shared().has_unapplied()) {
        poll_now(core, table);
    }
}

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
        let outcome = match (item.subject(Kind::User), item.subject(Kind::Directive)) {
            _ if item.value == Value::Forgotten => Ok(()),
            (Some(name), _) => set_user(core, table, name, &item.value),
            (_, Some(name)) => reconfigure(core, name, &item.value),
            (None, None) => check_module_is_included(&item),
        };
        if let Some(cluster) = &mut core.cluster {
            cluster.shared_mut().note_applied(&item.name, outcome);
        }
    }
}

/// Refuses an index definition that this build cannot follow, so that the operator learns of it.
fn check_module_is_included(item: &Item) -> Result<(), String> {
    for module in crate::module::omitted() {
        let subject = module.item_prefix.and_then(|prefix| item.subject(Kind::Module(prefix)));
        if subject.is_some() && item.value.text().is_some() {
            return Err(format!("this build lacks the feature {}", module.feature));
        }
    }
    Ok(())
}

fn set_user(core: &mut Core, table: &Table, name: &[u8], value: &Value) -> Result<(), String> {
    let narrowed = match value.text() {
        _ if has_blanks(name) => return Err("the name has a space".into()),
        None if name == DEFAULT_USER => return Err("the default user cannot be removed".into()),
        None => {
            core.acl.delete_user(name);
            None
        }
        Some(text) => {
            let rules = [&b"reset"[..]].into_iter().chain(text.split(|&byte| byte == b' '));
            let context = rights::rule_context(core, table);
            // The error leaves out the rule, which may be the hash of a password.
            core.acl.set_user(name, &Vec::from_iter(rules), context).map_err(|it| match it {
                RulesError::OpenSelector(_) => "a selector does not end".into(),
                RulesError::Rule(_, error) => error.to_string(),
                RulesError::OpenBus => OPEN_BUS.into(),
            })?
        }
    };
    // This cannot wait for further items, because a new user may get the ID of a deleted one.
    core.users_changed(None, narrowed.as_slice(), false);
    Ok(())
}

fn set_directive(config: &mut Config, name: &[u8], value: &Value) -> Result<Change, String> {
    match (config::sharable(name), value.text()) {
        (Some(directive), Some(text)) if directive.name.as_bytes() == name => {
            config.set_many(&[(name, text)], Caller::default()).map_err(|error| error.to_string())
        }
        _ if config::lookup(name).is_none() => Err("this build lacks the directive".into()),
        _ => Err("this directive belongs to one node".into()),
    }
}

fn reconfigure(core: &mut Core, name: &[u8], value: &Value) -> Result<(), String> {
    let change = set_directive(&mut core.config, name, value)?;
    core.directives_set([name]);
    core.tasks.push(Task::Reconfigure { client: None, change, sets_password: false });
    Ok(())
}
