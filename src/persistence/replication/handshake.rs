//! A replica's handshake with its primary, from PING to PSYNC. The connection only becomes a client
//! afterwards. In a cluster, the replica also verifies that the peer really is its primary.
//!
//! The requests are sent in three batches, each after the previous one is answered: PING; then AUTH
//! and the REPLCONF options, pipelined; then PSYNC. The identity check joins the first or the
//! second batch. [`HandshakeProtocol`] tracks the requests, and [`Handshake`] adds the I/O.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use base::io::net::{Connecting, Established};
use base::numbers::parse_i64;
use base::resp::{Outgoing, write_command};
use base::text::strerror;
use cluster::IdentityCheck;
use config::Config;
use log::Level;
use storage::log::{LogPosition, ReplicationId};

use super::ReplicationEnv;

/// Tells a primary that the replica runs redis-rust, and so reads both Redis and Valkey snapshots.
pub const OWN_CAPABILITY: &[u8] = b"redis-rust";
/// The version that a replica announces. Valkey only sends expiring hash fields to 9.0 and later.
pub const VALKEY_VERSION: &[u8] = b"9.1.0";

/// The answer to PSYNC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PsyncReply {
    /// The commands continue at the replica's position, perhaps with a new replication ID.
    Continue(Option<ReplicationId>),
    /// A snapshot follows. The commands after it begin at this position.
    FullSync(LogPosition),
}

/// Why a connection attempt has failed.
pub(super) struct HandshakeError {
    /// The message for the server log.
    pub(super) message: String,
    /// True if the peer's reply was an error or was unacceptable, false if the connection has
    /// failed.
    pub(super) is_refusal: bool,
    /// Whether the cause may disappear at any moment, as when the primary is starting or being
    /// elected.
    pub(super) is_transient: bool,
}

/// A request that has not been answered yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Ping,
    Identity,
    Auth,
    Replconf(&'static str),
    Psync,
}

/// The protocol of the handshake, without I/O.
#[derive(Default)]
struct HandshakeProtocol {
    /// The encoded second batch of requests, from AUTH to the last REPLCONF. Empty once it is sent.
    introduction: Vec<u8>,
    /// `None` outside a cluster.
    identity: Option<IdentityCheck>,
    /// The unanswered requests in order, including those that are not sent yet. The next reply
    /// belongs to the first one. PSYNC is the last, and is never removed.
    requests: VecDeque<Request>,
    /// `None` asks for a full sync.
    position: Option<LogPosition>,
    /// Asks the other node to become a primary first (FAILOVER).
    hands_over: bool,
    /// Whether to log this attempt only at debug level, because attempts are frequent.
    is_quiet: bool,
}

/// One attempt to connect to the primary.
pub(super) struct Handshake {
    connection: Outgoing,
    protocol: HandshakeProtocol,
    /// Whether the connection may make progress without another event.
    pub(super) is_due: bool,
}

impl Handshake {
    pub(super) fn new(
        mut connection: Outgoing,
        position: Option<LogPosition>,
        hands_over: bool,
        is_quiet: bool,
        env: &ReplicationEnv<'_>,
    ) -> Handshake {
        let port = match env.config.replica_announce_port {
            0 if env.config.tls_replication && env.tls_port != 0 => env.tls_port,
            0 => env.port,
            port => port,
        };

        let mut cluster_info = Vec::new();
        if let Some(cluster) = &env.cluster {
            cluster_info.push(format!("node={}", cluster.me().id));
            if let Some(term) = cluster.members().followed_term() {
                cluster_info.push(format!("term={}-{}", term.epoch, term.primary));
            }
        }

        let identity = env.cluster.as_ref().and_then(|cluster| {
            Some(cluster.peers().identity_check(cluster.me().replica_of?, cluster.settings()))
        });

        connection.request(&[b"PING"]);
        if let Some(check) = identity.as_ref().filter(|check| check.precedes_auth()) {
            connection.request(&check.request());
        }

        let protocol = HandshakeProtocol::new(env.config, port, &cluster_info, identity);
        let protocol = HandshakeProtocol { position, hands_over, is_quiet, ..protocol };
        Handshake { connection, protocol, is_due: true }
    }

    pub(super) fn is_connecting(&self) -> bool {
        self.connection.connecting().is_some()
    }

