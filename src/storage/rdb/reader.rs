//! Reads RDB files of Redis up to 8.8 and of Valkey up to 9.1. It returns one item at a time, so
//! the caller can pause between items. The file is not trusted.

use std::fmt;
use std::io::{self, Read};

use super::stream::Stream;
pub use super::version::HEADER_BYTES;
use super::{
    Corrupt, Family, ReadLimits, Source, foreign_indexes, length, module, opcode, string,
    unsupported, value, version,
};
use crate::value::NewValue;

#[derive(Debug)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    pub value: NewValue<'a>,
    pub type_byte: u8,
    /// The expiry, in milliseconds since the Unix epoch.
    pub expire_at: Option<i64>,
    pub idle_seconds: Option<u64>,
    /// The LFU counter.
    pub frequency: Option<u8>,
}

#[derive(Debug)]
pub enum Item<'a> {
    /// Information about the file.
    Aux {
        name: &'a [u8],
        value: &'a [u8],
    },
    Function(&'a [u8]),
    /// The numbers of keys in the current database. They are only a hint and may be wrong.
    Hint {
        keys: u64,
        expires: u64,
    },
    /// The number of the database for the following keys.
    Database(u64),
    Key(Entry<'a>),
    /// A key with an empty value, which old versions of Redis wrote by mistake. It must be ignored.
    EmptyKey(&'a [u8]),
    /// Data that a module has saved outside of keys. The data was skipped.
    ModuleAux {
        id: u64,
        /// The position of the data in the file.
        offset: u64,
    },
    /// The same for a module for JSON or search, with the names of the skipped indexes.
    ForeignIndexes(Vec<String>),
    /// A key of a type that this server does not have. The value was skipped.
    UnsupportedKey {
        key: &'a [u8],
        type_name: String,
        expire_at: Option<i64>,
    },
    /// The end of the file, and the result of the checksum.
    End(Checksum),
}

/// The kind of data that the reader is reading. It is reported with mistakes in the file (Redis:
/// RDB_CHECK_DOING_START and following).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Start,
    /// The byte with the type of the next item.
    Type,
    Expire,
    Key,
    Value,
    Checksum,
    /// The number of a database, or numbers of keys.
    Length,
    /// Information about the file.
    Aux,
    /// Data that a module has saved outside of keys.
    ModuleAux,
    Function,
}

/// The position of a reader in the file.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    /// The number of bytes so far.
    pub offset: u64,
    pub stage: Stage,
    /// The current key, while its value is read.
    pub key: Option<&'a [u8]>,
    /// The type byte of the current key.
    pub type_byte: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    Right,
    /// The file was written without a checksum.
    Disabled,
    /// The checksum was not checked, or the file's version has no checksum.
    Unchecked,
}

/// The reason why a file cannot be read.
#[derive(Debug)]
pub enum Damage {
    /// The file does not begin like an RDB file.
    Signature,
    /// The version is not a number, or is too new.
    Version(Vec<u8>),
    /// The system could not read the file.
    Io(io::Error),
    /// The file ends too early or its content is damaged.
    Corrupt(Corrupt),
    /// A module value in a format that was never released.
    PreReleaseModule,
    /// Module data does not begin with the `when` field (load before or after the keys).
    ModuleTime,
    /// A library in a format that was never released.
    PreReleaseFunction,
    Checksum {
        /// The checksum of the file's content.
        expected: u64,
        /// The checksum in the file.
        found: u64,
    },
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::Signature => f.write_str("Wrong signature trying to load DB from file"),
            Damage::Version(digits) => {
                let digits = String::from_utf8_lossy(digits);
                write!(f, "Can't handle RDB format version {digits}")
            }
            Damage::Io(error) => write!(f, "Error reading the RDB file: {error}"),
            Damage::Corrupt(Corrupt::Truncated) => f.write_str("Unexpected EOF reading RDB file"),
            Damage::Corrupt(corrupt) => write!(f, "Corrupt RDB file: {corrupt}"),
            Damage::PreReleaseModule => f.write_str("Pre-release module format not supported"),
            Damage::ModuleTime => f.write_str("bad when_opcode"),
            Damage::PreReleaseFunction => f.write_str("Pre-release function format not supported."),
            Damage::Checksum { expected, found } => write!(
                f,
                "RDB CRC error: Wrong RDB checksum expected: ({expected:x}) but got ({found:x})"
            ),
        }
    }
}

impl std::error::Error for Damage {}

impl From<Corrupt> for Damage {
    fn from(corrupt: Corrupt) -> Damage {
        Damage::Corrupt(corrupt)
    }
}

const CHECKSUM_BYTES: usize = 8;

