//! TLS support, built on rustls. This module creates sessions from the `tls-*` directives
//! ([`TlsSettings`]) and the files that they name.
//!
//! - `renewal` decides when those files are loaded.
//! - `credentials` checks the node's own certificates.
//! - `session` encrypts and decrypts the traffic of a connection.
//! - `trust` verifies certificate chains.
//! - `secret` derives the cluster bus key from `cluster-secret`.
//! - `link_security` lets the bus accept both the old and the new secret during a rotation.

mod cache;
mod certificate;
mod ciphers;
mod client;
mod credentials;
mod failures;
mod files;
mod link_security;
mod normalized;
mod p521;
mod renewal;
mod secret;
mod session;
mod trust;
mod verify;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use self::cache::SessionCache;
use self::ciphers::CipherSettings;
pub use self::client::ClientSettings;
use self::credentials::Credentials;
pub use self::credentials::Validities;
use self::failures::FailureLog;
pub use self::link_security::LinkSecurity;
pub use self::renewal::{Certificates, HandshakeFailures};
pub use self::session::TlsSocket;
use self::verify::ChainVerifier;
pub use self::verify::NameField;
#[cfg(testing)]
pub use self::{
    certificate::Certificate, certificate::TlsRole, normalized::Normalized, trust::Trust,
};

/// The `tls-*` directives.
#[derive(Clone, Default)]
pub struct TlsSettings {
    /// Whether `tls-port` is set.
    pub has_port: bool,
    /// Whether `http-tls-port` is set.
    pub has_http_port: bool,
    /// `tls-replication`.
    pub replication: bool,
    /// `tls-cluster`.
    pub cluster: bool,
    /// The secrets that the bus accepts, the newest first. `None` stands for peers without one.
    /// Empty if the node has no bus.
    pub cluster_secrets: Vec<Option<Vec<u8>>>,
    /// The identity for accepted connections.
    pub server: TlsIdentity,
    /// The identity for outgoing connections. If it lacks a file, `server` takes its place.
    pub client: TlsIdentity,
    /// `tls-ca-cert-file`.
    pub ca_file: Option<PathBuf>,
    /// `tls-ca-cert-dir`.
    pub ca_directory: Option<PathBuf>,
    /// Whether `tls-dh-params-file` is set.
    pub has_dh_params: bool,
    /// `tls-auth-clients`.
    pub client_auth: ClientAuth,
    /// `tls-protocols`.
    pub protocols: Option<String>,
    /// `tls-ciphers`, for TLS 1.2.
    pub ciphers: Option<String>,
    /// `tls-ciphersuites`, for TLS 1.3.
    pub ciphersuites: Option<String>,
    /// `tls-groups`, for the key exchange.
    pub groups: Option<String>,
    /// `tls-prefer-server-ciphers`.
    pub prefers_server_ciphers: bool,
    /// The most sessions (0 for no limit) and their lifetime in seconds. `None` without a cache.
    pub session_cache: Option<(u32, u32)>,
}

impl TlsSettings {
    fn needs_files(&self) -> bool {
        self.has_port || self.has_http_port || self.replication || self.cluster
    }
}

/// The files of a certificate and its key, and the password of the key.
#[derive(Clone, Default)]
#[allow(missing_docs)]
pub struct TlsIdentity {
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub password: Option<Vec<u8>>,
}

/// Whether accepted peers need a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ClientAuth {
    Off,
    Optional,
    #[default]
    Required,
}

/// A TLS session whose handshake has not started.
#[derive(Debug)]
pub struct TlsSession {
    connection: rustls::Connection,
    fast_server: Option<Arc<ServerConfig>>,
    failures: Arc<FailureLog>,
}

/// A factory for TLS sessions, together with the logs for failed handshakes. The default value has
/// no certificates and cannot create sessions.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    server: Option<(Arc<ServerConfig>, Arc<FailureLog>)>,
    /// Replaces `server` for most peers: see [`ciphers::without_p384`].
    fast_server: Option<Arc<ServerConfig>>,
    client: Option<(Arc<ClientConfig>, Arc<FailureLog>)>,
    /// The name that outgoing connections ask for (SNI).
    server_name: Option<ServerName<'static>>,
    /// With `cluster-secret`: the key for [`LinkSecurity::proof`].
    proof_key: Option<Arc<ring::hmac::Key>>,
}

impl Tls {
    /// The settings for clients and for the link to the primary.
    fn new(server: ServerConfig, client: ClientConfig) -> Tls {
        Tls {
            server: Some((Arc::new(server), Arc::new(FailureLog::new("a client")))),
            client: Some((Arc::new(client), Arc::new(FailureLog::new("the primary")))),
            ..Tls::default()
        }
    }

