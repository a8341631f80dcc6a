//! The command table, which looks commands up by name or number. It is built from the declarations
//! at startup, when `rename-command` is also applied, and is immutable afterwards.
//!
//! A *container* is a command with subcommands, such as CONFIG. A lookup packs the name into two
//! integers (`Packed`) and probes a hash table. The table's *slots* have nothing to do with
//! cluster slots.

use std::ops::Range;

use base::resp::{Args, CachedReply, Error};
use base::text::{error_text, until_nul};
use config::acl::Access;

use super::command::Command;
use super::keyspec::{self, BeginSearch, Find};
use super::permissions;
use crate::core::CommandId;

/// An entry of the command table.
#[derive(Debug)]
pub struct Registered {
    pub command: &'static Command,
    pub id: CommandId,
    /// The declared name, or `container|word` for a subcommand. Renaming does not change it.
    pub full_name: &'static str,
    /// The container of a subcommand.
    pub container: Option<CommandId>,
    /// The ACL access needed, if the command uses exactly one key and no channel.
    pub(super) sole_key: Option<Access>,
    /// The name that clients use, in lower case. `None` if rename-command has removed the command.
    /// For a subcommand: its word.
    reachable_as: Option<Box<[u8]>>,
    subcommands: Range<usize>,
    /// The numbers of its [actions](Command::actions), which follow those of all commands.
    pub(super) actions: Range<usize>,
}

impl Registered {
    /// Returns the number and the name of the ACL permission that a request needs. A request for
    /// an action, such as CLUSTER SHARED FORGET, needs that action's permission. Any other request
    /// needs the permission of its command.
    pub fn permission(&self, args: Args<'_>) -> (usize, &'static str) {
        let word = args.get(1 + usize::from(self.container.is_some())).unwrap_or_default();
        for (number, name) in self.actions.clone().zip(self.command.actions) {
            if word.eq_ignore_ascii_case(&name.as_bytes()[self.full_name.len() + 1..]) {
                return (number, name);
            }
        }
        (usize::from(self.id.0), self.full_name)
    }

    /// Returns the index of the first key in `args`. Shard channels count as keys.
    #[inline]
    pub fn first_key(&self, args: Args<'_>) -> Option<usize> {
        let spec = self.command.keys.first()?;
        match (spec.begin, spec.find) {
            (BeginSearch::Index(index), Find::Range { .. }) => {
                Some(index as usize).filter(|&index| index < args.len())
            }
            _ => keyspec::first_key(self.command, args),
        }
    }

    /// Whether the command is neither a container nor a subcommand. Its name then identifies it.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.subcommands.is_empty() && self.container.is_none()
    }

    pub fn subcommand_numbers(&self) -> Range<usize> {
        self.subcommands.clone()
    }

    /// Whether clients can call the command. False after rename-command has removed it.
    pub fn is_reachable(&self) -> bool {
        self.reachable_as.is_some()
    }
}

/// The command table.
#[derive(Debug)]
pub struct Table {
    /// Sorted by number. The subcommands of a container directly follow it.
    commands: Vec<Registered>,
    /// The names of the actions of all commands, sorted by number.
    pub(super) actions: Vec<&'static str>,
    /// A hash table of the names with open addressing. At least half of the slots are free.
    slots: Box<[Slot; SLOTS]>,
    /// Number of containers and plain commands that clients can call.
    reachable: usize,
    /// The commands that `rename-command` has renamed or removed.
    renamed: Vec<CommandId>,
    /// The cached replies, by command number.
    descriptions: Box<[Description]>,
}

/// The cached COMMAND INFO and COMMAND DOCS replies for a command. Many client libraries request
/// them on every new connection.
#[derive(Debug, Default)]
pub struct Description {
    pub info: CachedReply,
    pub docs: CachedReply,
}

/// A power of two, and at least twice the number of commands and subcommands. Because it is a
/// constant, the compiler can omit bounds checks.
const SLOTS: usize = 2048;

pub const COMMANDS_MAX: usize = 704;
const _: () = assert!(2 * COMMANDS_MAX <= SLOTS);

/// A name in a form that can be compared with a few instructions. It contains all bytes of a short
/// name, but only the first eight and the last eight bytes of a name with more than 16 bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Packed {
    head: u64,
    tail: u64,
    len: u32,
    /// Number of the container, or `TOP` if the command is not a subcommand.
    container: u16,
}

