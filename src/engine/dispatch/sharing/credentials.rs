//! Turns changed users and directives into cluster-wide items, such that the nodes can still
//! authenticate to each other for forwarding, replication and slot migration.
//!
//! The nodes log in with `masteruser` and `masterauth`. If a command replaces the password that
//! they use, `masterauth` follows it in the same change. A change that would lock the nodes out in
//! any other way is refused, and so are secrets that an unauthenticated bus would have to carry.

use base::resp::Error;
use cluster::ClusterNode;
use cluster::shared::{EXPOSED, ItemKind, ItemText, ItemValue};
use config::acl::{DEFAULT_USER, User};
use config::{Config, Directive, Flags};

use super::{ItemValues, refusal};
use crate::core::Core;

const LOCKED_OUT: &str = "the nodes could not authenticate with masteruser and masterauth. First \
    use CONFIG SET to point these at an enabled user and a password that it has and keeps";

/// Returns the items that delete users.
pub fn of_deleted_users<'a>(
    core: &Core,
    names: impl IntoIterator<Item = &'a [u8]>,
) -> Result<ItemValues, Error> {
    let mut values = ItemValues::new();
    for name in names {
        if name == core.config.node_user() {
            return Err(refusal(LOCKED_OUT));
        }
        values.insert(ItemKind::User.name(name), ItemValue::Deleted);
    }
    Ok(values)
}

/// Returns the items for a `user` that results from the `rules` of ACL SETUSER.
pub fn of_user(core: &Core, user: &User, rules: &[&[u8]]) -> Result<ItemValues, Error> {
    let mut values = ItemValues::new();
    add_user(core, user, &mut values)?;

    if *user.name == *core.config.node_user() {
        let added = rules.iter().rev().filter_map(|rule| rule.strip_prefix(b">")).map(Some);
        let passwords = [core.config.masterauth.as_deref()].into_iter().chain(added).chain([None]);
        let password = choose_password(core, &core.config, user, passwords)?;
        if password != core.config.masterauth.as_deref() {
            add_login(core, &core.config, password, &mut values)?;
        }
    }
    Ok(values)
}

/// Returns the items for CONFIG SET. `config` has the new values of the `directives`.
pub fn of_directives(
    core: &Core,
    config: &Config,
    directives: &[&Directive],
) -> Result<ItemValues, Error> {
    let mut values = ItemValues::new();
    for directive in directives {
        add_directive(directive.name, &directive.get(config), &mut values);
    }
    if !directives.iter().any(|directive| directive.flags.contains(Flags::SENSITIVE)) {
        return Ok(values);
    }
    check_nodes_take_secrets(core)?;

    // The user is an item too, because it must override a definition in the nodes' own files.
    let sets = |name| directives.iter().any(|directive| directive.name == name);
    let mut default = core.acl.by_name(DEFAULT_USER).expect("it always exists").1.clone();
    if sets("requirepass") || config.requirepass_old != core.config.requirepass_old {
        default.set_passwords(&config.accepted_passwords());
        add_user(core, &default, &mut values)?;
    }

    let user = match config.node_user() {
        DEFAULT_USER => &default,
        name => core.acl.by_name(name).ok_or_else(|| refusal(LOCKED_OUT))?.1,
    };
    let sets_login = sets("masterauth") || sets("masteruser");
    let mut passwords = vec![config.masterauth.as_deref()];
    if !sets_login && *user.name == *DEFAULT_USER {
        passwords.extend([config.requirepass.plain(), None]);
    }

    let password = choose_password(core, config, user, passwords)?;
    if sets_login || *user.name == *DEFAULT_USER {
        add_user(core, user, &mut values)?;
        add_login(core, config, password, &mut values)?;
    }
    Ok(values)
}

/// Returns the first of `passwords` with which the nodes can work as `user`. `None` stands for not
/// sending AUTH.
fn choose_password<'a>(
    core: &Core,
    config: &Config,
    user: &User,
    passwords: impl IntoIterator<Item = Option<&'a [u8]>>,
) -> Result<Option<&'a [u8]>, Error> {
    let can_be_sent = |password: Option<&[u8]>| match password {
        None => *user.name == *DEFAULT_USER,
        Some([]) => false,
        // AUTH without a name fails if the default user needs no password.
        Some(_) => config.effective_masteruser().is_some() || !user.lacks_password(),
    };
    let password = passwords
        .into_iter()
        .find(|&password| can_be_sent(password) && user.accepts_password(password))
        .ok_or_else(|| refusal(LOCKED_OUT))?;

    let present = core.acl.by_name(core.config.node_user());
    let keeps_permissions = present.is_none_or(|(_, present)| user.has_same_permissions(present));
    if !keeps_permissions && !user.is_unrestricted() {
        let reason = "the nodes authenticate as this user (masteruser), and need its permissions";
        return Err(refusal(reason));
    }
    Ok(password)
}

/// Fails unless all nodes can receive a password safely, and will use it.
fn check_nodes_take_secrets(core: &Core) -> Result<(), Error> {
    if core.config.has_open_bus() {
        return Err(refusal(EXPOSED));
    }

    let cluster = core.cluster.as_deref().ok_or(Error::ClusterDisabled)?;
    let is_left_out = |node: &&ClusterNode| {
        node.ignores_messages() || cluster.shared().runs_previous_release(&node.id)
    };
    match cluster.nodes().values().find(is_left_out) {
        Some(node) => Err(refusal(format_args!(
            "node {} runs Redis, Valkey or an earlier release. Change the password on the \
             regular port of each node",
            node.id
        ))),
        None => Ok(()),
    }
}

fn add_user(core: &Core, user: &User, values: &mut ItemValues) -> Result<(), Error> {
    if core.config.has_open_bus() && user.is_guarded() {
        return Err(refusal(EXPOSED));
    }
    values.insert(ItemKind::User.name(&user.name), ItemValue::Set(ItemText(user.rules().to_vec())));
    Ok(())
}

/// Makes the nodes authenticate with `password`, as the user that `config` implies.
fn add_login(
    core: &Core,
    config: &Config,
    password: Option<&[u8]>,
    values: &mut ItemValues,
) -> Result<(), Error> {
    check_nodes_take_secrets(core)?;
    let user = if password.is_some() {
        config.effective_masteruser()
    } else {
        config.masteruser.as_deref()
    };
    add_directive("masteruser", user.unwrap_or_default(), values);
    add_directive("masterauth", password.unwrap_or_default(), values);
    Ok(())
}

fn add_directive(name: &str, value: &[u8], values: &mut ItemValues) {
    let value = ItemValue::Set(ItemText(value.to_vec()));
    values.insert(ItemKind::Directive.name(name.as_bytes()), value);
}
