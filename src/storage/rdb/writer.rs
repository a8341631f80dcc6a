//! Writes a snapshot of all keys, either as an RDB file or as commands (for an AOF base file). An
//! RDB file gets the lowest version that its dialect and data allow (see `version.rs`).
//!
//! The work is split between two threads. On the event loop, a [`PartCollector`] receives records
//! and turns them into [`FilePart`]s. On a worker thread, a [`FileWriter`] writes those parts and
//! does the expensive work: compressing strings, encoding flat records and large values, and
//! computing the checksum. Neither reads a clock or writes to the server log.
//!
//! A record reaches the worker in one of three ways (see `keyspace/snapshot/mod.rs`). A small one
//! is copied into a *piece*, as raw bytes if it is *flat*, that is, a single allocation. A large
//! string, list or stream is *lent*: the worker reads memory that it shares with the keyspace. A
//! large hash, set or sorted set is a *frozen table*, which arrives as a head followed by batches
//! of elements.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use base::crc64::Digest;
use base::limits::{
    COPIED_BYTES_MAX, COPIED_EFFORT_MAX, COPIED_FOR_WRITE_DIVISOR, RDB_PIECE_BYTES,
    SNAPSHOT_KEPT_BYTES_MAX, SNAPSHOT_PACKED_BYTES_MAX,
};

use super::commands;
use super::output::RdbOutput;
use super::string::LongString;
use super::version::{VERSION_IDEMPOTENCY, VERSION_MEMBER_EXPIRY, VERSION_RELEASED};
use super::{
    RdbDialect, VERSION, VERSION_FIELD_EXPIRY, VERSION_OLDER, VERSION_VALKEY, WriteOptions, length,
    library, opcode, string, value,
};
use crate::keyspace::snapshot::{
    AccessData, DetachedTables, RecorderRoom, SizeClass, SnapshotRecorder, TableHeader,
};
use crate::keyspace::{Keyspace, Sharding};
use crate::log::{LogPosition, write_select};
use crate::value::frozen::{FrozenBatch, MemoryCharge, MemoryMeter};
use crate::value::record::{LentRecord, RecordView};
use crate::value::{Record, ValueRef};

/// The AUX field with the version of redis-rust. No other server writes it.
pub const OWN_VERSION_FIELD: &str = "redis-rust-ver";
/// The AUX field with the number of sharded databases. Only cluster nodes write it.
const SHARDING_FIELD: &str = "cluster-databases";

/// Returns the sharding of a file, if this AUX field is the one that specifies it.
pub fn sharding_in(name: &[u8], value: &[u8]) -> Option<Sharding> {
    if name != SHARDING_FIELD.as_bytes() {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok().map(Sharding::new)
}

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    Rdb {
        /// Whether the file is an AOF base file.
        is_base: bool,
        dialect: RdbDialect,
    },
    /// Commands, for an AOF base file.
    Commands {
        /// The current time in seconds, if timestamps are switched on.
        stamp_s: Option<u64>,
    },
}

impl FileFormat {
    /// Switches to Redis's dialect if the keyspace has values that only this dialect can hold.
    /// Other servers then refuse the file by its version, but we can still read it.
    pub fn fit_to(&mut self, keyspace: &Keyspace) {
        if let FileFormat::Rdb { dialect, .. } = self
            && (keyspace.dbs().native_version().is_some() || has_redis_8_12_data(keyspace))
        {
            *dialect = RdbDialect::Redis;
        }
    }
}

/// The information in the file's header, and options for writing.
#[derive(Clone, Debug)]
pub struct FileOptions {
    pub form: FileFormat,
    /// Whether long strings are compressed (rdbcompression).
    pub compress: bool,
    /// Whether the file gets a checksum (rdbchecksum). If not, it ends with 0.
    pub checksum: bool,
    /// The version of Redis that this node is compatible with.
    pub redis_version: &'static str,
    /// The version of redis-rust.
    pub own_version: &'static str,
    /// The current time, in seconds since the Unix epoch.
    pub created_s: u64,
    /// The used memory in bytes.
    pub used_memory: usize,
    /// The position of the file in the log, and the database that is selected there. `None` if no
    /// replica could use it.
    pub position: Option<(LogPosition, usize)>,
    pub has_keys: bool,
    /// The shard state that must be stored together with the keys (`cluster::entries`).
    pub shard_entries: Vec<Vec<u8>>,
    /// Divides the limits up to which values are copied (snapshot-limits-divisor).
    pub divisor: usize,
}