/// The properties of a key that come before it in the file.
#[derive(Clone, Copy, Debug, Default)]
struct Preface {
    expire_at: Option<i64>,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

pub struct Reader<R> {
    stream: Stream<R>,
    limits: ReadLimits,
    version: u16,
    stage: Stage,
    preface: Preface,
    /// The current key, or the name of an information item.
    key: Vec<u8>,
    /// The type byte of the current value. `None` between values.
    type_byte: Option<u8>,
    /// The current value, if it had to be decompressed.
    scratch: Vec<u8>,
}

impl<R: Read> Reader<R> {
    /// Begins to read a file. If `checks` is true, the checksum is checked. `limits` decide the
    /// encoding of values.
    pub fn new(file: R, checks: bool, limits: ReadLimits) -> Result<Self, Damage> {
        let mut stream = Stream::new(file, checks);
        let header = match stream.take(HEADER_BYTES as u64) {
            Ok(header) => header,
            Err(corrupt) => return Err(stream.take_failure().map_or(corrupt.into(), Damage::Io)),
        };
        let (family, digits) = version::split_header(header).ok_or(Damage::Signature)?;
        let (version, limits) = str::from_utf8(digits)
            .ok()
            .and_then(|digits| digits.parse().ok())
            .filter(|&version| version > 0 && Family::of(version) == family)
            .and_then(|version| Some((version, limits.for_version(version)?)))
            .ok_or_else(|| Damage::Version(digits.to_vec()))?;
        Ok(Reader {
            stream,
            limits,
            version,
            stage: Stage::Start,
            preface: Preface::default(),
            key: Vec::new(),
            type_byte: None,
            scratch: Vec::new(),
        })
    }

    pub fn position(&self) -> Position<'_> {
        Position {
            offset: self.stream.taken(),
            stage: self.stage,
            key: (self.stage == Stage::Value).then_some(&self.key),
            type_byte: self.type_byte,
        }
    }

    /// The family of the version.
    pub fn family(&self) -> Family {
        self.limits.family
    }

    /// The version in the file's header.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// The number of bytes parsed so far.
    pub fn bytes_read(&self) -> u64 {
        self.stream.taken()
    }

    pub fn source(&mut self) -> &mut R {
        self.stream.reader()
    }

    /// Keeps the bytes of the next item, so that [`Reader::rewind`] can return to its beginning.
    /// Call this before each item if the source may fail with `WouldBlock` in the middle of an
    /// item.
    pub fn begin_item(&mut self) {
        self.stream.begin_item();
    }

    /// Returns to the place of the last [`Reader::begin_item`].
    pub fn rewind(&mut self) {
        self.stream.rewind();
        self.preface = Preface::default();
    }

    /// The number of bytes from the source that are in memory.
    pub fn kept_bytes(&self) -> usize {
        self.stream.kept()
    }

    /// Returns the cause of an error of [`Reader::next_item`]: the system's error, if the source
    /// has failed.
    pub fn cause(&mut self, damage: Damage) -> Damage {
        self.stream.take_failure().map_or(damage, Damage::Io)
    }

