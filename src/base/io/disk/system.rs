//! The [`Disk`] implementation that uses the real file system.

use std::ffi::OsString;
use std::fs::{self, OpenOptions, Permissions, TryLockError};
use std::io::{self, IoSlice, Read, Seek, SeekFrom};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfs, XattrFlags};

use super::{Advice, Disk, File, FileOrigin, Metadata, OpenFile, OpenMode, VolumeSpace};
use crate::io::{descriptors, platform};

pub struct SystemDisk;

impl Disk for SystemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(mode != OpenMode::Append).write(mode != OpenMode::Read).mode(0o644);
        match mode {
            OpenMode::Read | OpenMode::Edit => &mut options,
            OpenMode::EditOrCreate => options.create(true),
            OpenMode::Truncate => options.create(true).truncate(true),
            OpenMode::Private => options.create(true).truncate(true).mode(0o600),
            OpenMode::CreateNew => options.create_new(true),
            OpenMode::Append => options.create(true).append(true),
        };
        descriptors::open(path, &options).map(SystemFile).map(File::new)
    }

    fn create_unnamed(&self, directory: &Path) -> io::Result<File> {
        tempfile::tempfile_in(directory).map(SystemFile).map(File::new)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        fs::metadata(path).map(convert)
    }

    fn space(&self, directory: &Path) -> Option<VolumeSpace> {
        space_of(rustix::fs::statvfs(directory).ok()?)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.open(directory, OpenMode::Read)?.sync_all()
    }
}

fn convert(metadata: fs::Metadata) -> Metadata {
    Metadata {
        bytes: metadata.len(),
        is_file: metadata.is_file(),
        is_directory: metadata.is_dir(),
        id: (metadata.dev(), metadata.ino()),
        links: metadata.nlink(),
        permissions: metadata.mode() & 0o7777,
    }
}

#[derive(Debug)]
struct SystemFile(fs::File);

impl OpenFile for SystemFile {
    fn read_once(&self, into: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(into)
    }

    fn write_once(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        platform::write_file(&self.0, slices)
    }

    fn set_position(&self, to: SeekFrom) -> io::Result<u64> {
        (&self.0).seek(to)
    }

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata().map(convert)
    }

    fn origin(&self) -> Option<FileOrigin> {
        platform::file_origin(&self.0)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn set_permissions(&self, permissions: u32) -> io::Result<()> {
        self.0.set_permissions(Permissions::from_mode(permissions))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn try_lock(&self) -> Result<(), TryLockError> {
        self.0.try_lock()
    }

    fn unlock(&self) -> io::Result<()> {
        self.0.unlock()
    }

    fn attribute(&self, name: &str, value: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::fs::fgetxattr(&self.0, name, value)?)
    }

    fn set_attribute(&self, name: &str, value: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::fsetxattr(&self.0, name, value, XattrFlags::empty())?)
    }

    fn advise(&self, advice: Advice, range: Range<u64>) -> io::Result<()> {
        // For the kernel, a length of 0 means the rest of the file.
        let Some(bytes) = NonZeroU64::new(range.end - range.start) else { return Ok(()) };
        platform::advise(&self.0, advice, range.start, bytes)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(space_of(rustix::fs::fstatvfs(&self.0).ok()?)?.free_bytes)
    }
}

fn space_of(volume: StatVfs) -> Option<VolumeSpace> {
    if volume.f_blocks == 0 {
        return None;
    }

    // `f_bfree` includes the blocks that are reserved for root, and `f_bavail` does not.
    let is_root = rustix::process::geteuid().is_root();
    let free_blocks = if is_root { volume.f_bfree } else { volume.f_bavail };
    Some(VolumeSpace {
        total_bytes: volume.f_blocks.saturating_mul(volume.f_frsize),
        free_bytes: free_blocks.saturating_mul(volume.f_frsize),
    })
}
