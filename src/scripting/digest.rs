//! The name of a script: the SHA-1 of its text in hex.

use sha1::{Digest, Sha1};

/// Forty hex digits in lower case.
pub type ScriptSha = [u8; 40];

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Computes the SHA-1 of `text` in hex.
pub fn name_of(text: &[u8]) -> ScriptSha {
    let hash = Sha1::digest(text);
    let mut name = [0; 40];
    for (pair, byte) in name.chunks_exact_mut(2).zip(hash) {
        pair[0] = HEX[usize::from(byte >> 4)];
        pair[1] = HEX[usize::from(byte & 15)];
    }
    name
}

/// Parses a name from a client, in upper or lower case. Returns None unless the text has 40 bytes.
pub fn parse(text: &[u8]) -> Option<ScriptSha> {
    let mut name: ScriptSha = text.try_into().ok()?;
    name.make_ascii_lowercase();
    Some(name)
}
