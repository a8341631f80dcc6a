//! The temporary files that keep a slow standby from filling the follower's memory or the source's
//! output buffer. They have no names, so they disappear even if the process is killed.

use std::env;
use std::io::{self, Seek, SeekFrom, Write};
use std::ops::Range;

use base::io::disk::space::SpaceGuard;
use base::io::disk::{Advice, File, disk};
use base::text::strerror;
use bytes::Bytes;

use crate::tool::{Result, ToolError};

/// A file that grows at its end, and can be shortened at both ends.
pub(super) struct ScratchFile {
    file: File,
    space: SpaceGuard,
    /// The offset of the file's first byte.
    origin: u64,
    kept: Range<u64>,
}

impl ScratchFile {
    pub(super) fn create(origin: u64) -> Result<ScratchFile> {
        let file = disk().create_unnamed(&env::temp_dir()).map_err(failure)?;
        Ok(ScratchFile { file, space: SpaceGuard::default(), origin, kept: origin..origin })
    }

    /// The offsets that can be read.
    pub(super) fn kept(&self) -> Range<u64> {
        self.kept.clone()
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.space.claim(&self.file, bytes.len()).map_err(failure)?;
        self.file.seek(SeekFrom::Start(self.kept.end - self.origin)).map_err(failure)?;
        (&self.file).write_all(bytes).map_err(failure)?;
        self.kept.end += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn read(&self, range: Range<u64>) -> Result<Bytes> {
        assert!(self.kept.start <= range.start && range.end <= self.kept.end);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut bytes, range.start - self.origin).map_err(failure)?;
        Ok(bytes.into())
    }

    pub(super) fn discard_from(&mut self, offset: u64) {
        self.kept.end = offset.clamp(self.kept.start, self.kept.end);
    }

    pub(super) fn discard_before(&mut self, offset: u64) {
        self.kept.start = offset.clamp(self.kept.start, self.kept.end);
        // If the file system cannot punch holes, the file grows until `space` stops it.
        _ = self.file.advise(Advice::PunchHole, 0..self.kept.start - self.origin);
    }
}

fn failure(error: io::Error) -> ToolError {
    ToolError::Transient(format!(
        "Cannot use a temporary file in {} (see TMPDIR): {}",
        env::temp_dir().display(),
        strerror(&error)
    ))
}
