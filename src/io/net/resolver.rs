//! Looks up the addresses of host names. The system's resolver may block for many seconds, so each
//! lookup runs on its own thread. The event loop never waits for a lookup ([`Lookups`]). MIGRATE
//! waits at most for its timeout ([`Destination::resolve_within`]). IP addresses need no lookup.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::Waker;

use super::net;
use crate::base::limits::NAME_LOOKUPS_MAX;
use crate::io::worker::Thread;

/// Number of lookups that are running, for all nodes of this process.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// The permission to run one lookup. At most `NAME_LOOKUPS_MAX` lookups run at the same time.
struct Permit;

impl Permit {
    fn take() -> Option<Permit> {
        let more = |running| (running < NAME_LOOKUPS_MAX).then_some(running + 1);
        RUNNING.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok().map(|_| Permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The addresses to connect to, in the order to try them, and the local addresses to connect from.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Route {
    to: VecDeque<SocketAddr>,
    from: Vec<IpAddr>,
}

impl Route {
    /// Removes and returns the next address to try.
    pub fn next(&mut self) -> Option<SocketAddr> {
        self.to.pop_front()
    }

    /// Whether there are more addresses to try.
    pub fn has_next(&self) -> bool {
        !self.to.is_empty()
    }

    /// The local address for a connection to `to`. None if the configuration has no address of the
    /// same IP version.
    pub fn source(&self, to: SocketAddr) -> Option<IpAddr> {
        self.from.iter().copied().find(|from| from.is_ipv4() == to.is_ipv4())
    }
}

/// A host and a port to connect to, as the user or another node gave them.
#[derive(Clone, Debug)]
pub struct Destination {
    host: Box<str>,
    port: u16,
    /// The local host to connect from (bind-source-addr).
    source: Option<Box<str>>,
}

impl Destination {
    /// Creates a destination. Returns an error if a host name is not valid UTF-8.
    pub fn new(host: &[u8], port: u16, source: Option<&[u8]>) -> io::Result<Destination> {
        let text = |bytes| str::from_utf8(bytes).map_err(|_| ErrorKind::InvalidInput);
        let source = source.map(text).transpose()?;
        Ok(Destination { host: text(host)?.into(), port, source: source.map(Into::into) })
    }

    /// The route if no lookup is needed.
    pub fn numeric(&self) -> Option<Route> {
        let to = SocketAddr::new(self.host.parse().ok()?, self.port);
        let from = match &self.source {
            Some(source) => vec![source.parse().ok()?],
            None => Vec::new(),
        };
        Some(Route { to: [to].into(), from })
    }

    /// Looks up the addresses, which may take long. Ignores `source` if it does not resolve.
    fn resolve(&self) -> io::Result<Route> {
        let to = net().resolve(&self.host)?.into_iter().map(|ip| SocketAddr::new(ip, self.port));
        let from = self.source.as_deref().and_then(|source| net().resolve(source).ok());
        Ok(Route { to: to.collect(), from: from.unwrap_or_default() })
    }

    /// Looks up the route. Waits at most `timeout`.
    pub fn resolve_within(self, timeout: Duration) -> io::Result<Route> {
        if let Some(route) = self.numeric() {
            return Ok(route);
        }
        let permit = Permit::take().ok_or(ErrorKind::WouldBlock)?;
        let (sender, answer) = channel();
        self.look_up(permit, move |found| drop(sender.send(found)))?;
        answer.recv_timeout(timeout).map_err(|_| io::Error::from(ErrorKind::TimedOut))?
    }

    /// Starts a lookup on a new thread. The thread calls `done` with the result.
    fn look_up(
        self,
        permit: Permit,
        done: impl FnOnce(io::Result<Route>) + Send + 'static,
    ) -> io::Result<()> {
        Thread::named("resolver").spawn(move || {
            let found = self.resolve();
            // Free the permit first, because the receiver of the result may start the next lookup.
            drop(permit);
            done(found);
        })?;
        Ok(())
    }
}

/// The lookups of an event loop. The loop gives each lookup a key.
pub struct Lookups<K> {
    /// Lookups that wait for a permit.
    waiting: VecDeque<(K, Destination)>,
    sender: Sender<(K, io::Result<Route>)>,
    answers: Receiver<(K, io::Result<Route>)>,
    /// Wakes the event loop when a result is ready.
    waker: Waker,
}

impl<K: Copy + PartialEq + Send + 'static> Lookups<K> {
    /// Creates an empty list of lookups.
    pub fn new(waker: Waker) -> Self {
        let (sender, answers) = channel();
        Lookups { waiting: VecDeque::new(), sender, answers, waker }
    }

    /// Starts a lookup, or queues it. [`Lookups::next`] returns its result.
    pub fn begin(&mut self, key: K, destination: Destination) {
        self.waiting.push_back((key, destination));
        self.start_waiting();
    }

    /// Removes a lookup that has not started. A lookup that has started still returns its result.
    pub fn forget(&mut self, key: K) {
        self.waiting.retain(|(waiting, _)| *waiting != key);
    }

    /// Returns the result of the next finished lookup.
    pub fn next(&mut self) -> Option<(K, io::Result<Route>)> {
        self.start_waiting();
        self.answers.try_recv().ok()
    }

    fn start_waiting(&mut self) {
        while !self.waiting.is_empty()
            && let Some(permit) = Permit::take()
            && let Some((key, destination)) = self.waiting.pop_front()
        {
            let (sender, waker) = (self.sender.clone(), self.waker.clone());
            let started = destination.look_up(permit, move |found| {
                // The event loop may have ended.
                let _ = sender.send((key, found));
                waker.wake();
            });
            if let Err(error) = started {
                let _ = self.sender.send((key, Err(error)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::net::{Poll, Token};

    fn destination(host: &str, source: Option<&str>) -> Destination {
        Destination::new(host.as_bytes(), 7, source.map(str::as_bytes)).unwrap()
    }

    #[test]
    fn addresses_need_no_lookup() {
        let mut route = destination("127.0.0.1", Some("::1")).numeric().unwrap();
        let peer = route.next().unwrap();
        assert_eq!((peer, route.next()), ("127.0.0.1:7".parse().unwrap(), None));
        // An IPv4 address cannot connect to an IPv6 address.
        assert_eq!(route.source(peer), None);
        assert_eq!(route.source("[::2]:7".parse().unwrap()), Some("::1".parse().unwrap()));
        assert!(destination("localhost", None).numeric().is_none());
        assert!(destination("::1", Some("localhost")).numeric().is_none());
        assert!(Destination::new(b"\xff", 7, None).is_err());
    }

    #[test]
    fn known_names_have_addresses_and_others_fail() {
        let patience = Duration::from_secs(60);
        let mut route =
            destination("localhost", Some("localhost")).resolve_within(patience).unwrap();
        let peer = route.next().unwrap();
        assert!(peer.ip().is_loopback() && peer.port() == 7);
        assert!(route.source(peer).unwrap().is_loopback());
        assert!(destination("", None).resolve_within(patience).is_err());
        assert!(destination("two words", None).resolve_within(patience).is_err());
    }

    #[test]
    fn all_lookups_end_even_if_they_must_wait_for_each_other() {
        let (mut poll, _, waker) = Poll::open(Token(0)).unwrap();
        let mut lookups = Lookups::new(waker);
        let count = 3 * NAME_LOOKUPS_MAX;
        (0..count).for_each(|key| lookups.begin(key, destination("localhost", None)));
        let mut ended = Vec::new();
        while ended.len() < count {
            // Other tests in this process may hold all permits. They do not wake this event loop.
            poll.wait(&mut Vec::new(), Duration::from_millis(100)).unwrap();
            while let Some((key, found)) = lookups.next() {
                assert!(found.unwrap().next().is_some());
                ended.push(key);
            }
        }
        ended.sort_unstable();
        assert!(ended.into_iter().eq(0..count));
    }
}
