//! List commands that never block. The blocking list commands are in `blocking_lists`. A handler
//! that removes the last element of a list also removes the key. Handlers call `List::grow` before
//! they add elements, and `List::try_pack` after they remove elements. These calls change the
//! encoding at the same points as Redis does.

use std::ops::Range;

use base::resp::cursor::{parse_i64, parse_range};
use base::resp::{Arg, Cursor, Error, Reply};
use engine::core::value_limits::of_lists as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::Needle;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key, RecordMut};
use storage::value::list::{Direction, End, Limits, ListChange, Side};
use storage::value::{List, NewValue, Record, Text, Value, ValueType};

use super::typed::{self, reply_element};

// ---- shared by several commands

fn list_of(record: &Record) -> Result<&List, Error> {
    typed::of_record(record)
}

#[inline]
pub(super) fn list_mut(record: RecordMut<'_>) -> Result<&mut List, Error> {
    typed::of_record_mut(record)
}

/// Replies with `count` elements, beginning at the index `from`. All of them must exist.
fn reply_range(reply: &mut Reply, list: &List, from: usize, count: usize, direction: Direction) {
    reply.array(count);
    if count == 0 {
        return;
    }
    let mut left = count;
    // The closure returns true to stop the walk.
    list.walk(from, direction, |element| {
        reply_element(reply, element);
        left -= 1;
        left == 0
    });
}

pub(super) fn parse_end(arg: &[u8]) -> Result<End, Error> {
    if arg.eq_ignore_ascii_case(b"RIGHT") {
        Ok(End::Tail)
    } else if arg.eq_ignore_ascii_case(b"LEFT") {
        Ok(End::Head)
    } else {
        Err(Error::Syntax)
    }
}

/// Parses a count of at least `min`. `message` is the error for any other text.
pub(super) fn parse_count(arg: &[u8], min: i64, message: &'static str) -> Result<usize, Error> {
    let count = parse_range(arg, min, i64::MAX).map_err(|_| Error::err(message))?;
    Ok(count as usize)
}

/// Returns the index in a list of `len` elements, or `None` if there is no such element. A negative
/// `index` counts from the end.
fn resolve(index: i64, len: usize) -> Option<usize> {
    let from_head = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(from_head).ok().filter(|&index| index < len)
}

/// Returns the range from `start` to `stop`, both included, in a list of `len` elements.
fn resolve_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_head = |index: i64| if index < 0 { index + len } else { index };
    let start = from_head(start).max(0);
    let stop = from_head(stop).min(len - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

fn pushed_event(end: End) -> &'static str {
    match end {
        End::Head => "lpush",
        End::Tail => "rpush",
    }
}

fn popped_event(end: End) -> &'static str {
    match end {
        End::Head => "lpop",
        End::Tail => "rpop",
    }
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event.
#[inline]
fn changed(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>, count: u64) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    keyspace.report_edit(db, key, Some((EventClass::LIST, event)), count);
}

/// Reports new elements like [`changed`], and wakes a BLMOVEM that waits for the list to grow.
#[inline]
fn grown(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>, count: u64) {
    changed(ctx, event, key, count);
    ctx.core.keyspace.signal_ready(ctx.client.db, key, ValueType::List);
}

/// Reports a removal of elements like [`changed`], and deletes the key if the list is now empty.
#[inline]
fn removed(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>, outcome: ListRemoval) {
    changed(ctx, event, key, outcome.removed);
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    for garbage in outcome.garbage.into_iter().flatten() {
        keyspace.discard(Value::List(garbage));
    }
    if outcome.is_empty {
        keyspace.remove(db, key, FreeMode::Now);
        keyspace.notify(EventClass::GENERIC, "del", db, key);
    }
}

/// The result of removing elements from a list.
pub(super) struct ListRemoval {
    removed: u64,
    /// Whether the command removes all elements. If so, the handler can skip emptying the list,
    /// because the list is freed together with the key.
    is_empty: bool,
    /// Removed elements that are handed to the keyspace to be freed. There are two lists because
    /// LTRIM removes elements at both ends.
    garbage: [Option<List>; 2],
}

// ---- pushing and popping

/// LPUSH key element [element …]
pub(super) fn lpush(ctx: &mut Context<'_>) -> Result<(), Error> {
    push(ctx, End::Head, false)
}

