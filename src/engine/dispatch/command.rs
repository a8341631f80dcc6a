//! Command declarations, and the properties derived from them: implied ACL categories, the legacy
//! key range and `movablekeys`. They drive COMMAND, cluster redirection, MULTI, scripts and
//! client-side caching.
//!
//! The *gates* are the checks that run before a handler ([`super::gates`]). A *container* is a
//! command with subcommands, such as CONFIG, and a *family* is a source file's table of commands.

use base::resp::{Args, Error};
use bitflags::bitflags;
use config::module_registry;

use super::audit_log::{self, Audit};
use super::context::Context;
use super::keyspec::{self, KeyRange, KeyRef, KeySpec};
use super::proxy::Policy;
use super::scripts::undo::Footprint;
use crate::core::ModuleCore;
use crate::dispatch::linked_keys::{FindLinks, FindStoredLinks};

/// Runs a command. A handler parses all arguments before it changes data or replies. So if it
/// returns an error, this error is the whole reply.
pub type Handler = fn(&mut Context<'_>) -> Result<(), Error>;

/// Like [`Handler`], for a command of a module.
pub type ModuleHandler = fn(&mut Context<'_, ModuleCore>) -> Result<(), Error>;

/// Finds keys that the key specs cannot describe. The arguments may be invalid, which the handler
/// reports later.
pub type FindKeys = fn(Args<'_>, &mut Vec<KeyRef>);

/// Finds the argument that names the database to which a command writes a key. The arguments may be
/// invalid, which the handler reports later.
pub type FindDb = fn(Args<'_>) -> Option<usize>;

bitflags! {
    /// Properties of a command, in the order of COMMAND INFO. Most of them decide when the command
    /// may run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub struct Flags: u64 {
        /// May change the data set.
        const WRITE = 1 << 0;
        /// Reads keys without changing them.
        const READONLY = 1 << 1;
        /// May need more memory. Refused if maxmemory is exceeded.
        const DENYOOM = 1 << 2;
        /// Administration.
        const ADMIN = 1 << 3;
        /// Works on channels.
        const PUBSUB = 1 << 4;
        /// Refused in scripts.
        const NOSCRIPT = 1 << 5;
        /// May wait for another client.
        const BLOCKING = 1 << 6;
        /// Allowed while the data set is loading.
        const LOADING = 1 << 7;
        /// Allowed on a replica without a valid link to its primary.
        const STALE = 1 << 8;
        /// MONITOR does not show it.
        const SKIP_MONITOR = 1 << 9;
        /// Never appears in the slow log.
        const SKIP_SLOWLOG = 1 << 10;
        /// In a cluster: runs as if the client had sent ASKING before.
        const ASKING = 1 << 11;
        /// Constant or logarithmic time.
        const FAST = 1 << 12;
        /// Allowed before authentication.
        const NO_AUTH = 1 << 13;
        /// May be sent to replicas although it is not a write command (PUBLISH, scripts, PFCOUNT).
        /// Not shown by COMMAND INFO.
        const MAY_REPLICATE = 1 << 14;
        /// May be called without keys although it has key specs.
        const NO_MANDATORY_KEYS = 1 << 15;
        /// Allowed only if enable-debug-command permits it. Not shown by COMMAND INFO.
        const PROTECTED = 1 << 16;
        /// Refused during an asynchronous load.
        const NO_ASYNC_LOADING = 1 << 17;
        /// Refused in a transaction.
        const NO_MULTI = 1 << 18;
        /// The legacy range does not cover all keys. Derived from the key specs, never declared.
        const MOVABLEKEYS = 1 << 19;
        /// Allowed while a script runs too long.
        const ALLOW_BUSY = 1 << 20;
        /// Uses keys that are not among its arguments (RANDOMKEY, SCAN). Not shown by COMMAND INFO.
        const TOUCHES_ARBITRARY_KEYS = 1 << 21;
        /// Runs between MULTI and EXEC instead of being queued (EXEC, DISCARD, WATCH and others).
        /// Not shown by COMMAND INFO.
        const RUNS_IN_MULTI = 1 << 22;
        /// Runs the commands that MULTI queued (EXEC). The gates use the flags of all queued
        /// commands. Not shown by COMMAND INFO.
        const RUNS_QUEUE = 1 << 23;
        /// In a cluster: runs on this node while the slot of its keys is being moved (MIGRATE). Not
        /// shown by COMMAND INFO.
        const MOVES_KEYS = 1 << 24;
        /// Applies to the next command only (ASKING). Not shown by COMMAND INFO.
        const SETS_ASKING = 1 << 25;
        /// The command does not write, but is still refused while snapshots fail (PING). So
        /// monitoring tools notice the failure. Not shown by COMMAND INFO.
        const SHOWS_DISK_ERRORS = 1 << 26;
        /// Allowed in subscribed mode under RESP2, where replies and messages share one format. Not
        /// shown by COMMAND INFO.
        const SUBSCRIBER = 1 << 27;
        /// Runs the script in its first argument. The flags that the script declares apply. Not
        /// shown by COMMAND INFO.
        const RUNS_TEXT = 1 << 28;
        /// Like RUNS_TEXT, but its first argument is the SHA-1 of a script.
        const RUNS_NAMED = 1 << 29;
        /// Like RUNS_TEXT, but its first argument is the name of a function.
        const RUNS_FUNCTION = 1 << 30;
        /// Runs a script of any kind.
        const RUNS_SCRIPT =
            Self::RUNS_TEXT.bits() | Self::RUNS_NAMED.bits() | Self::RUNS_FUNCTION.bits();
        /// Modifies its keys, although Redis's key specs require no write permission (XREADGROUP,
        /// PFCOUNT). Not shown by COMMAND INFO.
        const EDITS_READ_KEYS = 1 << 31;
        /// Selects the database in its first argument (SELECT). Not shown by COMMAND INFO.
        const SELECTS_DB = 1 << 32;
        /// May read keys that are not among its arguments (KEYS, SORT with BY). Not shown by
        /// COMMAND INFO.
        const READS_OTHER_KEYS = 1 << 33;
        /// May read and change keys that are not among its arguments (FLUSHDB). Not shown by
        /// COMMAND INFO.
        const CHANGES_OTHER_KEYS = 1 << 34;
        /// Starts a per-node batch on a proxy link (CLIENT FORWARD). Not shown by COMMAND INFO.
        const BEGINS_NODE_BATCH = 1 << 35;
        /// Must not be retried, because that would skip rows (FT.CURSOR READ). Not shown by COMMAND
        /// INFO.
        const MOVES_CURSOR = 1 << 39;
        /// In proxy mode, may change cluster-wide items (`sharing/`). Not shown by COMMAND INFO.
        const SHARES = 1 << 40;
        /// A write that a standby accepts (CHANGES APPLY, DEMOTE and PROMOTE). It is not in
        /// `@write`, which applications have. Not shown by COMMAND INFO.
        const CONTROLS_STANDBY = 1 << 45;
    }
}

bitflags! {
    /// ACL categories, in the order of ACL CAT.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub struct Categories: u32 {
        /// Keys of any type, and databases.
        const KEYSPACE = 1 << 0;
        /// Reads keys. Implied by READONLY, except for scripts.
        const READ = 1 << 1;
        /// Writes keys. Implied by WRITE.
        const WRITE = 1 << 2;
        const SET = 1 << 3;
        const SORTEDSET = 1 << 4;
        const LIST = 1 << 5;
        const HASH = 1 << 6;
        const STRING = 1 << 7;
        /// Bit operations on strings.
        const BITMAP = 1 << 8;
        const HYPERLOGLOG = 1 << 9;
        const GEO = 1 << 10;
        const STREAM = 1 << 11;
        /// Channels. Implied by PUBSUB.
        const PUBSUB = 1 << 12;
        /// Administration. Implied by ADMIN.
        const ADMIN = 1 << 13;
        /// Implied by FAST.
        const FAST = 1 << 14;
        /// Implied if the command is not FAST.
        const SLOW = 1 << 15;
        /// Implied by BLOCKING.
        const BLOCKING = 1 << 16;
        /// Risky for the whole server. Implied by ADMIN.
        const DANGEROUS = 1 << 17;
        /// The client's own connection, or other connections.
        const CONNECTION = 1 << 18;
        const TRANSACTION = 1 << 19;
        const SCRIPTING = 1 << 20;
    }
}

/// The flags that COMMAND INFO shows, with their names.
const SHOWN_FLAGS: &[(Flags, &str)] = &[
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::ASKING, "asking"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::MOVABLEKEYS, "movablekeys"),
    (Flags::ALLOW_BUSY, "allow_busy"),
];

impl Flags {
    /// Returns the names that COMMAND INFO shows.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        SHOWN_FLAGS.iter().filter(move |(flag, _)| self.contains(*flag)).map(|&(_, name)| name)
    }
}

