//! Key specs, which describe where a command's keys are and how it uses them. They are needed for
//! redirection, ACL checks, prefetching and COMMAND GETKEYS.
//!
//! The arguments come from clients and have not been validated, so this code must never panic on
//! them and must check every count that they contain.
//!
//! As in Redis, a [`KeySpec`] has two steps: [`BeginSearch`] finds a starting argument, and
//! [`Find`] selects the keys from there. [`keys_of`] returns a request's keys with their flags, and
//! [`routed`] only the positions that decide its slot.

use std::iter::StepBy;
use std::ops::Range;

use base::numbers::parse_i64;
use base::resp::Args;
use bitflags::bitflags;

use super::command::Command;

bitflags! {
    /// How a command uses a key.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub struct KeyFlags: u16 {
        /// Reads the value or its metadata, and changes nothing.
        const RO = 1 << 0;
        /// Modifies the value or its metadata.
        const RW = 1 << 1;
        /// Overwrites the value without reading it.
        const OW = 1 << 2;
        /// Deletes the key.
        const RM = 1 << 3;
        /// Returns or copies user data of the value.
        const ACCESS = 1 << 4;
        /// Changes user data based on the old data.
        const UPDATE = 1 << 5;
        /// Only adds user data.
        const INSERT = 1 << 6;
        /// Deletes user data.
        const DELETE = 1 << 7;
        /// Not a key, but routed like a key (shard channels).
        const NOT_KEY = 1 << 8;
        /// The spec may not find all keys.
        const INCOMPLETE = 1 << 9;
        /// The arguments decide how the key is used.
        const VARIABLE_FLAGS = 1 << 10;
    }
}

/// Every key flag with its name, in the order of COMMAND INFO.
const KEY_FLAG_NAMES: &[(KeyFlags, &str)] = &[
    (KeyFlags::RO, "RO"),
    (KeyFlags::RW, "RW"),
    (KeyFlags::OW, "OW"),
    (KeyFlags::RM, "RM"),
    (KeyFlags::ACCESS, "access"),
    (KeyFlags::UPDATE, "update"),
    (KeyFlags::INSERT, "insert"),
    (KeyFlags::DELETE, "delete"),
    (KeyFlags::NOT_KEY, "not_key"),
    (KeyFlags::INCOMPLETE, "incomplete"),
    (KeyFlags::VARIABLE_FLAGS, "variable_flags"),
];

impl KeyFlags {
    /// The names that COMMAND INFO shows.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        KEY_FLAG_NAMES.iter().filter(move |(flag, _)| self.contains(*flag)).map(|&(_, name)| name)
    }
}

/// Where the search for keys begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginSearch {
    /// At this argument. The command's name has index 0.
    Index(u32),
    /// After a keyword.
    Keyword {
        /// The keyword in capitals.
        word: &'static str,
        /// The argument where the search starts. If negative, it is counted from the end, and the
        /// search goes backwards.
        start_from: i32,
    },
    Unknown,
}

/// Which arguments are keys. The indexes are relative to the position found by [`BeginSearch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Every `step`th argument up to `last`.
    Range {
        /// The last key. If negative, it is counted from the end of the arguments: -1 is the last
        /// argument.
        last: i32,
        step: u32,
        /// If `last` is negative, this can limit the keys to a part of the remaining arguments: 2
        /// means the first half, 3 the first third. 0 and 1 mean no limit.
        limit: u32,
    },
    /// An argument contains the number of keys.
    KeyNum {
        /// The argument with the number of keys.
        count_at: u32,
        /// The first key.
        first: u32,
        step: u32,
    },
    Unknown,
}

/// Describes one or more keys of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    pub flags: KeyFlags,
    pub begin: BeginSearch,
    pub find: Find,
    /// A remark that COMMAND INFO shows. May be empty.
    pub note: &'static str,
}

impl KeySpec {
    const fn new(begin: BeginSearch, find: Find, flags: &[KeyFlags]) -> Self {
        let mut combined = KeyFlags::empty();
        let mut i = 0;
        while i < flags.len() {
            combined = combined.union(flags[i]);
            i += 1;
        }
        KeySpec { flags: combined, begin, find, note: "" }
    }

    /// One key: the argument at `index`.
    pub const fn key(index: u32, flags: &[KeyFlags]) -> Self {
        KeySpec::range(index, 0, 1, flags)
    }

