//! A connection that turns every error reply into a [`ToolError`] that names the node.

use std::fmt::Display;
use std::time::Duration;

use super::{Result, ToolError};
use crate::link::{ServerLink, lost};
use crate::options::CliOptions;
use crate::value::ReplyValue;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may be silent before the connection fails. Equals the default `repl-timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The error codes for which retrying is pointless.
const FATAL_CODES: [&str; 4] = ["ERR", "NOAUTH", "NOPERM", "DENIED"];

/// A host and a port.
pub(crate) type Address = (String, u16);

pub(crate) struct NodeConnection {
    pub(crate) address: Address,
    pub(crate) link: ServerLink,
}

impl NodeConnection {
    pub(crate) fn open(options: &CliOptions, address: Address) -> Result<NodeConnection> {
        NodeConnection::with_timeout(options, address, SILENCE_MAX)
    }

    /// Opens a connection on which a call fails once no byte has moved for `timeout`.
    pub(crate) fn with_timeout(
        options: &CliOptions,
        address: Address,
        timeout: Duration,
    ) -> Result<NodeConnection> {
        let options = options.for_node(&address.0, address.1, CONNECT_TIMEOUT.min(timeout));
        Ok(NodeConnection {
            address,
            link: ServerLink::open(&options, timeout).map_err(ToolError::Transient)?,
        })
    }

    /// Connects to another node, with the same timeout.
    pub(crate) fn open_peer(
        &self,
        options: &CliOptions,
        address: Address,
    ) -> Result<NodeConnection> {
        NodeConnection::with_timeout(options, address, self.link.idle_timeout)
    }

    /// Connects to the node that the user has named.
    pub(crate) fn first(options: &CliOptions) -> Result<NodeConnection> {
        NodeConnection::open(options, (options.host.clone(), options.port))
    }

    /// Returns an error that names this node, and after which the job may be retried.
    pub(crate) fn transient(&self, why: impl Display) -> ToolError {
        ToolError::Transient(format!("{}:{}: {why}", self.address.0, self.address.1))
    }

    /// Returns an error that names this node, and that ends the job.
    pub(crate) fn fatal(&self, why: impl Display) -> ToolError {
        ToolError::Fatal(self.transient(why).message().to_owned())
    }

    /// Sends a command whose words are separated by spaces.
    pub(crate) fn send(&mut self, line: &str) -> Result<()> {
        self.link.outgoing.request(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.flush()
    }

    /// Sends the queued requests, and waits for no reply.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.link.flush().map_err(|error| self.transient(lost(error)))
    }

    pub(crate) fn receive(&mut self) -> Result<ReplyValue> {
        match self.receive_any()? {
            ReplyValue::Error(text) => Err(self.refusal(&String::from_utf8_lossy(&text))),
            reply => Ok(reply),
        }
    }

    /// Like `receive`, but returns an error reply as a value.
    pub(crate) fn receive_any(&mut self) -> Result<ReplyValue> {
        self.link.receive().map_err(|error| self.transient(lost(error)))
    }

    /// Classifies the text of an error reply.
    pub(crate) fn refusal(&self, text: &str) -> ToolError {
        let is_fatal = FATAL_CODES.iter().any(|code| text.starts_with(code))
            && !text.starts_with("ERR max number of clients");
        if is_fatal { self.fatal(text) } else { self.transient(text) }
    }

    /// Sends a command whose words are separated by spaces, and returns its reply.
    pub(crate) fn ask(&mut self, line: &str) -> Result<ReplyValue> {
        self.send(line)?;
        self.receive()
    }

    /// Like `ask`, for arguments that may contain spaces or binary data.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<ReplyValue> {
        self.link.outgoing.request(words);
        self.receive()
    }

    /// Whether this is the regular client port of a cluster node, as opposed to a proxy mode port.
    pub(crate) fn is_cluster(&mut self) -> Result<bool> {
        Ok(field(&self.ask("INFO cluster")?.text(), "cluster_enabled") == "1")
    }
}

/// The value of a field of INFO. A missing field is empty.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
}
