//! TLS: creates the sessions of connections from the `tls-*` directives and their files. `session`
//! moves the bytes. `node::certificates` decides when files are read again.

mod cache;
mod certificate;
mod ciphers;
mod failures;
mod files;
mod normalized;
mod p521;
mod secret;
mod session;
mod trust;
mod verify;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use self::cache::SessionCache;
use self::ciphers::CipherSettings;
use self::failures::FailureLog;
use self::verify::ChainVerifier;
use crate::config::{Config, TlsAuthClients};

pub use self::files::Stamps;
pub use self::session::TlsSocket;
pub use self::verify::names_of_client;

/// A TLS session that has not begun.
#[derive(Debug)]
pub struct Session {
    connection: rustls::Connection,
    failures: Arc<FailureLog>,
}

/// The settings of new TLS sessions, and the logs for their failures. Without certificates, no
/// session can be created.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    server: Option<(Arc<ServerConfig>, Arc<FailureLog>)>,
    client: Option<(Arc<ClientConfig>, Arc<FailureLog>)>,
}

impl Tls {
    /// The settings for clients and for the link to the primary.
    fn new(server: ServerConfig, client: ClientConfig) -> Tls {
        Tls {
            server: Some((Arc::new(server), Arc::new(FailureLog::new("a client")))),
            client: Some((Arc::new(client), Arc::new(FailureLog::new("the primary")))),
        }
    }

    /// The same settings for another kind of peer, which the server log calls `peer_kind`.
    pub fn for_peers(&self, peer_kind: &'static str) -> Tls {
        let log = || Arc::new(FailureLog::new(peer_kind));
        Tls {
            server: self.server.clone().map(|(config, _)| (config, log())),
            client: self.client.clone().map(|(config, _)| (config, log())),
        }
    }

    /// Whether the configuration needs TLS.
    pub fn is_needed(config: &Config) -> bool {
        config.tls_port != 0 || config.tls_replication || config.tls_cluster
    }

    /// Reads all certificates and keys. The error names the reason.
    pub fn configure(config: &Config) -> Result<Tls, String> {
        if !Tls::is_needed(config) {
            return Ok(Tls::default());
        }
        if config.tls_dh_params_file.is_some() {
            log::warn!("tls-dh-params-file has no effect: all key exchanges use elliptic curves");
        }
        Tls::read(config, config.tls_auth_clients)
    }

    /// `clients` says whether accepted peers need a certificate.
    fn read(config: &Config, clients: TlsAuthClients) -> Result<Tls, String> {
        let verifier = ChainVerifier::read(config, clients)?;
        let asks_clients = verifier.offer_client_auth();
        if verifier.trusts_nobody()
            && (asks_clients || config.tls_cluster || config.tls_replication)
        {
            return Err(
                "tls-ca-cert-file or tls-ca-cert-dir is required to check certificates of \
                        clients, replicas and cluster nodes"
                    .into(),
            );
        }
        let ciphers = CipherSettings::parse(config)?;
        let identity = files::server_identity(config)?;
        let client_identity = files::client_identity(config)?.unwrap_or_else(|| identity.clone());
        let server = server_config(config, &ciphers, &verifier, identity)?;
        let client = ClientConfig::builder_with_provider(ciphers.provider)
            .with_protocol_versions(&ciphers.versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(client_identity);
        Ok(Tls::new(server, client))
    }

    /// The settings of links between the nodes of a cluster. None if links are not encrypted.
    pub fn of_bus(config: &Config) -> Result<Option<Tls>, String> {
        let tls = match &config.cluster_secret {
            Some(secret) => Some(secret::settings(secret).map_err(|error| error.to_string())?),
            // The bus has no passwords. So a node always needs a certificate, as in Redis.
            None if config.tls_cluster => Some(Tls::read(config, TlsAuthClients::Yes)?),
            None => None,
        };
        Ok(tls.map(|tls| tls.for_peers("a cluster node")))
    }

    /// A session for an accepted connection.
    pub fn accept(&self) -> io::Result<Session> {
        let (config, failures) = self.server.clone().ok_or(io::ErrorKind::NotFound)?;
        let connection = ServerConnection::new(config).map_err(io::Error::other)?.into();
        Ok(Session { connection, failures })
    }

    /// A session for a connection to a server. The server needs a certificate of a trusted
    /// authority. Its name is not checked, as in Redis, because nodes are known by address.
    pub fn connect(&self, peer: IpAddr) -> io::Result<Session> {
        let (config, failures) = self.client.clone().ok_or(io::ErrorKind::NotFound)?;
        let connection =
            ClientConnection::new(config, peer.into()).map_err(io::Error::other)?.into();
        Ok(Session { connection, failures })
    }
}

fn server_config(
    config: &Config,
    ciphers: &CipherSettings,
    verifier: &Arc<ChainVerifier>,
    identity: Arc<SingleCertAndKey>,
) -> Result<ServerConfig, String> {
    let builder = ServerConfig::builder_with_provider(ciphers.provider.clone())
        .with_protocol_versions(&ciphers.versions)
        .map_err(|error| error.to_string())?;
    let mut server =
        builder.with_client_cert_verifier(verifier.clone()).with_cert_resolver(identity);
    server.ignore_client_order = config.tls_prefer_server_ciphers;
    if config.tls_session_caching {
        server.session_storage = Arc::new(SessionCache::new(config));
    } else {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    }
    Ok(server)
}