    /// Every `step`th argument from `index` on. [`Find::Range`] describes `last`.
    pub const fn range(index: u32, last: i32, step: u32, flags: &[KeyFlags]) -> Self {
        KeySpec::new(BeginSearch::Index(index), Find::Range { last, step, limit: 0 }, flags)
    }

    /// Several keys. The argument at `index` says how many keys follow it.
    pub const fn counted(index: u32, flags: &[KeyFlags]) -> Self {
        let find = Find::KeyNum { count_at: 0, first: 1, step: 1 };
        KeySpec::new(BeginSearch::Index(index), find, flags)
    }

    /// Like [`KeySpec::counted`], but a value follows each key.
    pub const fn counted_pairs(index: u32, flags: &[KeyFlags]) -> Self {
        let find = Find::KeyNum { count_at: 0, first: 1, step: 2 };
        KeySpec::new(BeginSearch::Index(index), find, flags)
    }

    /// One key after a keyword. [`BeginSearch::Keyword`] describes `start_from`.
    pub const fn after(word: &'static str, start_from: i32, flags: &[KeyFlags]) -> Self {
        let find = Find::Range { last: 0, step: 1, limit: 0 };
        KeySpec::new(BeginSearch::Keyword { word, start_from }, find, flags)
    }

    /// All arguments after a keyword, or a part of them. [`Find::Range`] describes `limit`.
    pub const fn all_after(
        word: &'static str,
        start_from: i32,
        limit: u32,
        flags: &[KeyFlags],
    ) -> Self {
        let find = Find::Range { last: -1, step: 1, limit };
        KeySpec::new(BeginSearch::Keyword { word, start_from }, find, flags)
    }

    pub const fn unknown(flags: &[KeyFlags]) -> Self {
        KeySpec::new(BeginSearch::Unknown, Find::Unknown, flags)
    }

    pub const fn note(mut self, note: &'static str) -> Self {
        self.note = note;
        self
    }

    /// Whether this describes real keys, and not channels that are routed like keys.
    pub fn is_key(&self) -> bool {
        !self.flags.contains(KeyFlags::NOT_KEY)
    }
}

/// The keys as one range, for old clients that do not support key specs. All fields are 0 if there
/// are no keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub first: i32,
    /// The last key. If negative, it is counted from the end.
    pub last: i32,
    pub step: i32,
}

impl KeyRange {
    pub const NONE: KeyRange = KeyRange { first: 0, last: 0, step: 0 };
}

/// Joins the specs into one range. Also returns whether there are keys outside of this range
/// (`populateCommandLegacyRangeSpec`).
pub const fn legacy_range(specs: &[KeySpec]) -> (KeyRange, bool) {
    let mut joined = KeyRange::NONE;
    let mut movable = false;
    let mut i = 0;
    while i < specs.len() {
        let spec = &specs[i];
        i += 1;
        let Some(range) = indexed_range(spec) else {
            movable = true;
            continue;
        };

        // Several specs can be joined only if their keys are consecutive arguments.
        let follows = joined.first == 0 || joined.last == range.first - 1;
        if specs.len() > 1 && (range.step != 1 || !follows) {
            movable = true;
            continue;
        }

        movable |= spec.flags.contains(KeyFlags::INCOMPLETE);
        if joined.first == 0 {
            joined = range;
        } else if (range.last as u32) > joined.last as u32 {
            // As in Redis, the numbers are compared as unsigned. So a negative `last`, which is
            // counted from the end, is the largest.
            joined.last = range.last;
        }
    }
    (joined, movable)
}

/// Returns the range of a spec with a fixed first key. `last` is relative to the command's name, or
/// to the end if negative.
const fn indexed_range(spec: &KeySpec) -> Option<KeyRange> {
    match (spec.begin, spec.find) {
        (BeginSearch::Index(first), Find::Range { last, step, .. }) => {
            let first = first as i32;
            let last = if last >= 0 { first + last } else { last };
            Some(KeyRange { first, last, step: step as i32 })
        }
        _ => None,
    }
}

/// A key among the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRef {
    /// The index of the argument. The command's name has index 0.
    pub index: usize,
    pub flags: KeyFlags,
}

/// Which arguments count as keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySearch {
    /// Only real keys, with exact flags. For ACL and COMMAND GETKEYS.
    Keys,
    /// All arguments that decide the slot, including shard channels. Their flags may state more
    /// access than the command needs.
    Routed,
}

