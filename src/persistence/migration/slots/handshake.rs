//! The source's handshake up to CLUSTER SYNCSLOTS ESTABLISH, before the connection becomes a
//! client.

use base::io::net::PollSource;
use base::resp::Outgoing;
use base::text::strerror;
use clients::handshake::{Handshake, HandshakeFailure, destination};
use cluster::NodeAddress;

use super::{Flow, MigrationEnv, MigrationSummary, fail, message};

/// Starts a nonblocking connection to the target.
pub(super) fn connect(address: &NodeAddress, env: &MigrationEnv<'_>) -> Outgoing {
    let destination = destination(address, env.config, env.tls);
    Outgoing::new(env.connector.connect(destination, Some(PollSource::Export.token())))
}

/// Connects to the target of a migration, and starts the handshake.
pub(super) fn begin(summary: &MigrationSummary, env: &MigrationEnv<'_>) -> Flow<Handshake> {
    let Some(target) = env.cluster.nodes().find(&summary.target) else {
        return fail("Unable to connect to target node: it is forgotten");
    };
    let check = env.cluster.peers().identity_check(target, env.cluster.settings());
    let connection = connect(&env.cluster.nodes()[target].address, env);
    Flow::Continue(Handshake::begin(connection, check, env.config, establish(summary)))
}

/// Returns whether the target has accepted the migration.
pub(super) fn poll(
    handshake: &mut Handshake,
    summary: &MigrationSummary,
    env: &MigrationEnv<'_>,
) -> Flow<bool> {
    let reason = match handshake.poll() {
        Ok(reply) => return Flow::Continue(reply.is_some()),
        Err(HandshakeFailure::Connect(error)) => {
            let target = env.cluster.nodes().with_id(&summary.target);
            let port = target.map_or(0, |node| destination(&node.address, env.config, None).port);
            format!("Unable to connect to target node: {} (port {port})", strerror(&error))
        }
        Err(HandshakeFailure::Lost(error)) => format!("Connection lost to target: {error}"),
        Err(HandshakeFailure::Login(reply)) => format!("Failed to AUTH to target node: {reply}"),
        Err(HandshakeFailure::Identity(reply) | HandshakeFailure::Last(reply)) => {
            format!("Received error during handshake to target: {reply}")
        }
    };
    fail(reason)
}

/// Encodes the ESTABLISH request, which names the source, the migration and its slot ranges.
fn establish(MigrationSummary { source, id, slots, .. }: &MigrationSummary) -> Vec<u8> {
    let ranges = slots.ranges().into_iter();
    let range_bounds: Vec<String> =
        ranges.flat_map(|(first, last)| [first.0.to_string(), last.0.to_string()]).collect();
    let head: [&[u8]; 6] =
        [b"ESTABLISH", b"SOURCE", source.as_bytes(), b"NAME", id.as_bytes(), b"SLOTSRANGE"];
    message(&head.into_iter().chain(range_bounds.iter().map(String::as_bytes)).collect::<Vec<_>>())
}
