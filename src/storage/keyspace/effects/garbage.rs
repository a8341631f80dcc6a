//! Lazy freeing. Removed data becomes [`Garbage`] when freeing it would block the event loop for
//! too long, or when a command such as UNLINK asks for that. The node hands the garbage to a
//! background thread. This module also keeps the lazyfree counters of INFO.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base::alloc;
use base::limits::{FREE_NOW_BYTES_MAX, FREE_NOW_EFFORT_MAX, LAZYFREE_THRESHOLD};

use crate::keyspace::tables::databases::Databases;
use crate::keyspace::tables::db::Tables;
use crate::keyspace::tables::key_indexes::KeyIndexes;
use crate::keyspace::tables::slot_table::SlotTable;
use crate::value::{Record, Value};

/// Whether removed data is freed synchronously or in the background.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FreeMode {
    /// Frees synchronously (DEL, FLUSHALL SYNC). Very large values still go to the background
    /// thread, but INFO does not count them.
    #[default]
    Now,
    /// Frees in the background thread (UNLINK, FLUSHALL ASYNC). INFO counts the objects.
    Lazily,
}

impl FreeMode {
    /// `Lazily` if a directive such as lazyfree-lazy-user-del is `yes`.
    pub fn lazily_if(lazy: bool) -> Self {
        if lazy { FreeMode::Lazily } else { FreeMode::Now }
    }
}

/// What a piece of [`Garbage`] owns.
enum Contents {
    Value(Value),
    Tables(Tables),
    /// Old elements and records that a snapshot no longer needs, or the indexes of flushed keys.
    Kept(Box<dyn Send>),
}

/// Removed data that another thread frees.
pub struct Garbage {
    /// `None` only during `drop`.
    contents: Option<Contents>,
    size: GarbageSize,
    freed: Arc<Freed>,
}

/// The size of garbage, for INFO and eviction.
#[derive(Clone, Copy, Default)]
struct GarbageSize {
    /// The number of [`Garbage`] values.
    pieces: usize,
    /// The number of objects that INFO counts.
    objects: usize,
    /// The size of values in bytes. 0 for whole tables, because their size is not known.
    bytes: usize,
    /// The number of [`Garbage`] values that hold whole tables.
    flushes: usize,
}

/// Running totals of freed garbage, updated by the thread that drops it.
#[derive(Default)]
struct Freed {
    pieces: AtomicUsize,
    objects: AtomicUsize,
    bytes: AtomicUsize,
    flushes: AtomicUsize,
}

impl Garbage {
    pub(in crate::keyspace) fn tables(&self) -> &[SlotTable] {
        match &self.contents {
            Some(Contents::Tables(tables)) => tables,
            Some(Contents::Value(_) | Contents::Kept(_)) | None => &[],
        }
    }
}

impl Drop for Garbage {
    fn drop(&mut self) {
        match self.contents.take() {
            Some(Contents::Value(value)) => drop(value),
            Some(Contents::Tables(tables)) => drop(tables),
            Some(Contents::Kept(kept)) => drop(kept),
            None => {}
        }

        alloc::publish_thread();
        self.freed.pieces.fetch_add(self.size.pieces, Relaxed);
        self.freed.objects.fetch_add(self.size.objects, Relaxed);
        self.freed.bytes.fetch_add(self.size.bytes, Relaxed);
        self.freed.flushes.fetch_add(self.size.flushes, Relaxed);
    }
}

/// Collects garbage until the node takes it, and tracks how much is still to be freed.
#[derive(Default)]
pub struct GarbageBin {
    /// The garbage that the node has not taken yet.
    waiting: Vec<Garbage>,
    /// Running totals of all garbage ever created. Subtracting `freed` gives what is pending.
    discarded: GarbageSize,
    freed: Arc<Freed>,
    /// The value of `freed.objects` at the last reset of the statistics.
    freed_before: usize,
}

impl GarbageBin {
    /// Takes the garbage that the background thread should free, if there is any.
    #[inline]
    pub fn take(&mut self) -> Option<Vec<Garbage>> {
        if self.waiting.is_empty() { None } else { Some(std::mem::take(&mut self.waiting)) }
    }

