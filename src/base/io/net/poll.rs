//! Waits for socket readiness events and for wakeups from other threads.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;

use mio::Interest;
pub use mio::Token;
use mio::unix::SourceFd;

#[cfg(testing)]
use crate::io::simulated;

/// The most events that one poll returns.
const EVENTS_PER_POLL: usize = 1024;

/// A change in the state of the source with `token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// The token with which the source was registered.
    pub token: Token,
    /// Input or a connection has arrived.
    pub is_readable: bool,
    /// The socket accepts output again, or has connected.
    pub is_writable: bool,
    /// The peer has closed its side, or the connection has failed.
    pub is_closed: bool,
}

/// The source of all events of one loop.
#[derive(Debug)]
pub enum Poll {
    /// `epoll` or `kqueue`. The latter reports input and output of a socket in separate events.
    System(mio::Poll, mio::Events),
    /// Never blocks: the simulator runs the event loop when it has events or its timeout expires.
    #[cfg(testing)]
    Simulated,
}

impl Poll {
    /// Returns a new poll with its registry, and a waker whose events have the token `woken`.
    pub fn open(woken: Token) -> io::Result<(Poll, Registry, Waker)> {
        #[cfg(testing)]
        if simulated::is_active() {
            let waker = Waker::Simulated(simulated::current_task(), woken);
            return Ok((Poll::Simulated, Registry(None), waker));
        }

        let poll = mio::Poll::new()?;
        let registry = Registry(Some(Arc::new(poll.registry().try_clone()?)));
        let waker = Waker::System(Arc::new(mio::Waker::new(poll.registry(), woken)?));
        Ok((Poll::System(poll, mio::Events::with_capacity(EVENTS_PER_POLL)), registry, waker))
    }

    /// Waits for at most `timeout`, and replaces the contents of `events`. A signal ends the wait.
    pub fn wait(&mut self, events: &mut Vec<Event>, timeout: Duration) -> io::Result<()> {
        events.clear();
        match self {
            Poll::System(poll, polled) => match poll.poll(polled, Some(timeout)) {
                Ok(()) => events.extend(polled.iter().map(|event| Event {
                    token: event.token(),
                    is_readable: event.is_readable(),
                    is_writable: event.is_writable(),
                    is_closed: event.is_read_closed() || event.is_error(),
                })),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            },
            #[cfg(testing)]
            Poll::Simulated => simulated::poll(events),
        }
        Ok(())
    }
}

/// A handle for registering sources with a [`Poll`]. It is empty in the simulator, where each
/// process has only one poll.
#[derive(Clone, Debug)]
pub struct Registry(Option<Arc<mio::Registry>>);

impl Registry {
    /// Asks for an event whenever a descriptor of the operating system becomes readable.
    pub fn register_readable(&self, source: impl AsFd, token: Token) -> io::Result<()> {
        let source = &mut SourceFd(&source.as_fd().as_raw_fd());
        self.system()?.register(source, token, Interest::READABLE)
    }

    pub(super) fn system(&self) -> io::Result<&mio::Registry> {
        self.0.as_deref().ok_or(io::ErrorKind::Unsupported.into())
    }
}

/// Wakes up a [`Poll`] from any thread.
#[derive(Clone, Debug)]
pub enum Waker {
    /// An `eventfd`, or a user event of `kqueue`.
    System(Arc<mio::Waker>),
    #[cfg(testing)]
    Simulated(simulated::TaskId, Token),
}

impl Waker {
    /// Makes the current or the next wait return.
    pub fn wake(&self) {
        match self {
            // Writing to an open `eventfd` does not fail. The cron would end the wait anyway.
            Waker::System(waker) => _ = waker.wake(),
            #[cfg(testing)]
            Waker::Simulated(task, token) => simulated::wake(*task, *token),
        }
    }
}
