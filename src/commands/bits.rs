//! Bitmap commands. This file handles arguments, keys and side effects. `data::bits` works on the
//! bytes.

use std::borrow::Cow;
use std::ops::Range;

use base::numbers;
use base::resp::cursor::parse_i64;
use base::resp::{Args, Cursor, Error, Reply};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::bits::{self, BitOperation, FieldType, Overflow};
use storage::keyspace::events::EventClass;
use storage::keyspace::{Key, Keyspace};
use storage::value::{NewValue, Text, Value, ValueRef, ValueType};

use super::computed::{self, Computed};
use super::strings::string_bytes_max;

// ---- shared by several commands

/// Parses the offset of a bit. A string has at most `proto-max-bulk-len` bytes, so greater offsets
/// are errors.
fn parse_offset(text: &[u8], bytes_max: usize) -> Result<u64, Error> {
    check_offset(numbers::parse_i64(text), bytes_max)
}

/// Like [`parse_offset`], for a parsed offset. `None` stands for an invalid number.
fn check_offset(offset: Option<i64>, bytes_max: usize) -> Result<u64, Error> {
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    let fits = |offset: &u64| offset / 8 < bytes_max as u64;
    let out_of_range = || Error::err("bit offset is not an integer or out of range");
    offset.filter(fits).ok_or_else(out_of_range)
}

/// Makes the string at a key at least `len` bytes long, then passes it to `change`. The second
/// argument of `change` is true if the string has become longer or the key is new. The caller must
/// then call `changed`.
fn edit_string<R>(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    len: usize,
    change: impl FnOnce(&mut Text, bool, &mut Reply) -> R,
) -> Result<R, Error> {
    let db = ctx.client.db;
    let old_len = match ctx.core.keyspace.lookup_write(db, key) {
        Some(record) => {
            let bytes = record.text_mut().ok_or(Error::WrongType)?;
            if bytes.len() >= len {
                return Ok(change(bytes, false, &mut ctx.client.reply));
            }
            bytes.len()
        }
        None => 0,
    };

    ctx.check_room(len - old_len)?;
    if let Some(record) = ctx.core.keyspace.lookup_again(db, key) {
        let bytes = record.text_mut().ok_or(Error::WrongType)?;
        bytes.part_mut(len..len);
        return Ok(change(bytes, true, &mut ctx.client.reply));
    }

    let mut bytes = Text::from(vec![0; len]);
    let result = change(&mut bytes, true, &mut ctx.client.reply);
    ctx.core.keyspace.insert(db, key, NewValue::Owned(Value::String(bytes)), None);
    Ok(result)
}

/// Reports the key as changed, sends the keyspace event, and counts `count` changes. Does nothing
/// if `count` is 0.
fn changed(ctx: &mut Context<'_>, key: &Key<'_>, count: u64) {
    if count > 0 {
        let keyspace = &mut ctx.core.keyspace;
        let db = ctx.client.db;
        keyspace.report_edit(db, key, Some((EventClass::STRING, "setbit")), count);
    }
}

// ---- single bits

/// SETBIT key offset value
pub(super) fn setbit(ctx: &mut Context<'_>) -> Result<(), Error> {
    let offset = parse_offset(ctx.args.at(2), string_bytes_max(ctx))?;
    let set = match numbers::parse_i64(ctx.args.at(3)) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Error::err("bit is not an integer or out of range")),
    };

    let key = ctx.key(1);
    let byte_index = (offset / 8) as usize;
    // Bit 0 is the most significant bit of the first byte.
    let mask = 0x80 >> (offset % 8);
    let write = |bytes: &mut Text, grew, _: &mut Reply| {
        let was_set = bytes[byte_index] & mask != 0;
        if was_set != set {
            bytes.part_mut(byte_index..byte_index + 1)[0] ^= mask;
        }
        (was_set, grew || was_set != set)
    };
    let (was_set, has_changed) = edit_string(ctx, &key, byte_index + 1, write)?;
    changed(ctx, &key, u64::from(has_changed));
    ctx.client.reply.int(i64::from(was_set));
    Ok(())
}

/// GETBIT key offset
pub(super) fn getbit(ctx: &mut Context<'_>) -> Result<(), Error> {
    let offset = parse_offset(ctx.args.at(2), string_bytes_max(ctx))?;
    let key = ctx.key(1);
    let mut digits = itoa::Buffer::new();
    let bytes = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => record.value().string(&mut digits).ok_or(Error::WrongType)?,
        None => &[],
    };
    let byte = bytes.get((offset / 8) as usize).copied().unwrap_or(0);
    ctx.client.reply.int(i64::from(byte >> (7 - offset % 8) & 1));
    Ok(())
}

