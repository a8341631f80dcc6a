//! A replica's requests to its primary, from PING to PSYNC, on a connection that is no client yet.
//! In a cluster, the replica also checks that it has reached its primary, and no other server.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use base::io::net::{Connecting, Established};
use base::numbers::parse_i64;
use base::resp::{Outgoing, write_command};
use base::text::strerror;
use cluster::IdentityCheck;
use log::Level;
use storage::log::{Position, ReplicationId};

use super::Env;
use crate::config::Config;

/// Tells a primary that the replica runs this program, and reads the snapshots of both families.
pub const OWN_CAPABILITY: &[u8] = b"redis-rust";
/// Valkey sends hash fields that expire only to a replica that names at least the version 9.0.
pub const VALKEY_VERSION: &[u8] = b"9.1.0";

/// The answer to PSYNC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The commands continue at the replica's position, perhaps with a new replication ID.
    Continue(Option<ReplicationId>),
    /// A snapshot follows. The commands after it begin at this position.
    FullSync(Position),
}

pub(super) struct Failure {
    /// The message for the server log.
    pub(super) words: String,
    /// False if the connection has failed.
    pub(super) is_refusal: bool,
    /// Whether the cause may end at any moment, as while the primary starts or is elected.
    pub(super) is_passing: bool,
}

/// A request whose reply is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Ping,
    Identity,
    Auth,
    Replconf(&'static str),
    Psync,
}

/// The requests and the meaning of their replies.
#[derive(Default)]
struct Dialogue {
    /// The encoded requests from AUTH on. They are sent when the first of them is the next request.
    introduction: Vec<u8>,
    /// `None` outside a cluster.
    identity: Option<IdentityCheck>,
    /// The next reply is for the first request. PSYNC is sent when it becomes the first.
    requests: VecDeque<Request>,
    /// `None` asks for a full sync.
    position: Option<Position>,
    /// Asks the other node to become a primary first (FAILOVER).
    hands_over: bool,
    /// Whether only a verbose server log shows this attempt, because attempts are frequent.
    is_quiet: bool,
}

pub(super) struct Handshake {
    connection: Outgoing,
    dialogue: Dialogue,
    /// Whether the connection may make progress without another event.
    pub(super) is_due: bool,
}

impl Handshake {
    pub(super) fn new(
        mut connection: Outgoing,
        position: Option<Position>,
        hands_over: bool,
        is_quiet: bool,
        env: &Env<'_>,
    ) -> Handshake {
        let port = match env.config.replica_announce_port {
            0 if env.config.tls_replication && env.tls_port != 0 => env.tls_port,
            0 => env.port,
            port => port,
        };
        let mut facts = Vec::new();
        if let Some(cluster) = &env.cluster {
            facts.push(format!("node={}", cluster.me().id));
            facts.extend(
                cluster
                    .members()
                    .followed_term()
                    .map(|it| format!("term={}-{}", it.epoch, it.primary)),
            );
        }
        let identity = env
            .cluster
            .as_ref()
            .and_then(|it| Some(it.peers().identity_check(it.me().replica_of?, it.settings())));
        connection.request(&[b"PING"]);
        if let Some(check) = identity.as_ref().filter(|check| check.precedes_login()) {
            connection.request(&check.request());
        }
        let dialogue = Dialogue::new(env.config, port, &facts, identity);
        let dialogue = Dialogue { position, hands_over, is_quiet, ..dialogue };
        Handshake { connection, dialogue, is_due: true }
    }

    pub(super) fn is_connecting(&self) -> bool {
        self.connection.connecting().is_some()
    }

    /// Whether the primary's host has not answered yet.
    pub(super) fn is_dialing(&self) -> bool {
        self.connection.connecting().is_some_and(Connecting::is_dialing)
    }

    pub(super) fn has_sent_psync(&self) -> bool {
        self.dialogue.requests[0] == Request::Psync
    }

    /// The level for a message about this attempt.
    pub(super) fn level(&self, usual: Level) -> Level {
        self.dialogue.level(usual)
    }

    /// Sends and reads once. Sets `heard_ms` if bytes arrive.
    pub(super) fn poll(
        &mut self,
        heard_ms: &mut u64,
        env: &mut Env<'_>,
    ) -> Result<Option<Answer>, Failure> {
        if !self.is_due && !self.connection.is_resolving() {
            return Ok(None);
        }
        let was_connecting = self.is_connecting();
        let traffic = self.connection.poll().map_err(|error| self.broken(&error))?;
        if was_connecting && !self.is_connecting() {
            log::log!(self.level(Level::Info), "MASTER <-> REPLICA sync started");
        }
        self.is_due = !traffic.is_none();
        env.stats.net_output_bytes += traffic.written as u64;
        env.stats.net_input_bytes += traffic.read as u64;
        env.stats.net_repl_input_bytes += traffic.read as u64;
        if traffic.read > 0 {
            *heard_ms = env.now.ms();
        }
        let refused = |words, is_passing| Failure { words, is_refusal: true, is_passing };
        let too_long = |_| refused("A line from MASTER is too long".into(), false);
        while let Some(line) = self.connection.next_line().map_err(too_long)?.map(<[u8]>::to_vec) {
            // The bus may not have shown yet that the primary runs another program, or has moved.
            let is_passing = line.starts_with(b"-NOMASTERLINK")
                || line.starts_with(b"-LOADING")
                || self.dialogue.requests[0] == Request::Identity;
            let answer = self.dialogue.on_line(&line, self.connection.output());
            let answer = answer.map_err(|words| refused(words, is_passing))?;
            if answer.is_some() {
                return Ok(answer);
            }
        }
        Ok(None)
    }

