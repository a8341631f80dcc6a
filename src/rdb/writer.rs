//! Writes all keys to a file. An RDB file has the lowest version that its dialect and its data
//! allow (`version.rs`). The file can also consist of commands, as a base of the append-only file.
//!
//! Two threads share the work. On the keyspace's thread, a [`Collector`] receives records and sends
//! [`Part`]s of the file. On another thread, a [`FileWriter`] writes them. It compresses strings,
//! encodes large values and computes the checksum. Neither reads a clock or writes to the server
//! log.

use std::io::{self, Write};

use super::commands;
use super::output::Output;
use super::version::{VERSION_IDEMPOTENCY, VERSION_RELEASED};
use super::{
    Dialect, VERSION, VERSION_FIELD_EXPIRY, VERSION_OLDER, VERSION_VALKEY, WriteOptions, length,
    library, opcode, string, value,
};
use crate::base::crc64::Digest;
use crate::base::limits::{
    COPIED_BYTES_MAX, COPIED_EFFORT_MAX, RDB_PIECE_BYTES, SNAPSHOT_PACKED_BYTES_MAX,
};
use crate::keyspace::Keyspace;
use crate::keyspace::snapshot::{Head, Recorder, Remains, Room, Used};
use crate::log::Position;
use crate::value::Record;
use crate::value::frozen::{Batch, Charge, Meter};

/// The name of the information that only this program writes: its own version.
pub const OWN_VERSION_FIELD: &str = "redis-rust-ver";

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Rdb {
        is_base: bool,
        dialect: Dialect,
    },
    /// Commands, as a base of the append-only file.
    Commands {
        /// The current time in seconds, if timestamps are switched on.
        stamp_s: Option<u64>,
    },
}

/// The information in the file's header, and options for writing.
#[derive(Clone, Debug)]
pub struct FileOptions {
    pub form: Form,
    /// Whether long strings are compressed (rdbcompression).
    pub compress: bool,
    /// Whether the file gets a checksum (rdbchecksum). If not, it ends with 0.
    pub checksum: bool,
    /// The version of Redis that this node is compatible with.
    pub redis_version: &'static str,
    /// The version of this program.
    pub own_version: &'static str,
    /// The current time, in seconds since the Unix epoch.
    pub created_s: u64,
    /// The used memory in bytes.
    pub used_memory: usize,
    /// The position of the file in the log, and the database that is selected there. `None` if no
    /// replica could use it.
    pub position: Option<(Position, usize)>,
    pub has_keys: bool,
    /// The texts of all function libraries.
    pub functions: Vec<Vec<u8>>,
    /// The state of the shard that belongs to the keys (`cluster::entries`).
    pub shard_entries: Vec<Vec<u8>>,
    /// Divides the limits up to which values are copied (snapshot-limits-divisor).
    pub divisor: usize,
}

/// Encoded bytes. Long strings in them still have to be compressed.
#[derive(Debug, Default)]
pub struct Piece {
    bytes: Vec<u8>,
    /// The places of the long strings. Their lengths are not written yet.
    texts: Vec<Text>,
    /// The number of keys that end in this piece.
    keys: u64,
}

/// The place of a string in a piece.
#[derive(Clone, Copy, Debug)]
struct Text {
    at: u32,
    len: u32,
}

/// A part of a file. Parts are sent in the order of the file.
pub enum Part {
    /// Encoded records.
    Piece(Piece),
    /// A record that shares a large value with the keyspace.
    Lent(Record, Used),
    /// The beginning of a frozen table. No other part comes before the last batch of this table.
    Head(Head),
    Batch(Batch),
    /// Tables that the keyspace has removed, with their records. The piece before them has selected
    /// their database.
    Tables(Remains),
    /// The end of a complete file.
    End,
}

impl Part {
    /// The bytes that this part counts toward the memory limit for unwritten parts.
    pub fn weight(&self) -> usize {
        match self {
            Part::Piece(piece) => {
                piece.bytes.capacity() + piece.texts.capacity() * size_of::<Text>()
            }
            Part::Batch(batch) => batch.heap_bytes(),
            Part::Lent(..) | Part::Head(_) | Part::Tables(_) | Part::End => 0,
        }
    }
}

