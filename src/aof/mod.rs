//! The format of the append-only file: a manifest that names the parts, and parts that consist of
//! commands. This module handles bytes and positions. The node opens, writes and removes the files.

mod annotations;
pub mod append;
pub mod check;
pub mod checksum;
pub mod closing;
pub mod commands;
pub mod files;
pub mod loading;
pub mod manifest;
pub mod rewrite;
pub mod status;
pub mod synced_length;
pub mod unsynced;
pub mod writer;

/// The first bytes of a part that begins with an RDB file.
const SNAPSHOT_SIGNATURE: &[u8] = b"REDIS";
/// The size of an RDB header. A shorter file contains no RDB file.
const SNAPSHOT_HEADER_BYTES: usize = 9;

/// Whether a part with these first bytes begins with an RDB file.
pub fn begins_with_snapshot(head: &[u8]) -> bool {
    head.len() >= SNAPSHOT_HEADER_BYTES && head.starts_with(SNAPSHOT_SIGNATURE)
}
