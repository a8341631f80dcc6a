//! A second copy of nodes.conf and of the cluster-wide items, in files with the suffix `.copy`.
//!
//! Unlike its keys, a node cannot get its identity, its votes or its promises back from its peers.
//! It therefore stores them twice, each copy with a checksum (Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage", section 3.3).
//!
//! Invariant: a copy that matches its checksum is at least as new as the last durable version of
//! its original. The copy is overwritten in place just before the original is replaced, so a crash
//! can tear only the copy.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use base::io::disk::{OpenMode, disk};
use base::io::reclaimer::Reclaimer;
use config::Config;
use persistence::set_aside::{self, SetAsideReason};

fn path_of(original: &Path) -> PathBuf {
    original.with_added_extension("copy")
}

/// The contents of the copy, if there is one.
pub(super) fn read(original: &Path) -> Option<Vec<u8>> {
    disk().read(&path_of(original)).ok()
}

/// Overwrites the copy. If that fails, removes it, because an outdated copy is worse than none.
pub(super) fn write(original: &Path, text: &[u8], durable: bool) -> io::Result<()> {
    let written = disk().open(&path_of(original), OpenMode::Private).and_then(|file| {
        (&file).write_all(text)?;
        if durable { file.sync_all() } else { Ok(()) }
    });
    written.or_else(|_| remove(original))
}

pub(super) fn remove(original: &Path) -> io::Result<()> {
    match disk().remove(&path_of(original)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reports that the copy takes the place of a corrupt original, and keeps the original for the
/// operator.
pub(super) fn set_original_aside(original: &Path, config: &Config) {
    let copy = path_of(original);
    log::warn!("{} is corrupt or edited. Using {} instead.", original.display(), copy.display());
    let files = [original.to_owned()];
    set_aside::keep_files(&files, SetAsideReason::Corrupt, config, &Reclaimer::default());
}