/// The AUX field for each of [`FileExtras::feed_entries`].
pub const FEED_ENTRY_FIELD: &str = "feed-entry";

/// The names and values of AUX fields. The thread of the [`FileWriter`] computes them.
pub type AuxFields = Box<dyn Iterator<Item = (&'static str, Vec<u8>)> + Send>;

/// The contents of a file other than its keys.
#[derive(Default)]
pub struct FileExtras {
    /// The texts of function libraries.
    pub functions: Vec<Vec<u8>>,
    /// The state of the change feed, as arguments of PING. It precedes the keys.
    pub feed_entries: Vec<Vec<u8>>,
    /// For a file of commands: encoded commands with their databases. They precede the keys.
    pub commands: Vec<(usize, Arc<[u8]>)>,
    /// For an RDB file. These fields follow the keys, so that no write waits for them.
    pub fields: Vec<AuxFields>,
}

/// A run of records. All bytes are in their final encoding, except for the ranges in `raw`.
#[derive(Debug, Default)]
pub struct EncodedRecords {
    bytes: Vec<u8>,
    raw: Vec<(Range<usize>, Raw)>,
    /// The access data of the flat records in `raw`.
    access_data: Vec<AccessData>,
    /// The number of keys that end in this piece.
    keys: u64,
}

/// What a range of not yet encoded bytes contains. The [`FileWriter`] encodes it.
#[derive(Clone, Copy, Debug)]
enum Raw {
    /// A long string without its length. It may be compressed.
    Text,
    /// A sequence of [`Record::flat`] records. Each has an element in
    /// `EncodedRecords::access_data`, unless that list is empty.
    Records,
}

impl EncodedRecords {
    #[inline]
    fn push_flat(&mut self, record: &[u8], used: AccessData) {
        let range = self.bytes.len()..self.bytes.len() + record.len();
        match self.raw.last_mut() {
            Some((last, Raw::Records)) if last.end == range.start => last.end = range.end,
            _ => self.raw.push((range, Raw::Records)),
        }
        self.bytes.extend_from_slice(record);
        // In one snapshot, either all records have access data, or none.
        if !matches!(used, AccessData::None) {
            self.access_data.push(used);
        }
    }
}

/// A part of a file. Parts are sent in the order of the file.
pub enum FilePart {
    /// Encoded records.
    Piece(EncodedRecords),
    /// A record that shares a large value with the keyspace.
    Lent(LentRecord, AccessData),
    /// The beginning of a frozen table. No other part comes before the last batch of this table.
    Head(TableHeader),
    Batch(FrozenBatch),
    /// Tables that were removed from the keyspace, with their records. The preceding piece has
    /// already selected their database.
    Tables(DetachedTables),
    Fields(AuxFields),
    /// The end of a complete file.
    End,
}

impl FilePart {
    /// The bytes that this part counts toward the memory limit for unwritten parts.
    pub fn weight(&self) -> usize {
        match self {
            FilePart::Piece(piece) => {
                piece.bytes.capacity()
                    + piece.raw.capacity() * size_of::<(Range<usize>, Raw)>()
                    + piece.access_data.capacity() * size_of::<AccessData>()
            }
            FilePart::Batch(batch) => batch.heap_bytes(),
            FilePart::Lent(..)
            | FilePart::Head(_)
            | FilePart::Tables(_)
            | FilePart::Fields(_)
            | FilePart::End => 0,
        }
    }
}

/// Receives the parts that a [`PartCollector`] produces.
pub trait PartSink: Send {
    fn send(&mut self, part: FilePart);

    /// How much room the sink has for more parts, given that `held_bytes` are still to come.
    fn room(&self, held_bytes: usize) -> RecorderRoom;

    /// Counts the memory that the event loop retains on behalf of the sink.
    fn meter(&self) -> MemoryMeter;
}

/// Encodes the records of a keyspace as parts of a file.
pub struct PartCollector<P: PartSink> {
    /// Receives the finished parts.
    parts: P,
    /// The records that have not been sent yet.
    piece: EncodedRecords,
    form: FileFormat,
    compress: bool,
    /// The database that was selected last.
    db: Option<usize>,
    sharding: Sharding,
    /// The parts that are held back until the current frozen table is complete, and their weight.
    /// `None` between tables.
    held: Option<(Vec<FilePart>, MemoryCharge)>,
    /// The AUX fields that follow the keys.
    last_fields: Vec<AuxFields>,
    divisor: usize,
}

impl<P: PartSink> PartCollector<P> {
    /// Begins a file by encoding everything that precedes the keys.
    pub fn begin(
        keyspace: &Keyspace,
        options: &FileOptions,
        mut extras: FileExtras,
        parts: P,
    ) -> Self {
        let mut collector = PartCollector {
            parts,
            piece: EncodedRecords::default(),
            form: options.form,
            compress: options.compress && matches!(options.form, FileFormat::Rdb { .. }),
            db: None,
            sharding: keyspace.sharding(),
            held: None,
            last_fields: std::mem::take(&mut extras.fields),
            divisor: options.divisor,
        };
        match options.form {
            FileFormat::Commands { stamp_s } => collector.begin_commands(stamp_s, options, &extras),
            FileFormat::Rdb { .. } => collector.begin_rdb(keyspace, options, &extras),
        }
        collector
    }

    fn begin_commands(&mut self, stamp_s: Option<u64>, options: &FileOptions, extras: &FileExtras) {
        let out = &mut self.piece.bytes;
        commands::write_header(out, stamp_s, &extras.functions);
        for entry in options.shard_entries.iter().chain(&extras.feed_entries) {
            base::resp::write_command(out, [&b"PING"[..], entry].into_iter());
        }
        for (db, commands) in &extras.commands {
            self.ensure_selected(*db);
            self.piece.bytes.extend_from_slice(commands);
        }
    }

    /// Writes the header, the function libraries, and the number of keys in each database.
    fn begin_rdb(&mut self, keyspace: &Keyspace, options: &FileOptions, extras: &FileExtras) {
        let out = &mut self.piece.bytes;
        let version = file_version(keyspace, options.form);
        write_file_header(out, options, version.max(keyspace.dbs().native_version().unwrap_or(0)));
        if keyspace.is_cluster() {
            write_aux(out, SHARDING_FIELD, keyspace.sharded_databases().to_string().as_bytes());
        }
        for entry in &extras.feed_entries {
            write_aux(out, FEED_ENTRY_FIELD, entry);
        }

        for text in &extras.functions {
            library::write(out, text, WriteOptions { compress: options.compress });
        }

        for db in
            (0..keyspace.databases()).filter(|&db| options.has_keys && keyspace.dbsize(db) > 0)
        {
            self.ensure_selected(db);
            let out = &mut self.piece.bytes;
            out.push(opcode::RESIZE_DB);
            length::write(out, keyspace.dbsize(db) as u64);
            length::write(out, keyspace.db(db).expires_len() as u64);
        }
    }

    #[inline]
    fn ensure_selected(&mut self, db: usize) {
        if self.db != Some(db) {
            self.select(db);
        }
    }

    #[cold]
    fn select(&mut self, db: usize) {
        self.db = Some(db);
        let out = &mut self.piece.bytes;
        match self.form {
            FileFormat::Rdb { .. } => {
                out.push(opcode::SELECT_DB);
                length::write(out, db as u64);
            }
            FileFormat::Commands { .. } => write_select(out, db, self.sharding),
        }
    }

    /// Sends the records collected so far as one part.
    fn flush_piece(&mut self) {
        let EncodedRecords { bytes, raw, access_data, .. } = &self.piece;
        if bytes.is_empty() {
            return;
        }

        let next = EncodedRecords {
            bytes: Vec::with_capacity(bytes.capacity().min(2 * RDB_PIECE_BYTES)),
            raw: Vec::with_capacity(raw.len().next_power_of_two()),
            access_data: Vec::with_capacity(access_data.len().next_power_of_two()),
            keys: 0,
        };

        let mut piece = std::mem::replace(&mut self.piece, next);
        // Pieces between lent values can be short. Their spare capacity must not count toward the
        // limit for unwritten bytes.
        if piece.bytes.len() < RDB_PIECE_BYTES / 2 {
            piece.bytes.shrink_to_fit();
        }
        self.send(FilePart::Piece(piece));
    }

    /// Sends a part, or holds it back while a frozen table is incomplete, because the elements of a
    /// value must be contiguous in the file.
    fn send(&mut self, part: FilePart) {
        match &mut self.held {
            Some((parts, weight)) => {
                weight.add(part.weight());
                parts.push(part);
            }
            None => self.parts.send(part),
        }
    }
}

impl<P: PartSink> RdbOutput for PartCollector<P> {
    #[inline]
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.piece.bytes
    }

    #[inline]
    fn text(&mut self, text: &[u8]) {
        let EncodedRecords { bytes, raw, .. } = &mut self.piece;
        if self.compress {
            raw.push((bytes.len()..bytes.len() + text.len(), Raw::Text));
            bytes.extend_from_slice(text);
        } else {
            string::write_plain(bytes, text);
        }
    }
}