/// The arguments do not match the key specs. The handler reports the exact error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpecMismatch;

/// Appends the keys in `args` to `out`. `args` starts with the command's name. It may have too few
/// or too many arguments. If this returns an error, `out` is unchanged.
pub fn keys_of(
    command: &Command,
    args: Args<'_>,
    search: KeySearch,
    out: &mut Vec<KeyRef>,
) -> Result<(), KeySpecMismatch> {
    let start = out.len();
    // A keyword such as STORE may be repeated, or be the name of a key. Key specs miss both cases.
    let is_inexact = |spec: &KeySpec| {
        matches!(spec.begin, BeginSearch::Keyword { .. })
            || (search == KeySearch::Keys && spec.flags.contains(KeyFlags::VARIABLE_FLAGS))
    };
    let exact = command.find_keys.is_none() || !command.keys.iter().any(is_inexact);
    if exact && by_specs(command.keys, args, search, out).is_ok() {
        return Ok(());
    }

    out.truncate(start);
    match command.find_keys {
        Some(find_keys) => {
            find_keys(args, out);
            Ok(())
        }
        None => Err(KeySpecMismatch),
    }
}

/// Appends the keys that the specs find. Fails if the arguments do not match, or if a spec is
/// `INCOMPLETE`. Some keys may have been appended by then.
fn by_specs(
    specs: &[KeySpec],
    args: Args<'_>,
    search: KeySearch,
    out: &mut Vec<KeyRef>,
) -> Result<(), KeySpecMismatch> {
    for spec in specs {
        if search == KeySearch::Keys && !spec.is_key() {
            continue;
        }
        let Some(first) = begin(spec, args)? else {
            continue;
        };
        let keys = span(spec, args, first)?;
        out.extend(keys.map(|index| KeyRef { index, flags: spec.flags }));
        if spec.flags.contains(KeyFlags::INCOMPLETE) {
            return Err(KeySpecMismatch);
        }
    }
    Ok(())
}

/// Returns the index of the argument where a spec begins. The index may be one after the last
/// argument. Returns `None` if the keyword is missing.
fn begin(spec: &KeySpec, args: Args<'_>) -> Result<Option<usize>, KeySpecMismatch> {
    match spec.begin {
        BeginSearch::Index(index) => Ok(Some(index as usize)),
        BeginSearch::Keyword { word, start_from } => {
            let is_word = |&i: &usize| args.at(i).eq_ignore_ascii_case(word.as_bytes());
            // The forward search skips the last argument, because no key could follow it. The
            // backward search skips the first argument after the command's name.
            let found = if start_from > 0 {
                (start_from as usize..args.len().saturating_sub(1)).find(is_word)
            } else {
                let back = start_from.unsigned_abs() as usize;
                let from = args.len().saturating_sub(back);
                (2..=from).rev().find(|i| *i < args.len() && is_word(i))
            };
            Ok(found.map(|i| i + 1))
        }
        BeginSearch::Unknown => Err(KeySpecMismatch),
    }
}

/// Returns the indexes of the keys of a spec that begins at `first`. All indexes are within the
/// arguments.
fn span(
    spec: &KeySpec,
    args: Args<'_>,
    first: usize,
) -> Result<StepBy<Range<usize>>, KeySpecMismatch> {
    let (first, end, step) = match spec.find {
        Find::Range { last, step, limit } => {
            // A range that reaches to the end may be empty, like the sources of PFMERGE.
            let end = match usize::try_from(last) {
                Ok(last) => first + last + 1,
                Err(_) if limit > 1 => first + args.len().saturating_sub(first) / limit as usize,
                Err(_) => (args.len() + 1).saturating_sub(last.unsigned_abs() as usize),
            };
            (first, end, step)
        }
        Find::KeyNum { count_at, first: first_key, step } => {
            let count =
                args.get(first + count_at as usize).and_then(parse_i64).ok_or(KeySpecMismatch)?;
            let count =
                usize::try_from(count).ok().filter(|&count| count > 0).ok_or(KeySpecMismatch)?;
            let first = first + first_key as usize;
            let to_last = (count - 1).checked_mul(step as usize).ok_or(KeySpecMismatch)?;
            (first, to_last.checked_add(first + 1).ok_or(KeySpecMismatch)?, step)
        }
        Find::Unknown => return Err(KeySpecMismatch),
    };

    if end > args.len() || end < first {
        return Err(KeySpecMismatch);
    }
    Ok((first..end).step_by(step.max(1) as usize))
}

