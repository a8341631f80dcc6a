//! ACL LOG: denied requests and failed authentications. Identical denials within a minute share one
//! entry. Both the number and the size of entries are limited.

use std::collections::VecDeque;

use base::alloc::fitted_capacity;

/// The maximum time between two denials that share an entry, in milliseconds (Redis:
/// `ACL_LOG_GROUPING_MAX_TIME_DELTA`).
const GROUPING_MS: u64 = 60_000;
/// How many of the newest entries are searched for an identical denial.
const GROUPING_ENTRIES: usize = 10;
/// Names in an entry are truncated to this many bytes.
const NAME_BYTES_MAX: usize = 1024;

/// What was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialReason {
    Command,
    Key,
    Channel,
    Database,
    Auth,
    /// The certificate of a client names no enabled user.
    Certificate,
}

impl DenialReason {
    /// The name of the reason in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            DenialReason::Command => "command",
            DenialReason::Key => "key",
            DenialReason::Channel => "channel",
            DenialReason::Database => "database",
            DenialReason::Auth => "auth",
            DenialReason::Certificate => "tls-cert",
        }
    }
}

/// Where the denied command was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialContext {
    /// A request.
    TopLevel,
    Multi,
    Script,
}

impl DenialContext {
    /// The name of the origin in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            DenialContext::TopLevel => "toplevel",
            DenialContext::Multi => "multi",
            DenialContext::Script => "lua",
        }
    }
}

/// One or more identical denials.
#[derive(Clone, Debug)]
pub struct AclLogEntry {
    /// The ID. It is unique while the process runs.
    pub id: u64,
    pub count: u64,
    pub reason: DenialReason,
    pub context: DenialContext,
    /// The name of the denied command, key, channel or database.
    pub object: Box<[u8]>,
    pub user: Box<[u8]>,
    /// CLIENT INFO of the last client.
    pub client: String,
    /// The time of the first denial, in Unix milliseconds.
    pub created_ms: u64,
    /// The time of the last denial, in Unix milliseconds.
    pub updated_ms: u64,
}

impl AclLogEntry {
    pub fn new(reason: DenialReason, object: &[u8], context: DenialContext, user: &[u8]) -> Self {
        let shorten = |name: &[u8]| name[..name.len().min(NAME_BYTES_MAX)].into();
        AclLogEntry {
            id: 0,
            count: 1,
            reason,
            context,
            object: shorten(object),
            user: shorten(user),
            client: String::new(),
            created_ms: 0,
            updated_ms: 0,
        }
    }

    /// An upper estimate of the memory, with the unused capacity of the queue and the rounding of
    /// the allocator.
    fn heap_bytes(&self) -> usize {
        2 * (size_of::<AclLogEntry>()
            + self.object.len()
            + self.user.len()
            + self.client.capacity())
    }

    /// Whether two denials are identical, and close enough in time to share an entry.
    fn is_like(&self, other: &AclLogEntry) -> bool {
        self.reason == other.reason
            && self.context == other.context
            && self.updated_ms.abs_diff(other.updated_ms) <= GROUPING_MS
            && self.object == other.object
            && self.user == other.user
    }
}

/// The most recent denials.
#[derive(Debug, Default)]
pub struct AclLog {
    /// The entries, newest first.
    entries: VecDeque<AclLogEntry>,
    next_id: u64,
    heap_bytes: usize,
}

impl AclLog {
    /// All entries, newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &AclLogEntry> {
        self.entries.iter()
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Removes all entries. IDs are not used again.
    pub fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.heap_bytes = 0;
    }

    /// Records a denial, dropping the oldest entries if there are more than `entries_max`.
    pub fn add(&mut self, mut entry: AclLogEntry, now_ms: u64, entries_max: usize) {
        entry.created_ms = now_ms;
        entry.updated_ms = now_ms;
        self.heap_bytes += entry.heap_bytes();

        let like =
            self.entries.iter().take(GROUPING_ENTRIES).position(|known| known.is_like(&entry));
        if let Some(known) = like.and_then(|at| self.entries.remove(at)) {
            self.heap_bytes -= known.heap_bytes();
            self.entries.push_front(AclLogEntry {
                id: known.id,
                count: known.count + 1,
                created_ms: known.created_ms,
                ..entry
            });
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

    fn log(log: &mut AclLog, key: &str, now_ms: u64) {
        let entry =
            AclLogEntry::new(DenialReason::Key, key.as_bytes(), DenialContext::TopLevel, b"alice");
        log.add(entry, now_ms, 3);
    }

    fn shown(log: &AclLog) -> Vec<(u64, u64, String)> {
        let show =
            |e: &AclLogEntry| (e.id, e.count, String::from_utf8_lossy(&e.object).into_owned());
        log.iter().map(show).collect()
    }

    #[test]
    fn the_same_refusal_is_counted_and_old_entries_go() {
        let mut entries = AclLog::default();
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
