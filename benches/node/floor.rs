//! Measures the least time that a load can cost a server. A responder reads a pipeline with one
//! read, looks only at its length, and answers with one write. Almost all of its time is spent in
//! the kernel. No server with one thread can need less.
//!
//! With `--appendfsync`, the responder appends the requests to a file before it answers. As in our
//! server, a second thread writes the file, so that the loop never waits for the disk. One write
//! contains the requests of all clients of the load.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use bench::{Options, Result, Spec};
use harness::resp::encode_line;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

/// The argument that turns this program into the responder.
const RESPOND: &str = "--respond";
const LISTENER: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);
const READ_BYTES: usize = 256 << 10;
/// The responder recognizes a request of the load by this many bytes at its start.
const PREFIX_BYTES: usize = 11;
/// The responder delays a file write until all clients have sent requests. It stops waiting if no
/// request arrives for this long.
const PATIENCE: Duration = Duration::from_millis(20);

pub const TITLE: &str = "floor";

/// The responder's column of a table.
pub fn column(options: &Options) -> Result<Spec> {
    let (title, program) = (TITLE.into(), std::env::current_exe()?);
    Ok(Spec { title, program, directives: Vec::new(), ..options.servers[0].clone() })
}

/// Lets the responder answer `command` with the encoded `reply`. The arguments of each request must
/// have the same lengths as in `command`.
pub fn answering(mut column: Spec, command: &str, reply: &str) -> Result<Spec> {
    column.directives =
        vec![RESPOND.into(), String::from_utf8(encode_line(command))?, reply.into()];
    Ok(column)
}

/// Whether this process is the responder.
pub fn is_wanted() -> bool {
    std::env::args().any(|arg| arg == RESPOND)
}

/// Answers requests until the process is killed.
pub fn respond() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let behind = |name: &str, by: usize| {
        let at = args.iter().rposition(|arg| arg == name).map(|at| at + by);
        at.and_then(|at| args.get(at)).ok_or_else(|| format!("{name} needs a value"))
    };
    let port = behind("--port", 1)?.parse()?;
    let mut responder = Responder::listen(port, behind(RESPOND, 1)?, behind(RESPOND, 2)?)?;
    if let Ok(policy) = behind("--appendfsync", 1) {
        let file = tempfile::tempfile_in(behind("--dir", 1)?)?;
        let waker = Waker::new(responder.poll.registry(), WAKER)?;
        responder.appender = Some(Appender::start(file, policy == "always", waker)?);
    }
    responder.run()
}

struct Responder {
    poll: Poll,
    listener: TcpListener,
    peers: Vec<Peer>,
    /// The number of connected peers that have sent requests of the load.
    writers: usize,
    /// One request of the load.
    request: Vec<u8>,
    /// Length of a reply.
    reply_length: usize,
    /// Prepared replies, enough for all requests of one read.
    replies: Vec<u8>,
    buffer: Vec<u8>,
    /// The new requests. They still have to be written to the file and answered.
    batch: Batch,
    appender: Option<Appender>,
}

struct Peer {
    stream: TcpStream,
    /// The number of bytes of an incomplete request.
    partial: usize,
    is_writer: bool,
}

/// Requests that are written to the file together.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// Peers, each with the number of its requests.
    askers: Vec<(usize, usize)>,
}

/// The connection to the thread that writes the file.
struct Appender {
    unwritten: Sender<Batch>,
    written: Receiver<Batch>,
    /// Empty batches that have kept their memory.
    spare: Vec<Batch>,
}

impl Appender {
    fn start(mut file: File, syncs_always: bool, waker: Waker) -> io::Result<Appender> {
        let ((unwritten, inbox), (outbox, written)) = (channel::<Batch>(), channel());
        let same_file = file.try_clone()?;
        thread::spawn(move || {
            while !syncs_always && same_file.sync_data().is_ok() {
                thread::sleep(Duration::from_secs(1));
            }
        });
        thread::spawn(move || {
            for batch in inbox {
                file.write_all(&batch.bytes).expect("the disk has room");
                if syncs_always {
                    file.sync_data().expect("the disk works");
                }
                outbox.send(batch).expect("the loop runs");
                waker.wake().expect("the loop runs");
            }
        });
        Ok(Appender { unwritten, written, spare: Vec::new() })
    }
}

