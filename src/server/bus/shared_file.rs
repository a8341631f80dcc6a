//! The file that persists the cluster-wide *items*, such as users, directives and function
//! libraries (`cluster/protocol/shared/`). It is stored next to nodes.conf and covered by that
//! file's lock. Only its owner can read it, because it contains password hashes.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base::io::disk::{Replacement, disk};
use base::text::strerror;
use cluster::Cluster;
use cluster::shared::{self, Items};

use super::nodes_file::is_file_of;

fn path_beside(nodes_conf: &Path) -> PathBuf {
    nodes_conf.with_added_extension("shared")
}

/// Reads the items of the node whose nodes.conf contains `nodes_text`. A corrupt file is an error,
/// because starting without it could bring back a deleted user.
pub(super) fn load(nodes_conf: &Path, nodes_text: &[u8]) -> io::Result<Items> {
    let path = path_beside(nodes_conf);
    let read = match disk().read(&path) {
        Ok(text) => shared::read_file(&text).map_err(|error| error.to_string()),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Items::default()),
        Err(error) => Err(strerror(&error)),
    };
    let path = path.display();
    match read {
        Ok((node, items)) if is_file_of(nodes_text, node.as_str()) => Ok(items),
        Ok((node, _)) => {
            log::warn!(
                "Ignoring the cluster-wide settings in \"{path}\": they belong to node {node}."
            );
            Ok(Items::default())
        }
        Err(reason) => Err(io::Error::other(format!(
            "Cannot read the cluster-wide settings in \"{path}\": {reason}. Without this file, the \
             node gets them from the other nodes."
        ))),
    }
}

/// Replaces the file, and tells the cluster the result.
#[cold]
pub(super) fn save(nodes_conf: &Path, cluster: &mut Cluster, now_ms: u64) {
    let path = path_beside(nodes_conf);
    let text = cluster.shared().to_file(cluster.me().id);
    let new = Replacement::private(path.with_added_extension("tmp"), &text);
    let saved = new.and_then(|new| new.commit(&path));
    cluster
        .shared_mut()
        .note_saved(saved.map(drop).map_err(|failure| strerror(&failure.error)), now_ms);
}