/// RPUSH key element [element …]
pub(super) fn rpush(ctx: &mut Context<'_>) -> Result<(), Error> {
    push(ctx, End::Tail, false)
}

/// LPUSHX key element [element …]
pub(super) fn lpushx(ctx: &mut Context<'_>) -> Result<(), Error> {
    push(ctx, End::Head, true)
}

/// RPUSHX key element [element …]
pub(super) fn rpushx(ctx: &mut Context<'_>) -> Result<(), Error> {
    push(ctx, End::Tail, true)
}

/// Pushes all elements of the command. With `only_existing`, a missing list is not created.
#[inline]
fn push(ctx: &mut Context<'_>, end: End, only_existing: bool) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let args = ctx.args;

    let push_all = |list: &mut List| {
        list.grow(args.iter_from(2), &limits);
        for at in 2..args.len() {
            list.push(end, args.arg(at), &limits);
        }
        list.len()
    };

    let len = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(record) => push_all(list_mut(record)?),
        None if only_existing => {
            ctx.client.reply.int(0);
            return Ok(());
        }
        None => {
            let mut list = List::new();
            let len = push_all(&mut list);
            let value = NewValue::Owned(Value::List(list));
            ctx.core.keyspace.insert(db, &key, value, None);
            len
        }
    };

    ctx.client.reply.int(len as i64);
    grown(ctx, pushed_event(end), &key, args.len() as u64 - 2);
    Ok(())
}

/// LPOP key [count]
pub(super) fn lpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop(ctx, End::Head)
}

/// RPOP key [count]
pub(super) fn rpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop(ctx, End::Tail)
}

fn pop(ctx: &mut Context<'_>, end: End) -> Result<(), Error> {
    match ctx.args.len() {
        2 => pop_one(ctx, end),
        3 => pop_several(ctx, end),
        _ => Err(Error::WrongArity(ctx.command.full_name.into())),
    }
}

#[inline]
fn pop_one(ctx: &mut Context<'_>, end: End) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let reply = &mut ctx.client.reply;
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        reply.null();
        return Ok(());
    };
    let outcome = take_one(list_mut(record)?, end, reply, &limits);
    popped(ctx, end, &key, outcome);
    Ok(())
}

/// Replies with the element at one end of a list, and removes the element. The caller must then
/// call `popped`.
#[inline]
pub(super) fn take_one(
    list: &mut List,
    end: End,
    reply: &mut Reply,
    limits: &Limits,
) -> ListRemoval {
    list.pop(end, |element| reply_element(reply, element));
    list.try_pack(ListChange::Shrunk, limits);
    ListRemoval { removed: 1, is_empty: list.is_empty(), garbage: [None, None] }
}

/// Calls [`removed`] with the keyspace event of LPOP or RPOP.
#[inline]
pub(super) fn popped(ctx: &mut Context<'_>, end: End, key: &Key<'_>, outcome: ListRemoval) {
    removed(ctx, popped_event(end), key, outcome);
}

/// Runs LPOP or RPOP with a count.
fn pop_several(ctx: &mut Context<'_>, end: End) -> Result<(), Error> {
    let count = parse_count(ctx.args.at(2), 0, "value is out of range, must be positive")?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        ctx.client.reply.null_array();
        return Ok(());
    };
    list_mut(record)?;

    if count == 0 {
        ctx.client.reply.array(0);
        return Ok(());
    }
    pop_range(ctx, &key, end, count).map(|_| ())
}

/// The name of the command that pops elements from this end.
pub(super) fn pop_name(end: End) -> &'static [u8] {
    match end {
        End::Head => b"LPOP",
        End::Tail => b"RPOP",
    }
}

/// Removes up to `count` elements at one end of a list. Replies with them in pop order, and returns
/// how many were removed.
fn pop_range(ctx: &mut Context<'_>, key: &Key<'_>, end: End, count: usize) -> Result<usize, Error> {
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let Some(record) = ctx.core.keyspace.lookup_again(db, key) else { return Ok(0) };
    let list = list_mut(record)?;

    let len = list.len();
    let count = count.min(len);
    let (from, direction, first) = match end {
        End::Head => (0, Direction::Forward, 0),
        End::Tail => (len.saturating_sub(1), Direction::Backward, len - count),
    };

    reply_range(&mut ctx.client.reply, list, from, count, direction);
    // If all elements are popped, they are freed together with the key.
    let is_empty = count == len;
    let garbage = if is_empty { None } else { list.remove_range(first, count) };
    list.try_pack(ListChange::Shrunk, &limits);
    let outcome = ListRemoval { removed: count as u64, is_empty, garbage: [garbage, None] };
    popped(ctx, end, key, outcome);
    Ok(count)
}