/// The target of a collector's parts.
pub trait Parts: Send {
    fn send(&mut self, part: Part);

    /// Whether the target has room for more parts, if `held_bytes` are still to come.
    fn room(&self, held_bytes: usize) -> Room;

    /// Counts the memory that the event loop keeps for the target.
    fn meter(&self) -> Meter;
}

/// Encodes the records of a keyspace as parts of a file.
pub struct Collector<P: Parts> {
    parts: P,
    piece: Piece,
    form: Form,
    compress: bool,
    /// The database that was selected last.
    db: Option<usize>,
    /// The parts that wait for the end of a frozen table, and their weight. `None` between tables.
    held: Option<(Vec<Part>, Charge)>,
    divisor: usize,
}

impl<P: Parts> Collector<P> {
    /// Begins a file. Writes its header, the function libraries, and the number of keys in each
    /// database.
    pub fn begin(keyspace: &Keyspace, options: &FileOptions, parts: P) -> Self {
        let (mut piece, form, divisor) = (Piece::default(), options.form, options.divisor);
        if let Form::Commands { stamp_s } = options.form {
            commands::write_header(&mut piece.bytes, stamp_s, &options.functions);
            for entry in &options.shard_entries {
                crate::resp::write_command(&mut piece.bytes, [&b"PING"[..], entry].into_iter());
            }
            return Collector {
                parts,
                piece,
                form,
                compress: false,
                db: None,
                held: None,
                divisor,
            };
        }
        let strings = WriteOptions { compress: options.compress };
        write_facts(&mut piece.bytes, options, file_version(keyspace, options.form));
        for text in &options.functions {
            library::write(&mut piece.bytes, text, strings);
        }
        let compress = options.compress;
        let mut collector =
            Collector { parts, piece, form, compress, db: None, held: None, divisor };
        if !options.has_keys {
            return collector;
        }
        for db in (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0) {
            collector.choose(db);
            let out = &mut collector.piece.bytes;
            out.push(opcode::RESIZE_DB);
            length::write(out, keyspace.dbsize(db) as u64);
            length::write(out, keyspace.expires_len(db) as u64);
        }
        collector
    }

    fn choose(&mut self, db: usize) {
        if self.db != Some(db) {
            self.db = Some(db);
            let out = &mut self.piece.bytes;
            match self.form {
                Form::Rdb { .. } => {
                    out.push(opcode::SELECT_DB);
                    length::write(out, db as u64);
                }
                Form::Commands { .. } => commands::write_select(out, db),
            }
        }
    }

    fn ship(&mut self) {
        let room = self.piece.bytes.capacity().min(2 * RDB_PIECE_BYTES);
        let bytes = Vec::with_capacity(room);
        let piece = std::mem::replace(&mut self.piece, Piece { bytes, ..Piece::default() });
        if !piece.bytes.is_empty() {
            self.send(Part::Piece(piece));
        }
    }

    fn send(&mut self, part: Part) {
        match &mut self.held {
            Some((parts, weight)) => {
                weight.add(part.weight());
                parts.push(part);
            }
            None => self.parts.send(part),
        }
    }
}

impl<P: Parts> Output for Collector<P> {
    #[inline]
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.piece.bytes
    }

    #[inline]
    fn text(&mut self, text: &[u8]) {
        let Piece { bytes, texts, .. } = &mut self.piece;
        match (u32::try_from(bytes.len()), u32::try_from(text.len())) {
            (Ok(at), Ok(len)) if self.compress => {
                texts.push(Text { at, len });
                bytes.extend_from_slice(text);
            }
            _ => string::write_plain(bytes, text),
        }
    }
}