// ---- counting and finding

/// The unit of the indexes in BITCOUNT, BITPOS and BITRANGEINTARRAY.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn from_name(name: &[u8]) -> Result<Unit, Error> {
        if name.eq_ignore_ascii_case(b"byte") {
            Ok(Unit::Byte)
        } else if name.eq_ignore_ascii_case(b"bit") {
            Ok(Unit::Bit)
        } else {
            Err(Error::Syntax)
        }
    }

    /// Returns the bits from `start` to `end`, both included. Negative indexes count from the end.
    fn bits(self, start: i64, end: i64, bytes: usize) -> Range<u64> {
        let (total, scale) = match self {
            Unit::Byte => (bytes as i64, 8),
            Unit::Bit => (bytes as i64 * 8, 1),
        };
        let from_front = |index: i64| if index < 0 { (total + index).max(0) } else { index };
        let start = from_front(start);
        let end = from_front(end).min(total - 1);
        if start > end { 0..0 } else { start as u64 * scale..(end as u64 + 1) * scale }
    }
}

/// BITCOUNT key [start end [BYTE | BIT]]
pub(super) fn bitcount(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let args = ctx.args;
    let mut digits = itoa::Buffer::new();
    let count = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => {
            let bytes = record.value().string(&mut digits).ok_or(Error::WrongType)?;
            bits::count_range(bytes, parse_counted(args, bytes.len())?)
        }
        // As in Redis, the other arguments are not checked if the key is missing.
        None => 0,
    };
    ctx.client.reply.int(count as i64);
    Ok(())
}

/// Returns the bits that BITCOUNT counts in a string of `bytes` bytes.
fn parse_counted(args: Args<'_>, bytes: usize) -> Result<Range<u64>, Error> {
    match args.len() {
        2 => return Ok(0..bytes as u64 * 8),
        4 | 5 => {}
        _ => return Err(Error::Syntax),
    }

    let start = parse_i64(args.at(2))?;
    let end = parse_i64(args.at(3))?;
    if is_reversed_from_end(start, end) {
        return Ok(0..0);
    }
    let unit = args.get(4).map_or(Ok(Unit::Byte), Unit::from_name)?;
    Ok(unit.bits(start, end, bytes))
}

/// Whether a range is empty although both indexes could be clamped to the first byte or bit.
fn is_reversed_from_end(start: i64, end: i64) -> bool {
    end < start && start < 0
}

/// `BITRANGEINTARRAY key start end [BYTE | BIT] [LIMIT count] [ZEROS]`
fn bitrangeintarray(ctx: &mut Context<'_>) -> Result<(), Error> {
    /// The size of an offset in the reply, with its framing.
    const OFFSET_BYTES_MAX: usize = 13;

    let mut options = ctx.cursor(2);
    let start = options.required_i64()?;
    let end = options.required_i64()?;
    let mut unit = Unit::Byte;
    let mut limit = usize::MAX;
    let mut is_set = true;
    while options.remaining() > 0 {
        if options.take_word("LIMIT") {
            limit = usize::try_from(options.required_i64()?)
                .map_err(|_| Error::err("LIMIT can't be negative"))?;
        } else if options.take_word("ZEROS") {
            is_set = false;
        } else {
            unit = Unit::from_name(options.required()?)?;
        }
    }

    let key = ctx.key(1);
    let mut budget = ctx.budget();
    let mut digits = itoa::Buffer::new();
    let bytes = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => record.value().string(&mut digits).ok_or(Error::WrongType)?,
        None => &[],
    };
    let is_empty = limit == 0 || is_reversed_from_end(start, end);
    let mut range = if is_empty { 0..0 } else { unit.bits(start, end, bytes.len()) };

    // The reply can be a hundred times as large as the string.
    budget.allow_for_data(bytes.len());
    let mut offsets = Vec::new();
    while let Some(offset) = bits::find(bytes, range.clone(), is_set) {
        budget.hold(OFFSET_BYTES_MAX)?;
        offsets.push(offset);
        range.start = offset + 1;

        // A page of bytes ends with a whole byte, so that the next page can start after it.
        if offsets.len() == limit {
            range.end =
                if unit == Unit::Byte { range.start.next_multiple_of(8) } else { range.start };
        }
    }

    ctx.client.reply.array(offsets.len());
    for offset in offsets {
        ctx.client.reply.int(offset as i64);
    }
    Ok(())
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
pub(super) fn bitpos(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let args = ctx.args;
    let set = match parse_i64(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(Error::err("The bit argument must be 1 or 0.")),
    };

    let mut digits = itoa::Buffer::new();
    let position = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => {
            let bytes = record.value().string(&mut digits).ok_or(Error::WrongType)?;
            let (range, has_end) = parse_searched(args, bytes.len())?;
            match bits::find(bytes, range.clone(), set) {
                Some(position) => position as i64,
                // If the request has no `end`, the string is treated as padded with zeros, as in
                // Redis.
                None if !set && !has_end && !range.is_empty() => range.end as i64,
                None => -1,
            }
        }
        // A missing key counts as an endless string of zeros. The other arguments are not checked.
        None if set => -1,
        None => 0,
    };
    ctx.client.reply.int(position);
    Ok(())
}

