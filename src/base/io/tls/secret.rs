//! Protects links of the cluster bus with a shared secret (`cluster-secret`) instead of
//! certificates.
//!
//! All nodes derive the same key pair from the secret. A link uses TLS 1.3, and both nodes prove
//! that they have the private key (raw public keys, RFC 7250). TLS then encrypts the packets, and
//! detects forged, repeated and reordered packets. Recorded packets stay encrypted even if the
//! secret becomes known later.
//!
//! The secret does not protect against a node that has it. Anyone who can connect to the bus can
//! test guesses, so the secret must be random. Replication and MIGRATE do not use the bus: they
//! need `tls-replication` and `tls-cluster`.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, PoisonError};

use ring::digest::{Digest, SHA256, digest};
use ring::{hmac, pbkdf2};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

use super::failures::refusal;
use super::{Tls, ciphers};

/// The number of PBKDF2 rounds. An attacker who connects to a node can try to guess the secret.
/// Many rounds make each guess slow.
const ROUNDS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();
const SALT: &[u8] = b"redis-rust cluster-secret";
/// The header of a private Ed25519 key in PKCS #8 format (RFC 8410).
const KEY_HEADER: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Derives the private key. That is slow on purpose, so the last result is kept for the other nodes
/// of this process.
fn derive_seed(secret: &[u8]) -> [u8; 32] {
    static LAST: Mutex<Option<(Digest, [u8; 32])>> = Mutex::new(None);
    let last = || LAST.lock().unwrap_or_else(PoisonError::into_inner);

    let hash = digest(&SHA256, secret);
    if let Some((known, seed)) = *last()
        && known.as_ref() == hash.as_ref()
    {
        return seed;
    }

    let mut seed = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, SALT, secret, &mut seed);
    *last() = Some((hash, seed));
    seed
}

/// The settings of links between nodes that share this secret.
pub(super) fn settings(secret: &[u8]) -> Result<Tls, Error> {
    let mut key = [0; KEY_HEADER.len() + 32];
    let (header, seed) = key.split_at_mut(KEY_HEADER.len());
    header.copy_from_slice(&KEY_HEADER);
    seed.copy_from_slice(&derive_seed(secret));
    let proof_key = Arc::new(hmac::Key::new(hmac::HMAC_SHA256, seed));
    let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(&key[..]))?;

    let public = signer.public_key().ok_or(CertificateError::BadEncoding)?.into_owned();
    let certificate = CertificateDer::from(public.to_vec());
    // Each peer gets the public key anyway, so a name from its last bytes reveals nothing.
    let name: String = public.iter().rev().take(16).map(|byte| format!("{byte:02x}")).collect();
    let server_name = ServerName::try_from(name + ".secret").expect("the name is valid");

    let own = Arc::new(CertifiedKey::new(vec![certificate], signer));
    let provider = ciphers::without_p384(ciphers::crypto());
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(SameKey { public, algorithms });

    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own.clone())));
    // Sessions are never resumed, so peers must prove on each link that they know the secret.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;

    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    Ok(Tls {
        server_name: Some(server_name),
        proof_key: Some(proof_key),
        ..Tls::new(server, client)
    })
}

/// Accepts only peers with the key that this node has itself.
#[derive(Debug)]
struct SameKey {
    public: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SameKey {
    fn verify(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if certificate.as_ref() != self.public.as_ref() {
            return Err(refusal("the peer has another cluster-secret").into());
        }
        Ok(())
    }

    fn verify_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.public, signature, &self.algorithms)
    }
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
