//! DEBUG RESTART, CRASH-AND-RECOVER and SEGFAULT: replaces the process with a new one, or crashes
//! it.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::crash;
use crate::clients::ClientId;
use crate::core::tasks::Shutdown;
use crate::core::{Actor, Unit};
use crate::io::clock;
use crate::resp::{Error, OwnedArgs};
use crate::server::Node;

impl Node {
    /// Replaces this process with a new run of the program. Returns only if that fails. Then the
    /// client gets an error.
    pub(crate) fn restart(&mut self, client: ClientId, graceful: bool, delay_ms: u64) {
        if let Some(bus) = self.bus.as_mut().filter(|_| graceful) {
            // This turn does not reach its end, so nodes.conf is saved here.
            bus.before_sleep(&mut self.core);
        }
        let error = match graceful && !self.settle(Shutdown::default()) {
            true => Some(io::Error::other("the keys cannot be saved")),
            false => self.try_restart(graceful, delay_ms).err(),
        };
        log::warn!("Can't restart: {}", error.map(|e| e.to_string()).unwrap_or_default());
        let Some(token) = self.core.clients.token_of(client) else { return };
        let Some(mut client) = self.core.clients.take(token) else { return };
        let refusal = Error::err("failed to restart the server. Check server logs.");
        crate::dispatch::execute::reply_error(&mut self.core, &mut client, &refusal);
        self.core.clients.put_back(client);
        self.core.list_for_writing(token);
    }

    fn try_restart(&mut self, graceful: bool, delay_ms: u64) -> io::Result<()> {
        let config = &self.core.config;
        let Some((_, args)) = config.startup.argv.split_first() else {
            return Err(io::Error::other("this process was not started as a server"));
        };
        let args: Vec<&OsStr> = args.iter().map(|arg| OsStr::from_bytes(arg)).collect();
        let mut program = Command::new(&config.startup.executable);
        // Arguments may name files relative to the directory of the first start.
        program.args(args).current_dir(&config.startup.directory);
        if graceful {
            log::info!("User requested restart...");
            if let Some(file) = &config.startup.config_file {
                config.rewrite_file(file, &self.core.acl.config_lines())?;
            }
        }
        clock::sleep(Duration::from_millis(delay_ms));
        // Clients must not connect to this process when they expect the new one. All other
        // descriptors except the standard ones close automatically.
        self.listeners.clear();
        let error = program.exec();
        self.relisten()?;
        Err(error)
    }

    /// Crashes the process with a signal. The crash report shows `client` and its command `args`.
    pub(crate) fn segfault(&mut self, client: ClientId, args: &OwnedArgs) {
        let args = args.args();
        let unit = Unit::new(&self.core, Actor::Client);
        if let Some(client) = self.core.clients.by_id(client) {
            self.core.running.begin(client, &args, &unit);
        }
        crash::segfault();
        self.core.running.end();
    }
}
