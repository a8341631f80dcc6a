//! The control messages that a link carries in addition to client requests and their replies.
//!
//! A *link* connects the *proxy node*, which holds the client's connection, to the *upstream*,
//! which has the keys. It serves many clients, so the requests of each (a *per-node batch*) follow
//! a *header* that says on whose behalf they run:
//!
//! ```text
//! proxy:    CLIENT FORWARD user db protocol address [OPTION ...] [SLOTS digest] [ID client]
//!               [AFTER run records] [PROOF hmac]... [FIELDSET name count field ...]...
//!               [SCRIPTS text ...]
//! upstream: +incarnation client-id (wrapped in a one-element push, except for the first header)
//! proxy:    the requests of one per-node batch
//! upstream: for each request, either its reply or the push [kind, detail]
//! ```
//!
//! A header without an address acts for nobody, and its reply ends with the upstream's
//! [`FeedPosition`]. Such a header opens a link. As a *trailer*, it also follows a per-node batch
//! that may publish, or whose replies may be followed by invalidations.

use arrayvec::ArrayVec;
use base::numbers::parse_i64;
use base::resp::{Args, Encoded, Error, Protocol, encode_push, write_header};
use bitflags::bitflags;
use clients::ClientId;
use clients::feed_wire::{FeedPosition, parse_number};

bitflags! {
    /// The options of a [`ForwardHeader`]. The flag names are the keywords used on the wire.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ForwardOptions: u16 {
        /// `ASKING`, `MULTI` and `NOTOUCH` act like the corresponding commands, but produce no
        /// reply and bypass the user's permissions.
        const ASKING = 1;
        /// Only nodes that do not pipeline transactions send this, during a rolling upgrade.
        const MULTI = 1 << 1;
        const NOTOUCH = 1 << 2;
        /// Keep the link's watched keys instead of resetting them.
        const WATCHING = 1 << 3;
        /// The proxy node considers the database unsharded.
        const UNSHARDED = 1 << 4;
        /// The link becomes a feed ([`super::feeds`]).
        const FEED = 1 << 5;
        /// The client uses CLIENT TRACKING.
        const TRACKING = 1 << 6;
        /// With `TRACKING`: the client caches the keys that these requests read.
        const CACHING = 1 << 7;
        /// With `TRACKING`: the client wants no invalidations for its own writes.
        const NOLOOP = 1 << 8;
    }
}

/// A node has two secrets while `cluster-secret` is being rotated.
const PROOFS_MAX: usize = 2;

/// The arguments of CLIENT FORWARD. They apply to the requests up to the next header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardHeader<'a> {
    pub user: &'a [u8],
    pub db: usize,
    pub protocol: Protocol,
    /// The address of the client, for SLOWLOG and MONITOR.
    pub address: &'a str,
    pub options: ForwardOptions,
    /// For an all-slots fan-out: the digest of the slots that the upstream must be serving.
    pub slots: Option<i64>,
    /// The client's ID, for client-side caching and for commands that can skip their caller.
    pub client: Option<ClientId>,
    /// The end of the client's earlier messages, which its next ones must follow.
    pub after: Option<FeedPosition>,
    /// In the first header of a link: a proof for each `cluster-secret` that the proxy node has. A
    /// link needs one unless its user has all permissions.
    pub proofs: Vec<&'a [u8]>,
    /// The names and the fields of the fieldsets that the requests need (HIMPORT).
    pub fieldsets: Vec<(&'a [u8], Vec<&'a [u8]>)>,
    /// The sources of the scripts that the requests refer to, as far as the proxy node has them. If
    /// this is `None`, the upstream refuses a request for a script that it does not have.
    pub scripts: Option<Vec<&'a [u8]>>,
}

