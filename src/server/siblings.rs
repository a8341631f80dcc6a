//! What nodes have in common if they share a process: the shards of `--shards`, and the nodes of
//! `--local-cluster` or of an embedded cluster. Each runs on a [`NodeThread`]. They trust each
//! other through a secret that never leaves the process, name themselves in the common log, and
//! stop together.
//!
//! They differ in how they form a cluster. [Shards](crate::shards) have fixed slots and no ports,
//! whereas the others have ports and replicas, and leave their roles to the autopilot.

use std::io;
use std::sync::LazyLock;

use base::rng;
use node::config::Config;

use crate::NodeThread;
use crate::process::logging::{self, LogPrefix};

const SECRET_DIGITS: usize = 64;

/// The `cluster-secret` of the nodes in this process. It is never stored.
pub fn secret() -> &'static str {
    static SECRET: LazyLock<String> = LazyLock::new(|| rng::secret_digits(SECRET_DIGITS));
    &SECRET
}

/// Makes the log lines of this thread name the node that listens on `port`, if it has siblings,
/// until the result is dropped.
pub(crate) fn enter_log(config: &Config, port: u16) -> impl Sized + use<> {
    match config.shard() {
        Some(shard) => Some(logging::enter(LogPrefix::Shard(shard.index))),
        None if config.startup.has_siblings => Some(logging::enter(LogPrefix::Node(port))),
        None => None,
    }
}

/// Stops all nodes at the same time, so that none takes the end of another for a failure, and their
/// final saves overlap. The error names the first one that has failed, by its index.
pub fn stop_all(threads: &mut [&mut NodeThread]) -> Result<(), (usize, io::Error)> {
    for thread in threads.iter() {
        thread.request_stop();
    }

    let mut outcome = Ok(());
    for (index, thread) in threads.iter_mut().enumerate() {
        let error = match thread.stop() {
            Ok(0) => continue,
            Ok(code) => io::Error::other(format!("exit code {code}")),
            Err(error) => error,
        };
        outcome = outcome.and(Err((index, error)));
    }
    outcome
}
