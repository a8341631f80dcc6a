//! The connection of the client to one node. All calls block.

use std::io::{self, BufRead, ErrorKind, Read};
use std::time::Duration;

use super::Command;
use super::options::Options;
use super::value::Value;
use crate::base::text::strerror;
use crate::io::clock;
use crate::io::net::{Connector, Destination, connect_unix};
use crate::io::tls::Tls;
use crate::resp::Outgoing;

pub(super) struct Link(Outgoing);

impl Link {
    /// Connects, and sends nothing.
    pub(super) fn connect(options: &Options) -> Result<Link, String> {
        let tls = options.uses_tls.then(|| Tls::for_client(&options.tls)).transpose();
        let tls = tls.map_err(|why| format!("Could not negotiate a TLS connection: {why}"))?;
        connect(options, tls).map(Link).map_err(|error| {
            let (server, address, words) = (options.server, options.address(), strerror(&error));
            let words = words.trim_start_matches("failed to lookup address information: ");
            format!("Could not connect to {server} at {address}: {words}")
        })
    }

    /// Connects, logs in, and chooses the database and the protocol.
    pub(super) fn open(options: &Options) -> Result<Link, String> {
        let mut link = Link::connect(options)?;
        if let Some(password) = &options.password {
            let login = [Some(&b"AUTH"[..]), options.user.as_deref(), Some(password)];
            // The command is sent anyway, because the node may need no password.
            if let Some(refusal) = link.refusal(&Vec::from_iter(login.into_iter().flatten()))? {
                eprintln!("AUTH failed: {refusal}");
            }
        }
        if options.db != "0" {
            link.prepare(&[b"SELECT", options.db.as_bytes()])?;
        }
        if options.uses_resp3 {
            link.prepare(&[b"HELLO", b"3"])?;
        }
        Ok(link)
    }

    /// Runs a command that must succeed before the user's command is sent.
    pub(super) fn prepare(&mut self, command: &[&[u8]]) -> Result<(), String> {
        let Some(refusal) = self.refusal(command)? else { return Ok(()) };
        Err(format!("{} failed: {refusal}", String::from_utf8_lossy(&command.join(&b' '))))
    }

    /// Runs a command. Returns its reply if that is an error.
    fn refusal(&mut self, command: &[&[u8]]) -> Result<Option<String>, String> {
        self.0.request(command);
        Ok(match self.receive().map_err(lost)? {
            Value::Error(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            _ => None,
        })
    }

    /// Queues a command. [`Link::receive`] sends it.
    pub(super) fn send(&mut self, command: &Command) {
        self.0.request(&Vec::from_iter(command.iter().map(Vec::as_slice)));
    }

    pub(super) fn receive(&mut self) -> io::Result<Value> {
        Value::read(self)
    }

    /// Sends a request of HTTP. Returns whether the status is 200, and the body.
    pub(super) fn get(mut self, path: &str) -> io::Result<(bool, String)> {
        self.0.output().extend(format!("GET {path} HTTP/1.0\r\n\r\n").bytes());
        let mut status = String::new();
        self.read_line(&mut status)?;
        if !status.starts_with("HTTP/") {
            return Err(io::Error::other("This port is not the http-port"));
        }
        // The body ends with the connection.
        let lines = self.lines().map_while(Result::ok);
        let body = Vec::from_iter(lines.skip_while(|line| !line.is_empty()).skip(1));
        Ok((status.split(' ').nth(1) == Some("200"), body.join("\n")))
    }
}

fn connect(options: &Options, tls: Option<Tls>) -> io::Result<Outgoing> {
    if let Some(path) = &options.socket {
        return connect_unix(path).map(Outgoing::over);
    }
    let host = options.host.clone().into_bytes();
    let destination = Destination { host, port: options.port, source: None, tls };
    let mut connecting = Connector::default().connect(destination, None);
    let started = clock::instant();
    loop {
        if let Some(established) = connecting.poll()? {
            return Ok(Outgoing::over(established));
        }
        match options.connect_timeout.checked_sub(clock::instant() - started) {
            Some(left) => connecting.wait(left)?,
            None => return Err(io::Error::from_raw_os_error(libc::ETIMEDOUT)),
        }
    }
}

/// The message for a connection that has failed.
pub(super) fn lost(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof => "Error: Server closed the connection".to_owned(),
        ErrorKind::ConnectionReset => "Error: Connection reset by peer".to_owned(),
        _ => format!("Error: {}", strerror(&error)),
    }
}

impl BufRead for Link {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.0.input().is_empty() {
            if self.0.poll()?.is_none() {
                self.0.wait(Duration::MAX)?;
            }
        }
        Ok(self.0.input())
    }

    fn consume(&mut self, count: usize) {
        self.0.consume(count);
    }
}

impl Read for Link {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
