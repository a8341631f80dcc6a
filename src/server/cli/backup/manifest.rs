//! The file that makes a folder a backup. Its first line has the format of `base/format.rs`, and
//! its second line is the SHA-256 of the first. It names no path, so it leads to no other folder.

use base::format;
use base::text::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// What a backup consists of.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The checksum of each snapshot. CRC-64 would be the same for all files that end with theirs.
    pub(super) sha256: Vec<String>,
    pub(super) items: Vec<Item>,
}

/// An entry of CLUSTER SHARED LIST.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) name: Vec<u8>,
    /// `None` if the item is deleted.
    pub(super) value: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    User,
    Directive,
    Library,
}

impl Item {
    /// Also returns the rest of the name. Items of other kinds concern only their own cluster.
    pub(super) fn kind(&self) -> Option<(Kind, &[u8])> {
        [(Kind::User, "user/"), (Kind::Directive, "directive/"), (Kind::Library, "library/")]
            .into_iter()
            .find_map(|(kind, prefix)| Some((kind, self.name.strip_prefix(prefix.as_bytes())?)))
    }
}

/// The file that has this first line.
pub fn with_checksum(line: &[u8]) -> Vec<u8> {
    [line, b"\n", hex(&Sha256::digest(line)).as_bytes(), b"\n"].concat()
}

impl Manifest {
    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        with_checksum(&format::encode(self))
    }

    /// Takes any bytes.
    pub fn decode(file: &[u8]) -> Result<Manifest, format::Error> {
        let line = file.split(|&byte| byte == b'\n').next().unwrap_or_default();
        if with_checksum(line) != file {
            return Err(format::Error::Invalid("The checksum is wrong".into()));
        }
        format::decode(line)
    }
}
