//! `dir`: the directory that file names are relative to.
//!
//! Like Redis, the server changes its working directory to `dir`, so that it finds its files even
//! if the directory is renamed or it lacks permission to search a parent directory. An embedded
//! node must not change the working directory of its host process, so it joins file names to the
//! path of `dir` instead.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use base::io::disk::disk;
use base::text::{repr, strerror, until_nul};

use super::setting::{Before, Rewrite, Setting, SettingError};

/// The value of `dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// The absolute path.
    path: PathBuf,
    /// Whether this is the working directory of the process. Then a change of `dir` changes the
    /// working directory.
    of_process: bool,
}

impl Directory {
    /// The working directory of the process. Later changes of `dir` change the working directory.
    pub fn of_process() -> Self {
        Directory { of_process: true, ..Directory::default() }
    }

    /// The path to open for a file name.
    pub fn join(&self, name: &Path) -> PathBuf {
        // Callers sync the parent directory of the file. The prefix `./` gives a bare file name a
        // parent.
        if self.of_process { Path::new(".").join(name) } else { self.path.join(name) }
    }

    /// Reads the current path of the working directory, because the directory may have been
    /// renamed.
    pub(super) fn refresh(&mut self) {
        if self.of_process {
            *self = Directory::of_process();
        }
    }

    /// Changes back to this working directory after a change of `dir` was refused or undone.
    pub(super) fn restore(&self, now: &Directory) {
        if self.of_process && self != now {
            // As in Redis, the working directory stays unchanged if this fails.
            let _ = env::set_current_dir(&self.path);
        }
    }
}

/// The current working directory of the process.
impl Default for Directory {
    fn default() -> Self {
        Directory { path: env::current_dir().unwrap_or_default(), of_process: false }
    }
}

impl Setting for Directory {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "path of an existing directory".into()
    }

    fn parse(_: &(), args: &[&[u8]], before: Before<'_, Self>) -> Result<Self, SettingError> {
        let [dir] = args else { return Err("wrong number of arguments".into()) };
        let dir = Path::new(OsStr::from_bytes(until_nul(dir)));
        let entered = if before.value.of_process {
            // Change the directory now, because the next line may name a file relative to it.
            env::set_current_dir(dir).map(|()| Directory::of_process())
        } else if dir.as_os_str().is_empty() {
            Err(io::Error::from_raw_os_error(libc::ENOENT))
        } else {
            enter(&before.value.path.join(dir))
        };
        entered.map_err(|error| strerror(&error).into())
    }

    fn show(&self, _: &()) -> Vec<u8> {
        // The directory may have been renamed.
        let now = if self.of_process { env::current_dir().ok() } else { None };
        now.unwrap_or_else(|| self.path.clone()).into_os_string().into_encoded_bytes()
    }

    fn rewrite(&self, rule: &(), _: &Self) -> Rewrite {
        Rewrite::line(repr(&self.show(rule)), true)
    }
}

/// Resolves `dir` to its real path, and checks that the process may enter `dir`. The check reads
/// the metadata of `dir/.`, which needs the same permission as entering.
fn enter(dir: &Path) -> io::Result<Directory> {
    disk().metadata(&dir.join("."))?;
    Ok(Directory { path: disk().canonicalize(dir)?, of_process: false })
}
