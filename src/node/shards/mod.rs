//! What the event loops of one process share under the directive `shards`.
//!
//! Each loop runs an ordinary cluster node, a *shard*, that owns a fixed range of slots and serves
//! its clients in proxy mode. A shard has no client port. Its connections arrive in its *inbox*:
//! clients from the thread that accepts them (`server/shards/`), and forwarding links from the
//! other shards. A link is a socket pair, which no other process can reach, so it needs no
//! credentials.
//!
//! The shards share no keys and no locks on the path of a request. They only share the inboxes, one
//! memory limit (`memory`), one shutdown (`shutdown`), and what the HTTP port needs (`reports`).

pub mod config;
mod memory;
mod reports;
mod shutdown;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use base::io::net::{AcceptedConnection, Established, Registry, Token, Waker, socket_pair};
use base::limits::SLOTS;
use base::resp::Protocol;
use base::slots::Slot;

use self::memory::MemoryUse;
pub use self::memory::SharedMemory;
use self::reports::ReportRound;
pub use self::reports::ShardReport;
pub use self::shutdown::ShutdownRound;
use crate::clients::ClientId;
use crate::config::Config;

/// The slots of shard `index` among `count` shards.
pub fn slots_of(index: usize, count: usize) -> Range<u16> {
    let first = |index: usize| (index * SLOTS).div_ceil(count) as u16;
    first(index)..first(index + 1)
}

/// The inverse of [`slots_of`].
pub fn owner_of(slot: Slot, count: usize) -> usize {
    usize::from(slot.0) * count / SLOTS
}

/// A connection in the inbox of a shard.
pub enum Arrival {
    /// A new client. The addresses of a Unix socket are empty, because memory must be freed in the
    /// account that has allocated it.
    Client(AcceptedConnection),
    /// A forwarding link from a shard, which may be the same one.
    Link(Established),
    /// A client that has chosen this shard with REPLCONF SHARD, and the name of its user.
    Moved { connection: Established, user: Vec<u8>, protocol: Protocol },
}

/// The shared state of one shard. The alignment keeps the shards in separate cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Member {
    event_loop: OnceLock<(Registry, Waker)>,
    is_notified: AtomicBool,
    is_serving: AtomicBool,
    has_had_aof: AtomicBool,
    inbox: Mutex<VecDeque<Arrival>>,
    /// The connected clients, without links.
    clients: AtomicUsize,
    /// The TLS handshakes in progress.
    handshakes: AtomicUsize,
    /// The arrivals that are not counted as clients or handshakes yet.
    arriving_clients: AtomicUsize,
    memory: MemoryUse,
    report: Mutex<ShardReport>,
    /// The users whose permissions ACL LOAD has changed, until the shard applies that change. Each
    /// has the client that has sent the command.
    reloaded_users: Mutex<BTreeMap<Box<[u8]>, ClientId>>,
}

impl Member {
    fn notify(&self) {
        self.is_notified.store(true, Ordering::SeqCst);
        if let Some((_, waker)) = self.event_loop.get() {
            waker.wake();
        }
    }
}

/// All shards of a process.
pub struct ShardSet {
    members: Box<[Member]>,
    /// The configuration at startup, without the values that the shards set for themselves.
    configured: Config,
    /// The parent of the shards' directories.
    directory: PathBuf,
    is_ready: AtomicBool,
    shutdown: Mutex<ShutdownRound>,
    /// Whether any shard has postponed a shutdown that nobody has aborted since.
    has_postponed_shutdown: AtomicBool,
    reports: Mutex<ReportRound>,
}

impl ShardSet {
    /// Creates `count` shards, which keep their files in numbered subdirectories of `directory`.
    pub fn new(count: usize, configured: Config, directory: PathBuf) -> Arc<ShardSet> {
        Arc::new(ShardSet {
            members: (0..count).map(|_| Member::default()).collect(),
            configured,
            directory,
            is_ready: AtomicBool::new(false),
            shutdown: Mutex::default(),
            has_postponed_shutdown: AtomicBool::new(false),
            reports: Mutex::default(),
        })
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn configured(&self) -> &Config {
        &self.configured
    }

    /// Whether clients may use the data. Until then they get LOADING from every shard, because the
    /// files of another one may still turn out to be corrupt.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    pub fn set_ready(&self) {
        self.is_ready.store(true, Ordering::Relaxed);
    }

    /// Whether all shards have called [`LocalShard::set_serving`].
    pub fn are_all_serving(&self) -> bool {
        self.members.iter().all(|member| member.is_serving.load(Ordering::SeqCst))
    }

    /// Whether all shards have called [`LocalShard::set_has_aof`].
    pub fn have_all_had_aof(&self) -> bool {
        self.members.iter().all(|member| member.has_had_aof.load(Ordering::SeqCst))
    }

