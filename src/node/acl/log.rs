//! ACL LOG: refused requests and failed logins. Equal refusals within a minute share one entry. The
//! number and the size of entries are limited.

use std::collections::VecDeque;

use base::alloc::fitted_capacity;

/// The maximum time between two refusals that share an entry, in milliseconds (Redis:
/// ACL_LOG_GROUPING_MAX_TIME_DELTA).
const GROUPING_MS: u64 = 60_000;
/// How many of the newest entries are searched for an equal refusal.
const LOOKED_AT: usize = 10;
/// Names in an entry are truncated to this many bytes.
const NAME_BYTES_MAX: usize = 1024;

/// The kind of thing that was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Command,
    Key,
    Channel,
    Database,
    Auth,
    /// The certificate of a client names no enabled user.
    Certificate,
}

impl Reason {
    /// The name of the reason in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Database => "database",
            Reason::Auth => "auth",
            Reason::Certificate => "tls-cert",
        }
    }
}

/// The origin of the refused command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// A request.
    TopLevel,
    Multi,
    Script,
}

impl Context {
    /// The name of the origin in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Script => "lua",
        }
    }
}

/// One or more equal refusals.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The ID. It is unique while the process runs.
    pub id: u64,
    pub count: u64,
    pub reason: Reason,
    pub context: Context,
    /// The name of the refused command, key, channel or database.
    pub object: Box<[u8]>,
    pub user: Box<[u8]>,
    /// CLIENT INFO of the last client.
    pub client: String,
    /// The time of the first refusal, in milliseconds since the epoch.
    pub created_ms: u64,
    /// The time of the last refusal, in milliseconds since the epoch.
    pub updated_ms: u64,
}

impl Entry {
    pub fn new(reason: Reason, object: &[u8], context: Context, user: &[u8]) -> Self {
        let shorten = |name: &[u8]| name[..name.len().min(NAME_BYTES_MAX)].into();
        let (object, user, client) = (shorten(object), shorten(user), String::new());
        Entry {
            id: 0,
            count: 1,
            reason,
            context,
            object,
            user,
            client,
            created_ms: 0,
            updated_ms: 0,
        }
    }

    /// An upper estimate of the memory, with the unused capacity of the queue and the rounding of
    /// the allocator.
    fn heap_bytes(&self) -> usize {
        2 * (size_of::<Entry>() + self.object.len() + self.user.len() + self.client.capacity())
    }

    fn is_like(&self, other: &Entry) -> bool {
        self.reason == other.reason
            && self.context == other.context
            && self.updated_ms.abs_diff(other.updated_ms) <= GROUPING_MS
            && self.object == other.object
            && self.user == other.user
    }
}

#[derive(Debug, Default)]
pub struct Log {
    /// The entries, newest first.
    entries: VecDeque<Entry>,
    next_id: u64,
    heap_bytes: usize,
}

impl Log {
    /// All entries, newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Removes all entries. IDs are not used again.
    pub fn clear(&mut self) {
        (self.entries, self.heap_bytes) = (VecDeque::new(), 0);
    }

    /// Adds a refusal. Removes the oldest entries if there are more than `entries_max`.
    pub fn add(&mut self, mut entry: Entry, now_ms: u64, entries_max: usize) {
        (entry.created_ms, entry.updated_ms) = (now_ms, now_ms);
        self.heap_bytes += entry.heap_bytes();
        let like = self.entries.iter().take(LOOKED_AT).position(|known| known.is_like(&entry));
        if let Some(known) = like.and_then(|at| self.entries.remove(at)) {
            self.heap_bytes -= known.heap_bytes();
            let (id, count, created_ms) = (known.id, known.count + 1, known.created_ms);
            self.entries.push_front(Entry { id, count, created_ms, ..entry });
        } else {
            entry.id = self.next_id;
            self.next_id += 1;
            self.entries.push_front(entry);
            let oldest = self.entries.drain(entries_max.min(self.entries.len())..);
            self.heap_bytes -= oldest.map(|entry| entry.heap_bytes()).sum::<usize>();
            self.entries.shrink_to(fitted_capacity(self.entries.len(), self.entries.capacity()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(log: &mut Log, key: &str, now_ms: u64) {
        let entry = Entry::new(Reason::Key, key.as_bytes(), Context::TopLevel, b"alice");
        log.add(entry, now_ms, 3);
    }

    fn shown(log: &Log) -> Vec<(u64, u64, String)> {
        let show = |e: &Entry| (e.id, e.count, String::from_utf8_lossy(&e.object).into_owned());
        log.iter().map(show).collect()
    }

    #[test]
    fn the_same_refusal_is_counted_and_old_entries_go() {
        let mut entries = Log::default();
        log(&mut entries, "a", 0);
        log(&mut entries, "b", 1);
        log(&mut entries, "a", 60_000);
        assert_eq!(shown(&entries), [(0, 2, "a".into()), (1, 1, "b".into())]);
        log(&mut entries, "b", 60_002);
        log(&mut entries, "c", 60_002);
        let ids: Vec<u64> = entries.iter().map(|entry| entry.id).collect();
        assert_eq!(ids, [3, 2, 0]);
        log(&mut entries, &"k".repeat(5000), 60_002);
        assert_eq!(entries.iter().next().map(|entry| entry.object.len()), Some(NAME_BYTES_MAX));
        entries.clear();
        log(&mut entries, "a", 60_002);
        assert_eq!(shown(&entries), [(5, 1, "a".into())]);
    }
}
