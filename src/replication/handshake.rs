//! The replica's end of a replication link, up to the first command of the stream: handshake, PSYNC
//! and the transfer of a snapshot. Takes bytes, and returns events and bytes to send.

use std::fmt;

use memchr::memchr;
use memchr::memmem;

use crate::base::numbers::parse_i64;
use crate::log::{Position, ReplicationId};
use crate::resp::write_command;

/// Longest line that a primary may send.
const LINE_BYTES_MAX: usize = 1024;
/// Bytes of the mark that ends a snapshot of unknown length.
const MARK_BYTES: usize = 40;

/// The options that a replica sends to its primary, and the position for PSYNC.
#[derive(Clone, Debug, Default)]
pub struct Introduction {
    /// The user and the password. The user is `None` for the default user.
    pub login: Option<(Option<Vec<u8>>, Vec<u8>)>,
    /// The port that the replica listens on.
    pub port: u16,
    /// The address that the replica announces, if it differs from the address of the connection.
    pub address: Option<Vec<u8>>,
    /// The replica's node ID, in cluster mode.
    pub node: Option<String>,
    /// The replication ID and the offset of the replica's data. `None` requests a snapshot.
    pub position: Option<Position>,
    /// Asks the other node to become a primary first (FAILOVER).
    pub takes_over: bool,
}

/// The meaning of bytes from the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<'i> {
    /// More bytes are needed.
    Starved,
    /// The handshake continues, or the primary shows that it is alive.
    Alive,
    /// The stream continues at the replica's position. The primary may send a new replication ID.
    /// This is the last event.
    Continues(Option<ReplicationId>),
    /// A snapshot will follow. After the snapshot, the stream has this replication ID and begins at
    /// this offset.
    Restarts(Position),
    /// The snapshot begins. It has this length in bytes, if the primary knows the length.
    Snapshot(Option<u64>),
    /// A part of the snapshot.
    Data(&'i [u8]),
    /// The snapshot is complete, and the stream follows. This is the last event.
    End,
}

/// Why a link cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The reply to PING.
    Ping(String),
    /// The reply to AUTH.
    Login(String),
    /// The primary has no data to send yet.
    NotYet(String),
    /// Another error in reply to PSYNC.
    Psync(String),
    /// The reply to PSYNC has an unknown form.
    Unexpected(String),
    /// The primary has given up the snapshot.
    Aborted(String),
    /// The snapshot does not begin with its length.
    Protocol(String),
    /// A line is too long.
    LongLine,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Ping(reply) => write!(f, "Error reply to PING from master: '{reply}'"),
            Refusal::Login(reply) => write!(f, "Unable to AUTH to MASTER: {reply}"),
            Refusal::NotYet(reply) => {
                let words = "Master is currently unable to PSYNC but should be in the future";
                write!(f, "{words}: {reply}")
            }
            Refusal::Psync(reply) => {
                write!(f, "Master does not support PSYNC or is in error state (reply: {reply})")
            }
            Refusal::Unexpected(reply) => {
                write!(f, "Unexpected reply to PSYNC from master: {reply}")
            }
            Refusal::Aborted(reply) => {
                write!(f, "MASTER aborted replication with an error: {reply}")
            }
            Refusal::Protocol(line) => write!(
                f,
                "Bad protocol from MASTER, the first byte is not '$' (we received '{line}'), are \
                 you sure the host and port are right?"
            ),
            Refusal::LongLine => f.write_str("A line from MASTER is too long"),
        }
    }
}

