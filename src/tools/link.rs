//! The CLI's connection to one node. All calls block.

use std::io::{self, BufRead, ErrorKind, Read};
use std::time::Duration;

use base::io::clock;
use base::io::net::{Connector, Destination, connect_unix};
use base::io::tls::Tls;
use base::resp::Outgoing;
use base::text::strerror;

use super::Command;
use super::options::CliOptions;
use super::value::ReplyValue;

pub(super) struct ServerLink {
    pub(super) outgoing: Outgoing,
    /// A call fails if no bytes are sent or received for this long.
    pub(super) idle_timeout: Duration,
}

impl ServerLink {
    /// Connects without sending anything.
    pub(super) fn connect(options: &CliOptions) -> Result<ServerLink, String> {
        let tls =
            options.uses_tls.then(|| Tls::for_client(&options.tls, &options.host)).transpose();
        let tls = tls.map_err(|why| format!("Could not negotiate a TLS connection: {why}"))?;
        let link = |outgoing| ServerLink { outgoing, idle_timeout: Duration::MAX };
        connect(options, tls).map(link).map_err(|error| {
            let server = options.server;
            let address = options.address();
            let reason = strerror(&error);
            let reason = reason.trim_start_matches("failed to lookup address information: ");
            format!("Could not connect to {server} at {address}: {reason}")
        })
    }

    /// Connects, authenticates, and selects the database and the protocol version.
    pub(super) fn open(options: &CliOptions, idle_timeout: Duration) -> Result<ServerLink, String> {
        let mut link = ServerLink { idle_timeout, ..ServerLink::connect(options)? };
        if let Some(password) = &options.current_password()? {
            let auth = [Some(&b"AUTH"[..]), options.user.as_deref(), Some(password)];
            // A failure is only a warning, because the node may not need a password.
            if let Some(refusal) = link.refusal(&Vec::from_iter(auth.into_iter().flatten()))? {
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
        self.outgoing.request(command);
        Ok(match self.receive().map_err(lost)? {
            ReplyValue::Error(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            _ => None,
        })
    }

    /// Queues a command. [`ServerLink::receive`] sends it.
    pub(super) fn send(&mut self, command: &Command) {
        self.outgoing.request(&Vec::from_iter(command.iter().map(Vec::as_slice)));
    }

    pub(super) fn receive(&mut self) -> io::Result<ReplyValue> {
        ReplyValue::read(self)
    }

    /// Sends queued bytes until the input has grown.
    pub(super) fn read_more(&mut self) -> io::Result<()> {
        let known = self.outgoing.input().len();
        self.poll_until(|outgoing| outgoing.input().len() > known)
    }

    /// Sends all queued bytes, and waits for no reply.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.poll_until(|outgoing| outgoing.unsent() == 0)
    }

    /// Sends and receives until `is_done` returns true. Fails after `idle_timeout` without
    /// progress.
    fn poll_until(&mut self, is_done: impl Fn(&Outgoing) -> bool) -> io::Result<()> {
        let mut last_progress = clock::instant();
        while !is_done(&self.outgoing) {
            if self.outgoing.poll()?.is_none() {
                let left = self.idle_timeout.checked_sub(clock::instant() - last_progress);
                self.outgoing.wait(left.ok_or(io::Error::from_raw_os_error(libc::ETIMEDOUT))?)?;
            } else {
                last_progress = clock::instant();
            }
        }
        Ok(())
    }

    /// Sends an HTTP GET request. Returns whether the status is 200, and the body.
    pub(super) fn get(mut self, path: &str) -> io::Result<(bool, String)> {
        self.outgoing.output().extend(format!("GET {path} HTTP/1.0\r\n\r\n").bytes());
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

fn connect(options: &CliOptions, tls: Option<Tls>) -> io::Result<Outgoing> {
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

impl BufRead for ServerLink {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.outgoing.input().is_empty() {
            self.read_more()?;
        }
        Ok(self.outgoing.input())
    }

    fn consume(&mut self, count: usize) {
        self.outgoing.consume(count);
    }
}

impl Read for ServerLink {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}