/// The parsed arguments of LMPOP and BLMPOP.
pub(super) struct MultiPop {
    /// The argument indexes of the keys.
    pub(super) keys: Range<usize>,
    end: End,
    count: usize,
}

impl MultiPop {
    /// Parses the arguments, beginning with `numkeys` at the index `numkeys_at`.
    pub(super) fn parse(ctx: &Context<'_>, numkeys_at: usize) -> Result<Self, Error> {
        let numkeys = ctx.args.at(numkeys_at);
        let numkeys = parse_count(numkeys, 1, "numkeys should be greater than 0")?;
        let keys = numkeys_at + 1..numkeys.saturating_add(numkeys_at + 1);
        let end = parse_end(ctx.args.get(keys.end).ok_or(Error::Syntax)?)?;

        let mut count = None;
        let mut options = ctx.cursor(keys.end + 1);
        while options.remaining() > 0 {
            if count.is_some() || options.remaining() < 2 || !options.take_word("COUNT") {
                return Err(Error::Syntax);
            }
            count = Some(parse_count(options.required()?, 1, "count should be greater than 0")?);
        }
        Ok(MultiPop { keys, end, count: count.unwrap_or(1) })
    }
}

/// LMPOP numkeys key [key …] LEFT | RIGHT [COUNT count]
pub(super) fn lmpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(ctx, 1)?;
    if !pop_first(ctx, &request)? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

/// Pops elements from the first key that exists. Returns false if no key exists.
pub(super) fn pop_first(ctx: &mut Context<'_>, request: &MultiPop) -> Result<bool, Error> {
    for index in request.keys.clone() {
        let key = ctx.key(index);
        let db = ctx.client.db;
        let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else { continue };
        list_mut(record)?;
        ctx.client.reply.array(2);
        ctx.client.reply.bulk(key.bytes());
        let count = pop_range(ctx, &key, request.end, request.count)?;
        let mut digits = itoa::Buffer::new();
        ctx.propagate(&[pop_name(request.end), key.bytes(), digits.format(count).as_bytes()]);
        return Ok(true);
    }
    Ok(false)
}

/// LMOVE source destination LEFT | RIGHT LEFT | RIGHT
pub(super) fn lmove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let from = parse_end(ctx.args.at(3))?;
    let to = parse_end(ctx.args.at(4))?;
    move_element(ctx, from, to)
}

/// RPOPLPUSH source destination
pub(super) fn rpoplpush(ctx: &mut Context<'_>) -> Result<(), Error> {
    move_element(ctx, End::Tail, End::Head)
}

/// Pops an element from the list in argument 1 and pushes it to the list in argument 2. Both types
/// are checked before anything changes. The two keys may be the same.
pub(super) fn move_element(ctx: &mut Context<'_>, from: End, to: End) -> Result<(), Error> {
    let source = ctx.key(1);
    let destination = ctx.key(2);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;

    let Some(record) = keyspace.lookup_write(db, &source) else {
        ctx.client.reply.null();
        return Ok(());
    };
    list_mut(record)?;

    keyspace.lookup_write(db, &destination).map(list_mut).transpose()?;

    let taken = match keyspace.lookup_again(db, &source) {
        Some(record) => list_mut(record)?.pop(from, |element| Text::from(element)),
        None => None,
    };
    let Some(element) = taken else {
        ctx.client.reply.null();
        return Ok(());
    };

    reply_element(&mut ctx.client.reply, Arg::from(&element).into());
    finish_move(ctx, (&source, from), (&destination, to), &[element])
}

