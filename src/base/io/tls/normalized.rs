//! Lets `webpki` verify two kinds of certificates that OpenSSL accepts but `webpki` rejects. After
//! such a rejection, verification is retried with a normalized copy:
//!
//! - The copy has version 3. `openssl x509 -req` writes version 1, which `webpki` refuses. The test
//!   certificates of Redis are made in this way.
//! - The copy is no authority. `openssl req -x509` marks every certificate as an authority, and
//!   `webpki` refuses an authority at the end of a chain.
//!
//! The issuer never signed the copy, so the signature is verified against the original bytes.

use pkcs8::der::asn1::AnyRef;
use pkcs8::der::{Decode, Encode, Result, Tag, TagNumber, Tagged};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;

use super::certificate::Certificate;

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N0 };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N3 };
/// Versions are counted from 0.
const VERSION_3: u8 = 2;

/// The copy of a certificate.
#[derive(Debug)]
pub struct Normalized {
    /// The whole copy, with the signature of the original.
    pub certificate: CertificateDer<'static>,
    /// The copy without the signature (RFC 5280: TBSCertificate).
    content: Vec<u8>,
    /// The original without the signature. The issuer has signed these bytes.
    signed_content: Vec<u8>,
}

impl Normalized {
    /// Copies a certificate. `parsed` was read from `der`.
    pub fn new(der: &[u8], parsed: &Certificate<'_>) -> Result<Self> {
        let [signed, algorithm, signature] = <[AnyRef<'_>; 3]>::from_der(der)?;
        let mut fields = vec![encode(VERSION, &[VERSION_3.to_der()?])?];
        let mut extensions = Vec::new();
        for field in signed.decode_as::<Vec<AnyRef<'_>>>()? {
            match field.tag() {
                VERSION => {}
                EXTENSIONS => extensions = Vec::from_der(field.value())?,
                _ => fields.push(field.to_der()?),
            }
        }

        fields.push(encode(EXTENSIONS, &[normalize_extensions(&extensions, parsed)?])?);
        let content = encode(Tag::Sequence, &fields)?;
        let parts = [content.clone(), algorithm.to_der()?, signature.to_der()?];
        let certificate = encode(Tag::Sequence, &parts)?.into();
        Ok(Normalized { certificate, content, signed_content: signed.to_der()? })
    }

    /// Returns an algorithm that checks the signature of the copy against the original.
    pub fn adapt<'a>(
        &'a self,
        algorithm: &'a dyn SignatureVerificationAlgorithm,
    ) -> impl SignatureVerificationAlgorithm + 'a {
        Adapted { algorithm, copy: self }
    }
}

/// Returns the encoded extensions of the copy: all except the basic constraints, which hold the CA
/// flag.
fn normalize_extensions(encoded: &[AnyRef<'_>], parsed: &Certificate<'_>) -> Result<Vec<u8>> {
    let mut extensions = Vec::new();
    for (encoded, extension) in encoded.iter().zip(parsed.extensions()) {
        if extension.oid != OID_X509_EXT_BASIC_CONSTRAINTS {
            extensions.push(encoded.to_der()?);
        }
    }
    encode(Tag::Sequence, &extensions)
}

fn encode(tag: Tag, parts: &[Vec<u8>]) -> Result<Vec<u8>> {
    AnyRef::new(tag, &parts.concat())?.to_der()
}

/// Wraps a signature algorithm. When asked to verify the copy, it verifies the original instead.
#[derive(Debug)]
struct Adapted<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    copy: &'a Normalized,
}

impl SignatureVerificationAlgorithm for Adapted<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> std::result::Result<(), InvalidSignature> {
        let signed = if message == self.copy.content { &self.copy.signed_content } else { message };
        self.algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
