//! What a link carries besides the requests of clients and their replies.
//!
//! ```text
//! entry: CLIENT FORWARD user db protocol address [OPTION ...] [SLOTS digest] [SCRIPTS text ...]
//! owner: +tenure client-id, and from the second time on as the one element of a push
//! entry: the requests of one section
//! owner: for each request its reply, or the push [kind, detail]
//! ```

use arrayvec::ArrayVec;
use base::numbers::parse_i64;
use base::resp::{Args, Encoded, Error, Protocol, encode_push, write_header};
use base::slots::SlotSet;
use bitflags::bitflags;
use xxhash_rust::xxh3::xxh3_64;

bitflags! {
    /// The words of a [`Header`].
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Options: u8 {
        /// As the command of this name, but without a reply, and whatever rights the user has.
        const ASKING = 1;
        const MULTI = 1 << 1;
        const NOTOUCH = 1 << 2;
        /// The link goes on watching its keys.
        const WATCHING = 1 << 3;
        /// On the entry, the database is unsharded.
        const UNSHARDED = 1 << 4;
        /// From now on, the owner pushes each keyspace event as `[db, channel, message]`.
        const EVENTS = 1 << 5;
    }
}

/// The arguments of CLIENT FORWARD. They apply to the requests up to the next header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header<'a> {
    pub user: &'a [u8],
    pub db: usize,
    pub protocol: Protocol,
    /// The address of the client, for SLOWLOG and MONITOR.
    pub address: &'a str,
    pub options: Options,
    /// For a command about all slots: the [`digest`] of the slots that the owner must serve.
    pub slots: Option<i64>,
    /// The scripts that the requests name, as far as the entry has them. Without this list, the
    /// owner refuses a request for a script that it lacks.
    pub scripts: Option<Vec<&'a [u8]>>,
}

pub fn digest(slots: &SlotSet) -> i64 {
    xxh3_64(slots.as_bytes()) as i64
}

impl<'a> Header<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        let (mut db, mut slots) = (itoa::Buffer::new(), itoa::Buffer::new());
        let protocol: &[u8] = if self.protocol == Protocol::Resp3 { b"3" } else { b"2" };
        let mut words = ArrayVec::<&[u8], 16>::new();
        words.extend([self.user, db.format(self.db).as_bytes(), protocol, self.address.as_bytes()]);
        words.extend(self.options.iter_names().map(|(name, _)| name.as_bytes()));
        if let Some(digest) = self.slots {
            words.extend([b"SLOTS", slots.format(digest).as_bytes()]);
        }
        if self.scripts.is_some() {
            words.push(b"SCRIPTS");
        }
        let scripts = self.scripts.as_deref().unwrap_or_default();
        write_header(out, b'*', (2 + words.len() + scripts.len()) as i64);
        out.extend_from_slice(b"$6\r\nCLIENT\r\n$7\r\nFORWARD\r\n");
        for word in words.iter().chain(scripts) {
            write_header(out, b'$', word.len() as i64);
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// `args` is the whole request.
    pub fn parse(args: Args<'a>) -> Option<Header<'a>> {
        let mut words = args.iter_from(2);
        let is_address = |text: &&str| text.len() < 100 && text.bytes().all(|it| it > b' ');
        let mut header = Header {
            user: words.next()?,
            db: parse_i64(words.next()?)?.try_into().ok()?,
            protocol: match words.next()? {
                b"2" => Protocol::Resp2,
                b"3" => Protocol::Resp3,
                _ => return None,
            },
            address: str::from_utf8(words.next()?).ok().filter(is_address)?,
            ..Header::default()
        };
        while let Some(word) = words.next() {
            match word {
                b"SLOTS" => header.slots = Some(parse_i64(words.next()?)?),
                b"SCRIPTS" => header.scripts = Some(words.by_ref().collect()),
                name => header.options |= Options::from_name(str::from_utf8(name).ok()?)?,
            }
        }
        Some(header)
    }
}

/// A random number for the time in which a process keeps its role. While it stays the same, the
/// node has all writes that it has run.
pub type Tenure = u32;

/// The reply to a [`Header`]. On a link it is a push, which no reply can be or contain. So even a
/// command with too few or too many replies cannot give one client the replies of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub tenure: Tenure,
    /// The ID that the link has as a client of the owner.
    pub client: u64,
}