/// Pushes the elements that a move has popped, and reports the changes to both lists. The caller
/// must have looked up both keys and checked their types.
#[inline]
pub(super) fn finish_move(
    ctx: &mut Context<'_>,
    (source, from): (&Key<'_>, End),
    (destination, to): (&Key<'_>, End),
    elements: &[Text],
) -> Result<(), Error> {
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let keyspace = &mut ctx.core.keyspace;

    let push_all = |list: &mut List| {
        list.grow(elements.iter().map(|element| &element[..]), &limits);
        for element in elements {
            list.push(to, element, &limits);
        }
    };
    match keyspace.lookup_again(db, destination) {
        Some(record) => push_all(list_mut(record)?),
        None => {
            let mut list = List::new();
            push_all(&mut list);
            keyspace.insert(db, destination, NewValue::Owned(Value::List(list)), None);
        }
    }
    grown(ctx, pushed_event(to), destination, 0);

    // The source is checked for emptiness only now, because it may also be the destination.
    let mut is_empty = false;
    if let Some(record) = ctx.core.keyspace.lookup_again(db, source) {
        let list = list_mut(record)?;
        list.try_pack(ListChange::Shrunk, &limits);
        is_empty = list.is_empty();
    }
    let removed = elements.len() as u64;
    popped(ctx, from, source, ListRemoval { removed, is_empty, garbage: [None, None] });
    Ok(())
}

// ---- reading

/// LLEN key
pub(super) fn llen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let found = ctx.core.keyspace.lookup_read(ctx.client.db, &key);
    let len = found.map_or(Ok(0), |record| list_of(record).map(List::len))?;
    ctx.client.reply.int(len as i64);
    Ok(())
}

/// LINDEX key index
pub(super) fn lindex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let reply = &mut ctx.client.reply;
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, &key) else {
        reply.null();
        return Ok(());
    };
    let list = list_of(record)?;
    let index = resolve(parse_i64(ctx.args.at(2))?, list.len());
    let found = index.and_then(|index| list.get(index, |element| reply_element(reply, element)));
    if found.is_none() {
        reply.null();
    }
    Ok(())
}

/// LRANGE key start stop
pub(super) fn lrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = parse_i64(ctx.args.at(2))?;
    let stop = parse_i64(ctx.args.at(3))?;
    let key = ctx.key(1);
    let reply = &mut ctx.client.reply;
    match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => {
            let list = list_of(record)?;
            let range = resolve_range(start, stop, list.len());
            reply_range(reply, list, range.start, range.len(), Direction::Forward);
        }
        None => reply.array(0),
    }
    Ok(())
}

/// The options of LPOS.
struct LposOptions {
    direction: Direction,
    /// RANK: the first match to return. 1 is the first match in the direction of the search.
    rank: u64,
    /// COUNT: the maximum number of matches to return. 0 means all. Without COUNT, the reply is a
    /// single match instead of an array.
    count: Option<usize>,
    /// MAXLEN: the maximum number of elements to compare. 0 means all.
    max_len: usize,
}