impl<'a> ForwardHeader<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut db = itoa::Buffer::new();
        let mut slots = itoa::Buffer::new();
        let [mut id, mut run, mut records] = [itoa::Buffer::new(); 3];
        let protocol: &[u8] = if self.protocol == Protocol::Resp3 { b"3" } else { b"2" };
        let mut words = ArrayVec::<&[u8], 24>::new();
        words.extend([self.user, db.format(self.db).as_bytes(), protocol, self.address.as_bytes()]);
        words.extend(self.options.iter_names().map(|(name, _)| name.as_bytes()));
        if let Some(digest) = self.slots {
            words.extend([b"SLOTS", slots.format(digest).as_bytes()]);
        }
        if let Some(client) = self.client {
            words.extend([b"ID", id.format(client.0).as_bytes()]);
        }
        if let Some(after) = self.after {
            words.push(b"AFTER");
            words.extend([run.format(after.run), records.format(after.records)].map(str::as_bytes));
        }

        // These lists have no maximum length, but are usually empty.
        let counts =
            Vec::from_iter(self.fieldsets.iter().map(|(_, fields)| fields.len().to_string()));
        let mut lists: Vec<&[u8]> = Vec::new();
        for proof in &self.proofs {
            lists.extend([&b"PROOF"[..], proof]);
        }
        for ((name, fields), count) in self.fieldsets.iter().zip(&counts) {
            lists.extend([&b"FIELDSET"[..], name, count.as_bytes()]);
            lists.extend(fields);
        }
        if let Some(scripts) = &self.scripts {
            lists.push(b"SCRIPTS");
            lists.extend(scripts);
        }

        write_header(out, b'*', (2 + words.len() + lists.len()) as i64);
        out.extend_from_slice(b"$6\r\nCLIENT\r\n$7\r\nFORWARD\r\n");
        for word in words.iter().chain(&lists) {
            write_header(out, b'$', word.len() as i64);
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Parses a whole request, including `CLIENT FORWARD`. Returns `None` if it is malformed.
    pub fn parse(args: Args<'a>) -> Option<ForwardHeader<'a>> {
        const ADDRESS_BYTES_LIMIT: usize = 100;
        let is_address =
            |text: &&str| text.len() < ADDRESS_BYTES_LIMIT && text.bytes().all(|byte| byte > b' ');

        let mut words = args.iter_from(2);
        let mut header = ForwardHeader {
            user: words.next()?,
            db: parse_i64(words.next()?)?.try_into().ok()?,
            protocol: match words.next()? {
                b"2" => Protocol::Resp2,
                b"3" => Protocol::Resp3,
                _ => return None,
            },
            address: str::from_utf8(words.next()?).ok().filter(is_address)?,
            ..ForwardHeader::default()
        };

        while let Some(word) = words.next() {
            match word {
                b"SLOTS" => header.slots = Some(parse_i64(words.next()?)?),
                b"ID" => header.client = Some(ClientId(parse_number(words.next()?)?)),
                b"AFTER" => header.after = Some(FeedPosition::parse(words.next()?, words.next()?)?),
                b"PROOF" if header.proofs.len() < PROOFS_MAX => header.proofs.push(words.next()?),
                b"FIELDSET" => {
                    let name = words.next()?;
                    let count = parse_number(words.next()?)?;
                    let fields = (0..count).map(|_| words.next()).collect::<Option<_>>()?;
                    header.fieldsets.push((name, fields));
                }
                b"SCRIPTS" => header.scripts = Some(words.by_ref().collect()),
                name => header.options |= ForwardOptions::from_name(str::from_utf8(name).ok()?)?,
            }
        }
        Some(header)
    }
}

/// A number that is chosen randomly at startup and changes with every role change. As long as it
/// stays the same, the node still has every write that it has executed.
pub type RoleIncarnation = u32;

/// The reply to a [`ForwardHeader`]. On an established link it is a push message, which no command
/// reply can be or contain. So even a command that produces too few or too many replies cannot
/// cause one client to receive another's replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderAck {
    pub role_incarnation: RoleIncarnation,
    /// The link's client ID on the upstream.
    pub client: u64,
    /// Present in the reply to a header without an address.
    pub position: Option<FeedPosition>,
}

impl HeaderAck {
    /// The start of a push message with one element.
    pub const PUSH: &[u8] = b">1\r\n";

    /// Parses an acknowledgement that is wrapped in a push message.
    pub fn parse_push(reply: &[u8]) -> Option<HeaderAck> {
        HeaderAck::parse(reply.strip_prefix(HeaderAck::PUSH)?)
    }

