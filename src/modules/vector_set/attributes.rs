//! Reads one member from the attributes of an element. The parser of `json/` would miss matches of
//! Redis, which stops at the member, and barely checks the text before it.

use std::borrow::Cow;

use base::numbers::strtod;
use base::text::is_space;

/// Of arrays within arrays.
const DEPTH_MAX: usize = 128;

/// Booleans are the numbers 1 and 0.
#[derive(Clone)]
pub enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
}

/// Returns the first member with this name. Returns `None` if it is missing or has an object.
pub fn member<'a>(attributes: &'a [u8], name: &[u8]) -> Option<Value<'a>> {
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

/// The rest of some attributes, or of a filter.
pub struct Scanner<'a>(pub &'a [u8]);

impl<'a> Scanner<'a> {
    pub fn take_while(&mut self, fits: impl Fn(u8) -> bool) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(self.0.iter().take_while(|&&byte| fits(byte)).count());
        self.0 = rest;
        taken
    }

    /// Skips blanks.
    pub fn peek(&mut self) -> Option<u8> {
        self.take_while(is_space);
        self.0.first().copied()
    }

    pub fn take(&mut self, word: &str) -> Option<()> {
        self.peek()?;
        self.0 = self.0.strip_prefix(word.as_bytes())?;
        Some(())
    }

    /// Returns the bytes between two quotes, with their backslashes.
    pub fn quoted(&mut self, quote: u8) -> Option<&'a [u8]> {
        self.peek()?;
        let (text, mut end) = (self.0.strip_prefix(&[quote])?, 0);
        while *text.get(end)? != quote {
            end += if text[end] == b'\\' { 2 } else { 1 };
        }
        self.0 = &text[end + 1..];
        Some(&text[..end])
    }

    /// Takes `null`, `true` or `false`.
    pub fn constant(&mut self) -> Option<Value<'a>> {
        match self.take_while(|byte| byte.is_ascii_alphanumeric()) {
            b"null" => Some(Value::Null),
            b"true" => Some(Value::Number(1.0)),
            b"false" => Some(Value::Number(0.0)),
            _ => None,
        }
    }

    fn digits(&mut self) -> &'a [u8] {
        self.take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
    }

    fn value(&mut self, depth: usize) -> Option<Value<'a>> {
        match self.peek()? {
            b'"' => Some(Value::Text(unescape(self.quoted(b'"')?))),
            b'0'..=b'9' | b'-' | b'+' => strtod(self.digits()).map(Value::Number),
            b'[' if depth < DEPTH_MAX => {
                self.take("[")?;
                let mut items = Vec::new();
                while self.take("]").is_none() {
                    if !items.is_empty() {
                        self.take(",")?;
                    }
                    items.push(self.value(depth + 1)?);
                }
                Some(Value::List(items))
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

/// As in Redis, other escapes only lose their backslash, even `\u0041`.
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