/// The container number of a top-level command.
const TOP: u16 = u16::MAX;

/// Up to this length, `Packed` holds every byte of a name.
const PACKED_WHOLE: usize = 16;

/// An entry of the hash table.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    name: Packed,
    /// The command's number plus one, or 0 if the slot is free.
    taken_by: u16,
}

impl Packed {
    #[inline]
    fn new(name: &[u8], container: u16) -> Self {
        let (head, tail) = if let (Some(head), Some(tail)) = (name.first_chunk(), name.last_chunk())
        {
            (u64::from_le_bytes(*head), u64::from_le_bytes(*tail))
        } else if let (Some(head), Some(tail)) = (name.first_chunk(), name.last_chunk()) {
            (u64::from(u32::from_le_bytes(*head)), u64::from(u32::from_le_bytes(*tail)))
        } else {
            let head = match *name {
                [a, b, c] => u32::from_le_bytes([a, b, c, 0]),
                [a, b] => u32::from_le_bytes([a, b, 0, 0]),
                [a] => u32::from(a),
                _ => 0,
            };
            (u64::from(head), 0)
        };
        let (head, tail) = (to_lower(head), to_lower(tail));
        Packed { head, tail, len: name.len() as u32, container }
    }

    /// Returns the slot where the search starts. A simple hash is enough, because all names in the
    /// table are known in advance. The search for an unknown name ends at the first free slot.
    #[inline]
    fn slot(self) -> usize {
        // Multiplicative (Fibonacci) hashing. The index is taken from the high bits of the product,
        // which are mixed best.
        let len_and_container = u64::from(self.len) | u64::from(self.container) << 8;
        let mixed = (self.head ^ self.tail.rotate_left(23) ^ len_and_container)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (mixed >> 40) as usize & (SLOTS - 1)
    }
}

/// Converts the ASCII capitals among eight bytes to lower case.
#[inline]
fn to_lower(bytes: u64) -> u64 {
    // Work on all bytes in parallel. The two additions set a byte's top bit if it is at least
    // 'A' and if it is above 'Z'. Shifting that bit right by two yields the case bit, 0x20.
    const ONES: u64 = 0x0101_0101_0101_0101;
    let low_bits = bytes & (0x7F * ONES);
    let from_a = low_bits + (0x80 - b'A' as u64) * ONES;
    let past_z = low_bits + (0x7F - b'Z' as u64) * ONES;
    let capitals = (from_a ^ past_z) & !bytes & (0x80 * ONES);
    bytes | (capitals >> 2)
}

/// The error text of `rename-command`, as in Redis.
pub type RenameError = &'static str;

impl Table {
    /// Creates the table. The commands are numbered in the order of `families`.
    pub fn new(families: &[&'static [Command]]) -> Self {
        let mut commands = Vec::new();
        for command in families.iter().copied().flatten() {
            let at = commands.len();
            let subcommands = at + 1..at + 1 + command.subcommands.len();
            commands.push(register(command, at, None, subcommands.clone()));
            for (sub, at_sub) in command.subcommands.iter().zip(subcommands) {
                commands.push(register(sub, at_sub, Some(at), 0..0));
            }
        }

        let mut actions = Vec::new();
        let command_count = commands.len();
        for entry in &mut commands {
            let first = command_count + actions.len();
            entry.actions = first..first + entry.command.actions.len();
            actions.extend(entry.command.actions);
        }

        assert!(command_count + actions.len() <= COMMANDS_MAX, "COMMANDS_MAX is too small");
        let slots = Box::new([Slot::default(); SLOTS]);
        let descriptions = commands.iter().map(|_| Description::default()).collect();
        let mut table =
            Table { commands, actions, slots, reachable: 0, renamed: Vec::new(), descriptions };
        table.index();
        table
    }

    /// Hides the commands for which `is_callable` is false. They keep their numbers, so that
    /// permissions and statistics are the same on all ports.
    pub fn only(mut self, is_callable: fn(&Command) -> bool) -> Self {
        for registered in &mut self.commands {
            if !is_callable(registered.command) {
                registered.reachable_as = None;
            }
        }
        self.index();
        self
    }

    /// Leaks the table, because requests hold `'static` references to its entries.
    pub fn leak(self) -> &'static Table {
        Box::leak(Box::new(self))
    }

