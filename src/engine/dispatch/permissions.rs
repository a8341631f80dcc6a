//! The ACL check that precedes every command (one of the [`super::gates`]). It uses a command's
//! declaration to find the databases, keys and channels that a request accesses, and asks `acl`
//! whether the user may access them.

use std::ops::Range;

use base::numbers::parse_i64;
use base::resp::{Args, Error, OwnedArgs};
use clients::Client;
use clients::client::ClientFlags;
use config::AclPubsubDefault;
use config::acl::{
    Access, AccessRequest, COMMANDS_MAX, CommandLookup, DbUse, DenialReason, Denied, KeyUse,
    RuleContext, User,
};

use super::command::{Categories, Channels, Command, DbReach, Flags};
use super::context::Context;
use super::execute::Request;
use super::keyspec::{KeyFlags, KeySearch, keys_of};
use super::registry::{Registered, Table};
use crate::core::{Actor, Core, CoreView};
use crate::dispatch::linked_keys;

const _: () = assert!(super::registry::COMMANDS_MAX <= COMMANDS_MAX);

impl CommandLookup for Table {
    fn number(&self, name: &[u8]) -> Option<usize> {
        if let Some(entry) = self.by_declared_name(name) {
            return Some(usize::from(entry.id.0));
        }
        let is_named = |action: &&str| name.eq_ignore_ascii_case(action.as_bytes());
        Some(self.all().len() + self.actions.iter().position(is_named)?)
    }

    fn full_name(&self, command: usize) -> &'static str {
        match self.all().get(command) {
            Some(entry) => entry.full_name,
            None => self.actions[command - self.all().len()],
        }
    }

    fn subcommands(&self, command: usize) -> Range<usize> {
        self.all().get(command).map_or(0..0, Registered::subcommand_numbers)
    }

    fn actions(&self, command: usize) -> Range<usize> {
        self.all().get(command).map_or(0..0, |entry| entry.actions.clone())
    }

    fn in_category(&self, name: &[u8]) -> Option<Vec<usize>> {
        let category = Categories::by_name(name)?;
        let mut members = Vec::new();
        for (number, entry) in self.all().iter().enumerate() {
            if entry.command.acl_categories().contains(category) {
                members.push(number);
                members.extend(entry.actions.clone());
            }
        }
        Some(members)
    }
}

/// Returns the settings that affect the meaning of ACL rules.
pub fn rule_context<'a>(core: &Core, table: &'a Table) -> RuleContext<'a> {
    RuleContext {
        commands: table,
        all_channels: core.config.acl_pubsub_default == AclPubsubDefault::Allchannels,
        forbids_password: core.config.forbids_password(),
    }
}

/// The database context in which a request's permissions are checked.
#[derive(Clone, Copy, Debug)]
pub struct Dbs {
    pub selected: usize,
    /// The number of databases on this node.
    pub count: usize,
}

impl Dbs {
    /// Between MULTI and EXEC, a queued SELECT applies to the commands after it.
    #[inline]
    pub fn of(core: &Core, client: &Client) -> Self {
        let selected = client.transaction.as_ref().and_then(|open| open.db).unwrap_or(client.db);
        Dbs { selected, count: core.keyspace.databases() }
    }

    /// Returns the databases that a request accesses.
    fn used_by(self, command: &Command, args: Args<'_>) -> Vec<DbUse> {
        let named =
            |index| Some(DbUse::Named { index, db: parse_db(args.get(index)?, self.count)? });
        match command.databases() {
            DbReach::None => Vec::new(),
            DbReach::Selected => {
                let destination = command.destination_db.and_then(|find_db| named(find_db(args)?));
                std::iter::once(DbUse::Selected(self.selected)).chain(destination).collect()
            }
            DbReach::Arguments => (1..args.len()).filter_map(named).collect(),
            DbReach::All => vec![DbUse::All(self.count)],
        }
    }
}

/// Parses a database index below `count`. An invalid index needs no permission check, because the
/// handler will reject it.
pub(super) fn parse_db(arg: &[u8], count: usize) -> Option<usize> {
    usize::try_from(parse_i64(arg)?).ok().filter(|&db| db < count)
}

