//! Reads certificates and private keys in PEM format.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::verify::public_key;
use super::{Identity, Settings};
use crate::text::strerror;

/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
const ENCRYPTED_KEY: (&str, &str) =
    ("-----BEGIN ENCRYPTED PRIVATE KEY-----", "-----END ENCRYPTED PRIVATE KEY-----");

/// The node's certificate for its clients.
pub(super) fn server_identity(settings: &Settings) -> Result<Arc<SingleCertAndKey>, String> {
    let Identity { certificate, key, password } = &settings.server;
    let certificate = certificate.as_ref().ok_or("tls-cert-file is not set")?;
    identity(certificate, key.as_ref().ok_or("tls-key-file is not set")?, password.as_deref())
}

/// The node's certificate for other servers. None if it uses the certificate for its clients.
pub(super) fn client_identity(
    settings: &Settings,
) -> Result<Option<Arc<SingleCertAndKey>>, String> {
    let Identity { certificate, key, password } = &settings.client;
    let files = certificate.as_ref().zip(key.as_ref());
    files.map(|(certificate, key)| identity(certificate, key, password.as_deref())).transpose()
}

fn identity(
    certificate: &Path,
    key: &Path,
    password: Option<&[u8]>,
) -> Result<Arc<SingleCertAndKey>, String> {
    let chain = certificates(certificate)?;
    let refuse = |words: &dyn std::fmt::Display| format!("{}: {words}", key.display());
    let private = private_key(key, password)?;
    let signer = any_supported_type(&private).map_err(|error| refuse(&error))?;
    let certified = public_key(&chain[0]).map_err(|error| error.to_string())?;
    if signer.public_key().is_some_and(|public| public.as_ref() != certified.as_ref()) {
        return Err(refuse(&format_args!("the key does not belong to {}", certificate.display())));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signer).into()))
}

/// All certificates of a file, at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let refuse = |words: &dyn std::fmt::Display| format!("{}: {words}", path.display());
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| refuse(&error))?;
    if found.is_empty() {
        return Err(refuse(&"the file has no certificate in PEM format"));
    }
    Ok(found)
}

fn private_key(path: &Path, password: Option<&[u8]>) -> Result<PrivateKeyDer<'static>, String> {
    let refuse = |words: &dyn std::fmt::Display| format!("{}: {words}", path.display());
    let text = read(path)?;
    let Some(encrypted) = encrypted_part(&text) else {
        if text.windows(9).any(|words| words == b"ENCRYPTED") {
            let words = "the key is encrypted in an old format; openssl pkcs8 -topk8 converts it";
            return Err(refuse(&words));
        }
        return PrivateKeyDer::from_pem_slice(&text).map_err(|error| refuse(&error));
    };
    let password = password.ok_or_else(|| refuse(&"the key is encrypted and has no password"))?;
    let (_, document) = SecretDocument::from_pem(encrypted).map_err(|error| refuse(&error))?;
    let key = EncryptedPrivateKeyInfo::try_from(document.as_bytes())
        .and_then(|key| key.decrypt(password))
        .map_err(|_| refuse(&"the key cannot be decrypted with its password"))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

fn encrypted_part(text: &[u8]) -> Option<&str> {
    let text = str::from_utf8(text).ok()?;
    let start = text.find(ENCRYPTED_KEY.0)?;
    let length = text[start..].find(ENCRYPTED_KEY.1)? + ENCRYPTED_KEY.1.len();
    Some(&text[start..start + length])
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let refuse = |words: &str| format!("{}: {words}", path.display());
    let known = fs::metadata(path).map_err(|error| refuse(&strerror(&error)))?;
    if !known.is_file() || known.len() > FILE_BYTES_MAX {
        return Err(refuse("this is not a file with certificates or keys"));
    }
    fs::read(path).map_err(|error| refuse(&strerror(&error)))
}

/// The certificates of a directory for authorities, sorted by name. As in OpenSSL, files are used
/// only if they have a name from `openssl rehash`: eight hex digits, a dot and a number.
pub(super) fn authorities_of(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(directory)
        .map_err(|error| format!("{}: {}", directory.display(), strerror(&error)))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| is_hashed(path) && path.is_file());
    files.sort();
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

/// Identifies the current version of each TLS file. Equal stamps mean that no file has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamps(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamps {
    pub(super) fn read(settings: &Settings) -> Self {
        let Settings { server, client, ca_file, ca_directory, .. } = settings;
        let named = [
            &server.certificate,
            &server.key,
            &client.certificate,
            &client.key,
            ca_file,
            ca_directory,
        ];
        let stamp = |known: Metadata| (known.ino(), known.len(), known.mtime(), known.mtime_nsec());
        let authorities = ca_directory.as_ref().and_then(|path| authorities_of(path).ok());
        let paths = named.into_iter().cloned().chain(authorities.into_iter().flatten().map(Some));
        Stamps(paths.map(|path| fs::metadata(path?).ok().map(stamp)).collect())
    }
}
