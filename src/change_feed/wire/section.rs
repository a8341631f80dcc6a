//! A *section* holds the records that take a set of slots from one cursor to the next. The owner of
//! a slot answers with sections, an archive stores them, and a standby applies them one by one.
//!
//! An encoded section is its header in the format of `base::format`, followed by the records.
//! Numbers are unsigned LEB128, and a string or list begins with its length. A record begins with
//! its tag, and has its fields in the order of their declaration.

use base::format::{self, Error};
use bytes::{Buf, Bytes};
use consensus::slot_map::Slots;
use serde::{Deserialize, Serialize};

use super::{FeedPosition, ResetReason, SlotCursor};

/// The most bytes of commands in a section, unless it has a single execution unit.
pub const SECTION_BYTES: usize = 256 * 1024;

const TAG_CHANGE: u8 = 0;
const TAG_FLUSH: u8 = 1;
const TAG_RESET: u8 = 2;
const TAG_COPY: u8 = 3;
const TAG_COPIED: u8 = 4;

/// What a section does to the cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionHeader {
    pub slots: Slots,
    /// The `cluster-databases` with which the source assigns keys to slots. `None` stands for a
    /// single node or a failover group. Its records cover all keys, whatever `slots` is, so that a
    /// sharded standby can assign them to slots by its own rules.
    pub sharded_databases: Option<usize>,
    pub from: SlotCursor,
    pub to: SlotCursor,
    /// The Unix time in milliseconds up to which the slots are delivered, or 0 during a snapshot.
    pub resolved_ms: u64,
    /// Whether the current owner had logged no change after `to`, not even an uncommitted one.
    pub is_at_end: bool,
}

/// See the module comment. A reset has a section of its own, as has a unit with a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    pub header: SectionHeader,
    pub records: Vec<FeedRecord>,
}

/// One event in the slots of a section. Times are Unix times in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedRecord {
    /// The execution unit that ends at `position`. A flush divides its unit into several records
    /// with the same position.
    Change { position: FeedPosition, time_ms: u64, commands: Vec<FeedCommand> },
    /// The slots were emptied in one database, or in all of them.
    Flush { position: FeedPosition, time_ms: u64, db: Option<usize> },
    /// The reader must discard the slots. A snapshot of them follows.
    Reset { reason: ResetReason },
    /// Commands that recreate some keys of the snapshot.
    Copy { commands: Vec<FeedCommand> },
    /// The snapshot is complete, and shows the slots at this position and time.
    Copied { position: FeedPosition, time_ms: u64 },
}

/// Why a command ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Client = 0,
    Expired = 1,
    Evicted = 2,
}

/// A command as it was logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedCommand {
    pub db: usize,
    pub cause: Cause,
    /// The name of the command, and its arguments. Never empty.
    pub args: Vec<Bytes>,
    /// The indexes of the keys in `args`.
    pub key_indexes: Vec<usize>,
}

impl FeedCommand {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key_indexes.iter().map(|&index| &self.args[index][..])
    }
}

impl SectionHeader {
    /// Appends the start of an encoded section, which `record_count` encoded records must follow.
    pub fn encode(&self, record_count: usize, out: &mut Vec<u8>) {
        write_string(out, &format::encode(self));
        write_number(out, record_count as u64);
    }
}

impl FeedRecord {
    /// Appends the record as it appears in an encoded section.
    pub fn encode(&self, out: &mut Vec<u8>) {
        write_record(out, self);
    }
}

impl Section {
    /// Appends the encoded section to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.header.encode(self.records.len(), out);
        for record in &self.records {
            write_record(out, record);
        }
    }

    /// Consumes one section from untrusted input, without copying the arguments.
    pub fn decode(input: &mut Bytes) -> Result<Section, Error> {
        let malformed = || Error::Invalid("malformed section of the change feed".into());
        let header = format::decode(&read_string(input).ok_or_else(malformed)?)?;
        let records = read_list(input, read_record).ok_or_else(malformed)?;
        Ok(Section { header, records })
    }
}

