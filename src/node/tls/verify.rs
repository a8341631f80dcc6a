//! Checks the certificates of clients and of servers that this node connects to. A certificate
//! needs a chain to a trusted authority.
//!
//! `webpki` does the checks. Unlike OpenSSL, it refuses two kinds of certificates that Redis users
//! have, so this module checks them itself. The first kind is X.509 version 1, which `openssl x509
//! -req` creates. The second kind is a peer certificate that is itself in the trusted list.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    TrustAnchor, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, Connection, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity};

use super::certificate::Certificate;
use super::{ciphers, files};
use crate::config::{Config, TlsAuthClients, TlsAuthClientsUser};

/// Accepts certificates that trusted authorities have issued.
#[derive(Debug)]
pub(super) struct ChainVerifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: Vec<TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    clients: TlsAuthClients,
}

impl ChainVerifier {
    /// Reads the trusted certificates of `tls-ca-cert-file` and `tls-ca-cert-dir`.
    pub(super) fn read(config: &Config) -> Result<Arc<Self>, String> {
        let mut trusted = Vec::new();
        if let Some(file) = &config.tls_ca_cert_file {
            trusted.append(&mut files::certificates(&config.path(file))?);
        }
        if let Some(directory) = &config.tls_ca_cert_dir {
            for file in files::authorities_of(&config.path(directory))? {
                trusted.extend(files::certificates(&file).unwrap_or_default());
            }
        }
        let mut store = RootCertStore::empty();
        for certificate in trusted.iter().filter(|it| is_authority(it)) {
            store.add(certificate.clone()).map_err(|error| {
                format!("A certificate of tls-ca-cert-file or tls-ca-cert-dir is invalid: {error}")
            })?;
        }
        Ok(Arc::new(ChainVerifier {
            trusted,
            subjects: store.subjects(),
            roots: store.roots,
            algorithms: ciphers::crypto().signature_verification_algorithms,
            clients: config.tls_auth_clients,
        }))
    }

    pub(super) fn trusts_nobody(&self) -> bool {
        self.trusted.is_empty()
    }

    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), Error> {
        if let Some(verdict) = self.verify_exception(certificate, now) {
            return verdict;
        }
        let parsed = EndEntityCert::try_from(certificate).map_err(refuse)?;
        parsed
            .verify_for_usage(self.algorithms.all, &self.roots, chain, now, usage, None, None)
            .map_err(refuse)?;
        Ok(())
    }

    /// Checks a certificate of the two kinds that `webpki` refuses. Returns `None` for all other
    /// certificates.
    fn verify_exception(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let parsed = Certificate::read(certificate).ok()?;
        let is_trusted = self.trusted.iter().any(|trusted| trusted == certificate);
        if !is_trusted && !parsed.is_version_1 {
            return None;
        }
        if !is_valid_at(&parsed, now) {
            return Some(Err(CertificateError::Expired.into()));
        }
        let accepted = is_trusted || self.trusted.iter().any(|it| self.issued(it, &parsed, now));
        Some(accepted.then_some(()).ok_or(CertificateError::UnknownIssuer.into()))
    }

    /// Whether an authority has issued a certificate.
    fn issued(&self, issuer: &[u8], certificate: &Certificate<'_>, now: UnixTime) -> bool {
        let Ok(issuer) = Certificate::read(issuer) else { return false };
        issuer.is_authority()
            && issuer.subject == certificate.issuer
            && is_valid_at(&issuer, now)
            && has_signed(
                issuer.public_key.into(),
                self.algorithms.all,
                &certificate.content,
                certificate.signature,
            )
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let (_, algorithms) = known.ok_or(CertificateError::BadSignature)?;
        match has_signed(public_key(certificate)?, algorithms, message, signature.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

/// Whether a message was signed with the private key of `key`, and with one of the algorithms.
fn has_signed(
    key: SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok())
}

fn is_authority(certificate: &[u8]) -> bool {
    Certificate::read(certificate).is_ok_and(|parsed| parsed.is_authority())
}

fn refuse(error: webpki::Error) -> Error {
    let error = match error {
        webpki::Error::CertExpired { .. } => CertificateError::Expired,
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::BadDer => CertificateError::BadEncoding,
        other => CertificateError::Other(rustls::OtherError(Arc::new(other))),
    };
    error.into()
}

fn is_valid_at(certificate: &Certificate<'_>, now: UnixTime) -> bool {
    certificate.validity.contains(&Duration::from_secs(now.as_secs()))
}

/// The public key of a certificate.
pub(super) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let parsed = Certificate::read(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.public_key.into())
}

/// The names in an accepted client's certificate. `tls-auth-clients-user` selects the field.
pub fn names_of_client(session: &Connection, wanted: TlsAuthClientsUser) -> Vec<Vec<u8>> {
    let Connection::Server(session) = session else { return Vec::new() };
    let certificate = session.peer_certificates().and_then(<[_]>::first);
    let parsed = certificate.and_then(|certificate| Certificate::read(certificate).ok());
    match (parsed, wanted) {
        (Some(parsed), TlsAuthClientsUser::CommonName) => parsed.common_names(),
        (Some(parsed), TlsAuthClientsUser::Uri) => parsed.uris(),
        (None, _) | (_, TlsAuthClientsUser::Off) => Vec::new(),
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
        self.verify(certificate, chain, now, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for ChainVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.clients == TlsAuthClients::Yes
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
        self.verify(certificate, chain, now, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signature)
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
        self.algorithms.supported_schemes()
    }
}
