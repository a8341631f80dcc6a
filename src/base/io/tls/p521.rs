//! Verifies signatures on the curve P-521, which `ring` lacks. So peers and authorities may have
//! such keys. This node's own key cannot use the curve.

use std::sync::LazyLock;

use p521::FieldBytes;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

use super::ciphers;

/// ECDSA with each hash. In TLS 1.2, a scheme names only the hash and allows every curve.
static SCHEMES: [(SignatureScheme, Ecdsa); 3] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Ecdsa(&digest::SHA256, alg_id::ECDSA_SHA256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Ecdsa(&digest::SHA384, alg_id::ECDSA_SHA384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa(&digest::SHA512, alg_id::ECDSA_SHA512)),
];

/// The algorithms of `ring`, and those of P-521.
pub static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = ciphers::crypto().signature_verification_algorithms;
    let mut all = ring.all.to_vec();
    let mut mapping = ring.mapping.to_vec();
    for (scheme, algorithm) in &SCHEMES {
        let added: &dyn SignatureVerificationAlgorithm = algorithm;
        all.push(added);
        // TLS 1.3 uses only the first algorithm of a scheme.
        match mapping.iter_mut().find(|(known, _)| known == scheme) {
            Some((_, algorithms)) => *algorithms = [*algorithms, &[added]].concat().leak(),
            None => mapping.push((*scheme, vec![added].leak())),
        }
    }
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

/// ECDSA on P-521 with one hash function, and the X.509 identifier of that combination.
#[derive(Debug)]
struct Ecdsa(&'static digest::Algorithm, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        // The library refuses a short hash. Leading zeros do not change the hash as a number.
        let mut number = FieldBytes::default();
        let start = number.len() - self.0.output_len();
        number[start..].copy_from_slice(digest::digest(self.0, message).as_ref());
        key.verify_prehash(&number, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}
