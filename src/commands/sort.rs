//! SORT and SORT_RO: sort the elements of a list, a set or a sorted set. They can sort by the
//! values of other keys, and return values of other keys.
//!
//! ALPHA compares bytes, as in the C locale. `locale-collate` has no effect. Redis converts a
//! sorted set to a skiplist before it sorts. Here, the encoding stays the same.
//!
//! The command copies the elements into [`Elements`], looks up the *weight* that each one is sorted
//! by, sorts the *window* that LIMIT selects, and then replies with it or stores it.

use std::cmp::Ordering;
use std::ops::Range;

use base::numbers;
use base::resp::cursor::{Cursor, Keyword};
use base::resp::{Args, Error};
use base::slots::Slot;
use engine::core::Core;
use engine::core::value_limits::of_lists;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::Element;
use storage::data::quicklist::Quicklist;
use storage::keyspace::Keyspace;
use storage::keyspace::events::EventClass;
use storage::value::list::{Direction, End, ListChange};
use storage::value::set::LiveSet;
use storage::value::{List, Value, ValueRef};

use super::computed::{self, Computed};
use super::hashes::read_hash;

// ---- options

#[derive(Default)]
struct Options<'a> {
    order: Order<'a>,
    /// LIMIT: the offset and the count, as given.
    limit: Option<(i64, i64)>,
    /// The patterns of all GET options, in order.
    gets: Vec<Pattern<'a>>,
    /// STORE: the argument index of the destination key.
    store: Option<usize>,
}

/// The options that determine the order of the result.
#[derive(Clone, Copy, Default)]
struct Order<'a> {
    /// Whether the elements stay unsorted, because the pattern of BY has no `*`.
    unsorted: bool,
    descending: bool,
    alpha: bool,
    /// Whether elements with equal alphabetic weights are sorted by their own bytes.
    breaks_ties: bool,
    by: Option<Pattern<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Asc,
    Desc,
    Alpha,
    Limit,
    By,
    Get,
    Store,
}

const KEYWORDS: &[Keyword<Word>] = &[
    ("ASC", 0, Word::Asc),
    ("DESC", 0, Word::Desc),
    ("ALPHA", 0, Word::Alpha),
    ("LIMIT", 2, Word::Limit),
    ("BY", 1, Word::By),
    ("GET", 1, Word::Get),
    ("STORE", 1, Word::Store),
];

/// SORT reads its key and overwrites the key of the last STORE.
fn sort_keys(args: Args<'_>, out: &mut Vec<KeyRef>) {
    sort_ro_keys(args, out);
    let options = Cursor::new(args, 2).options(KEYWORDS).flatten();
    if let Some((_, key)) = options.filter(|(word, _)| *word == Word::Store).last() {
        find_keys::push(args, out, key.position(), find_keys::OVERWRITE);
    }
}

/// SORT_RO reads its key. The keys of BY and GET depend on the value of that key.
fn sort_ro_keys(args: Args<'_>, out: &mut Vec<KeyRef>) {
    find_keys::push(args, out, 1, find_keys::READ);
}

