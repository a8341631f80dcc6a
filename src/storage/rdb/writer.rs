//! Writes all keys to a file. An RDB file has the lowest version that its dialect and its data
//! allow (`version.rs`). The file can also consist of commands, as a base of the append-only file.
//!
//! Two threads share the work. On the keyspace's thread, a [`Collector`] receives records and sends
//! [`Part`]s of the file. On another thread, a [`FileWriter`] writes them. It compresses strings,
//! encodes flat records and large values, and computes the checksum. Neither reads a clock or
//! writes to the server log.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use base::crc64::Digest;
use base::limits::{
    COPIED_BYTES_MAX, COPIED_EFFORT_MAX, COPIED_FOR_WRITE_DIVISOR, RDB_PIECE_BYTES,
    SNAPSHOT_KEPT_BYTES_MAX, SNAPSHOT_PACKED_BYTES_MAX,
};

use super::commands;
use super::output::Output;
use super::string::Long;
use super::version::{VERSION_IDEMPOTENCY, VERSION_RELEASED};
use super::{
    Dialect, VERSION, VERSION_FIELD_EXPIRY, VERSION_OLDER, VERSION_VALKEY, WriteOptions, length,
    library, opcode, string, value,
};
use crate::keyspace::snapshot::{Head, Recorder, Remains, Room, Size, Used};
use crate::keyspace::{Keyspace, Sharding};
use crate::log::{Position, write_select};
use crate::value::frozen::{Batch, Charge, Meter};
use crate::value::record::{Lent, View};
use crate::value::{Record, ValueRef};

/// The name of the information that only this program writes: its own version.
pub const OWN_VERSION_FIELD: &str = "redis-rust-ver";
/// The field with the number of sharded databases. Only the file of a cluster node has it.
const SHARDING_FIELD: &str = "cluster-databases";

/// Returns the sharding of a file, if this field of the file names it.
pub fn sharding_in(name: &[u8], value: &[u8]) -> Option<Sharding> {
    if name != SHARDING_FIELD.as_bytes() {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok().map(Sharding::new)
}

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
    /// The state of the shard that belongs to the keys (`cluster::entries`).
    pub shard_entries: Vec<Vec<u8>>,
    /// Divides the limits up to which values are copied (snapshot-limits-divisor).
    pub divisor: usize,
}

