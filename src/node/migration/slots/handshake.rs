//! The source's requests up to CLUSTER SYNCSLOTS ESTABLISH, on a connection that is no client yet.

use base::io::net::Source;
use base::resp::Outgoing;
use base::text::strerror;
use cluster::Address;

use super::{Env, Facts, Flow, fail, message};
use crate::migration::handshake::{Failure, Handshake, destination};

pub(super) fn connect(address: &Address, env: &Env<'_>) -> Outgoing {
    let destination = destination(address, env.config, env.tls);
    Outgoing::new(env.connector.connect(destination, Some(Source::Export.token())))
}

pub(super) fn begin(facts: &Facts, env: &Env<'_>) -> Flow<Handshake> {
    let Some(target) = env.cluster.nodes().find(&facts.target) else {
        return fail("Unable to connect to target node: it is forgotten");
    };
    let check = env.cluster.peers().identity_check(target, env.cluster.settings());
    let connection = connect(&env.cluster.nodes()[target].address, env);
    Flow::Continue(Handshake::begin(connection, check, env.config, establish(facts)))
}

/// Returns whether the target has accepted the migration.
pub(super) fn poll(handshake: &mut Handshake, facts: &Facts, env: &Env<'_>) -> Flow<bool> {
    fail(match handshake.poll() {
        Ok(reply) => return Flow::Continue(reply.is_some()),
        Err(Failure::Connect(error)) => {
            let target = env.cluster.nodes().with_id(&facts.target);
            let port = target.map_or(0, |it| destination(&it.address, env.config, None).port);
            format!("Unable to connect to target node: {} (port {port})", strerror(&error))
        }
        Err(Failure::Lost(error)) => format!("Connection lost to target: {error}"),
        Err(Failure::Login(reply)) => format!("Failed to AUTH to target node: {reply}"),
        Err(Failure::Identity(words) | Failure::Last(words)) => {
            format!("Received error during handshake to target: {words}")
        }
    })
}

fn establish(Facts { source, id, slots, .. }: &Facts) -> Vec<u8> {
    let ranges = slots.ranges().into_iter();
    let ends: Vec<String> =
        ranges.flat_map(|it| [it.0.0.to_string(), it.1.0.to_string()]).collect();
    let head: [&[u8]; 6] =
        [b"ESTABLISH", b"SOURCE", source.as_bytes(), b"NAME", id.as_bytes(), b"SLOTSRANGE"];
    message(&head.into_iter().chain(ends.iter().map(String::as_bytes)).collect::<Vec<_>>())
}
