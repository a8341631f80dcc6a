//! A minimal `redis-cli`, which runs when the binary is invoked as `redis-cli` or `valkey-cli`. It
//! is meant for health checks and for inspecting a container. It sends commands and prints their
//! replies, with the same output and exit codes as redis-cli 7.2. Its only special modes are the
//! `--cluster` tools for backups and standbys (`tool`).
//!
//! `options` parses the command line, `link` talks to one node, `value` parses a reply, and `show`
//! formats it. This file follows redirections and decides what is printed.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod archive;
pub mod backup;
mod foreign;
mod link;
mod options;
mod show;
mod shrink;
pub mod standby;
mod store;
mod tool;
mod value;

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use base::io::clock;
use base::text::{split_args, strerror};
use engine::dispatch::Table;

use self::link::ServerLink;
use self::options::{CliOptions, CliRequest};
use self::show::OutputStyle;
use self::value::ReplyValue;

/// A command fails after this many redirections, because nodes that disagree would loop forever.
const REDIRECTIONS_MAX: usize = 16;

/// A command name and its arguments. It is never empty.
type Command = [Vec<u8>];

/// Why the CLI exits with an error.
enum Failure {
    /// The message for standard error.
    Message(String),
    /// Standard output is closed, for example by `head`.
    NoReader,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Failure::Message(message)
    }
}

/// Runs the CLI. `name` is the name under which the binary was invoked, and `args` follow it.
/// The table is a parameter so that this crate can be compiled in parallel with the commands.
pub fn run(name: &str, args: &[Vec<u8>], command_table: fn() -> &'static Table) -> ExitCode {
    let ended = match CliRequest::parse(name, args) {
        Ok(CliRequest::Print(text)) => print(text.as_bytes()),
        Ok(CliRequest::Send(options, command)) if command.is_empty() => {
            Session::new(*options).run_lines()
        }
        Ok(CliRequest::Send(options, command)) => Session::new(*options).run_arguments(command),
        Ok(CliRequest::Probe(options)) => probe(&options),
        Ok(CliRequest::Tool(mut options, job)) => {
            options.command_table = Some(command_table);
            match job.run(&options) {
                Ok(report) => print(format!("{report}\n").as_bytes()),
                Err(message) => Err(message.into()),
            }
        }
        Err(message) => Err(message.into()),
    };
    match ended {
        Ok(()) => return ExitCode::SUCCESS,
        Err(Failure::Message(message)) => eprintln!("{message}"),
        Err(Failure::NoReader) => {}
    }
    ExitCode::FAILURE
}

/// `--readyz`: prints the node's readiness report, and fails unless the node is ready.
fn probe(options: &CliOptions) -> Result<(), Failure> {
    let (is_ready, reasons) = ServerLink::connect(options)?.get("/readyz").map_err(link::lost)?;
    if is_ready { print(format!("{reasons}\n").as_bytes()) } else { Err(reasons.into()) }
}

fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|_| Failure::NoReader)
}

fn unreadable_input(error: io::Error) -> String {
    format!("Reading from standard input: {}", strerror(&error))
}

/// Whether the command's name is one of `names`, ignoring case.
fn is_named(command: &Command, names: &[&str]) -> bool {
    names.iter().any(|name| command[0].eq_ignore_ascii_case(name.as_bytes()))
}

/// The state that lasts from one command to the next.
struct Session {
    /// The address and the database follow redirections and SELECT.
    options: CliOptions,
    /// `None` before the first command, after a redirection and after a failure.
    link: Option<ServerLink>,
    /// Whether the commands come from standard input.
    reads_lines: bool,
}

impl Session {
    fn new(options: CliOptions) -> Session {
        Session { options, link: None, reads_lines: false }
    }

    /// Sends the command of the command line.
    fn run_arguments(mut self, mut command: Vec<Vec<u8>>) -> Result<(), Failure> {
        if self.options.reads_last_argument {
            let mut last = Vec::new();
            io::stdin().read_to_end(&mut last).map_err(unreadable_input)?;
            command.push(last);
        }

        let mut sent = 0;
        // A negative count is never reached.
        while sent != self.options.repeat {
            if sent > 0 {
                clock::sleep(self.options.interval);
            }
            self.execute(&command)?;
            sent += 1;
        }
        Ok(())
    }

    /// Sends each line of standard input as a command. After a failure, the next command opens a
    /// new connection.
    fn run_lines(mut self) -> Result<(), Failure> {
        self.reads_lines = true;
        let prompts = io::stdin().is_terminal();
        let mut lines = io::stdin().lock().split(b'\n');
        loop {
            if prompts {
                print(self.options.prompt().as_bytes())?;
            }
            let Some(line) = lines.next() else { return Ok(()) };
            match split_args(&line.map_err(unreadable_input)?).as_deref() {
                None => print(b"Invalid argument(s)\n")?,
                Some([]) => {}
                Some(command) if is_named(command, &["quit", "exit"]) => return Ok(()),
                Some(command) => match self.execute(command) {
                    Err(Failure::Message(message)) if prompts => {
                        self.link = None;
                        eprintln!("{message}");
                    }
                    ended => ended?,
                },
            }
        }
    }