/// The names and values of AUX fields. The thread of the [`FileWriter`] computes them.
pub type AuxFields = Box<dyn Iterator<Item = (&'static str, Vec<u8>)> + Send>;

/// The data without keys.
#[derive(Default)]
pub struct Extras {
    /// The texts of function libraries.
    pub functions: Vec<Vec<u8>>,
    /// For a file of commands: encoded commands with their databases. They precede the keys.
    pub commands: Vec<(usize, Arc<[u8]>)>,
    /// For an RDB file. These fields follow the keys, so that no write waits for them.
    pub fields: Vec<AuxFields>,
}

/// Some records. All bytes are encoded, except those in `raw`.
#[derive(Debug, Default)]
pub struct Piece {
    bytes: Vec<u8>,
    raw: Vec<(Range<usize>, Raw)>,
    uses: Vec<Used>,
    /// The number of keys that end in this piece.
    keys: u64,
}

/// Bytes of a piece that the [`FileWriter`] encodes.
#[derive(Clone, Copy, Debug)]
enum Raw {
    /// A long string without its length. It may be compressed.
    Text,
    /// Results of [`Record::flat`]. Each has an element in `Piece::uses`, unless that list is
    /// empty.
    Records,
}

impl Piece {
    #[inline]
    fn push_flat(&mut self, record: &[u8], used: Used) {
        let place = self.bytes.len()..self.bytes.len() + record.len();
        match self.raw.last_mut() {
            Some((last, Raw::Records)) if last.end == place.start => last.end = place.end,
            _ => self.raw.push((place, Raw::Records)),
        }
        self.bytes.extend_from_slice(record);
        // In one snapshot, either all records have access data, or none.
        if !matches!(used, Used::None) {
            self.uses.push(used);
        }
    }
}

/// A part of a file. Parts are sent in the order of the file.
pub enum Part {
    /// Encoded records.
    Piece(Piece),
    /// A record that shares a large value with the keyspace.
    Lent(Lent, Used),
    /// The beginning of a frozen table. No other part comes before the last batch of this table.
    Head(Head),
    Batch(Batch),
    /// Tables that the keyspace has removed, with their records. The piece before them has selected
    /// their database.
    Tables(Remains),
    Fields(AuxFields),
    /// The end of a complete file.
    End,
}

impl Part {
    /// The bytes that this part counts toward the memory limit for unwritten parts.
    pub fn weight(&self) -> usize {
        match self {
            Part::Piece(piece) => {
                piece.bytes.capacity()
                    + piece.raw.capacity() * size_of::<(Range<usize>, Raw)>()
                    + piece.uses.capacity() * size_of::<Used>()
            }
            Part::Batch(batch) => batch.heap_bytes(),
            Part::Lent(..) | Part::Head(_) | Part::Tables(_) | Part::Fields(_) | Part::End => 0,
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
    sharding: Sharding,
    /// The parts that wait for the end of a frozen table, and their weight. `None` between tables.
    held: Option<(Vec<Part>, Charge)>,
    last_fields: Vec<AuxFields>,
    divisor: usize,
}

impl<P: Parts> Collector<P> {
    /// Begins a file with all that precedes the keys.
    pub fn begin(keyspace: &Keyspace, options: &FileOptions, mut extras: Extras, parts: P) -> Self {
        let mut collector = Collector {
            parts,
            piece: Piece::default(),
            form: options.form,
            compress: options.compress && matches!(options.form, Form::Rdb { .. }),
            db: None,
            sharding: keyspace.sharding(),
            held: None,
            last_fields: std::mem::take(&mut extras.fields),
            divisor: options.divisor,
        };
        match options.form {
            Form::Commands { stamp_s } => collector.begin_commands(stamp_s, options, &extras),
            Form::Rdb { .. } => collector.begin_rdb(keyspace, options, &extras),
        }
        collector
    }

    fn begin_commands(&mut self, stamp_s: Option<u64>, options: &FileOptions, extras: &Extras) {
        let out = &mut self.piece.bytes;
        commands::write_header(out, stamp_s, &extras.functions);
        for entry in &options.shard_entries {
            base::resp::write_command(out, [&b"PING"[..], entry].into_iter());
        }
        for (db, commands) in &extras.commands {
            self.choose(*db);
            self.piece.bytes.extend_from_slice(commands);
        }
    }

    /// Writes the header, the function libraries, and the number of keys in each database.
    fn begin_rdb(&mut self, keyspace: &Keyspace, options: &FileOptions, extras: &Extras) {
        let out = &mut self.piece.bytes;
        write_facts(out, options, file_version(keyspace, options.form));
        if keyspace.is_cluster() {
            write_aux(out, SHARDING_FIELD, keyspace.ordinary_databases().to_string().as_bytes());
        }
        for text in &extras.functions {
            library::write(out, text, WriteOptions { compress: options.compress });
        }
        for db in
            (0..keyspace.databases()).filter(|&db| options.has_keys && keyspace.dbsize(db) > 0)
        {
            self.choose(db);
            let out = &mut self.piece.bytes;
            out.push(opcode::RESIZE_DB);
            length::write(out, keyspace.dbsize(db) as u64);
            length::write(out, keyspace.expires_len(db) as u64);
        }
    }

    #[inline]
    fn choose(&mut self, db: usize) {
        if self.db != Some(db) {
            self.select(db);
        }
    }

    #[cold]
    fn select(&mut self, db: usize) {
        self.db = Some(db);
        let out = &mut self.piece.bytes;
        match self.form {
            Form::Rdb { .. } => {
                out.push(opcode::SELECT_DB);
                length::write(out, db as u64);
            }
            Form::Commands { .. } => write_select(out, db, self.sharding),
        }
    }

    fn ship(&mut self) {
        let Piece { bytes, raw, uses, .. } = &self.piece;
        if bytes.is_empty() {
            return;
        }
        let next = Piece {
            bytes: Vec::with_capacity(bytes.capacity().min(2 * RDB_PIECE_BYTES)),
            raw: Vec::with_capacity(raw.len().next_power_of_two()),
            uses: Vec::with_capacity(uses.len().next_power_of_two()),
            keys: 0,
        };
        let mut piece = std::mem::replace(&mut self.piece, next);
        // The short pieces between lent values must not use up the room for unwritten bytes.
        if piece.bytes.len() < RDB_PIECE_BYTES / 2 {
            piece.bytes.shrink_to_fit();
        }
        self.send(Part::Piece(piece));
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
        let Piece { bytes, raw, .. } = &mut self.piece;
        if self.compress {
            raw.push((bytes.len()..bytes.len() + text.len(), Raw::Text));
            bytes.extend_from_slice(text);
        } else {
            string::write_plain(bytes, text);
        }
    }
}

impl<P: Parts> Recorder for Collector<P> {
    fn copy(&mut self, db: usize, record: &Record, used: Used) {
        self.choose(db);
        match record.flat() {
            Some(flat) => self.piece.push_flat(flat, used),
            None => write_record(self, self.form, record.view(), used),
        }
        self.piece.keys += 1;
        if self.piece.bytes.len() >= RDB_PIECE_BYTES {
            self.ship();
        }
    }

    fn borrow(&mut self, db: usize, lent: Lent, used: Used) {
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

    fn size(&self, record: &Record) -> Size {
        let (bytes, effort) = (record.heap_bytes(), record.free_effort());
        let exceeds = |divisor| {
            bytes.saturating_mul(divisor) > COPIED_BYTES_MAX
                || effort.saturating_mul(divisor) > COPIED_EFFORT_MAX
        };
        if exceeds(self.divisor) {
            Size::Large
        } else if exceeds(self.divisor * COPIED_FOR_WRITE_DIVISOR)
            && self.meter().bytes() <= SNAPSHOT_KEPT_BYTES_MAX / self.divisor
        {
            Size::Medium
        } else {
            Size::Small
        }
    }

    fn end(&mut self) {
        if !matches!(self.form, Form::Commands { .. }) {
            for fields in std::mem::take(&mut self.last_fields) {
                self.ship();
                self.parts.send(Part::Fields(fields));
            }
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
    options.shard_entries.iter().for_each(|entry| aux("shard-entry", entry));
    let is_base = matches!(options.form, Form::Rdb { is_base: true, .. });
    aux("aof-base", if is_base { b"1" } else { b"0" });
    aux(OWN_VERSION_FIELD, options.own_version.as_bytes());
}

fn write_aux(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(opcode::AUX);
    string::write(out, name.as_bytes());
    string::write(out, value);
}

#[inline(never)]
fn write_record(out: &mut impl Output, form: Form, record: View<'_>, used: Used) {
    let Form::Rdb { dialect, .. } = form else { return commands::write_record(out, record) };
    begin_record(out, dialect, record, used);
    value::write_body(out, record.value, dialect);
}

/// Appends all that comes before the value.
#[inline]
fn begin_record(out: &mut impl Output, dialect: Dialect, record: View<'_>, used: Used) {
    write_expiry_and_use(out.bytes(), record.expire_at, used);
    out.bytes().push(value::type_byte(record.value, dialect));
    string::write(out, record.key);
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
            Part::Lent(lent, used) => {
                self.write_lent(&lent, used);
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
                write_record(self, self.form, record.view(), used);
                self.end_element();
                keys += 1;
            }),
            Part::Fields(mut fields) => {
                while self.failure.is_none()
                    && let Some((name, value)) = fields.next()
                {
                    write_aux(&mut self.piece, name, &value);
                    self.end_element();
                }
            }
            Part::End => self.end(),
        }
        self.failure.take().map_or(Ok(keys), Err)
    }

    fn write_lent(&mut self, lent: &Lent, used: Used) {
        match (lent, self.form) {
            (Lent::Nodes { record, .. }, form) => write_record(self, form, record.view(), used),
            (Lent::String { key, expire_at, text }, Form::Commands { .. }) => {
                commands::write_string(self, key, text, *expire_at);
            }
            (Lent::String { key, expire_at, text }, Form::Rdb { dialect, .. }) => {
                let head = View { key, value: ValueRef::String(&[]), expire_at: *expire_at };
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
    fn write_long(&mut self, text: &(impl Long + ?Sized)) {
        let is_compressed = string::write_long_header(&mut self.piece, text, self.strings);
        self.ship();
        if is_compressed {
            string::compress_in_chunks(text, |chunk| self.put_summed(chunk));
        } else {
            let mut buffer = Vec::new();
            text.ranges(RDB_PIECE_BYTES).for_each(|it| self.put_summed(text.part(it, &mut buffer)));
        }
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
        let (mut at, mut uses) = (0, piece.uses.iter().copied());
        for (place, raw) in &piece.raw {
            self.piece.extend_from_slice(&piece.bytes[at..place.start]);
            at = place.end;
            let mut bytes = &piece.bytes[place.clone()];
            match raw {
                Raw::Text => self.text(bytes),
                Raw::Records => {
                    while !bytes.is_empty() {
                        let record = View::take_flat(&mut bytes).expect("records are whole");
                        write_record(self, self.form, record, uses.next().unwrap_or(Used::None));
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
        self.write_long(text);
    }

    fn pages(&mut self, pages: &[&[u8]]) {
        match pages.size() <= SNAPSHOT_PACKED_BYTES_MAX {
            true => string::write(self, &pages.concat()),
            false => self.write_long(pages),
        }
    }

    fn end_element(&mut self) {
        if self.piece.len() >= WRITE_BYTES {
            self.ship();
        }
    }
}
