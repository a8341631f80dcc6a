//! A client on a simulated socket. It treats the maps and pushes of RESP3 as arrays.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::time::Duration;

use base::io::net::{Poll, Stream, Token, net};
use base::io::simulated::{self, HostId};
use base::resp::{self, ReplyReader, write_command};
use base::text::split_args;

use super::{SENTINEL_PORT, address, ms, tasks};

/// How long [`ask`] waits for the connection, and then for the reply.
const MAX_WAIT: Duration = ms(3000);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A status or a bulk string.
    Text(String),
    /// A bulk string that is not valid UTF-8.
    Binary(Vec<u8>),
    Error(String),
    Integer(i64),
    Nil,
    Array(Vec<Reply>),
}

impl Reply {
    /// Takes the first reply from `input`. Returns `None` if it is incomplete.
    pub fn parse(input: &mut &[u8]) -> Option<Reply> {
        let length = resp::Scanner::default().scan(input).expect("a valid reply")?;
        Reply::read(&mut ReplyReader::new(input.split_off(..length)?))
    }

    fn read(reader: &mut ReplyReader<'_>) -> Option<Reply> {
        let lossy = |text| String::from_utf8_lossy(text).into_owned();
        let elements = |reader: &mut ReplyReader<'_>, len: usize| {
            (0..len).map(|_| Reply::read(reader)).collect::<Option<_>>()
        };
        Some(match reader.token()? {
            resp::Token::Simple(text) => Reply::Text(lossy(text)),
            resp::Token::Error(text) => Reply::Error(lossy(text)),
            resp::Token::Integer(digits) => Reply::Integer(lossy(digits).parse().expect("digits")),
            resp::Token::Null | resp::Token::Resp2Null => Reply::Nil,
            resp::Token::Array(len) | resp::Token::Push(len) => {
                Reply::Array(elements(reader, len)?)
            }
            resp::Token::Map(len) => Reply::Array(elements(reader, 2 * len)?),
            resp::Token::Bulk(len) => match String::from_utf8(reader.string(len)?.to_vec()) {
                Ok(text) => Reply::Text(text),
                Err(error) => Reply::Binary(error.into_bytes()),
            },
            other => panic!("an unexpected type of reply: {other:?}"),
        })
    }

    /// The elements of an array, or none.
    pub fn elements(&self) -> &[Reply] {
        if let Reply::Array(elements) = self { elements } else { &[] }
    }

    /// The bytes of a string, or none.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Reply::Text(text) => text.as_bytes(),
            Reply::Binary(bytes) => bytes,
            _ => &[],
        }
    }

    /// The value of a field in a reply such as INFO, or an empty text.
    pub fn field(&self, name: &str) -> &str {
        let Reply::Text(text) = self else { return "" };
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or("")
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Text(text) => write!(out, "{text}"),
            Reply::Binary(bytes) => write!(out, "{}", String::from_utf8_lossy(bytes)),
            Reply::Error(text) => write!(out, "-{text}"),
            Reply::Integer(number) => write!(out, "{number}"),
            Reply::Nil => write!(out, "nil"),
            Reply::Array(elements) => {
                let elements: Vec<String> = elements.iter().map(Reply::to_string).collect();
                write!(out, "[{}]", elements.join(" "))
            }
        }
    }
}

/// A connection, which only the task that opened it may use. It is unusable after an error.
pub struct Connection {
    stream: Stream,
    input: Vec<u8>,
    timeout: Duration,
}

impl Connection {
    /// `timeout` applies to connecting, and to each later call.
    pub async fn open(to: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        let stream = net().connect(to, None)?;
        let (_, registry, _) = Poll::open(Token(0))?;
        stream.register(&registry, Token(1))?;
        within(timeout, || stream.is_connected().map(|is_done| is_done.then_some(()))).await?;
        Ok(Connection { stream, input: Vec::new(), timeout })
    }

    /// Lets input wake the running task, instead of the one that has opened the connection.
    pub fn move_to_this_task(&self) -> io::Result<()> {
        let (_, registry, _) = Poll::open(Token(0))?;
        self.stream.register(&registry, Token(1))
    }