/// Returns the bits that BITPOS searches, and whether the request has an `end` argument.
fn parse_searched(args: Args<'_>, bytes: usize) -> Result<(Range<u64>, bool), Error> {
    if args.len() > 6 {
        return Err(Error::Syntax);
    }
    let start = args.get(3).map_or(Ok(0), parse_i64)?;
    let unit = args.get(5).map_or(Ok(Unit::Byte), Unit::from_name)?;
    let end = args.get(4).map(parse_i64).transpose()?;
    Ok((unit.bits(start, end.unwrap_or(-1), bytes), end.is_some()))
}

// ---- combining

/// BITCONVERT key
///
/// Redis 8.12 sends this to its replicas and its AOF. All bitmaps are strings here, so the only
/// effect is that a missing key becomes an empty one.
fn bitconvert(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    match ctx.core.keyspace.lookup_write(db, &key).map(|record| record.kind()) {
        Some(ValueType::String) => {}
        Some(_) => return Err(Error::WrongType),
        None => {
            ctx.core.keyspace.insert(db, &key, NewValue::from_bytes(b""), None);
            ctx.core.keyspace.report_edit(db, &key, None, 1);
        }
    }

    ctx.client.reply.ok();
    Ok(())
}

/// BITOP operation destkey key [key …]
pub(super) fn bitop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let operation = BitOperation::from_name(ctx.args.at(1)).ok_or(Error::Syntax)?;
    if operation == BitOperation::Not && ctx.args.len() != 4 {
        return Err(Error::err("BITOP NOT must be called with a single source key."));
    }
    let needs_two =
        matches!(operation, BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr);
    if needs_two && ctx.args.len() < 5 {
        let name = String::from_utf8_lossy(ctx.args.at(1)).to_uppercase();
        return Err(Error::err(format_args!(
            "BITOP {name} must be called with at least two source keys."
        )));
    }

    let sources: Vec<_> = (3..ctx.args.len()).map(|index| ctx.key(index)).collect();
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    for source in &sources {
        let record = keyspace.lookup_read(db, source);
        if record.is_some_and(|record| record.kind() != ValueType::String) {
            return Err(Error::WrongType);
        }
    }

    let result = combine(keyspace, db, operation, &sources);
    // Not every replica knows these operations, so it gets the result instead of the command.
    if needs_two || operation == BitOperation::One {
        computed::propagate_string(ctx, 2, &result);
    }
    let len = result.len();
    let event = (EventClass::STRING, "set");
    computed::store(
        ctx,
        2,
        Computed { value: Value::String(result.into()), len, event, changes: 1 },
    );
    Ok(())
}

