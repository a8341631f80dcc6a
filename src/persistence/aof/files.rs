//! Manages the AOF directory: the manifest and the *parts* that it lists, which are the base file
//! and the incremental files. The contents of the parts are not read here.
//!
//! A new part is on disk before the manifest lists it, and never overwrites a file that the
//! manifest does not list. Parts that a rewrite has replaced may be missing.
//!
//! Once the AOF has checksums (`checksum.rs`), its manifest ends with a comment that contains a
//! checksum too. Otherwise a single flipped bit could turn the current incremental file into a
//! replaced one.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use base::integrity::{corrupt_file, verify_checksum_line, with_checksum_line};
use base::io::descriptors::shell_word;
use base::io::disk::{File, OpenMode, Replacement, disk, lost, parent};
use base::text::strerror;
use config::Config;

use super::checksum::BaseChecksums;
use super::manifest::{AofPart, BaseFormat, Manifest};
use super::{HEAD_BYTES, begins_with_snapshot, synced_length};

/// Begins the last line of a manifest with a checksum.
pub(super) const CHECKSUM_LABEL: &str = "# redis-rust checksum ";
/// Marks the manifest of a backup, whose last part is incomplete unless it ends with a seal.
pub(super) const SEALED_BACKUP_LINE: &[u8] = b"# redis-rust sealed backup\n";

/// Whose files are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofSource {
    Own,
    /// `preload-file` names them. They are never modified.
    Preload {
        is_sealed_backup: bool,
    },
}

/// The manifest and its directory.
#[derive(Debug)]
pub struct AofFiles {
    pub source: AofSource,
    /// The directory (appenddirname).
    dir: PathBuf,
    /// The prefix of all file names (appendfilename).
    prefix: Vec<u8>,
    /// Where a single-file AOF from Redis 6 would be.
    old_file: PathBuf,
    /// Whether `old_file` is the base, and has not moved into the directory yet.
    is_upgrading: bool,
    manifest: Manifest,
    /// Whether the current incremental file is waiting for its first base. Until then it is not
    /// listed, because the manifest on disk describes older data.
    waits_for_base: bool,
    /// Whether the manifest is saved with checksums.
    has_checksums: bool,
    /// Whether the manifest on disk contradicts its checksum.
    has_wrong_checksum: bool,
}

/// A part that must be loaded.
#[derive(Clone, Debug)]
pub struct PartFile {
    /// The file's name in the directory.
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    pub is_base: bool,
}

impl AofFiles {
    /// Reads the manifest, if it exists.
    pub fn open(config: &Config) -> io::Result<AofFiles> {
        let mut files = AofFiles::unread(config);
        files.read()?;
        Ok(files)
    }

    /// Finds the parts to load, without modifying any file. A Redis 6 AOF, which lives directly in
    /// `dir`, becomes the base.
    pub fn for_load(config: &Config) -> io::Result<AofFiles> {
        let mut files = AofFiles::open(config)?;
        let AofFiles { manifest, prefix, .. } = &files;
        if manifest.is_empty() {
            files.refuse_unlisted_parts()?;
        }

        // A crash may have interrupted `finish_upgrade` after the manifest was written.
        let is_interrupted = manifest.incr_files().is_empty()
            && manifest.base().is_some_and(|base| base.name == *prefix)
            && !disk().exists(&files.path(prefix));
        if disk().exists(&files.old_file) && (manifest.is_empty() || is_interrupted) {
            files.manifest.take_over(&files.prefix);
            files.is_upgrading = true;
        }
        Ok(files)
    }