/// The categories that do not come from modules.
const CATEGORIES: &[(Categories, &str)] = &[
    (Categories::KEYSPACE, "keyspace"),
    (Categories::READ, "read"),
    (Categories::WRITE, "write"),
    (Categories::SET, "set"),
    (Categories::SORTEDSET, "sortedset"),
    (Categories::LIST, "list"),
    (Categories::HASH, "hash"),
    (Categories::STRING, "string"),
    (Categories::BITMAP, "bitmap"),
    (Categories::HYPERLOGLOG, "hyperloglog"),
    (Categories::GEO, "geo"),
    (Categories::STREAM, "stream"),
    (Categories::PUBSUB, "pubsub"),
    (Categories::ADMIN, "admin"),
    (Categories::FAST, "fast"),
    (Categories::SLOW, "slow"),
    (Categories::BLOCKING, "blocking"),
    (Categories::DANGEROUS, "dangerous"),
    (Categories::CONNECTION, "connection"),
    (Categories::TRANSACTION, "transaction"),
    (Categories::SCRIPTING, "scripting"),
];
const CATEGORIES_UP_TO_STRING: usize = 8;

impl Categories {
    /// Every category with its name, in the order of ACL CAT.
    pub fn named() -> impl Iterator<Item = (Categories, &'static str)> + Clone {
        // Redis lists the categories of its newer core types after `string`.
        let (front, back) = CATEGORIES.split_at(CATEGORIES_UP_TO_STRING);
        let is_native = |name| {
            module_registry::included()
                .iter()
                .any(|module| module.is_native && module.groups.contains(&name))
        };
        let native = Categories::of_modules().filter(move |&(_, name)| is_native(name));
        let others = Categories::of_modules().filter(move |&(_, name)| !is_native(name));
        front.iter().copied().chain(native).chain(back.iter().copied()).chain(others)
    }

