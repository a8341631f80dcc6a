//! The library `cmsgpack`: converts Lua values to MessagePack and back. The depth of nested tables
//! is limited in both directions. Memory is allocated only for data that exists, not for lengths
//! that the input claims.
//!
//! The hexadecimal constants are the type bytes of the MessagePack specification. Encoding always
//! uses the shortest format that holds the value.

use base::limits::{CMSGPACK_DEPTH_MAX, CMSGPACK_UNPACK_DEPTH_MAX};
use mlua::{Lua, Table};

use super::raise::Raised;
use super::stack::{self, Args, Results, StackValue, TableView, Walk};

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("pack", stack::function(lua, pack)?)?;
    table.raw_set("unpack", stack::function(lua, unpack)?)?;
    table.raw_set("unpack_one", stack::function(lua, unpack_one)?)?;
    table.raw_set("unpack_limit", stack::function(lua, unpack_limit)?)?;
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    table.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    table.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(table)
}

// ---- encoding

fn pack(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    if args.len() == 0 {
        return Err(Raised::argument(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::with_capacity(64);
    for item in args.iter() {
        put_value(&mut out, &mut results.walk(), item, 0)?;
    }
    results.text(&out);
    Ok(())
}

/// Appends a value that is nested in `level` tables. Unsupported types, and tables that are nested
/// too deeply, become nil (0xc0).
fn put_value(
    out: &mut Vec<u8>,
    walk: &mut Walk<'_>,
    item: StackValue<'_>,
    level: usize,
) -> Result<(), Raised> {
    /// The longest header: a type byte followed by a number or a length.
    const HEAD_BYTES: usize = 9;
    let bytes = HEAD_BYTES + if let StackValue::Text(text) = item { text.len() } else { 0 };
    walk.spend(bytes / 64)?;
    walk.reserve(out, bytes)?;

    match item {
        StackValue::Text(text) => put_bytes(out, text),
        StackValue::Boolean(value) => out.push(if value { 0xc3 } else { 0xc2 }),
        StackValue::Number(n) => put_number(out, n),
        StackValue::Table(table) if level < CMSGPACK_DEPTH_MAX => {
            put_table(out, walk, table, level)?
        }
        _ => out.push(0xc0),
    }
    Ok(())
}

/// Appends a string as fixstr, str 8, str 16 or str 32.
fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = bytes.len();
    match len {
        0..32 => out.push(0xa0 | len as u8),
        32..0x100 => out.extend_from_slice(&[0xd9, len as u8]),
        0x100..0x1_0000 => put_head(out, 0xda, &(len as u16).to_be_bytes()),
        _ => put_head(out, 0xdb, &(len as u32).to_be_bytes()),
    }
    out.extend_from_slice(bytes);
}

/// Appends a type byte, followed by a big-endian number or length.
fn put_head(out: &mut Vec<u8>, kind: u8, number: &[u8]) {
    out.push(kind);
    out.extend_from_slice(number);
}

/// Appends an integer as a fixint, a uint (0xcc to 0xcf) or an int (0xd0 to 0xd3).
fn put_integer(out: &mut Vec<u8>, n: i64) {
    match n {
        -32..0x80 => out.push(n as u8),
        0x80..0x100 => put_head(out, 0xcc, &[n as u8]),
        0x100..0x1_0000 => put_head(out, 0xcd, &(n as u16).to_be_bytes()),
        0x1_0000..0x1_0000_0000 => put_head(out, 0xce, &(n as u32).to_be_bytes()),
        0x1_0000_0000.. => put_head(out, 0xcf, &n.to_be_bytes()),
        -0x80..-32 => put_head(out, 0xd0, &[n as u8]),
        -0x8000..-0x80 => put_head(out, 0xd1, &(n as i16).to_be_bytes()),
        -0x8000_0000..-0x8000 => put_head(out, 0xd2, &(n as i32).to_be_bytes()),
        ..-0x8000_0000 => put_head(out, 0xd3, &n.to_be_bytes()),
    }
}

/// Appends a number as an integer if it is one, and otherwise as float 32 or float 64.
fn put_number(out: &mut Vec<u8>, n: f64) {
    const INTEGERS: f64 = (1u64 << 63) as f64;
    if n.trunc() == n && (-INTEGERS..INTEGERS).contains(&n) {
        return put_integer(out, n as i64);
    }
    let short = n as f32;
    if f64::from(short) == n {
        put_head(out, 0xca, &short.to_be_bytes());
    } else {
        put_head(out, 0xcb, &n.to_be_bytes());
    }
}

fn put_table(
    out: &mut Vec<u8>,
    walk: &mut Walk<'_>,
    table: TableView<'_>,
    level: usize,
) -> Result<(), Raised> {
    // A table is an array if its keys are exactly 1 to `count`.
    let mut count = 0usize;
    let mut max_index = 0.0f64;
    let mut is_array = true;
    table.all_keys(walk, |key| {
        count += 1;
        match key {
            StackValue::Number(n) if n > 0.0 && n.trunc() == n => max_index = max_index.max(n),
            _ => is_array = false,
        }
        true
    })?;

    if is_array && max_index == count as f64 {
        match count {
            0..16 => out.push(0x90 | count as u8),
            16..0x1_0000 => put_head(out, 0xdc, &(count as u16).to_be_bytes()),
            _ => put_head(out, 0xdd, &(count as u32).to_be_bytes()),
        }
        for index in 1..=count as i32 {
            table.item(walk, index, |walk, item| put_value(out, walk, item, level + 1))??;
        }
        return Ok(());
    }
    // Any other table becomes a map.
    match count {
        0..16 => out.push(0x80 | count as u8),
        16..0x1_0000 => put_head(out, 0xde, &(count as u16).to_be_bytes()),
        _ => put_head(out, 0xdf, &(count as u32).to_be_bytes()),
    }

    table.each(walk, |walk, key, value| {
        put_value(out, walk, key, level + 1)?;
        put_value(out, walk, value, level + 1)
    })
}

// ---- decoding

fn unpack(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let data = args.bytes(1)?;
    let mut reader = Reader { results, data: &data, at: 0, depth: 0 };
    while reader.at < data.len() {
        reader.value()?;
    }
    Ok(())
}

fn unpack_one(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let offset = args.integer_or(2, 0)?;
    unpack_some(args, results, 1, offset)
}

fn unpack_limit(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let limit = args.number(2)? as i64;
    let offset = args.integer_or(3, 0)?;
    unpack_some(args, results, limit, offset)
}

/// Decodes at most `limit` values, starting at `offset`. Pushes the next offset, followed by the
/// values. The next offset is -1 at the end of the data. If both `limit` and `offset` are 0, pushes
/// all values and no offset.
fn unpack_some(
    args: Args<'_>,
    results: &mut Results<'_>,
    limit: i64,
    offset: i64,
) -> Result<(), Raised> {
    if limit == 0 && offset == 0 {
        return unpack(args, results);
    }
    let data = args.bytes(1)?;

    let len = data.len();
    let (Ok(limit), Ok(at)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(Raised::library(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )));
    };
    if at > len {
        let message = format!("Start offset {offset} greater than input length {len}.");
        return Err(Raised::library(message));
    }

    // Pushes a placeholder for the offset, which is known only at the end.
    results.nil();
    let mut reader = Reader { results, data: &data, at, depth: 0 };
    let mut found = 0;
    while reader.at < len && found < limit {
        reader.value()?;
        found += 1;
    }

    let next_offset = if reader.at == len { -1.0 } else { reader.at as f64 };
    reader.results.number(next_offset);
    reader.results.replace_first();
    Ok(())
}

/// Decodes `data` from the position `at`, and pushes the values on the Lua stack.
struct Reader<'a, 'r, 's> {
    results: &'r mut Results<'s>,
    data: &'a [u8],
    at: usize,
    depth: usize,
}

