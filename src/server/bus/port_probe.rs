//! Checks whether the client port of another node accepts TCP connections
//! (`protocol/peers/client_port.rs` says when, and why).

use std::io::ErrorKind;

use base::io::clock;
use base::io::net::{Connecting, Destination, PollSource};
use cluster::NodeId;
use engine::core::Core;

/// A port that has not accepted the connection within this time counts as closed.
const CONNECT_MS: u64 = 1000;

/// One attempt to connect. Dropping it closes the connection.
pub struct PortProbe {
    pub node: NodeId,
    connecting: Connecting,
    until_ms: u64,
}

impl PortProbe {
    /// Prepares the probe. The first [`PortProbe::poll`] starts it.
    pub fn new(node: NodeId, host: &str, port: u16, core: &Core) -> PortProbe {
        let source = core.config.bind_source_addr.clone();
        let destination = Destination { host: host.into(), port, source, tls: None };
        let connecting = core.connector().connect(destination, Some(PollSource::PortProbe.token()));
        PortProbe { node, connecting, until_ms: clock::now_ms() + CONNECT_MS }
    }

    /// Returns whether the port is open, once that is known.
    pub fn poll(&mut self) -> Option<bool> {
        match self.connecting.poll() {
            Ok(Some(_)) => Some(true),
            Ok(None) if clock::now_ms() < self.until_ms => None,
            // A slow DNS or a local error, such as a lack of descriptors, says nothing about the
            // other node.
            Ok(None) => Some(self.connecting.is_resolving()),
            Err(error) => Some(!matches!(
                error.kind(),
                ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::TimedOut
            )),
        }
    }
}
