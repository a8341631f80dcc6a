//! File operations for the append-only file and for snapshots: create, write, sync, rename and
//! remove. Unit tests record these operations, and build the files that a power loss can leave
//! (`tests::power_loss`).

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::ops::{Deref, Range};
use std::path::Path;

use super::{descriptors, tuning};
#[cfg(test)]
use crate::server::tests::power_loss::record;

/// A file that this node writes.
#[derive(Debug)]
pub struct DiskFile {
    file: File,
    #[cfg(test)]
    record: Option<record::File>,
}

impl DiskFile {
    /// Opens or creates a file. Uses the spare descriptor if no other is free.
    pub fn open(path: &Path, options: &OpenOptions) -> io::Result<DiskFile> {
        let file = descriptors::open(path, options)?;
        Ok(DiskFile {
            #[cfg(test)]
            record: record::open(path, &file),
            file,
        })
    }

    /// Writes the data to the disk, and the metadata that is needed to read it.
    pub fn sync_data(&self) -> io::Result<()> {
        #[cfg(test)]
        let _synced = self.record.as_ref().map(record::File::begin_sync);
        self.file.sync_data()
    }

    /// Writes the data and all metadata to the disk.
    pub fn sync_all(&self) -> io::Result<()> {
        #[cfg(test)]
        let _synced = self.record.as_ref().map(record::File::begin_sync);
        self.file.sync_all()
    }

    /// Asks the kernel to write a range to the disk in the background.
    pub fn start_writeback(&self, range: Range<u64>) -> io::Result<()> {
        tuning::sync_range(&self.file, range, libc::SYNC_FILE_RANGE_WRITE)
    }

    /// Waits for [`DiskFile::start_writeback`] of a range. The range is still not safe from a power
    /// loss. Do not ignore an error: the next sync does not report it again.
    pub fn finish_writeback(&self, range: Range<u64>) -> io::Result<()> {
        #[cfg(test)]
        self.record.iter().for_each(|record| record.write_back(range.end - range.start));
        tuning::sync_range(&self.file, range, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
    }

    /// Changes the length of the file.
    pub fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)?;
        #[cfg(test)]
        self.record.iter().for_each(|record| record.set_len(bytes));
        Ok(())
    }
}

/// For operations that do not change the file.
impl Deref for DiskFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Write for &DiskFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = (&self.file).write_vectored(slices)?;
        #[cfg(test)]
        self.record.iter().for_each(|record| record.write(slices, written));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Creates a directory.
pub fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    #[cfg(test)]
    record::create_directory(path);
    Ok(())
}

/// Renames a file. If `to` exists, it is replaced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    #[cfg(test)]
    record::rename(from, to);
    Ok(())
}

/// Removes a file.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    #[cfg(test)]
    record::remove(path);
    Ok(())
}

/// Writes the names of new, renamed and removed files in a directory to the disk.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    #[cfg(test)]
    let _synced = record::begin_directory_sync(directory);
    descriptors::open(directory, OpenOptions::new().read(true))?.sync_all()
}
