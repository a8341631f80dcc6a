//! Answers clients and HTTP probes during a resharding, as a server does while it loads its files.
//! Without that, a supervisor would take a long resharding for a hang, and restart it forever.
//!
//! The placeholder is an ordinary node with the user's ports, certificates and users, whose load
//! never begins. It touches no data file. Its connections are closed when it stops.

use std::io;

use node::config::{Config, NodePurpose, Supervised};

use crate::process::Signals;
use crate::process::daemon::PidFile;
use crate::{Node, NodeThread};

/// Binds the ports of `config`, and serves them until the result is dropped.
pub(super) fn start(config: &Config) -> io::Result<NodeThread> {
    let mut config = Config { supervised: Supervised::No, ..config.clone() };
    config.startup.purpose = NodePurpose::Placeholder;
    let node = Node::bind(config)?;
    Signals::ignore_harmless()?;
    let pid_file = PidFile::create(&node.core.config);

    NodeThread::spawn("placeholder".into(), node, move |node| {
        pid_file.remove();
        if !node.is_stop_requested() {
            // A client has sent SHUTDOWN. A resharding may be interrupted at any time.
            log::warn!("Exiting before the end of the resharding. The next start repeats it.");
            std::process::exit(0);
        }
    })
}