/// Combines the strings at the keys.
fn combine(keyspace: &Keyspace, db: usize, operation: BitOperation, keys: &[Key<'_>]) -> Vec<u8> {
    let strings: Vec<Cow<'_, [u8]>> = keys
        .iter()
        .map(|key| match keyspace.peek(db, key).map(|record| record.value()) {
            Some(ValueRef::String(bytes)) => Cow::Borrowed(bytes),
            Some(ValueRef::Int(n)) => Cow::Owned(n.to_string().into_bytes()),
            Some(_) | None => Cow::Borrowed(&[][..]),
        })
        .collect();
    let slices: Vec<&[u8]> = strings.iter().map(AsRef::as_ref).collect();
    bits::combine(operation, &slices)
}

// ---- integers of any width

/// One operation of BITFIELD.
struct Step {
    kind: FieldType,
    /// The position of the field's first bit.
    offset: u64,
    overflow: Overflow,
    action: Action,
}

/// The subcommand of a [`Step`]: GET, SET or INCRBY.
#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

impl Step {
    /// Runs the operation. Returns its reply, and whether the field has changed.
    fn write(&self, bytes: &mut Text) -> (Option<i64>, bool) {
        let old = self.kind.read(bytes, self.offset);
        let (new, answers_old) = match self.action {
            Action::Get => return (Some(old), false),
            Action::Set(n) => (self.kind.fit_number(n, self.overflow), true),
            Action::Add(n) => (self.kind.fit_sum(old, n, self.overflow), false),
        };
        let Some(new) = new else { return (None, false) };

        // While a snapshot is being written, every page that is borrowed for writing must be
        // preserved for it. So borrow only as many bytes as the widest field can span.
        let start = (self.offset / 8) as usize;
        let end = bytes.len().min(start + size_of::<u128>());
        self.kind.write(bytes.part_mut(start..end), self.offset % 8, new);
        (Some(if answers_old { old } else { new }), new != old)
    }
}

/// Returns the operations, and the length that the string needs for their writes. The length is
/// `None` if there are only reads.
fn parse_steps(
    mut cursor: Cursor<'_>,
    bytes_max: usize,
) -> Result<(Vec<Step>, Option<usize>), Error> {
    let mut steps = Vec::new();
    let mut len = None;
    let mut overflow = Overflow::default();
    while let Some(word) = cursor.next() {
        let args_left = cursor.remaining();
        let is_keyword = |name: &str, needs: usize| {
            args_left >= needs && word.eq_ignore_ascii_case(name.as_bytes())
        };
        if is_keyword("overflow", 1) {
            overflow = parse_overflow(cursor.required()?)?;
            continue;
        }

        let reads = is_keyword("get", 2);
        let sets = is_keyword("set", 3);
        if !(reads || sets || is_keyword("incrby", 3)) {
            return Err(Error::Syntax);
        }
        let kind = parse_type(cursor.required()?)?;
        let offset = parse_field_offset(cursor.required()?, kind, bytes_max)?;
        let action = if reads {
            Action::Get
        } else {
            let end = (offset + u64::from(kind.width())).div_ceil(8) as usize;
            len = len.max(Some(end));
            let n = cursor.required_i64()?;
            if sets { Action::Set(n) } else { Action::Add(n) }
        };
        steps.push(Step { kind, offset, overflow, action });
    }
    Ok((steps, len))
}

fn parse_overflow(name: &[u8]) -> Result<Overflow, Error> {
    let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
    if is("wrap") {
        Ok(Overflow::Wrap)
    } else if is("sat") {
        Ok(Overflow::Saturate)
    } else if is("fail") {
        Ok(Overflow::Fail)
    } else {
        Err(Error::err("Invalid OVERFLOW type specified"))
    }
}

fn parse_type(name: &[u8]) -> Result<FieldType, Error> {
    FieldType::from_name(name).ok_or_else(|| {
        Error::err(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but \
             i64 is.",
        )
    })
}

/// Parses the offset of a field, and returns it in bits. After a `#`, the number counts fields
/// instead of bits.
fn parse_field_offset(text: &[u8], kind: FieldType, bytes_max: usize) -> Result<u64, Error> {
    let Some(index) = text.strip_prefix(b"#") else { return parse_offset(text, bytes_max) };
    let index = numbers::parse_i64(index);
    check_offset(index.and_then(|index| index.checked_mul(kind.width().into())), bytes_max)
}

/// BITFIELD key [GET type offset | [OVERFLOW …] SET type offset value | INCRBY …] …
pub(super) fn bitfield(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (steps, len) = parse_steps(ctx.cursor(2), string_bytes_max(ctx))?;
    match len {
        Some(len) => write_fields(ctx, &steps, len),
        None => read_fields(ctx, &steps),
    }
}

/// BITFIELD_RO key [GET type offset] …
pub(super) fn bitfield_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (steps, len) = parse_steps(ctx.cursor(2), string_bytes_max(ctx))?;
    if len.is_some() {
        return Err(Error::err("BITFIELD_RO only supports the GET subcommand"));
    }
    read_fields(ctx, &steps)
}

/// Runs operations that are all GETs, without creating the key.
fn read_fields(ctx: &mut Context<'_>, steps: &[Step]) -> Result<(), Error> {
    let key = ctx.key(1);
    let mut digits = itoa::Buffer::new();
    let bytes = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => record.value().string(&mut digits).ok_or(Error::WrongType)?,
        None => &[],
    };
    let reply = &mut ctx.client.reply;
    reply.array(steps.len());
    for step in steps.iter() {
        reply.int(step.kind.read(bytes, step.offset));
    }
    Ok(())
}

