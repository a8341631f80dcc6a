//! The source's requests up to CLUSTER SYNCSLOTS ESTABLISH, on a connection that is no client yet.
//! The address, TLS and the login are those that a replica would use.

use super::{Env, Facts, Flow, fail, message};
use crate::base::text::strerror;
use crate::cluster::Address;
use crate::io::net::{Destination, Established, Source};
use crate::resp::Outgoing;

pub(super) struct Handshake {
    connection: Outgoing,
    port: u16,
    awaits_login: bool,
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

/// Queues AUTH if `masterauth` is set. Returns whether it is.
pub(super) fn log_in(connection: &mut Outgoing, env: &Env<'_>) -> bool {
    match (&env.config.masteruser, &env.config.masterauth) {
        (Some(user), Some(password)) => connection.request(&[b"AUTH", user, password]),
        (None, Some(password)) => connection.request(&[b"AUTH", password]),
        (_, None) => return false,
    }
    true
}

impl Handshake {
    pub(super) fn begin(facts: &Facts, env: &Env<'_>) -> Flow<Handshake> {
        let Some(target) = env.cluster.nodes.find(&facts.target) else {
            return fail("Unable to connect to target node: it is forgotten");
        };
        let address = &env.cluster.nodes[target].address;
        let mut connection = connect(address, env);
        let awaits_login = log_in(&mut connection, env);
        if !awaits_login {
            connection.output().extend(establish(facts));
        }
        Flow::Continue(Handshake { connection, port: port(address, env), awaits_login })
    }

    /// Returns whether the target has accepted the migration.
    pub(super) fn poll(&mut self, facts: &Facts) -> Flow<bool> {
        loop {
            let is_connecting = self.connection.connecting().is_some();
            let polled = self.connection.poll().and_then(|traffic| {
                Ok((traffic, self.connection.next_line()?.map(<[u8]>::to_vec)))
            });
            match polled {
                Ok((traffic, None)) if traffic.is_none() => return Flow::Continue(false),
                Ok((_, None)) => {}
                Ok((_, Some(line))) if line.starts_with(b"+") && self.awaits_login => {
                    self.awaits_login = false;
                    self.connection.output().extend(establish(facts));
                }
                Ok((_, Some(line))) if line.starts_with(b"+") => return Flow::Continue(true),
                Ok((_, Some(line))) => {
                    let what = match self.awaits_login {
                        true => "Failed to AUTH to target node",
                        false => "Received error during handshake to target",
                    };
                    return fail(format!("{what}: {}", String::from_utf8_lossy(&line)));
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