    /// Writes the line `+incarnation client-id [run records]`, without the push wrapper.
    pub fn write(self, out: &mut Vec<u8>) {
        out.push(b'+');
        out.extend_from_slice(itoa::Buffer::new().format(self.role_incarnation).as_bytes());
        let position = self.position.into_iter().flat_map(|at| [at.run, at.records]);
        for number in std::iter::once(self.client).chain(position) {
            out.push(b' ');
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        out.extend_from_slice(b"\r\n");
    }

    pub fn parse(line: &[u8]) -> Option<HeaderAck> {
        let mut numbers = line.strip_prefix(b"+")?.trim_ascii_end().split(|&byte| byte == b' ');
        let mut next = || parse_number(numbers.next()?);
        Some(HeaderAck {
            role_incarnation: next()?.try_into().ok()?,
            client: next()?,
            position: next().zip(next()).map(|(run, records)| FeedPosition { run, records }),
        })
    }
}

/// Why the upstream did not reply to a request. Except for `Overflow`, the request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal<'a> {
    /// The request belongs on another node, or can be served here later. Holds the error text to
    /// report if all retries fail.
    Elsewhere(&'a [u8]),
    /// The slot is migrating, and the node with this ID has the keys.
    Ask(&'a [u8]),
    /// The request was blocked on keys that have since moved. Holds an encoded request that resumes
    /// where it left off; in XREAD, for example, `$` has been replaced by an ID.
    Waited(&'a [u8]),
    /// The upstream does not have the script.
    Script,
    /// An earlier request in the per-node batch was refused, or the batch has reached its output
    /// limit.
    Behind,
    /// The request was executed, but its reply exceeds an output buffer limit. The client is
    /// disconnected, as it would be by a standalone server.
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

    /// Returns `None` for an ordinary reply. The two cannot be confused, because no command on a
    /// link can produce a push message (rule 2 in [`crate`]).
    #[inline]
    pub fn parse(reply: &'a [u8]) -> Option<Refusal<'a>> {
        if !reply.starts_with(b">") {
            return None;
        }

        let mut elements = Encoded(reply).elements().filter_map(Encoded::string);
        let kind = elements.next().unwrap_or_default();
        let detail = elements.next().unwrap_or_default();
        Some(match kind {
            b"elsewhere" => Refusal::Elsewhere(detail),
            b"ask" => Refusal::Ask(detail),
            b"waited" => Refusal::Waited(detail),
            b"script" => Refusal::Script,
            b"behind" => Refusal::Behind,
            _ => Refusal::Overflow,
        })
    }

    /// Returns the text of `error` for a client that does not understand redirections.
    pub fn error_text(error: &Error) -> String {
        match error {
            Error::Moved(_) | Error::Ask(_) => Error::SlotNotServed.to_string(),
            other => other.to_string(),
        }
    }
}

/// Begins a transaction on a link. The upstream accepts it without any check and despite
/// `rename-command`, because the queued commands would otherwise run one by one.
pub const MULTI: &[u8] = b"MULTI";

/// Sent instead of the next reply by an upstream that is shutting down cleanly. It guarantees that
/// none of the unanswered requests was executed.
pub const GOODBYE: &[u8] = b">1\r\n$7\r\ngoodbye\r\n";

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        let position = Some(FeedPosition { run: u64::MAX, records: 3 });
        let full = ForwardHeader {
            user: b"app",
            db: 12,
            protocol: Protocol::Resp3,
            address: "[::1]:5",
            options: ForwardOptions::all(),
            slots: Some(-7),
            client: Some(ClientId(9)),
            after: position,
            proofs: vec![b"first", b"PROOF"],
            fieldsets: vec![(b"user", vec![b"SCRIPTS", b""])],
            scripts: Some(vec![b"SLOTS", b""]),
        };
        for header in [ForwardHeader::default(), full] {
            let mut bytes = Vec::new();
            header.write(&mut bytes);
            let words: Vec<_> = Encoded(&bytes).elements().filter_map(Encoded::string).collect();
            let args = OwnedArgs::from_parts(words.into_iter());
            assert_eq!(ForwardHeader::parse(args.args()), Some(header));
        }
        let ack = HeaderAck { role_incarnation: RoleIncarnation::MAX, client: 7, position };
        let mut line = Vec::new();
        ack.write(&mut line);
        assert_eq!(HeaderAck::parse(&line), Some(ack));
        for refusal in [Refusal::Waited(b"\r\n"), Refusal::Script, Refusal::Overflow] {
            assert_eq!(Refusal::parse(&refusal.encode()), Some(refusal));
        }
    }
}
