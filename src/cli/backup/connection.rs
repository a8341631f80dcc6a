//! A connection that turns every error reply into a [`BackupError`] that names the node.

use std::fmt::Display;
use std::time::Duration;

use super::{BackupError, Result};
use crate::link::{ServerLink, lost};
use crate::options::CliOptions;
use crate::value::ReplyValue;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may be silent before the connection fails. Equals the default `repl-timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The error codes for which retrying is pointless.
const FATAL_CODES: [&str; 4] = ["ERR", "NOAUTH", "NOPERM", "DENIED"];

/// A host and a port.
pub(super) type Address = (String, u16);

pub(super) struct NodeConnection {
    pub(super) address: Address,
    pub(super) link: ServerLink,
}

impl NodeConnection {
    pub(super) fn open(options: &CliOptions, address: Address) -> Result<NodeConnection> {
        let options = options.for_node(&address.0, address.1, CONNECT_TIMEOUT);
        Ok(NodeConnection {
            address,
            link: ServerLink::open(&options, SILENCE_MAX).map_err(BackupError::Transient)?,
        })
    }

    /// Connects to the node that the user has named.
    pub(super) fn first(options: &CliOptions) -> Result<NodeConnection> {
        NodeConnection::open(options, (options.host.clone(), options.port))
    }

    /// Returns an error that names this node, and after which the backup may be retried.
    pub(super) fn transient(&self, why: impl Display) -> BackupError {
        BackupError::Transient(format!("{}:{}: {why}", self.address.0, self.address.1))
    }

    /// Returns an error that names this node, and that ends the job.
    pub(super) fn fatal(&self, why: impl Display) -> BackupError {
        BackupError::Fatal(self.transient(why).message().to_owned())
    }

    /// Sends a command whose words are separated by spaces.
    pub(super) fn send(&mut self, line: &str) -> Result<()> {
        self.link.outgoing.request(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.link.flush().map_err(|error| self.transient(lost(error)))
    }

    pub(super) fn receive(&mut self) -> Result<ReplyValue> {
        let reply = self.link.receive().map_err(|error| self.transient(lost(error)))?;
        let ReplyValue::Error(text) = reply else { return Ok(reply) };
        let text = String::from_utf8_lossy(&text);
        let is_fatal = FATAL_CODES.iter().any(|code| text.starts_with(code));
        Err(if is_fatal { self.fatal(text) } else { self.transient(text) })
    }

    /// Sends a command whose words are separated by spaces, and returns its reply.
    pub(super) fn ask(&mut self, line: &str) -> Result<ReplyValue> {
        self.send(line)?;
        self.receive()
    }

    /// Like `ask`, for arguments that may contain spaces or binary data.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> Result<ReplyValue> {
        self.link.outgoing.request(words);
        self.receive()
    }

    /// Whether this is the regular client port of a cluster node, as opposed to a proxy mode port.
    pub(super) fn is_cluster(&mut self) -> Result<bool> {
        Ok(field(&self.ask("INFO cluster")?.text(), "cluster_enabled") == "1")
    }
}

/// The value of a field of INFO. A missing field is empty.
pub(super) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
}
