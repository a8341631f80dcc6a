//! Implements `hide-user-data-from-log`. Keys, values, arguments, client names and user names must
//! go through [`for_log`] before they are logged.
//!
//! The server log belongs to the whole process, and so does this setting.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The text that stands for hidden data, as in Valkey.
pub const REDACTED: &str = "*redacted*";

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Sets whether user data is hidden.
pub fn set(is_on: bool) {
    IS_ON.store(is_on, Relaxed);
}

/// Whether user data is hidden.
pub fn is_on() -> bool {
    IS_ON.load(Relaxed)
}

/// Returns `data`, or [`REDACTED`] if user data is hidden.
pub fn for_log(data: &[u8]) -> &[u8] {
    if is_on() { REDACTED.as_bytes() } else { data }
}

/// Like [`for_log`], but returns text.
pub fn text_for_log(data: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(for_log(data))
}