/// Checks the permissions for a request from a client that is not flagged `UNRESTRICTED`.
pub(super) fn check(
    core: &mut Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
    request: &Request<'_>,
) -> Result<(), Error> {
    if entry.command.flags.contains(Flags::NO_AUTH) {
        return Ok(());
    }
    if !client.is(ClientFlags::AUTHENTICATED) {
        let is_open =
            client.may_skip_auth(&core.config) && !entry.command.flags.contains(Flags::ADMIN);
        return if is_open { Ok(()) } else { Err(Error::NoAuth) };
    }

    let Some(user) = core.acl.get(client.user) else { return Err(Error::NoAuth) };
    let dbs = Dbs::of(core, client);
    if !may_use_key(user, dbs.selected, entry, request)
        && let Err(denied) = denied(user, dbs, entry, request.args)
    {
        return Err(refuse(core, client, actor, entry, request.args, denied));
    }

    if entry.command.find_links.is_some()
        && let Some(name) = denied_link(core, user, dbs.selected, entry, request.args)
    {
        return Err(refuse(core, client, actor, entry, name.args(), Denied::Key(0)));
    }
    Ok(())
}

/// Finds a linked key that the request may change, but the user may not. Its name is returned as a
/// single argument.
#[inline(never)]
fn denied_link(
    core: &Core,
    user: &User,
    db: usize,
    entry: &Registered,
    args: Args<'_>,
) -> Option<OwnedArgs> {
    let linked = linked_keys::of_request(core, db, entry.command, args);
    let name = linked_keys::changed_names(&linked)
        .find(|name| !user.allows_one_key(usize::from(entry.id.0), db, name, Access::WRITE))?;
    Some(OwnedArgs::from_parts(std::iter::once(name)))
}

/// The fast path for single-key commands. A negative result must be confirmed with [`denied`],
/// because the key spec may declare more access than these particular arguments need.
#[inline]
fn may_use_key(user: &User, db: usize, entry: &Registered, request: &Request<'_>) -> bool {
    match (&request.key, entry.sole_key) {
        (Some((_, key)), Some(access)) => {
            user.allows_one_key(usize::from(entry.id.0), db, key.bytes(), access)
        }
        _ => false,
    }
}

/// Returns the access that a command needs if it uses exactly one key, no other database and no
/// channel. Returns `None` for all other commands.
pub(super) fn sole_key(command: &Command) -> Option<Access> {
    let has_one = command.is_routed_by_one_key()
        && command.actions.is_empty()
        && command.channels == Channels::None
        && command.databases() == DbReach::Selected
        && command.destination_db.is_none();
    if has_one { Some(access(command.keys[0].flags)) } else { None }
}

/// Returns the permissions that a user needs for a key with these flags.
pub(super) fn access(flags: KeyFlags) -> Access {
    let changes = KeyFlags::INSERT | KeyFlags::DELETE | KeyFlags::UPDATE;
    let mut access = Access::empty();
    access.set(Access::READ, flags.contains(KeyFlags::ACCESS));
    access.set(Access::WRITE, flags.intersects(changes));
    access
}

/// Collects the parts of a request that are subject to ACL rules.
fn access_request<'a>(dbs: Dbs, entry: &Registered, args: Args<'a>) -> AccessRequest<'a> {
    let mut keys = Vec::new();
    if entry.command.may_have_keys() {
        // Invalid arguments yield no keys. The handler rejects such a request later.
        let _ = keys_of(entry.command, args, KeySearch::Keys, &mut keys);
    }

    let keys = keys.iter().map(|key| KeyUse { index: key.index, access: access(key.flags) });
    AccessRequest {
        command: entry.permission(args).0,
        args,
        databases: dbs.used_by(entry.command, args),
        keys: keys.collect(),
        channels: channels(entry.command, args),
        are_patterns: entry.command.channels == Channels::SubscribePatterns,
    }
}

/// Returns the indexes of the arguments that are channels and need a permission.
fn channels(command: &Command, args: Args<'_>) -> Range<usize> {
    match command.channels {
        Channels::None | Channels::Unsubscribe => 0..0,
        Channels::Publish => 1..2,
        Channels::Subscribe | Channels::SubscribePatterns => 1..args.len(),
    }
}

/// Checks whether `user` may run a request. The error says what was denied.
pub fn denied(user: &User, dbs: Dbs, entry: &Registered, args: Args<'_>) -> Result<(), Denied> {
    if entry.command.flags.contains(Flags::NO_AUTH) {
        return Ok(());
    }
    user.check(&access_request(dbs, entry, args))
}

/// Whether a user may run a command and read every key.
pub fn allows_any_key(user: &User, dbs: Dbs, entry: &Registered, args: Args<'_>) -> bool {
    user.allows_with_prefix(&access_request(dbs, entry, args), b"", Access::READ)
}

/// Whether the user of a client may run a command.
pub fn may_run(core: &Core, client: &Client, entry: &Registered, args: Args<'_>) -> bool {
    client.is(ClientFlags::UNRESTRICTED)
        || core
            .acl
            .get(client.user)
            .is_some_and(|user| denied(user, Dbs::of(core, client), entry, args).is_ok())
}

