//! Tracks clients that are blocked on keys (BLPOP, XREAD, ...), in order of arrival, and the keys
//! that have become ready for them.
//!
//! The keyspace reports every added or removed key here, which costs a single comparison if no
//! client is blocked. `dispatch::blocked` takes the ready keys and runs the blocked commands again.
//! Commands, timeouts and connections are not this module's concern.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use base::alloc::fitted_capacity;

use crate::data::hashtable::{Entry, Map};
use crate::value::ValueType;

/// Identifies a blocked client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WaiterId(pub u64);

/// What a blocked client is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    List,
    SortedSet,
    /// A stream with a new entry.
    Stream,
    /// A stream with a new entry for an existing consumer group. The client is also woken if the
    /// key is removed or changes its type (Redis: unblock_on_nokey).
    Group,
    /// A module value that is created or grows. The client is also woken if it is removed.
    Module,
}

const TYPE_COUNT: usize = 4;

impl WaitFor {
    #[inline]
    fn kind(self) -> TypeIndex {
        match self {
            WaitFor::List => LIST,
            WaitFor::SortedSet => SORTED_SET,
            WaitFor::Stream | WaitFor::Group => STREAM,
            WaitFor::Module => MODULE,
        }
    }

    fn wakes_on_removal(self) -> bool {
        matches!(self, WaitFor::Group | WaitFor::Module)
    }
}

/// A type that a client can wait for, as an index into arrays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TypeIndex(usize);

const LIST: TypeIndex = TypeIndex(0);
const SORTED_SET: TypeIndex = TypeIndex(1);
const STREAM: TypeIndex = TypeIndex(2);
const MODULE: TypeIndex = TypeIndex(3);

impl TypeIndex {
    #[inline]
    fn of(kind: ValueType) -> Option<Self> {
        match kind {
            ValueType::List => Some(LIST),
            ValueType::Zset => Some(SORTED_SET),
            ValueType::Stream => Some(STREAM),
            ValueType::Extension(_) => Some(MODULE),
            ValueType::String | ValueType::Set | ValueType::Hash => None,
        }
    }
}

/// The arrival number of a client. Clients with smaller numbers are served first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket(u64);

/// A key whose waiting clients may be able to continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadyKey {
    pub db: usize,
    pub key: Box<[u8]>,
}

/// The progress of serving the clients of a ready key. Clients that begin to wait meanwhile are
/// skipped. This includes served clients that block again.
#[derive(Clone, Copy, Debug)]
pub struct WaiterCursor {
    /// The lowest ticket that has not been served yet.
    from: Ticket,
    /// The first ticket that was issued after serving began.
    until: Ticket,
}