impl<P: PartSink> SnapshotRecorder for PartCollector<P> {
    fn copy(&mut self, db: usize, record: &Record, used: AccessData) {
        self.ensure_selected(db);
        match record.flat() {
            Some(flat) => self.piece.push_flat(flat, used),
            None => write_record(self, self.form, record.view(), used),
        }

        self.piece.keys += 1;
        if self.piece.bytes.len() >= RDB_PIECE_BYTES {
            self.flush_piece();
        }
    }

    fn borrow(&mut self, db: usize, lent: LentRecord, used: AccessData) {
        self.ensure_selected(db);
        self.flush_piece();
        self.send(FilePart::Lent(lent, used));
    }

    fn begin_table(&mut self, db: usize, head: TableHeader) {
        self.ensure_selected(db);
        self.flush_piece();
        self.parts.send(FilePart::Head(head));
        self.held = Some((Vec::new(), self.meter().charge(0)));
    }

    fn continue_table(&mut self, batch: FrozenBatch) {
        let is_last = batch.is_last;
        self.parts.send(FilePart::Batch(batch));
        if is_last && let Some((parts, _weight)) = self.held.take() {
            for part in parts {
                self.parts.send(part);
            }
        }
    }

    fn cancel_table(&mut self) -> Option<Box<dyn Send>> {
        Some(Box::new(self.held.take()?))
    }

