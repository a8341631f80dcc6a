//! Connections to other nodes for MIGRATE, which blocks until the target replies. Unused
//! connections are kept for a while. The node provides a [`Dialer`] that opens the sockets. Nothing
//! here interprets the data.

use std::io;
use std::time::Duration;

use crate::base::limits::{MIGRATE_SOCKET_IDLE_S, MIGRATE_SOCKETS_MAX};

/// The node to connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target<'a> {
    /// Host name or address, as the user wrote it.
    pub host: &'a [u8],
    /// Port, as the user wrote it.
    pub port: &'a [u8],
    /// The local address for the connection (bind-source-addr).
    pub source: Option<&'a [u8]>,
}

/// Opens connections.
pub trait Dialer: Send {
    /// Connects within `timeout`.
    fn dial(&mut self, target: &Target<'_>, timeout: Duration) -> io::Result<Box<dyn Stream>>;
}

/// A connection. It closes when it is dropped.
pub trait Stream: Send {
    /// Writes from `out` and reads into `input` as much as possible without waiting. If nothing is
    /// possible, waits for at most `wait`. The end of the stream is an error, but only after all
    /// data was read.
    fn exchange(&mut self, out: &[u8], input: &mut [u8], wait: Duration) -> io::Result<Progress>;
}

/// The result of one call of [`Stream::exchange`]. After a timeout, both numbers are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes written.
    pub written: usize,
    /// Bytes read.
    pub read: usize,
}

/// A connection and its state.
pub struct Connection {
    /// The open connection.
    pub stream: Box<dyn Stream>,
    /// The selected database, if known.
    pub db: Option<i64>,
}

/// An unused connection. All requests on it are sent and answered.
struct Idle {
    host: Box<[u8]>,
    port: Box<[u8]>,
    connection: Connection,
    since_s: u64,
}

impl Idle {
    fn is_to(&self, target: &Target<'_>) -> bool {
        *self.host == *target.host && *self.port == *target.port
    }
}

/// Opens connections, and keeps unused ones for a while.
pub struct Peers {
    dialer: Box<dyn Dialer>,
    /// At most `MIGRATE_SOCKETS_MAX` connections, one per target. The connection that was used last
    /// is at the end.
    idle: Vec<Idle>,
}

impl Default for Peers {
    /// Creates a value without a dialer. It cannot connect until `install` is called.
    fn default() -> Self {
        Peers { dialer: Box::new(Nowhere), idle: Vec::new() }
    }
}

struct Nowhere;

