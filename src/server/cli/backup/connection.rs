//! A connection on which each error reply is an [`Error`] that names the node.

use std::fmt::Display;
use std::time::Duration;

use super::{Error, Result};
use crate::cli::link::{Link, lost};
use crate::cli::options::Options;
use crate::cli::value::Value;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of `repl-timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The codes of errors that waiting does not cure.
const FATAL_CODES: [&str; 4] = ["ERR", "NOAUTH", "NOPERM", "DENIED"];

/// A host and a port.
pub(super) type Address = (String, u16);

pub(super) struct Connection {
    pub(super) address: Address,
    pub(super) link: Link,
}

impl Connection {
    pub(super) fn open(options: &Options, address: Address) -> Result<Connection> {
        let options = options.for_node(&address.0, address.1, CONNECT_TIMEOUT);
        Ok(Connection {
            address,
            link: Link::open(&options, SILENCE_MAX).map_err(Error::Transient)?,
        })
    }

    /// Connects to the node that the user has named.
    pub(super) fn first(options: &Options) -> Result<Connection> {
        Connection::open(options, (options.host.clone(), options.port))
    }

    pub(super) fn transient(&self, why: impl Display) -> Error {
        Error::Transient(format!("{}:{}: {why}", self.address.0, self.address.1))
    }

    pub(super) fn fatal(&self, why: impl Display) -> Error {
        Error::Fatal(self.transient(why).words().to_owned())
    }

    /// Sends a command whose words are separated by spaces.
    pub(super) fn send(&mut self, line: &str) -> Result<()> {
        self.link.outgoing.request(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.link.flush().map_err(|error| self.transient(lost(error)))
    }

    pub(super) fn receive(&mut self) -> Result<Value> {
        let reply = self.link.receive().map_err(|error| self.transient(lost(error)))?;
        let Value::Error(text) = reply else { return Ok(reply) };
        let text = String::from_utf8_lossy(&text);
        let is_fatal = FATAL_CODES.iter().any(|code| text.starts_with(code));
        Err(if is_fatal { self.fatal(text) } else { self.transient(text) })
    }

    pub(super) fn ask(&mut self, line: &str) -> Result<Value> {
        self.send(line)?;
        self.receive()
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> Result<Value> {
        self.link.outgoing.request(words);
        self.receive()
    }

    /// Whether this is the ordinary port of a cluster.
    pub(super) fn is_cluster(&mut self) -> Result<bool> {
        Ok(field(&self.ask("INFO cluster")?.text(), "cluster_enabled") == "1")
    }
}

/// The value of a field of INFO. A missing field is empty.
pub(super) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
}
