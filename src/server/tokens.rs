//! The tokens that identify the source of an event. Clients and links of the bus have indexes in
//! their own slabs. This module gives each of them, and each other source of events, a different
//! token.

use crate::io::net::Token;

use crate::base::limits::HTTP_CONNECTIONS_MAX;

/// The event with which another thread wakes the loop.
pub const WAKER: Token = Token(usize::MAX);
/// The pipe for signals.
pub const SIGNALS: Token = Token(usize::MAX - 1);
/// The token of the first listener. The next ones have lower numbers.
const FIRST_LISTENER: usize = usize::MAX - 2;
/// The token of the first bus listener. The next ones have lower numbers.
const FIRST_BUS_LISTENER: usize = FIRST_LISTENER - LISTENERS_MAX;
/// The token of the first HTTP listener. The next ones have lower numbers.
const FIRST_HTTP_LISTENER: usize = FIRST_BUS_LISTENER - LISTENERS_MAX;
/// The token of the first HTTP connection. The next ones have lower numbers.
const FIRST_HTTP: usize = FIRST_HTTP_LISTENER - LISTENERS_MAX;
/// The last token of a TLS handshake.
const LAST_HANDSHAKE: usize = FIRST_HTTP - HTTP_CONNECTIONS_MAX;
/// The token of the first link of the bus. Lower tokens are clients.
const FIRST_LINK: usize = usize::MAX / 2 + 1;
/// The token of the first TLS handshake.
const FIRST_HANDSHAKE: usize = usize::MAX / 4 * 3;
/// The maximum number of listeners of each kind. Each address of `bind` has one, and the directive
/// accepts 16 addresses.
const LISTENERS_MAX: usize = 512;

/// The index of an open link of the bus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkSlot(pub usize);

/// The source of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Another thread has woken the loop.
    Waker,
    /// A signal has arrived.
    Signals,
    /// Clients want to connect to the listener with this index.
    Listener(usize),
    /// Nodes want to connect to the bus listener with this index.
    BusListener(usize),
    /// HTTP clients want to connect to the listener with this index.
    HttpListener(usize),
    /// The HTTP connection with this index.
    Http(usize),
    /// The socket of the client with this token.
    Client(usize),
    /// A link of the bus.
    Link(LinkSlot),
    /// The TLS handshake with this index.
    Handshake(usize),
}

impl Source {
    /// The source of a token.
    #[inline]
    pub fn of(token: Token) -> Source {
        match token {
            WAKER => Source::Waker,
            SIGNALS => Source::Signals,
            Token(n) if n < FIRST_LINK => Source::Client(n),
            Token(n) if n < FIRST_HANDSHAKE => Source::Link(LinkSlot(n - FIRST_LINK)),
            Token(n) if n <= LAST_HANDSHAKE => Source::Handshake(n - FIRST_HANDSHAKE),
            Token(n) if n <= FIRST_HTTP => Source::Http(FIRST_HTTP - n),
            Token(n) if n <= FIRST_HTTP_LISTENER => Source::HttpListener(FIRST_HTTP_LISTENER - n),
            Token(n) if n <= FIRST_BUS_LISTENER => Source::BusListener(FIRST_BUS_LISTENER - n),
            Token(n) => Source::Listener(FIRST_LISTENER - n),
        }
    }

    /// The token of the source.
    pub fn token(self) -> Token {
        match self {
            Source::Waker => WAKER,
            Source::Signals => SIGNALS,
            Source::Listener(index) => Token(FIRST_LISTENER - index),
            Source::BusListener(index) => Token(FIRST_BUS_LISTENER - index),
            Source::HttpListener(index) => Token(FIRST_HTTP_LISTENER - index),
            Source::Http(index) => Token(FIRST_HTTP - index),
            Source::Client(token) => Token(token),
            Source::Link(LinkSlot(slot)) => Token(FIRST_LINK + slot),
            Source::Handshake(slot) => Token(FIRST_HANDSHAKE + slot),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_has_its_own_token() {
        let sources = [
            Source::Waker,
            Source::Signals,
            Source::Listener(0),
            Source::Listener(LISTENERS_MAX - 1),
            Source::BusListener(0),
            Source::BusListener(LISTENERS_MAX - 1),
            Source::HttpListener(0),
            Source::HttpListener(LISTENERS_MAX - 1),
            Source::Http(0),
            Source::Http(HTTP_CONNECTIONS_MAX - 1),
            Source::Client(0),
            Source::Client(1_000_000),
            Source::Link(LinkSlot(0)),
            Source::Link(LinkSlot(1_000_000)),
            Source::Handshake(0),
            Source::Handshake(1_000_000),
        ];
        for source in sources {
            assert_eq!(Source::of(source.token()), source);
        }
    }
}
