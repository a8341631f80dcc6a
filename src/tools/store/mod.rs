//! Where backups and archives are kept: a local directory, or S3-compatible object storage.
//!
//! The tools work with a [`Location`], which is a path in an [`ObjectStore`].
//!
//! | file | purpose |
//! |---|---|
//! | `local.rs` | files in a directory |
//! | `s3.rs` | objects in a bucket: requests, retries, and streaming in both directions |
//! | `s3_settings.rs` | the endpoint, credentials and CA certificates, from the environment |

mod local;
mod s3;
mod s3_settings;

use std::fmt::{self, Display};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::rng;
use base::sort::CompactSort;

use self::local::LocalStore;
pub(crate) use self::local::PARTIAL_PREFIX;
use self::s3::S3Store;
use crate::tool::{Result, ToolError};

/// The start of the name of the object that [`Location::check_exclusive_creation`] writes.
pub(crate) const PROBE_PREFIX: &str = ".probe-";

/// The operations that both kinds of storage have. A write that succeeds is durable. One that fails
/// may still have taken effect. Errors name the object, and contain no credentials.
pub(crate) trait ObjectStore: Send + Sync {
    /// The path as the user would write it.
    fn describe(&self, path: &Path) -> String;

    /// The names of the objects and directories directly below `path`, in any order. There are none
    /// if it is not a directory.
    fn list(&self, path: &Path) -> Result<Vec<String>>;

    /// Starts reading an object, or returns `None` if it does not exist.
    fn open(&self, path: &Path) -> Result<Option<Box<dyn Read>>>;

    /// Writes an object atomically. Returns false if `mode` forbids that.
    fn put(&self, path: &Path, bytes: &[u8], mode: PutMode) -> Result<bool>;

    /// Starts writing an object that may be larger than memory.
    fn upload(&self, path: &Path) -> Result<Box<dyn Upload>>;

    /// Deletes an object, if it exists.
    fn delete(&self, path: &Path) -> Result<()>;

    fn is_directory(&self, path: &Path) -> Result<bool> {
        Ok(!self.list(path)?.is_empty())
    }

    /// Removes a directory if it is empty. In a bucket, it disappears with its last object.
    fn remove_directory(&self, _path: &Path) {}

    /// Creates a directory, and locks it until the file is closed. Returns `None` if the store has
    /// no locks that end with their process.
    fn lock(&self, _path: &Path) -> Result<Option<File>> {
        Ok(None)
    }
}

/// What a write does if the object exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutMode {
    Exclusive,
    Replace,
}

/// An object that is being written. Unless it is finished, a part of it may remain.
pub(crate) trait Upload {
    fn write(&mut self, bytes: &[u8]) -> Result<()>;

    fn finish(self: Box<Self>) -> Result<()>;
}

/// An object or a directory in a store. See [`ObjectStore`] for the methods of the same names.
#[derive(Clone)]
pub(crate) struct Location {
    store: Arc<dyn ObjectStore>,
    path: PathBuf,
}

