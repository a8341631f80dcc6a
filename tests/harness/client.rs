//! The client of all tests and benches. Methods that return no `io::Result` panic if the
//! connection fails.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::resp::{Reply, encode, encode_into, encode_line, find_field};
use super::wait::{PATIENCE, wait_for};

/// The number of commands that `load` sends before it reads their replies. More commands could fill
/// the socket buffers.
const LOAD_BATCH: u64 = 512;

/// Connects for a test that sends raw bytes. A read fails after `PATIENCE`.
#[track_caller]
pub fn connect_stream(address: SocketAddr) -> TcpStream {
    // macOS queues only 128 connections for a listener, and resets further ones.
    let connected = wait_for("the listener has room", || match TcpStream::connect(address) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => None,
        result => Some(result),
    });

    let stream = connected.expect("the node accepts");
    unless_reset(stream.set_read_timeout(Some(PATIENCE))).expect("a timeout");
    unless_reset(stream.set_nodelay(true)).expect("a TCP socket");
    stream
}

/// Ignores the error with which macOS refuses an option for a connection that has been reset.
pub(crate) fn unless_reset(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

/// One blocking connection.
pub struct Client {
    /// For bytes that are no replies, such as a snapshot.
    pub input: BufReader<TcpStream>,
}

impl Client {
    /// Connects for a test. A read fails after `PATIENCE`.
    #[track_caller]
    pub fn connect(address: SocketAddr) -> Client {
        Client::over(connect_stream(address))
    }

    /// Like `connect`, for a connection that exists.
    pub fn over(stream: TcpStream) -> Client {
        unless_reset(stream.set_read_timeout(Some(PATIENCE))).expect("a timeout");
        Client::new(stream).expect("a TCP socket")
    }

    /// Connects for a bench. A read may take any time.
    pub fn open(address: SocketAddr) -> io::Result<Client> {
        Client::new(TcpStream::connect(address)?)
    }

    fn new(stream: TcpStream) -> io::Result<Client> {
        unless_reset(stream.set_nodelay(true))?;
        Ok(Client { input: BufReader::with_capacity(1 << 16, stream) })
    }

    /// Sends raw bytes.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.input.get_mut().write_all(bytes)
    }

    /// Reads the next reply.
    pub fn try_read(&mut self) -> io::Result<Reply> {
        Reply::read(&mut self.input)
    }

    /// Sends a command and waits for its reply. An error reply is returned as an error.
    pub fn query(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.try_send(&encode(args))?;
        self.read_success()
    }

    /// Like `query`, for a command whose arguments contain no spaces.
    pub fn query_line(&mut self, line: &str) -> io::Result<Reply> {
        self.try_send(&encode_line(line))?;
        self.read_success()
    }

    fn read_success(&mut self) -> io::Result<Reply> {
        match self.try_read()? {
            Reply::Error(words) => Err(io::Error::other(words)),
            reply => Ok(reply),
        }
    }

    /// The value of a field of INFO.
    pub fn info(&mut self, section: &str, name: &str) -> io::Result<String> {
        let text = self.query(&["INFO", section])?.text();
        let value = find_field(&text, name).map(str::to_string);
        value.ok_or_else(|| io::Error::other(format!("no {name} in INFO {section}")))
    }

    /// Sends `count` commands in long pipelines, and checks that no reply is an error. `command`
    /// encodes one command.
    pub fn load(&mut self, count: u64, command: impl Fn(u64, &mut Vec<u8>)) -> io::Result<()> {
        let mut requests = Vec::new();
        for first in (0..count).step_by(LOAD_BATCH as usize) {
            let batch = first..count.min(first + LOAD_BATCH);
            requests.clear();
            batch.clone().for_each(|i| command(i, &mut requests));
            self.try_send(&requests)?;
            for _ in batch {
                self.read_success()?;
            }
        }
        Ok(())
    }

    /// Like `load`, for commands whose arguments contain no spaces.
    pub fn load_lines(&mut self, count: u64, line: impl Fn(u64) -> String) -> io::Result<()> {
        self.load(count, |i, out| encode_into(out, &line(i).split(' ').collect::<Vec<_>>()))
    }

    /// Checks that exactly these bytes arrive next. This is faster than parsing the replies.
    pub fn receive_exactly(&mut self, mut replies: &[u8]) -> io::Result<()> {
        while !replies.is_empty() {
            let got = self.input.fill_buf()?;
            let bad = || io::Error::other(format!("unexpected reply \"{}\"", got.escape_ascii()));
            replies = replies.strip_prefix(got).filter(|_| !got.is_empty()).ok_or_else(bad)?;
            self.input.consume(self.input.buffer().len());
        }
        Ok(())
    }

    /// Sends raw bytes.
    #[track_caller]
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("the node reads");
    }

    /// Sends a command and does not wait for its reply.
    #[track_caller]
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        self.send_raw(&encode(args));
    }

    /// Like `send`, for a command whose arguments contain no spaces, such as `SET key value`.
    #[track_caller]
    pub fn send_line(&mut self, line: &str) {
        self.send_raw(&encode_line(line));
    }

    /// Reads the next reply.
    #[track_caller]
    pub fn read(&mut self) -> Reply {
        self.try_read().expect("a reply")
    }

    /// Reads the next reply. Returns its bytes, too.
    #[track_caller]
    pub fn read_raw(&mut self) -> (Reply, Vec<u8>) {
        let mut recorder = Recorder { input: &mut self.input, bytes: Vec::new() };
        (Reply::read(&mut recorder).expect("a reply"), recorder.bytes)
    }

    /// Sends a command and waits for its reply.
    #[track_caller]
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(args);
        self.read()
    }

    /// Like `call`, for a command whose arguments contain no spaces.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Reply {
        self.send_line(line);
        self.read()
    }

    /// Like `run`, with the reply in one line (see `Display` of `Reply`).
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.run(line).to_string()
    }

    /// Like `run`, but returns the raw reply.
    #[track_caller]
    pub fn run_raw(&mut self, line: &str) -> String {
        self.send_line(line);
        String::from_utf8_lossy(&self.read_raw().1).into()
    }

    /// Runs each command and compares its reply, in one line, with the expected text.
    #[track_caller]
    pub fn expect(&mut self, dialogue: &[(&str, &str)]) {
        for (line, expected) in dialogue {
            assert_eq!(&self.ask(line), expected, "{line}");
        }
    }

    /// Switches the connection to RESP3.
    pub fn resp3(mut self) -> Client {
        self.run("HELLO 3");
        self
    }

    /// Waits until the node sends something or closes the connection. Returns whether it has closed
    /// the connection.
    pub fn is_closed(&mut self) -> bool {
        let closed = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        self.input.fill_buf().map_or_else(|e| closed.contains(&e.kind()), <[u8]>::is_empty)
    }

    /// Reads until the connection ends.
    pub fn rest(&mut self) -> String {
        let mut bytes = Vec::new();
        // A process that ends may reset the connection. The bytes before the reset are valid.
        let _ = self.input.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// The side of a replica.
impl Client {
    /// Reads a line of the replication protocol, without the empty lines before it.
    #[track_caller]
    pub fn read_line(&mut self) -> String {
        loop {
            let mut line = Vec::new();
            self.input.read_until(b'\n', &mut line).expect("a line");
            let text = String::from_utf8_lossy(&line).trim_end().to_string();
            if !text.is_empty() || line.is_empty() {
                return text;
            }
        }
    }

    /// Reads a snapshot, which has either a length prefix or an end marker.
    #[track_caller]
    pub fn read_snapshot(&mut self) -> Vec<u8> {
        let line = self.read_line();
        let mut bytes = Vec::new();
        if let Some(mark) = line.strip_prefix("$EOF:") {
            while !bytes.ends_with(mark.as_bytes()) {
                self.read_more(&mut bytes);
            }
            bytes.truncate(bytes.len() - mark.len());
        } else {
            let length = line.strip_prefix('$').and_then(|length| length.parse().ok());
            bytes.resize(length.unwrap_or_else(|| panic!("{line}")), 0);
            self.input.read_exact(&mut bytes).expect("a snapshot");
        }
        bytes
    }

    fn read_more(&mut self, bytes: &mut Vec<u8>) {
        let more = self.input.fill_buf().expect("more of the snapshot");
        assert!(!more.is_empty(), "the connection ends within a snapshot");
        bytes.extend_from_slice(more);
        let count = more.len();
        self.input.consume(count);
    }
}

/// Keeps a copy of the bytes that are read.
struct Recorder<'c> {
    input: &'c mut BufReader<TcpStream>,
    bytes: Vec<u8>,
}

impl Read for Recorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

impl BufRead for Recorder<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.bytes.extend_from_slice(&self.input.buffer()[..count]);
        self.input.consume(count);
    }
}