/// The part of the protocol that the next bytes belong to.
#[derive(Clone, Debug)]
enum Stage {
    Pong,
    /// Replies to AUTH and REPLCONF, the next one first.
    Replies(&'static [Asked]),
    Psync,
    Length,
    /// A snapshot of known length. Holds the number of bytes that are still missing.
    Counted(u64),
    /// A snapshot that ends with this mark.
    Marked(Box<[u8]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Login,
    Port,
    Address,
    Capabilities,
}

/// The requests of the handshake, in order. The list depends on whether the replica sends a login
/// and an address.
const ASKED: [&[Asked]; 4] = {
    use Asked::{Address, Capabilities, Login, Port};
    [
        &[Port, Capabilities],
        &[Port, Address, Capabilities],
        &[Login, Port, Capabilities],
        &[Login, Port, Address, Capabilities],
    ]
};

/// A link before its stream of commands begins.
#[derive(Clone, Debug)]
pub struct Link {
    introduction: Introduction,
    stage: Stage,
    output: Vec<u8>,
}

impl Link {
    /// Begins the handshake.
    pub fn new(introduction: Introduction) -> Link {
        let mut link = Link { introduction, stage: Stage::Pong, output: Vec::new() };
        link.send(&[b"PING"]);
        link
    }

    /// Removes and returns the bytes that wait to be sent to the primary.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Reads one event from the start of `input`. Returns the event and its length in bytes. Call
    /// this again with the rest of the input, until it returns [`Event::Starved`] or the last
    /// event.
    pub fn receive<'i>(&mut self, input: &'i [u8]) -> Result<(usize, Event<'i>), Refusal> {
        match &mut self.stage {
            Stage::Counted(0) => return Ok((0, Event::End)),
            Stage::Counted(left) if !input.is_empty() => {
                let bytes = input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= bytes as u64;
                return Ok((bytes, Event::Data(&input[..bytes])));
            }
            Stage::Counted(_) => return Ok((0, Event::Starved)),
            Stage::Marked(mark) => return Ok(find_mark(input, mark)),
            _ => {}
        }
        let Some(end) = memchr(b'\n', input) else {
            return match input.len() > LINE_BYTES_MAX {
                true => Err(Refusal::LongLine),
                false => Ok((0, Event::Starved)),
            };
        };
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        Ok((end + 1, self.take_line(line)?))
    }

    fn take_line(&mut self, line: &[u8]) -> Result<Event<'static>, Refusal> {
        let text = || String::from_utf8_lossy(line).into_owned();
        match &mut self.stage {
            Stage::Pong => {
                if !may_continue_after(line) {
                    return Err(Refusal::Ping(text()));
                }
                log::info!("Master replied to PING, replication can continue...");
                self.introduce();
            }
            Stage::Replies(asked) => {
                let (first, rest) = asked.split_first().unwrap_or((&Asked::Capabilities, &[]));
                if line.starts_with(b"-") {
                    let option = match first {
                        Asked::Login => return Err(Refusal::Login(text())),
                        Asked::Port => "listening-port",
                        Asked::Address => "ip-address",
                        Asked::Capabilities => "capa",
                    };
                    let words = "(Non critical) Master does not understand REPLCONF";
                    log::info!("{words} {option}: {}", text());
                }
                *asked = rest;
                if rest.is_empty() {
                    self.ask_for_data();
                }
            }
            Stage::Psync if line.is_empty() => {}
            Stage::Psync => return self.take_answer(line),
            Stage::Length if line.is_empty() => {}
            Stage::Length => return self.take_length(line),
            Stage::Counted(_) | Stage::Marked(_) => {}
        }
        Ok(Event::Alive)
    }

    fn introduce(&mut self) {
        let Introduction { login, port, address, node, .. } = self.introduction.clone();
        self.stage = Stage::Replies(
            ASKED[2 * usize::from(login.is_some()) + usize::from(address.is_some())],
        );
        match &login {
            Some((Some(user), password)) => self.send(&[b"AUTH", user, password]),
            Some((None, password)) => self.send(&[b"AUTH", password]),
            None => {}
        }
        self.send(&[b"REPLCONF", b"listening-port", port.to_string().as_bytes()]);
        if let Some(address) = &address {
            self.send(&[b"REPLCONF", b"ip-address", address]);
        }
        // The node ID is sent as a capability, because Redis ignores unknown capabilities.
        let node = node.map(|id| format!("node={id}"));
        let mut words: Vec<&[u8]> = vec![b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"];
        if let Some(node) = &node {
            words.extend([b"capa", node.as_bytes()]);
        }
        self.send(&words);
    }

    fn ask_for_data(&mut self) {
        self.stage = Stage::Psync;
        let (id, first) = match &self.introduction.position {
            // The primary counts bytes from 1.
            Some(Position { id, offset }) => (id.to_string(), (offset + 1).to_string()),
            None => ("?".into(), "-1".into()),
        };
        if self.introduction.position.is_some() {
            log::info!("Trying a partial resynchronization (request {id}:{first}).");
        } else {
            log::info!("Partial resynchronization not possible (no cached master)");
        }
        let args: [&[u8]; 4] = [b"PSYNC", id.as_bytes(), first.as_bytes(), b"FAILOVER"];
        self.send(if self.introduction.takes_over { &args } else { &args[..3] });
    }

    fn take_answer(&mut self, line: &[u8]) -> Result<Event<'static>, Refusal> {
        let text = || String::from_utf8_lossy(line).into_owned();
        let words: Vec<&[u8]> = line.split(|&byte| byte == b' ').collect();
        match words[..] {
            [b"+CONTINUE"] if self.introduction.position.is_some() => Ok(Event::Continues(None)),
            [b"+CONTINUE", id] if self.introduction.position.is_some() => {
                let id = ReplicationId::parse(id).ok_or_else(|| Refusal::Unexpected(text()))?;
                Ok(Event::Continues(Some(id)))
            }
            [b"+FULLRESYNC", id, offset] => {
                let offset = parse_i64(offset).and_then(|offset| u64::try_from(offset).ok());
                let (Some(id), Some(offset)) = (ReplicationId::parse(id), offset) else {
                    return Err(Refusal::Unexpected(text()));
                };
                self.stage = Stage::Length;
                log::info!("Full resync from master: {id}:{offset}");
                Ok(Event::Restarts(Position { id, offset }))
            }
            [b"-NOMASTERLINK" | b"-LOADING", ..] => Err(Refusal::NotYet(text())),
            [b"-ERR", ..] => Err(Refusal::Psync(text())),
            _ => Err(Refusal::Unexpected(text())),
        }
    }

