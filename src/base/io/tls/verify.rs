//! Plugs the certificate checks of `trust` into `rustls`, both for clients and for the servers that
//! this node connects to. Because the built-in verifiers reject version 1 certificates, handshake
//! signatures are verified against the raw public key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, Connection, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use webpki::{EndEntityCert, RawPublicKeyEntity};

use super::ClientAuth;
use super::certificate::{Certificate, TlsRole};
use super::failures::refusal;
use super::p521::ALGORITHMS;
use super::trust::Trust;

/// Accepts certificates that trusted authorities have issued.
#[derive(Debug)]
pub(super) struct ChainVerifier {
    trust: Arc<Trust>,
    /// The names of the trusted CAs, by which a client chooses its certificate.
    subjects: Vec<DistinguishedName>,
    clients: ClientAuth,
    /// False only for `redis-cli --insecure`.
    checks_servers: bool,
    /// A server's certificate must be valid for one of these names, unless there are none.
    server_names: Vec<ServerName<'static>>,
}

impl ChainVerifier {
    pub(super) fn new(trust: Arc<Trust>, clients: ClientAuth) -> Arc<Self> {
        let subjects = trust.subjects();
        let server_names = Vec::new();
        Arc::new(ChainVerifier { trust, subjects, clients, checks_servers: true, server_names })
    }

    /// The verifier of a client. With no `server_names`, it accepts any name.
    pub(super) fn for_servers(trust: Trust, server_names: Vec<ServerName<'static>>) -> Arc<Self> {
        let subjects = trust.subjects();
        let trust = Arc::new(trust);
        let clients = ClientAuth::Off;
        Arc::new(ChainVerifier { trust, subjects, clients, checks_servers: true, server_names })
    }

    /// The verifier of `redis-cli --insecure`.
    pub(super) fn trusting_any_server() -> Arc<Self> {
        let (trust, subjects, server_names) = Default::default();
        let clients = ClientAuth::Off;
        Arc::new(ChainVerifier { trust, subjects, clients, checks_servers: false, server_names })
    }

    /// Compares the alternative names of the subject, as RFC 9525 demands. The common name does not
    /// count.
    fn verify_name(&self, certificate: &CertificateDer<'_>) -> Result<(), CertificateError> {
        let Some(wanted) = self.server_names.first() else { return Ok(()) };
        if let Ok(parsed) = EndEntityCert::try_from(certificate)
            && self
                .server_names
                .iter()
                .any(|name| parsed.verify_is_valid_for_subject_name(name).is_ok())
        {
            return Ok(());
        }
        Err(refusal(&format!("it is not valid for the name {}", wanted.to_str())))
    }

    pub(super) fn trusts_nobody(&self) -> bool {
        self.trust.is_empty()
    }
}

/// The public key of a certificate.
pub(super) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(Certificate::read(certificate).ok_or(CertificateError::BadEncoding)?.public_key())
}

/// The field of a client's certificate that contains its user name.
#[derive(Clone, Copy, Debug)]
pub enum NameField {
    /// The common name of the subject.
    CommonName,
    /// A URI in the subject's alternative names.
    Uri,
}

impl NameField {
    /// The names in the certificate of an accepted client.
    pub fn read(self, session: &Connection) -> Vec<Vec<u8>> {
        let Connection::Server(session) = session else { return Vec::new() };
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let parsed = certificate.and_then(|certificate| Certificate::read(certificate));
        let names = parsed.as_ref().map(|parsed| match self {
            NameField::CommonName => parsed.common_names(),
            NameField::Uri => parsed.uris(),
        });
        names.into_iter().flatten().map(Vec::from).collect()
    }
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.checks_servers {
            self.trust.verify(certificate, chain, TlsRole::Server, now)?;
            self.verify_name(certificate)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;

        let known = ALGORITHMS.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = known.flat_map(|(_, algorithms)| *algorithms);
        let is_valid = algorithms.any(|algorithm| {
            key.verify_signature(*algorithm, message, signature.signature()).is_ok()
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ClientCertVerifier for ChainVerifier {
    fn offer_client_auth(&self) -> bool {
        self.clients != ClientAuth::Off
    }

    fn client_auth_mandatory(&self) -> bool {
        self.clients == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(certificate, chain, TlsRole::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