/// Like [`may_run`], but faster for most requests. The client must be authenticated.
#[inline]
pub(super) fn permits(core: &Core, client: &Client, entry: &Registered, request: &Request) -> bool {
    client.is(ClientFlags::UNRESTRICTED)
        || core
            .acl
            .get(client.user)
            .is_some_and(|user| may_use_key(user, client.db, entry, request))
        || may_run(core, client, entry, request.args)
}

/// Records a denial in the ACL log, and returns the error for the client or script.
#[cold]
fn refuse(
    core: &mut Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
    args: Args<'_>,
    denied: Denied,
) -> Error {
    let (_, permission) = entry.permission(args);
    let (reason, object) = match denied {
        // Index 0 means that no argument names the database.
        Denied::Database(0) => (DenialReason::Database, entry.full_name.as_bytes()),
        Denied::Database(index) => (DenialReason::Database, args.at(index)),
        Denied::Command => (DenialReason::Command, permission.as_bytes()),
        Denied::Key(index) => (DenialReason::Key, args.at(index)),
        Denied::Channel(index) => (DenialReason::Channel, args.at(index)),
    };
    core.log_denied(client, actor, reason, object, None);

    let what = match denied {
        Denied::Command => {
            let user = String::from_utf8_lossy(client.user_name(&core.acl));
            format!("User {user} has no permissions to run the '{permission}' command")
        }
        Denied::Database(_) => "No permissions to access database".to_owned(),
        Denied::Key(_) => "No permissions to access a key".to_owned(),
        Denied::Channel(_) => "No permissions to access a channel".to_owned(),
    };

    let line = match actor {
        Actor::Client | Actor::Loader | Actor::Primary => format!("NOPERM {what}"),
        Actor::Script(_) => format!("ERR ACL failure in script: {what}"),
        Actor::Exec => format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {}",
            match denied {
                Denied::Command => "no permission to execute the command or subcommand",
                Denied::Database(_) => "no permission to access the database",
                Denied::Key(_) => "no permission to touch the specified keys",
                Denied::Channel(_) => {
                    "no permission to access one of the channels used as arguments"
                }
            }
        ),
    };
    Error::Custom(line.into())
}

impl<C: CoreView> Context<'_, C> {
    /// The name of the client's user. Unlike its ID, it is not reused for another user.
    pub fn user_name(&self) -> &[u8] {
        self.client.user_name(&self.core.whole().acl)
    }

    /// Whether the user may run the command, and has `access` to all keys with a prefix.
    pub fn may_use_prefix(&self, prefix: &[u8], access: Access) -> bool {
        let allows = |user: &User| {
            let dbs = Dbs::of(self.core.whole(), self.client);
            let entry = self.table.by_id(self.command_id);
            user.allows_with_prefix(&access_request(dbs, entry, self.args), prefix, access)
        };
        self.client.is(ClientFlags::UNRESTRICTED)
            || self.core.whole().acl.get(self.client.user).is_some_and(allows)
    }

    /// Whether the user may run the command, and has `access` to a key that the request does not
    /// name.
    pub fn may_use_key(&self, key: &[u8], access: Access) -> bool {
        self.may_use_key_in(self.client.db, key, access)
    }

    pub(super) fn may_use_key_in(&self, db: usize, key: &[u8], access: Access) -> bool {
        let command = usize::from(self.command_id.0);
        let allows = |user: &User| user.allows_one_key(command, db, key, access);
        self.client.is(ClientFlags::UNRESTRICTED)
            || self.core.whole().acl.get(self.client.user).is_some_and(allows)
    }

    /// Like [`Context::may_use_key`], for reading.
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.may_use_key(key, Access::READ)
    }

    /// Whether the user may run the command and read every key.
    pub fn may_read_any_key(&self) -> bool {
        self.may_use_prefix(b"", Access::READ)
    }
}

impl Context<'_> {
    /// Fails unless the user may also run `args`, a request for the command that is declared as
    /// `full_name`. This is for an option that has the effect of that command.
    pub fn check_may_run(&mut self, full_name: &str, args: Args<'_>) -> Result<(), Error> {
        if self.client.is(ClientFlags::UNRESTRICTED) {
            return Ok(());
        }

        let entry = self.table.by_declared_name(full_name.as_bytes()).expect("a declared command");
        let Some(user) = self.core.acl.get(self.client.user) else { return Err(Error::NoAuth) };
        if let Err(denied) = denied(user, Dbs::of(self.core, self.client), entry, args) {
            return Err(refuse(self.core, self.client, self.unit.actor, entry, args, denied));
        }
        Ok(())
    }
}