    /// The number of clients of all shards.
    pub fn clients(&self) -> usize {
        self.members.iter().map(|member| member.clients.load(Ordering::SeqCst)).sum()
    }

    /// Returns the shard with the fewest connections. Among equals, it is the next after `last`.
    pub fn least_connected(&self, last: usize) -> usize {
        let connections = |&index: &usize| -> usize {
            let Member { arriving_clients, handshakes, clients, .. } = &self.members[index];
            let counts = [arriving_clients, handshakes, clients];
            counts.iter().map(|count| count.load(Ordering::SeqCst)).sum()
        };
        let candidates = (1..=self.len()).map(|step| (last + step) % self.len());
        candidates.min_by_key(connections).expect("there is a shard")
    }

    /// Puts a connection into the inbox of shard `index`.
    pub fn deliver(&self, index: usize, arrival: Arrival) {
        let member = &self.members[index];
        if matches!(arrival, Arrival::Client(_)) {
            member.arriving_clients.fetch_add(1, Ordering::SeqCst);
        }
        lock(&member.inbox).push_back(arrival);
        member.notify();
    }

    /// Makes each shard end the sessions of a user when it applies the next change of that user.
    /// ACL LOAD calls this before it distributes its changes, which otherwise look like those of
    /// ACL SETUSER. The session of `caller` stays, because it still waits for its reply.
    pub fn announce_reloaded_user(&self, name: &[u8], caller: ClientId) {
        for member in &self.members {
            lock(&member.reloaded_users).insert(name.into(), caller);
        }
    }

    fn notify_all(&self) {
        for member in &self.members {
            member.notify();
        }
    }
}

/// The place of a node among the shards of its process.
#[derive(Clone)]
pub struct LocalShard {
    pub index: usize,
    pub set: Arc<ShardSet>,
}

impl fmt::Debug for LocalShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} of {}", self.index, self.set.len())
    }
}

impl LocalShard {
    fn member(&self) -> &Member {
        &self.set.members[self.index]
    }

    /// The path of one of this shard's files.
    pub(crate) fn path(&self, name: &Path) -> PathBuf {
        self.set.directory.join(self.index.to_string()).join(name)
    }

    /// Call this once, before the event loop runs.
    pub fn attach(&self, registry: Registry, waker: Waker) {
        self.member().event_loop.get_or_init(|| (registry, waker));
    }

    /// Opens a forwarding link to the owner of `slot`. Its events have `token`.
    pub(crate) fn connect(&self, slot: Slot, token: Token) -> io::Result<Established> {
        let (registry, _) = self.member().event_loop.get().expect("the shard is attached");
        let [mut near, far] = socket_pair()?;
        near.socket.register(registry, token)?;
        self.set.deliver(owner_of(slot, self.set.len()), Arrival::Link(far));
        Ok(near)
    }

    /// Reports that this shard has loaded its data and serves its slots.
    pub fn set_serving(&self) {
        self.member().is_serving.store(true, Ordering::SeqCst);
    }

    /// Reports that this shard has a complete AOF.
    pub fn set_has_aof(&self) {
        self.member().has_had_aof.store(true, Ordering::Release);
    }

    /// Removes a user that [`ShardSet::announce_reloaded_user`] has named, and returns the caller.
    pub(crate) fn take_reloaded_user(&self, name: &[u8]) -> Option<ClientId> {
        lock(&self.member().reloaded_users).remove(name)
    }

    /// Returns whether the inbox, the shutdown or the report needs attention, and resets that.
    #[inline]
    pub fn take_notification(&self) -> bool {
        let flag = &self.member().is_notified;
        flag.load(Ordering::SeqCst) && flag.swap(false, Ordering::SeqCst)
    }

    /// Makes the next event-loop iteration look at the inbox again.
    pub fn notify(&self) {
        self.member().notify();
    }

    /// Takes a connection from the inbox. An [`Arrival::Client`] counts as a connection of this
    /// shard until [`LocalShard::on_client_arrived`].
    pub fn next_arrival(&self) -> Option<Arrival> {
        lock(&self.member().inbox).pop_front()
    }

    pub fn on_client_arrived(&self) {
        self.member().arriving_clients.fetch_sub(1, Ordering::SeqCst);
    }

    pub fn set_handshakes(&self, count: usize) {
        self.member().handshakes.store(count, Ordering::Relaxed);
    }

    pub fn on_client_added(&self) {
        self.member().clients.fetch_add(1, Ordering::SeqCst);
    }

    pub fn on_client_removed(&self) {
        self.member().clients.fetch_sub(1, Ordering::SeqCst);
    }

    /// The number of this shard's clients, without links.
    pub fn clients(&self) -> usize {
        self.member().clients.load(Ordering::SeqCst)
    }
}

/// A panic ends the process, so a poisoned lock needs no handling of its own.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