    /// The categories of the modules, which take the bits after those of [`CATEGORIES`].
    fn of_modules() -> impl Iterator<Item = (Categories, &'static str)> + Clone {
        let bits = (CATEGORIES.len()..).map(|bit| Categories::from_bits_retain(1 << bit));
        bits.zip(
            module_registry::included().iter().flat_map(|module| module.groups.iter().copied()),
        )
    }

    /// Returns the names of the categories, without the `@`.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Categories::named().filter(move |(bit, _)| self.contains(*bit)).map(|(_, name)| name)
    }

    /// Returns the category with this name. The name has no `@` and may be in any case.
    pub fn by_name(name: &[u8]) -> Option<Categories> {
        let found =
            Categories::named().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(category, _)| category)
    }
}

/// The command group that COMMAND DOCS reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Geo,
    Stream,
    Bitmap,
    Sentinel,
    /// The commands of a module, with one of the module's `groups`.
    Extension(&'static str),
}

impl Group {
    pub fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hash => "hash",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::HyperLogLog => "hyperloglog",
            Group::Cluster => "cluster",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Bitmap => "bitmap",
            Group::Sentinel => "sentinel",
            Group::Extension(name) => name,
        }
    }
}

/// How a command uses channels. ACL rules depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    None,
    /// Publishes to its first argument.
    Publish,
    /// Subscribes to all arguments.
    Subscribe,
    /// Subscribes to all arguments, which are patterns.
    SubscribePatterns,
    /// Ends subscriptions. This needs no permission.
    Unsubscribe,
}

