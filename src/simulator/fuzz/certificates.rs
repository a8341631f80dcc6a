//! Chains of certificates. The input has the certificate of a peer, any intermediates, and the
//! trusted root, in DER. OpenSSL has made the seeds, all with one key.

use std::sync::LazyLock;
use std::time::Duration;

use base::io::tls::{Certificate, Normalized, Role, Trust};
use pkcs8::der::{Reader, SliceReader};
use ring::signature::Ed25519KeyPair;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

static KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());

pub fn certificates(input: &[u8]) -> bool {
    read_all_fields(input);
    let mut reader = SliceReader::new(input).expect("a short input");
    let chain = Vec::from_iter((0..4).map_while(|_| signed(reader.tlv_bytes().ok()?)));
    let [peer, sent @ .., root] = &chain[..] else { return false };
    let Some(trust) = Trust::new(std::slice::from_ref(root)) else { return false };
    trust.subjects();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
    let is_accepted = |role: &Role| trust.verify(peer, sent, *role, now).is_ok();
    let Some(role) = [Role::Client, Role::Server].into_iter().find(is_accepted) else {
        return false;
    };
    assert!(Certificate::read(peer).unwrap().is_valid_at(now));
    // The signature covers each byte, also those that the copy for `webpki` leaves out.
    let mut forged = peer.to_vec();
    forged[base::crc64::checksum(input) as usize % peer.len()] ^= 1;
    assert!(trust.verify(&forged.into(), sent, role, now).is_err());
    true
}

fn read_all_fields(der: &[u8]) {
    let Some(read) = Certificate::read(der) else { return };
    _ = (read.uris(), read.common_names(), read.validity(), read.is_authority());
    _ = (read.public_key(), Normalized::new(der, &read));
}

/// Replaces the signature at the end of a certificate.
fn signed(der: &[u8]) -> Option<CertificateDer<'static>> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let signature = KEY.sign(parsed.tbs_certificate.as_ref());
    Some([der.split_last_chunk::<64>()?.0, signature.as_ref()].concat().into())
}