    /// Finds the parts that `preload-file` names. A single file counts as a base.
    pub fn for_preload(config: &Config) -> io::Result<AofFiles> {
        let (format, path) = config.preload_file.split_at("aof:".len());
        let path = config.path(path);
        let name = path.file_name().unwrap_or_default().as_bytes();
        let failure = |error| with_context("Can't preload", &path)(error);

        let mut head = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
        read.map_err(failure)?;
        if format == b"rdb:" && !begins_with_snapshot(&head) {
            return Err(failure(io::Error::other("it is not an RDB file")));
        }

        let mut files = AofFiles { dir: parent(&path).to_owned(), ..AofFiles::unread(config) };
        let mut is_sealed_backup = false;
        if format == b"aof:"
            && let Some(prefix) = name.strip_suffix(b".manifest")
        {
            files.prefix = prefix.to_vec();
            files.read()?;
            let text = disk().read(&path).map_err(failure)?;
            let mut lines = text.split_inclusive(|&byte| byte == b'\n');
            is_sealed_backup = lines.any(|line| line == SEALED_BACKUP_LINE);
        } else {
            files.manifest.take_over(name);
        }

        if head.is_empty() || files.manifest.is_empty() {
            return Err(failure(io::Error::other("it is empty")));
        }
        Ok(AofFiles { source: AofSource::Preload { is_sealed_backup }, ..files })
    }

    /// The paths of the parts that the manifest lists. Errors are left for the load to report.
    pub fn part_paths(config: &Config) -> Vec<PathBuf> {
        let files = AofFiles::unread(config);
        let text = disk().read(&files.manifest_path()).unwrap_or_default();
        let manifest = Manifest::parse(&text).unwrap_or_default();
        manifest.parts().map(|part| files.path(&part.name)).collect()
    }

    /// The paths of all existing parts, whether listed or not, followed by that of the manifest.
    pub fn existing_paths(&self) -> Vec<PathBuf> {
        let names = disk().list(&self.dir).unwrap_or_default();
        let parts = names.iter().filter(|name| self.part_number(name.as_bytes()).is_some());
        let others = [self.old_file.clone(), self.manifest_path()];
        let paths = parts.map(|name| self.dir.join(name)).chain(others);
        paths.filter(|path| disk().exists(path)).collect()
    }

    /// Returns files with an empty manifest, without using the disk.
    pub fn unread(config: &Config) -> AofFiles {
        AofFiles {
            source: AofSource::Own,
            dir: config.path(&config.appenddirname),
            prefix: config.appendfilename.clone(),
            old_file: config.path(&config.appendfilename),
            is_upgrading: false,
            manifest: Manifest::default(),
            waits_for_base: false,
            has_checksums: false,
            has_wrong_checksum: false,
        }
    }