impl<'a> Options<'a> {
    fn parse(ctx: &mut Context<'a>, may_store: bool) -> Result<Self, Error> {
        let mut options = Options::default();
        let order = &mut options.order;
        for option in ctx.cursor(2).options(KEYWORDS) {
            let (word, mut values) = option?;
            match word {
                Word::Asc => order.descending = false,
                Word::Desc => order.descending = true,
                Word::Alpha => order.alpha = true,
                Word::Limit => {
                    options.limit = Some((values.required_i64()?, values.required_i64()?))
                }
                Word::By => {
                    let pattern = values.required()?;
                    if pattern.contains(&b'*') {
                        check_other_keys(ctx, "BY", Pattern::parse(pattern))?;
                    } else {
                        order.unsorted = true;
                    }
                    order.by = Some(Pattern::parse(pattern));
                }
                Word::Get => {
                    let pattern = Pattern::parse(values.required()?);
                    check_other_keys(ctx, "GET", pattern)?;
                    options.gets.push(pattern);
                }
                Word::Store if may_store => options.store = Some(values.position()),
                Word::Store => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    /// Returns the range of elements that LIMIT selects.
    fn window(&self, len: usize) -> Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset).unwrap_or(0).min(len);
        let count = usize::try_from(count).unwrap_or(len).min(len - start);
        start..start + count
    }
}

/// Returns an error if BY or GET is not allowed. In a cluster, the pattern must have the hash tag
/// of the sorted key before its `*`. These options can read any key, so the user must be allowed to
/// read all keys.
fn check_other_keys(
    ctx: &mut Context<'_>,
    option: &str,
    pattern: Pattern<'_>,
) -> Result<(), Error> {
    if ctx.core.keyspace.slot_of_db(ctx.client.db).is_none()
        && let Pattern::Key { prefix, .. } = pattern
        && Slot::of_prefix(prefix) != Some(ctx.slot_of(&ctx.key(1)))
        && !ctx.converts_file()
    {
        return Err(Error::err(format_args!(
            "{option} option of SORT denied in Cluster mode when keys formed by the pattern may be \
             in different slots."
        )));
    }
    if !ctx.may_read_any_key() {
        return Err(Error::err(format_args!(
            "{option} option of SORT denied due to insufficient ACL permissions."
        )));
    }
    Ok(())
}

/// A pattern of BY or GET.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A string key, or a field of a hash. The element replaces the `*` between prefix and suffix.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
    /// A pattern without `*`. It names no key, so its value is missing.
    Nothing,
}

impl<'a> Pattern<'a> {
    fn parse(pattern: &'a [u8]) -> Self {
        if pattern == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', pattern) else { return Pattern::Nothing };
        let prefix = &pattern[..star];
        let rest = &pattern[star + 1..];
        let arrow = rest.windows(2).position(|pair| pair == b"->");
        match arrow.map(|at| (&rest[..at], &rest[at + 2..])) {
            Some((suffix, field)) if !field.is_empty() => {
                Pattern::Key { prefix, suffix, field: Some(field) }
            }
            Some(_) | None => Pattern::Key { prefix, suffix: rest, field: None },
        }
    }

    /// Removes the hash fields that the pattern names, if they have expired. SORT with STORE needs
    /// this because a plain read may just skip an expired field without propagating its deletion. A
    /// replica that runs the same SORT would then still find the field, and store its value.
    fn expire_fields(self, keyspace: &mut Keyspace, db: usize, elements: &Elements) {
        let Pattern::Key { prefix, suffix, field: Some(field) } = self else { return };
        if keyspace.db(db).field_expiring_len() == 0 {
            return;
        }
        for item in &elements.items {
            let name = [prefix, elements.text(item.element), suffix].concat();
            keyspace.expire_fields_to_write(db, &keyspace.key(&name), [field].into_iter());
        }
    }

    /// Finds the value of the pattern for an element. Calls `visit` with this value, and returns
    /// the result. Returns `None` if there is no value.
    fn look_up<R>(
        self,
        keyspace: &mut Keyspace,
        db: usize,
        element: &[u8],
        visit: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        let (prefix, suffix, field) = match self {
            Pattern::Element => return Some(visit(element)),
            Pattern::Nothing => return None,
            Pattern::Key { prefix, suffix, field } => (prefix, suffix, field),
        };

        let name = [prefix, element, suffix].concat();
        let key = keyspace.key(&name);
        let mut digits = itoa::Buffer::new();
        let bytes = match field {
            // A key of another type counts as missing.
            Some(field) => read_hash(keyspace, db, &key).ok()??.get(field)?.bytes(&mut digits),
            None => keyspace.lookup_read(db, &key)?.value().string(&mut digits)?,
        };
        Some(visit(bytes))
    }
}

// ---- elements

/// The elements to sort, with their weights.
#[derive(Default)]
struct Elements {
    /// The bytes of all strings, one after another.
    bytes: Vec<u8>,
    items: Vec<Item>,
}