impl Location {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, path: impl Into<PathBuf>) -> Location {
        Location { store, path: path.into() }
    }

    /// Interprets a local path or `s3://bucket/prefix`. Any other URL is an error, because a backup
    /// must not end up on the local disk when the user believes that it is off-site.
    pub(crate) fn parse(argument: &Path) -> Result<Location> {
        let text = argument.to_string_lossy();
        let url = text.split_once(":/").filter(|(scheme, _)| !scheme.contains('/'));
        let Some((scheme, rest)) = url else {
            return Ok(Location::new(Arc::new(LocalStore), argument));
        };

        // The messages do not repeat the URL, which might contain a password.
        let invalid = |why: &str| Err(ToolError::Fatal(why.to_owned()));
        if !scheme.eq_ignore_ascii_case("s3") || !rest.starts_with('/') {
            return invalid("Unsupported URL. Name a local path, or s3://BUCKET/PREFIX.");
        }

        let (bucket, prefix) = rest[1..].split_once('/').unwrap_or((&rest[1..], ""));
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if bucket.trim_matches('.').is_empty() || !bucket.chars().all(is_allowed) {
            return invalid("Invalid bucket name. To choose a server, set AWS_ENDPOINT_URL.");
        }

        let prefix = prefix.trim_end_matches('/');
        if !prefix.is_empty() && prefix.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return invalid("The prefix in a bucket cannot have the components '', '.' or '..'.");
        }
        Ok(Location::new(Arc::new(S3Store::from_environment(bucket)?), prefix))
    }

    pub(crate) fn join(&self, name: &str) -> Location {
        Location::new(self.store.clone(), self.path.join(name))
    }

    /// Returns a fatal error that names this location.
    pub(crate) fn error(&self, why: impl Display) -> ToolError {
        ToolError::Fatal(format!("{self}: {why}"))
    }

    /// Returns [`Location::error`] as a function for `map_err`.
    pub(crate) fn failed<E: Display>(&self) -> impl Fn(E) -> ToolError {
        move |why| self.error(why)
    }

    /// The sorted names in this directory.
    pub(crate) fn list(&self) -> Result<Vec<String>> {
        let mut names = self.store.list(&self.path)?;
        names.compact_sort();
        names.dedup();
        Ok(names)
    }

    pub(crate) fn is_directory(&self) -> Result<bool> {
        self.store.is_directory(&self.path)
    }

    pub(crate) fn exists(&self) -> Result<bool> {
        Ok(self.store.open(&self.path)?.is_some())
    }

    /// Starts reading an object that must exist.
    pub(crate) fn open(&self) -> Result<Box<dyn Read>> {
        self.store.open(&self.path)?.ok_or_else(|| self.error("No such file or directory"))
    }

    /// Reads a whole object, or returns `None` if it does not exist.
    pub(crate) fn read(&self) -> Result<Option<Vec<u8>>> {
        let Some(mut object) = self.store.open(&self.path)? else { return Ok(None) };
        let mut bytes = Vec::new();
        object.read_to_end(&mut bytes).map_err(self.failed())?;
        Ok(Some(bytes))
    }

    /// Creates an object, and returns false if it exists with other contents.
    ///
    /// When the reply to a write is lost, the retry finds its own object. That counts as a success,
    /// so competing writers must make their contents unique.
    pub(crate) fn create(&self, bytes: &[u8]) -> Result<bool> {
        if self.store.put(&self.path, bytes, PutMode::Exclusive)? {
            return Ok(true);
        }
        Ok(self.read()?.is_some_and(|existing| existing == bytes))
    }

    pub(crate) fn replace(&self, bytes: &[u8]) -> Result<()> {
        self.store.put(&self.path, bytes, PutMode::Replace).map(drop)
    }

    pub(crate) fn upload(&self) -> Result<Box<dyn Upload>> {
        self.store.upload(&self.path)
    }

    pub(crate) fn delete(&self) -> Result<()> {
        self.store.delete(&self.path)
    }

    pub(crate) fn remove_directory(&self) {
        self.store.remove_directory(&self.path);
    }

    pub(crate) fn lock(&self) -> Result<Option<File>> {
        self.store.lock(&self.path)
    }

    /// Fails unless this directory is writable, and [`Location::create`] cannot overwrite objects.
    /// Some S3 servers silently ignore the condition.
    pub(crate) fn check_exclusive_creation(&self) -> Result<()> {
        let probe = self.join(&format!("{PROBE_PREFIX}{}", rng::hex_id()));
        let is_exclusive = probe.create(b"first")? && !probe.create(b"second")?;

        // The credentials may not permit deletion.
        let _ = probe.delete();
        if !is_exclusive {
            return Err(self.error(
                "The store ignores If-None-Match, so two writers could overwrite each other's data",
            ));
        }
        Ok(())
    }
}

impl Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.store.describe(&self.path))
    }
}
