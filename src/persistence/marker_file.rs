//! Empty files whose existence records a fact across restarts.

use std::io;
use std::path::Path;

use base::io::disk::{OpenMode, disk, parent};
use base::text::strerror;

/// Durably creates an empty file.
pub fn create_marker_file(path: &Path) -> io::Result<()> {
    let created = disk().open(path, OpenMode::EditOrCreate).and_then(|file| file.sync_all());
    created.and_then(|()| disk().sync_directory(parent(path))).map_err(|error| {
        let path = path.display();
        io::Error::other(format!("Can't create {path}: {}", strerror(&error)))
    })
}

/// Durably removes a file if it exists. A failure is only logged.
pub fn remove_marker_file(path: &Path) {
    if disk().exists(path)
        && let Err(error) = disk().remove(path).and_then(|()| disk().sync_directory(parent(path)))
    {
        log::warn!("Can't remove {}: {}", path.display(), strerror(&error));
    }
}