    pub fn description(&self, registered: &Registered) -> &Description {
        &self.descriptions[usize::from(registered.id.0)]
    }

    /// Rebuilds the hash table. Subcommands are used less often, so they are inserted last and bear
    /// the collisions.
    fn index(&mut self) {
        self.slots.fill(Slot::default());
        self.reachable = self.iter().count();

        let (tops, subcommands): (Vec<_>, Vec<_>) =
            (0..self.commands.len()).partition(|&at| self.commands[at].container.is_none());
        for at in tops.into_iter().chain(subcommands) {
            let registered = &self.commands[at];
            let container = registered.container.map_or(TOP, |id| id.0);
            if let Some(name) = &registered.reachable_as {
                let name = Packed::new(name, container);
                let mut slot = name.slot();
                while self.slots[slot].taken_by != 0 {
                    slot = (slot + 1) & (SLOTS - 1);
                }
                self.slots[slot] = Slot { name, taken_by: at as u16 + 1 };
            }
        }
    }

    /// Finds a name, in any case, among the subcommands of `container` or the [`TOP`] commands.
    #[inline]
    fn find(&self, name: &[u8], container: u16) -> Option<&Registered> {
        let packed = Packed::new(name, container);
        let mut slot = packed.slot();
        loop {
            let Slot { name: known, taken_by } = self.slots[slot];
            let at = usize::from(taken_by).checked_sub(1)?;
            if known == packed {
                let found = &self.commands[at];
                if name.len() <= PACKED_WHOLE || found.is_called(name) {
                    return Some(found);
                }
            }
            slot = (slot + 1) & (SLOTS - 1);
        }
    }

    /// Finds the command or subcommand of a request. If the request has only the name of a
    /// container, returns the container. The arity check then refuses the request, unless the
    /// container is also a command.
    #[inline(always)]
    pub fn lookup(&self, args: Args<'_>) -> Option<&Registered> {
        let found = self.find(args.at(0), TOP)?;
        if found.subcommands.is_empty() || args.len() < 2 {
            return Some(found);
        }
        self.find(args.at(1), found.id.0)
    }

    /// Like [`Table::lookup`], for a command from the log, which may also have the name that it had
    /// before `rename-command`. That directive only restricts clients: the command may have been
    /// logged earlier or by another node, and handlers log their effects under the declared names.
    ///
    /// Commands that no log contains stay hidden, such as CONFIG and EVAL. Otherwise a client could
    /// run them by making this node a replica of a server that it controls.
    #[cold]
    pub fn lookup_logged(&self, args: Args<'_>) -> Option<&Registered> {
        self.lookup(args).or_else(|| {
            let mut renamed = self.renamed.iter().map(|&id| self.by_id(id));
            let found = renamed
                .find(|entry| args.at(0).eq_ignore_ascii_case(entry.full_name.as_bytes()))?;
            let found = match args.get(1) {
                Some(word) if !found.subcommands.is_empty() => self.subcommand(found, word)?,
                _ => found,
            };
            found.command.may_be_logged().then_some(found)
        })
    }

    /// Returns the indexes of the keys of a command in the log. Shard channels do not count.
    pub fn logged_keys(&self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let entry = self.lookup_logged(args).filter(|entry| !entry.command.is_routed_by_channels());
        entry.map(|entry| super::keyspec::routed(entry.command, args)).into_iter().flatten()
    }

    /// Finds a command by the name that clients use, in any case.
    pub fn by_name(&self, name: &[u8]) -> Option<&Registered> {
        self.find(name, TOP)
    }

    /// Finds a subcommand by its word, in any case.
    pub fn subcommand(&self, container: &Registered, word: &[u8]) -> Option<&Registered> {
        self.find(word, container.id.0)
    }

    /// Finds a command by the name that clients use, or a subcommand by `container|word`.
    pub fn by_full_name(&self, name: &[u8]) -> Option<&Registered> {
        match name.iter().position(|&b| b == b'|') {
            Some(bar) => self.subcommand(self.by_name(&name[..bar])?, &name[bar + 1..]),
            None => self.by_name(name),
        }
    }

