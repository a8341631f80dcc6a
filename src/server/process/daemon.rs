//! Running as a service: daemonization, systemd and upstart, the process title and the pid file.
//! The server calls these functions at startup, in the same order as Redis.

use std::io;
use std::os::unix::net::UnixDatagram;

use base::io::descriptors::OwnFile;
use base::io::platform::abstract_address;
pub use base::io::platform::{daemonize, disable_huge_pages};
use base::text::strerror;
use config::{Config, Supervised, process_title};
use nix::sys::signal::{Signal, raise};

use super::title;

/// The default pid file of a daemonized process.
const DEFAULT_PID_FILE: &[u8] = b"/var/run/redis.pid";

/// Returns whether an init system supervises the process, and tells the init system that the
/// process is starting. If `config.supervised` is `auto`, replaces it with the init system that was
/// found.
pub fn supervised(config: &mut Config) -> bool {
    let upstart = || std::env::var_os("UPSTART_JOB").is_some();
    let systemd = || std::env::var_os("NOTIFY_SOCKET").is_some();
    let mode = match config.supervised {
        Supervised::Auto if upstart() => {
            log::debug!("Upstart supervision detected.");
            Supervised::Upstart
        }
        Supervised::Auto if systemd() => {
            log::debug!("Systemd supervision detected.");
            Supervised::Systemd
        }
        mode => mode,
    };

    let found = match mode {
        Supervised::Upstart => supervised_by_upstart(upstart()),
        Supervised::Systemd => supervised_by_systemd(),
        Supervised::Auto | Supervised::No => false,
    };
    if found {
        config.supervised = mode;
        config.startup.supervisor = Some(mode);
    }
    found
}

fn supervised_by_upstart(is_job: bool) -> bool {
    if !is_job {
        log::warn!("upstart supervision requested, but UPSTART_JOB not found!");
        return false;
    }
    log::info!("supervised by upstart, will stop to signal readiness.");
    raise(Signal::SIGSTOP).is_ok()
}

fn supervised_by_systemd() -> bool {
    if !notify_systemd("STATUS=Redis is loading...\n") {
        return false;
    }
    log::info!(
        "Supervised by systemd. Please make sure you set appropriate values for TimeoutStartSec \
         and TimeoutStopSec in your service unit."
    );
    true
}

/// Sends a message to systemd. If that fails, logs the error and returns false.
pub(super) fn notify_systemd(message: &str) -> bool {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        log::warn!("systemd supervision error: NOTIFY_SOCKET not found!");
        return false;
    };
    let sent = send_datagram(&socket, message);
    if let Err(error) = &sent {
        let code = error.raw_os_error().unwrap_or_default();
        log::warn!("systemd supervision error: sd_notify: -{code}");
    }
    sent.is_ok()
}

fn send_datagram(socket: &std::ffi::OsStr, message: &str) -> io::Result<()> {
    use std::os::unix::net::SocketAddr;
    // A leading `@` means an abstract socket, which has no file.
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => abstract_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
}

/// Shows the configured title instead of the command line.
pub fn show_title(config: &Config) {
    let program = config.startup.argv.first().map_or(&b""[..], Vec::as_slice);
    if config.set_proc_title
        && let Some(title) = process_title(config, program)
    {
        title::show(&title);
    }
}

/// The file that contains the process id. None if the configuration does not need one.
#[derive(Debug)]
pub struct PidFile(Option<OwnFile>);

impl PidFile {
    /// Writes the process id to the file. An error is only logged.
    pub fn create(config: &Config) -> Self {
        let default = config.daemonize.then_some(DEFAULT_PID_FILE);
        let Some(name) = config.pidfile.as_deref().or(default) else { return PidFile(None) };
        let file = OwnFile::new(config.path(name));
        if let Err(error) = std::fs::write(file.path(), format!("{}\n", std::process::id())) {
            log::warn!("Failed to write PID file: {}", strerror(&error));
        }
        PidFile(Some(file))
    }

    /// Removes the file when the process ends.
    pub fn remove(&self) {
        let Some(file) = &self.0 else { return };
        log::info!("Removing the pid file.");
        file.remove();
    }
}
