//! Refuses what the removed directive `shards` has left behind. It ran several nodes in one
//! process, each with its files in a numbered subdirectory of `shards`.

use base::io::descriptors::absolute;
use base::io::disk::disk;

use super::Config;

pub(super) const DIRECTIVE: &[u8] = b"shards";

/// The error for every value. Even `shards 1` asked for something, namely to merge the shards.
pub(super) const DIRECTIVE_ERROR: &str = "The directive 'shards' has been removed. To use several \
    CPU cores, run several nodes per machine as a cluster (cluster-enabled, cluster-seeds), whose \
    standalone-port serves clients without cluster support. --local-cluster starts such a cluster \
    for experiments. For a single node, delete the directive.";

/// The directories that may hold the only copy of the data. A resharding that was interrupted just
/// before its commit has left the second one. Its `temp-reshard-new` never has the only copy.
const DATA_DIRECTORIES: [&str; 2] = ["shards", "temp-reshard-old"];
/// Either file tells such a directory from an unrelated one of the same name.
const TYPICAL_FILES: [&str; 2] = ["layout", "0/nodes.conf"];

/// Returns an error if `dir` has the data of shards, next to which a node would start empty.
pub(super) fn directory_error(config: &Config) -> Option<String> {
    let uses_files = config.startup.keeps_snapshots || config.appendonly || config.has_bus();
    if !uses_files {
        return None;
    }

    for name in DATA_DIRECTORIES {
        let directory = config.path(name.as_bytes());
        if TYPICAL_FILES.iter().any(|file| disk().exists(&directory.join(file))) {
            return Some(format!(
                "The data in {} was written with the directive 'shards', which has been removed. \
                 Start the build that wrote it once more, with the same configuration but with \
                 --shards 1, and stop it when it is ready. That merges the data into the files of \
                 a single node, which this build loads. To start without that data, move the \
                 directory away.",
                absolute(&directory).display()
            ));
        }
    }
    None
}