    /// Like `by_full_name`, but uses the declared names, even for renamed commands. ACL rules need
    /// this.
    pub fn by_declared_name(&self, name: &[u8]) -> Option<&Registered> {
        self.commands.iter().find(|entry| name.eq_ignore_ascii_case(entry.full_name.as_bytes()))
    }

    #[inline]
    pub fn by_id(&self, id: CommandId) -> &Registered {
        &self.commands[usize::from(id.0)]
    }

    /// Returns all commands and subcommands by number, including those that clients cannot call.
    pub fn all(&self) -> &[Registered] {
        &self.commands
    }

    /// Returns the declared full names by number.
    pub fn full_names(&self) -> Vec<&'static str> {
        self.commands.iter().map(|entry| entry.full_name).collect()
    }

    /// Iterates over the commands that clients can call, without subcommands.
    pub fn iter(&self) -> impl Iterator<Item = &Registered> + Clone {
        self.commands.iter().filter(|entry| entry.container.is_none() && entry.is_reachable())
    }

    /// Number of commands in `iter`.
    pub fn count(&self) -> usize {
        self.reachable
    }

    /// Returns the subcommands of a container that clients can call. Empty for other commands.
    pub fn subcommands(&self, of: &Registered) -> Vec<&Registered> {
        self.commands[of.subcommands.clone()].iter().filter(|entry| entry.is_reachable()).collect()
    }

    /// Implements `rename-command`: the command `from` can only be called as `to`. If `to` is
    /// empty, clients cannot call the command.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), RenameError> {
        let found = self.by_name(from).ok_or("No such command in rename-command")?;
        let at = usize::from(found.id.0);
        if self.by_name(to).is_some_and(|taken| usize::from(taken.id.0) != at) {
            return Err("Target command name already exists");
        }

        let name =
            if to.is_empty() { None } else { Some(to.to_ascii_lowercase().into_boxed_slice()) };
        self.commands[at].reachable_as = name;
        self.renamed.push(self.commands[at].id);
        self.index();
        Ok(())
    }

    /// Returns the error for a request that `lookup` did not find (`commandCheckExistence`).
    #[cold]
    pub fn not_found(&self, args: Args<'_>) -> Error {
        let name = error_text(args.at(0));
        if let (Some(_), Some(word)) = (self.by_name(args.at(0)), args.get(1)) {
            return Error::unknown_subcommand(&name, until_nul(word));
        }

        let mut shown = String::new();
        for arg in args.iter_from(1) {
            let room = NAME_SHOWN.saturating_sub(shown.len());
            if room == 0 {
                break;
            }
            shown.push_str(&format!("'{}' ", error_text(&arg[..arg.len().min(room)])));
        }

        let name = error_text(&args.at(0)[..args.at(0).len().min(NAME_SHOWN)]);
        Error::err(format_args!("unknown command '{name}', with args beginning with: {shown}"))
    }
}

/// The error shows at most this many bytes of the name of an unknown command. The same limit
/// applies to its arguments together.
const NAME_SHOWN: usize = 128;

