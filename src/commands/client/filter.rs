//! The filters of CLIENT LIST and CLIENT KILL. A client must pass all filters. A filter replaces an
//! earlier filter with the same name. The exceptions are NOT-ID, and ID in CLIENT LIST, whose
//! values accumulate.

use std::collections::BTreeSet;

use base::numbers::parse_i64;
use base::resp::{Cursor, Error};
use clients::client::{Client, ClientFlags, ClientId};
use config::OutputClass;
use config::acl::UserId;
use engine::core::Core;
use engine::dispatch::Context;

use super::{check_cluster_wide, parse_switch};

/// The letters that FLAGS accepts. No client of this server has `u`, `i` or `E`.
const FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// The names of all filters. The filters from `ID` on also exist with the prefix `NOT-`.
const NAMES: [&str; 15] = [
    "SKIPME", "MAXAGE", "IDLE", "ID", "TYPE", "USER", "ADDR", "LADDR", "IP", "NAME", "LIB-NAME",
    "LIB-VER", "DB", "FLAGS", "CAPA",
];
/// The index of `ID` in [`NAMES`].
const FIRST_WITH_NOT: usize = 3;

/// The command that uses a filter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterPurpose {
    List,
    Kill,
}

/// All filters of one command.
#[derive(Default)]
pub(super) struct ClientFilter<'a> {
    /// The values of ID. CLIENT LIST shows the clients in this order.
    ids: Option<Vec<ClientId>>,
    /// The values of NOT-ID.
    excluded: BTreeSet<ClientId>,
    /// All filters other than ID, NOT-ID and SKIPME.
    tests: Vec<(Name, Test<'a>)>,
    /// The value of SKIPME.
    skips_caller: bool,
}

/// The name of a filter, such as `USER` or `NOT-USER`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name {
    /// One of [`NAMES`], without the prefix `NOT-`.
    word: &'static str,
    is_negated: bool,
}