impl Dialer for Nowhere {
    fn dial(&mut self, _: &Target<'_>, _: Duration) -> io::Result<Box<dyn Stream>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Peers {
    /// Sets the dialer for new connections.
    pub fn install(&mut self, dialer: Box<dyn Dialer>) {
        self.dialer = dialer;
    }

    /// Returns a kept connection if it still works, otherwise a new connection.
    pub fn connect(&mut self, target: &Target<'_>, timeout: Duration) -> io::Result<Connection> {
        if let Some(at) = self.idle.iter().position(|idle| idle.is_to(target)) {
            let mut connection = self.idle.remove(at).connection;
            // The connection should be silent, because no reply is expected. If there is any input
            // or the stream has ended, the connection is useless.
            let heard = connection.stream.exchange(&[], &mut [0], Duration::ZERO);
            if heard.is_ok_and(|progress| progress == Progress::default()) {
                return Ok(connection);
            }
        }
        let stream = self.dialer.dial(target, timeout)?;
        Ok(Connection { stream, db: None })
    }

    /// Keeps a connection for later use. All its requests must be answered. If there are too many
    /// connections, closes the one that was unused for the longest time.
    pub fn keep(&mut self, target: &Target<'_>, connection: Connection, now_s: u64) {
        self.idle.retain(|idle| !idle.is_to(target));
        if self.idle.len() >= MIGRATE_SOCKETS_MAX {
            self.idle.remove(0);
        }
        let (host, port) = (target.host.into(), target.port.into());
        self.idle.push(Idle { host, port, connection, since_s: now_s });
    }

    /// Closes connections that were unused for too long.
    pub fn close_idle(&mut self, now_s: u64) {
        self.idle.retain(|idle| now_s.saturating_sub(idle.since_s) <= MIGRATE_SOCKET_IDLE_S);
    }

    /// Number of kept connections.
    pub fn kept(&self) -> usize {
        self.idle.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Counts its connections. Their streams return fixed results.
    #[derive(Clone, Default)]
    struct Counting {
        dialed: Arc<AtomicUsize>,
        open: Arc<AtomicUsize>,
    }

    struct FixedStream {
        open: Arc<AtomicUsize>,
        result: fn() -> io::Result<Progress>,
    }

    impl Stream for FixedStream {
        fn exchange(&mut self, _: &[u8], _: &mut [u8], _: Duration) -> io::Result<Progress> {
            (self.result)()
        }
    }

    impl Drop for FixedStream {
        fn drop(&mut self) {
            self.open.fetch_sub(1, Ordering::Relaxed);
        }
    }

    impl Dialer for Counting {
        fn dial(&mut self, target: &Target<'_>, _: Duration) -> io::Result<Box<dyn Stream>> {
            self.dialed.fetch_add(1, Ordering::Relaxed);
            self.open.fetch_add(1, Ordering::Relaxed);
            let result: fn() -> io::Result<Progress> = match target.host {
                b"ended" => || Err(io::ErrorKind::UnexpectedEof.into()),
                b"talks" => || Ok(Progress { written: 0, read: 1 }),
                _ => || Ok(Progress::default()),
            };
            Ok(Box::new(FixedStream { open: self.open.clone(), result }))
        }
    }

    fn target<'a>(host: &'a [u8], port: &'a [u8]) -> Target<'a> {
        Target { host, port, source: None }
    }

    fn peers() -> (Peers, Counting) {
        let (mut peers, counting) = (Peers::default(), Counting::default());
        peers.install(Box::new(counting.clone()));
        (peers, counting)
    }

    #[test]
    fn working_connections_are_reused() {
        for (host, dials) in [(&b"quiet"[..], 1), (b"ended", 3), (b"talks", 3)] {
            let (mut peers, counting) = peers();
            for db in [None, Some(7), Some(7)] {
                let target = target(host, b"1");
                let mut connection = peers.connect(&target, Duration::MAX).expect("dialed");
                assert_eq!(connection.db, if dials == 1 { db } else { None });
                connection.db = Some(7);
                peers.keep(&target, connection, 0);
            }
            assert_eq!(counting.dialed.load(Ordering::Relaxed), dials);
            assert_eq!(counting.open.load(Ordering::Relaxed), 1);
        }
    }

    #[test]
    fn kept_connections_are_limited_in_number_and_time() {
        let (mut peers, counting) = peers();
        for port in 0..MIGRATE_SOCKETS_MAX + 6 {
            let port = port.to_string().into_bytes();
            let target = target(b"quiet", &port);
            let connection = peers.connect(&target, Duration::MAX).expect("dialed");
            peers.keep(&target, connection, port.len() as u64);
        }
        assert_eq!(peers.kept(), MIGRATE_SOCKETS_MAX);
        assert_eq!(counting.open.load(Ordering::Relaxed), MIGRATE_SOCKETS_MAX);
        peers.close_idle(1 + MIGRATE_SOCKET_IDLE_S);
        assert_eq!(peers.kept(), MIGRATE_SOCKETS_MAX);
        peers.close_idle(2 + MIGRATE_SOCKET_IDLE_S);
        assert_eq!(peers.kept(), MIGRATE_SOCKETS_MAX - 4);
        peers.close_idle(3 + MIGRATE_SOCKET_IDLE_S);
        assert_eq!((peers.kept(), counting.open.load(Ordering::Relaxed)), (0, 0));
    }
}