impl LposOptions {
    fn parse(mut options: Cursor<'_>) -> Result<Self, Error> {
        let mut search =
            LposOptions { direction: Direction::Forward, rank: 1, count: None, max_len: 0 };
        while options.remaining() > 0 {
            // An option without its value is a syntax error, like an unknown option.
            let has_value = options.remaining() > 1;
            if has_value && options.take_word("RANK") {
                let rank = parse_range(options.required()?, -i64::MAX, i64::MAX)?;
                if rank == 0 {
                    return Err(Error::err(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list",
                    ));
                }
                search.rank = rank.unsigned_abs();
                search.direction = if rank < 0 { Direction::Backward } else { Direction::Forward };
            } else if has_value && options.take_word("COUNT") {
                search.count =
                    Some(parse_count(options.required()?, 0, "COUNT can't be negative")?);
            } else if has_value && options.take_word("MAXLEN") {
                search.max_len = parse_count(options.required()?, 0, "MAXLEN can't be negative")?;
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(search)
    }

    /// Calls `found` with the index of each match to return.
    fn run(&self, list: &List, element: &[u8], mut found: impl FnMut(usize)) {
        let needle = Needle::new(element);
        let len = list.len();
        let mut compared = 0;
        let mut matches = 0;
        let mut returned = 0;

        let from = match self.direction {
            Direction::Forward => 0,
            Direction::Backward => len.saturating_sub(1),
        };
        // The closure returns true to stop the walk.
        list.walk(from, self.direction, |element| {
            if self.max_len > 0 && compared >= self.max_len {
                return true;
            }
            compared += 1;
            if !needle.is(element) {
                return false;
            }
            matches += 1;
            if matches < self.rank {
                return false;
            }
            found(match self.direction {
                Direction::Forward => compared - 1,
                Direction::Backward => len - compared,
            });
            returned += 1;
            // With COUNT 0 this is never true, so all matches are returned.
            returned == self.count.unwrap_or(1)
        });
    }
}

/// LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]
pub(super) fn lpos(ctx: &mut Context<'_>) -> Result<(), Error> {
    let search = LposOptions::parse(ctx.cursor(3))?;
    let key = ctx.key(1);
    let reply = &mut ctx.client.reply;
    let list = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => Some(list_of(record)?),
        None => None,
    };

    if search.count.is_some() {
        let array = reply.array_deferred();
        let mut returned = 0;
        if let Some(list) = list {
            search.run(list, ctx.args.at(2), |index| {
                reply.int(index as i64);
                returned += 1;
            });
        }
        reply.end(array, returned);
        return Ok(());
    }

    let mut found = None;
    if let Some(list) = list {
        search.run(list, ctx.args.at(2), |index| found = Some(index));
    }
    match found {
        Some(index) => reply.int(index as i64),
        None => reply.null(),
    }
    Ok(())
}

// ---- inserting, replacing and removing

/// LINSERT key BEFORE | AFTER pivot element
pub(super) fn linsert(ctx: &mut Context<'_>) -> Result<(), Error> {
    let side = match ctx.args.at(2) {
        word if word.eq_ignore_ascii_case(b"AFTER") => Side::After,
        word if word.eq_ignore_ascii_case(b"BEFORE") => Side::Before,
        _ => return Err(Error::Syntax),
    };

    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let pivot = ctx.args.at(3);
    let element = ctx.args.arg(4);
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    let list = list_mut(record)?;
    // As in Redis, the encoding can change even if the pivot is missing.
    list.grow(std::iter::once(element.bytes()), &limits);
    if !list.insert(pivot, side, element, &limits) {
        ctx.client.reply.int(-1);
        return Ok(());
    }

    ctx.client.reply.int(list.len() as i64);
    grown(ctx, "linsert", &key, 1);
    Ok(())
}

/// LSET key index element
pub(super) fn lset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        return Err(Error::NoSuchKey);
    };

    let list = list_mut(record)?;
    let index = parse_i64(ctx.args.at(2))?;
    let element = ctx.args.arg(3);
    list.grow(std::iter::once(element.bytes()), &limits);
    let index = resolve(index, list.len()).ok_or(Error::IndexOutOfRange)?;
    list.replace(index, element, &limits);
    list.try_pack(ListChange::Shrunk, &limits);

    ctx.client.reply.ok();
    changed(ctx, "lset", &key, 1);
    Ok(())
}

/// LREM key count element
pub(super) fn lrem(ctx: &mut Context<'_>) -> Result<(), Error> {
    let count = parse_i64(ctx.args.at(2))?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    let list = list_mut(record)?;
    let direction = if count < 0 { Direction::Backward } else { Direction::Forward };
    let max = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let found = list.remove_equal(ctx.args.at(3), direction, max);
    ctx.client.reply.int(found as i64);
    if found > 0 {
        list.try_pack(ListChange::Shrunk, &limits);
        let is_empty = list.is_empty();
        let outcome = ListRemoval { removed: found as u64, is_empty, garbage: [None, None] };
        removed(ctx, "lrem", &key, outcome);
    }
    Ok(())
}