/// A property that a client may have. Each variant is one filter, without its `NOT-`.
enum Test<'a> {
    Type(ClientType),
    User(UserId),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVersion(&'a [u8]),
    Db(usize),
    /// The client has all of these letters in the `flags` field of CLIENT LIST.
    Flags(&'a [u8]),
    /// The client has all of these letters in the `capa` field of CLIENT LIST.
    Capabilities(&'a [u8]),
    /// The client has been connected for at least this number of seconds.
    Age(u64),
    /// The client has been idle for at least this number of seconds.
    Idle(u64),
}

impl<'a> ClientFilter<'a> {
    /// The filter of `CLIENT KILL ip:port`.
    pub(super) fn of_address(address: &'a [u8]) -> Self {
        let name = Name { word: "ADDR", is_negated: false };
        ClientFilter { tests: vec![(name, Test::Address(address))], ..ClientFilter::default() }
    }

    /// Parses the arguments that follow `CLIENT LIST` or `CLIENT KILL`.
    pub(super) fn parse(ctx: &Context<'a>, purpose: FilterPurpose) -> Result<Self, Error> {
        let skips_caller = purpose == FilterPurpose::Kill;
        let mut filter = ClientFilter { skips_caller, ..ClientFilter::default() };
        let mut options = ctx.cursor(2);
        while let Some(word) = options.next() {
            let name = Name::parse(word).ok_or(Error::Syntax)?;
            let value = options.required()?;
            match (name.word, name.is_negated) {
                ("SKIPME", _) => filter.skips_caller = parse_switch(value, "yes", "no")?,
                ("ID", false) => {
                    // In CLIENT KILL of Redis 7.2, only the last ID counts.
                    if purpose != FilterPurpose::List {
                        filter.ids = None;
                    }
                    let ids = parse_ids(value, &mut options, purpose)?;
                    filter.ids.get_or_insert_default().extend(ids);
                }
                ("ID", true) => {
                    // NOT-ID follows the stricter ID syntax of CLIENT KILL in both commands.
                    let ids = parse_ids(value, &mut options, FilterPurpose::Kill)?;
                    filter.excluded.extend(ids);
                }
                _ => filter.set(name, Test::parse(name, value, ctx.core)?),
            }
        }

        if purpose == FilterPurpose::Kill && ctx.client.is_proxy_client() {
            for &id in filter.ids.iter().flatten() {
                check_cluster_wide(id)?;
            }
        }
        Ok(filter)
    }

    /// Adds a test, replacing any earlier one with the same name.
    fn set(&mut self, name: Name, test: Test<'a>) {
        self.tests.retain(|(known, _)| *known != name);
        self.tests.push((name, test));
    }

    /// Returns the clients that pass. An ID that was given twice yields its client twice.
    pub(super) fn select<'c>(&self, core: &'c Core, caller: &'c Client) -> Vec<&'c Client> {
        let find = |id: &ClientId| (*id == caller.id).then_some(caller).or(core.clients.by_id(*id));
        let mut clients: Vec<&Client> = match &self.ids {
            Some(ids) => ids.iter().filter_map(find).collect(),
            None => core.clients.in_order(Some(caller)).collect(),
        };

        // In proxy mode, the cluster acts as one server, which has no connections between nodes.
        let caller_id = caller.origin_id();
        if caller.is_proxy_client() {
            clients.retain(|client| !client.is_other_node());
        }

        clients.retain(|client| {
            let passes =
                |(name, test): &(Name, Test<'_>)| test.holds(core, client) != name.is_negated;
            let is_skipped =
                (self.skips_caller && client.id == caller_id) || self.excluded.contains(&client.id);
            !is_skipped && self.tests.iter().all(passes)
        });
        clients
    }
}

impl Name {
    /// Parses the name of a filter, ignoring case. Returns `None` for an unknown name.
    fn parse(arg: &[u8]) -> Option<Self> {
        let is_negated = arg.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"NOT-"));
        let (names, arg) =
            if is_negated { (&NAMES[FIRST_WITH_NOT..], &arg[4..]) } else { (&NAMES[..], arg) };
        let word = *names.iter().find(|name| arg.eq_ignore_ascii_case(name.as_bytes()))?;
        Some(Name { word, is_negated })
    }

    /// Returns the error for a letter that FLAGS or CAPA do not know.
    fn unknown_letter(self, letters: &[u8]) -> Error {
        let what = self.word.to_lowercase();
        let letters = String::from_utf8_lossy(letters);
        let filter = if self.is_negated { format!("NOT-{}", self.word) } else { "provided".into() };
        Error::err(format_args!("Unknown {what} found in the {filter} filter: {letters}"))
    }
}

/// Parses `first` and the IDs that follow it.
///
/// CLIENT LIST accepts any integer and reads up to the next filter name. CLIENT KILL accepts only
/// positive IDs and reads up to the first non-integer. The error messages match Redis 7.2.
fn parse_ids(
    first: &[u8],
    options: &mut Cursor<'_>,
    purpose: FilterPurpose,
) -> Result<Vec<ClientId>, Error> {
    let parse = |arg: &[u8]| match (purpose, parse_i64(arg)) {
        (FilterPurpose::List, Some(id)) | (FilterPurpose::Kill, Some(id @ 1..)) => {
            Ok(ClientId(id as u64))
        }
        (FilterPurpose::List, None) => Err(Error::err("Invalid client ID")),
        (FilterPurpose::Kill, _) => Err(Error::err("client-id should be greater than 0")),
    };
    let is_id = |arg: &[u8]| match purpose {
        FilterPurpose::List => Name::parse(arg).is_none(),
        FilterPurpose::Kill => parse_i64(arg).is_some(),
    };

    let mut ids = vec![parse(first)?];
    while options.peek().is_some_and(is_id) {
        ids.push(parse(options.required()?)?);
    }
    Ok(ids)
}

impl<'a> Test<'a> {
    fn parse(name: Name, value: &'a [u8], core: &Core) -> Result<Self, Error> {
        let checked_letters = |known: &[u8]| {
            let all_known = value.iter().all(|letter| known.contains(letter));
            if all_known { Ok(value) } else { Err(name.unknown_letter(value)) }
        };
        Ok(match name.word {
            "TYPE" => Test::Type(ClientType::parse(value)?),
            "USER" => Test::User(find_user(core, value)?),
            "ADDR" => Test::Address(value),
            "LADDR" => Test::LocalAddress(value),
            "IP" => Test::Ip(value),
            "NAME" => Test::Name(value),
            "LIB-NAME" => Test::LibName(value),
            "LIB-VER" => Test::LibVersion(value),
            "DB" => Test::Db(parse_db(name, value, core.keyspace.databases())?),
            "FLAGS" => Test::Flags(checked_letters(FLAG_LETTERS)?),
            "CAPA" => Test::Capabilities(checked_letters(b"r")?),
            "MAXAGE" => Test::Age(parse_seconds("maxage", value)?),
            "IDLE" => Test::Idle(parse_seconds("idle", value)?),
            _ => return Err(Error::Syntax),
        })
    }

    /// Whether the client has this property. The caller applies `NOT-`.
    fn holds(&self, core: &Core, client: &Client) -> bool {
        let seconds_since = |since_ms: u64| core.now().ms().saturating_sub(since_ms) / 1000;
        let has_all =
            |own: &str, wanted: &[u8]| wanted.iter().all(|letter| own.as_bytes().contains(letter));
        match *self {
            Test::Type(kind) => ClientType::of(client) == kind,
            Test::User(user) => client.user == user,
            Test::Address(address) => client.peer.as_bytes() == address,
            Test::LocalAddress(address) => client.local.as_bytes() == address,
            Test::Ip(ip) => ip_of(client).is_some_and(|own| own.as_bytes() == ip),
            Test::Name(name) => client.name.as_deref() == Some(name),
            Test::LibName(name) => client.lib_name.as_deref() == Some(name),
            Test::LibVersion(version) => client.lib_ver.as_deref() == Some(version),
            Test::Db(db) => client.db == db,
            Test::Flags(letters) => has_all(&client.flag_letters(&core.keyspace), letters),
            Test::Capabilities(letters) => has_all(client.capability_letters(), letters),
            Test::Age(min) => seconds_since(client.created_ms) >= min,
            Test::Idle(min) => seconds_since(client.active_ms) >= min,
        }
    }
}

/// Returns the address of a client without its port, and without the brackets of IPv6.
fn ip_of(client: &Client) -> Option<&str> {
    let (host, _) = client.peer.rsplit_once(':')?;
    (!client.is(ClientFlags::UNIX_SOCKET)).then(|| host.trim_matches(['[', ']']))
}

fn find_user(core: &Core, name: &[u8]) -> Result<UserId, Error> {
    let unknown = || Error::err(format_args!("No such user '{}'", String::from_utf8_lossy(name)));
    core.acl.by_name(name).map(|(id, _)| id).ok_or_else(unknown)
}

fn parse_db(name: Name, arg: &[u8], databases: usize) -> Result<usize, Error> {
    let what = if name.is_negated { "NOT-DB" } else { "DB" };
    let number = parse_i64(arg).and_then(|number| i32::try_from(number).ok());
    let number = number
        .ok_or_else(|| Error::err(format_args!("{what} is not an integer or out of range")))?;
    usize::try_from(number).ok().filter(|&db| db < databases).ok_or_else(|| {
        Error::err(format_args!("{what} number should be between 0 and {}", databases - 1))
    })
}

fn parse_seconds(what: &str, arg: &[u8]) -> Result<u64, Error> {
    match parse_i64(arg) {
        Some(seconds @ 1..) => Ok(seconds as u64),
        Some(_) => Err(Error::err(format_args!("{what} should be greater than 0"))),
        None => Err(Error::err(format_args!("{what} is not an integer or out of range"))),
    }
}

/// The values of the filter TYPE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Replica,
    Pubsub,
    Primary,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        let known: [(&str, ClientType); 6] = [
            ("normal", ClientType::Normal),
            ("slave", ClientType::Replica),
            ("replica", ClientType::Replica),
            ("pubsub", ClientType::Pubsub),
            ("master", ClientType::Primary),
            ("primary", ClientType::Primary),
        ];
        let found = known.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, kind)| *kind).ok_or_else(|| {
            Error::err(format_args!("Unknown client type '{}'", String::from_utf8_lossy(name)))
        })
    }

    /// Returns the type of a client. As in Redis, a client that runs MONITOR does not count as a
    /// replica.
    fn of(client: &Client) -> Self {
        if client.is_primary() {
            return ClientType::Primary;
        }
        match client.output_class() {
            OutputClass::Normal => ClientType::Normal,
            OutputClass::Replica => ClientType::Replica,
            OutputClass::Pubsub => ClientType::Pubsub,
        }
    }
}
