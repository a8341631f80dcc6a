//! The data directory of a server with shards.
//!
//! ```text
//! shards.lock           locked while the server runs
//! shards/layout         the number of shards (`Layout`)
//! shards/no-aof-yet     exists until all shards have had an AOF
//! shards/0/, 1/, ...    the files of each shard, as on any cluster node
//! before-shards-TIME/   the files of the single node that the data came from
//! ```
//!
//! A resharding never edits these files. It builds `temp-reshard-new`, fsyncs and verifies it, and
//! then renames `shards` to `temp-reshard-old` and the new directory to `shards`. The second rename
//! is the commit: a start after a crash discards the new directory before it, and the old one after
//! it. The steps that follow the commit ([`DataDirectory::settle`]) can all be repeated.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base::io::descriptors::absolute;
use base::io::disk::{File, OpenMode, Replacement, TryLockError, disk, parent};
use base::text::strerror;
use base::{format, rng};
use cluster::NodeId;
use node::aof::{Aof, NewestFile};
use node::config::{Config, NodePurpose};
use node::shards::config::SHARDS_MAX;
use node::shards::{LocalShard, ShardSet};
use serde::{Deserialize, Serialize};

use crate::bus::shared_file;

const CURRENT: &str = "shards";
// Every start deletes these two, so they must not have names that an operator would give a copy.
const NEW: &str = "temp-reshard-new";
const OLD: &str = "temp-reshard-old";
const LOCK: &str = "shards.lock";
const LAYOUT: &str = "layout";
/// Exists until all shards have had an AOF. Only then may some of them lack one.
const NO_AOF_YET: &str = "no-aof-yet";
pub(super) const NODES_FILE: &str = "nodes.conf";

/// The contents of `shards/layout`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Layout {
    /// 1 only at the end of a merge.
    pub shards: usize,
    pub cluster_databases: u32,
    /// A random number in the node IDs, which exposes a shard directory of another layout.
    id: u32,
    /// While the imported files of a single node are still in place: the directory for them.
    pub move_imported_to: Option<String>,
}

impl Layout {
    pub fn new(shards: usize, config: &Config) -> Layout {
        let id = rng::Rng::from_entropy().next_u64() as u32;
        Layout { shards, cluster_databases: config.cluster_databases, id, move_imported_to: None }
    }

    pub fn node_id(&self, index: usize) -> NodeId {
        let digits = format!("{index:02}{:038x}", self.id);
        NodeId::parse(digits.as_bytes()).expect("these are 40 hex digits")
    }
}

/// Whether `dir` has the data of shards.
pub(super) fn is_sharded(config: &Config) -> bool {
    [CURRENT, OLD].iter().any(|name| {
        let root = config.path(name.as_bytes());
        disk().exists(&root.join(LAYOUT)) || disk().exists(&root.join("0").join(NODES_FILE))
    })
}

/// Keeps a single node from starting empty next to the data of shards.
pub(crate) fn refuse_if_sharded(config: &Config) -> io::Result<()> {
    let has_files = config.startup.keeps_snapshots || config.appendonly;
    let is_placeholder = config.startup.purpose == NodePurpose::Placeholder;
    if !has_files || is_placeholder || config.shard().is_some() || !is_sharded(config) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "The data in {} is divided into shards. Start with --shards, or once with --shards 1 to \
         merge it for a single node.",
        absolute(&config.path(CURRENT.as_bytes())).display()
    )))
}

/// The locked data directory.
pub(super) struct DataDirectory {
    /// The user's configuration.
    pub config: Config,
    _lock: File,
}

