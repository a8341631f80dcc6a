//! The lines about the start of a node in the server log: mode, port, and when the node is ready.
//! Supervisors and Redis's own tests look for "PID: ", "Server initialized" and "Ready to accept
//! connections".

use std::io::{IsTerminal, stdout};

use super::Node;
use crate::config::Config;
use crate::config::version::{ARCH_BITS, REDIS_VERSION, VERSION};
use crate::process::{self, logging};

impl Node {
    /// Logs the mode and the port before the node accepts clients.
    pub(crate) fn announce_start(&self) {
        let config = &self.core.config;
        if shows_logo(config) {
            log::info!(target: logging::RAW, "{}", logo(config));
        } else {
            log::info!("Running mode={}, port={}.", mode(config), config.port);
        }
        // An embedded node does not log its memory limit, because it shares its program's memory.
        if self.signals.is_some() {
            self.announce_memory();
        }
        log::info!("Server initialized");
    }

    /// Reports to the server log and to systemd that the node accepts clients.
    pub(crate) fn announce_ready(&self) {
        for listening in &self.core.identity.listeners {
            log::info!("Ready to accept connections {}", listening.name);
        }
        let ready = "STATUS=Ready to accept connections\nREADY=1\n";
        process::tell_supervisor(&self.core.config, ready);
    }
}

/// Whether to show the logo: on a terminal, or if always-show-logo is set.
fn shows_logo(config: &Config) -> bool {
    let on_terminal = !config.syslog_enabled && config.logfile.is_empty() && stdout().is_terminal();
    on_terminal || config.always_show_logo
}

fn mode(config: &Config) -> &'static str {
    if config.cluster_enabled { "cluster" } else { "standalone" }
}

fn logo(config: &Config) -> String {
    format!(
        r"
      .--------.
     /________/|     redis-rust {VERSION}, speaking Redis {REDIS_VERSION} ({ARCH_BITS} bit)
     | ______ ||
     |[______]||     Running in {mode} mode
     | ______ ||     Port: {port}
     |[______]|/     PID: {pid}
     '--------'
",
        mode = mode(config),
        port = config.port,
        pid = std::process::id(),
    )
}
