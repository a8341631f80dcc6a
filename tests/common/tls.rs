//! Certificates for tests, and a client that uses TLS.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType, date_time_ymd,
};
use redis_rust::Config;
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

use super::configure;
use super::program::Program;

/// A TLS connection to a node.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// A certificate authority. The certificate and the key of each name are files in its directory.
pub struct Authority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Default for Authority {
    fn default() -> Self {
        Authority::new()
    }
}

impl Authority {
    /// Creates an authority and certificates for `server` and `client`.
    pub fn new() -> Authority {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority");
        let directory = tempfile::tempdir().expect("a directory");
        let own = params.self_signed(&key).expect("a certificate");
        fs::write(directory.path().join("ca.crt"), own.pem()).expect("a file");
        let authority = Authority { directory, issuer: Issuer::new(params, key) };
        authority.issue("server", None);
        authority.issue("client", None);
        authority
    }

    /// Creates a certificate with a common name and a URI.
    pub fn issue(&self, name: &str, uri: Option<&str>) {
        let uri = uri.map(|uri| SanType::URI(uri.try_into().expect("ASCII")));
        self.issue_with(name, |params| params.subject_alt_names.extend(uri));
    }

    /// Creates a certificate that is valid from `from_s` to `until_s` seconds after this call.
    pub fn issue_for(&self, name: &str, from_s: i64, until_s: i64) {
        let now_s = SystemTime::UNIX_EPOCH.elapsed().expect("a modern clock").as_secs();
        let time = |offset_s| {
            date_time_ymd(1970, 1, 1) + Duration::from_secs(now_s.saturating_add_signed(offset_s))
        };
        self.issue_with(name, |params| {
            params.not_before = time(from_s);
            params.not_after = time(until_s);
        });
    }

    /// Creates a certificate with a common name, after a change to its parameters.
    pub fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".into()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        // A node may read the files at any moment, so the key is written first.
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).expect("a file");
        fs::write(self.path(&format!("{name}.crt")), certificate.pem()).expect("a file");
    }

    /// The path of a file in the directory.
    pub fn path(&self, file: &str) -> String {
        self.directory.path().join(file).display().to_string()
    }

    /// The directives of a node that uses the certificate of `server`.
    pub fn directives(&self) -> Vec<(&'static str, String)> {
        vec![
            ("tls-cert-file", self.path("server.crt")),
            ("tls-key-file", self.path("server.key")),
            ("tls-ca-cert-file", self.path("ca.crt")),
        ]
    }

    /// The configuration of a node that listens for TLS on this port.
    pub fn config(&self, tls_port: u16) -> Config {
        let config = configure(Config::default(), &self.directives());
        configure(config, &[("tls-port", tls_port.to_string())])
    }

    /// Starts the binary in `dir`, with the certificate of `server` and further options.
    pub fn start_program(&self, dir: &Path, more: &[&str]) -> Program {
        let mut options = Vec::new();
        for (name, value) in self.directives() {
            options.extend([format!("--{name}"), value]);
        }
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        Program::start(dir, &[&options, more].concat())
    }

    fn chain(&self, name: &str) -> Vec<CertificateDer<'static>> {
        let path = self.path(&format!("{name}.crt"));
        vec![CertificateDer::from_pem_file(path).expect("a certificate")]
    }

    /// The client settings with the certificate of this name, or without a certificate.
    pub fn client(&self, name: Option<&str>) -> ClientConfig {
        self.client_with_groups(name, ring::ALL_KX_GROUPS)
    }

    /// Like `client`, with these groups for the key exchange, the preferred one first.
    pub fn client_with_groups(
        &self,
        name: Option<&str>,
        groups: &[&'static dyn SupportedKxGroup],
    ) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.chain("ca").remove(0)).expect("a certificate");
        #[allow(deprecated)]
        let provider =
            Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        match name {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key")));
                let chain = self.chain(name);
                builder.with_client_auth_cert(chain, key.expect("a key")).expect("a key")
            }
        }
    }

    /// Connects with the certificate of this name, or without a certificate. The handshake runs
    /// with the first request.
    pub fn connect(&self, port: u16, name: Option<&str>) -> TlsStream {
        connect(self.client(name), port)
    }
}

/// Connects to a node. The handshake runs with the first request.
pub fn connect(config: ClientConfig, port: u16) -> TlsStream {
    let name = "localhost".try_into().expect("a name");
    let session = ClientConnection::new(Arc::new(config), name).expect("a session");
    StreamOwned::new(session, connect_plain(port))
}

/// Connects to a port on this host without TLS.
pub fn connect_plain(port: u16) -> TcpStream {
    crate::connect_stream(SocketAddr::from(([127, 0, 0, 1], port)))
}

/// Sends requests and reads as many bytes as the expected reply has.
pub fn ask(stream: &mut impl ReadWrite, request: &str, expected: &str) -> io::Result<String> {
    stream.write_all(request.as_bytes())?;
    let mut reply = vec![0; expected.len()];
    stream.read_exact(&mut reply)?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

/// Sends an HTTP request and reads to the end of the connection. Returns the status and the body.
pub fn http_get(mut stream: impl ReadWrite, path: &str) -> (u16, String) {
    let mut response = String::new();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("a connection");
    stream.read_to_string(&mut response).expect("a response that ends cleanly");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

/// A stream of bytes in both directions.
pub trait ReadWrite: Read + Write {}

impl<T: Read + Write> ReadWrite for T {}

/// Whether a connection answers PING.
pub fn answers(stream: &mut impl ReadWrite) -> bool {
    ask(stream, "PING\r\n", "+PONG\r\n").is_ok_and(|reply| reply == "+PONG\r\n")
}