/// The databases that a command reads or changes. The user needs permission for all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DbReach {
    None,
    /// The database that the client has selected, and the `destination_db` of the command.
    Selected,
    /// Each argument is a database.
    Arguments,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deprecated {
    pub since: &'static str,
    /// The replacement, in Markdown.
    pub replaced_by: &'static str,
}

/// One command or subcommand, as its family declares it.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The name in lower case, or `container|word` for a subcommand.
    pub full_name: &'static str,
    /// If positive, the exact number of arguments, including the name and the word of a subcommand.
    /// If negative, the minimum number.
    pub arity: i32,
    pub handler: Handler,
    /// For a command of a module: the function that `handler` calls.
    module_handler: Option<ModuleHandler>,
    /// The properties that the gates check.
    pub flags: Flags,
    /// The categories that the flags do not imply. `acl_categories` returns all categories.
    declared_categories: Categories,
    /// Which arguments are keys, and how the command uses them.
    pub keys: &'static [KeySpec],
    /// The keys as one range, for old clients. It may not cover all keys.
    pub legacy_range: KeyRange,
    /// Finds the keys that `keys` cannot describe.
    pub find_keys: Option<FindKeys>,
    /// Finds the keys that the command reaches through the values of its named keys.
    pub find_links: Option<FindLinks>,
    /// Finds the links of a value that the arguments carry in the encoding of a module.
    pub find_stored_links: Option<FindStoredLinks>,
    /// Finds the argument that names a second database, as in MOVE and COPY.
    pub destination_db: Option<FindDb>,
    /// Index of an argument that is usually looked up in the value of the first key, such as a hash
    /// field. The element is prefetched. 0 if there is no such argument.
    pub element: usize,
    /// Which arguments are channels.
    pub channels: Channels,
    /// `None` if the keys and flags imply the databases. Use [`Command::databases`] to read this.
    declared_reach: Option<DbReach>,
    /// Hints for clients and proxies.
    pub tips: &'static [&'static str],
    /// How proxy mode routes the command.
    pub policy: Policy,
    pub footprint: Footprint,
    /// The version of Redis that introduced the command.
    pub since: &'static str,
    /// The family that COMMAND DOCS names.
    pub group: Group,
    /// The purpose of the command in one line.
    pub summary: &'static str,
    /// The arguments in the notation of `syntax.rs`.
    pub syntax: &'static str,
    /// The time complexity. Empty if not declared.
    pub complexity: &'static str,
    /// Set if clients should use another command.
    pub deprecated: Option<Deprecated>,
    /// Whether the command is only for the server's own use (`syscmd`).
    pub internal: bool,
    /// For an audited command: what is logged, and the handler that runs afterwards.
    pub(super) audit: Option<(Audit, Handler)>,
    /// See [`Command::actions`].
    pub(super) actions: &'static [&'static str],
    /// The subcommands. A command with subcommands is a container.
    pub subcommands: &'static [Command],
}

/// Declares a command: first `Command::new(…)`, then one call per property. All calls run at
/// compile time.
impl Command {
    pub const fn new(full_name: &'static str, arity: i32, handler: Handler) -> Self {
        Command {
            full_name,
            arity,
            handler,
            module_handler: None,
            flags: Flags::empty(),
            declared_categories: Categories::empty(),
            keys: &[],
            legacy_range: KeyRange::NONE,
            find_keys: None,
            find_links: None,
            find_stored_links: None,
            destination_db: None,
            element: 0,
            channels: Channels::None,
            declared_reach: None,
            tips: &[],
            policy: Policy::ByKeys,
            footprint: Footprint::Value,
            since: "1.0.0",
            group: Group::Generic,
            summary: "",
            syntax: "",
            complexity: "",
            deprecated: None,
            internal: false,
            audit: None,
            actions: &[],
            subcommands: &[],
        }
    }

