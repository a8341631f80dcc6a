//! Preserves data that the node does not load and would otherwise destroy, so that an operator can
//! recover it. The data goes to the first unused name among `PATH.lost`, `PATH.lost.1`,
//! `PATH.lost.2` and so on. The node never reads or removes these files.

use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::{File, OpenMode, disk, parent};

/// Durably copies the tail of a file, starting at offset `at`. Returns the path of the copy.
pub fn copy_end(path: &Path, at: u64) -> io::Result<PathBuf> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(at))?;

    let (copy, end) = create(path)?;
    io::copy(&mut file, &mut &end).and_then(|_| end.sync_all()).inspect_err(|_| {
        // Otherwise each failed start would leave another incomplete copy.
        let _ = disk().remove(&copy);
    })?;

    disk().sync_directory(parent(&copy))?;
    Ok(copy)
}

/// Moves a non-empty file at `path` out of the way, so that a new file can take its name.
pub fn move_away(path: &Path) -> io::Result<()> {
    if !disk().metadata(path).is_ok_and(|metadata| metadata.is_file && metadata.bytes > 0) {
        return Ok(());
    }

    let (kept, _) = create(path)?;
    disk().rename(path, &kept).inspect_err(|_| _ = disk().remove(&kept))?;
    log::warn!("The AOF manifest does not name {}. It is now {}", path.display(), kept.display());
    Ok(())
}

/// Creates the first `.lost` file for `path` that does not exist yet.
fn create(path: &Path) -> io::Result<(PathBuf, File)> {
    let name = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 0 { ".lost".into() } else { format!(".lost.{number}") });
        PathBuf::from(name)
    };

    let mut number = 0;
    loop {
        match disk().open(&name(number), OpenMode::CreateNew) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|file| (name(number), file)),
        }
    }
}
