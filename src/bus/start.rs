//! The start of a cluster node: locks and reads nodes.conf, binds the ports of the bus, and creates
//! the cluster. After an error the node does not start. The nodes.conf of an existing node is
//! unchanged.

use std::io;

use crate::io::net::{Registry, Waker};

use super::Bus;
use super::nodes_file::NodesFile;
use crate::base::rng::Rng;
use crate::cluster::Cluster;
use crate::config::{Config, strerror};
use crate::core::Core;
use crate::core::cluster_settings::{Ports, cluster_settings};
use crate::server::listeners;

/// The state from the node's last run.
pub struct SavedState {
    file: NodesFile,
    /// The text of nodes.conf. Empty for a new node.
    text: Vec<u8>,
}

/// Locks and reads nodes.conf.
pub fn load(config: &Config) -> io::Result<SavedState> {
    let (file, text) = NodesFile::open(config.path(&config.cluster_config_file))?;
    Ok(SavedState { file, text })
}

impl SavedState {
    /// Joins the cluster as the node that the file describes, or as a new node if the file is
    /// empty.
    pub fn join(
        mut self,
        core: &mut Core,
        registry: &Registry,
        waker: &Waker,
    ) -> io::Result<Box<Bus>> {
        let Ports { client, tls, .. } = core.cluster_ports;
        let main = if core.config.tls_cluster && tls != 0 { tls } else { client };
        let bound = listeners::bind_bus(&core.config, main)?;
        let bus = bound.first().and_then(|l| l.address()).map_or(0, |address| address.port());
        let ports = Ports { client, tls, bus };
        let cluster = self.cluster(core, ports)?;
        core.join_cluster(cluster, ports);
        Ok(Box::new(Bus::new(registry, bound, self.file, waker)?))
    }

    fn cluster(&mut self, core: &Core, ports: Ports) -> io::Result<Cluster> {
        let settings = cluster_settings(&core.config, ports);
        let (rng, now_ms) = (Rng::from_entropy(), core.now.ms());
        if !self.text.is_empty() {
            let path = self.file.path().display();
            let cluster = Cluster::from_nodes_conf(&self.text, settings, rng, now_ms);
            let cluster = cluster.map_err(|error| {
                let words = format!(
                    "Unrecoverable error: corrupted cluster config file \"{path}\": {error}"
                );
                io::Error::new(io::ErrorKind::InvalidData, words)
            })?;
            log::info!("Node configuration loaded, I'm {}", cluster.me().id);
            return Ok(cluster);
        }
        let cluster = Cluster::new(settings, rng, now_ms);
        log::info!("No cluster configuration found, I'm {}", cluster.me().id);
        self.file.save(&cluster.to_nodes_conf(), true).map_err(|error| {
            let words = strerror(&error);
            io::Error::new(
                error.kind(),
                format!("Fatal: can't update cluster config file: {words}"),
            )
        })?;
        Ok(cluster)
    }
}
