//! Records how many bytes of an incremental AOF file have been fsynced. A power loss cannot corrupt
//! those bytes, so the next load can tell its effects from other kinds of corruption.
//!
//! The length is stored as a decimal number in an extended attribute, which leaves the file in
//! Redis's format. It is only a lower bound, and reads as 0 if the file system has no extended
//! attributes or the file was copied without them.

use base::io::disk::File;

const ATTRIBUTE: &str = "user.redis-rust.synced";
/// The number of digits of `u64::MAX`.
const DIGITS_MAX: usize = 20;

/// Whether the byte at position `at` is known to have been fsynced. Nothing is known about a file
/// that is shorter than the recorded length, because another program has truncated it.
pub fn covers(file: &File, at: u64) -> bool {
    let synced = read(file);
    at < synced && file.bytes_now().is_ok_and(|bytes| synced <= bytes)
}

/// Whether the file is shorter than the recorded length, which no crash can cause.
pub fn is_shortened(file: &File) -> bool {
    file.bytes_now().is_ok_and(|bytes| bytes < read(file))
}

/// Returns the recorded length in bytes, or 0.
fn read(file: &File) -> u64 {
    let mut digits = [0; DIGITS_MAX];
    let count = file.attribute(ATTRIBUTE, &mut digits[..]).unwrap_or(0);
    str::from_utf8(&digits[..count]).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Records that the first `bytes` bytes of the file are synced.
pub fn write(file: &File, bytes: u64) {
    // After an error, the old length is still a lower bound.
    let _ = file.set_attribute(ATTRIBUTE, bytes.to_string().as_bytes());
}

/// Reduces the recorded length to the length of the file. Call this before appending to a file that
/// may have been truncated.
pub fn limit_to_file(file: &File) {
    limit(file, file.bytes_now().unwrap_or(0));
}

/// Reduces the recorded length to at most `bytes`.
pub fn limit(file: &File, bytes: u64) {
    if read(file) > bytes {
        write(file, bytes);
    }
}