    fn take_length(&mut self, line: &[u8]) -> Result<Event<'static>, Refusal> {
        let text = || String::from_utf8_lossy(line).into_owned();
        let Some(length) = line.strip_prefix(b"$") else {
            return Err(match line.strip_prefix(b"-") {
                Some(reason) => Refusal::Aborted(String::from_utf8_lossy(reason).into_owned()),
                None => Refusal::Protocol(text()),
            });
        };
        if let Some(mark) = length.strip_prefix(b"EOF:").filter(|mark| mark.len() == MARK_BYTES) {
            self.stage = Stage::Marked(mark.into());
            return Ok(Event::Snapshot(None));
        }
        let bytes = parse_i64(length).and_then(|bytes| u64::try_from(bytes).ok());
        let bytes = bytes.ok_or_else(|| Refusal::Protocol(text()))?;
        self.stage = Stage::Counted(bytes);
        Ok(Event::Snapshot(Some(bytes)))
    }

    fn send(&mut self, args: &[&[u8]]) {
        write_command(&mut self.output, args.iter().copied());
    }
}

/// Whether the handshake continues after this reply to PING. A primary may require a login first.
fn may_continue_after(reply: &[u8]) -> bool {
    const ACCEPTED: [&[u8]; 4] = [b"+", b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted"];
    ACCEPTED.iter().any(|accepted| reply.starts_with(accepted))
}

/// Returns the data before the mark, or `End` at the mark. The last bytes of the input may be the
/// beginning of the mark, so they are read again later.
fn find_mark<'i>(input: &'i [u8], mark: &[u8]) -> (usize, Event<'i>) {
    let data = match memmem::find(input, mark) {
        Some(0) => return (mark.len(), Event::End),
        Some(at) => at,
        None => input.len().saturating_sub(mark.len() - 1),
    };
    if data == 0 { (0, Event::Starved) } else { (data, Event::Data(&input[..data])) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: &str = "0123456789012345678901234567890123456789";
    const MARK: &str = "abcdefghijklmnopqrstuvwxyzabcdefghijABCD";

    /// Passes an input to the link in pieces. Returns the events and the bytes that are left.
    /// Several data events in a row count as one event.
    fn run(link: &mut Link, pieces: &[&[u8]]) -> Result<(Vec<String>, Vec<u8>), Refusal> {
        let (mut events, mut data, mut buffer) = (Vec::new(), Vec::new(), Vec::new());
        for piece in pieces {
            buffer.extend_from_slice(piece);
            while !matches!(events.last().map(String::as_str), Some("End" | "Continues(None)")) {
                let (consumed, event) = link.receive(&buffer)?;
                match event {
                    Event::Starved => break,
                    Event::Data(bytes) => data.extend_from_slice(bytes),
                    Event::Alive => {}
                    Event::End => {
                        events.push(String::from_utf8_lossy(&data).into_owned());
                        events.push("End".into());
                    }
                    other => events.push(format!("{other:?}")),
                }
                buffer.drain(..consumed);
            }
        }
        Ok((events, buffer))
    }

    fn introduction() -> Introduction {
        Introduction {
            login: Some((Some(b"user".to_vec()), b"secret".to_vec())),
            port: 7000,
            address: Some(b"host".to_vec()),
            node: None,
            position: ReplicationId::parse(ID.as_bytes()).map(|id| Position { id, offset: 41 }),
            takes_over: false,
        }
    }

    /// Splits a text at some places.
    fn split(text: &[u8], places: Vec<prop::sample::Index>) -> Vec<&[u8]> {
        let mut places: Vec<usize> = places.iter().map(|at| at.index(text.len() + 1)).collect();
        places.push(text.len());
        places.sort_unstable();
        let mut from = 0;
        places.into_iter().map(|to| &text[std::mem::replace(&mut from, to)..to]).collect()
    }

    #[test]
    fn the_handshake_is_that_of_redis() {
        let mut link = Link::new(introduction());
        assert_eq!(link.take_output(), b"*1\r\n$4\r\nPING\r\n");
        run(&mut link, &[b"-NOAUTH Authentication required.\r\n"]).unwrap();
        let sent = String::from_utf8(link.take_output()).unwrap();
        assert!(sent.starts_with("*3\r\n$4\r\nAUTH\r\n$4\r\nuser\r\n$6\r\nsecret\r\n*3\r\n"));
        assert!(sent.contains("$14\r\nlistening-port\r\n$4\r\n7000\r\n"));
        assert!(sent.contains("$10\r\nip-address\r\n$4\r\nhost\r\n"));
        run(&mut link, &[b"+OK\r\n+OK\r\n-ERR what?\r\n+OK\r\n"]).unwrap();
        let sent = String::from_utf8(link.take_output()).unwrap();
        assert_eq!(sent, format!("*3\r\n$5\r\nPSYNC\r\n$40\r\n{ID}\r\n$2\r\n42\r\n"));
    }

    #[test]
    fn errors_end_the_link() {
        let refusal = |replies: &str| {
            let mut link = Link::new(Introduction::default());
            run(&mut link, &[replies.as_bytes()]).unwrap_err()
        };
        let ready = "+PONG\r\n+OK\r\n+OK\r\n";
        assert_eq!(refusal("-ERR no\r\n"), Refusal::Ping("-ERR no".into()));
        assert_eq!(refusal(&"x".repeat(2000)), Refusal::LongLine);
        let after = |reply: &str| refusal(&format!("{ready}{reply}\r\n"));
        assert_eq!(after("-LOADING x"), Refusal::NotYet("-LOADING x".into()));
        assert_eq!(after("-ERR x"), Refusal::Psync("-ERR x".into()));
        // Only a replica that has data can continue.
        assert_eq!(after("+CONTINUE"), Refusal::Unexpected("+CONTINUE".into()));
        let full = format!("+FULLRESYNC {ID} 7\r\n");
        assert_eq!(after(&format!("{full}-ERR x")), Refusal::Aborted("ERR x".into()));
        assert_eq!(after(&format!("{full}$-1")), Refusal::Protocol("$-1".into()));
    }

    proptest! {
        #[test]
        fn splits_do_not_matter(
            places in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
            marked in any::<bool>(),
        ) {
            // The end of the data is equal to the beginning of the mark.
            let data = "snapshot abcdefghijklmnopqrst";
            let framed = match marked {
                true => format!("$EOF:{MARK}\r\n{data}{MARK}"),
                false => format!("\n${}\r\n{data}", data.len()),
            };
            let replies = "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n\n";
            let text = format!("{replies}+FULLRESYNC {ID} 99\r\n\n{framed}*1\r\n");
            let mut link = Link::new(introduction());
            let (events, rest) = run(&mut link, &split(text.as_bytes(), places)).unwrap();
            let length = if marked { None } else { Some(data.len()) };
            let id = ReplicationId::parse(ID.as_bytes()).unwrap();
            prop_assert_eq!(events, vec![
                format!("{:?}", Event::Restarts(Position { id, offset: 99 })),
                format!("Snapshot({length:?})"),
                data.to_string(),
                "End".to_string(),
            ]);
            prop_assert_eq!(rest, b"*1\r\n");
        }

        #[test]
        fn garbage_never_stops_progress(
            garbage in prop::collection::vec(
                prop_oneof![any::<u8>(), Just(b'\n'), Just(b'+'), Just(b'$'), Just(b'9')], 0..3000,
            ),
            ready in any::<bool>(),
        ) {
            let mut link = Link::new(introduction());
            if ready {
                let replies = format!("+\n+\n+\n+\n+\n+FULLRESYNC {ID} 1\n");
                run(&mut link, &[replies.as_bytes()]).unwrap();
            }
            if let Ok((_, rest)) = run(&mut link, &[&garbage]) {
                prop_assert!(rest.len() <= LINE_BYTES_MAX || rest.len() < garbage.len());
            }
        }
    }
}
