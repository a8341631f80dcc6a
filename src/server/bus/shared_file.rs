//! The file that persists the cluster-wide *items*, such as users, directives and function
//! libraries (`cluster/protocol/shared/`). It is stored next to nodes.conf and covered by that
//! file's lock. Only its owner can read it, because it contains password hashes.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base::format;
use base::io::disk::{Replacement, disk};
use base::text::strerror;
use cluster::shared::{self, Items};
use cluster::{Cluster, NodeId};
use config::Config;

use super::nodes_file::is_file_of;
use super::second_copy;

fn path_beside(nodes_conf: &Path) -> PathBuf {
    nodes_conf.with_added_extension("shared")
}

/// Reads the items of the node whose nodes.conf contains `nodes_text`, and returns whether their
/// file was corrupt. That is an error unless the second copy is intact, because starting without
/// the items could bring back a deleted user.
pub(super) fn load(
    nodes_conf: &Path,
    nodes_text: &[u8],
    config: &Config,
) -> io::Result<(Items, bool)> {
    let path = path_beside(nodes_conf);
    let (read, was_corrupt) = match disk().read(&path) {
        Ok(text) => {
            let (read, was_corrupt) = read_and_repair(&path, &text, config);
            (read.map_err(|error| error.to_string()), was_corrupt)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok((Items::default(), false)),
        Err(error) => (Err(strerror(&error)), false),
    };

    let path = path.display();
    match read {
        Ok((node, items)) if is_file_of(nodes_text, node.as_str()) => Ok((items, was_corrupt)),
        Ok((node, _)) => {
            log::warn!(
                "Ignoring the cluster-wide settings in \"{path}\": they belong to node {node}."
            );
            Ok((Items::default(), was_corrupt))
        }
        Err(reason) => Err(io::Error::other(format!(
            "Cannot read the cluster-wide settings in \"{path}\": {reason}. Without this file, the \
             node gets them from the other nodes."
        ))),
    }
}

/// Parses `text`, the contents of the file. If the file or its copy is corrupt, overwrites it with
/// the other, and returns whether that was the file. After a failure, the next start tries again.
fn read_and_repair(
    path: &Path,
    text: &[u8],
    config: &Config,
) -> (Result<(NodeId, Items), format::Error>, bool) {
    let read = shared::read_file(text);
    let copy = second_copy::read(path).unwrap_or_default();
    if read.is_ok() && copy != text {
        let _ = second_copy::write(path, text, true);
    }

    if let Err(format::Error::Invalid(_)) = read
        && let Ok(copied) = shared::read_file(&copy)
    {
        second_copy::set_original_aside(path, config);
        let new = Replacement::private(path.with_added_extension("tmp"), &copy);
        let _ = new.and_then(|new| new.commit(path));
        return (Ok(copied), true);
    }
    (read, false)
}

fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    let new = Replacement::private(path.with_added_extension("tmp"), text)?.sync()?;
    second_copy::write(path, text, true)?;
    new.commit(path)?;
    Ok(())
}

/// Replaces the file, and tells the cluster the result.
#[cold]
pub(super) fn save(nodes_conf: &Path, cluster: &mut Cluster, now_ms: u64) {
    let text = cluster.shared().to_file(cluster.me().id);
    let saved = replace(&path_beside(nodes_conf), &text);
    cluster.shared_mut().note_saved(saved.map_err(|error| strerror(&error)), now_ms);
}