impl Responder {
    fn listen(port: u16, request: &str, reply: &str) -> Result<Self> {
        let poll = Poll::new()?;
        let mut listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], port)))?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(Responder {
            poll,
            listener,
            peers: Vec::new(),
            writers: 0,
            request: request.into(),
            reply_length: reply.len(),
            replies: reply.repeat(READ_BYTES / request.len() + 1).into(),
            buffer: vec![0; READ_BYTES],
            batch: Batch::default(),
            appender: None,
        })
    }

    fn run(&mut self) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut idle_since = None;
        loop {
            let askers = self.batch.askers.len();
            self.poll.poll(&mut events, (askers > 0).then_some(PATIENCE))?;
            for event in &events {
                match event.token() {
                    LISTENER => self.accept()?,
                    WAKER => {}
                    Token(peer) => self.read(peer),
                }
            }
            let is_idle = self.batch.askers.len() == askers;
            idle_since = is_idle.then(|| idle_since.unwrap_or_else(Instant::now));
            self.end_turn(idle_since.is_some_and(|since| since.elapsed() >= PATIENCE))?;
        }
    }

    fn accept(&mut self) -> Result<()> {
        loop {
            match self.listener.accept() {
                Ok((mut stream, _)) => {
                    stream.set_nodelay(true)?;
                    let token = Token(self.peers.len());
                    self.poll.registry().register(&mut stream, token, Interest::READABLE)?;
                    self.peers.push(Peer { stream, partial: 0, is_writer: false });
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads from a peer, and adds the requests of the load to the batch.
    fn read(&mut self, peer: usize) {
        let Peer { stream, partial, is_writer } = &mut self.peers[peer];
        let Ok(read @ 1..) = stream.read(&mut self.buffer) else {
            self.writers -= usize::from(std::mem::take(is_writer));
            return;
        };
        let input = &self.buffer[..read];
        if *partial == 0 && !input.starts_with(&self.request[..PREFIX_BYTES]) {
            // Other requests come from the bench, and from redis-benchmark before its load.
            let requests = input.iter().filter(|&&byte| byte == b'*').count();
            let reply = if requests == 1 { "+OK\r\n".into() } else { "-ERR\r\n".repeat(requests) };
            let _ = stream.write(reply.as_bytes());
            return;
        }
        self.writers += usize::from(!std::mem::replace(is_writer, true));
        self.batch.askers.push((peer, (*partial + read) / self.request.len()));
        *partial = (*partial + read) % self.request.len();
        if self.appender.is_some() {
            self.batch.bytes.extend_from_slice(input);
        }
    }

    /// Passes new requests to the file, and answers the requests that need not wait any longer.
    fn end_turn(&mut self, is_idle: bool) -> Result<()> {
        let mut answer = |batch: &mut Batch| {
            batch.bytes.clear();
            for (peer, requests) in batch.askers.drain(..) {
                let replies = &self.replies[..requests * self.reply_length];
                let _ = self.peers[peer].stream.write(replies);
            }
        };
        let Some(appender) = &mut self.appender else {
            answer(&mut self.batch);
            return Ok(());
        };
        for mut batch in appender.written.try_iter() {
            answer(&mut batch);
            appender.spare.push(batch);
        }
        let enough = if is_idle { 1 } else { self.writers.max(1) };
        if self.batch.askers.len() >= enough {
            let next = appender.spare.pop().unwrap_or_default();
            appender.unwritten.send(std::mem::replace(&mut self.batch, next))?;
        }
        Ok(())
    }
}
