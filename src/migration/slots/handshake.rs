//! The source's requests up to CLUSTER SYNCSLOTS ESTABLISH, on a connection that is no client yet.
//! The address, TLS and the login are those that a replica would use.

use std::collections::VecDeque;

use super::{Env, Facts, Flow, fail, message};
use crate::base::text::strerror;
use crate::cluster::{Address, IdentityCheck};
use crate::io::net::{Destination, Established, Source};
use crate::resp::{Outgoing, write_command};

pub(super) struct Handshake {
    connection: Outgoing,
    port: u16,
    /// The first step waits for its reply. The others are not sent yet.
    steps: VecDeque<(Step, Vec<u8>)>,
}

enum Step {
    Identity(IdentityCheck),
    Login,
    Establish,
}

fn port(address: &Address, env: &Env<'_>) -> u16 {
    if env.config.tls_replication { address.tls_port } else { address.port }
}

pub(super) fn connect(address: &Address, env: &Env<'_>) -> Outgoing {
    let destination = Destination {
        host: address.ip.as_bytes().to_vec(),
        port: port(address, env),
        source: env.config.bind_source_addr.clone(),
        tls: env.tls.cloned(),
    };
    Outgoing::new(env.connector.connect(destination, Some(Source::Export.token())))
}

/// The encoded AUTH, if `masterauth` is set.
pub(super) fn login(env: &Env<'_>) -> Option<Vec<u8>> {
    let password = env.config.masterauth.as_deref()?;
    let user = env.config.masteruser.as_deref();
    Some(encode(&[&[&b"AUTH"[..]], user.as_slice(), &[password]].concat()))
}

fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, args.iter().copied());
    bytes
}

impl Handshake {
    pub(super) fn begin(facts: &Facts, env: &Env<'_>) -> Flow<Handshake> {
        let Some(target) = env.cluster.nodes().find(&facts.target) else {
            return fail("Unable to connect to target node: it is forgotten");
        };
        let mut steps = VecDeque::from_iter(login(env).map(|request| (Step::Login, request)));
        let check = env.cluster.peers.identity_check(target, &env.cluster.settings);
        let (at, request) =
            (if check.precedes_login() { 0 } else { steps.len() }, encode(&check.request()));
        steps.insert(at, (Step::Identity(check), request));
        steps.push_back((Step::Establish, establish(facts)));
        let address = &env.cluster.nodes()[target].address;
        let mut connection = connect(address, env);
        connection.output().append(&mut steps[0].1);
        Flow::Continue(Handshake { connection, port: port(address, env), steps })
    }

    /// Returns whether the target has accepted the migration.
    pub(super) fn poll(&mut self) -> Flow<bool> {
        loop {
            let is_connecting = self.connection.connecting().is_some();
            let polled = self.connection.poll().and_then(|traffic| {
                Ok((traffic, self.connection.next_line()?.map(<[u8]>::to_vec)))
            });
            match polled {
                Ok((traffic, None)) if traffic.is_none() => return Flow::Continue(false),
                Ok((_, None)) => {}
                Ok((_, Some(line))) => {
                    if self.on_line(&line)? {
                        return Flow::Continue(true);
                    }
                }
                Err(error) if is_connecting => {
                    return fail(format!(
                        "Unable to connect to target node: {} (port {})",
                        strerror(&error),
                        self.port
                    ));
                }
                Err(error) => return fail(format!("Connection lost to target: {error}")),
            }
        }
    }

    /// Takes a line of a reply, and sends the next request. Returns whether none is left.
    fn on_line(&mut self, line: &[u8]) -> Flow<bool> {
        const REFUSED: &str = "Received error during handshake to target";
        let text = String::from_utf8_lossy(line);
        match &self.steps[0].0 {
            Step::Identity(check) => match check.on_line(line) {
                Ok(true) => {}
                Ok(false) => return Flow::Continue(false),
                Err(words) => return fail(format!("{REFUSED}: {words}")),
            },
            _ if line.starts_with(b"+") => {}
            Step::Login => return fail(format!("Failed to AUTH to target node: {text}")),
            Step::Establish => return fail(format!("{REFUSED}: {text}")),
        }
        self.steps.pop_front();
        if let Some((_, request)) = self.steps.front_mut() {
            self.connection.output().append(request);
        }
        Flow::Continue(self.steps.is_empty())
    }

    /// Returns the connection and the input that has followed the last reply.
    pub(super) fn finish(self) -> (Established, Vec<u8>) {
        self.connection.into_parts().expect("the target has replied")
    }
}

fn establish(Facts { source, id, slots, .. }: &Facts) -> Vec<u8> {
    let ranges = slots.ranges().into_iter();
    let ends: Vec<String> =
        ranges.flat_map(|it| [it.0.0.to_string(), it.1.0.to_string()]).collect();
    let head: [&[u8]; 6] =
        [b"ESTABLISH", b"SOURCE", source.as_bytes(), b"NAME", id.as_bytes(), b"SLOTSRANGE"];
    message(&head.into_iter().chain(ends.iter().map(String::as_bytes)).collect::<Vec<_>>())
}
