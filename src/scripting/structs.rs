//! The library `struct`: converts values to the bytes of a C struct and back. A format string
//! describes the struct. Integers have up to 32 bytes, but Lua's numbers are exact only up to 53
//! bits.

use base::text::until_nul;
use mlua::{Lua, Table};

use super::raise::Raised;
use super::stack::{self, Args, Results};

const INTEGER_BYTES_MAX: usize = 32;
/// The alignment for `!` without a number.
const ALIGNMENT_MAX: usize = 8;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("pack", stack::function(lua, pack)?)?;
    table.raw_set("unpack", stack::function(lua, unpack)?)?;
    table.raw_set("size", stack::function(lua, size)?)?;
    Ok(table)
}

/// The rest of a format string, and the current byte order and alignment.
struct Format<'a> {
    rest: &'a [u8],
    little_endian: bool,
    align: usize,
}

/// A letter of the format, and the size of its value in bytes.
#[derive(Clone, Copy, Debug)]
struct Field {
    letter: u8,
    size: usize,
}

impl<'a> Format<'a> {
    /// Creates a format. A NUL ends its text.
    fn new(text: &'a [u8]) -> Self {
        Format { rest: until_nul(text), little_endian: true, align: 1 }
    }

    /// Parses the number after a letter, as in `i4`. Returns `None` if there is none.
    #[inline(always)]
    fn number(&mut self) -> Result<Option<usize>, Raised> {
        let digits = self.rest.iter().take_while(|b| b.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(None);
        }
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let value = number
            .iter()
            .try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add(i32::from(digit - b'0')));
        match value {
            Some(value) => Ok(Some(value as usize)),
            None => Err(Raised::library("integral size overflow")),
        }
    }

    /// Parses the next letter with its size, which is 0 for letters without a fixed size.
    #[inline(always)]
    fn next(&mut self) -> Result<Option<Field>, Raised> {
        let Some((&letter, rest)) = self.rest.split_first() else { return Ok(None) };
        self.rest = rest;
        let size = match letter {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'f' => 4,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'c' => self.number()?.unwrap_or(1),
            b'i' | b'I' => self.integer_size()?,
            _ => 0,
        };
        Ok(Some(Field { letter, size }))
    }

    fn integer_size(&mut self) -> Result<usize, Raised> {
        let size = self.number()?.unwrap_or(4);
        if size <= INTEGER_BYTES_MAX {
            return Ok(size);
        }
        let message = format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}");
        Err(Raised::library(message))
    }

    /// The number of padding bytes before a value at `position`.
    fn padding(&self, position: usize, field: Field) -> usize {
        if field.size == 0 || field.letter == b'c' {
            return 0;
        }
        let size = field.size.min(self.align);
        // For a power of two, this is the distance from `position` to the next multiple of `size`.
        size.wrapping_sub(position & size.wrapping_sub(1)) & (size - 1)
    }

    /// Handles letters without a value: byte order, alignment and blanks.
    fn control(&mut self, letter: u8) -> Result<(), Raised> {
        match letter {
            b' ' => {}
            b'>' => self.little_endian = false,
            b'<' => self.little_endian = true,
            b'!' => {
                let align = self.number()?.unwrap_or(ALIGNMENT_MAX);
                if !align.is_power_of_two() {
                    let message = format!("alignment {align} is not a power of 2");
                    return Err(Raised::library(message));
                }
                self.align = align;
            }
            _ => {
                let shown = char::from(letter);
                let message = format!("invalid format option '{shown}'");
                return Err(Raised::argument(1, message));
            }
        }
        Ok(())
    }

    /// Converts between little-endian and the current byte order.
    fn ordered<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if !self.little_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let args = args.followed_by_nil();
    let text = args.bytes(1)?;
    let mut format = Format::new(&text);
    let mut out = Vec::with_capacity(4 * INTEGER_BYTES_MAX);
    let mut arg = 2;

    while let Some(field) = format.next()? {
        results.walk().reserve(&mut out, 2 * INTEGER_BYTES_MAX)?;
        out.resize(out.len() + format.padding(out.len(), field), 0);
        match field.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                put_integer(&mut out, args.number(arg)?, field.size, format.little_endian);
                arg += 1;
            }
            b'x' => out.push(0),
            b'f' => {
                let value = args.number(arg)? as f32;
                out.extend_from_slice(&format.ordered(value.to_le_bytes()));
                arg += 1;
            }
            b'd' => {
                let value = args.number(arg)?;
                out.extend_from_slice(&format.ordered(value.to_le_bytes()));
                arg += 1;
            }
            b'c' | b's' => {
                let value = args.bytes(arg)?;
                arg += 1;
                let size = if field.size == 0 { value.len() } else { field.size };
                let Some(part) = value.get(..size) else {
                    return Err(Raised::argument(arg, "string too short"));
                };
                results.walk().reserve(&mut out, size + 1)?;
                out.extend_from_slice(part);
                if field.letter == b's' {
                    out.push(0);
                }
            }
            other => format.control(other)?,
        }
    }

    results.text(&out);
    Ok(())
}

