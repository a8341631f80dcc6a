//! Converts the result of a script to a reply (Redis: luaReplyToRedisReply). The time and memory
//! limits still apply during the conversion, because a small table can expand to a huge reply if it
//! contains itself or references the same table many times.
//!
//! A `Walk` gives access to tables, and enforces those limits through `spend`, `admit` and
//! `reserve`.

use base::limits::SCRIPT_REPLY_DEPTH_MAX;
use base::resp::{Deferred, Protocol, Reply};

use super::raise::{COUNTED, NO_MEMORY, Raised};
use super::stack::{StackValue, TableView, Walk};

const TOO_DEEP: &str = "reached lua stack limit";

/// The maximum number of over-deep tables that are replaced by an error in one reply. Without this
/// limit, a table with two cycles would in practice never finish.
const TOO_DEEP_MAX: usize = 1000;

/// The memory that a value needs in addition to its text.
const VALUE_BYTES: usize = 32;

type Outcome = Result<(), Raised>;

/// An error reply that is part of a script's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnedError {
    pub line: Vec<u8>,
    /// Whether INFO errorstats has already counted the error.
    pub counted: bool,
}

/// Writes a value. `selected` is the protocol that the script has selected with `redis.setresp`.
/// Returns the errors in the value, so that the caller can count them.
pub(super) fn write_reply(
    reply: &mut Reply,
    walk: &mut Walk<'_>,
    value: StackValue<'_>,
    selected: Protocol,
) -> Result<Vec<ReturnedError>, Raised> {
    let mut writer = Writer { reply, selected, depth: 0, too_deep: 0, errors: Vec::new() };
    writer.value(walk, value)?;
    Ok(writer.errors)
}

/// Writes one Lua value, recursively, to a reply.
struct Writer<'a> {
    reply: &'a mut Reply,
    /// The protocol that the script has selected. It only affects how booleans are converted.
    selected: Protocol,
    depth: usize,
    /// The number of tables that were replaced by an error because of their depth.
    too_deep: usize,
    errors: Vec<ReturnedError>,
}

