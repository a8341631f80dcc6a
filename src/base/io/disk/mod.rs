//! File system access. All of a node's data files go through this module, so that the simulator can
//! substitute its own disk. Durability follows POSIX: file contents survive a power loss once the
//! file is fsynced, and directory entries once the directory is fsynced.

pub mod aligned;
pub mod lost;
mod replace;
pub mod space;
mod system;
pub mod writeback;

use std::ffi::OsString;
use std::fmt::Debug;
pub use std::fs::TryLockError;
use std::io::{self, IoSlice, Read, Seek, SeekFrom, Write};
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};

pub use replace::{ReplaceError, ReplaceStage, Replacement, Synced, overwrite};
use serde::{Deserialize, Serialize};

/// How a file is opened. A new file gets the permissions 0644, less the umask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading. The file must exist.
    Read,
    /// For reading and writing. The file must exist.
    Edit,
    /// For reading and writing. A missing file is created.
    EditOrCreate,
    /// For reading and writing. A missing file is created, an existing file is emptied.
    Truncate,
    /// Like `Truncate`, but only the owner may open a new file.
    Private,
    /// For reading and writing. The file must not exist.
    CreateNew,
    /// For writing at the end. A missing file is created.
    Append,
}

/// What `stat` reports about a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The length of a file.
    pub bytes: u64,
    /// Whether this is a regular file.
    pub is_file: bool,
    /// False for files, devices and sockets.
    pub is_directory: bool,
    /// The device and the inode. They identify a file under all its names.
    pub id: (u64, u64),
    /// The number of names. An open file that was removed has none.
    pub links: u64,
    /// The bits of `chmod`.
    pub permissions: u32,
}

/// The size of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    pub total_bytes: u64,
    /// The space that is available to this process.
    pub free_bytes: u64,
}

/// Distinguishes a file from copies of it on the same volume, even across reboots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    /// The inode number, which may be reused after the file is deleted.
    pub inode: u64,
    /// The creation time as (seconds, nanoseconds), or zeros if the file system does not record it.
    pub born: (i64, u32),
}

/// Identifies an open file and the mount through which it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOrigin {
    /// Unaffected by renames and hard links.
    pub file: FileId,
    /// Changes with every boot and every mount, so as long as it stays the same, writes that were
    /// not fsynced cannot have been lost. `None` on macOS, and before Linux 6.8, because older
    /// kernels reuse mount IDs.
    pub mount: Option<u64>,
}

/// A hint about a byte range of a file. File systems are free to ignore any of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Write the range to the disk in the background.
    StartWriteback,
    /// Wait for [`Advice::StartWriteback`]. The range is still not safe from a power loss. Do not
    /// ignore an error: the next sync does not report it again.
    FinishWriteback,
    /// Remove the range from the page cache.
    Uncache,
    /// Free the space of the range, which nobody reads any more.
    PunchHole,
}

/// Path-based file system operations. [`disk`] returns the active implementation.
pub trait Disk {
    /// Opens a file. Uses the spare descriptor if no other is free.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<File>;
    /// Creates an anonymous file on the volume of `directory`, which disappears when it is closed.
    fn create_unnamed(&self, directory: &Path) -> io::Result<File>;
    /// Like `stat(2)`: follows symbolic links.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    /// Like `statvfs(3)`. Returns `None` if the file system does not report its size.
    fn space(&self, directory: &Path) -> Option<VolumeSpace>;
    /// The absolute path without symbolic links.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;
    /// Returns the names in a directory, in unspecified order.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;
    /// Creates a directory. Its parent must exist.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives a file the additional name `to`, which must not exist. Like `link(2)`.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Removes the name of a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Fsyncs a directory, which makes file creations, renames and removals in it durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;

    /// Returns false if the path does not exist or cannot be examined.
    fn exists(&self, path: &Path) -> bool {
        self.metadata(path).is_ok()
    }

    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(path, OpenMode::Read)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// Returns the real disk, or the simulated one if the calling thread runs a simulation.
pub fn disk() -> &'static dyn Disk {
    #[cfg(testing)]
    if super::simulated::is_active() {
        return &super::simulated::disk::SimulatedDisk;
    }
    &system::SystemDisk
}

/// The directory that contains `path`.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The operations on an open file. [`File`] adds `Read`, `Write` and `Seek`.
pub trait OpenFile: Debug + Send + Sync {
    /// Like `read(2)`.
    fn read_once(&self, into: &mut [u8]) -> io::Result<usize>;
    /// Like `writev(2)`.
    fn write_once(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Like `lseek(2)`.
    fn set_position(&self, to: SeekFrom) -> io::Result<u64>;
    /// Fills `into` from `offset` on. The position does not change.
    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like `fstat(2)`.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Identifies the file and its mount. Returns `None` if the OS does not provide this.
    fn origin(&self) -> Option<FileOrigin>;
    /// Like `ftruncate(2)`.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Like `fchmod(2)`.
    fn set_permissions(&self, permissions: u32) -> io::Result<()>;
    /// Like `fdatasync(2)`.
    fn sync_data(&self) -> io::Result<()>;
    /// Like `fsync(2)`. On macOS, both syncs use `F_FULLFSYNC`, which flushes the drive's cache.
    fn sync_all(&self) -> io::Result<()>;
    /// Takes the exclusive lock of `flock(2)`, until the file is closed.
    fn try_lock(&self) -> Result<(), TryLockError>;
    /// Releases the lock, even if a forked child process shares the descriptor.
    fn unlock(&self) -> io::Result<()>;
    /// Reads an extended attribute into `value`, and returns its length.
    fn attribute(&self, name: &str, value: &mut [u8]) -> io::Result<usize>;
    /// Sets an extended attribute. Fails if the file system does not support them.
    fn set_attribute(&self, name: &str, value: &[u8]) -> io::Result<()>;
    /// Passes a hint to the file system. Does nothing for an empty range.
    fn advise(&self, advice: Advice, range: Range<u64>) -> io::Result<()>;
    /// Returns the free space available to this process, or `None` if the file system does not
    /// report its size.
    fn free_bytes(&self) -> Option<u64>;
}

/// An open file.
#[derive(Debug)]
pub struct File(Box<dyn OpenFile>);

impl File {
    /// Wraps the file of a [`Disk`].
    pub fn new(file: impl OpenFile + 'static) -> File {
        File(Box::new(file))
    }

    /// Opens a file for reading.
    pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
        disk().open(path.as_ref(), OpenMode::Read)
    }

    /// The current length.
    pub fn bytes_now(&self) -> io::Result<u64> {
        self.metadata().map(|metadata| metadata.bytes)
    }
}

impl Deref for File {
    type Target = dyn OpenFile;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Read for File {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.read_once(into)
    }
}

impl Read for &File {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.read_once(into)
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.set_position(to)
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_once(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_once(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
