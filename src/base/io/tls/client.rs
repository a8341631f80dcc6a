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
use super::{ClientAuth, Tls, TlsSettings, files, resolver};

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
}

impl Tls {
    /// Reads the files of a client. The error names the reason.
    pub fn for_client(client: &ClientSettings) -> Result<Tls, String> {
        let mut settings = client.files.clone();
        if settings.ca_file.is_none() && settings.ca_directory.is_none() {
            settings.ca_file =
                SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|path| path.is_file());
        }
        let verifier = if client.trusts_any_server {
            ChainVerifier::trusting_any_server()
        } else {
            ChainVerifier::new(Arc::new(Trust::read(&settings)?), ClientAuth::Off)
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
            server: None,
            fast_server: None,
            client: Some((Arc::new(config), Arc::new(FailureLog::new("the server")))),
            server_name: server_name.map_err(|error| format!("--sni: {error}"))?,
        })
    }
}