    /// Sends a command, and prints all its replies.
    fn execute(&mut self, command: &Command) -> Result<(), Failure> {
        let Some(reply) = self.first_reply(command)? else { return Ok(()) };
        if let ReplyValue::Error(text) = &reply
            && self.options.fails_on_error
            && !self.reads_lines
        {
            return Err(String::from_utf8_lossy(text).into_owned().into());
        }

        let style = if show::is_report(command) { OutputStyle::Report } else { self.options.style };
        print(&style.show(&reply))?;
        if matches!(reply, ReplyValue::Error(_)) {
            return Ok(());
        }
        if let [_, db] = command
            && is_named(command, &["select"])
        {
            self.options.db = String::from_utf8_lossy(db).into_owned();
        }

        for _ in 0..further_replies(command) {
            let reply = self.link()?.receive().map_err(link::lost)?;
            print(&style.show(&reply))?;
        }
        Ok(())
    }

    /// The reply of the node that is responsible for a command. `None` if SHUTDOWN has succeeded.
    fn first_reply(&mut self, command: &Command) -> Result<Option<ReplyValue>, Failure> {
        for _ in 0..=REDIRECTIONS_MAX {
            let Some(reply) = self.exchange(command)? else { return Ok(None) };
            match Redirection::of(&reply) {
                Some(redirection) if self.options.follows_redirections => {
                    self.follow(redirection)?
                }
                _ => return Ok(Some(reply)),
            }
        }
        Err("Error: Too many redirections".to_owned().into())
    }

    /// Sends a command to the current node and returns its reply, skipping unrelated push messages.
    /// Returns `None` if the connection ends after SHUTDOWN.
    fn exchange(&mut self, command: &Command) -> Result<Option<ReplyValue>, Failure> {
        let style = self.options.style;
        let link = self.link()?;
        link.send(command);
        loop {
            match link.receive() {
                // RESP3 confirms a subscription with a push. Other pushes are not replies.
                Ok(push @ ReplyValue::Push(_))
                    if further_replies(command) == 0 && !unsubscribes(command) =>
                {
                    if style == OutputStyle::Terminal {
                        print(&style.show(&push))?;
                    }
                }
                Ok(reply) => return Ok(Some(reply)),
                Err(_) if is_named(command, &["shutdown"]) => {
                    self.link = None;
                    return Ok(None);
                }
                Err(error) => return Err(link::lost(error).into()),
            }
        }
    }

    /// Switches to the node that a redirection names.
    fn follow(&mut self, to: Redirection) -> Result<(), Failure> {
        // A node that does not know its own address leaves the host out.
        if !to.host.is_empty() {
            let previous = std::mem::replace(&mut self.options.host, to.host);
            self.options.tls.first_host.get_or_insert(previous);
        }
        self.options.port = to.port;
        self.link = None;

        if self.reads_lines {
            let slot = to.slot;
            let address = self.options.address();
            print(format!("-> Redirected to slot [{slot}] located at {address}\n").as_bytes())?;
        }
        if to.asks {
            self.link()?.prepare(&[b"ASKING"])?;
        }
        Ok(())
    }

    /// Returns the connection, and opens it first if necessary.
    fn link(&mut self) -> Result<&mut ServerLink, String> {
        let link =
            self.link.take().map_or_else(|| ServerLink::open(&self.options, Duration::MAX), Ok)?;
        Ok(self.link.insert(link))
    }
}

fn unsubscribes(command: &Command) -> bool {
    is_named(command, &["unsubscribe", "punsubscribe", "sunsubscribe"])
}

/// The number of replies after the first one. Subscriptions and MONITOR never end, and an
/// unsubscribe command has one reply per channel.
fn further_replies(command: &Command) -> usize {
    if is_named(command, &["subscribe", "psubscribe", "ssubscribe", "monitor"]) {
        return usize::MAX;
    }
    if unsubscribes(command) { command.len().saturating_sub(2) } else { 0 }
}

/// An error `MOVED slot host:port` or `ASK slot host:port`.
struct Redirection {
    /// True for ASK, false for MOVED.
    asks: bool,
    slot: u16,
    host: String,
    port: u16,
}

impl Redirection {
    fn of(reply: &ReplyValue) -> Option<Redirection> {
        let ReplyValue::Error(text) = reply else { return None };
        let words: Vec<&str> = str::from_utf8(text).ok()?.split(' ').collect();
        let [kind @ ("MOVED" | "ASK"), slot, address] = words[..] else { return None };
        let (host, port) = address.rsplit_once(':')?;
        let slot = slot.parse().ok()?;
        let port = port.parse().ok()?;
        Some(Redirection { asks: kind == "ASK", slot, host: host.to_owned(), port })
    }
}
