//! Starts a cluster node: locks and reads nodes.conf, and creates the cluster state from it. An
//! error aborts the startup and leaves an existing nodes.conf unchanged.

use std::io;

use base::io::disk::space::is_full;
use base::io::net::{Listener, Registry};
use base::rng::Rng;
use base::text::strerror;
use cluster::Cluster;
use cluster::autopilot::Autopilot;
use cluster::shared::{Items, SharedItems};
use config::Config;
use engine::core::cluster_settings::{Ports, autopilot_settings, cluster_settings};
use engine::core::{Core, recovery};

use super::nodes_file::NodesFile;
use super::{Bus, shared_file};

/// The cluster state that the node's previous run has left on disk.
pub struct SavedState {
    file: NodesFile,
    /// The text of nodes.conf. Empty for a new node.
    text: Vec<u8>,
    /// The cluster-wide items (users, directives and function libraries). The caller applies the
    /// users and directives before [`SavedState::join`].
    pub items: Items,
    /// Whether a corrupt file was replaced by its second copy.
    was_corrupt: bool,
}

fn corrupted(file: &NodesFile, error: impl std::fmt::Display) -> io::Error {
    let path = file.path().display();
    let message = format!("Unrecoverable error: corrupted cluster config file \"{path}\": {error}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

impl SavedState {
    /// Locks and reads nodes.conf, and reads the cluster-wide items.
    pub fn load(config: &Config) -> io::Result<SavedState> {
        let (mut file, contents) = NodesFile::open(config.path(&config.cluster_config_file))?;
        let (text, was_corrupt) = file.verify(&contents, config).map_err(|mismatch| {
            let reason = format!(
                "{mismatch}, and has no intact copy. If you have edited it on purpose, delete its \
                 last line. Otherwise move it away, and add the node to the cluster again"
            );
            corrupted(&file, reason)
        })?;

        let (items, had_corrupt_items) = shared_file::load(file.path(), &text, config)?;
        Ok(SavedState { file, text, items, was_corrupt: was_corrupt || had_corrupt_items })
    }

    /// Joins the cluster as the node that the file describes, or as a new node if the file is
    /// empty.
    pub fn join(
        mut self,
        core: &mut Core,
        bound: Vec<Listener>,
        registry: &Registry,
    ) -> io::Result<Box<Bus>> {
        let bus = bound.first().and_then(Listener::address).map_or(0, |address| address.port());
        let ports = Ports { bus, ..*core.ports() };
        let mut cluster = self.cluster(core, ports)?;
        *cluster.shared_mut() = SharedItems::restored(std::mem::take(&mut self.items));

        let settings = autopilot_settings(&core.config);
        let autopilot = Autopilot::start(&mut cluster, settings, Rng::seeded(core.rng.next_u64()));
        let autopilot = autopilot.map_err(|error| corrupted(&self.file, error))?;

        if self.was_corrupt {
            recovery::note_repair(core);
        }
        core.open_durability_marker()?;
        core.join_cluster(cluster, autopilot, ports);
        Ok(Box::new(Bus::new(registry, bound, self.file)?))
    }

    /// Parses nodes.conf. If the file is empty, creates a new node identity and saves it.
    fn cluster(&mut self, core: &Core, ports: Ports) -> io::Result<Cluster> {
        let settings = cluster_settings(&core.config, ports);
        let rng = Rng::from_entropy();
        let now_ms = core.now().ms();
        if !self.text.is_empty() {
            let path = self.file.path().display();
            let cluster = Cluster::from_nodes_conf(&self.text, settings, rng, now_ms);
            let cluster = cluster.map_err(|error| corrupted(&self.file, error))?;
            if cluster.is_group_from_cluster_file() {
                let message =
                    format!("failover-group: \"{path}\" describes a cluster of several shards");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            log::info!("Node configuration loaded, I'm {}", cluster.me().id);
            return Ok(cluster);
        }

        let cluster = Cluster::new(settings, rng, now_ms);
        log::info!("No cluster configuration found, I'm {}", cluster.me().id);
        match self.file.save(&cluster.to_nodes_conf(), true) {
            // A full disk is not fatal. The node retries later, as a running node would.
            Err(error) if !is_full(&error) => {
                let message =
                    format!("Fatal: can't update cluster config file: {}", strerror(&error));
                Err(io::Error::new(error.kind(), message))
            }
            _ => Ok(cluster),
        }
    }
}