/// The position of a string in `Elements::bytes`.
#[derive(Clone, Copy)]
struct Text {
    at: usize,
    len: usize,
}

struct Item {
    element: Text,
    weight: Weight,
}

/// The value that an element is sorted by.
#[derive(Clone, Copy)]
enum Weight {
    /// The weight has not been looked up, or ALPHA has no BY value for the element.
    None,
    Number(f64),
    Text(Text),
}

impl Elements {
    fn push(&mut self, element: Element<'_>) {
        let at = self.bytes.len();
        element.write_to(&mut self.bytes);
        let element = Text { at, len: self.bytes.len() - at };
        self.items.push(Item { element, weight: Weight::None });
    }

    fn text(&self, text: Text) -> &[u8] {
        text_of(&self.bytes, text)
    }

    /// Looks up the weight of each element.
    fn weigh(&mut self, keyspace: &mut Keyspace, db: usize, order: Order<'_>) -> Result<(), Error> {
        let mut text = Vec::new();
        for index in 0..self.items.len() {
            let element = self.items[index].element;
            let pattern = order.by.unwrap_or(Pattern::Element);
            let weight = if order.alpha {
                let Some(by) = order.by else { continue };
                text.clear();
                let name = text_of(&self.bytes, element);
                let found = by.look_up(keyspace, db, name, |value| text.extend_from_slice(value));
                let at = self.bytes.len();
                self.bytes.extend_from_slice(&text);
                found.map(|()| Weight::Text(Text { at, len: text.len() }))
            } else {
                let name = text_of(&self.bytes, element);
                let number = pattern.look_up(keyspace, db, name, parse_weight);
                // A missing value has the weight 0.
                Some(Weight::Number(number.unwrap_or(Ok(0.0))?))
            };
            self.items[index].weight = weight.unwrap_or(Weight::None);
        }
        Ok(())
    }

    /// Sorts the elements. Elements outside `window` can stay unsorted.
    fn sort(&mut self, window: &Range<usize>, order: Order<'_>) {
        let Elements { bytes, items } = self;
        let compare = |a: &Item, b: &Item| compare(bytes, a, b, order);
        if window.is_empty() {
            return;
        }

        // Partition at both ends of the window, so that only the window itself needs a full sort.
        if window.end < items.len() {
            items.select_nth_unstable_by(window.end - 1, compare);
        }
        let front = &mut items[..window.end];
        if window.start > 0 {
            front.select_nth_unstable_by(window.start, compare);
        }
        front[window.start..].sort_unstable_by(compare);
    }
}

fn text_of(bytes: &[u8], text: Text) -> &[u8] {
    &bytes[text.at..text.at + text.len]
}

/// Compares two elements by weight. If numeric weights are equal, compares the elements themselves.
/// If alphabetic weights are equal, `order.breaks_ties` decides.
fn compare(bytes: &[u8], a: &Item, b: &Item, order: Order<'_>) -> Ordering {
    let text = |text| text_of(bytes, text);
    let elements = || text(a.element).cmp(text(b.element));
    let ordering = match (a.weight, b.weight) {
        (Weight::Number(x), Weight::Number(y)) => {
            x.partial_cmp(&y).unwrap_or(Ordering::Equal).then_with(elements)
        }
        (Weight::Text(x), Weight::Text(y)) => text(x).cmp(text(y)),
        (Weight::None, Weight::None) if order.by.is_some() => Ordering::Equal,
        (Weight::None, Weight::None) => elements(),
        (Weight::None, _) => Ordering::Less,
        (_, Weight::None) => Ordering::Greater,
        (Weight::Number(_), Weight::Text(_)) => Ordering::Less,
        (Weight::Text(_), Weight::Number(_)) => Ordering::Greater,
    };

    let ordering = if order.breaks_ties { ordering.then_with(elements) } else { ordering };
    let ordering = if order.descending { ordering.reverse() } else { ordering };
    // Remaining ties keep their original order, although the sort is unstable.
    ordering.then(a.element.at.cmp(&b.element.at))
}

