//! Reads the certificates: at the start, after CONFIG SET, and when a certificate or key file has
//! changed. After an error the old certificates stay in use.

use std::path::PathBuf;

use super::certificate::{Certificate, Validity};
use super::files::{self, Stamps};
use super::{Settings, Tls, Way};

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
    fn read(settings: &Settings) -> Self {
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
            authority: authorities.iter().flat_map(of_file).min_by_key(|it| it.until_s),
        }
    }
}

/// The TLS of new connections, for each kind of peer.
#[derive(Debug, Default)]
pub struct Certificates {
    clients: Tls,
    primary: Option<Tls>,
    migrate: Option<Tls>,
    bus: Vec<Way>,
    validities: Validities,
    /// The versions of the files at the last reading, even if it has failed.
    read: Stamps,
    /// The versions of the files at the last check.
    seen: Stamps,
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

    /// For the cluster bus. A node with a bus has at least one way.
    pub fn for_bus(&self) -> &[Way] {
        &self.bus
    }

    pub fn validities(&self) -> &Validities {
        &self.validities
    }

    /// Reads all certificates and keys. The error names the reason.
    pub fn configure(&mut self, settings: &Settings) -> Result<(), String> {
        self.read = Stamps::read(settings);
        self.seen = self.read.clone();
        if settings.needs_files() && settings.has_dh_params {
            log::warn!("tls-dh-params-file has no effect: all key exchanges use elliptic curves");
        }
        let tls = match settings.needs_files() {
            true => Tls::read(settings, settings.client_auth)?,
            false => Tls::default(),
        };
        self.bus = Way::allowed_by(settings)?;
        self.migrate = settings.cluster.then(|| tls.for_peers("the target of MIGRATE"));
        self.primary = settings.replication.then(|| tls.clone());
        self.clients = tls;
        self.validities = match settings.needs_files() {
            true => Validities::read(settings),
            false => Validities::default(),
        };
        Ok(())
    }

    /// Reads the files again if they have changed. Call this once a second. It looks for changes
    /// every `interval_s` seconds. A certificate and its key are not replaced at the same instant.
    /// So the files are read only after a second without changes.
    pub fn renew(&mut self, settings: &Settings, interval_s: u32) {
        self.unchecked_s = self.unchecked_s.saturating_add(1);
        let is_due = self.unchecked_s >= interval_s || self.seen != self.read;
        if !settings.needs_files() || !is_due {
            return;
        }
        self.unchecked_s = 0;
        let before = std::mem::replace(&mut self.seen, Stamps::read(settings));
        if self.seen != before || self.seen == self.read {
            return;
        }
        match self.configure(settings) {
            Ok(()) => log::info!("TLS certificates were read again"),
            Err(error) => log::warn!("The old TLS certificates stay in use: {error}"),
        }
    }
}