    fn adopt(&mut self, db: usize, tables: DetachedTables) {
        self.ensure_selected(db);
        self.flush_piece();
        self.send(FilePart::Tables(tables));
    }

    fn room(&self) -> RecorderRoom {
        self.parts.room(self.held.as_ref().map_or(0, |(_, weight)| weight.bytes()))
    }

    fn has_room_for_batch(&self) -> bool {
        self.parts.room(0) == RecorderRoom::Free
    }

    fn meter(&self) -> MemoryMeter {
        self.parts.meter()
    }

    fn size(&self, record: &Record) -> SizeClass {
        let bytes = record.heap_bytes();
        let effort = record.free_effort();
        let exceeds = |divisor| {
            bytes.saturating_mul(divisor) > COPIED_BYTES_MAX
                || effort.saturating_mul(divisor) > COPIED_EFFORT_MAX
        };

        // A write copies a medium value after all if the snapshot already retains too much memory.
        if exceeds(self.divisor) {
            SizeClass::Large
        } else if exceeds(self.divisor * COPIED_FOR_WRITE_DIVISOR)
            && self.meter().bytes() <= SNAPSHOT_KEPT_BYTES_MAX / self.divisor
        {
            SizeClass::Medium
        } else {
            SizeClass::Small
        }
    }