    /// Creates a command of a module, whose handler sees only a part of the node.
    pub const fn of_module(full_name: &'static str, arity: i32, handler: ModuleHandler) -> Self {
        let mut command = Command::new(full_name, arity, |ctx| {
            let handler = ctx.command.module_handler.expect("`of_module` has set it");
            handler(&mut ctx.viewed(ModuleCore::of_mut))
        });
        command.module_handler = Some(handler);
        command
    }

    /// Creates a command that can only be called with a subcommand.
    pub const fn container(name: &'static str, subcommands: &'static [Command]) -> Self {
        Command::new(name, -2, container).subcommands(subcommands)
    }

    pub const fn flags(mut self, flags: &[Flags]) -> Self {
        let mut i = 0;
        while i < flags.len() {
            self.flags = self.flags.union(flags[i]);
            i += 1;
        }
        self
    }

    /// Adds categories that the flags do not imply.
    pub const fn categories(mut self, categories: &[Categories]) -> Self {
        let mut i = 0;
        while i < categories.len() {
            self.declared_categories = self.declared_categories.union(categories[i]);
            i += 1;
        }
        self
    }

    /// Sets the key specs, and derives the legacy range and MOVABLEKEYS from them.
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        let (range, movable) = keyspec::legacy_range(keys);
        self.legacy_range = range;
        if movable {
            self.flags = self.flags.union(Flags::MOVABLEKEYS);
        }
        self
    }

    /// Sets the argument that is looked up in the value of the first key.
    pub const fn element(mut self, index: usize) -> Self {
        self.element = index;
        self
    }

    pub const fn find_keys(mut self, find_keys: FindKeys) -> Self {
        self.find_keys = Some(find_keys);
        self
    }

    pub const fn linked_keys(mut self, find_links: FindLinks) -> Self {
        self.find_links = Some(find_links);
        self
    }

    pub const fn stored_links(mut self, find_links: FindStoredLinks) -> Self {
        self.find_stored_links = Some(find_links);
        self
    }

    pub const fn destination_db(mut self, find_db: FindDb) -> Self {
        self.destination_db = Some(find_db);
        self
    }

    pub const fn channels(mut self, channels: Channels) -> Self {
        self.channels = channels;
        self
    }

    pub const fn reach(mut self, reach: DbReach) -> Self {
        self.declared_reach = Some(reach);
        self
    }

    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub const fn footprint(mut self, footprint: Footprint) -> Self {
        self.footprint = footprint;
        self
    }

    pub const fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    pub const fn since(mut self, since: &'static str, group: Group) -> Self {
        self.since = since;
        self.group = group;
        self
    }

    pub const fn summary(mut self, summary: &'static str) -> Self {
        self.summary = summary;
        self
    }

    pub const fn syntax(mut self, syntax: &'static str) -> Self {
        self.syntax = syntax;
        self
    }

    pub const fn complexity(mut self, complexity: &'static str) -> Self {
        self.complexity = complexity;
        self
    }

    pub const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Self {
        self.deprecated = Some(Deprecated { since, replaced_by });
        self
    }

    pub const fn internal(mut self) -> Self {
        self.internal = true;
        self
    }

    /// Writes the calls of the command to the server log. Declare this for a command that deletes
    /// data in bulk, or changes the configuration, the users or the topology.
    pub const fn audited(mut self, audit: Audit) -> Self {
        self.audit = Some((audit, self.handler));
        self.handler = audit_log::run;
        self
    }

    /// Declares the values of the first argument that need an ACL permission of their own, each as
    /// `full name|word`. Use this for the words that change something, if a user who only reads
    /// needs the others. A rule that allows just this command does not allow its actions.
    pub const fn actions(mut self, actions: &'static [&'static str]) -> Self {
        self.actions = actions;
        self
    }

    pub const fn subcommands(mut self, subcommands: &'static [Command]) -> Self {
        self.subcommands = subcommands;
        self
    }
}

