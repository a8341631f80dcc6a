//! Files and directories. All data files of a node pass through this module, so the simulator can
//! put its own disk below it. The operations are those of POSIX: bytes are safe from a power loss
//! after a sync of their file, and names after a sync of their directory.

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

pub use replace::{ReplaceError, Replacement, Stage, Synced, overwrite};
use serde::{Deserialize, Serialize};

/// How a file is opened. A new file gets the permissions 0644, less the umask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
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

/// Tells a file from its copies on one volume, also after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    /// A later file may get the same number.
    pub inode: u64,
    /// The creation in seconds and nanoseconds. Zeros if the file system does not keep it.
    pub born: (i64, u32),
}

/// Which file is open, and through which mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The same under each name of the file.
    pub file: FileId,
    /// Differs for each boot and each mount. So unsynced bytes are still there while this number
    /// stays. `None` before Linux 6.8, which gives the number of a former mount to the next one.
    pub mount: Option<u64>,
}

/// A request about a range of a file. A file system may ignore each of them.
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

/// The operations on names. [`disk`] returns the implementation.
pub trait Disk {
    /// Opens a file. Uses the spare descriptor if no other is free.
    fn open(&self, path: &Path, mode: Mode) -> io::Result<File>;
    /// Creates a file without a name on the volume of `directory`. It is gone when it is closed.
    fn create_unnamed(&self, directory: &Path) -> io::Result<File>;
    /// Follows symbolic links.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    /// The absolute path without symbolic links.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;
    /// The names in a directory, in no certain order.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;
    /// The parent must exist.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// If `to` exists, it is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes the name of a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Writes the names of new, renamed and removed files in a directory to the disk.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;

    /// False also if the path cannot be examined.
    fn exists(&self, path: &Path) -> bool {
        self.metadata(path).is_ok()
    }

    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(path, Mode::Read)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// The disk of the calling thread.
pub fn disk() -> &'static dyn Disk {
    #[cfg(any(test, feature = "testing"))]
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
    /// `None` if the system does not tell.
    fn origin(&self) -> Option<Origin>;
    /// Like `ftruncate(2)`.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Like `fchmod(2)`.
    fn set_permissions(&self, permissions: u32) -> io::Result<()>;
    /// Writes the data to the disk, and the metadata that is needed to read it.
    fn sync_data(&self) -> io::Result<()>;
    /// Writes the data and all metadata to the disk.
    fn sync_all(&self) -> io::Result<()>;
    /// Takes the exclusive lock of `flock(2)`, until the file is closed.
    fn try_lock(&self) -> Result<(), TryLockError>;
    /// Ends the lock, also for a forked child process that shares the file.
    fn unlock(&self) -> io::Result<()>;
    /// Reads an extended attribute into `value`, and returns its length.
    fn attribute(&self, name: &str, value: &mut [u8]) -> io::Result<usize>;
    /// Fails on file systems without extended attributes.
    fn set_attribute(&self, name: &str, value: &[u8]) -> io::Result<()>;
    /// Does nothing for an empty range.
    fn advise(&self, advice: Advice, range: Range<u64>) -> io::Result<()>;
    /// The space that this process may still use. `None` if the file system reports no size.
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
        disk().open(path.as_ref(), Mode::Read)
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
