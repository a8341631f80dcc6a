//! Finds the keys of the few commands for which key specs are not enough. Declarations refer to
//! such functions with `Command::find_keys`. The arguments may be invalid, which the handler
//! reports later.
//!
//! This file covers the commands whose arguments determine *how* a key is used. If the arguments
//! determine *where* a key is, the function lives next to the handler, and both use
//! `Cursor::options`.

use base::resp::Args;

use super::keyspec::{KeyFlags, KeyRef};

/// The command reads the key.
pub const READ: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
/// The command reads and changes the key.
pub const CHANGE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);
/// The command replaces the value without reading it.
pub const OVERWRITE: KeyFlags = KeyFlags::OW.union(KeyFlags::UPDATE);
/// The command reads and deletes the key.
pub const TAKE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE);

/// Adds the argument at `index` to the keys, if the request has this argument.
pub fn push(args: Args<'_>, out: &mut Vec<KeyRef>, index: usize, flags: KeyFlags) {
    if index < args.len() {
        out.push(KeyRef { index, flags });
    }
}

/// Returns true if an option at index `first` or later is a condition on the key's value.
fn compares(args: Args<'_>, first: usize) -> bool {
    let words = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].map(str::as_bytes);
    args.iter_from(first).any(|option| words.iter().any(|word| option.eq_ignore_ascii_case(word)))
}

/// SET overwrites its key. With the option GET, it also returns the value.
pub fn set(args: Args<'_>, out: &mut Vec<KeyRef>) {
    let flags = if args.iter_from(3).any(|option| option.eq_ignore_ascii_case(b"get")) {
        CHANGE
    } else if compares(args, 3) {
        KeyFlags::RW | KeyFlags::UPDATE
    } else {
        OVERWRITE
    };
    push(args, out, 1, flags);
}

/// DELEX looks at the value only if it has a condition.
pub fn delex(args: Args<'_>, out: &mut Vec<KeyRef>) {
    let access = if compares(args, 2) { KeyFlags::RW } else { KeyFlags::RM };
    push(args, out, 1, access | KeyFlags::DELETE);
}

/// BITFIELD is read-only if all its operations are GET.
pub fn bitfield(args: Args<'_>, out: &mut Vec<KeyRef>) {
    // Skip over `GET encoding offset` and `OVERFLOW mode`, which do not write.
    let mut flags = READ;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        let args_left = args.len() - at - 1;
        if word.eq_ignore_ascii_case(b"get") && args_left >= 2 {
            at += 3;
        } else if word.eq_ignore_ascii_case(b"overflow") && args_left >= 1 {
            at += 2;
        } else {
            // A write, or a syntax error: assume a write.
            flags = CHANGE;
            break;
        }
    }
    push(args, out, 1, flags);
}