/// Runs operations that include a write, after growing the string to at least `len` bytes.
fn write_fields(ctx: &mut Context<'_>, steps: &[Step], len: usize) -> Result<(), Error> {
    let key = ctx.key(1);
    let write = |bytes: &mut Text, grew: bool, reply: &mut Reply| {
        let mut changes = 0;
        reply.array(steps.len());
        for step in steps {
            let (answer, differs) = step.write(bytes);
            match answer {
                Some(n) => reply.int(n),
                None => reply.null(),
            }
            let wrote = answer.is_some() && step.action != Action::Get;
            changes += u64::from(wrote && (grew || differs));
        }
        (changes, grew)
    };

    let (changes, grew) = edit_string(ctx, &key, len, write)?;
    if grew && changes == 0 {
        // The string has grown, although OVERFLOW FAIL has refused all writes. The string must
        // also grow on replicas. Redis does not propagate this case.
        ctx.propagate_anyway();
    }
    changed(ctx, &key, changes);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("bitcount", -2, bitcount)
        .summary("Counts the bits that are set in a string, or in a part of it.")
        .syntax("key [start end [BYTE | BIT]:unit@7.0.0]:range")
        .since("2.6.0", Group::Bitmap)
        .complexity("O(N) for N bytes counted")
        .flags(&[READONLY])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("bitfield", -2, bitfield)
        .footprint(Footprint::BitFields)
        .summary("Reads and writes integers of any width within a string.")
        .syntax(
            "key [<GET <encoding offset>:get-block | <[OVERFLOW <WRAP | SAT \
             | FAIL>:overflow-block] <SET <encoding offset value:integer>:set-block \
             | INCRBY <encoding offset \
             increment>:incrby-block>:write-operation>:write>:operation...]",
        )
        .since("3.2.0", Group::Bitmap)
        .complexity("O(1) for each operation")
        .flags(&[WRITE, DENYOOM])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE, VARIABLE_FLAGS])
            .note("Reads and writes, depending on the operations.")])
        .find_keys(find_keys::bitfield),
    Command::new("bitfield_ro", -2, bitfield_ro)
        .summary("Reads integers of any width within a string.")
        .syntax("key [GET <encoding offset>:get-block]...")
        .since("6.0.0", Group::Bitmap)
        .complexity("O(1) for each operation")
        .flags(&[READONLY, FAST])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("bitop", -4, bitop)
        .summary("Combines strings bit by bit and stores the result.")
        .syntax("<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE>:operation destkey key...")
        .since("2.6.0", Group::Bitmap)
        .complexity("O(N) for N bytes of all strings")
        .flags(&[WRITE, DENYOOM])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(2, &[OW, UPDATE]), KeySpec::range(3, -1, 1, &[RO, ACCESS])]),
    Command::new("bitconvert", 2, bitconvert)
        .summary("Replays Redis's conversion of a key to a compressed bitmap.")
        .syntax("key")
        .since("8.12.0", Group::Bitmap)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, NOSCRIPT])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("bitroarop", -4, bitop)
        .summary("Replays a BITOP whose result Redis has stored as a compressed bitmap.")
        .syntax("<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE>:operation destkey key...")
        .since("8.12.0", Group::Bitmap)
        .complexity("O(N) for N bytes of all strings")
        .flags(&[WRITE, DENYOOM, NOSCRIPT])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(2, &[OW, UPDATE]), KeySpec::range(3, -1, 1, &[RO, ACCESS])]),
    Command::new("bitpos", -3, bitpos)
        .summary("Finds the first bit of a string that is set or clear.")
        .syntax("key bit [start [end [BYTE | BIT]:unit@7.0.0]:end-unit-block]:range")
        .since("2.8.7", Group::Bitmap)
        .complexity("O(N) for N bytes searched")
        .flags(&[READONLY])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("bitrangeintarray", -4, bitrangeintarray)
        .summary("Returns the offsets of the set or clear bits in a part of a string.")
        .syntax("key start end [BYTE | BIT]:unit [LIMIT count] [ZEROS]")
        .since("8.12.0", Group::Bitmap)
        .complexity("O(N+M) for N searched bytes, M returned offsets")
        .flags(&[READONLY])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("getbit", 3, getbit)
        .summary("Returns one bit of a string.")
        .syntax("key offset")
        .since("2.2.0", Group::Bitmap)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("setbit", 4, setbit)
        .footprint(Footprint::Bit)
        .summary("Sets or clears one bit of a string, and returns its old value.")
        .syntax("key offset value:integer")
        .since("2.2.0", Group::Bitmap)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[BITMAP])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
];