    fn end(&mut self) {
        if !matches!(self.form, FileFormat::Commands { .. }) {
            for fields in std::mem::take(&mut self.last_fields) {
                self.flush_piece();
                self.parts.send(FilePart::Fields(fields));
            }
            self.piece.bytes.push(opcode::EOF);
        }
        self.flush_piece();
        self.parts.send(FilePart::End);
    }
}

/// Whether the keyspace has data that needs [`VERSION_MEMBER_EXPIRY`].
fn has_redis_8_12_data(keyspace: &Keyspace) -> bool {
    keyspace.dbs().has_expiring_set_members() || keyspace.dbs().has_blessed_keys()
}

/// Returns the lowest RDB version that can hold the data of the keyspace in the file's dialect.
fn file_version(keyspace: &Keyspace, form: FileFormat) -> u16 {
    let FileFormat::Rdb { dialect, .. } = form else { unreachable!("commands have no version") };
    match (dialect, keyspace.dbs().has_expiring_fields()) {
        _ if has_redis_8_12_data(keyspace) => VERSION_MEMBER_EXPIRY,
        (RdbDialect::Redis, _) if keyspace.dbs().has_released_entries() => VERSION_RELEASED,
        (RdbDialect::Redis, _) if keyspace.dbs().has_idempotent_streams() => VERSION_IDEMPOTENCY,
        (RdbDialect::Valkey, true) => VERSION_VALKEY,
        (RdbDialect::Redis | RdbDialect::OlderRedis, true) => VERSION_FIELD_EXPIRY,
        (RdbDialect::Redis | RdbDialect::Valkey, false) => VERSION,
        (RdbDialect::OlderRedis, false) => VERSION_OLDER,
    }
}

/// Appends the signature, the version and the leading AUX fields.
fn write_file_header(out: &mut Vec<u8>, options: &FileOptions, version: u16) {
    super::version::write_header(out, version);
    let mut aux = |name: &str, value: &[u8]| write_aux(out, name, value);
    aux("redis-ver", options.redis_version.as_bytes());
    let mut number = |name, number: u64| aux(name, itoa::Buffer::new().format(number).as_bytes());
    number("redis-bits", usize::BITS.into());
    number("ctime", options.created_s);
    number("used-mem", options.used_memory as u64);

    if let Some((position, db)) = &options.position {
        number("repl-stream-db", *db as u64);
        aux("repl-id", position.id.to_string().as_bytes());
        aux("repl-offset", position.offset.to_string().as_bytes());
    }

    for entry in &options.shard_entries {
        aux("shard-entry", entry);
    }
    let is_base = matches!(options.form, FileFormat::Rdb { is_base: true, .. });
    aux("aof-base", if is_base { b"1" } else { b"0" });
    aux(OWN_VERSION_FIELD, options.own_version.as_bytes());
}

fn write_aux(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(opcode::AUX);
    string::write(out, name.as_bytes());
    string::write(out, value);
}

#[inline(never)]
fn write_record(
    out: &mut impl RdbOutput,
    form: FileFormat,
    record: RecordView<'_>,
    used: AccessData,
) {
    match form {
        FileFormat::Rdb { dialect, .. } => {
            begin_record(out, dialect, record, used);
            value::write_body(out, record.value, dialect);
        }
        FileFormat::Commands { .. } => commands::write_record(out, record),
    }
}

/// Appends all that comes before the value.
#[inline]
fn begin_record(
    out: &mut impl RdbOutput,
    dialect: RdbDialect,
    record: RecordView<'_>,
    used: AccessData,
) {
    write_key_metadata(out.bytes(), record.expire_at, record.is_blessed, used);
    out.bytes().push(value::type_byte(record.value, dialect));
    string::write(out, record.key);
}

