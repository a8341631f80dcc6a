//! The tokens that identify the source of an event. The highest byte of a token is the kind of the
//! source. The other bytes are the number that the source has among those of its kind.

use super::Token;

const KIND_SHIFT: u32 = usize::BITS - 8;

/// The source of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The number is the client's token, and also the whole [`Token`].
    Client(usize),
    /// A TLS handshake with a client.
    Handshake(usize),
    /// A link of the cluster bus.
    Link(usize),
    /// A link for the requests of the standalone port.
    Forward(usize),
    /// An HTTP connection.
    Http(usize),
    /// A listener for clients.
    Listener(usize),
    /// A listener of the cluster bus.
    BusListener(usize),
    /// A listener for HTTP.
    HttpListener(usize),
    /// The connection to the primary, until it becomes a client.
    PrimaryLink,
    /// A connection to the target of a slot migration, until it becomes a client.
    Export,
    /// A signal has arrived.
    Signals,
    /// Another thread has woken the loop.
    Waker,
}

impl Source {
    /// Reverses [`Source::token`].
    #[inline]
    pub fn of(Token(token): Token) -> Source {
        let number = token & ((1 << KIND_SHIFT) - 1);
        match token >> KIND_SHIFT {
            0 => Source::Client(token),
            1 => Source::Handshake(number),
            2 => Source::Link(number),
            3 => Source::Http(number),
            4 => Source::Listener(number),
            5 => Source::BusListener(number),
            6 => Source::HttpListener(number),
            7 => Source::PrimaryLink,
            8 => Source::Signals,
            9 => Source::Waker,
            10 => Source::Export,
            11 => Source::Forward(number),
            _ => unreachable!("each token comes from a source"),
        }
    }

    /// The token with which the source is registered.
    pub const fn token(self) -> Token {
        let (kind, number) = match self {
            Source::Client(token) => (0, token),
            Source::Handshake(number) => (1, number),
            Source::Link(number) => (2, number),
            Source::Http(number) => (3, number),
            Source::Listener(number) => (4, number),
            Source::BusListener(number) => (5, number),
            Source::HttpListener(number) => (6, number),
            Source::PrimaryLink => (7, 0),
            Source::Signals => (8, 0),
            Source::Waker => (9, 0),
            Source::Export => (10, 0),
            Source::Forward(number) => (11, number),
        };
        Token(kind << KIND_SHIFT | number)
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{self, *};

    #[test]
    fn every_source_has_its_own_token() {
        let kinds = [Client, Handshake, Link, Forward, Http, Listener, BusListener, HttpListener];
        let numbered = kinds.into_iter().flat_map(|kind| [kind(0), kind(1_000_000)]);
        for source in numbered.chain([PrimaryLink, Export, Signals, Waker]) {
            assert_eq!(Source::of(source.token()), source);
        }
    }
}
