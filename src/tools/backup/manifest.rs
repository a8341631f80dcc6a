//! The manifest, whose presence marks a directory as a complete backup. Its first line has the
//! format of `base/format.rs`, and its second line is the SHA-256 of the first. It contains no
//! paths, so it cannot refer to files outside its directory.

use base::format;
use base::text::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// What a backup consists of.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The checksum of each snapshot. CRC-64 would not do, because it is the same for all files
    /// that end with their own CRC-64, as RDB files do.
    pub(super) sha256: Vec<String>,
    /// The cluster-wide settings, which the snapshots do not contain.
    pub(super) items: Vec<SharedItem>,
}

/// A cluster-wide setting, such as a user or a directive, as CLUSTER SHARED LIST returns it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SharedItem {
    pub(super) name: Vec<u8>,
    /// `None` if the item is deleted.
    pub(super) value: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedItemKind {
    User,
    Directive,
    Library,
}

impl SharedItem {
    /// Returns the kind of the item and the rest of its name, or `None` for kinds that only concern
    /// the original cluster.
    pub(super) fn kind(&self) -> Option<(SharedItemKind, &[u8])> {
        [
            (SharedItemKind::User, "user/"),
            (SharedItemKind::Directive, "directive/"),
            (SharedItemKind::Library, "library/"),
        ]
        .into_iter()
        .find_map(|(kind, prefix)| Some((kind, self.name.strip_prefix(prefix.as_bytes())?)))
    }
}

/// Returns the contents of a manifest file with this first line.
pub fn with_checksum(line: &[u8]) -> Vec<u8> {
    [line, b"\n", hex(&Sha256::digest(line)).as_bytes(), b"\n"].concat()
}

impl Manifest {
    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        with_checksum(&format::encode(self))
    }

    /// Parses a manifest file. The input may be arbitrary bytes.
    pub fn decode(file: &[u8]) -> Result<Manifest, format::Error> {
        let line = file.split(|&byte| byte == b'\n').next().unwrap_or_default();
        if with_checksum(line) != file {
            return Err(format::Error::Invalid("The checksum is wrong".into()));
        }
        format::decode(line)
    }
}