impl<P: Parts> Recorder for Collector<P> {
    fn copy(&mut self, db: usize, record: &Record, used: Used) {
        self.choose(db);
        write_record(self, self.form, record, used);
        self.piece.keys += 1;
        if self.piece.bytes.len() >= RDB_PIECE_BYTES {
            self.ship();
        }
    }

    fn borrow(&mut self, db: usize, lent: Record, used: Used) {
        self.choose(db);
        self.ship();
        self.send(Part::Lent(lent, used));
    }

    fn begin_table(&mut self, db: usize, head: Head) {
        self.choose(db);
        self.ship();
        self.parts.send(Part::Head(head));
        self.held = Some((Vec::new(), self.meter().charge(0)));
    }

    fn continue_table(&mut self, batch: Batch) {
        let is_last = batch.is_last;
        self.parts.send(Part::Batch(batch));
        if let Some((parts, _weight)) = self.held.take_if(|_| is_last) {
            parts.into_iter().for_each(|part| self.parts.send(part));
        }
    }

    fn cancel_table(&mut self) -> Option<Box<dyn Send>> {
        Some(Box::new(self.held.take()?))
    }

    fn adopt(&mut self, db: usize, remains: Remains) {
        self.choose(db);
        self.ship();
        self.send(Part::Tables(remains));
    }

    fn room(&self) -> Room {
        self.parts.room(self.held.as_ref().map_or(0, |(_, weight)| weight.bytes()))
    }

    fn has_room_for_batch(&self) -> bool {
        self.parts.room(0) == Room::Free
    }

    fn meter(&self) -> Meter {
        self.parts.meter()
    }

    fn is_large(&self, record: &Record) -> bool {
        record.heap_bytes().saturating_mul(self.divisor) > COPIED_BYTES_MAX
            || record.free_effort().saturating_mul(self.divisor) > COPIED_EFFORT_MAX
    }

    fn end(&mut self) {
        if !matches!(self.form, Form::Commands { .. }) {
            self.piece.bytes.push(opcode::EOF);
        }
        self.ship();
        self.parts.send(Part::End);
    }
}

fn file_version(keyspace: &Keyspace, form: Form) -> u16 {
    let Form::Rdb { dialect, .. } = form else { unreachable!("commands have no version") };
    match (dialect, keyspace.has_expiring_fields()) {
        (Dialect::Redis, _) if keyspace.has_released_entries() => VERSION_RELEASED,
        (Dialect::Redis, _) if keyspace.has_idempotent_streams() => VERSION_IDEMPOTENCY,
        (Dialect::Valkey, true) => VERSION_VALKEY,
        (Dialect::Redis | Dialect::OlderRedis, true) => VERSION_FIELD_EXPIRY,
        (Dialect::Redis | Dialect::Valkey, false) => VERSION,
        (Dialect::OlderRedis, false) => VERSION_OLDER,
    }
}

fn write_facts(out: &mut Vec<u8>, options: &FileOptions, version: u16) {
    super::version::write_header(out, version);
    let mut aux = |name: &str, value: &[u8]| {
        out.push(opcode::AUX);
        string::write(out, name.as_bytes());
        string::write(out, value);
    };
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
    options.shard_entries.iter().for_each(|entry| aux("shard-entry", entry));
    let is_base = matches!(options.form, Form::Rdb { is_base: true, .. });
    aux("aof-base", if is_base { b"1" } else { b"0" });
    aux(OWN_VERSION_FIELD, options.own_version.as_bytes());
}

fn write_record(out: &mut impl Output, form: Form, record: &Record, used: Used) {
    let Form::Rdb { dialect, .. } = form else { return commands::write_record(out, record) };
    write_expiry_and_use(out.bytes(), record.expire_at(), used);
    out.bytes().push(value::type_byte(record.value(), dialect));
    string::write(out, record.key());
    value::write_body(out, record.value(), dialect);
}

