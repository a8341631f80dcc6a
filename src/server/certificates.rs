//! Applies the `tls-*` directives: at the start, after CONFIG SET, and when a certificate or key
//! file has changed. After an error the old certificates stay in use.

use std::io;

use super::Node;
use crate::io::tls::{Stamps, Tls};
use crate::migration::dial::TcpDialer;

/// The TLS settings, and which versions of the certificate files were read.
#[derive(Default)]
pub struct Certificates {
    /// The TLS settings of new connections.
    pub tls: Tls,
    /// The versions of the files at the last reading, even if it has failed.
    read: Stamps,
    /// The versions of the files at the last check.
    seen: Stamps,
    /// The `cluster-secret` of the open links.
    secret: Option<Vec<u8>>,
}

impl Node {
    /// Reads certificates and keys, and uses them for new connections.
    pub(crate) fn configure_tls(&mut self) -> Result<(), String> {
        let stamps = Stamps::read(&self.core.config);
        self.certificates.read = stamps.clone();
        self.certificates.seen = stamps;
        let tls = Tls::configure(&self.core.config)?;
        if let Some(bus) = &mut self.bus {
            bus.tls = Tls::of_bus(&self.core.config)?;
            if self.certificates.secret != self.core.config.cluster_secret {
                self.certificates.secret.clone_from(&self.core.config.cluster_secret);
                // Whoever knows only the old secret must not keep a link.
                bus.close_links(&mut self.core);
            }
        }
        let to_nodes = self.core.config.tls_cluster.then(|| tls.for_peers("the target of MIGRATE"));
        self.core.peers.install(Box::new(TcpDialer { tls: to_nodes }));
        self.certificates.tls = tls;
        Ok(())
    }

    /// Like [`Node::configure_tls`], at the start. An error ends the start.
    pub(crate) fn start_tls(&mut self) -> io::Result<()> {
        self.configure_tls().map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("Failed to configure TLS: {error}"))
        })
    }

    /// Reads certificates again if their files have changed. Called once a second. A certificate
    /// and its key are not replaced at the same instant. So the files are read only after a second
    /// without changes.
    pub(crate) fn renew_certificates(&mut self) {
        if !Tls::is_needed(&self.core.config) {
            return;
        }
        let now = Stamps::read(&self.core.config);
        let settled = now == self.certificates.seen;
        self.certificates.seen = now;
        if !settled || self.certificates.seen == self.certificates.read {
            return;
        }
        match self.configure_tls() {
            Ok(()) => log::info!("TLS certificates were read again"),
            Err(error) => log::warn!("The old TLS certificates stay in use: {error}"),
        }
    }
}
