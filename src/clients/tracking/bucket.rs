//! A bucket of the tracking table, which packs several keys and their readers into one allocation.
//! Each key has a tag, which is one byte of its hash, so that most mismatches need no key
//! comparison.
//!
//! ```text
//! tag (1 byte) | key length (1 byte) | clients length (1 byte) | key | clients
//! ```
//!
//! Client IDs are stored as LEB128 varints: seven bits per byte, lowest bits first, with the high
//! bit set in every byte but the last.

use storage::data::thin::{ThinBytes, WORD};

use crate::ClientId;

/// Number of bytes in an entry before the key.
const HEADER: usize = 3;
/// The longest key that fits into a bucket.
pub(super) const KEY_BYTES_MAX: usize = u8::MAX as usize;
/// The most bytes for the clients of one key.
const CLIENTS_BYTES_MAX: usize = u8::MAX as usize;
/// The most bytes for one id.
const ID_BYTES_MAX: usize = u64::BITS.div_ceil(7) as usize;

/// A bucket with at least one entry.
pub(super) struct Bucket {
    bytes: ThinBytes<0>,
}

const _: () = assert!(size_of::<Option<Bucket>>() == 8);

/// An entry of a bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'b> {
    /// The bytes of the whole entry.
    bytes: &'b [u8],
}

impl<'b> Entry<'b> {
    /// Returns the entry at the start of `bytes`. Its bytes 1 and 2 are the two lengths.
    fn first_of(bytes: &'b [u8]) -> Self {
        let len = HEADER + usize::from(bytes[1]) + usize::from(bytes[2]);
        Entry { bytes: &bytes[..len] }
    }

    /// Returns the bytes of the whole entry.
    pub(super) fn bytes(self) -> &'b [u8] {
        self.bytes
    }

    fn key_end(self) -> usize {
        HEADER + usize::from(self.bytes[1])
    }

    /// The key.
    pub(super) fn key(self) -> &'b [u8] {
        &self.bytes[HEADER..self.key_end()]
    }

    /// The clients that have read the key.
    pub(super) fn clients(self) -> impl Iterator<Item = ClientId> + 'b {
        // Split after each byte without the high bit, and decode the seven-bit groups of each ID.
        let groups = &self.bytes[self.key_end()..];
        groups.chunk_by(|group, _| group & 0x80 != 0).map(|groups| {
            let id = groups.iter().rev().fold(0, |id, group| id << 7 | u64::from(group & 0x7f));
            ClientId(id)
        })
    }
}

/// An encoded id.
struct PackedId {
    groups: [u8; ID_BYTES_MAX],
    len: usize,
}

impl PackedId {
    fn new(ClientId(mut id): ClientId) -> Self {
        let mut packed = PackedId { groups: [0; ID_BYTES_MAX], len: 1 };
        packed.groups[0] = (id & 0x7f) as u8;
        while id > 0x7f {
            id >>= 7;
            packed.groups[packed.len - 1] |= 0x80;
            packed.groups[packed.len] = (id & 0x7f) as u8;
            packed.len += 1;
        }
        packed
    }

    fn bytes(&self) -> &[u8] {
        &self.groups[..self.len]
    }
}

/// The result of adding a client to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Added {
    /// The client was added and needs this number of bytes.
    New(usize),
    /// The key already has this client.
    Already,
    /// The key has no room for another client.
    Full,
}

impl Bucket {
    /// Creates a bucket from encoded entries. Returns `None` if there are no entries.
    pub(super) fn of_entries(entries: &[u8]) -> Option<Bucket> {
        if entries.is_empty() { None } else { Some(Bucket { bytes: ThinBytes::new(entries) }) }
    }

    /// Total length of all entries.
    pub(super) fn len(&self) -> usize {
        // The size and the offsets of `ThinBytes` include its header of `WORD` bytes.
        self.bytes.size() - WORD
    }

    /// Returns all entries in their encoded form.
    pub(super) fn encoded(&self) -> &[u8] {
        self.bytes.tail()
    }

    /// Iterates over the entries.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = self.bytes.tail();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let entry = Entry::first_of(rest);
            rest = &rest[entry.bytes.len()..];
            Some(entry)
        })
    }

    /// Returns the offset of the entry for a key.
    pub(super) fn find(&self, tag: u8, key: &[u8]) -> Option<usize> {
        let bytes = self.bytes.tail();
        let mut at = 0;
        while at < bytes.len() {
            let key_len = usize::from(bytes[at + 1]);
            let clients_len = usize::from(bytes[at + 2]);
            let key_at = at + HEADER;
            if bytes[at] == tag && &bytes[key_at..key_at + key_len] == key {
                return Some(at);
            }
            at = key_at + key_len + clients_len;
        }
        None
    }

    /// Returns the entry at an offset.
    pub(super) fn entry(&self, at: usize) -> Entry<'_> {
        Entry::first_of(&self.bytes.tail()[at..])
    }

    /// Adds a new key with its first client. Returns the length of the entry. The key must have at
    /// most [`KEY_BYTES_MAX`] bytes.
    pub(super) fn insert(bucket: &mut Option<Bucket>, tag: u8, key: &[u8], id: ClientId) -> usize {
        let id = PackedId::new(id);
        let len = HEADER + key.len() + id.len;
        let bucket = bucket.get_or_insert_with(|| Bucket { bytes: ThinBytes::new(&[]) });
        let at = bucket.len();
        bucket.bytes.resize_gap(WORD + at, 0, len);
        let entry = &mut bucket.bytes.tail_mut()[at..];
        entry[..HEADER].copy_from_slice(&[tag, key.len() as u8, id.len as u8]);
        entry[HEADER..HEADER + key.len()].copy_from_slice(key);
        entry[HEADER + key.len()..].copy_from_slice(id.bytes());
        len
    }

    /// Adds a client to the entry at an offset.
    pub(super) fn add_client(&mut self, at: usize, client: ClientId) -> Added {
        let entry = self.entry(at);
        if entry.clients().any(|known| known == client) {
            return Added::Already;
        }

        let id = PackedId::new(client);
        let clients_len = usize::from(entry.bytes[2]) + id.len;
        if clients_len > CLIENTS_BYTES_MAX {
            return Added::Full;
        }

        let end = at + entry.bytes.len();
        self.bytes.resize_gap(WORD + end, 0, id.len);
        let bytes = self.bytes.tail_mut();
        bytes[at + 2] = clients_len as u8;
        bytes[end..end + id.len].copy_from_slice(id.bytes());
        Added::New(id.len)
    }

    /// Removes the entry at an offset. Returns the length of the entry.
    pub(super) fn remove(bucket: &mut Option<Bucket>, at: usize) -> usize {
        let Some(filled) = bucket else { return 0 };
        let len = filled.entry(at).bytes.len();
        if len == filled.len() {
            *bucket = None;
        } else {
            filled.bytes.resize_gap(WORD + at, len, 0);
        }
        len
    }

    /// Appends encoded entries.
    pub(super) fn append(bucket: &mut Option<Bucket>, entries: &[u8]) {
        match bucket {
            None => *bucket = Bucket::of_entries(entries),
            Some(bucket) => {
                let start = bucket.len();
                let end = start + entries.len();
                bucket.bytes.resize_gap(WORD + start, 0, entries.len());
                bucket.bytes.tail_mut()[start..end].copy_from_slice(entries);
            }
        }
    }
}