/// Parses a number as C's `strtod` does. The whole string must be a number.
fn parse_weight(text: &[u8]) -> Result<f64, Error> {
    let text = memchr::memchr(0, text).map_or(text, |end| &text[..end]);
    if text.is_empty() {
        return Ok(0.0);
    }
    let bad = || Error::err("One or more scores can't be converted into double");
    numbers::parse_f64(text.trim_ascii_start()).ok_or_else(bad)
}

// ---- the commands

/// SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE key]
pub(super) fn sort(ctx: &mut Context<'_>) -> Result<(), Error> {
    sort_elements(ctx, true)
}

/// SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]
pub(super) fn sort_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    sort_elements(ctx, false)
}

fn sort_elements(ctx: &mut Context<'_>, may_store: bool) -> Result<(), Error> {
    let mut options = Options::parse(ctx, may_store)?;
    if options.order.by.is_some() || !options.gets.is_empty() {
        ctx.core.durability.note_any_access(ctx.client);
    }

    let (mut elements, window) = load(ctx, &mut options)?;
    if options.store.is_some() {
        for pattern in options.order.by.iter().chain(&options.gets) {
            pattern.expire_fields(&mut ctx.core.keyspace, ctx.client.db, &elements);
        }
    }

    if !options.order.unsorted {
        elements.weigh(&mut ctx.core.keyspace, ctx.client.db, options.order)?;
        elements.sort(&window, options.order);
    }

    let chosen = &elements.items[window];
    match options.store {
        Some(index) => store(ctx, index, &elements, chosen, &options.gets),
        None => reply(ctx, &elements, chosen, &options.gets),
    }
    Ok(())
}

/// Loads the elements at the command's key. Also returns the range of the selected elements. For
/// lists and sorted sets that need no sorting, loads only the selected elements.
fn load(
    ctx: &mut Context<'_>,
    options: &mut Options<'_>,
) -> Result<(Elements, Range<usize>), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut elements = Elements::default();
    let descending = options.order.descending;
    let in_script = ctx.is_in_script();

    let keyspace = &mut ctx.core.keyspace;
    if options.store.is_some() {
        keyspace.expire_all_fields(db, &key);
    } else {
        keyspace.expire_fields_to_read(db, &key);
    }

    let clock = keyspace.field_clock();
    let window = match keyspace.lookup_read(db, &key).map(|record| record.value()) {
        None => 0..0,
        Some(ValueRef::List(list)) if options.order.unsorted => {
            let window = options.window(list.len());
            let mut left = window.len();
            let (from, direction) = if descending {
                (list.len().saturating_sub(window.start + 1), Direction::Backward)
            } else {
                (window.start, Direction::Forward)
            };
            if left > 0 {
                list.walk(from, direction, |element| {
                    elements.push(element);
                    left -= 1;
                    left == 0
                });
            }
            0..window.len()
        }
        Some(ValueRef::List(list)) => {
            list.walk(0, Direction::Forward, |element| {
                elements.push(element);
                false
            });
            options.window(list.len())
        }
        Some(ValueRef::Set(set)) => {
            let set = LiveSet::new(set, clock);
            let comparable = options.store.is_some() || in_script;
            // Members of a set have no fixed order. They are sorted, so that the stored result is
            // the same on all replicas.
            if options.order.unsorted && comparable {
                options.order = Order { alpha: true, descending, ..Order::default() };
            }
            options.order.breaks_ties = comparable;
            set.iter().for_each(|member| elements.push(member));
            options.window(set.len())
        }
        Some(ValueRef::Zset(zset)) if options.order.unsorted => {
            let window = options.window(zset.len());
            let len = window.len();
            if descending {
                let ranks = zset.len() - window.end..zset.len() - window.start;
                zset.range(ranks).rev().for_each(|(member, _)| elements.push(member));
            } else {
                zset.range(window).for_each(|(member, _)| elements.push(member));
            }
            0..len
        }
        Some(ValueRef::Zset(zset)) => {
            zset.iter().for_each(|(member, _)| elements.push(member));
            options.window(zset.len())
        }
        Some(_) => return Err(Error::WrongType),
    };
    Ok((elements, window))
}