    /// Returns the next item. Must not be called after the end or after an error. An error of the
    /// source looks like an early end, so pass each error to [`Reader::cause`].
    pub fn next_item(&mut self) -> Result<Item<'_>, Damage> {
        self.type_byte = None;
        loop {
            self.stage = Stage::Type;
            match self.preface()? {
                None => {}
                Some(opcode::EOF) => return self.end().map(Item::End),
                Some(opcode::SELECT_DB) => {
                    self.stage = Stage::Length;
                    return Ok(Item::Database(self.number()?));
                }
                Some(opcode::RESIZE_DB) => {
                    self.stage = Stage::Length;
                    return Ok(Item::Hint { keys: self.number()?, expires: self.number()? });
                }
                Some(opcode::SLOT_INFO) => {
                    // The tables of slots are not resized in advance.
                    self.stage = Stage::Length;
                    let _slot_keys_expires = (self.number()?, self.number()?, self.number()?);
                }
                Some(opcode::SLOT_IMPORT) if self.limits.family == Family::Valkey => {
                    self.skip_slot_import()?;
                }
                Some(opcode::AUX) => return self.aux(),
                Some(opcode::FUNCTION) => {
                    self.stage = Stage::Function;
                    read_string(&mut self.stream, &mut self.key, self.limits)?;
                    return Ok(Item::Function(&self.key));
                }
                Some(opcode::FUNCTION_PRE_GA) => return Err(Damage::PreReleaseFunction),
                Some(opcode::MODULE_AUX) => return self.module_aux(),
                Some(type_byte) => return self.entry(type_byte),
            }
        }
    }

    /// Reads one byte. If it introduces a property of the next key, reads the property, too.
    /// Otherwise returns the byte.
    fn preface(&mut self) -> Result<Option<u8>, Corrupt> {
        let (source, preface) = (&mut self.stream, &mut self.preface);
        match source.take_byte()? {
            opcode::EXPIRE_S => {
                self.stage = Stage::Expire;
                let seconds = i32::from_le_bytes(take_array(source)?);
                preface.expire_at = Some(i64::from(seconds) * 1000);
            }
            opcode::EXPIRE_MS => {
                self.stage = Stage::Expire;
                preface.expire_at = Some(i64::from_le_bytes(take_array(source)?));
            }
            opcode::FREQ => preface.frequency = Some(source.take_byte()?),
            opcode::IDLE => preface.idle_seconds = Some(length::read_plain(source)?),
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn number(&mut self) -> Result<u64, Corrupt> {
        length::read_plain(&mut self.stream)
    }

    /// Skips the name and the ranges of slots. The keys of these slots are loaded like all others.
    fn skip_slot_import(&mut self) -> Result<(), Corrupt> {
        self.stage = Stage::Length;
        string::read(&mut self.stream, self.limits)?;
        for _ in 0..self.number()? {
            let _first_last = (self.number()?, self.number()?);
        }
        Ok(())
    }

    fn module_aux(&mut self) -> Result<Item<'_>, Damage> {
        self.stage = Stage::ModuleAux;
        let (id, time_kind, _time) = (self.number()?, self.number()?, self.number()?);
        if time_kind != module::UNSIGNED {
            return Err(Damage::ModuleTime);
        }
        if let Some(read) = foreign_indexes::reader(&opcode::module_name(id)) {
            return Ok(Item::ForeignIndexes(module::with_fields(
                &mut self.stream,
                self.limits,
                read,
            )?));
        }
        let offset = self.stream.taken();
        module::skip(&mut self.stream, self.limits)?;
        Ok(Item::ModuleAux { id, offset })
    }

    fn aux(&mut self) -> Result<Item<'_>, Damage> {
        self.stage = Stage::Aux;
        read_string(&mut self.stream, &mut self.key, self.limits)?;
        read_string(&mut self.stream, &mut self.scratch, self.limits)?;
        Ok(Item::Aux { name: &self.key, value: &self.scratch })
    }

    fn entry(&mut self, type_byte: u8) -> Result<Item<'_>, Damage> {
        let family = self.limits.family;
        let is_unsupported = type_byte != module::VALUE && unsupported::is_type(type_byte, family);
        let is_pre_release = type_byte == module::VALUE_PRE_RELEASE;
        if !(value::is_type(type_byte, family) || is_unsupported || is_pre_release) {
            return Err(Damage::Corrupt(Corrupt::Type(type_byte)));
        }
        let Preface { expire_at, idle_seconds, frequency } = std::mem::take(&mut self.preface);
        (self.stage, self.type_byte) = (Stage::Key, Some(type_byte));
        read_string(&mut self.stream, &mut self.key, self.limits)?;
        self.stage = Stage::Value;
        if is_pre_release {
            return Err(Damage::PreReleaseModule);
        }
        let Reader { stream, limits, key, scratch, .. } = self;
        if is_unsupported {
            let type_name = unsupported::skip(type_byte, stream, *limits)?;
            return Ok(Item::UnsupportedKey { key, type_name, expire_at });
        }
        let value = match type_byte {
            module::VALUE => match module::read(stream, *limits) {
                Err(Corrupt::Module(id)) => {
                    module::skip(stream, *limits)?;
                    let type_name = opcode::module_name(id);
                    return Ok(Item::UnsupportedKey { key, type_name, expire_at });
                }
                read => read.map(NewValue::Owned),
            },
            _ => value::read_body(type_byte, stream, scratch, *limits),
        };
        match value {
            Ok(value) => {
                Ok(Item::Key(Entry { key, value, type_byte, expire_at, idle_seconds, frequency }))
            }
            Err(Corrupt::Empty) => Ok(Item::EmptyKey(key)),
            Err(corrupt) => Err(Damage::Corrupt(corrupt)),
        }
    }

    fn end(&mut self) -> Result<Checksum, Damage> {
        if self.version < opcode::CHECKSUM_SINCE {
            return Ok(Checksum::Unchecked);
        }
        self.stage = Stage::Checksum;
        // `rewind` cannot return to bytes that were added to the checksum. So the stored checksum
        // must arrive in full before ours is computed.
        self.stream.fill(CHECKSUM_BYTES)?;
        let expected = self.stream.checksum();
        let found = u64::from_le_bytes(take_array(&mut self.stream)?);
        match expected {
            None => Ok(Checksum::Unchecked),
            Some(_) if found == 0 => Ok(Checksum::Disabled),
            Some(expected) if found == expected => Ok(Checksum::Right),
            Some(expected) => Err(Damage::Checksum { expected, found }),
        }
    }
}

fn read_string(
    source: &mut impl Source,
    into: &mut Vec<u8>,
    limits: ReadLimits,
) -> Result<(), Corrupt> {
    string::read(source, limits)?.write_over(into);
    Ok(())
}

fn take_array<const BYTES: usize>(source: &mut impl Source) -> Result<[u8; BYTES], Corrupt> {
    let bytes = source.take(BYTES as u64)?;
    bytes.first_chunk().copied().ok_or(Corrupt::Truncated)
}