    /// The same settings for another kind of peer, which the server log calls `peer_kind`.
    fn for_peers(&self, peer_kind: &'static str) -> Tls {
        let log = || Arc::new(FailureLog::new(peer_kind));
        Tls {
            server: self.server.clone().map(|(config, _)| (config, log())),
            client: self.client.clone().map(|(config, _)| (config, log())),
            ..self.clone()
        }
    }

    /// The same settings for the cluster bus. A node drops a link that it no longer needs at any
    /// moment, and logs a failed one itself.
    fn for_bus(&self) -> Tls {
        const PEER_KIND: &str = "a cluster node";
        let mut log = FailureLog::new(PEER_KIND);
        log.expects_aborts = true;
        let server = self.server.clone().map(|(config, _)| (config, Arc::new(log)));
        Tls { server, ..self.for_peers(PEER_KIND) }
    }

    fn take_accept_failures(&self) -> u64 {
        self.server.as_ref().map_or(0, |(_, log)| log.take_count())
    }

    fn take_connect_failures(&self) -> u64 {
        self.client.as_ref().map_or(0, |(_, log)| log.take_count())
    }

    /// `clients` says whether accepted peers need a certificate.
    fn with(
        credentials: &Credentials,
        settings: &TlsSettings,
        clients: ClientAuth,
    ) -> Result<Tls, String> {
        let verifier = ChainVerifier::new(credentials.trust.clone(), clients);
        let asks_clients = verifier.offer_client_auth();
        if verifier.trusts_nobody() && (asks_clients || settings.cluster || settings.replication) {
            return Err(
                "tls-ca-cert-file or tls-ca-cert-dir is required to check certificates of \
                        clients, replicas and cluster nodes"
                    .into(),
            );
        }

        let ciphers = CipherSettings::parse(settings)?;
        let identity = resolver(credentials.identity(certificate::TlsRole::Server));
        let client_identity = resolver(credentials.identity(certificate::TlsRole::Client));
        let server = server_config(settings, &ciphers, &verifier, identity.clone())?;

        let provider = match settings.groups {
            Some(_) => ciphers.provider.clone(),
            None => ciphers::without_p384((*ciphers.provider).clone()),
        };
        let fast = CipherSettings { provider, versions: ciphers.versions.clone() };
        let mut fast_server = server_config(settings, &fast, &verifier, identity)?;
        fast_server.session_storage = server.session_storage.clone();

        let client = ClientConfig::builder_with_provider(ciphers.provider)
            .with_protocol_versions(&ciphers.versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(client_identity);
        Ok(Tls { fast_server: Some(Arc::new(fast_server)), ..Tls::new(server, client) })
    }

    /// A session for an accepted connection.
    pub fn accept(&self) -> io::Result<TlsSession> {
        let (config, failures) = self.server.clone().ok_or(io::ErrorKind::NotFound)?;
        let connection = ServerConnection::new(config).map_err(io::Error::other)?.into();
        Ok(TlsSession { connection, fast_server: self.fast_server.clone(), failures })
    }

    /// Creates a session for an outgoing connection. The server must present a certificate from a
    /// trusted CA. As in Redis, its name is not checked, because nodes are known by address.
    pub fn connect(&self, peer: IpAddr) -> io::Result<TlsSession> {
        let (config, failures) = self.client.clone().ok_or(io::ErrorKind::NotFound)?;
        let name = self.server_name.clone().unwrap_or_else(|| peer.into());
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?.into();
        Ok(TlsSession { connection, fast_server: None, failures })
    }
}

fn resolver(identity: &CertifiedKey) -> Arc<SingleCertAndKey> {
    Arc::new(identity.clone().into())
}

fn server_config(
    settings: &TlsSettings,
    ciphers: &CipherSettings,
    verifier: &Arc<ChainVerifier>,
    identity: Arc<SingleCertAndKey>,
) -> Result<ServerConfig, String> {
    let builder = ServerConfig::builder_with_provider(ciphers.provider.clone())
        .with_protocol_versions(&ciphers.versions)
        .map_err(|error| error.to_string())?;
    let mut server =
        builder.with_client_cert_verifier(verifier.clone()).with_cert_resolver(identity);
    server.ignore_client_order = settings.prefers_server_ciphers;

    if let Some((size, seconds)) = settings.session_cache {
        server.session_storage = Arc::new(SessionCache::new(size, seconds));
    } else {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    }
    Ok(server)
}