/// Appends an integer of `size` bytes.
fn put_integer(out: &mut Vec<u8>, value: f64, size: usize, little_endian: bool) {
    let bits = if value < 0.0 { value as i64 as u64 } else { value as u64 };
    let at = out.len();
    // As in Redis, integers wider than eight bytes are padded with zeros, even if negative.
    out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
    if !little_endian {
        out[at..].reverse();
    }
}

/// Reads an integer. If it has more than eight bytes, only the lowest eight are used.
fn take_integer(data: &[u8], signed: bool, little_endian: bool) -> f64 {
    let mut bits = 0u64;
    let mut add = |byte: &u8| bits = bits << 8 | u64::from(*byte);
    if little_endian {
        for byte in data.iter().rev() {
            add(byte);
        }
    } else {
        for byte in data {
            add(byte);
        }
    }

    if !signed {
        return bits as f64;
    }
    match data.len() {
        0 => 0.0,
        size @ 1..8 => {
            // Extend the sign by shifting the value to the top and back.
            let unused = 64 - 8 * size as u32;
            ((bits << unused) as i64 >> unused) as f64
        }
        _ => bits as i64 as f64,
    }
}

fn unpack(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let text = args.bytes(1)?;
    let data = args.bytes(2)?;
    let position = args.integer_or(3, 1)?;
    let Some(mut at) = usize::try_from(position).ok().and_then(|n| n.checked_sub(1)) else {
        return Err(Raised::argument(3, "offset must be 1 or greater"));
    };

    let mut format = Format::new(&text);
    let short = || Raised::argument(2, "data string too short");
    while let Some(field) = format.next()? {
        at = at.saturating_add(format.padding(at, field));
        let part_of = |size: usize| data.get(at..at.checked_add(size)?);
        let part = part_of(field.size).ok_or_else(short)?;
        let mut size = field.size;
        match field.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let signed = field.letter.is_ascii_lowercase();
                results.number(take_integer(part, signed, format.little_endian));
            }
            b'x' => {}
            b'f' => {
                let value = f32::from_le_bytes(format.ordered(copied(part)));
                results.number(value.into());
            }
            b'd' => {
                let value = f64::from_le_bytes(format.ordered(copied(part)));
                results.number(value);
            }
            b'c' => {
                if size == 0 {
                    size = take_length(results)?;
                }
                let part = part_of(size).ok_or_else(short)?;
                results.text(part);
            }
            b's' => {
                let rest = data.get(at..).unwrap_or_default();
                let Some(end) = memchr::memchr(0, rest) else {
                    return Err(Raised::library("unfinished string in data"));
                };
                results.text(&rest[..end]);
                size = end + 1;
            }
            other => format.control(other)?,
        }
        at += size;
    }

    results.number((at + 1) as f64);
    Ok(())
}

/// Returns the first `N` bytes as an array. The caller has checked the length.
fn copied<const N: usize>(part: &[u8]) -> [u8; N] {
    part.first_chunk().copied().unwrap_or([0; N])
}

/// Removes the previous result and returns it as the length for `c0`.
fn take_length(results: &mut Results<'_>) -> Result<usize, Raised> {
    match results.take_number() {
        Some(n) if n < 0.0 => Err(Raised::argument(2, "data string too short")),
        Some(n) => Ok(n as usize),
        None => Err(Raised::library("format 'c0' needs a previous size")),
    }
}

fn size(args: Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let text = args.bytes(1)?;
    let mut format = Format::new(&text);
    let mut at = 0usize;
    while let Some(field) = format.next()? {
        at += format.padding(at, field);
        match field.letter {
            b's' => return Err(Raised::argument(1, "option 's' has no fixed size")),
            b'c' if field.size == 0 => {
                return Err(Raised::argument(1, "option 'c0' has no fixed size"));
            }
            letter if !letter.is_ascii_alphanumeric() => format.control(letter)?,
            _ => {}
        }
        at = at.saturating_add(field.size);
    }
    results.number(at as f64);
    Ok(())
}
