//! The first requests on a connection to the client port of another node: the check of its
//! identity, the login, and one request of the caller. The address, TLS and the login are those
//! that a replica would use.

use std::collections::VecDeque;
use std::io;

use base::io::net::{Destination, Established};
use base::io::tls::Tls;
use base::resp::{Outgoing, write_command};
use cluster::{Address, IdentityCheck};

use crate::config::Config;

pub struct Handshake {
    connection: Outgoing,
    /// The first step waits for its reply. The others are not sent yet.
    steps: VecDeque<(Step, Vec<u8>)>,
}

enum Step {
    Identity(IdentityCheck),
    Login,
    Last,
}

/// Why a handshake has ended. A text describes the reply of the other end.
#[derive(Debug)]
pub enum Failure {
    Connect(io::Error),
    Lost(io::Error),
    Identity(String),
    Login(String),
    Last(String),
}

pub fn destination(address: &Address, config: &Config, tls: Option<&Tls>) -> Destination {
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
    /// `last` is an encoded request, which must get a simple string as its reply.
    pub fn begin(
        mut connection: Outgoing,
        check: IdentityCheck,
        config: &Config,
        last: Vec<u8>,
    ) -> Handshake {
        let mut steps = VecDeque::from_iter(login(config).map(|request| (Step::Login, request)));
        let (at, request) =
            (if check.precedes_login() { 0 } else { steps.len() }, encode(&check.request()));
        steps.insert(at, (Step::Identity(check), request));
        steps.push_back((Step::Last, last));
        connection.output().append(&mut steps[0].1);
        Handshake { connection, steps }
    }

    /// Returns the line of the last reply as soon as it is there. Call this after each event of the
    /// connection, and in each turn while [`Handshake::is_resolving`].
    pub fn poll(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        while !self.steps.is_empty() {
            let failure = if self.is_connecting() { Failure::Connect } else { Failure::Lost };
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

    pub fn is_resolving(&self) -> bool {
        self.connection.is_resolving()
    }

    /// Takes a line of a reply, and sends the next request. Returns whether none is left.
    fn on_line(&mut self, line: &[u8]) -> Result<bool, Failure> {
        let text = || String::from_utf8_lossy(line).into_owned();
        match &self.steps[0].0 {
            Step::Identity(check) if check.on_line(line).map_err(Failure::Identity)? => {}
            Step::Identity(_) => return Ok(false),
            _ if line.starts_with(b"+") => {}
            Step::Login => return Err(Failure::Login(text())),
            Step::Last => return Err(Failure::Last(text())),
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