impl<'a> Reader<'a, '_, '_> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], Raised> {
        let taken = self.data.get(self.at..).and_then(|rest| rest.get(..len));
        let taken = taken.ok_or_else(|| Raised::library("Missing bytes in input."))?;
        self.at += len;
        Ok(taken)
    }

    /// Reads a big-endian number of `len` bytes.
    fn number(&mut self, len: usize) -> Result<u64, Raised> {
        Ok(self.take(len)?.iter().fold(0, |n, byte| n << 8 | u64::from(*byte)))
    }

    /// Pushes the next value.
    fn value(&mut self) -> Result<(), Raised> {
        self.results.outcome()?;
        let kind = self.take(1)?[0];
        let number = match kind {
            0x00..=0x7f => kind.into(),
            0xe0..=0xff => (kind as i8).into(),
            0xcc => self.number(1)? as f64,
            0xcd => self.number(2)? as f64,
            0xce => self.number(4)? as f64,
            0xd0 => (self.number(1)? as i8).into(),
            0xd1 => (self.number(2)? as i16).into(),
            0xd2 => (self.number(4)? as i32).into(),
            // Redis reads both uint64 and int64 as signed integers.
            0xcf | 0xd3 => self.number(8)? as i64 as f64,
            0xca => f32::from_bits(self.number(4)? as u32).into(),
            0xcb => f64::from_bits(self.number(8)?),
            _ => return self.other_value(kind),
        };
        self.results.number(number);
        Ok(())
    }

    /// Pushes a value that is not a number. `kind` is its type byte.
    fn other_value(&mut self, kind: u8) -> Result<(), Raised> {
        match kind {
            // fixstr, fixarray and fixmap have their length in the type byte.
            0xa0..=0xbf => self.string(u64::from(kind & 0x1f))?,
            0x90..=0x9f => self.array(u64::from(kind & 0x0f))?,
            0x80..=0x8f => self.map(u64::from(kind & 0x0f))?,
            0xc0 => self.results.nil(),
            0xc2 => self.results.boolean(false),
            0xc3 => self.results.boolean(true),
            // Longer strings, arrays and maps have a length field, whose size doubles from one type
            // byte to the next.
            0xd9..=0xdb => return self.number(1 << (kind - 0xd9)).and_then(|n| self.string(n)),
            0xdc | 0xdd => return self.number(2 << (kind - 0xdc)).and_then(|n| self.array(n)),
            0xde | 0xdf => return self.number(2 << (kind - 0xde)).and_then(|n| self.map(n)),
            _ => return Err(Raised::library("Bad data format in input.")),
        }
        Ok(())
    }

    fn string(&mut self, len: u64) -> Result<(), Raised> {
        let bytes = self.take(usize::try_from(len).unwrap_or(usize::MAX))?;
        self.results.text(bytes);
        Ok(())
    }

    fn descend(&mut self) -> Result<(), Raised> {
        self.depth += 1;
        if self.depth <= CMSGPACK_UNPACK_DEPTH_MAX {
            return Ok(());
        }
        Err(Raised::library(
            "stack overflow (too many return values at once; use unpack_one or unpack_limit \
             instead.)",
        ))
    }

    fn array(&mut self, len: u64) -> Result<(), Raised> {
        self.descend()?;
        self.results.table(0, 0);
        for index in 1..=len {
            self.value()?;
            self.results.put_item(index as usize);
        }
        self.depth -= 1;
        Ok(())
    }

    fn map(&mut self, len: u64) -> Result<(), Raised> {
        self.descend()?;
        self.results.table(0, 0);
        for _ in 0..len {
            self.value()?;
            self.value()?;
            self.results.put_entry().map_err(Raised::text)?;
        }
        self.depth -= 1;
        Ok(())
    }
}
