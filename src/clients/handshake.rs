//! The handshake on a connection to another node's client port: it verifies the node's identity,
//! authenticates, and sends one request supplied by the caller. The address, TLS settings and
//! credentials are those that a replica would use.

use std::collections::VecDeque;
use std::io;

use base::io::net::{Destination, Established};
use base::io::tls::Tls;
use base::resp::{Outgoing, write_command};
use cluster::{IdentityCheck, NodeAddress};
use config::Config;

/// A handshake in progress. Each request is sent after the reply to the previous one.
pub struct Handshake {
    connection: Outgoing,
    /// The remaining steps with their requests. Only the first has been sent.
    steps: VecDeque<(Step, Vec<u8>)>,
}

enum Step {
    /// Checks that the peer is the expected node. Its reply may have several lines.
    Identity(IdentityCheck),
    /// AUTH.
    Login,
    /// The caller's request.
    Last,
}

/// Why a handshake has failed. The strings describe the peer's reply.
#[derive(Debug)]
pub enum HandshakeFailure {
    Connect(io::Error),
    Lost(io::Error),
    Identity(String),
    Login(String),
    Last(String),
}

/// Where to connect in order to reach the client port of the node at `address`.
pub fn destination(address: &NodeAddress, config: &Config, tls: Option<&Tls>) -> Destination {
    Destination {
        host: address.ip.as_bytes().to_vec(),
        port: if config.tls_replication { address.tls_port } else { address.port },
        source: config.bind_source_addr.clone(),
        tls: tls.cloned(),
    }
}

/// The encoded AUTH, if `masterauth` is set.
pub fn login(config: &Config) -> Option<Vec<u8>> {
    let password = config.masterauth.as_deref()?;
    let user = config.masteruser.as_deref();
    Some(encode(&[&[&b"AUTH"[..]], user.as_slice(), &[password]].concat()))
}

fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, args.iter().copied());
    bytes
}

impl Handshake {
    /// Sends the first request. `last` is an encoded request that must be answered with a simple
    /// string.
    pub fn begin(
        mut connection: Outgoing,
        check: IdentityCheck,
        config: &Config,
        last: Vec<u8>,
    ) -> Handshake {
        let mut steps = VecDeque::from_iter(login(config).map(|request| (Step::Login, request)));
        let position = if check.precedes_auth() { 0 } else { steps.len() };
        let request = encode(&check.request());
        steps.insert(position, (Step::Identity(check), request));
        steps.push_back((Step::Last, last));

        connection.output().append(&mut steps[0].1);
        Handshake { connection, steps }
    }

    /// Returns the reply to the last request once it has arrived. Call this after each event on the
    /// connection, and in every turn while [`Handshake::is_resolving`].
    pub fn poll(&mut self) -> Result<Option<Vec<u8>>, HandshakeFailure> {
        while !self.steps.is_empty() {
            let failure = if self.is_connecting() {
                HandshakeFailure::Connect
            } else {
                HandshakeFailure::Lost
            };
            let traffic = self.connection.poll().map_err(failure)?;
            match self.connection.next_line().map_err(failure)?.map(<[u8]>::to_vec) {
                Some(line) if self.on_line(&line)? => return Ok(Some(line)),
                None if traffic.is_none() => break,
                Some(_) | None => {}
            }
        }
        Ok(None)
    }

    pub fn is_connecting(&self) -> bool {
        self.connection.connecting().is_some()
    }

    pub fn established(&self) -> Option<&Established> {
        self.connection.established()
    }

    pub fn is_resolving(&self) -> bool {
        self.connection.is_resolving()
    }

    /// Handles a reply line and sends the next request. Returns whether the handshake is complete.
    fn on_line(&mut self, line: &[u8]) -> Result<bool, HandshakeFailure> {
        let text = || String::from_utf8_lossy(line).into_owned();
        match &self.steps[0].0 {
            Step::Identity(check) if check.on_line(line).map_err(HandshakeFailure::Identity)? => {}
            Step::Identity(_) => return Ok(false),
            _ if line.starts_with(b"+") => {}
            Step::Login => return Err(HandshakeFailure::Login(text())),
            Step::Last => return Err(HandshakeFailure::Last(text())),
        }

        self.steps.pop_front();
        if let Some((_, request)) = self.steps.front_mut() {
            self.connection.output().append(request);
        }
        Ok(self.steps.is_empty())
    }

    /// Returns the connection, and any bytes received after the last reply of the handshake.
    pub fn finish(self) -> (Established, Vec<u8>) {
        self.connection.into_parts().expect("the other end has replied")
    }
}
