//! A host with a small volume, a server, and perhaps a Sentinel.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::support::network::Host;
use crate::support::process::run_tool;
use crate::support::server::Server;

const VOLUME_OPTIONS: &str = "size=8m";

/// Dropping a machine kills its processes and unmounts its volume.
pub struct Machine {
    /// The data server, followed by the Sentinel if there is one.
    pub servers: Vec<Server>,
    /// The network namespace.
    pub host: Host,
    dir: PathBuf,
    volume: PathBuf,
}

impl Machine {
    /// Creates a machine without servers. Its files are under `parent_dir`.
    pub fn create(parent_dir: &Path) -> Result<Machine> {
        let host = Host::create()?;
        let dir = parent_dir.join(host.ip.to_string());
        let volume = dir.join("volume");
        fs::create_dir_all(&volume)?;

        let machine = Machine { servers: Vec::new(), host, dir, volume };
        machine.mount_volume()?;
        Ok(machine)
    }

    fn mount_volume(&self) -> Result<()> {
        let arguments = ["-t", "tmpfs", "-o", VOLUME_OPTIONS, "tmpfs"];
        run_tool(Command::new("mount").args(arguments).arg(&self.volume))
    }

    fn unmount_volume(&self) -> Result<()> {
        run_tool(Command::new("umount").arg("--lazy").arg(&self.volume))
    }

    /// Adds a server and starts it. It gets a configuration file, because Sentinel records each
    /// failover with CONFIG REWRITE. Neither that file nor the log is on the volume.
    pub fn install(&mut self, binary: &Path, config: &str, args: &[&str]) -> Result<()> {
        let config_path = self.dir.join(format!("{}.conf", self.servers.len()));
        fs::write(&config_path, format!("protected-mode no\n{config}"))?;

        let mut server = Server::on_host(binary, &self.host, self.volume.clone());
        server.log = config_path.with_extension("log");
        server.add_args([&config_path]);
        server.add_args(args);
        server.start()?;

        self.servers.push(server);
        Ok(())
    }

    /// Starts all servers again after [`Machine::kill`].
    pub fn start(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(Server::start)
    }

    /// Kills all servers.
    pub fn kill(&mut self) {
        for server in &mut self.servers {
            server.kill();
        }
    }

    /// Replaces the volume with an empty one. No server may be running.
    pub fn replace_volume(&self) -> Result<()> {
        self.unmount_volume()?;
        self.mount_volume()
    }

    /// Uses up all free space on the volume.
    pub fn fill_volume(&self) -> Result<()> {
        let mut filler = File::create(self.volume.join("filler"))?;
        match io::copy(&mut io::repeat(0), &mut filler) {
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
        let _ = self.unmount_volume();
    }
}
