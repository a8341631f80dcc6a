//! Extracts one member from an element's JSON attributes. The JSON module's parser is too strict
//! for this: Redis stops at the member and barely validates the text before it, so it finds matches
//! in attributes that are not valid JSON.

use std::borrow::Cow;

use base::numbers::strtod;
use base::text::is_space;

/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = 128;

/// A value in a filter expression. Booleans are represented as the numbers 1 and 0.
#[derive(Clone)]
pub enum FilterValue<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<FilterValue<'a>>),
}

/// Returns the first member with this name, or `None` if it is missing or contains an object.
pub fn member<'a>(attributes: &'a [u8], name: &[u8]) -> Option<FilterValue<'a>> {
    let mut scanner = Scanner(attributes);
    scanner.take("{")?;
    loop {
        let found = scanner.quoted(b'"')?;
        scanner.take(":")?;
        if found == name {
            return scanner.value(0);
        }
        scanner.skip_value()?;
        scanner.take(",")?;
    }
}

/// A tokenizer over the remaining bytes of attributes or of a filter expression.
pub struct Scanner<'a>(pub &'a [u8]);

impl<'a> Scanner<'a> {
    pub fn take_while(&mut self, fits: impl Fn(u8) -> bool) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(self.0.iter().take_while(|&&byte| fits(byte)).count());
        self.0 = rest;
        taken
    }

    /// Skips whitespace and returns the next byte without consuming it.
    pub fn peek(&mut self) -> Option<u8> {
        self.take_while(is_space);
        self.0.first().copied()
    }

    pub fn take(&mut self, word: &str) -> Option<()> {
        self.peek()?;
        self.0 = self.0.strip_prefix(word.as_bytes())?;
        Some(())
    }

    /// Consumes a quoted string and returns its contents without unescaping them.
    pub fn quoted(&mut self, quote: u8) -> Option<&'a [u8]> {
        self.peek()?;
        let text = self.0.strip_prefix(&[quote])?;
        let mut end = 0;
        while *text.get(end)? != quote {
            end += if text[end] == b'\\' { 2 } else { 1 };
        }
        self.0 = &text[end + 1..];
        Some(&text[..end])
    }

    /// Consumes `null`, `true` or `false`.
    pub fn constant(&mut self) -> Option<FilterValue<'a>> {
        match self.take_while(|byte| byte.is_ascii_alphanumeric()) {
            b"null" => Some(FilterValue::Null),
            b"true" => Some(FilterValue::Number(1.0)),
            b"false" => Some(FilterValue::Number(0.0)),
            _ => None,
        }
    }

    fn digits(&mut self) -> &'a [u8] {
        self.take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
    }

    fn value(&mut self, depth: usize) -> Option<FilterValue<'a>> {
        match self.peek()? {
            b'"' => Some(FilterValue::Text(unescape(self.quoted(b'"')?))),
            b'0'..=b'9' | b'-' | b'+' => strtod(self.digits()).map(FilterValue::Number),
            b'[' if depth < DEPTH_MAX => {
                self.take("[")?;
                let mut items = Vec::new();
                while self.take("]").is_none() {
                    if !items.is_empty() {
                        self.take(",")?;
                    }
                    items.push(self.value(depth + 1)?);
                }
                Some(FilterValue::List(items))
            }
            _ => self.constant(),
        }
    }

    fn skip_value(&mut self) -> Option<()> {
        match self.peek()? {
            b'"' => self.quoted(b'"').map(drop),
            b'[' => self.skip_nested(b'[', b']'),
            b'{' => self.skip_nested(b'{', b'}'),
            b'n' | b't' | b'f' => self.constant().map(drop),
            _ => self.digits().first().map(drop),
        }
    }

    fn skip_nested(&mut self, open: u8, close: u8) -> Option<()> {
        let mut depth = 0;
        loop {
            match self.peek()? {
                b'"' => _ = self.quoted(b'"')?,
                byte => {
                    self.0 = &self.0[1..];
                    depth += isize::from(byte == open) - isize::from(byte == close);
                }
            }
            if depth == 0 {
                return Some(());
            }
        }
    }
}

/// Decodes `\n`, `\r` and `\t`. As in Redis, other escapes just lose their backslash, even
/// `\u0041`.
fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut bytes = text.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => Some(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            byte => byte,
        }),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}