impl Writer<'_> {
    fn value(&mut self, walk: &mut Walk<'_>, value: StackValue<'_>) -> Outcome {
        self.reserve(walk, if let StackValue::Text(text) = value { text.len() } else { 0 })?;
        match value {
            StackValue::Text(text) => self.reply.bulk(text),
            StackValue::Number(n) => self.reply.int(truncated(n)),
            StackValue::Boolean(value) if self.selected == Protocol::Resp3 => {
                self.reply.boolean(value)
            }
            StackValue::Boolean(true) => self.reply.int(1),
            StackValue::Table(_) if self.depth == SCRIPT_REPLY_DEPTH_MAX => self.cut_off()?,
            StackValue::Table(table) => {
                self.depth += 1;
                if !self.scalar(walk, table)? {
                    self.aggregate(walk, table)?;
                }
                self.depth -= 1;
            }
            _ => self.reply.null(),
        }
        Ok(())
    }

    /// Makes room for a value with `bytes` bytes of text.
    fn reserve(&mut self, walk: &Walk<'_>, bytes: usize) -> Outcome {
        let needed = bytes + VALUE_BYTES;
        let (len, capacity) = self.reply.output.tail_size();
        if needed > capacity - len && self.reply.spare_bytes(needed).is_none() {
            return Err(Raised::text(NO_MEMORY));
        }
        walk.spend(bytes / 64)?;
        walk.reserve(self.reply.output.tail(), needed)
    }

    /// Writes an error in place of a table that is nested too deeply.
    fn cut_off(&mut self) -> Outcome {
        self.too_deep += 1;
        if self.too_deep > TOO_DEEP_MAX {
            return Err(Raised::text(TOO_DEEP));
        }
        self.error(format!("ERR {TOO_DEEP}").into_bytes(), false);
        Ok(())
    }

    fn error(&mut self, line: Vec<u8>, counted: bool) {
        self.reply.error_line(&line);
        self.errors.push(ReturnedError { line, counted });
    }

    /// Writes a table that stands for a single value. Returns false for other tables.
    #[inline(never)]
    fn scalar(&mut self, walk: &mut Walk<'_>, table: TableView<'_>) -> Result<bool, Raised> {
        let number = |_: &mut Walk<'_>, item: StackValue<'_>| match item {
            StackValue::Number(n) => Some(n),
            _ => None,
        };
        if let Some(line) = self.text(walk, table, "err")? {
            let counted = table.field(walk, COUNTED, |_, item| item.is_true())?;
            self.error(line, counted);
        } else if let Some(line) = self.text(walk, table, "ok")? {
            self.reply.simple_bytes(&line);
        } else if let Some(n) = table.field(walk, "double", number)? {
            self.reply.double(n);
        } else if let Some(mut digits) = self.text(walk, table, "big_number")? {
            // A line break would corrupt the protocol.
            for byte in &mut digits {
                if matches!(byte, b'\r' | b'\n') {
                    *byte = b' ';
                }
            }
            self.reply.big_number(&digits);
        } else {
            return table
                .field(walk, "verbatim_string", |walk, parts| self.verbatim(walk, parts))?;
        }
        Ok(true)
    }

    /// Writes a verbatim string. Returns false unless `parts` is a table with `format` and
    /// `string`.
    fn verbatim(&mut self, walk: &mut Walk<'_>, parts: StackValue<'_>) -> Result<bool, Raised> {
        let StackValue::Table(parts) = parts else { return Ok(false) };
        let Some(format) = self.text(walk, parts, "format")? else { return Ok(false) };
        let Some(content) = self.text(walk, parts, "string")? else { return Ok(false) };

        // RESP3 requires a format of exactly three bytes.
        let mut padded = [b' '; 3];
        for (target, byte) in padded.iter_mut().zip(&format) {
            *target = *byte;
        }
        self.reply.verbatim(padded, &content);
        Ok(true)
    }

    /// Copies a field if it is a string.
    fn text(
        &mut self,
        walk: &mut Walk<'_>,
        table: TableView<'_>,
        name: &str,
    ) -> Result<Option<Vec<u8>>, Raised> {
        table.field(walk, name, |walk, item| match item {
            StackValue::Text(text) => {
                self.reserve(walk, text.len())?;
                // `Reply` makes a second copy, to remove line breaks.
                walk.admit(2 * text.len() + size_of::<ReturnedError>())?;
                Ok(Some(text.into()))
            }
            _ => Ok(None),
        })?
    }

    /// Writes a table as a map or a set if it has a field of that name, and otherwise as an array.
    fn aggregate(&mut self, walk: &mut Walk<'_>, table: TableView<'_>) -> Outcome {
        for (name, is_map) in [("map", true), ("set", false)] {
            let written = table.field(walk, name, |walk, item| match item {
                StackValue::Table(entries) => Some(self.entries(walk, entries, is_map)),
                _ => None,
            })?;
            if let Some(outcome) = written {
                return outcome;
            }
        }
        self.list(walk, table)
    }

    /// Writes a map, or the keys as a set.
    fn entries(&mut self, walk: &mut Walk<'_>, table: TableView<'_>, is_map: bool) -> Outcome {
        let start = self.reply.output.pending();
        let header = if is_map { self.reply.map_deferred() } else { self.reply.set_deferred() };
        let mut count = 0;
        table.each(walk, |walk, key, value| {
            count += 1;
            self.value(walk, key)?;
            if is_map { self.value(walk, value) } else { Ok(()) }
        })?;
        self.end(walk, header, start, count)
    }

    /// Writes the items up to the first nil.
    fn list(&mut self, walk: &mut Walk<'_>, table: TableView<'_>) -> Outcome {
        let start = self.reply.output.pending();
        let header = self.reply.array_deferred();
        let mut count = 0;
        while let Some(outcome) = table.item(walk, count + 1, |walk, item| match item {
            StackValue::Nil => None,
            item => Some(self.value(walk, item)),
        })? {
            outcome?;
            count += 1;
        }
        self.end(walk, header, start, count as usize)
    }

    /// Inserts the header of an aggregate. This moves all bytes after `start`.
    fn end(&mut self, walk: &Walk<'_>, header: Deferred, start: usize, count: usize) -> Outcome {
        self.reply.end(header, count);
        walk.spend((self.reply.output.pending() - start) / 64)
    }
}

/// Converts to an integer like a C cast on x86-64, where NaN and overflow give `i64::MIN`.
fn truncated(value: f64) -> i64 {
    if value.is_nan() || value >= i64::MAX as f64 { i64::MIN } else { value as i64 }
}