    fn broken(&self, error: &io::Error) -> Failure {
        let what = match self.connection.connecting() {
            Some(connecting) if connecting.peer().is_none() => "Unable to connect to MASTER",
            _ if self.dialogue.requests[0] == Request::Ping => "Error condition on socket for SYNC",
            _ => "I/O error trying to sync with MASTER",
        };
        let is_end = error.kind() == ErrorKind::UnexpectedEof;
        let why = if is_end { "connection lost".into() } else { strerror(error) };
        let is_passing = matches!(
            error.kind(),
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::TimedOut
        );
        Failure { words: format!("{what}: {why}"), is_refusal: false, is_passing }
    }

    /// After the answer: the connection, and the input behind the answer.
    pub(super) fn into_parts(self) -> (Established, Vec<u8>) {
        self.connection.into_parts().expect("the answer has come over the connection")
    }
}

impl Dialogue {
    /// `port` is the port that this node listens on, and `facts` name its ID and its term.
    fn new(
        config: &Config,
        port: u16,
        facts: &[String],
        identity: Option<IdentityCheck>,
    ) -> Dialogue {
        let mut dialogue = Dialogue { requests: [Request::Ping].into(), ..Dialogue::default() };
        if identity.as_ref().is_some_and(IdentityCheck::precedes_login) {
            dialogue.requests.push_back(Request::Identity);
        }
        let mut add = |request, args: &[&[u8]]| {
            dialogue.requests.push_back(request);
            write_command(&mut dialogue.introduction, args.iter().copied());
        };
        match (&config.masteruser, &config.masterauth) {
            (Some(user), Some(password)) => add(Request::Auth, &[b"AUTH", user, password]),
            (None, Some(password)) => add(Request::Auth, &[b"AUTH", password]),
            (_, None) => {}
        }
        if let Some(check) = identity.as_ref().filter(|check| !check.precedes_login()) {
            add(Request::Identity, &check.request());
        }
        let mut set = |option: &'static str, values: &[&[u8]]| {
            add(Request::Replconf(option), &[&[b"REPLCONF", option.as_bytes()], values].concat());
        };
        set("listening-port", &[port.to_string().as_bytes()]);
        if let Some(address) = &config.replica_announce_ip {
            set("ip-address", &[address]);
        }
        let mut capabilities: Vec<&[u8]> =
            vec![b"eof", b"capa", b"psync2", b"capa", OWN_CAPABILITY];
        // The facts are sent as capabilities, because Redis ignores unknown capabilities.
        capabilities.extend(facts.iter().flat_map(|fact| [b"capa", fact.as_bytes()]));
        set("capa", &capabilities);
        set("version", &[VALKEY_VERSION]);
        dialogue.requests.push_back(Request::Psync);
        Dialogue { identity, ..dialogue }
    }

    fn level(&self, usual: Level) -> Level {
        if self.is_quiet { Level::Debug } else { usual }
    }

    /// Takes a reply, and appends the next requests to `output`. The error is for the server log.
    fn on_line(&mut self, line: &[u8], output: &mut Vec<u8>) -> Result<Option<Answer>, String> {
        // A primary may require a login before it answers PING.
        const PONGS: [&[u8]; 4] = [b"+", b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted"];
        let (text, is_error) = (String::from_utf8_lossy(line), line.starts_with(b"-"));
        let level = self.level(Level::Info);
        match self.requests[0] {
            Request::Ping if PONGS.iter().any(|pong| line.starts_with(pong)) => {
                log::log!(level, "Master replied to PING, replication can continue...");
            }
            Request::Ping => return Err(format!("Error reply to PING from master: '{text}'")),
            Request::Identity => {
                if !self.identity.as_ref().expect("the request has a check").on_line(line)? {
                    return Ok(None);
                }
            }
            Request::Auth if is_error => return Err(format!("Unable to AUTH to MASTER: {text}")),
            // Redis does not know the option `version`.
            Request::Replconf(option) if is_error && option != "version" => {
                log::info!("(Non critical) Master does not understand REPLCONF {option}: {text}");
            }
            Request::Auth | Request::Replconf(_) => {}
            // Empty lines show that the primary is alive while it delays the snapshot.
            Request::Psync if line.is_empty() => return Ok(None),
            Request::Psync => return self.parse_answer(line).map(Some),
        }
        self.requests.pop_front();
        let is_checked_first = self.identity.as_ref().is_some_and(IdentityCheck::precedes_login);
        match self.requests[0] {
            Request::Identity if is_checked_first => {}
            Request::Psync => self.send_psync(output),
            _ => output.append(&mut self.introduction),
        }
        Ok(None)
    }

    fn send_psync(&self, output: &mut Vec<u8>) {
        let level = self.level(Level::Info);
        let (id, first) = match &self.position {
            Some(Position { id, offset }) => {
                // The primary counts bytes from 1.
                let first = offset + 1;
                log::log!(level, "Trying a partial resynchronization (request {id}:{first}).");
                (id.to_string(), first.to_string())
            }
            None => {
                log::log!(level, "Partial resynchronization not possible (no cached master)");
                ("?".into(), "-1".into())
            }
        };
        let args: [&[u8]; 4] = [b"PSYNC", id.as_bytes(), first.as_bytes(), b"FAILOVER"];
        write_command(output, args.into_iter().take(if self.hands_over { 4 } else { 3 }));
    }

    fn parse_answer(&self, line: &[u8]) -> Result<Answer, String> {
        let text = String::from_utf8_lossy(line);
        let unexpected = || format!("Unexpected reply to PSYNC from master: {text}");
        let parse_id = |id| ReplicationId::parse(id).ok_or_else(unexpected);
        match line.split(|&byte| byte == b' ').collect::<Vec<_>>()[..] {
            [b"+CONTINUE"] if self.position.is_some() => Ok(Answer::Continue(None)),
            [b"+CONTINUE", id] if self.position.is_some() => {
                Ok(Answer::Continue(Some(parse_id(id)?)))
            }
            [b"+FULLRESYNC", id, offset] => {
                let offset = parse_i64(offset).and_then(|offset| u64::try_from(offset).ok());
                let (id, offset) = (parse_id(id)?, offset.ok_or_else(unexpected)?);
                log::info!("Full resync from master: {id}:{offset}");
                Ok(Answer::FullSync(Position { id, offset }))
            }
            [b"-NOMASTERLINK" | b"-LOADING", ..] => Err(format!(
                "Master is currently unable to PSYNC but should be in the future: {text}"
            )),
            [b"-ERR", ..] => {
                Err(format!("Master does not support PSYNC or is in error state (reply: {text})"))
            }
            _ => Err(unexpected()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789012345678901234567890123456789";

    fn position(offset: u64) -> Position {
        Position { id: ReplicationId::parse(ID.as_bytes()).unwrap(), offset }
    }

    /// Returns the requests that the replies cause, and the answer.
    fn reply(dialogue: &mut Dialogue, lines: &[&str]) -> Result<(String, Option<Answer>), String> {
        let (mut output, mut answer) = (Vec::new(), None);
        for line in lines {
            answer = dialogue.on_line(line.as_bytes(), &mut output)?;
        }
        Ok((String::from_utf8(output).unwrap(), answer))
    }

    #[test]
    fn the_handshake_is_that_of_redis() {
        let config = Config {
            masteruser: Some(b"user".into()),
            masterauth: Some(b"secret".into()),
            replica_announce_ip: Some(b"host".into()),
            ..Config::default()
        };
        let mut dialogue = Dialogue::new(&config, 7000, &[], None);
        dialogue.position = Some(position(41));
        let (sent, _) = reply(&mut dialogue, &["-NOAUTH Authentication required."]).unwrap();
        assert!(sent.starts_with("*3\r\n$4\r\nAUTH\r\n$4\r\nuser\r\n$6\r\nsecret\r\n*3\r\n"));
        assert!(sent.contains("$14\r\nlistening-port\r\n$4\r\n7000\r\n"));
        assert!(sent.contains("$10\r\nip-address\r\n$4\r\nhost\r\n"));
        let (sent, _) = reply(&mut dialogue, &["+OK", "+OK", "-ERR what?", "+OK", "-ERR"]).unwrap();
        assert_eq!(sent, format!("*3\r\n$5\r\nPSYNC\r\n$40\r\n{ID}\r\n$2\r\n42\r\n"));
        let (_, answer) = reply(&mut dialogue, &["", &format!("+FULLRESYNC {ID} 99")]).unwrap();
        assert_eq!(answer, Some(Answer::FullSync(position(99))));
    }

    #[test]
    fn errors_end_the_link() {
        let refusal = |lines: &[&str]| {
            reply(&mut Dialogue::new(&Config::default(), 0, &[], None), lines).unwrap_err()
        };
        assert_eq!(refusal(&["-ERR no"]), "Error reply to PING from master: '-ERR no'");
        let after = |line| refusal(&["+PONG", "+OK", "+OK", "+OK", line]);
        assert!(after("-LOADING x").ends_with("should be in the future: -LOADING x"));
        assert!(after("-ERR x").ends_with("error state (reply: -ERR x)"));
        // Only a replica that has data can continue.
        assert_eq!(after("+CONTINUE"), "Unexpected reply to PSYNC from master: +CONTINUE");
    }
}
