//! TLS for the command-line client (`redis-cli --tls`). Unlike a node, it needs no certificate of
//! its own and may trust the system's CAs.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::ciphers::CipherSettings;
use super::failures::FailureLog;
use super::trust::Trust;
use super::verify::ChainVerifier;
use super::{Tls, TlsSettings, files, resolver};

/// The places where Linux distributions and macOS keep the system's CA certificates.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The TLS options of a client.
#[derive(Clone, Default)]
pub struct ClientSettings {
    /// Only `client`, `ca_file` and `ca_directory` count.
    pub files: TlsSettings,
    /// Whether the certificate of the server is not checked.
    pub trusts_any_server: bool,
    /// The name that the client asks for (SNI).
    pub server_name: Option<String>,
    /// Whether the server's name is checked even with a CA that the user has chosen.
    pub demands_name: bool,
    /// The host that the user has named, if it has referred the client to the present one. All
    /// nodes of a cluster may share a certificate for that name.
    pub first_host: Option<String>,
}

impl ClientSettings {
    /// Returns the names for which the certificate of `host` may have been issued, or none if any
    /// name is accepted.
    ///
    /// A private CA may serve only one deployment, whose certificates often have no host names, so
    /// redis-cli checks none. Anybody can get a certificate from the system's CAs, however.
    fn accepted_names(&self, host: &str) -> Result<Vec<ServerName<'static>>, String> {
        let has_own_ca = self.files.ca_file.is_some() || self.files.ca_directory.is_some();
        if has_own_ca && !self.demands_name && self.server_name.is_none() {
            return Ok(Vec::new());
        }

        let names = [self.server_name.as_deref(), Some(host), self.first_host.as_deref()];
        let parse = |name: &str| ServerName::try_from(name.to_owned()).ok();
        let names = Vec::from_iter(names.into_iter().flatten().filter_map(parse));
        if names.is_empty() {
            return Err(format!("{host} is no name that a certificate can have"));
        }
        Ok(names)
    }
}

impl Tls {
    /// Reads the files of a client that connects to `host`. The error names the reason.
    pub fn for_client(client: &ClientSettings, host: &str) -> Result<Tls, String> {
        let mut settings = client.files.clone();
        if settings.ca_file.is_none() && settings.ca_directory.is_none() {
            settings.ca_file =
                SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|path| path.is_file());
        }
        let verifier = if client.trusts_any_server {
            ChainVerifier::trusting_any_server()
        } else {
            ChainVerifier::for_servers(Trust::read(&settings)?, client.accepted_names(host)?)
        };

        let ciphers = CipherSettings::parse(&settings)?;
        let builder = ClientConfig::builder_with_provider(ciphers.provider)
            .with_protocol_versions(&ciphers.versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match files::client_identity(&settings)? {
            Some(identity) => builder.with_client_cert_resolver(resolver(&identity)),
            None => builder.with_no_client_auth(),
        };

        let server_name = client.server_name.clone().map(ServerName::try_from).transpose();
        Ok(Tls {
            client: Some((Arc::new(config), Arc::new(FailureLog::new("the server")))),
            server_name: server_name.map_err(|error| format!("--sni: {error}"))?,
            ..Tls::default()
        })
    }
}