    /// Whether the primary's host has not answered yet.
    pub(super) fn is_dialing(&self) -> bool {
        self.connection.connecting().is_some_and(Connecting::is_dialing)
    }

    pub(super) fn has_sent_psync(&self) -> bool {
        self.protocol.requests[0] == Request::Psync
    }

    /// The log level for a message about this attempt.
    pub(super) fn level(&self, usual: Level) -> Level {
        self.protocol.level(usual)
    }

    /// Sends and reads once. Sets `heard_ms` if bytes arrive.
    pub(super) fn poll(
        &mut self,
        heard_ms: &mut u64,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Option<PsyncReply>, HandshakeError> {
        if !self.is_due && !self.connection.is_resolving() {
            return Ok(None);
        }

        let was_connecting = self.is_connecting();
        let traffic = self.connection.poll().map_err(|error| self.connection_error(&error))?;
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

        let refused =
            |message, is_transient| HandshakeError { message, is_refusal: true, is_transient };
        let too_long = |_| refused("A line from MASTER is too long".into(), false);
        while let Some(line) = self.connection.next_line().map_err(too_long)?.map(<[u8]>::to_vec) {
            // A failed identity check is transient: the cluster bus may not have reported yet that
            // the primary has moved, or that it runs Redis or Valkey.
            let is_transient = line.starts_with(b"-NOMASTERLINK")
                || line.starts_with(b"-LOADING")
                || self.protocol.requests[0] == Request::Identity;
            let answer = self.protocol.on_line(&line, self.connection.output());
            let answer = answer.map_err(|message| refused(message, is_transient))?;
            if answer.is_some() {
                return Ok(answer);
            }
        }
        Ok(None)
    }

    fn connection_error(&self, error: &io::Error) -> HandshakeError {
        let what = match self.connection.connecting() {
            Some(connecting) if connecting.peer().is_none() => "Unable to connect to MASTER",
            _ if self.protocol.requests[0] == Request::Ping => "Error condition on socket for SYNC",
            _ => "I/O error trying to sync with MASTER",
        };

        let is_end = error.kind() == ErrorKind::UnexpectedEof;
        let why = if is_end { "connection lost".into() } else { strerror(error) };
        let is_transient = matches!(
            error.kind(),
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::TimedOut
        );
        HandshakeError { message: format!("{what}: {why}"), is_refusal: false, is_transient }
    }

    /// Returns the connection, and any input that followed the reply to PSYNC.
    pub(super) fn into_parts(self) -> (Established, Vec<u8>) {
        self.connection.into_parts().expect("the answer has come over the connection")
    }
}

impl HandshakeProtocol {
    /// `port` is the port that this node listens on. `cluster_info` holds its node ID and its term.
    fn new(
        config: &Config,
        port: u16,
        cluster_info: &[String],
        identity: Option<IdentityCheck>,
    ) -> HandshakeProtocol {
        let mut protocol =
            HandshakeProtocol { requests: [Request::Ping].into(), ..HandshakeProtocol::default() };
        if identity.as_ref().is_some_and(IdentityCheck::precedes_auth) {
            protocol.requests.push_back(Request::Identity);
        }

        let mut add = |request, args: &[&[u8]]| {
            protocol.requests.push_back(request);
            write_command(&mut protocol.introduction, args.iter().copied());
        };
        match (&config.masteruser, &config.masterauth) {
            (Some(user), Some(password)) => add(Request::Auth, &[b"AUTH", user, password]),
            (None, Some(password)) => add(Request::Auth, &[b"AUTH", password]),
            (_, None) => {}
        }
        if let Some(check) = identity.as_ref().filter(|check| !check.precedes_auth()) {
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
        // The node ID and the term are sent as capabilities, because Redis ignores unknown
        // capabilities.
        capabilities.extend(cluster_info.iter().flat_map(|item| [b"capa", item.as_bytes()]));
        set("capa", &capabilities);
        set("version", &[VALKEY_VERSION]);

        protocol.requests.push_back(Request::Psync);
        HandshakeProtocol { identity, ..protocol }
    }

    fn level(&self, usual: Level) -> Level {
        if self.is_quiet { Level::Debug } else { usual }
    }

    /// Handles a reply line, and appends the next requests to `output`. An error is a log message.
    fn on_line(&mut self, line: &[u8], output: &mut Vec<u8>) -> Result<Option<PsyncReply>, String> {
        // A primary may require authentication before it answers PING.
        const PONGS: [&[u8]; 4] = [b"+", b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted"];
        let text = String::from_utf8_lossy(line);
        let is_error = line.starts_with(b"-");
        let log_level = self.level(Level::Info);

        match self.requests[0] {
            Request::Ping if PONGS.iter().any(|pong| line.starts_with(pong)) => {
                log::log!(log_level, "Master replied to PING, replication can continue...");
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
            Request::Psync => return self.parse_psync_reply(line).map(Some),
        }

        self.requests.pop_front();
        let is_checked_first = self.identity.as_ref().is_some_and(IdentityCheck::precedes_auth);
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
            Some(LogPosition { id, offset }) => {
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

    fn parse_psync_reply(&self, line: &[u8]) -> Result<PsyncReply, String> {
        let text = String::from_utf8_lossy(line);
        let unexpected = || format!("Unexpected reply to PSYNC from master: {text}");
        let parse_id = |id| ReplicationId::parse(id).ok_or_else(unexpected);
        match line.split(|&byte| byte == b' ').collect::<Vec<_>>()[..] {
            [b"+CONTINUE"] if self.position.is_some() => Ok(PsyncReply::Continue(None)),
            [b"+CONTINUE", id] if self.position.is_some() => {
                Ok(PsyncReply::Continue(Some(parse_id(id)?)))
            }
            [b"+FULLRESYNC", id, offset] => {
                let offset = parse_i64(offset).and_then(|offset| u64::try_from(offset).ok());
                let id = parse_id(id)?;
                let offset = offset.ok_or_else(unexpected)?;
                log::info!("Full resync from master: {id}:{offset}");
                Ok(PsyncReply::FullSync(LogPosition { id, offset }))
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

    fn position(offset: u64) -> LogPosition {
        LogPosition { id: ReplicationId::parse(ID.as_bytes()).unwrap(), offset }
    }

    /// Returns the requests that the replies cause, and the answer.
    fn reply(
        protocol: &mut HandshakeProtocol,
        lines: &[&str],
    ) -> Result<(String, Option<PsyncReply>), String> {
        let (mut output, mut answer) = (Vec::new(), None);
        for line in lines {
            answer = protocol.on_line(line.as_bytes(), &mut output)?;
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
        let mut protocol = HandshakeProtocol::new(&config, 7000, &[], None);
        protocol.position = Some(position(41));
        let (sent, _) = reply(&mut protocol, &["-NOAUTH Authentication required."]).unwrap();
        assert!(sent.starts_with("*3\r\n$4\r\nAUTH\r\n$4\r\nuser\r\n$6\r\nsecret\r\n*3\r\n"));
        assert!(sent.contains("$14\r\nlistening-port\r\n$4\r\n7000\r\n"));
        assert!(sent.contains("$10\r\nip-address\r\n$4\r\nhost\r\n"));
        let (sent, _) = reply(&mut protocol, &["+OK", "+OK", "-ERR what?", "+OK", "-ERR"]).unwrap();
        assert_eq!(sent, format!("*3\r\n$5\r\nPSYNC\r\n$40\r\n{ID}\r\n$2\r\n42\r\n"));
        let (_, answer) = reply(&mut protocol, &["", &format!("+FULLRESYNC {ID} 99")]).unwrap();
        assert_eq!(answer, Some(PsyncReply::FullSync(position(99))));
    }

    #[test]
    fn errors_end_the_link() {
        let refusal = |lines: &[&str]| {
            reply(&mut HandshakeProtocol::new(&Config::default(), 0, &[], None), lines).unwrap_err()
        };
        assert_eq!(refusal(&["-ERR no"]), "Error reply to PING from master: '-ERR no'");
        let after = |line| refusal(&["+PONG", "+OK", "+OK", "+OK", line]);
        assert!(after("-LOADING x").ends_with("should be in the future: -LOADING x"));
        assert!(after("-ERR x").ends_with("error state (reply: -ERR x)"));
        // Only a replica that has data can continue.
        assert_eq!(after("+CONTINUE"), "Unexpected reply to PSYNC from master: +CONTINUE");
    }
}
