//! A server process that can be stopped and started again, and one-off requests to it.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::process::{free_port, loopback};
use harness::resp::{Reply, find_field};
use harness::{Client, router};
use rustix::process::{Pid, Signal};

use super::network::Host;
use super::process::{ChildProcess, child_command, log_to, wait_for_exit};
use super::wait::eventually;

/// The client port of a server that has a network namespace to itself.
pub const PORT: u16 = 6379;
const DEFAULT_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends one command on a new connection. An error reply is returned as an error.
pub fn query_at(address: SocketAddr, timeout: Duration, args: &[&str]) -> Result<Reply> {
    let reply = router::connect(address, timeout).and_then(|mut client| client.query(args));
    reply.with_context(|| format!("{address}, {}", args.join(" ")))
}

/// The `name:value` lines of an INFO or CLUSTER INFO reply.
pub struct InfoFields {
    address: SocketAddr,
    /// The whole reply.
    pub text: String,
}

impl InfoFields {
    /// Returns the value of a field, or an empty string if the field is absent.
    pub fn get(&self, name: &str) -> &str {
        find_field(&self.text, name).unwrap_or_default()
    }

    /// Checks that each of these fields has the given value.
    pub fn require(&self, fields: &[(&str, &str)]) -> Result<()> {
        for &(name, value) in fields {
            let InfoFields { address, text } = self;
            ensure!(self.get(name) == value, "{address} does not report {name}:{value}\n{text}");
        }
        Ok(())
    }
}

/// The command line and the files of a server, and its process while it runs. Dropping this value
/// kills the process.
pub struct Server {
    /// The binary for the next start.
    pub binary: PathBuf,
    /// The address for clients.
    pub address: SocketAddr,
    /// The working directory, which holds the data files.
    pub dir: PathBuf,
    /// The file that receives the output. It is outside of `dir`, so it survives a lost volume.
    pub log: PathBuf,
    /// The limit for connecting, and for each reply.
    pub reply_timeout: Duration,
    /// A command that runs the binary in a namespace or in a cgroup. It may be empty.
    pub launcher: Vec<OsString>,
    args: Vec<OsString>,
    process: Option<ChildProcess>,
}

impl Server {
    fn new(binary: &Path, address: SocketAddr, dir: PathBuf) -> Server {
        Server {
            binary: binary.into(),
            address,
            log: dir.with_added_extension("log"),
            dir,
            reply_timeout: DEFAULT_REPLY_TIMEOUT,
            launcher: Vec::new(),
            args: Vec::new(),
            process: None,
        }
    }

    /// Prepares a server on a free port of 127.0.0.1, with its files under `parent_dir`.
    pub fn on_loopback(binary: &Path, parent_dir: &Path) -> Server {
        let port = free_port();
        let mut server = Server::new(binary, loopback(port), parent_dir.join(port.to_string()));
        server.add_directives(&format!("--port {port} --bind 127.0.0.1"));
        server
    }

    /// Prepares a server on the default port of a network namespace, with its files in `dir`.
    pub fn on_host(binary: &Path, host: &Host, dir: PathBuf) -> Server {
        let mut server = Server::new(binary, (host.ip, PORT).into(), dir);
        server.launcher = host.launcher();
        server
    }

    /// Appends arguments to the command line.
    pub fn add_args(&mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) {
        self.args.extend(args.into_iter().map(|arg| arg.as_ref().into()));
    }

    /// Appends arguments that are separated by whitespace, such as `--appendonly yes`.
    pub fn add_directives(&mut self, directives: &str) {
        self.add_args(directives.split_whitespace());
    }

    /// Starts the process, and does not wait for it to listen.
    pub fn start(&mut self) -> Result<()> {
        fs::create_dir_all(&self.dir)?;

        let mut words = self.launcher.clone();
        words.push(self.binary.clone().into());
        let mut command = child_command(&words[0]);
        command.args(&words[1..]).args(&self.args).current_dir(&self.dir);
        log_to(&mut command, &self.log)?;

        self.process = Some(ChildProcess::spawn_group(&mut command)?);
        Ok(())
    }

    /// Starts the process, and waits until it answers PING.
    pub fn start_and_wait(&mut self) -> Result<()> {
        self.start()?;
        eventually(|| match self.exit_status() {
            Some(_) => Ok(()),
            None => self.query("PING").map(drop),
        })?;
        self.check_running()
    }

    fn process(&self) -> Result<&ChildProcess> {
        self.process.as_ref().with_context(|| format!("{self} is not running"))
    }

    /// Returns the ID of the running process.
    pub fn pid(&self) -> Result<Pid> {
        Ok(self.process()?.pid())
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(self.process()?.signal(signal)?)
    }

    /// Kills the process with SIGKILL, if it runs, and waits for its end.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends a signal that ends the process, and waits for its end.
    pub fn stop(&mut self, signal: Signal) -> Result<ExitStatus> {
        self.signal(signal)?;
        self.wait_for_exit(SHUTDOWN_TIMEOUT)
    }

    /// Waits for the end of a process that has been told to shut down.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let mut process = self.process.take().with_context(|| format!("{self} is not running"))?;
        wait_for_exit(&mut process, timeout).with_context(|| format!("{self} does not shut down"))
    }

    /// Returns the exit status if the process has ended without [`Server::kill`] or a wait.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.exit_status()
    }

    /// Returns an error if the process has ended by itself.
    pub fn check_running(&mut self) -> Result<()> {
        if let Some(status) = self.exit_status() {
            bail!("{self} has exited: {status}");
        }
        Ok(())
    }

    /// Opens a connection.
    pub fn connect(&self) -> Result<Client> {
        let client = router::connect(self.address, self.reply_timeout);
        client.with_context(|| format!("cannot connect to {self}"))
    }

    /// Sends one command on a new connection. An error reply is returned as an error.
    pub fn query_args(&self, args: &[&str]) -> Result<Reply> {
        query_at(self.address, self.reply_timeout, args)
    }

    /// Like [`Server::query_args`], for arguments that are separated by single spaces.
    pub fn query(&self, line: &str) -> Result<Reply> {
        self.query_args(&line.split(' ').collect::<Vec<_>>())
    }

    /// Like [`Server::query`], for a command that replies with a string.
    pub fn query_text(&self, line: &str) -> Result<String> {
        Ok(self.query(line)?.text())
    }

    /// Returns a section of INFO.
    pub fn info(&self, section: &str) -> Result<InfoFields> {
        Ok(InfoFields { address: self.address, text: self.query_text(&format!("INFO {section}"))? })
    }

    /// Returns CLUSTER INFO.
    pub fn cluster_info(&self) -> Result<InfoFields> {
        Ok(InfoFields { address: self.address, text: self.query_text("CLUSTER INFO")? })
    }

    /// Returns the node ID in the cluster.
    pub fn node_id(&self) -> Result<String> {
        self.query_text("CLUSTER MYID")
    }

    /// Returns the address of the primary that this server replicates, or `None` on a primary.
    pub fn primary_address(&self) -> Result<Option<SocketAddr>> {
        let info = self.info("replication")?;
        Ok(format!("{}:{}", info.get("master_host"), info.get("master_port")).parse().ok())
    }
}

impl fmt::Display for Server {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "node {}", self.address)
    }
}

/// Returns the addresses of some servers, separated by spaces.
pub fn address_list(servers: &[Server]) -> String {
    let addresses: Vec<String> = servers.iter().map(|server| server.address.to_string()).collect();
    addresses.join(" ")
}
