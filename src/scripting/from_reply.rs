//! Converts replies of commands to Lua values (Redis: redisProtocolToLuaType). The replies come
//! from our own `resp::Reply`, so their depth is not limited. Malformed values become nil.

use base::numbers;
use base::resp::{Output, ReplyReader, Token};

use super::stack::Results;

/// Converts a reply to a Lua value and pushes this value.
#[inline]
pub(super) fn read_reply(results: &mut Results<'_>, reply: &Output) {
    Converter { results, reader: ReplyReader::of_output(reply) }.value();
}

/// Builds the Lua value for a reply on the stack.
struct Converter<'a, 'r, 's> {
    results: &'r mut Results<'s>,
    reader: ReplyReader<'a>,
}

impl Converter<'_, '_, '_> {
    /// Pushes the next value. The nulls of RESP2 become `false`, as in Redis.
    fn value(&mut self) {
        let Some(token) = self.reader.token() else { return self.results.nil() };
        match token {
            Token::Bulk(len) => {
                let bytes = self.reader.string(len).unwrap_or_default();
                self.results.text(bytes);
            }
            Token::Integer(digits) => {
                self.results.number(numbers::parse_i64(digits).unwrap_or(0) as f64);
            }
            Token::Simple(text) => self.text_field("ok", text),
            Token::Error(text) => self.results.error_table(text, true),
            Token::Array(len) | Token::Push(len) => self.array(len),
            Token::Map(len) => self.map(len),
            Token::Set(len) => self.set(len),
            Token::Boolean(value) => self.results.boolean(value),
            Token::Double(digits) => {
                self.results.table(0, 1);
                self.results.number(double(digits));
                self.results.put_field("double");
            }
            Token::BigNumber(digits) => self.text_field("big_number", digits),
            Token::Verbatim(len) => self.verbatim(len),
            Token::Attribute(len) => self.after_attribute(len),
            Token::Resp2Null => self.results.boolean(false),
            // No command replies with a bulk error.
            Token::Null | Token::BulkError(_) => self.results.nil(),
        }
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
        let text = self.reader.string(len).unwrap_or_default();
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

fn double(digits: &[u8]) -> f64 {
    match digits {
        b"inf" => f64::INFINITY,
        b"-inf" => f64::NEG_INFINITY,
        b"nan" => f64::NAN,
        _ => numbers::parse_f64(digits).unwrap_or(0.0),
    }
}