/// Calls `emit` with each selected element. With GET, calls it with the values that the patterns
/// find for each element.
fn for_each_result(
    keyspace: &mut Keyspace,
    db: usize,
    elements: &Elements,
    chosen: &[Item],
    gets: &[Pattern<'_>],
    mut emit: impl FnMut(Option<&[u8]>),
) {
    for item in chosen {
        let element = elements.text(item.element);
        if gets.is_empty() {
            emit(Some(element));
        }
        for get in gets {
            if get.look_up(keyspace, db, element, |value| emit(Some(value))).is_none() {
                emit(None);
            }
        }
    }
}

fn result_len(chosen: &[Item], gets: &[Pattern<'_>]) -> usize {
    chosen.len() * gets.len().max(1)
}

fn reply(ctx: &mut Context<'_>, elements: &Elements, chosen: &[Item], gets: &[Pattern<'_>]) {
    let reply = &mut ctx.client.reply;
    reply.array(result_len(chosen, gets));
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    for_each_result(keyspace, db, elements, chosen, gets, |value| match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    });
}

/// Stores the result as a list, and replies with its length.
fn store(
    ctx: &mut Context<'_>,
    index: usize,
    elements: &Elements,
    chosen: &[Item],
    gets: &[Pattern<'_>],
) {
    let len = result_len(chosen, gets);
    let value = Value::List(build_list(ctx.core, ctx.client.db, elements, chosen, gets));
    let event = (EventClass::LIST, "sortstore");
    let changes = len as u64;
    computed::store(ctx, index, Computed { value, len, event, changes });
}

fn build_list(
    core: &mut Core,
    db: usize,
    elements: &Elements,
    chosen: &[Item],
    gets: &[Pattern<'_>],
) -> List {
    let limits = of_lists(core);
    // The list is built as a quicklist. A short list then becomes a listpack.
    let mut list = List::from(Quicklist::new(&limits));
    for_each_result(&mut core.keyspace, db, elements, chosen, gets, |value| {
        list.push(End::Tail, value.unwrap_or_default(), &limits);
    });
    list.try_pack(ListChange::Built, &limits);
    list
}

pub const COMMANDS: &[Command] = &[
    Command::new("sort", -2, sort)
        .summary("Sorts a list, a set or a sorted set. Returns or stores the result.")
        .syntax(
            "key [BY pattern:by-pattern#1] [LIMIT <offset count>] [GET pattern:get-pattern#1]... \
             [ASC | DESC]:order [ALPHA:sorting] [STORE destination#2]",
        )
        .since("1.0.0", Group::Generic)
        .complexity("O(N+M*log(M)) for N elements, M of them returned")
        .flags(&[WRITE, DENYOOM, READS_OTHER_KEYS])
        .categories(&[SET, SORTEDSET, LIST, DANGEROUS])
        .keys(&[
            KeySpec::key(1, &[RO, ACCESS]),
            KeySpec::unknown(&[RO, ACCESS])
                .note("The keys of BY and GET depend on the sorted elements."),
            KeySpec::unknown(&[OW, UPDATE]).note("STORE can be at any place in the options."),
        ])
        .find_keys(sort_keys),
    Command::new("sort_ro", -2, sort_ro)
        .summary("Sorts a list, a set or a sorted set.")
        .syntax(
            "key [BY pattern:by-pattern#1] [LIMIT <offset count>] [GET pattern:get-pattern#1]... \
             [ASC | DESC]:order [ALPHA:sorting]",
        )
        .since("7.0.0", Group::Generic)
        .complexity("O(N+M*log(M)) for N elements, M of them returned")
        .flags(&[READONLY, READS_OTHER_KEYS])
        .categories(&[SET, SORTEDSET, LIST, DANGEROUS])
        .keys(&[
            KeySpec::key(1, &[RO, ACCESS]),
            KeySpec::unknown(&[RO, ACCESS])
                .note("The keys of BY and GET depend on the sorted elements."),
        ])
        .find_keys(sort_ro_keys),
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn elements_of<'a>(texts: impl IntoIterator<Item = &'a [u8]>) -> Elements {
        let mut elements = Elements::default();
        texts.into_iter().for_each(|text| elements.push(Element::Bytes(text)));
        elements
    }

    fn texts(elements: &Elements, window: &Range<usize>) -> Vec<Vec<u8>> {
        let chosen = elements.items[window.clone()].iter();
        chosen.map(|item| elements.text(item.element).to_vec()).collect()
    }

    #[test]
    fn patterns_are_parsed() {
        let parts = |pattern: &'static str| match Pattern::parse(pattern.as_bytes()) {
            Pattern::Element => "element".to_string(),
            Pattern::Nothing => "nothing".to_string(),
            Pattern::Key { prefix, suffix, field } => {
                format!("{:?}", [prefix, suffix, field.unwrap_or(b"?")].map(<[u8]>::escape_ascii))
            }
        };
        let expect = |prefix: &str, suffix: &str, field: &str| {
            let parts = [prefix, suffix, field].map(|part| part.as_bytes().escape_ascii());
            format!("{parts:?}")
        };
        assert_eq!(parts("#"), "element");
        assert_eq!(parts("##"), "nothing");
        assert_eq!(parts("w->f"), "nothing");
        assert_eq!(parts("w_*"), expect("w_", "", "?"));
        assert_eq!(parts("a->*b*->c->d"), expect("a->", "b*", "c->d"));
        assert_eq!(parts("w_*->"), expect("w_", "->", "?"));
    }

    #[test]
    fn weights_are_parsed_like_strtod() {
        for (text, expected) in [("", 0.0), (" \t1.5", 1.5), ("-inf", f64::NEG_INFINITY)] {
            assert_eq!(parse_weight(text.as_bytes()), Ok(expected), "{text:?}");
        }
        assert_eq!(parse_weight(b"0x10\0junk"), Ok(16.0));
        for text in ["x", " ", "1 ", "nan", "1e999", "1x"] {
            assert!(parse_weight(text.as_bytes()).is_err(), "{text:?}");
        }
    }

    #[test]
    fn limits_stay_within_the_elements() {
        let window = |limit| Options { limit, ..Options::default() }.window(5);
        assert_eq!(window(None), 0..5);
        for (limit, expected) in [
            ((1, 2), 1..3),
            ((3, 100), 3..5),
            ((2, -1), 2..5),
            ((2, -7), 2..5),
            ((-3, 2), 0..2),
            ((2, 0), 2..2),
            ((9, 1), 5..5),
            ((i64::MAX, i64::MAX), 5..5),
        ] {
            assert_eq!(window(Some(limit)), expected, "{limit:?}");
        }
    }

    proptest! {
        #[test]
        fn a_window_has_the_same_elements_as_in_a_full_sort(
            numbers in prop::collection::vec(-20i64..20, 0..60),
            (alpha, descending) in (any::<bool>(), any::<bool>()),
            (offset, count) in (0i64..70, -1i64..70),
        ) {
            let words: Vec<String> = numbers.iter().map(i64::to_string).collect();
            let order = Order { alpha, descending, ..Order::default() };
            let options = Options { limit: Some((offset, count)), ..Options::default() };
            let window = options.window(words.len());
            let mut elements = elements_of(words.iter().map(String::as_bytes));
            let mut keyspace = Keyspace::new(1, false);
            prop_assert_eq!(elements.weigh( &mut keyspace, 0, order), Ok(()));
            elements.sort(&window, order);

            let mut sorted = words.clone();
            if alpha {
                sorted.sort();
            } else {
                sorted.sort_by_key(|word| word.parse::<i64>().unwrap());
            }
            if descending {
                sorted.reverse();
            }
            let expected: Vec<_> =
                sorted[window.clone()].iter().map(|word| word.clone().into_bytes()).collect();
            prop_assert_eq!(texts(&elements, &window), expected);
        }
    }
}