/// Appends the expiry, the LRU or LFU data and the blessing, which precede the type byte.
#[inline]
fn write_key_metadata(
    bytes: &mut Vec<u8>,
    expire_at: Option<i64>,
    is_blessed: bool,
    used: AccessData,
) {
    if let Some(at_ms) = expire_at {
        bytes.push(opcode::EXPIRE_MS);
        bytes.extend_from_slice(&at_ms.to_le_bytes());
    }
    match used {
        AccessData::None => {}
        AccessData::Idle(seconds) => {
            bytes.push(opcode::IDLE);
            length::write(bytes, seconds);
        }
        AccessData::Frequency(counter) => bytes.extend_from_slice(&[opcode::FREQ, counter]),
    }
    if is_blessed {
        bytes.push(opcode::NO_EVICT);
    }
}

/// A [`FileWriter`] flushes its buffer once it holds this many bytes.
const WRITE_BYTES: usize = 4096;

/// Writes the parts of a file. `W` should be buffered.
pub struct FileWriter<W> {
    file: W,
    form: FileFormat,
    /// The bytes to write next.
    piece: Vec<u8>,
    digest: Option<Digest>,
    strings: WriteOptions,
    /// The frozen table whose batches are currently arriving.
    table: Option<TableHeader>,
    /// The first write error of the current part. The rest of this part is then discarded.
    failure: Option<io::Error>,
}

impl<W: Write> FileWriter<W> {
    /// Begins an empty file.
    pub fn new(file: W, options: &FileOptions) -> Self {
        FileWriter {
            file,
            form: options.form,
            piece: Vec::with_capacity(2 * WRITE_BYTES),
            digest: options.checksum.then(Digest::new),
            strings: WriteOptions { compress: options.compress },
            table: None,
            failure: None,
        }
    }

    pub fn into_inner(self) -> W {
        self.file
    }

    /// Writes a part. Returns the number of keys that end in it.
    pub fn write(&mut self, part: FilePart) -> io::Result<u64> {
        let mut keys = 0;
        match part {
            FilePart::Piece(piece) => {
                self.write_piece(&piece);
                keys = piece.keys;
            }
            FilePart::Lent(lent, used) => {
                self.write_lent(&lent, used);
                keys = 1;
            }
            FilePart::Head(head) => {
                if let FileFormat::Rdb { dialect, .. } = self.form {
                    write_key_metadata(&mut self.piece, head.expire_at, head.is_blessed, head.used);
                    value::begin_table(self, &head.key, &head.outline, dialect);
                }
                self.table = Some(head);
            }
            FilePart::Batch(batch) => {
                self.write_batch(&batch);
                keys = batch.is_last.into();
            }
            FilePart::Tables(tables) => tables.for_each(|record, used| {
                write_record(self, self.form, record.view(), used);
                self.end_element();
                keys += 1;
            }),
            FilePart::Fields(mut fields) => {
                while self.failure.is_none()
                    && let Some((name, value)) = fields.next()
                {
                    write_aux(&mut self.piece, name, &value);
                    self.end_element();
                }
            }
            FilePart::End => self.end(),
        }
        self.failure.take().map_or(Ok(keys), Err)
    }

    /// Writes all bytes that have been encoded so far, and flushes the file.
    pub fn flush(&mut self) -> io::Result<()> {
        self.flush_piece();
        match self.failure.take() {
            Some(error) => Err(error),
            None => self.file.flush(),
        }
    }

    fn write_lent(&mut self, lent: &LentRecord, used: AccessData) {
        match (lent, self.form) {
            (LentRecord::Nodes { record, .. }, form) => {
                write_record(self, form, record.view(), used)
            }
            (
                LentRecord::String { key, expire_at, is_blessed, text },
                FileFormat::Commands { .. },
            ) => {
                commands::write_string(self, key, text, *expire_at, *is_blessed);
            }
            (
                LentRecord::String { key, expire_at, is_blessed, text },
                FileFormat::Rdb { dialect, .. },
            ) => {
                let head = RecordView {
                    key,
                    value: ValueRef::String(&[]),
                    expire_at: *expire_at,
                    is_blessed: *is_blessed,
                };
                begin_record(self, dialect, head, used);
                if text.size() <= SNAPSHOT_PACKED_BYTES_MAX {
                    string::write(self, text.read(0..text.size(), &mut Vec::new()));
                } else {
                    self.write_long(text);
                }
            }
        }
        self.end_element();
    }

