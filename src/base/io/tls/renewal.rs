//! Loads the certificates at startup, after CONFIG SET, and whenever a certificate or key file
//! changes. If loading fails, the old certificates stay in use.

use std::path::PathBuf;

use super::certificate::{Certificate, Validity};
use super::files::{self, FileVersions};
use super::{LinkSecurity, Tls, TlsSettings};

/// The certificates in use, for INFO.
#[derive(Debug, Default)]
pub struct Validities {
    pub server: Option<Validity>,
    /// `None` if outgoing connections use the certificate of the server.
    pub client: Option<Validity>,
    /// The trusted certificate that expires first.
    pub authority: Option<Validity>,
}

impl Validities {
    fn read(settings: &TlsSettings) -> Self {
        let of_file = |path: &PathBuf| -> Vec<Validity> {
            let chain = files::certificates(path).unwrap_or_default();
            chain.iter().filter_map(|der| Some(Certificate::read(der)?.validity())).collect()
        };
        let first = |path: &Option<PathBuf>| path.iter().flat_map(of_file).next();
        let hashed = settings.ca_directory.iter().flat_map(|path| files::authorities_of(path));
        let authorities: Vec<PathBuf> = hashed.flatten().chain(settings.ca_file.clone()).collect();
        Validities {
            server: first(&settings.server.certificate),
            client: first(&settings.client.certificate),
            authority: authorities.iter().flat_map(of_file).min_by_key(|validity| validity.until_s),
        }
    }
}

/// The TLS configuration for new connections, by kind of peer.
#[derive(Debug, Default)]
pub struct Certificates {
    clients: Tls,
    primary: Option<Tls>,
    migrate: Option<Tls>,
    bus: Vec<LinkSecurity>,
    validities: Validities,
    /// The versions of the files at the last reading, even if it has failed.
    read: FileVersions,
    /// The versions of the files at the last check.
    seen: FileVersions,
    /// Seconds since the last check.
    unchecked_s: u32,
}

impl Certificates {
    /// For `tls-port`.
    pub fn for_clients(&self) -> &Tls {
        &self.clients
    }

    /// For the link to the primary. `None` if the link is not encrypted.
    pub fn for_primary(&self) -> Option<&Tls> {
        self.primary.as_ref()
    }

    /// For the targets of MIGRATE. `None` if these connections are not encrypted.
    pub fn for_migrate(&self) -> Option<&Tls> {
        self.migrate.as_ref()
    }

    /// The security modes for the cluster bus. A node with a bus has at least one.
    pub fn for_bus(&self) -> &[LinkSecurity] {
        &self.bus
    }

    pub fn validities(&self) -> &Validities {
        &self.validities
    }

    /// Reads all certificates and keys. The error names the reason.
    pub fn configure(&mut self, settings: &TlsSettings) -> Result<(), String> {
        self.read = FileVersions::read(settings);
        self.seen = self.read.clone();
        if settings.needs_files() && settings.has_dh_params {
            log::warn!("tls-dh-params-file has no effect: all key exchanges use elliptic curves");
        }

        let tls = if settings.needs_files() {
            Tls::read(settings, settings.client_auth)?
        } else {
            Tls::default()
        };
        self.bus = LinkSecurity::allowed_by(settings)?;
        self.migrate =
            if settings.cluster { Some(tls.for_peers("the target of MIGRATE")) } else { None };
        self.primary = if settings.replication { Some(tls.clone()) } else { None };
        self.clients = tls;
        self.validities =
            if settings.needs_files() { Validities::read(settings) } else { Validities::default() };
        Ok(())
    }

    /// Reloads the files if they have changed. Call this once per second; it checks for changes
    /// every `interval_s` seconds. Because a certificate and its key are not replaced atomically,
    /// the files are only loaded once they have been stable for a second.
    pub fn renew(&mut self, settings: &TlsSettings, interval_s: u32) {
        self.unchecked_s = self.unchecked_s.saturating_add(1);
        let is_due = self.unchecked_s >= interval_s || self.seen != self.read;
        if !settings.needs_files() || !is_due {
            return;
        }

        self.unchecked_s = 0;
        let before = std::mem::replace(&mut self.seen, FileVersions::read(settings));

        // Skip the reload if the files are still changing, or if this version was already read.
        if self.seen != before || self.seen == self.read {
            return;
        }

        match self.configure(settings) {
            Ok(()) => log::info!("TLS certificates were read again"),
            Err(error) => log::warn!("The old TLS certificates stay in use: {error}"),
        }
    }
}
