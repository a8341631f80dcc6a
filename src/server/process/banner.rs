//! The startup banner in the server log. Redis's own tests look for "PID: " in it.

use std::io::{IsTerminal, stdout};

use base::numbers::bytes_to_human;
use clients::memory::MemoryBudget;
use config::version::{ARCH_BITS, REDIS_VERSION, VERSION};
use config::{Config, LogFormat, MaxMemory};
use engine::core::Core;

use super::logging;

pub(super) fn log_mode(config: &Config) {
    if shows_logo(config) {
        log::info!(target: logging::RAW, "{}", logo(config));
    } else {
        log::info!("Running mode={}, port={}.", mode(config), config.port);
    }
}

/// Logs how much memory the node may use.
pub(super) fn log_memory(core: &Core, budget: MemoryBudget) {
    let owner = if budget.is_container { "this container" } else { "this machine" };
    let limit = bytes_to_human(budget.limit_bytes);
    match core.config.maxmemory {
        MaxMemory::Bytes(0) => log::info!(
            "No maxmemory is set. If the node needs more than the {limit} of {owner}, the \
                 kernel ends it. 'maxmemory 80%' prevents that."
        ),
        MaxMemory::Bytes(bytes) if bytes > budget.limit_bytes => log::warn!(
            "WARNING maxmemory is more than the {limit} of {owner}. The kernel may end the node."
        ),
        MaxMemory::Bytes(_) => {}
        MaxMemory::Share(percent) => {
            let share = bytes_to_human(core.memory.limits().maxmemory_bytes);
            log::info!("maxmemory is {share}, which is {percent}% of the {limit} of {owner}.");
        }
    }
}

/// Whether to show the logo: on a terminal, or if always-show-logo is set.
fn shows_logo(config: &Config) -> bool {
    let on_terminal = !config.syslog_enabled && config.logfile.is_empty() && stdout().is_terminal();
    (on_terminal || config.always_show_logo) && config.log_format == LogFormat::Legacy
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