/// LTRIM key start stop
pub(super) fn ltrim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = parse_i64(ctx.args.at(2))?;
    let stop = parse_i64(ctx.args.at(3))?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let Some(record) = ctx.core.keyspace.lookup_write(db, &key) else {
        ctx.client.reply.ok();
        return Ok(());
    };

    let list = list_mut(record)?;
    let kept = resolve_range(start, stop, list.len());
    let is_empty = kept.is_empty();
    let mut count = list.len();
    let mut garbage = [None, None];
    if !is_empty {
        let behind = list.len() - kept.end;
        count = kept.start + behind;
        garbage = [list.remove_range(kept.end, behind), list.remove_range(0, kept.start)];
        list.try_pack(ListChange::Shrunk, &limits);
    }

    ctx.client.reply.ok();
    removed(ctx, "ltrim", &key, ListRemoval { removed: count as u64, is_empty, garbage });
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("lindex", 3, lindex)
        .summary("Returns the element at an index of a list.")
        .syntax("key index")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements before the index. O(1) for the first and the last element")
        .flags(&[READONLY])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("linsert", 5, linsert)
        .summary("Inserts an element before or after another element of a list.")
        .syntax("key <BEFORE | AFTER>:where pivot element")
        .since("2.2.0", Group::List)
        .complexity("O(N) for N elements before the pivot")
        .flags(&[WRITE, DENYOOM])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("llen", 2, llen)
        .summary("Returns the number of elements of a list.")
        .syntax("key")
        .since("1.0.0", Group::List)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("lmove", 5, lmove)
        .summary("Moves an element from one list to another.")
        .syntax("source destination <LEFT | RIGHT>:wherefrom <LEFT | RIGHT>:whereto")
        .since("6.2.0", Group::List)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])]),
    Command::new("lmpop", -4, lmpop)
        .summary("Takes elements from the first list that is not empty.")
        .syntax("numkeys key... <LEFT | RIGHT>:where [COUNT count]")
        .since("7.0.0", Group::List)
        .complexity("O(N+M) for N keys and M elements taken")
        .flags(&[WRITE])
        .categories(&[LIST])
        .keys(&[KeySpec::counted(1, &[RW, ACCESS, DELETE])]),
    Command::new("lpop", -2, lpop)
        .summary("Takes elements from the head of a list.")
        .syntax("key [count]@6.2.0")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements taken")
        .flags(&[WRITE, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("lpos", -3, lpos)
        .summary("Finds the indexes of an element in a list.")
        .syntax("key element [RANK rank] [COUNT num-matches] [MAXLEN len]")
        .since("6.0.6", Group::List)
        .complexity("O(N) for N compared elements")
        .flags(&[READONLY])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("lpush", -3, lpush)
        .summary("Adds elements at the head of a list. Creates the list if the key is missing.")
        .syntax("key element...")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements added")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("lpushx", -3, lpushx)
        .summary("Adds elements at the head of a list if the list exists.")
        .syntax("key element...")
        .since("2.2.0", Group::List)
        .complexity("O(N) for N elements added")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("lrange", 4, lrange)
        .summary("Returns a range of elements of a list.")
        .syntax("key start stop")
        .since("1.0.0", Group::List)
        .complexity("O(S+N) for S elements from the nearer end to the range, N elements returned")
        .flags(&[READONLY])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("lrem", 4, lrem)
        .summary("Removes the elements of a list that are equal to the given element.")
        .syntax("key count element")
        .since("1.0.0", Group::List)
        .complexity("O(N+M) for N elements of the list, M elements removed")
        .flags(&[WRITE])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("lset", 4, lset)
        .summary("Replaces the element at an index of a list.")
        .syntax("key index element")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements before the index. O(1) for the first and the last element")
        .flags(&[WRITE, DENYOOM])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("ltrim", 4, ltrim)
        .summary("Removes all elements of a list outside a range.")
        .syntax("key start stop")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements removed")
        .flags(&[WRITE])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("rpop", -2, rpop)
        .summary("Takes elements from the tail of a list.")
        .syntax("key [count]@6.2.0")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements taken")
        .flags(&[WRITE, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("rpoplpush", 3, rpoplpush)
        .summary("Moves the last element of a list to the head of another list.")
        .syntax("source destination")
        .since("1.2.0", Group::List)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])])
        .deprecated("6.2.0", "`LMOVE` with `RIGHT LEFT`"),
    Command::new("rpush", -3, rpush)
        .summary("Adds elements at the tail of a list. Creates the list if the key is missing.")
        .syntax("key element...")
        .since("1.0.0", Group::List)
        .complexity("O(N) for N elements added")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("rpushx", -3, rpushx)
        .summary("Adds elements at the tail of a list if the list exists.")
        .syntax("key element...")
        .since("2.2.0", Group::List)
        .complexity("O(N) for N elements added")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
];
