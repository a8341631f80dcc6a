//! File descriptor management: fits the open-file limit and `maxclients` to each other (Redis:
//! adjustOpenFilesLimit), reserves a spare descriptor for opening files, and removes a node's own
//! files at shutdown.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::platform;
use crate::limits::{HTTP_CONNECTIONS_MAX, RESERVED_FDS};

/// Raises the limit of file descriptors for maxclients. If that fails, lowers maxclients to fit the
/// limit.
pub fn fit_maxclients(maxclients: &mut u32) -> io::Result<()> {
    let wanted = u64::from(*maxclients) + RESERVED_FDS;
    let reached = raise(wanted);
    if reached >= wanted {
        return Ok(());
    }
    if reached <= RESERVED_FDS {
        return Err(io::Error::other(format!(
            "Your current 'ulimit -n' of {reached} is not enough for the server to start. Please \
             increase your open file limit to at least {wanted}. Exiting."
        )));
    }

    let allowed = reached - RESERVED_FDS;
    log::warn!(
        "You requested maxclients of {maxclients} requiring at least {wanted} max file \
         descriptors."
    );
    log::warn!(
        "Current maximum open files is {reached}. maxclients has been reduced to {allowed} to \
         compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'."
    );
    *maxclients = allowed as _;
    Ok(())
}

/// Raises the limit of file descriptors for this number of clients. If the system refuses, the
/// error is the number of clients that fit the limit.
pub fn raise_for(maxclients: u32) -> Result<(), u64> {
    let wanted = u64::from(maxclients) + RESERVED_FDS;
    let reached = raise(wanted);
    if reached >= wanted { Ok(()) } else { Err(reached.saturating_sub(RESERVED_FDS)) }
}

/// Raises the soft limit for `needed` descriptors, or as high as the system allows. Returns the new
/// limit.
fn raise(needed: u64) -> u64 {
    // Health checks must also work while the node has maxclients clients.
    let wanted = needed + HTTP_CONNECTIONS_MAX as u64;
    let ceiling = platform::open_files_max();
    let wanted = wanted.min(ceiling);

    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return wanted };
    if soft >= wanted {
        return soft.min(ceiling);
    }

    // Raising the hard limit requires privileges, so fall back to the current hard limit.
    let attempts = [(wanted, hard.max(wanted)), (wanted.min(hard), hard)];
    for (soft, hard) in attempts {
        if setrlimit(Resource::RLIMIT_NOFILE, soft, hard).is_ok() {
            return soft;
        }
    }
    soft
}

/// A spare file descriptor. It is released when opening a file fails for lack of descriptors. So a
/// node can save even if its clients use all descriptors.
static SPARE: Mutex<Option<File>> = Mutex::new(None);

/// Opens a file. Uses the spare descriptor if no other is free.
pub fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    let opened = options.open(path);
    let error = opened.as_ref().err().and_then(io::Error::raw_os_error);
    if !matches!(error, Some(libc::EMFILE | libc::ENFILE)) {
        return opened;
    }

    match SPARE.lock().unwrap_or_else(PoisonError::into_inner).take() {
        Some(spare) => {
            drop(spare);
            options.open(path)
        }
        None => opened,
    }
}

/// Opens the spare descriptor if there is none and the system has a free one.
pub fn keep_spare() {
    let mut spare = SPARE.lock().unwrap_or_else(PoisonError::into_inner);
    if spare.is_none() {
        *spare = File::open("/").ok();
    }
}

/// Makes a path absolute. The server's working directory is `dir`, so its paths may be relative.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns the absolute path, quoted for a shell command that the operator can run from anywhere.
pub fn shell_word(path: &Path) -> String {
    format!("'{}'", absolute(path).to_string_lossy().replace('\'', r"'\''"))
}

/// A file that is removed when the node ends, even if `dir` was changed or renamed.
#[derive(Debug)]
pub struct OwnFile {
    path: PathBuf,
    absolute: PathBuf,
}

impl OwnFile {
    /// Describes the file at this path. The file may not exist yet.
    pub fn new(path: PathBuf) -> Self {
        OwnFile { absolute: absolute(&path), path }
    }

    /// The path to open.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the file.
    pub fn remove(&self) {
        // The file may already be deleted.
        let _ = fs::remove_file(&self.absolute).or_else(|_| fs::remove_file(&self.path));
    }
}
