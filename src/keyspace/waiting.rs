//! Tracks the clients that wait for keys, in order of arrival. Also tracks which keys have become
//! ready for them. The keyspace reports every added or removed key. If no client waits, a report
//! costs one comparison. `dispatch::blocked` takes the ready keys and runs the waiting commands
//! again. This module uses no commands, timeouts or connections.

use std::collections::{BTreeMap, HashMap, VecDeque};

use slab::Slab;

use crate::value::Type;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WaiterId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    List,
    SortedSet,
    /// A stream with a new entry.
    Stream,
    /// A stream with a new entry for an existing consumer group. The client is also woken if the
    /// key is removed or changes its type (Redis: unblock_on_nokey).
    Group,
}

/// The capacity of `queues` that is kept when no client waits. One command may name millions of
/// keys.
const QUEUES_KEPT: usize = 1024;

const KINDS: usize = 3;

impl WaitFor {
    #[inline]
    fn kind(self) -> Kind {
        match self {
            WaitFor::List => Kind(0),
            WaitFor::SortedSet => Kind(1),
            WaitFor::Stream | WaitFor::Group => STREAM,
        }
    }
}

/// A type that a client can wait for, as an index into arrays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind(usize);

const STREAM: Kind = Kind(2);

impl Kind {
    #[inline]
    fn of(kind: Type) -> Option<Self> {
        match kind {
            Type::List => Some(Kind(0)),
            Type::Zset => Some(Kind(1)),
            Type::Stream => Some(STREAM),
            Type::String | Type::Set | Type::Hash => None,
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
pub struct Serving {
    from: Ticket,
    until: Ticket,
}

/// An entry of a client in a queue.
#[derive(Clone, Copy, Debug)]
struct Place {
    client: WaiterId,
    wait_for: WaitFor,
}

/// The clients that wait for one key.
#[derive(Debug)]
struct Queue {
    db: usize,
    key: Box<[u8]>,
    /// The entries by type, so that clients waiting for other types need not be skipped one by one.
    places: [BTreeMap<Ticket, Place>; KINDS],
    /// The number of entries with `WaitFor::Group`.
    groups: usize,
    ready: bool,
}

impl Queue {
    fn new(db: usize, key: &[u8]) -> Self {
        Queue { db, key: key.into(), places: Default::default(), groups: 0, ready: false }
    }

    fn is_empty(&self) -> bool {
        self.places.iter().all(BTreeMap::is_empty)
    }

    /// Returns the ticket of the client that has waited longest.
    fn first(&self) -> Option<Ticket> {
        self.places.iter().filter_map(|places| places.keys().next()).min().copied()
    }

    /// Returns the first client in the range of `serving` that can continue if the key has the type
    /// `now`. `now` is `None` for a missing key, or if no client can wait for the type.
    fn next(&self, serving: &Serving, now: Option<Kind>) -> Option<(Ticket, WaiterId)> {
        let range = || serving.from..serving.until;
        let of_kind = now.and_then(|kind| self.places[kind.0].range(range()).next());
        let of_group = if now == Some(STREAM) || self.groups == 0 {
            None
        } else {
            let mut streams = self.places[STREAM.0].range(range());
            streams.find(|(_, place)| place.wait_for == WaitFor::Group)
        };
        let found = [of_kind, of_group].into_iter().flatten().min_by_key(|(ticket, _)| **ticket);
        found.map(|(ticket, place)| (*ticket, place.client))
    }
}

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    wait_for: WaitFor,
    /// The indexes of the client's queues, without duplicates.
    queues: Vec<usize>,
}

/// All clients that wait for keys.
///
/// Invariant: `queues[q]` has an entry with a client's ticket exactly if the client's `queues`
/// contains `q`. No queue is empty. `index[queues[q].db][queues[q].key]` is `q`.
#[derive(Debug)]
pub(super) struct Waiting {
    index: Vec<HashMap<Box<[u8]>, usize>>,
    queues: Slab<Queue>,
    waiters: HashMap<WaiterId, Waiter>,
    /// The number of clients for each type.
    counts: [usize; KINDS],
    /// The number of queues with a `WaitFor::Group` entry.
    group_queues: usize,
    /// The ready keys, oldest first.
    ready: VecDeque<ReadyKey>,
    next_ticket: Ticket,
}

impl Waiting {
    pub(super) fn new(databases: usize) -> Self {
        Waiting {
            index: vec![HashMap::new(); databases],
            queues: Slab::new(),
            waiters: HashMap::new(),
            counts: [0; KINDS],
            group_queues: 0,
            ready: VecDeque::new(),
            next_ticket: Ticket(1),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Makes a client wait for some keys, behind all clients that already wait for them.
    pub(super) fn wait<'k>(
        &mut self,
        client: WaiterId,
        db: usize,
        keys: impl Iterator<Item = &'k [u8]>,
        wait_for: WaitFor,
    ) {
        self.stop(client);
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        let mut queues = Vec::with_capacity(keys.size_hint().0);
        for key in keys {
            let at = self.queue_of(db, key);
            let queue = &mut self.queues[at];
            let place = Place { client, wait_for };
            if queue.places[wait_for.kind().0].insert(ticket, place).is_some() {
                // The command has named this key twice.
                continue;
            }
            if wait_for == WaitFor::Group {
                queue.groups += 1;
                self.group_queues += usize::from(queue.groups == 1);
            }
            queues.push(at);
        }
        self.counts[wait_for.kind().0] += 1;
        self.waiters.insert(client, Waiter { ticket, wait_for, queues });
    }

    fn queue_of(&mut self, db: usize, key: &[u8]) -> usize {
        if let Some(&at) = self.index[db].get(key) {
            return at;
        }
        let at = self.queues.insert(Queue::new(db, key));
        self.index[db].insert(key.into(), at);
        at
    }

    /// Removes a client from all its queues.
    pub(super) fn stop(&mut self, client: WaiterId) {
        let Some(Waiter { ticket, wait_for, queues }) = self.waiters.remove(&client) else {
            return;
        };
        self.counts[wait_for.kind().0] -= 1;
        for at in queues {
            let queue = &mut self.queues[at];
            queue.places[wait_for.kind().0].remove(&ticket);
            if wait_for == WaitFor::Group {
                queue.groups -= 1;
                self.group_queues -= usize::from(queue.groups == 0);
            }
            if queue.is_empty() {
                let Queue { db, key, .. } = self.queues.remove(at);
                self.index[db].remove(&key);
            }
        }
        if self.is_empty() && self.queues.capacity() > QUEUES_KEPT {
            self.queues = Slab::new();
            self.index.fill_with(HashMap::new);
        }
    }

    /// Notes that a key of type `kind` was created or extended (Redis: signalKeyAsReady).
    #[inline]
    pub(super) fn key_is(&mut self, db: usize, key: &[u8], kind: Type) {
        if !self.is_empty() {
            self.note(db, key, kind, false);
        }
    }

    /// Notes that a key of type `kind` was removed (Redis: signalDeletedKeyAsReady).
    #[inline]
    pub(super) fn key_was(&mut self, db: usize, key: &[u8], kind: Type) {
        if self.group_queues > 0 {
            self.note(db, key, kind, true);
        }
    }

    #[cold]
    fn note(&mut self, db: usize, key: &[u8], kind: Type, gone: bool) {
        let awaited = Kind::of(kind).is_some_and(|kind| self.counts[kind.0] > 0);
        if awaited && let Some(&at) = self.index[db].get(key) {
            self.note_queue(at, gone);
        }
    }

    fn note_queue(&mut self, at: usize, gone: bool) {
        let queue = &mut self.queues[at];
        if !queue.ready && (!gone || queue.groups > 0) {
            queue.ready = true;
            self.ready.push_back(ReadyKey { db: queue.db, key: queue.key.clone() });
        }
    }

    /// Must be called before a whole database is emptied or swapped. `look` returns the old and the
    /// new type of a key.
    pub(super) fn replaced(
        &mut self,
        db: usize,
        mut look: impl FnMut(&[u8]) -> (Option<Type>, Option<Type>),
    ) {
        if self.is_empty() {
            return;
        }
        let mut awaited: Vec<usize> = self.index[db].values().copied().collect();
        // The keys of the clients that have waited longest come first.
        awaited.sort_by_key(|&at| self.queues[at].first());
        for at in awaited {
            let (was, is) = look(&self.queues[at].key);
            let counts = &self.counts;
            let is_awaited = |kind| Kind::of(kind).is_some_and(|kind| counts[kind.0] > 0);
            if is.is_some_and(is_awaited) {
                self.note_queue(at, false);
            } else if was != is && was.is_some_and(is_awaited) {
                self.note_queue(at, true);
            }
        }
    }

    #[inline]
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the key that became ready first. From now on it can become ready again.
    pub(super) fn take_ready(&mut self) -> Option<(ReadyKey, Serving)> {
        let ready = self.ready.pop_front()?;
        if let Some(&at) = self.index[ready.db].get(&ready.key) {
            self.queues[at].ready = false;
        }
        Some((ready, Serving { from: Ticket(0), until: self.next_ticket }))
    }

    /// Returns the next client to serve. `now` is the current type of the key.
    pub(super) fn next(
        &self,
        ready: &ReadyKey,
        serving: &mut Serving,
        now: Option<Type>,
    ) -> Option<WaiterId> {
        let &at = self.index[ready.db].get(&ready.key)?;
        let (ticket, client) = self.queues[at].next(serving, now.and_then(Kind::of))?;
        serving.from = Ticket(ticket.0 + 1);
        Some(client)
    }

    /// Returns the number of keys with waiting clients, and how many of these keys have a
    /// `WaitFor::Group` entry.
    pub(super) fn keys(&self) -> (usize, usize) {
        (self.queues.len(), self.group_queues)
    }

    pub(super) fn first_key(&self, client: WaiterId) -> Option<&[u8]> {
        let &at = self.waiters.get(&client)?.queues.first()?;
        Some(&self.queues[at].key)
    }
}

#[cfg(test)]
mod tests;