    /// Reads the manifest, if it exists.
    pub fn read(&mut self) -> io::Result<()> {
        let path = self.manifest_path();
        let text = match disk().read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                let message = format!(
                    "Fatal error: can't open the AOF manifest file {} for reading: {}",
                    path.display(),
                    strerror(&error)
                );
                return Err(io::Error::new(error.kind(), message));
            }
        };

        self.manifest = Manifest::parse(&text).map_err(|error| {
            // The last line of the report becomes the error, and the others are logged.
            let mut lines = error.report();
            let last = lines.pop().unwrap_or_default();
            for line in &lines {
                log::warn!("{line}");
            }
            let remedy = self.manifest_remedy();
            corrupt_file(format!("{}: {}. {remedy}", last.trim_end(), path.display()))
        })?;

        let verified = verify_checksum_line(&text, CHECKSUM_LABEL);
        self.has_checksums |= matches!(verified, Ok(Some(_)));
        self.has_wrong_checksum = verified.is_err();
        Ok(())
    }

    pub fn has_checksums(&self) -> bool {
        self.has_checksums
    }

    /// The path of the manifest, if that contradicts its checksum.
    pub fn edited_manifest(&self) -> Option<PathBuf> {
        self.has_wrong_checksum.then(|| self.manifest_path())
    }

    /// Call this after loading files that contradict their checksums. [`AofFiles::add_checksums`]
    /// then saves the manifest again.
    pub fn forget_checksums(&mut self) {
        self.has_checksums = false;
        self.manifest.set_base_checksums(None);
    }

    /// Call this before writing a seal. From then on, the manifest has checksums too.
    pub fn add_checksums(&mut self) {
        let had_checksums = std::mem::replace(&mut self.has_checksums, true);
        if !had_checksums
            && !self.waits_for_base
            && let Err(error) = self.save(self.manifest.clone())
        {
            // The old manifest is still valid, and the next rewrite replaces it.
            log::warn!("{error}");
        }
    }

    /// Call this at startup if there is no manifest. Fails if non-empty parts exist, because the
    /// node would otherwise start without their data and then replace them.
    fn refuse_unlisted_parts(&self) -> io::Result<()> {
        let was_being_created = disk().exists(&self.creation_mark());
        for entry in disk().list(&self.dir).unwrap_or_default() {
            let Some(number) = self.part_number(entry.as_bytes()) else { continue };
            let path = self.dir.join(entry);
            let is_empty = disk().metadata(&path).is_ok_and(|metadata| metadata.bytes == 0);
            if is_empty || (was_being_created && number == 1) {
                continue;
            }
            return Err(corrupt_file(format!(
                "The AOF manifest {} is missing, but {} exists. {}",
                self.manifest_path().display(),
                path.display(),
                self.manifest_remedy()
            )));
        }
        Ok(())
    }

    /// The advice for a missing or corrupt manifest.
    fn manifest_remedy(&self) -> String {
        format!(
            "Restore the manifest, or write it: a line 'file <name> seq <number> type b' for the \
             newest base, then such a line with 'type i' for each incr file that this base has \
             not replaced. {}",
            self.how_to_drop_parts(0)
        )
    }

    /// Tells the operator how to start without the part number `index`. Later parts depend on the
    /// dropped part, so the advice drops them too.
    pub fn how_to_drop_parts(&self, index: usize) -> String {
        let dir = shell_word(&self.dir);
        let manifest = shell_word(&self.manifest_path());
        let old_file = shell_word(&self.old_file);
        if self.is_upgrading {
            format!("To start without this data, use: mv {old_file} {old_file}.old")
        } else if index == 0 {
            // Removing all lines would leave an empty manifest, which also prevents startup.
            format!("To start without this data, use: mv {dir} {dir}.old")
        } else {
            format!(
                "To start without this data, remove the file's line and all later lines from \
                 {manifest}, then use ./redis-check-aof {manifest}"
            )
        }
    }

    /// The sequence number in the name of a part. `None` for other files.
    fn part_number(&self, name: &[u8]) -> Option<u64> {
        let rest = str::from_utf8(name.strip_prefix(&self.prefix[..])?).ok()?;
        if rest.is_empty() {
            // A Redis 6 AOF keeps its name.
            return Some(0);
        }
        let (number, kind) = rest.strip_prefix('.')?.split_once('.')?;
        match kind {
            "base.rdb" | "base.aof" | "incr.aof" => number.parse().ok(),
            _ => None,
        }
    }

    /// Whether the manifest or a part was removed.
    pub fn lacks_file(&self) -> bool {
        let parts = self.manifest.parts().map(|part| self.path(&part.name));
        parts.chain([self.manifest_path()]).any(|path| {
            disk().metadata(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        })
    }

    /// Whether `file`, the last incremental file, has been deleted or replaced on disk.
    pub fn lacks_incr_file(&self, file: &File) -> bool {
        let Some(last) = self.manifest.incr_files().last() else { return false };
        match (disk().metadata(&self.path(&last.name)), file.metadata()) {
            (Ok(named), Ok(open)) => named.id != open.id,
            (Err(error), _) | (_, Err(error)) => matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
            ),
        }
    }

    /// If the base is a Redis 6 AOF, moves it into the directory (Redis: aofUpgradePrepare). Call
    /// this after the file has been loaded.
    pub fn finish_upgrade(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.is_upgrading) {
            return Ok(());
        }

        self.save(self.manifest.clone())?;
        let old = &self.old_file;
        let new = self.path(&self.prefix);
        disk()
            .rename(old, &new)
            .and_then(|()| disk().sync_directory(&self.dir))
            .map_err(with_context("Error trying to move the old AOF file", old))?;

        log::info!(
            "Successfully migrated an old-style AOF file ({}) into the AOF directory ({}).",
            old.display(),
            self.dir.display()
        );
        Ok(())
    }

    /// Creates the directory if it does not exist.
    pub fn make_directory(&self) -> io::Result<()> {
        let parent = parent(&self.dir);
        let made = disk().create_directory(&self.dir).and_then(|()| disk().sync_directory(parent));
        match made {
            Err(error)
                if error.kind() == ErrorKind::AlreadyExists
                    && disk().metadata(&self.dir).is_ok_and(|dir| dir.is_directory) =>
            {
                Ok(())
            }
            made => made.map_err(with_context("Can't open or create append-only dir", &self.dir)),
        }
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The path of a file in the directory.
    pub fn path(&self, name: &[u8]) -> PathBuf {
        self.dir.join(OsStr::from_bytes(name))
    }

    fn manifest_path(&self) -> PathBuf {
        self.path(&[&self.prefix, &b".manifest"[..]].concat())
    }

    fn temporary_manifest(&self) -> PathBuf {
        self.path(&[b"temp-", &self.prefix[..], b".manifest"].concat())
    }

    /// An empty file that exists from before the first part is renamed until the first manifest is
    /// on disk. It tells the next startup that the manifest was never written, rather than lost.
    /// The temporary manifest cannot serve this purpose, because a failed save removes it before
    /// the parts.
    fn creation_mark(&self) -> PathBuf {
        self.path(&[b"temp-", &self.prefix[..], b".new"].concat())
    }

    /// Returns the parts to load, in order. Fails if a part is missing.
    pub fn parts(&self) -> io::Result<Vec<PartFile>> {
        let part_file = |(index, part): (usize, &AofPart)| {
            let name = String::from_utf8_lossy(&part.name);
            let path =
                if self.is_upgrading { self.old_file.clone() } else { self.path(&part.name) };
            let metadata = disk().metadata(&path).map_err(|error| {
                let reason = strerror(&error);
                let message = format!(
                    "Unable to obtain the AOF file {name} length. stat: {reason}. Restore the file \
                     from a backup. {}",
                    self.how_to_drop_parts(index)
                );
                match error.kind() {
                    ErrorKind::NotFound => corrupt_file(message),
                    kind => io::Error::new(kind, message),
                }
            })?;
            let is_base = index == 0 && self.manifest.base().is_some();
            Ok(PartFile { name: name.into_owned(), path, bytes: metadata.bytes, is_base })
        };
        self.manifest.parts().enumerate().map(part_file).collect()
    }

    /// Replaces the manifest, first on the disk, then in memory.
    fn save(&mut self, manifest: Manifest) -> io::Result<()> {
        let path = self.manifest_path();
        let unsaved =
            |error| with_context("Error trying to write the AOF manifest file", &path)(error);

        // The parts that the manifest names must be on the disk before it.
        disk().sync_directory(&self.dir).map_err(unsaved)?;
        let mut text = manifest.to_text();
        if self.has_checksums {
            text = with_checksum_line(&text, CHECKSUM_LABEL);
        }
        let new = Replacement::with(self.temporary_manifest(), &text);
        new.and_then(|new| new.sync()?.rename(&path)).map_err(|failure| unsaved(failure.error))?;

        // From now on the new manifest is in use, even if the sync of the directory fails.
        self.manifest = manifest;
        disk().sync_directory(&self.dir).map_err(unsaved)
    }

    /// Fsyncs all parts and their directory entries. Call this after a load, before modifying any
    /// file. A killed process may have left them unsynced, and the workers only sync what they
    /// write.
    pub fn sync_parts(&self) -> io::Result<()> {
        let message = "Can't sync the append-only file";
        for PartFile { path, .. } in self.parts()? {
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(with_context(message, &path))?;
        }
        let sync = |dir| disk().sync_directory(dir).map_err(with_context(message, dir));
        sync(&self.dir).and_then(|()| sync(parent(&self.dir)))
    }

    /// Opens the last incremental file, or creates the first one. Also returns its name.
    pub fn open_incr_file(&mut self) -> io::Result<(File, String)> {
        let Some(last) = self.manifest.incr_files().last() else { return self.begin_incr_file() };
        let name = String::from_utf8_lossy(&last.name).into_owned();
        let file = self.append_to(&last.name)?;
        synced_length::limit_to_file(&file);
        Ok((file, name))
    }

    /// Keeps new incremental files out of the manifest until they have a base.
    pub fn wait_for_base(&mut self) {
        self.waits_for_base = true;
    }

    /// Whether the manifest belongs to older data.
    pub fn waits_for_base(&self) -> bool {
        self.waits_for_base
    }

    /// Removes the incremental file that is waiting for its base, if there is one.
    pub fn remove_temporary_incr_file(&self) {
        let _ = disk().remove(&self.path(&self.temporary_incr_file()));
    }

    /// Removes the temporary files of a killed node. An incremental file that never got its base is
    /// kept under another name, because no other file has its changes.
    pub fn remove_leftovers(&self) {
        // If it cannot be renamed, it stays where it is.
        if self.free_name(&self.temporary_incr_file()).is_ok() {
            self.remove_temporary_incr_file();
        }
        self.clean_up(&self.manifest);
        let _ = disk().remove(&self.creation_mark());
    }

    /// Cleans up after an attempt to save the manifest `wanted`. Removes the parts that only
    /// `wanted` names, and the temporary manifest.
    fn clean_up(&self, wanted: &Manifest) {
        let unused =
            wanted.parts().filter(|part| !self.manifest.parts().any(|listed| listed == *part));
        for path in unused.map(|part| self.path(&part.name)).chain([self.temporary_manifest()]) {
            // The file may not exist.
            let _ = disk().remove(&path);
        }
    }

    /// Creates an incremental file whose base does not exist yet. Also returns its name.
    fn begin_before_base(&mut self) -> io::Result<(File, String)> {
        self.make_directory()?;
        // New parts must not reuse names from the manifest on disk. If that manifest is corrupt,
        // the one in memory is sufficient.
        if let Err(error) = self.read()
            && self.manifest.is_empty()
        {
            return Err(error);
        }

        let name = self.temporary_incr_file();
        // An earlier attempt may have left bytes that belong to another base.
        let file = self.create_empty(&name)?;
        Ok((file, String::from_utf8_lossy(&name).into_owned()))
    }

    fn temporary_incr_file(&self) -> Vec<u8> {
        [b"temp-", &self.prefix[..], b".incr"].concat()
    }

    /// The size of all parts except the current incremental file.
    pub fn other_bytes(&self) -> u64 {
        let parts = self.parts().unwrap_or_default();
        let earlier_count = parts.len().saturating_sub(1);
        if self.waits_for_base {
            0
        } else {
            parts[..earlier_count].iter().map(|part| part.bytes).sum()
        }
    }

    /// Creates a new incremental file and adds it to the manifest. Also returns its name.
    pub fn begin_incr_file(&mut self) -> io::Result<(File, String)> {
        if self.waits_for_base {
            return self.begin_before_base();
        }

        let mut manifest = self.manifest.clone();
        let name = manifest.add_incr_file(&self.prefix).name.clone();
        let file = self.create_empty(&name)?;
        self.save(manifest.clone()).inspect_err(|_| self.clean_up(&manifest))?;
        Ok((file, String::from_utf8_lossy(&name).into_owned()))
    }

    fn create_empty(&self, name: &[u8]) -> io::Result<File> {
        self.free_name(name)?;
        let file = self.append_to(name)?;
        synced_length::limit_to_file(&file);
        Ok(file)
    }

    /// Moves any file with this name out of the way. One can be left by a crash, or by a manifest
    /// that has lost a line.
    fn free_name(&self, name: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        lost::move_away(&path).map_err(with_context("Can't rename the file", &path))
    }

    fn append_to(&self, name: &[u8]) -> io::Result<File> {
        let path = self.path(name);
        disk()
            .open(&path, OpenMode::Append)
            .map_err(with_context("Can't open the append-only file", &path))
    }

    /// Makes the file `written`, which must be complete and fsynced, the new base. It replaces all
    /// parts except the last `kept` incremental files. Returns the base's new name. On error,
    /// `written` is removed.
    pub fn replace_base(
        &mut self,
        written: &Path,
        format: BaseFormat,
        kept: usize,
        checksums: Option<BaseChecksums>,
    ) -> io::Result<String> {
        let mut manifest = self.manifest.clone();
        manifest.set_base_checksums(if self.has_checksums { checksums } else { None });
        let name = manifest.replace_base(&self.prefix, format).name.clone();
        manifest.retire_incr_files(if self.waits_for_base { 0 } else { kept });
        if self.waits_for_base {
            manifest.add_incr_file(&self.prefix);
        }

        let new_parts =
            manifest.parts().filter(|part| self.manifest.parts().all(|listed| listed != *part));
        let freed = new_parts.map(|part| &part.name).try_for_each(|name| self.free_name(name));
        freed.inspect_err(|_| _ = disk().remove(written))?;
        self.install(written, &name, manifest.clone()).inspect_err(|_| {
            // The file may have its new name already.
            let _ = disk().remove(written);
            self.clean_up(&manifest);
        })?;

        self.waits_for_base = false;
        Ok(String::from_utf8_lossy(&name).into_owned())
    }

    /// Gives the new parts their names, and saves the manifest that lists them.
    fn install(&mut self, written: &Path, base: &[u8], manifest: Manifest) -> io::Result<()> {
        if self.manifest.is_empty() {
            let mark = self.creation_mark();
            disk()
                .open(&mark, OpenMode::Append)
                .map(drop)
                .and_then(|()| disk().sync_directory(&self.dir))
                .map_err(with_context("Can't open the AOF manifest file", &mark))?;
        }

        if self.waits_for_base
            && let Some(last) = manifest.incr_files().last()
        {
            let incr_file = self.path(&last.name);
            let message = "Error trying to rename the temporary AOF incr file";
            let renamed = disk().rename(&self.path(&self.temporary_incr_file()), &incr_file);
            renamed.map_err(with_context(message, &incr_file))?;
        }

        disk()
            .rename(written, &self.path(base))
            .map_err(with_context("Error trying to rename the temporary AOF base file", written))?;
        self.save(manifest)?;
        // Only the first base has a mark.
        let _ = disk().remove(&self.creation_mark());
        Ok(())
    }

    /// Deletes the replaced parts first and their manifest lines second, so that after a crash the
    /// manifest still lists every remaining part. After an error, the next rewrite tries again.
    ///
    /// Returns the deleted files still open, because closing them frees their space and can be
    /// slow.
    pub fn remove_history(&mut self) -> Vec<File> {
        self.try_remove_history().inspect_err(|error| log::warn!("{error}")).unwrap_or_default()
    }

    fn try_remove_history(&mut self) -> io::Result<Vec<File>> {
        let mut removed = Vec::new();
        // Redis may give a new incremental file the name of a history file.
        let is_unused = |old: &&AofPart| self.manifest.parts().all(|part| part.name != old.name);
        for part in self.manifest.history().iter().filter(is_unused) {
            let name = String::from_utf8_lossy(&part.name);
            let path = self.path(&part.name);
            log::info!("Removing the history file {name} in the background");
            removed.extend(File::open(&path));
            if let Err(error) = disk().remove(&path)
                && error.kind() != ErrorKind::NotFound
            {
                return Err(with_context("Can't remove the history file", &path)(error));
            }
        }

        if !self.manifest.history().is_empty() {
            let mut manifest = self.manifest.clone();
            manifest.forget_history();
            self.save(manifest).inspect_err(|_| self.clean_up(&self.manifest))?;
        }
        Ok(removed)
    }
}