fn write_record(out: &mut Vec<u8>, record: &FeedRecord) {
    match record {
        FeedRecord::Change { position, time_ms, commands } => {
            out.push(TAG_CHANGE);
            write_position_and_time(out, position, *time_ms);
            write_commands(out, commands);
        }
        FeedRecord::Flush { position, time_ms, db } => {
            out.push(TAG_FLUSH);
            write_position_and_time(out, position, *time_ms);
            // Zero stands for all databases.
            write_number(out, db.map_or(0, |db| db as u64 + 1));
        }
        FeedRecord::Reset { reason } => {
            out.push(TAG_RESET);
            write_string(out, &format::encode(reason));
        }
        FeedRecord::Copy { commands } => {
            out.push(TAG_COPY);
            write_commands(out, commands);
        }
        FeedRecord::Copied { position, time_ms } => {
            out.push(TAG_COPIED);
            write_position_and_time(out, position, *time_ms);
        }
    }
}

fn read_record(input: &mut Bytes) -> Option<FeedRecord> {
    Some(match input.try_get_u8().ok()? {
        TAG_CHANGE => FeedRecord::Change {
            position: read_position(input)?,
            time_ms: read_number(input)?,
            commands: read_list(input, read_command)?,
        },
        TAG_FLUSH => FeedRecord::Flush {
            position: read_position(input)?,
            time_ms: read_number(input)?,
            db: read_size(input)?.checked_sub(1),
        },
        TAG_RESET => FeedRecord::Reset { reason: format::decode(&read_string(input)?).ok()? },
        TAG_COPY => FeedRecord::Copy { commands: read_list(input, read_command)? },
        TAG_COPIED => {
            FeedRecord::Copied { position: read_position(input)?, time_ms: read_number(input)? }
        }
        _ => return None,
    })
}

fn write_commands(out: &mut Vec<u8>, commands: &[FeedCommand]) {
    write_number(out, commands.len() as u64);
    for command in commands {
        write_number(out, command.db as u64);
        out.push(command.cause as u8);

        write_number(out, command.args.len() as u64);
        for arg in &command.args {
            write_string(out, arg);
        }

        write_number(out, command.key_indexes.len() as u64);
        for &index in &command.key_indexes {
            write_number(out, index as u64);
        }
    }
}

fn read_command(input: &mut Bytes) -> Option<FeedCommand> {
    let db = read_size(input)?;
    let cause = *[Cause::Client, Cause::Expired, Cause::Evicted].get(read_size(input)?)?;
    let args = read_list(input, read_string)?;
    let key_indexes = read_list(input, read_size)?;

    if args.is_empty() || key_indexes.iter().any(|&index| index >= args.len()) {
        return None;
    }
    Some(FeedCommand { db, cause, args, key_indexes })
}

fn write_position_and_time(out: &mut Vec<u8>, position: &FeedPosition, time_ms: u64) {
    for number in [position.shard, position.id, position.offset, time_ms] {
        write_number(out, number);
    }
}

pub(super) fn read_position(input: &mut Bytes) -> Option<FeedPosition> {
    Some(FeedPosition {
        shard: read_number(input)?,
        id: read_number(input)?,
        offset: read_number(input)?,
    })
}

/// Memory grows with the elements that are present, not with the length that the input claims.
fn read_list<T>(input: &mut Bytes, read: fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    (0..read_number(input)?).map(|_| read(input)).collect()
}

fn write_string(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn read_string(input: &mut Bytes) -> Option<Bytes> {
    let len = read_size(input)?;
    if len > input.len() { None } else { Some(input.split_to(len)) }
}

pub(super) fn write_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn read_number(input: &mut Bytes) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = input.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn read_size(input: &mut Bytes) -> Option<usize> {
    usize::try_from(read_number(input)?).ok()
}
