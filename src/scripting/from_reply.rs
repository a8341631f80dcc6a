//! Converts replies of commands to Lua values (Redis: redisProtocolToLuaType). The replies come
//! from our own `resp::Reply`, so their format is not checked. Unknown types become nil.

use base::numbers;
use base::resp::Output;

use super::stack::Results;

/// Converts a reply to a Lua value and pushes this value. A reply with long strings has several
/// chunks.
#[inline]
pub(super) fn read_reply(results: &mut Results<'_>, reply: &Output) {
    Reader { results, rest: reply.chunk(0).unwrap_or_default(), reply, next_chunk: 1 }.value();
}

/// Parses a RESP reply, and builds the corresponding Lua value on the stack.
struct Reader<'a, 'r, 's> {
    results: &'r mut Results<'s>,
    /// The rest of the current chunk. A chunk ends only before or after a string.
    rest: &'a [u8],
    reply: &'a Output,
    next_chunk: usize,
}

impl<'a> Reader<'a, '_, '_> {
    /// Pushes the next value. The nulls of RESP2 become `false`, as in Redis.
    fn value(&mut self) {
        let line = self.line();
        let Some((&kind, line)) = line.split_first() else { return self.results.nil() };
        match kind {
            b'$' => match length(line) {
                Some(len) => self.string(len),
                None => self.results.boolean(false),
            },
            b':' => self.results.number(numbers::parse_i64(line).unwrap_or(0) as f64),
            b'+' => self.text_field("ok", line),
            b'-' => self.results.error_table(line, true),
            b'*' | b'>' => match length(line) {
                Some(len) => self.array(len),
                None => self.results.boolean(false),
            },
            b'%' => self.map(length(line).unwrap_or(0)),
            b'~' => self.set(length(line).unwrap_or(0)),
            b'#' => self.results.boolean(line == b"t"),
            b',' => {
                self.results.table(0, 1);
                self.results.number(double(line));
                self.results.put_field("double");
            }
            b'(' => self.text_field("big_number", line),
            b'=' => self.verbatim(length(line).unwrap_or(0)),
            b'|' => self.after_attribute(length(line).unwrap_or(0)),
            _ => self.results.nil(),
        }
    }

    /// If the current chunk has no bytes left, continues with the next chunk.
    #[inline]
    fn refill(&mut self) {
        while self.rest.is_empty()
            && let Some(next) = self.reply.chunk(self.next_chunk)
        {
            self.rest = next;
            self.next_chunk += 1;
        }
    }

    /// Returns the next line without its CRLF.
    #[inline]
    fn line(&mut self) -> &'a [u8] {
        self.refill();
        let end = self.rest.iter().position(|&byte| byte == b'\r').unwrap_or(self.rest.len());
        let line = &self.rest[..end];
        self.rest = self.rest.get(end + 2..).unwrap_or_default();
        line
    }

    /// Returns the next `len` bytes and skips the CRLF after them.
    #[inline(always)]
    fn bytes(&mut self, len: usize) -> &'a [u8] {
        self.refill();
        let (bytes, rest) = self.rest.split_at(len.min(self.rest.len()));
        self.rest = rest;
        self.refill();
        self.rest = self.rest.get(2..).unwrap_or_default();
        bytes
    }

    #[inline]
    fn string(&mut self, len: usize) {
        let bytes = self.bytes(len);
        self.results.text(bytes);
    }

    /// Pushes a table with one text field.
    fn text_field(&mut self, name: &str, text: &[u8]) {
        self.results.table(0, 1);
        self.results.text(text);
        self.results.put_field(name);
    }

    #[inline(never)]
    fn array(&mut self, len: usize) {
        self.results.table(len, 0);
        for index in 1..=len {
            if self.results.has_failed() {
                return;
            }
            self.value();
            self.results.put_item(index);
        }
    }

    #[cold]
    fn map(&mut self, len: usize) {
        self.results.table(0, 1);
        self.results.table(0, len);
        for _ in 0..len {
            self.value();
            self.value();
            self.put_entry();
        }
        self.results.put_field("map");
    }

    #[cold]
    fn set(&mut self, len: usize) {
        self.results.table(0, 1);
        self.results.table(0, len);
        for _ in 0..len {
            self.value();
            self.results.boolean(true);
            self.put_entry();
        }
        self.results.put_field("set");
    }

    /// Adds an entry to a table. Entries with a nil key are left out, because Lua's tables cannot
    /// contain them.
    fn put_entry(&mut self) {
        let _ = self.results.put_entry();
    }

    #[cold]
    fn verbatim(&mut self, len: usize) {
        let text = self.bytes(len);
        // The text begins with a three-letter format and a colon.
        let (format, text) = text.split_at(text.len().min(4));
        self.results.table(0, 1);
        self.results.table(0, 2);
        self.results.text(text);
        self.results.put_field("string");
        self.results.text(&format[..format.len().min(3)]);
        self.results.put_field("format");
        self.results.put_field("verbatim_string");
    }

    /// Reads the value after an attribute. Scripts do not see attributes.
    #[cold]
    fn after_attribute(&mut self, len: usize) {
        for _ in 0..2 * len {
            self.value();
            self.results.drop_last();
        }
        self.value();
    }
}

/// Parses the length in a header. Returns `None` for -1, the null of RESP2.
fn length(digits: &[u8]) -> Option<usize> {
    usize::try_from(numbers::parse_i64(digits)?).ok()
}

fn double(digits: &[u8]) -> f64 {
    match digits {
        b"inf" => f64::INFINITY,
        b"-inf" => f64::NEG_INFINITY,
        b"nan" => f64::NAN,
        _ => numbers::parse_f64(digits).unwrap_or(0.0),
    }
}