    /// Writes a string directly to the file, so that it is never in memory twice.
    fn write_long(&mut self, text: &(impl LongString + ?Sized)) {
        let is_compressed = string::write_long_header(&mut self.piece, text, self.strings);
        self.flush_piece();
        if is_compressed {
            string::compress_in_chunks(text, |chunk| self.put_checksummed(chunk));
        } else {
            let mut buffer = Vec::new();
            for range in text.ranges(RDB_PIECE_BYTES) {
                self.put_checksummed(text.part(range, &mut buffer));
            }
        }
    }

    fn write_batch(&mut self, batch: &FrozenBatch) {
        let head = self.table.take().expect("a table begins with its head");
        match self.form {
            FileFormat::Rdb { dialect, .. } => {
                value::write_batch(self, batch, &head.outline, dialect)
            }
            FileFormat::Commands { .. } => commands::write_batch(self, &head, batch),
        }
        if !batch.is_last {
            self.table = Some(head);
        }
    }

    /// Writes a piece, encoding its raw ranges on the way.
    fn write_piece(&mut self, piece: &EncodedRecords) {
        let mut at = 0;
        let mut access_data = piece.access_data.iter().copied();
        for (range, raw) in &piece.raw {
            self.piece.extend_from_slice(&piece.bytes[at..range.start]);
            at = range.end;

            let mut bytes = &piece.bytes[range.clone()];
            match raw {
                Raw::Text => self.text(bytes),
                Raw::Records => {
                    while !bytes.is_empty() {
                        let record = RecordView::take_flat(&mut bytes).expect("records are whole");
                        write_record(
                            self,
                            self.form,
                            record,
                            access_data.next().unwrap_or(AccessData::None),
                        );
                        self.end_element();
                    }
                }
            }
            self.end_element();
        }

        self.piece.extend_from_slice(&piece.bytes[at..]);
        self.end_element();
    }

    fn end(&mut self) {
        self.flush_piece();
        if !matches!(self.form, FileFormat::Commands { .. }) {
            let checksum = self.digest.as_ref().map_or(0, Digest::checksum);
            self.put(&checksum.to_le_bytes());
        }
        if self.failure.is_none() {
            self.failure = self.file.flush().err();
        }
    }

    fn flush_piece(&mut self) {
        let mut piece = std::mem::take(&mut self.piece);
        self.put_checksummed(&piece);
        piece.clear();
        // Frees the memory of a huge value.
        piece.shrink_to(16 * RDB_PIECE_BYTES);
        self.piece = piece;
    }

    /// Writes bytes and adds them to the checksum.
    fn put_checksummed(&mut self, bytes: &[u8]) {
        if let Some(digest) = &mut self.digest {
            digest.update(bytes);
        }
        self.put(bytes);
    }

    fn put(&mut self, bytes: &[u8]) {
        if self.failure.is_none() {
            self.failure = self.file.write_all(bytes).err();
        }
    }
}

impl<W: Write> RdbOutput for FileWriter<W> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.piece
    }

    fn text(&mut self, text: &[u8]) {
        if text.len() <= SNAPSHOT_PACKED_BYTES_MAX {
            string::write_text(&mut self.piece, text, self.strings);
        } else {
            self.write_long(text);
        }
    }

    fn pages(&mut self, pages: &[&[u8]]) {
        if pages.size() <= SNAPSHOT_PACKED_BYTES_MAX {
            string::write(self, &pages.concat());
        } else {
            self.write_long(pages);
        }
    }

    fn end_element(&mut self) {
        if self.piece.len() >= WRITE_BYTES {
            self.flush_piece();
        }
    }
}