/// Returns a closure for `map_err` that prefixes an error with a message and a path.
fn with_context<'a>(message: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> io::Error + 'a {
    move |error| {
        io::Error::new(error.kind(), format!("{message} {}: {}", path.display(), strerror(&error)))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn open(dir: &Path) -> AofFiles {
        AofFiles::for_load(&Config::default().dir(dir).expect("a directory")).expect("files")
    }

    fn names(files: &AofFiles) -> Vec<String> {
        files.parts().expect("all parts").into_iter().map(|part| part.name).collect()
    }

    #[test]
    fn a_rewrite_replaces_all_parts_but_the_newest() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut files = open(dir.path());
        assert!(files.manifest().is_empty());
        files.make_directory().expect("a directory");
        assert_eq!(files.open_incr_file().expect("a file").1, "appendonly.aof.1.incr.aof");
        assert_eq!(files.open_incr_file().expect("a file").1, "appendonly.aof.1.incr.aof");
        files.begin_incr_file().expect("a file");
        let written = dir.path().join("temporary");
        fs::write(&written, "base").expect("a file");
        let base = files.replace_base(&written, BaseFormat::Rdb, 1, None).expect("a base");
        let expected = [&*base, "appendonly.aof.2.incr.aof"];
        assert_eq!(names(&files), expected);
        assert_eq!(files.try_remove_history().expect("a manifest").len(), 1);
        assert!(!files.path(b"appendonly.aof.1.incr.aof").exists());
        assert_eq!(names(&open(dir.path())), expected);
        fs::remove_file(files.path(base.as_bytes())).expect("a file");
        let error = files.parts().expect_err("a part is missing").to_string();
        assert!(error.contains("1.base.rdb length. stat: No such file or directory"), "{error}");
    }

    #[test]
    fn the_manifest_lists_an_incr_file_after_its_first_base() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut files = open(dir.path());
        files.make_directory().expect("a directory");
        files.wait_for_base();
        files.begin_incr_file().expect("a file");
        assert!(open(dir.path()).manifest().is_empty());
        files.begin_incr_file().expect("a file");
        let written = dir.path().join("temporary");
        fs::write(&written, "base").expect("a file");
        files.replace_base(&written, BaseFormat::Rdb, 1, None).expect("a base");
        let expected = ["appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof"];
        assert_eq!(names(&open(dir.path())), expected);
    }

    #[test]
    fn a_history_file_stays_if_it_is_also_an_incr_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = open(dir.path());
        files.make_directory().expect("a directory");
        fs::write(files.path(b"a"), "commands").expect("a file");
        fs::write(files.manifest_path(), "file a seq 1 type h\nfile a seq 1 type i\n")
            .expect("a file");
        open(dir.path()).try_remove_history().expect("a manifest");
        assert_eq!(names(&open(dir.path())), ["a"]);
    }

    #[test]
    fn a_file_of_redis_6_becomes_the_base() {
        let dir = tempfile::tempdir().expect("a directory");
        let old = dir.path().join("appendonly.aof");
        fs::write(&old, "commands").expect("a file");
        let mut files = open(dir.path());
        assert_eq!(names(&files), ["appendonly.aof"]);
        files.make_directory().and_then(|()| files.finish_upgrade()).expect("a manifest");
        assert!(!old.exists());
        // A crash happened after the manifest was written and before the file was moved.
        fs::rename(files.path(b"appendonly.aof"), &old).expect("a file");
        open(dir.path()).finish_upgrade().expect("a manifest");
        assert!(!old.exists());
        // A later file with the old name is not touched.
        fs::write(&old, "other").expect("a file");
        open(dir.path()).finish_upgrade().expect("a manifest");
        assert!(old.exists());
    }
}