/// An entry of a client in a queue.
#[derive(Clone, Copy, Debug)]
struct QueueEntry {
    client: WaiterId,
    wait_for: WaitFor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId(u64);

/// A key for which clients wait.
#[derive(Debug)]
struct Queue {
    id: QueueId,
    key: Arc<[u8]>,
    /// The number of entries.
    len: usize,
    /// The number of entries that the removal of the key wakes.
    removal_waiters: usize,
    /// Whether the key is in `Waiting::ready`, so that it is not queued twice.
    ready: bool,
}

impl Entry for Queue {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// A blocked client and the keys that it waits for.
#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    wait_for: WaitFor,
    db: usize,
    /// Has no duplicates.
    keys: Vec<Arc<[u8]>>,
}

/// All clients that wait for keys.
///
/// Invariant: a queue has an entry with a client's ticket exactly if the client's `keys` contain
/// the key of the queue. No queue is empty.
#[derive(Debug)]
pub struct Waiting {
    /// The index is the database.
    queues: Vec<Map<Queue>>,
    /// The entries of all queues, in one tree. Most queues have a single entry, so a tree per queue
    /// would waste memory. Ordering by type avoids having to skip clients that wait for other
    /// types.
    queue_entries: BTreeMap<(QueueId, TypeIndex, Ticket), QueueEntry>,
    last_queue: QueueId,
    waiters: BTreeMap<WaiterId, Waiter>,
    /// The number of clients for each type.
    counts: [usize; TYPE_COUNT],
    /// The number of queues with an entry that the removal of the key wakes.
    removal_queues: usize,
    /// The ready keys, oldest first.
    ready: VecDeque<ReadyKey>,
    next_ticket: Ticket,
}

impl Waiting {
    pub(crate) fn new(databases: usize) -> Self {
        Waiting {
            queues: (0..databases).map(|_| Map::default()).collect(),
            queue_entries: BTreeMap::new(),
            last_queue: QueueId(0),
            waiters: BTreeMap::new(),
            counts: [0; TYPE_COUNT],
            removal_queues: 0,
            ready: VecDeque::new(),
            next_ticket: Ticket(1),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    #[inline]
    pub(crate) fn has_module_waiters(&self) -> bool {
        self.counts[MODULE.0] > 0
    }

    /// Makes a client wait for some keys, behind all clients that already wait for them. Commands
    /// call `dispatch::Context::block_on` instead.
    pub fn wait<'k>(
        &mut self,
        client: WaiterId,
        db: usize,
        keys: impl Iterator<Item = &'k [u8]>,
        wait_for: WaitFor,
    ) {
        self.stop(client);
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;

        let mut distinct = Vec::with_capacity(keys.size_hint().0);
        for key in keys {
            let queue = self.queues[db].get_or_insert_with(key, || {
                self.last_queue.0 += 1;
                Queue {
                    id: self.last_queue,
                    key: key.into(),
                    len: 0,
                    removal_waiters: 0,
                    ready: false,
                }
            });
            let entry = QueueEntry { client, wait_for };
            if self.queue_entries.insert((queue.id, wait_for.kind(), ticket), entry).is_some() {
                // The command has named this key twice.
                continue;
            }

            if wait_for.wakes_on_removal() {
                queue.removal_waiters += 1;
                self.removal_queues += usize::from(queue.removal_waiters == 1);
            }
            queue.len += 1;
            distinct.push(Arc::clone(&queue.key));
        }

        self.counts[wait_for.kind().0] += 1;
        self.waiters.insert(client, Waiter { ticket, wait_for, db, keys: distinct });
    }

    /// Removes a client from all its queues.
    pub fn stop(&mut self, client: WaiterId) {
        let Some(Waiter { ticket, wait_for, db, keys }) = self.waiters.remove(&client) else {
            return;
        };
        self.counts[wait_for.kind().0] -= 1;
        for key in keys {
            let queue = self.queues[db].get_mut(&key).expect("an awaited key has a queue");
            self.queue_entries.remove(&(queue.id, wait_for.kind(), ticket));
            queue.len -= 1;
            if wait_for.wakes_on_removal() {
                queue.removal_waiters -= 1;
                self.removal_queues -= usize::from(queue.removal_waiters == 0);
            }
            if queue.len == 0 {
                self.queues[db].remove(&key);
            }
        }
    }

    /// Notes that a key of type `kind` was created or extended (Redis: signalKeyAsReady).
    #[inline]
    pub(crate) fn key_is(&mut self, db: usize, key: &[u8], kind: ValueType) {
        if !self.is_empty() {
            self.mark_ready(db, key, kind, false);
        }
    }

    /// Notes that a key of type `kind` was removed (Redis: signalDeletedKeyAsReady).
    #[inline]
    pub(crate) fn key_was(&mut self, db: usize, key: &[u8], kind: ValueType) {
        if self.removal_queues > 0 {
            self.mark_ready(db, key, kind, true);
        }
    }

    /// Queues a key as ready if clients may be waiting for this type. A key that was `removed` only
    /// concerns XREADGROUP and the commands of modules.
    #[cold]
    fn mark_ready(&mut self, db: usize, key: &[u8], kind: ValueType, removed: bool) {
        let awaited = TypeIndex::of(kind).is_some_and(|kind| self.counts[kind.0] > 0);
        if awaited
            && let Some(queue) = self.queues[db].get_mut(key)
            && !queue.ready
            && (!removed || queue.removal_waiters > 0)
        {
            queue.ready = true;
            self.ready.push_back(ReadyKey { db, key: key.into() });
        }
    }

    /// Iterates over the entries of a queue for one type, oldest first.
    fn entries(
        &self,
        queue: &Queue,
        kind: TypeIndex,
        tickets: Range<Ticket>,
    ) -> impl Iterator<Item = (Ticket, QueueEntry)> {
        let range = (queue.id, kind, tickets.start)..(queue.id, kind, tickets.end);
        self.queue_entries.range(range).map(|(&(.., ticket), &entry)| (ticket, entry))
    }

    /// Returns the ticket of the client that has waited longest.
    fn first(&self, queue: &Queue) -> Option<Ticket> {
        let first_of =
            |kind| self.entries(queue, TypeIndex(kind), Ticket(0)..self.next_ticket).next();
        (0..TYPE_COUNT).filter_map(first_of).map(|(ticket, _)| ticket).min()
    }

    /// Must be called before a whole database is emptied or swapped. `types_of` returns the old and
    /// the new type of a key.
    pub(crate) fn replaced(
        &mut self,
        db: usize,
        mut types_of: impl FnMut(&[u8]) -> (Option<ValueType>, Option<ValueType>),
    ) {
        if self.is_empty() {
            return;
        }

        let mut affected = Vec::new();
        for queue in self.queues[db].iter() {
            let types = types_of(&queue.key);
            if types != (None, None) {
                affected.push(((self.first(queue), queue.id), Arc::clone(&queue.key), types));
            }
        }

        // The keys of the clients that have waited longest come first.
        affected.sort_unstable_by_key(|&(age, ..)| age);
        for (_, key, (old_type, new_type)) in affected {
            if let Some(kind) = new_type {
                self.mark_ready(db, &key, kind, false);
            }
            if old_type != new_type
                && let Some(kind) = old_type
            {
                self.mark_ready(db, &key, kind, true);
            }
        }
    }

    /// Whether a key with waiting clients has become ready or was removed.
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the key that became ready first. From now on it can become ready again. Pass the
    /// result to [`Keyspace::next_waiter`](crate::keyspace::Keyspace::next_waiter).
    pub fn take_ready(&mut self) -> Option<(ReadyKey, WaiterCursor)> {
        let ready = self.ready.pop_front()?;
        self.ready.shrink_to(fitted_capacity(self.ready.len(), self.ready.capacity()));
        if let Some(queue) = self.queues[ready.db].get_mut(&ready.key) {
            queue.ready = false;
        }
        Some((ready, WaiterCursor { from: Ticket(0), until: self.next_ticket }))
    }

    /// Returns the next client to serve. `current_type` is `None` if the key no longer exists.
    pub(crate) fn next(
        &self,
        ready: &ReadyKey,
        cursor: &mut WaiterCursor,
        current_type: Option<ValueType>,
    ) -> Option<WaiterId> {
        let queue = self.queues[ready.db].get(&ready.key)?;
        let current = current_type.and_then(TypeIndex::of);
        let entries = |kind| self.entries(queue, kind, cursor.from..cursor.until);

        let of_kind = current.and_then(|kind| entries(kind).next());
        // XREADGROUP is also woken when its stream is removed, so that it can fail.
        let of_group = if current == Some(STREAM) || queue.removal_waiters == 0 {
            None
        } else {
            entries(STREAM).find(|(_, entry)| entry.wait_for == WaitFor::Group)
        };

        let of_module = if self.has_module_waiters() { entries(MODULE).next() } else { None };

        let candidates = of_kind.into_iter().chain(of_group).chain(of_module);
        let (ticket, entry) = candidates.min_by_key(|entry| entry.0)?;
        cursor.from = Ticket(ticket.0 + 1);
        Some(entry.client)
    }

    /// Returns the number of keys with waiting clients, and how many of these keys have a client
    /// that their removal wakes.
    pub fn keys(&self) -> (usize, usize) {
        (self.queues.iter().map(Map::len).sum(), self.removal_queues)
    }

    pub(crate) fn first_key(&self, client: WaiterId) -> Option<&[u8]> {
        Some(self.waiters.get(&client)?.keys.first()?)
    }
}

#[cfg(test)]
mod tests;