impl DataDirectory {
    pub fn lock(config: &Config) -> io::Result<DataDirectory> {
        let path = config.path(LOCK.as_bytes());
        let lock = disk().open(&path, OpenMode::EditOrCreate).map_err(failed("create", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(DataDirectory { config: config.clone(), _lock: lock }),
            Err(TryLockError::Error(error)) => Err(failed("lock", &path)(error)),
            Err(TryLockError::WouldBlock) => Err(io::Error::other(format!(
                "Another server is using the directory {}.",
                absolute(parent(&path)).display()
            ))),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.config.path(name.as_bytes())
    }

    /// The parent of the shards' directories.
    pub fn current(&self) -> PathBuf {
        self.path(CURRENT)
    }

    /// The configurations from which the paths of the shards' files below `root` follow.
    fn shard_configs(&self, root: &str, layout: &Layout) -> Vec<Config> {
        let set = ShardSet::new(layout.shards, self.config.clone(), self.path(root));
        (0..layout.shards).map(|index| LocalShard { index, set: set.clone() }.config("")).collect()
    }

    /// The data files and the AOF directory of a single node, as far as they exist.
    pub fn single_node_files(&self) -> Vec<PathBuf> {
        let config = &self.config;
        let names = [&config.dbfilename, &config.appendfilename, &config.appenddirname];
        names.iter().map(|name| config.path(name)).filter(|path| disk().exists(path)).collect()
    }

    /// Undoes or completes an interrupted resharding. Returns the layout, or `None` if the
    /// directory is empty or belongs to a single node.
    pub fn settle(&self) -> io::Result<Option<Layout>> {
        let current = self.current();
        if !disk().exists(&current) && disk().exists(&self.path(OLD)) {
            rename(&self.path(OLD), &current)?;
        }
        if !disk().exists(&current) {
            return remove_tree(&self.path(NEW)).map(|()| None);
        }

        let mut layout = self.read_layout()?;
        remove_tree(&self.path(NEW))?;
        remove_tree(&self.path(OLD))?;
        if layout.shards == 1 {
            return self.finish_merge().map(|()| None);
        }

        if let Some(name) = layout.move_imported_to.take() {
            self.move_imported_files(&self.path(&name))?;
            write_file(&current.join(LAYOUT), &format::encode_file(&layout))?;
        }
        self.refuse_single_node_files()?;
        Ok(Some(layout))
    }

    fn read_layout(&self) -> io::Result<Layout> {
        let path = self.current().join(LAYOUT);
        let text = disk().read(&path).map_err(failed("read", &path))?;
        let reason = match format::decode_file::<Layout>(&text) {
            Ok(layout) if (1..=SHARDS_MAX).contains(&layout.shards) => return Ok(layout),
            Ok(_) => "invalid number of shards".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(failed("read", &path)(io::Error::other(reason)))
    }

    /// Somebody has restored a file or run another server here, so either data may be the newer.
    fn refuse_single_node_files(&self) -> io::Result<()> {
        let Some(path) = self.single_node_files().pop() else { return Ok(()) };
        Err(io::Error::other(format!(
            "Both {} and {} contain data. Move the one that you do not want out of the directory.",
            absolute(&path).display(),
            absolute(&self.current()).display()
        )))
    }

    /// Moves the files to where neither a server nor a backup script takes them for current data.
    fn move_imported_files(&self, target: &Path) -> io::Result<()> {
        if !disk().exists(target) {
            create_directory(target)?;
        }
        let marker = Some(NewestFile::marker_path(&self.config)).filter(|path| disk().exists(path));
        for path in self.single_node_files().into_iter().chain(marker) {
            let moved = target.join(path.file_name().unwrap_or_default());
            if !disk().exists(&moved) {
                rename(&path, &moved)?;
            }
        }
        log::info!("The imported files are kept in {}.", absolute(target).display());
        Ok(())
    }

    fn finish_merge(&self) -> io::Result<()> {
        // The only file there has the `dbfilename` of the start that wrote it.
        let shard = self.current().join("0");
        let names = disk().list(&shard).map_err(failed("read", &shard))?;
        for name in names {
            self.refuse_single_node_files()?;
            rename(&shard.join(name), &self.config.path(&self.config.dbfilename))?;
        }

        rename(&self.current(), &self.path(NEW))?;
        remove_tree(&self.path(NEW))
    }

    /// Creates the empty directories for a new layout, and returns the configurations for them.
    pub fn begin_new(&self, layout: &Layout) -> io::Result<Vec<Config>> {
        let root = self.path(NEW);
        create_directory(&root)?;
        for index in 0..layout.shards {
            create_directory(&root.join(index.to_string()))?;
        }
        Ok(self.shard_configs(NEW, layout))
    }

    /// Replaces the current layout. All files of the new one must be durable.
    pub fn commit_new(&self, layout: &Layout) -> io::Result<()> {
        write_file(&self.path(NEW).join(LAYOUT), &format::encode_file(layout))?;
        if disk().exists(&self.current()) {
            rename(&self.current(), &self.path(OLD))?;
        }
        rename(&self.path(NEW), &self.current())
    }

    /// Whether any shard has an AOF, even a corrupt one.
    pub fn has_aof(&self, layout: &Layout) -> bool {
        self.shard_configs(CURRENT, layout)
            .iter()
            .any(|config| Aof::has_files(config).unwrap_or(true))
    }

    /// Whether the AOFs of all shards are known to be older than their RDB files.
    pub fn has_newer_snapshots(&self, layout: &Layout) -> bool {
        let configs = self.shard_configs(CURRENT, layout);
        configs.iter().all(|config| NewestFile::of(config) == NewestFile::Rdb)
    }

    /// Fails if a directory of the shards is a symbolic link. A resharding would replace the link,
    /// and so move the data off the volume that the operator has chosen for it.
    pub fn refuse_links(&self, layout: &Layout) -> io::Result<()> {
        let mut paths = vec![self.current()];
        for (index, config) in self.shard_configs(CURRENT, layout).iter().enumerate() {
            paths.push(self.current().join(index.to_string()));
            paths.push(config.path(&config.appenddirname));
        }

        for path in paths {
            let Ok(target) = disk().canonicalize(&path) else { continue };
            let name = path.file_name().unwrap_or_default();
            if target != disk().canonicalize(parent(&path))?.join(name) {
                return Err(io::Error::other(format!(
                    "{} is a symbolic link, which a resharding would replace with a directory on \
                     this volume. Start with --shards {}, or replace the link with the directory \
                     that it names. To use another volume, set 'dir'.",
                    absolute(&path).display(),
                    layout.shards
                )));
            }
        }
        Ok(())
    }

    /// Fails if a shard has an AOF under another name than the configured one, because a resharding
    /// would delete it unread.
    pub fn refuse_other_aofs(&self, layout: &Layout) -> io::Result<()> {
        let entries = |directory: &Path| -> Vec<PathBuf> {
            let names = disk().list(directory).unwrap_or_default();
            names.iter().map(|name| directory.join(name)).collect()
        };

        for config in self.shard_configs(CURRENT, layout) {
            // An interrupted update leaves a temporary manifest behind.
            let own = ["/", "/temp-"].map(|prefix| {
                let parts: [&[u8]; 4] = [
                    &config.appenddirname,
                    prefix.as_bytes(),
                    &config.appendfilename,
                    b".manifest",
                ];
                config.path(&parts.concat())
            });

            let directories = entries(&config.path(b""));
            for path in directories.iter().flat_map(|directory| entries(directory.as_path())) {
                if path.extension().is_some_and(|end| end == "manifest") && !own.contains(&path) {
                    return Err(io::Error::other(format!(
                        "{} belongs to an AOF that a resharding would delete unread. Set \
                         appenddirname and appendfilename to match it, or move that AOF away.",
                        absolute(&path).display()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Fails if a shard lacks a file, because a node would take that for an empty dataset or fall
    /// back to an old snapshot. Call [`DataDirectory::on_aofs_complete`] once all have an AOF.
    pub fn check_files(&self, layout: &Layout) -> io::Result<()> {
        let marker = self.current().join(NO_AOF_YET);
        let is_marked = disk().exists(&marker);
        let has_aof = self.has_aof(layout);
        let needs_aof = self.config.appendonly && has_aof && !is_marked;

        let configs = self.shard_configs(CURRENT, layout);
        for (index, config) in configs.iter().enumerate() {
            let nodes_file = disk().metadata(&config.path(NODES_FILE.as_bytes()));
            if !nodes_file.is_ok_and(|file| file.bytes > 0) {
                return Err(self.incomplete(index, "its nodes.conf is missing"));
            }
            if needs_aof && !Aof::can_load(config) {
                return Err(self.incomplete(index, "it has no usable AOF, unlike other shards"));
            }
            if !needs_aof && !disk().exists(&config.path(&config.dbfilename)) {
                return Err(self.incomplete(index, "its RDB file (dbfilename) is missing"));
            }
        }

        // One copy is enough. Without any, the shards would drop their search indexes.
        if !configs.iter().any(|config| shared_file::exists(&config.path(NODES_FILE.as_bytes()))) {
            return Err(self.incomplete(0, "its nodes.conf.shared is missing"));
        }

        let is_in_conflict = |config| NewestFile::of(config) == NewestFile::Unknown;
        if self.config.appendonly && configs.iter().any(is_in_conflict) {
            return Err(self.conflict());
        }

        // CONFIG SET may enable the AOF later, and a crash may leave only some shards with one.
        if !has_aof && !is_marked {
            let written = write_file(&marker, b"");
            if self.config.appendonly {
                written?;
            }
        }
        Ok(())
    }

    /// The error for [`NewestFile::Unknown`]. The choice must be the same for all shards.
    fn conflict(&self) -> io::Error {
        let root = absolute(&self.current());
        let marker = NewestFile::marker_path(&self.config);
        io::Error::other(format!(
            "The RDB files of the shards were saved while the AOF was disabled, and they and the \
             AOFs may each have writes that the others lack. To load the AOFs, remove {} from the \
             directories of all shards in {}. To load the RDB files, move {} out of all of them.",
            marker.file_name().unwrap_or_default().display(),
            root.display(),
            String::from_utf8_lossy(&self.config.appenddirname),
        ))
    }

    /// From now on, a shard that has no AOF has lost it.
    pub fn on_aofs_complete(&self) -> io::Result<()> {
        let marker = self.current().join(NO_AOF_YET);
        if disk().exists(&marker) {
            remove_tree(&marker)?;
            sync_parent(&marker)?;
        }
        Ok(())
    }

    /// The error for a shard that cannot be loaded.
    pub fn incomplete(&self, index: usize, reason: &str) -> io::Error {
        io::Error::other(format!(
            "Can't load the shard in {}: {reason}. The server does not start with a part of its \
             keys. Restore that directory, or move all shards away and restore a backup.",
            absolute(&self.current().join(index.to_string())).display()
        ))
    }
}

/// Returns a function that adds the action and the path to an error.
pub(super) fn failed(action: &str, path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let message = format!("Can't {action} {}: {}", absolute(path).display(), strerror(&error));
        io::Error::new(error.kind(), message)
    }
}

/// Durably creates or replaces a file.
pub(super) fn write_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let new = Replacement::with(path.with_added_extension("tmp"), contents);
    let committed = new.and_then(|new| new.commit(path));
    committed.map(drop).map_err(io::Error::from).map_err(failed("write", path))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    disk().sync_directory(parent(path)).map_err(failed("fsync", parent(path)))
}

fn create_directory(path: &Path) -> io::Result<()> {
    disk().create_directory(path).map_err(failed("create", path))?;
    sync_parent(path)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    disk().rename(from, to).map_err(failed("rename", from))?;
    sync_parent(to)?;
    sync_parent(from)
}

/// Removes a file, or a directory with its contents. A symbolic link is not followed.
fn remove_tree(path: &Path) -> io::Result<()> {
    match disk().remove(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => {
            let Ok(names) = disk().list(path) else { return Err(failed("remove", path)(error)) };
            for name in names {
                remove_tree(&path.join(name))?;
            }
            disk().remove_directory(path).map_err(failed("remove", path))
        }
    }
}
