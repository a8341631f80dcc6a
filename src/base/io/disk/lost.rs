//! Keeps bytes that the node does not load and would otherwise destroy. They go to a file with the
//! first free name of `PATH.lost`, `PATH.lost.1`, `PATH.lost.2` and so on. The node never reads or
//! removes such a file.

use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::{File, Mode, disk, parent};

/// Copies the end of a file, from the position `at` on. Returns the path of the copy, which is on
/// the disk.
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

/// Renames the file at `path` if it has bytes. So a new file can take its name.
pub fn move_away(path: &Path) -> io::Result<()> {
    if !disk().metadata(path).is_ok_and(|metadata| metadata.is_file && metadata.bytes > 0) {
        return Ok(());
    }
    let (kept, _) = create(path)?;
    disk().rename(path, &kept).inspect_err(|_| _ = disk().remove(&kept))?;
    log::warn!("The AOF manifest does not name {}. It is now {}", path.display(), kept.display());
    Ok(())
}

fn create(path: &Path) -> io::Result<(PathBuf, File)> {
    let name = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 0 { ".lost".into() } else { format!(".lost.{number}") });
        PathBuf::from(name)
    };
    let mut number = 0;
    loop {
        match disk().open(&name(number), Mode::CreateNew) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|file| (name(number), file)),
        }
    }
}