/// Returns the index of the first key or shard channel.
pub fn first_key(command: &Command, args: Args<'_>) -> Option<usize> {
    routed(command, args).next()
}

/// Returns the indexes of all arguments that decide the slot, in order. Returns none if the
/// arguments do not match the key specs.
pub fn routed(command: &Command, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
    // Most multi-key commands have a single spec with a range or a count, which needs no
    // allocation. The empty `chain` only makes both return types the same.
    if let [spec] = command.keys
        && let BeginSearch::Index(first) = spec.begin
        && (matches!(spec.find, Find::Range { .. }) || command.find_keys.is_none())
        && !spec.flags.contains(KeyFlags::INCOMPLETE)
    {
        return span(spec, args, first as usize).unwrap_or((0..0).step_by(1)).chain(Vec::new());
    }

    let mut keys = Vec::new();
    let found = keys_of(command, args, KeySearch::Routed, &mut keys);
    debug_assert!(found.is_ok() || keys.is_empty());
    let indexes: Vec<usize> = keys.iter().map(|key| key.index).collect();
    (0..0).step_by(1).chain(indexes)
}

#[cfg(test)]
mod tests {
    use base::resp::{Error, OwnedArgs};

    use super::*;
    use crate::dispatch::Context;
    use crate::dispatch::declare::*;

