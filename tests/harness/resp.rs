//! The client's side of RESP2 and RESP3: encodes requests and parses replies. This file uses no
//! sockets, and no code of the node.

use std::fmt;
use std::io::{self, BufRead};

/// Appends a command as a client sends it.
pub fn encode_into(out: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args.iter().map(AsRef::as_ref) {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Encodes a command as a client sends it.
pub fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(&mut out, args);
    out
}

/// Encodes a command whose arguments contain no spaces, such as `SET key value`.
pub fn encode_line(line: &str) -> Vec<u8> {
    encode(&line.split(' ').collect::<Vec<_>>())
}

/// Finds a value in lines of the form `name:value`, as INFO and CLUSTER INFO return them.
pub fn find_field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// A parsed reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+`
    Simple(String),
    /// `-`
    Error(String),
    /// `:`
    Int(i64),
    /// `$`
    Bulk(Vec<u8>),
    /// `_` or `$-1`
    Null,
    /// `*-1`
    NullArray,
    /// `*`
    Array(Vec<Reply>),
    /// `%`
    Map(Vec<(Reply, Reply)>),
    /// `~`
    Set(Vec<Reply>),
    /// `>`
    Push(Vec<Reply>),
    /// `,`, as text
    Double(String),
    /// `#`
    Boolean(bool),
    /// `(`
    BigNumber(String),
    /// `=`, with its format
    Verbatim(Vec<u8>),
    /// `|`, with the value after it
    Attribute(Vec<(Reply, Reply)>, Box<Reply>),
}

impl Reply {
    /// Reads one reply. The error is `UnexpectedEof` if the input ends before the reply does.
    pub fn read(input: &mut impl BufRead) -> io::Result<Reply> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        let invalid = || invalid_data(format!("not a reply: \"{}\"", line.escape_ascii()));
        let (kind, rest) = match &line[..] {
            [kind, rest @ .., b'\r', b'\n'] => (kind, String::from_utf8_lossy(rest)),
            [.., b'\n'] => return Err(invalid()),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        let length = || rest.parse::<usize>().map_err(|_| invalid());
        Ok(match (kind, &*rest) {
            (b'$', "-1") | (b'_', "") => Reply::Null,
            (b'*', "-1") => Reply::NullArray,
            (b'+', text) => Reply::Simple(text.into()),
            (b'-', text) => Reply::Error(text.into()),
            (b':', n) => Reply::Int(n.parse().map_err(|_| invalid())?),
            (b',', text) => Reply::Double(text.into()),
            (b'(', text) => Reply::BigNumber(text.into()),
            (b'#', value) => Reply::Boolean(value == "t"),
            (b'$', _) => Reply::Bulk(read_string(input, length()?)?),
            (b'=', _) => Reply::Verbatim(read_string(input, length()?)?),
            (b'*', _) => Reply::Array(read_items(input, length()?)?),
            (b'~', _) => Reply::Set(read_items(input, length()?)?),
            (b'>', _) => Reply::Push(read_items(input, length()?)?),
            (b'%', _) => Reply::Map(read_pairs(input, length()?)?),
            (b'|', _) => {
                Reply::Attribute(read_pairs(input, length()?)?, Box::new(Reply::read(input)?))
            }
            _ => return Err(invalid()),
        })
    }

    /// `+OK`
    pub fn ok() -> Reply {
        Reply::Simple("OK".into())
    }

    /// The number of an integer reply.
    #[track_caller]
    pub fn int(&self) -> i64 {
        match self {
            Reply::Int(n) => *n,
            other => panic!("not an integer: {other:?}"),
        }
    }

    /// The bytes of a bulk string.
    #[track_caller]
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            Reply::Bulk(bytes) => bytes,
            other => panic!("not a bulk string: {other:?}"),
        }
    }

    /// The text of a string or an error.
    #[track_caller]
    pub fn text(&self) -> String {
        match self {
            Reply::Bulk(bytes) | Reply::Verbatim(bytes) => String::from_utf8_lossy(bytes).into(),
            Reply::Simple(s) | Reply::Error(s) | Reply::Double(s) | Reply::BigNumber(s) => {
                s.clone()
            }
            other => panic!("not a string: {other:?}"),
        }
    }

    /// The items of an array, a set or a push message.
    #[track_caller]
    pub fn items(&self) -> &[Reply] {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => items,
            other => panic!("not an aggregate: {other:?}"),
        }
    }

    /// The texts of the items.
    #[track_caller]
    pub fn texts(&self) -> Vec<String> {
        self.items().iter().map(Reply::text).collect()
    }

    /// The text of an error.
    #[track_caller]
    pub fn error(&self) -> &str {
        match self {
            Reply::Error(words) => words,
            other => panic!("not an error: {other:?}"),
        }
    }

    /// Whether this is an error.
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn read_string(input: &mut impl BufRead, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length + 2];
    input.read_exact(&mut bytes)?;
    if !bytes.ends_with(b"\r\n") {
        return Err(invalid_data(format!("no CRLF after a string of {length} bytes")));
    }
    bytes.truncate(length);
    Ok(bytes)
}

fn read_items(input: &mut impl BufRead, count: usize) -> io::Result<Vec<Reply>> {
    (0..count).map(|_| Reply::read(input)).collect()
}

fn read_pairs(input: &mut impl BufRead, count: usize) -> io::Result<Vec<(Reply, Reply)>> {
    (0..count).map(|_| Ok((Reply::read(input)?, Reply::read(input)?))).collect()
}

impl From<&str> for Reply {
    fn from(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }
}

impl From<i64> for Reply {
    fn from(n: i64) -> Reply {
        Reply::Int(n)
    }
}

impl<R: Into<Reply>, const N: usize> From<[R; N]> for Reply {
    fn from(items: [R; N]) -> Reply {
        Reply::Array(items.map(Into::into).into())
    }
}

/// The reply in one line, for comparisons: `OK`, `(error) ERR …`, `(integer) 1`, `"bulk"`, `(nil)`.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Simple(s) => f.write_str(s),
            Reply::Error(s) => write!(f, "(error) {s}"),
            Reply::Int(n) => write!(f, "(integer) {n}"),
            Reply::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Reply::Null => f.write_str("(nil)"),
            Reply::NullArray => f.write_str("(nil array)"),
            Reply::Array(items) => write_items(f, "[", items),
            Reply::Set(items) => write_items(f, "set[", items),
            Reply::Push(items) => write_items(f, "push[", items),
            Reply::Map(pairs) => write_pairs(f, pairs),
            Reply::Double(text) => write!(f, "(double) {text}"),
            Reply::Boolean(value) => write!(f, "({value})"),
            Reply::BigNumber(digits) => write!(f, "(big number) {digits}"),
            Reply::Verbatim(bytes) => write!(f, "(verbatim) {}", bytes.escape_ascii()),
            Reply::Attribute(pairs, reply) => {
                write_pairs(f, pairs)?;
                write!(f, " {reply}")
            }
        }
    }
}

fn write_items(f: &mut fmt::Formatter<'_>, open: &str, items: &[Reply]) -> fmt::Result {
    f.write_str(open)?;
    for (i, item) in items.iter().enumerate() {
        write!(f, "{}{item}", if i > 0 { ", " } else { "" })?;
    }
    f.write_str("]")
}

fn write_pairs(f: &mut fmt::Formatter<'_>, pairs: &[(Reply, Reply)]) -> fmt::Result {
    f.write_str("{")?;
    for (i, (key, value)) in pairs.iter().enumerate() {
        write!(f, "{}{key}: {value}", if i > 0 { ", " } else { "" })?;
    }
    f.write_str("}")
}