    /// Whether any garbage has not been freed yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.discarded.pieces > self.freed.pieces.load(Relaxed)
    }

    /// Returns the number of objects that were discarded lazily and are not freed yet (INFO:
    /// lazyfree_pending_objects).
    pub fn pending_objects(&self) -> usize {
        self.discarded.objects.saturating_sub(self.freed.objects.load(Relaxed))
    }

    /// Returns the memory of the removed values that the background thread has yet to free.
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.discarded.bytes.saturating_sub(self.freed.bytes.load(Relaxed))
    }

    /// Whether whole tables are still to be freed, which `pending_bytes` does not include.
    pub fn has_pending_tables(&self) -> bool {
        self.discarded.flushes > self.freed.flushes.load(Relaxed)
    }

    /// Returns the number of objects that were freed lazily (INFO: lazyfreed_objects).
    pub fn freed_objects(&self) -> usize {
        self.freed.objects.load(Relaxed) - self.freed_before
    }

    pub(crate) fn reset_stats(&mut self) {
        self.freed_before = self.freed.objects.load(Relaxed);
    }

    pub(crate) fn discard_record(&mut self, record: Record, free: FreeMode) {
        if let Some(value) = record.into_boxed() {
            self.discard_value(value, free);
        }
    }

    /// Frees a value now, or queues it for the background thread if that is requested and
    /// worthwhile, or if the value is very large.
    pub(crate) fn discard_value(&mut self, value: Value, free: FreeMode) {
        let effort = value.free_effort();
        let lazily = free == FreeMode::Lazily && effort > LAZYFREE_THRESHOLD;
        let bytes = value.heap_bytes();
        if lazily || effort > FREE_NOW_EFFORT_MAX || bytes > FREE_NOW_BYTES_MAX {
            self.push(Contents::Value(value), usize::from(lazily), bytes);
        }
    }

    /// Discards data that was kept for a snapshot.
    pub(crate) fn discard_kept(&mut self, kept: Box<dyn Send>, bytes: usize) {
        self.push(Contents::Kept(kept), 0, bytes);
    }

    /// Discards the module indexes of a database with `keys` keys.
    pub(crate) fn discard_key_indexes(&mut self, indexes: KeyIndexes, keys: usize) {
        if !indexes.is_empty() && keys > FREE_NOW_EFFORT_MAX {
            self.push(Contents::Kept(Box::new(indexes)), 0, 0);
        }
    }

    /// Discards databases that are not part of the keyspace.
    pub fn discard_databases(&mut self, mut databases: Databases, free: FreeMode) {
        for db in databases.iter_mut() {
            let keys = db.stored_keys();
            self.discard_key_indexes(db.take_key_indexes(), keys);
            self.discard_tables(db.take_tables(), keys, free);
        }
    }

    /// Wraps whole tables with `keys` keys, so that the caller can decide who frees them.
    pub(crate) fn wrap_tables(&mut self, tables: Tables, keys: usize, free: FreeMode) -> Garbage {
        let objects = if free == FreeMode::Lazily { keys } else { 0 };
        self.wrap(Contents::Tables(tables), objects, 0)
    }

    /// Discards whole tables with `keys` keys.
    pub(crate) fn discard_tables(&mut self, tables: Tables, keys: usize, free: FreeMode) {
        if tables.is_empty() {
            return;
        }
        let lazily = free == FreeMode::Lazily;
        let records = || tables.iter().flat_map(|table| table.iter());
        if lazily
            || keys > FREE_NOW_EFFORT_MAX
            || records().map(Record::heap_bytes).sum::<usize>() > FREE_NOW_BYTES_MAX
        {
            let objects = if lazily { keys } else { 0 };
            self.push(Contents::Tables(tables), objects, 0);
        }
    }

    fn push(&mut self, contents: Contents, objects: usize, bytes: usize) {
        let garbage = self.wrap(contents, objects, bytes);
        self.waiting.push(garbage);
    }

    /// Creates garbage and counts it as pending until it is dropped.
    fn wrap(&mut self, contents: Contents, objects: usize, bytes: usize) -> Garbage {
        let flushes = usize::from(matches!(contents, Contents::Tables(_)));
        let size = GarbageSize { pieces: 1, objects, bytes, flushes };
        self.discarded.flushes += flushes;
        self.discarded.pieces += 1;
        self.discarded.objects += objects;
        self.discarded.bytes += bytes;
        let freed = Arc::clone(&self.freed);
        Garbage { contents: Some(contents), size, freed }
    }
}