    fn nothing(_: &mut Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    const fn declared(keys: &'static [KeySpec]) -> Command {
        Command::new("c", -1, nothing).keys(keys)
    }

    /// Returns the indexes of the keys, or `None` if the arguments do not match the key specs.
    fn keys(command: &Command, request: &str, search: KeySearch) -> Option<Vec<usize>> {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        let mut keys = Vec::new();
        let found = keys_of(command, args.args(), search, &mut keys);
        assert!(found.is_ok() || keys.is_empty());
        found.ok().map(|()| keys.iter().map(|key| key.index).collect())
    }

    fn plain(specs: &'static [KeySpec], request: &str) -> Option<Vec<usize>> {
        keys(&declared(specs), request, KeySearch::Keys)
    }

    #[test]
    fn ranges_end_with_the_arguments() {
        const ALL: &[KeySpec] = &[KeySpec::range(1, -1, 1, &[RO])];
        const PAIRS: &[KeySpec] = &[KeySpec::range(1, -1, 2, &[OW])];
        const ALL_BUT_LAST: &[KeySpec] = &[KeySpec::range(1, -2, 1, &[RW])];
        assert_eq!(plain(ALL, "c a b"), Some(vec![1, 2]));
        assert_eq!(plain(PAIRS, "c a 1 b 2"), Some(vec![1, 3]));
        assert_eq!(plain(ALL_BUT_LAST, "c a b 0"), Some(vec![1, 2]));
        assert_eq!(plain(ALL, "c"), Some(vec![]));
        assert_eq!(plain(ALL_BUT_LAST, "c 0"), Some(vec![]));
        assert_eq!(plain(ALL_BUT_LAST, "c"), None);
    }

    #[test]
    fn the_number_of_keys_is_verified() {
        const COUNTED: &[KeySpec] = &[KeySpec::counted(1, &[RO])];
        assert_eq!(plain(COUNTED, "c 2 a b x"), Some(vec![2, 3]));
        let bad = [
            "c 0 a",
            "c 3 a b",
            "c -1 a",
            "c x a",
            "c",
            "c 1",
            "c 9223372036854775807 a",
            "c 2a a b",
        ];
        for request in bad {
            assert_eq!(plain(COUNTED, request), None, "{request}");
        }
    }

    #[test]
    fn keywords_are_searched_forwards_and_backwards() {
        const STORE: &[KeySpec] = &[KeySpec::key(1, &[RO]), KeySpec::after("STORE", 2, &[OW])];
        const HALF: &[KeySpec] = &[KeySpec::all_after("STREAMS", 1, 2, &[RO])];
        const BACK: &[KeySpec] = &[KeySpec::all_after("KEYS", -2, 0, &[RW])];
        assert_eq!(plain(STORE, "c a store b"), Some(vec![1, 3]));
        assert_eq!(plain(STORE, "c a b"), Some(vec![1]));
        assert_eq!(plain(STORE, "c a store"), Some(vec![1]));
        assert_eq!(plain(HALF, "c count 1 streams a b 0 0"), Some(vec![4, 5]));
        assert_eq!(plain(HALF, "c streams"), Some(vec![]));
        assert_eq!(plain(BACK, "c keys x keys a b"), Some(vec![4, 5]));
        assert_eq!(plain(BACK, "c keys"), Some(vec![]));
    }

    #[test]
    fn shard_channels_are_routed_but_are_not_keys() {
        const CHANNEL: &[KeySpec] = &[KeySpec::key(1, &[NOT_KEY])];
        assert_eq!(keys(&declared(CHANNEL), "c a", KeySearch::Keys), Some(vec![]));
        assert_eq!(keys(&declared(CHANNEL), "c a", KeySearch::Routed), Some(vec![1]));
        assert!(!declared(CHANNEL).may_have_keys());
    }

    #[test]
    fn find_keys_is_used_if_key_specs_are_not_enough() {
        const VARIABLE: Command =
            declared(&[KeySpec::key(1, &[RW, VARIABLE_FLAGS])]).find_keys(find_keys::set);
        const HIDDEN: Command =
            declared(&[KeySpec::key(1, &[RO]), KeySpec::unknown(&[OW])]).find_keys(find_keys::set);
        let args = OwnedArgs::from_parts("set k v".split(' ').map(str::as_bytes));
        let mut keys_found = Vec::new();
        assert_eq!(keys_of(&VARIABLE, args.args(), KeySearch::Keys, &mut keys_found), Ok(()));
        assert_eq!(keys_found, [KeyRef { index: 1, flags: OW.union(UPDATE) }]);
        assert_eq!(keys(&HIDDEN, "c a b", KeySearch::Routed), Some(vec![1]));
        assert_eq!(keys(&declared(HIDDEN.keys), "c a", KeySearch::Keys), None);
    }

    #[test]
    fn the_legacy_range_joins_adjacent_keys_and_reports_missing_keys() {
        let range = |specs: &[KeySpec]| {
            let (range, movable) = legacy_range(specs);
            (range.first, range.last, range.step, movable)
        };
        let key = |index| KeySpec::key(index, &[RO]);
        assert_eq!(range(&[]), (0, 0, 0, false));
        assert_eq!(range(&[key(2)]), (2, 2, 1, false));
        assert_eq!(range(&[key(1), key(2)]), (1, 2, 1, false));
        assert_eq!(range(&[key(1), KeySpec::range(2, -1, 1, &[RO])]), (1, -1, 1, false));
        assert_eq!(range(&[key(1), key(3)]), (1, 1, 1, true));
        assert_eq!(range(&[KeySpec::counted(1, &[RO])]), (0, 0, 0, true));
        assert_eq!(range(&[key(1), KeySpec::counted(2, &[RO])]), (1, 1, 1, true));
        assert_eq!(range(&[KeySpec::key(3, &[RW, INCOMPLETE])]), (3, 3, 1, true));
    }

    #[test]
    fn the_fast_path_finds_the_same_routed_arguments() {
        const COMMANDS: &[Command] = &[
            declared(&[KeySpec::key(1, &[RO])]),
            declared(&[KeySpec::range(1, -1, 1, &[RO])]),
            declared(&[KeySpec::range(1, -1, 2, &[OW])]),
            declared(&[KeySpec::range(1, 1, 1, &[RO])]),
            declared(&[KeySpec::range(2, -2, 1, &[RO])]),
            declared(&[KeySpec::range(1, -1, 1, &[NOT_KEY])]),
            declared(&[KeySpec::range(1, -1, 1, &[RO, INCOMPLETE])]),
            declared(&[KeySpec::counted(1, &[RO])]),
            declared(&[KeySpec::key(1, &[RW]), KeySpec::key(2, &[RO])]),
            declared(&[KeySpec::all_after("STREAMS", 1, 2, &[RO])]),
            declared(&[KeySpec::unknown(&[RO])]),
            declared(&[]),
        ];
        for command in COMMANDS {
            for request in ["c", "c a", "c a b", "c 1 b c", "c 2 b", "c a b c d e", "c STREAMS a 0"]
            {
                let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
                let listed = keys(command, request, KeySearch::Routed).unwrap_or_default();
                let counted: Vec<usize> = routed(command, args.args()).collect();
                assert_eq!(counted, listed, "{command:?} {request}");
            }
        }
    }
}