    /// Like [`Connection::open`], but fails if `to` belongs to a different deployment than the host
    /// `own`, as authentication would.
    pub async fn open_beside(own: HostId, to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let own = simulated::host(own, |host| host.namespace);
        if simulated::net::namespace_at(to.ip()).is_some_and(|namespace| namespace != own) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        Connection::open(to, timeout).await
    }

    /// Selects a database on a new connection.
    pub async fn select(mut self, db: usize) -> io::Result<Connection> {
        if db != 0
            && let Reply::Error(error) = self.call(&format!("SELECT {db}")).await?
        {
            return Err(io::Error::other(error));
        }
        Ok(self)
    }

    /// Sends a request, which is written as for redis-cli.
    pub async fn call(&mut self, request: &str) -> io::Result<Reply> {
        Ok(self.pipeline(&[request]).await?.remove(0))
    }

    /// Sends a request whose arguments may be binary.
    pub async fn call_with_bytes(&mut self, arguments: &[&[u8]]) -> io::Result<Reply> {
        let mut output = Vec::new();
        write_command(&mut output, arguments.iter().copied());
        Ok(self.exchange(output, 1).await?.remove(0))
    }

    /// Sends all requests at once, and waits for all replies.
    pub async fn pipeline(&mut self, requests: &[impl AsRef<str>]) -> io::Result<Vec<Reply>> {
        let mut output = Vec::new();
        for request in requests {
            let arguments = split_args(request.as_ref().as_bytes()).expect("balanced quotes");
            write_command(&mut output, arguments.iter().map(Vec::as_slice));
        }
        self.exchange(output, requests.len()).await
    }

    /// Waits for a message of a subscription. The connection stays usable after a timeout.
    pub async fn receive(&mut self) -> io::Result<Reply> {
        Ok(self.exchange(Vec::new(), 1).await?.remove(0))
    }

    /// Returns a message if one has arrived.
    pub fn poll(&mut self) -> io::Result<Option<Reply>> {
        self.next_reply(&mut Vec::new())
    }

    async fn exchange(&mut self, mut output: Vec<u8>, count: usize) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::new();
        within(self.timeout, || {
            while let Some(reply) = self.next_reply(&mut output)? {
                replies.push(reply);
                if replies.len() == count {
                    return Ok(Some(std::mem::take(&mut replies)));
                }
            }
            Ok(None)
        })
        .await
    }

    fn next_reply(&mut self, output: &mut Vec<u8>) -> io::Result<Option<Reply>> {
        loop {
            if !output.is_empty() {
                // The read reports a broken connection.
                output.drain(..self.stream.write(&[IoSlice::new(output)]).unwrap_or(0));
            }

            let mut rest = &self.input[..];
            if let Some(reply) = Reply::parse(&mut rest) {
                self.input.drain(..self.input.len() - rest.len());
                return Ok(Some(reply));
            }
            if !self.read()? {
                return Ok(None);
            }
        }
    }

    /// Reads once. Returns whether input has arrived.
    fn read(&mut self) -> io::Result<bool> {
        self.input.reserve(4096);
        match self.stream.read(&mut self.input, usize::MAX) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

async fn within<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> io::Result<Option<T>>,
) -> io::Result<T> {
    let result = tasks::on_events(simulated::now() + timeout, || attempt().transpose()).await;
    result.unwrap_or(Err(ErrorKind::TimedOut.into()))
}

/// Sends one request over a new connection.
pub async fn ask(node: HostId, request: &str) -> io::Result<Reply> {
    ask_in(node, 0, request).await
}

/// Like [`ask`], on `sentinel-port`.
pub async fn ask_sentinel(node: HostId, request: &str) -> io::Result<Reply> {
    let to = SocketAddr::new(address(node).ip(), SENTINEL_PORT);
    Connection::open(to, MAX_WAIT).await?.call(request).await
}

pub async fn ask_in(node: HostId, db: usize, request: &str) -> io::Result<Reply> {
    Connection::open(address(node), MAX_WAIT).await?.select(db).await?.call(request).await
}