#[inline]
fn write_expiry_and_use(bytes: &mut Vec<u8>, expire_at: Option<i64>, used: Used) {
    if let Some(at_ms) = expire_at {
        bytes.push(opcode::EXPIRE_MS);
        bytes.extend_from_slice(&at_ms.to_le_bytes());
    }
    match used {
        Used::None => {}
        Used::Idle(seconds) => {
            bytes.push(opcode::IDLE);
            length::write(bytes, seconds);
        }
        Used::Frequency(counter) => bytes.extend_from_slice(&[opcode::FREQ, counter]),
    }
}

/// A [`FileWriter`] writes as soon as it has this many bytes.
const WRITE_BYTES: usize = 4096;

/// Writes the parts of a file. `W` should have a buffer.
pub struct FileWriter<W> {
    file: W,
    form: Form,
    /// The bytes to write next.
    piece: Vec<u8>,
    digest: Option<Digest>,
    strings: WriteOptions,
    /// The frozen table whose batches come now.
    table: Option<Head>,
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
    pub fn write(&mut self, part: Part) -> io::Result<u64> {
        let mut keys = 0;
        match part {
            Part::Piece(piece) => {
                self.write_piece(&piece);
                keys = piece.keys;
            }
            Part::Lent(record, used) => {
                write_record(self, self.form, &record, used);
                keys = 1;
            }
            Part::Head(head) => {
                if let Form::Rdb { dialect, .. } = self.form {
                    write_expiry_and_use(&mut self.piece, head.expire_at, head.used);
                    value::begin_table(self, &head.key, &head.outline, dialect);
                }
                self.table = Some(head);
            }
            Part::Batch(batch) => {
                self.write_batch(&batch);
                keys = batch.is_last.into();
            }
            Part::Tables(remains) => remains.for_each(|record, used| {
                write_record(self, self.form, record, used);
                self.end_element();
                keys += 1;
            }),
            Part::End => self.end(),
        }
        self.failure.take().map_or(Ok(keys), Err)
    }

    fn write_batch(&mut self, batch: &Batch) {
        let head = self.table.take().expect("a table begins with its head");
        match self.form {
            Form::Rdb { dialect, .. } => value::write_batch(self, batch, &head.outline, dialect),
            Form::Commands { .. } => commands::write_batch(self, &head, batch),
        }
        self.table = (!batch.is_last).then_some(head);
    }

    fn write_piece(&mut self, piece: &Piece) {
        let mut at = 0;
        for text in &piece.texts {
            let begin = text.at as usize;
            self.piece.extend_from_slice(&piece.bytes[at..begin]);
            at = begin + text.len as usize;
            self.text(&piece.bytes[begin..at]);
            self.end_element();
        }
        self.piece.extend_from_slice(&piece.bytes[at..]);
        self.end_element();
    }

    fn end(&mut self) {
        self.ship();
        if !matches!(self.form, Form::Commands { .. }) {
            let checksum = self.digest.as_ref().map_or(0, Digest::checksum);
            self.put(&checksum.to_le_bytes());
        }
        if self.failure.is_none() {
            self.failure = self.file.flush().err();
        }
    }

    fn ship(&mut self) {
        let mut piece = std::mem::take(&mut self.piece);
        self.put_summed(&piece);
        piece.clear();
        // Frees the memory of a huge value.
        piece.shrink_to(16 * RDB_PIECE_BYTES);
        self.piece = piece;
    }

    /// Writes bytes and adds them to the checksum.
    fn put_summed(&mut self, bytes: &[u8]) {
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

impl<W: Write> Output for FileWriter<W> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.piece
    }

    fn text(&mut self, text: &[u8]) {
        if text.len() <= SNAPSHOT_PACKED_BYTES_MAX {
            return string::write_text(&mut self.piece, text, self.strings);
        }
        // A longer string goes directly to the file, so that it is never in memory twice.
        let is_compressed = string::write_long_header(&mut self.piece, text, self.strings);
        self.ship();
        if is_compressed {
            string::compress_in_chunks(text, |chunk| self.put_summed(chunk));
        } else {
            self.put_summed(text);
        }
    }

    fn end_element(&mut self) {
        if self.piece.len() >= WRITE_BYTES {
            self.ship();
        }
    }
}