impl Registered {
    /// Compares the whole name, for names that are too long for `Packed`.
    #[cold]
    fn is_called(&self, name: &[u8]) -> bool {
        self.reachable_as.as_ref().is_some_and(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Creates the entry for the command with the number `at`.
fn register(
    command: &'static Command,
    at: usize,
    container: Option<usize>,
    subcommands: Range<usize>,
) -> Registered {
    Registered {
        command,
        id: CommandId(at as u16),
        full_name: command.full_name,
        container: container.map(|at| CommandId(at as u16)),
        sole_key: permissions::sole_key(command),
        reachable_as: Some(command.name().as_bytes().into()),
        subcommands,
        actions: 0..0,
    }
}

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;
    use crate::dispatch::Context;
    use crate::dispatch::declare::*;

    fn nothing(_: &mut Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    const SUBS: &[Command] =
        &[Command::new("conf|get", 3, nothing), Command::new("conf|set", -3, nothing)];
    const COMMANDS: &[Command] = &[
        Command::new("get", 2, nothing),
        Command::container("conf", SUBS),
        Command::new("x", 1, nothing),
        Command::new("georadiusbymember", -6, nothing),
        Command::new("georadiusbymembee", -6, nothing),
        Command::new("georadiusXymember_ro", -6, nothing),
    ];

    fn found(table: &Table, request: &str) -> Option<&'static str> {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        table.lookup(args.args()).map(|registered| registered.full_name)
    }

    fn error(table: &Table, request: &str) -> String {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        table.not_found(args.args()).to_string()
    }

    #[test]
    fn names_match_completely_and_in_any_case() {
        let table = Table::new(&[COMMANDS]);
        for name in ["get", "GET", "gEt", "x", "X", "GeoRadiusByMember", "georadiusbymembee"] {
            let lower = name.to_lowercase();
            assert_eq!(found(&table, name).map(str::to_owned), Some(lower), "{name}");
        }
        for name in ["", "ge", "gett", "G\u{5}T", "g\u{85}t", "georadius#ymember", "g", "y", "\0"] {
            assert_eq!(found(&table, name), None, "{name}");
        }
    }

    #[test]
    fn a_subcommand_is_found_by_the_word_after_its_container_only() {
        let table = Table::new(&[COMMANDS]);
        assert_eq!(found(&table, "CONF GET x"), Some("conf|get"));
        assert_eq!(found(&table, "conf"), Some("conf"));
        assert_eq!(found(&table, "get get"), Some("get"));
        for request in ["conf x", "set", "conf|get", "conf conf", "conf nosuch"] {
            assert_eq!(found(&table, request), None, "{request}");
        }
        let full = |name: &str| table.by_full_name(name.as_bytes()).map(|r| r.full_name);
        assert_eq!(full("CONF|set"), Some("conf|set"));
        assert_eq!((full("get|set"), full("conf|get|x"), full("")), (None, None, None));
    }

    #[test]
    fn commands_are_numbered_in_the_order_of_their_declaration() {
        let table = Table::new(&[COMMANDS]);
        assert_eq!(table.full_names()[..4], ["get", "conf", "conf|get", "conf|set"]);
        for (at, registered) in table.all().iter().enumerate() {
            assert_eq!(usize::from(registered.id.0), at);
            assert_eq!(table.by_id(registered.id).full_name, registered.full_name);
        }
        assert_eq!(table.count(), COMMANDS.len());
    }

    #[test]
    fn renaming_changes_only_the_name_that_clients_use() {
        let mut table = Table::new(&[COMMANDS]);
        assert!(table.rename(b"nosuch", b"y").is_err() && table.rename(b"conf|get", b"y").is_err());
        assert!(table.rename(b"get", b"X").is_err());
        assert_eq!(table.rename(b"GET", b"My-Get"), Ok(()));
        assert_eq!(table.rename(b"conf", b"a much longer name than before"), Ok(()));
        assert_eq!(table.rename(b"x", b""), Ok(()));
        assert_eq!(found(&table, "MY-get k"), Some("get"));
        assert_eq!(
            (found(&table, "get"), found(&table, "conf get"), found(&table, "x")),
            (None, None, None)
        );
        let long = table.by_name(b"A much longer name than before").map(|r| r.full_name);
        assert_eq!(long, Some("conf"));
        assert_eq!(table.count(), COMMANDS.len() - 1);
        assert!(table.by_declared_name(b"GET").is_some() && table.by_declared_name(b"x").is_some());
    }

    #[test]
    fn errors_for_unknown_commands_have_a_limited_length() {
        let table = Table::new(&[COMMANDS]);
        assert_eq!(error(&table, "coNf no"), "ERR unknown subcommand 'no'. Try CONF HELP.");
        assert_eq!(
            error(&table, "nosuch a b"),
            "ERR unknown command 'nosuch', with args beginning with: 'a' 'b' "
        );
        let long = "n".repeat(10_000);
        assert!(error(&table, &format!("{long} {long} {long}")).len() < 400);
    }

    #[test]
    fn the_first_key_has_a_fixed_index_or_is_searched() {
        static PLAIN: Command = Command::new("c", -1, nothing).keys(&[KeySpec::key(1, &[RO])]);
        static COUNTED: Command =
            Command::new("c", -1, nothing).keys(&[KeySpec::counted(2, &[RO])]);
        let first = |command: &'static Command, request: &str| {
            let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
            register(command, 0, None, 0..0).first_key(args.args())
        };
        assert_eq!((first(&PLAIN, "c a"), first(&PLAIN, "c")), (Some(1), None));
        assert_eq!((first(&COUNTED, "c s 1 a"), first(&COUNTED, "c s 0")), (Some(3), None));
    }
}
