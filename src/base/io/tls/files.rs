//! Reads certificates and private keys in PEM format.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use super::verify::public_key;
use super::{TlsIdentity, TlsSettings};
use crate::sort::CompactSort;
use crate::text::strerror;

/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
const ENCRYPTED_KEY: (&str, &str) =
    ("-----BEGIN ENCRYPTED PRIVATE KEY-----", "-----END ENCRYPTED PRIVATE KEY-----");

/// The node's certificate for its clients.
pub(super) fn server_identity(settings: &TlsSettings) -> Result<CertifiedKey, String> {
    let TlsIdentity { certificate, key, password } = &settings.server;
    let certificate = certificate.as_ref().ok_or("tls-cert-file is not set")?;
    identity(certificate, key.as_ref().ok_or("tls-key-file is not set")?, password.as_deref())
}

/// The node's certificate for other servers. None if it uses the certificate for its clients.
pub(super) fn client_identity(settings: &TlsSettings) -> Result<Option<CertifiedKey>, String> {
    let TlsIdentity { certificate, key, password } = &settings.client;
    let files = certificate.as_ref().zip(key.as_ref());
    files.map(|(certificate, key)| identity(certificate, key, password.as_deref())).transpose()
}

/// Loads a certificate chain and its private key, and checks that they belong together.
fn identity(
    certificate: &Path,
    key: &Path,
    password: Option<&[u8]>,
) -> Result<CertifiedKey, String> {
    let chain = certificates(certificate)?;
    let failure = |reason: &dyn std::fmt::Display| format!("{}: {reason}", key.display());
    let private = private_key(key, password)?;
    let signer = any_supported_type(&private).map_err(|error| failure(&error))?;

    let certified = public_key(&chain[0]).map_err(|error| error.to_string())?;
    if signer.public_key().is_some_and(|public| public.as_ref() != certified.as_ref()) {
        return Err(failure(&format_args!("the key does not belong to {}", certificate.display())));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// All certificates of a file, at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let failure = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| failure(&error))?;
    if found.is_empty() {
        return Err(failure(&"the file has no certificate in PEM format"));
    }
    Ok(found)
}

/// Reads a private key. An encrypted key must be in PKCS #8 format, and needs `password`.
fn private_key(path: &Path, password: Option<&[u8]>) -> Result<PrivateKeyDer<'static>, String> {
    let failure = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
    let text = read(path)?;
    let Some(encrypted) = encrypted_part(&text) else {
        const MARKER: &[u8] = b"ENCRYPTED";
        if text.windows(MARKER.len()).any(|window| window == MARKER) {
            let reason = "the key is encrypted in an old format; openssl pkcs8 -topk8 converts it";
            return Err(failure(&reason));
        }
        return PrivateKeyDer::from_pem_slice(&text).map_err(|error| failure(&error));
    };

    let password = password.ok_or_else(|| failure(&"the key is encrypted and has no password"))?;
    let (_, document) = SecretDocument::from_pem(encrypted).map_err(|error| failure(&error))?;
    let key = EncryptedPrivateKeyInfo::try_from(document.as_bytes())
        .and_then(|key| key.decrypt(password))
        .map_err(|_| failure(&"the key cannot be decrypted with its password"))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

/// Returns the PEM block of an encrypted PKCS #8 key, including its first and last line.
fn encrypted_part(text: &[u8]) -> Option<&str> {
    let text = str::from_utf8(text).ok()?;
    let start = text.find(ENCRYPTED_KEY.0)?;
    let length = text[start..].find(ENCRYPTED_KEY.1)? + ENCRYPTED_KEY.1.len();
    Some(&text[start..start + length])
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let failure = |reason: &str| format!("{}: {reason}", path.display());
    let metadata = fs::metadata(path).map_err(|error| failure(&strerror(&error)))?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(failure("this is not a file with certificates or keys"));
    }
    fs::read(path).map_err(|error| failure(&strerror(&error)))
}

/// Lists the CA certificates in a directory, sorted by name. As in OpenSSL, only files named by
/// `openssl rehash` are used: eight hex digits, a dot and a number.
pub(super) fn authorities_of(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(directory)
        .map_err(|error| format!("{}: {}", directory.display(), strerror(&error)))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| is_hashed(path) && path.is_file());
    files.compact_sort();
    Ok(files)
}

fn is_hashed(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.split_once('.').is_some_and(|(hash, number)| {
        hash.len() == 8
            && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
            && number.parse::<u32>().is_ok()
    })
}

/// Identifies the current version of each TLS file by its inode, length and modification time.
/// Equal values mean that no file has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileVersions(Vec<Option<(u64, u64, i64, i64)>>);

impl FileVersions {
    pub(super) fn read(settings: &TlsSettings) -> Self {
        let TlsSettings { server, client, ca_file, ca_directory, .. } = settings;
        let named = [
            &server.certificate,
            &server.key,
            &client.certificate,
            &client.key,
            ca_file,
            ca_directory,
        ];
        let version = |metadata: Metadata| {
            (metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec())
        };

        let authorities = ca_directory.as_ref().and_then(|path| authorities_of(path).ok());
        let paths = named.into_iter().cloned().chain(authorities.into_iter().flatten().map(Some));
        FileVersions(paths.map(|path| fs::metadata(path?).ok().map(version)).collect())
    }
}