/// Properties derived from the declaration.
impl Command {
    /// Returns the name. For a subcommand, this is only the word after the `|`.
    pub fn name(&self) -> &'static str {
        self.full_name.split_once('|').map_or(self.full_name, |(_, word)| word)
    }

    /// Whether the first argument chooses a subcommand, as in CONFIG GET.
    pub fn is_container(&self) -> bool {
        !self.subcommands.is_empty()
    }

    /// Returns all categories, including those that the flags imply (Redis:
    /// `setImplicitACLCategories`).
    pub fn acl_categories(&self) -> Categories {
        let mut categories = self.declared_categories;
        if let Group::Extension(group) = self.group {
            let category = Categories::of_modules().find(|(_, name)| *name == group);
            categories.extend(category.map(|(bit, _)| bit));
        }
        if self.flags.contains(Flags::READONLY) && !categories.contains(Categories::SCRIPTING) {
            categories |= Categories::READ;
        }
        for (flag, implied) in [
            (Flags::WRITE, Categories::WRITE),
            (Flags::ADMIN, Categories::ADMIN | Categories::DANGEROUS),
            (Flags::PUBSUB, Categories::PUBSUB),
            (Flags::FAST, Categories::FAST),
            (Flags::BLOCKING, Categories::BLOCKING),
        ] {
            if self.flags.contains(flag) {
                categories |= implied;
            }
        }
        if self.flags.contains(Flags::CONTROLS_STANDBY) {
            categories -= Categories::WRITE;
        }
        if !categories.contains(Categories::FAST) {
            categories |= Categories::SLOW;
        }
        categories
    }

    /// Returns the databases that the command uses. A command that changes keys not named in its
    /// arguments is assumed to use all of them, unless it declares otherwise.
    pub fn databases(&self) -> DbReach {
        let data = Categories::KEYSPACE | Categories::READ | Categories::WRITE;
        let uses_data = self.may_have_keys()
            || self.flags.contains(Flags::READS_OTHER_KEYS)
            || self.acl_categories().intersects(data);
        match self.declared_reach {
            Some(reach) => reach,
            None if self.flags.contains(Flags::CHANGES_OTHER_KEYS) => DbReach::All,
            None if uses_data => DbReach::Selected,
            None => DbReach::None,
        }
    }

    /// Whether the arity allows `count` arguments, including the name.
    #[inline]
    pub fn arity_fits(&self, count: usize) -> bool {
        let required = self.arity.unsigned_abs() as usize;
        count == required || (self.arity < 0 && count > required)
    }

    /// Whether arguments of the command decide which node of a cluster serves it.
    #[inline]
    pub fn is_routed(&self) -> bool {
        !self.keys.is_empty() || self.find_keys.is_some()
    }

    /// Whether exactly one argument decides which node of a cluster serves the command.
    #[inline]
    pub fn is_routed_by_one_key(&self) -> bool {
        let KeyRange { first, last, .. } = self.legacy_range;
        first > 0 && first == last && !self.flags.contains(Flags::MOVABLEKEYS)
    }

    /// Whether channels decide which node of a cluster serves the command (SPUBLISH, SSUBSCRIBE,
    /// SUNSUBSCRIBE).
    pub fn is_routed_by_channels(&self) -> bool {
        self.flags.contains(Flags::PUBSUB) && self.is_routed()
    }

    /// Whether the command gives the log its structure, instead of changing data.
    pub fn is_log_framing(&self) -> bool {
        matches!(self.full_name, "select" | "multi" | "exec" | "ping" | "cluster|syncslots")
    }

    /// Whether the command can appear in an AOF or a replication stream. Scripts and MIGRATE
    /// cannot, because their effects are logged instead.
    pub fn may_be_logged(&self) -> bool {
        let is_propagated = self.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            && !self.flags.intersects(Flags::RUNS_SCRIPT | Flags::MOVES_KEYS);
        is_propagated || self.is_log_framing()
    }

    /// Whether any call of the command can name a key.
    pub fn may_have_keys(&self) -> bool {
        self.find_keys.is_some() || self.keys.iter().any(KeySpec::is_key)
    }
}

/// The handler of a container. It never runs, because the arity check refuses a request without a
/// subcommand.
fn container(ctx: &mut Context<'_>) -> Result<(), Error> {
    Err(Error::WrongArity(ctx.command.full_name.into()))
}