impl Receipt {
    pub const PUSH: &[u8] = b">1\r\n";

    pub fn parse_push(reply: &[u8]) -> Option<Receipt> {
        Receipt::parse(reply.strip_prefix(Receipt::PUSH)?)
    }

    pub fn write(self, out: &mut Vec<u8>) {
        out.push(b'+');
        out.extend_from_slice(itoa::Buffer::new().format(self.tenure).as_bytes());
        write_header(out, b' ', self.client as i64);
    }

    pub fn parse(line: &[u8]) -> Option<Receipt> {
        let mut numbers = line.strip_prefix(b"+")?.trim_ascii_end().split(|&it| it == b' ');
        let mut next = || parse_i64(numbers.next()?);
        Some(Receipt { tenure: next()?.try_into().ok()?, client: next()?.try_into().ok()? })
    }
}

/// Why a request has no reply. Except with `Overflow`, the request has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal<'a> {
    /// Another node serves the request, or this one does later. The text is an error reply.
    Elsewhere(&'a [u8]),
    /// The node with this ID has the keys of a migrating slot.
    Ask(&'a [u8]),
    /// The request has waited for keys that are elsewhere now. This encoded request goes on where
    /// it has stopped: in XREAD, an ID has replaced `$`.
    Waited(&'a [u8]),
    /// The owner lacks a script.
    Script,
    /// An earlier request of the section was refused, or the section has enough replies.
    Behind,
    /// The request has run, but its reply exceeds a limit. A server closes such a client.
    Overflow,
}

impl<'a> Refusal<'a> {
    pub fn encode(self) -> Vec<u8> {
        let (kind, detail): (&[u8], &[u8]) = match self {
            Refusal::Elsewhere(error) => (b"elsewhere", error),
            Refusal::Ask(node) => (b"ask", node),
            Refusal::Waited(request) => (b"waited", request),
            Refusal::Script => (b"script", b""),
            Refusal::Behind => (b"behind", b""),
            Refusal::Overflow => (b"overflow", b""),
        };
        encode_push(Protocol::Resp3, &[kind, detail])
    }

    /// Returns `None` for the reply of a command. No command on a link can make a push (rule 2).
    #[inline]
    pub fn parse(reply: &'a [u8]) -> Option<Refusal<'a>> {
        if !reply.starts_with(b">") {
            return None;
        }
        let mut parts = Encoded(reply).elements().filter_map(Encoded::string);
        let (kind, detail) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        Some(match kind {
            b"elsewhere" => Refusal::Elsewhere(detail),
            b"ask" => Refusal::Ask(detail),
            b"waited" => Refusal::Waited(detail),
            b"script" => Refusal::Script,
            b"behind" => Refusal::Behind,
            _ => Refusal::Overflow,
        })
    }

    /// The text for a client that knows no redirections.
    pub fn words(error: &Error) -> String {
        match error {
            Error::Moved(_) | Error::Ask(_) => Error::SlotNotServed.to_string(),
            other => other.to_string(),
        }
    }
}

/// An owner that ends in order sends this in place of its next reply. It says that no request
/// without a reply has run.
pub const GOODBYE: &[u8] = b">1\r\n$7\r\ngoodbye\r\n";

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        let full = Header {
            user: b"app",
            db: 12,
            protocol: Protocol::Resp3,
            address: "[::1]:5",
            options: Options::all(),
            slots: Some(-7),
            scripts: Some(vec![b"SLOTS", b""]),
        };
        for header in [Header::default(), full] {
            let mut bytes = Vec::new();
            header.write(&mut bytes);
            let words: Vec<_> = Encoded(&bytes).elements().filter_map(Encoded::string).collect();
            let args = OwnedArgs::from_parts(words.into_iter());
            assert_eq!(Header::parse(args.args()), Some(header));
        }
        let (receipt, mut line) = (Receipt { tenure: Tenure::MAX, client: 7 }, Vec::new());
        receipt.write(&mut line);
        assert_eq!(Receipt::parse(&line), Some(receipt));
        for refusal in [Refusal::Waited(b"\r\n"), Refusal::Script, Refusal::Overflow] {
            assert_eq!(Refusal::parse(&refusal.encode()), Some(refusal));
        }
    }
}
