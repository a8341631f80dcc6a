//! Converts Lua values to JSON. A table whose keys are all positive integers becomes an array.
//!
//! Encoding goes through a `Walk`, which gives access to tables and enforces the script's limits on
//! time (`spend`) and memory (`reserve`).

use base::limits::CJSON_DEPTH_MAX;
use base::numbers::write_general_to;
use base::text::json_string_into;

use super::{ARRAY_MARK, NonFinite, Settings};
use crate::raise::Raised;
use crate::stack::{StackValue, TableView, Walk};

/// Enough space for a number or a keyword, including the punctuation around it.
const SHORT_BYTES: usize = 64;

pub(super) fn encode(
    walk: &mut Walk<'_>,
    item: StackValue<'_>,
    settings: &Settings,
) -> Result<Vec<u8>, Raised> {
    let mut encoder = Encoder { settings, depth: 0, out: Vec::with_capacity(8 * SHORT_BYTES) };
    encoder.value(walk, item)?;
    Ok(encoder.out)
}

/// Appends the JSON text of a value to `out`.
struct Encoder<'a> {
    settings: &'a Settings,
    depth: usize,
    out: Vec<u8>,
}

fn refuse(item: StackValue<'_>, why: &str) -> Raised {
    Raised::library(format!("Cannot serialise {}: {why}", item.type_name()))
}

impl Encoder<'_> {
    fn value(&mut self, walk: &mut Walk<'_>, item: StackValue<'_>) -> Result<(), Raised> {
        walk.reserve(&mut self.out, SHORT_BYTES)?;
        match item {
            StackValue::Text(text) => self.string(walk, text)?,
            StackValue::Number(n) => self.number(n)?,
            StackValue::Boolean(true) => self.out.extend_from_slice(b"true"),
            StackValue::Boolean(false) => self.out.extend_from_slice(b"false"),
            StackValue::Table(table) => self.table(walk, table)?,
            StackValue::Nil | StackValue::Absent | StackValue::Null => {
                self.out.extend_from_slice(b"null")
            }
            StackValue::Function(_) | StackValue::Other(_) => {
                return Err(refuse(item, "type not supported"));
            }
        }
        Ok(())
    }

    fn string(&mut self, walk: &Walk<'_>, text: &[u8]) -> Result<(), Raised> {
        /// An escaped byte has at most this many more bytes.
        const ESCAPE_BYTES: usize = 5;
        let is_escaped = |byte: &&u8| matches!(byte, 0..0x20 | 0x7f | b'"' | b'\\' | b'/');
        // For a short string, assuming the worst case is cheaper than counting.
        let escaped = match text.len() {
            ..SHORT_BYTES => text.len(),
            _ => text.iter().filter(is_escaped).count(),
        };
        walk.spend(text.len() / 16)?;
        walk.reserve(&mut self.out, text.len() + ESCAPE_BYTES * escaped + SHORT_BYTES)?;
        json_string_into(&mut self.out, text);
        Ok(())
    }

    fn number(&mut self, n: f64) -> Result<(), Raised> {
        if !n.is_finite() {
            match self.settings.encode_invalid_numbers {
                NonFinite::Refused => {
                    return Err(refuse(StackValue::Number(n), "must not be NaN or Inf"));
                }
                NonFinite::Null => {
                    self.out.extend_from_slice(b"null");
                    return Ok(());
                }
                NonFinite::Kept => {}
            }
        }
        write_general_to(&mut self.out, n, self.settings.precision as usize);
        Ok(())
    }

    /// Enters a table. Fails if it is nested too deeply, which also stops at cyclic tables.
    fn descend(&mut self) -> Result<(), Raised> {
        self.depth += 1;
        let max = self.settings.encode_depth_max.min(CJSON_DEPTH_MAX as i64);
        if self.depth as i64 <= max {
            return Ok(());
        }
        let message = format!("Cannot serialise, excessive nesting ({})", self.depth);
        Err(Raised::library(message))
    }

    fn table(&mut self, walk: &mut Walk<'_>, table: TableView<'_>) -> Result<(), Raised> {
        self.descend()?;
        // An empty table becomes an object, unless its metatable marks it as an array.
        let length = if table.has_meta_flag(ARRAY_MARK)? {
            Some(i32::try_from(table.length()).unwrap_or(i32::MAX))
        } else {
            self.list_length(walk, table)?.filter(|&length| length > 0)
        };
        match length {
            Some(length) => self.list(walk, table, length)?,
            None => self.object(walk, table)?,
        }
        self.depth -= 1;
        Ok(())
    }

    /// The length of the array that a table represents. None if the table becomes an object.
    fn list_length(
        &self,
        walk: &mut Walk<'_>,
        table: TableView<'_>,
    ) -> Result<Option<i32>, Raised> {
        let mut max_index = 0f64;
        let mut items = 0i64;
        let is_list = table.all_keys(walk, |key| {
            items += 1;
            match key {
                StackValue::Number(n) if n >= 1.0 && n.floor() == n => max_index = max_index.max(n),
                _ => return false,
            }
            true
        })?;
        if !is_list {
            return Ok(None);
        }

        let settings = self.settings;
        let sparse = settings.sparse_ratio > 0
            && max_index > items.saturating_mul(settings.sparse_ratio) as f64
            && max_index > settings.sparse_safe as f64;
        if !sparse && max_index <= f64::from(i32::MAX) {
            return Ok(Some(max_index as i32));
        }
        if settings.sparse_convert {
            return Ok(None);
        }
        Err(refuse(StackValue::Table(table), "excessively sparse array"))
    }

    fn list(
        &mut self,
        walk: &mut Walk<'_>,
        table: TableView<'_>,
        length: i32,
    ) -> Result<(), Raised> {
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            table.item(walk, index, |walk, item| self.value(walk, item))??;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, walk: &mut Walk<'_>, table: TableView<'_>) -> Result<(), Raised> {
        self.out.push(b'{');
        let mut first = true;
        table.each(walk, |walk, key, value| {
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            match key {
                StackValue::Text(name) => self.string(walk, name)?,
                StackValue::Number(n) => {
                    self.out.push(b'"');
                    self.number(n)?;
                    self.out.push(b'"');
                }
                _ => return Err(refuse(key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(walk, value)
        })?;
        self.out.push(b'}');
        Ok(())
    }
}
