//! The program `redis-check-rdb`. It reads an RDB file and reports its content, or the position and
//! the reason of the first mistake. It also lists the keys of types that this server does not have.
//! It never changes the file. The program's main function calls it.

use std::io::{self, Read, Write};

use base::redact;

use super::reader::{Checksum, Damage, HEADER_BYTES, Item, Position, Reader, Stage};
use super::reason::reason;
use super::{Corrupt, Family, ReadLimits, Unsupported, module_name};

/// Redis's names of the types, by type byte.
const TYPES: [&str; 29] = [
    "string",
    "list-linked",
    "set-hashtable",
    "zset-v1",
    "hash-hashtable",
    "zset-v2",
    "module-pre-release",
    "module-value",
    "",
    "hash-zipmap",
    "list-ziplist",
    "set-intset",
    "zset-ziplist",
    "hash-ziplist",
    "quicklist",
    "stream",
    "hash-listpack",
    "zset-listpack",
    "quicklist-v2",
    "stream-v2",
    "set-listpack",
    "stream-v3",
    "hash-metadata-pre-release",
    "hash-listpack-metadata-pre-release",
    "hash-metadata",
    "hash-listpack-metadata",
    "stream-v4",
    "stream-v5",
    "array",
];

/// The name of a type byte in the report.
fn type_name(byte: u8, family: Family) -> &'static str {
    match (byte, family) {
        (22, Family::Valkey) => "hash-volatile-items",
        (23.., Family::Valkey) => "unknown",
        _ => TYPES.get(usize::from(byte)).unwrap_or(&"unknown"),
    }
}

struct Check<W> {
    out: W,
    now_ms: i64,
    family: Family,
    db: u64,
    keys: u64,
    expires: u64,
    expired: u64,
}

/// Checks a file. `name` is its name in messages, and `now_ms` the current Unix time. Returns
/// whether the file is valid, or false if `file` is an error. Returns an error if `out` cannot be
/// written.
pub fn check(
    name: &str,
    file: io::Result<impl Read>,
    now_ms: i64,
    out: impl Write,
) -> io::Result<bool> {
    Ok(check_snapshot(name, file, now_ms, out)?.is_some())
}

/// Does the same as [`check`], but returns the length of a valid RDB file, or `None` if it is not
/// valid. More data may follow the RDB file.
pub fn check_snapshot(
    name: &str,
    file: io::Result<impl Read>,
    now_ms: i64,
    out: impl Write,
) -> io::Result<Option<u64>> {
    let mut check =
        Check { out, now_ms, family: Family::Redis, db: 0, keys: 0, expires: 0, expired: 0 };
    check.line(0, &format!("Checking RDB file {name}"))?;
    let Ok(mut file) = file else { return Ok(None) };
    // The reader is large. With `dyn`, the program contains its code once for all kinds of files.
    let mut reader = match Reader::new(&mut file as &mut dyn Read, true, ReadLimits::DEFAULT) {
        Ok(reader) => reader,
        Err(damage) => {
            check.header_error(&damage)?;
            return Ok(None);
        }
    };
    check.family = reader.family();
    let good = check.items(&mut reader)?;
    check.out.flush()?;
    Ok(good.then(|| reader.bytes_read()))
}

impl<W: Write> Check<W> {
    fn items<R: Read>(&mut self, reader: &mut Reader<R>) -> io::Result<bool> {
        loop {
            let item = match reader.next_item() {
                Ok(item) => Noted::of(item, &mut self.db),
                Err(damage) => {
                    let damage = reader.cause(damage);
                    self.error(reader, &damage)?;
                    return Ok(false);
                }
            };
            let offset = reader.position().offset;
            match item {
                Noted::Line(line) => self.line(offset, &line)?,
                Noted::ModuleAux { id, offset } => {
                    self.line(offset, &format!("MODULE AUX for: {}", module_name(id)))?;
                }
                Noted::Key(expire_at) => self.key(expire_at),
                Noted::UnsupportedKey(found, expire_at) => {
                    self.key(expire_at);
                    writeln!(self.out, "[unsupported] {}", found.for_log())?;
                }
                Noted::Nothing => {}
                Noted::EmptyKey => {
                    self.keys += 1;
                    self.report(reader.position(), EARLY_END)?;
                    return Ok(false);
                }
                Noted::End(checksum) => {
                    self.end(offset, checksum)?;
                    return Ok(true);
                }
            }
        }
    }

    fn key(&mut self, expire_at: Option<i64>) {
        self.keys += 1;
        self.expires += u64::from(expire_at.is_some());
        self.expired += u64::from(expire_at.is_some_and(|at| at < self.now_ms));
    }

    fn end(&mut self, offset: u64, checksum: Checksum) -> io::Result<()> {
        match checksum {
            Checksum::Right => self.line(offset, "Checksum OK")?,
            Checksum::Disabled => {
                let words = "RDB file was saved with checksum disabled: no check performed.";
                self.line(offset, words)?;
            }
            Checksum::Unchecked => {}
        }
        self.line(offset, "\\o/ RDB looks OK! \\o/")?;
        self.counts()
    }

    fn line(&mut self, offset: u64, words: &str) -> io::Result<()> {
        writeln!(self.out, "[offset {offset}] {words}")
    }

    fn counts(&mut self) -> io::Result<()> {
        writeln!(self.out, "[info] {} keys read", self.keys)?;
        writeln!(self.out, "[info] {} expires", self.expires)?;
        writeln!(self.out, "[info] {} already expired", self.expired)
    }

    fn header_error(&mut self, damage: &Damage) -> io::Result<()> {
        let (offset, words) = match damage {
            Damage::Version(digits) => {
                let digits = String::from_utf8_lossy(digits);
                // If the version is a number, leading zeros are removed.
                let version = digits.parse::<u32>().map_or(digits.to_string(), |n| n.to_string());
                (HEADER_BYTES as u64, format!("Can't handle RDB format version {version}"))
            }
            Damage::Signature => (HEADER_BYTES as u64, damage.to_string()),
            Damage::Corrupt(_) => (0, EARLY_END.to_string()),
            other => (0, other.to_string()),
        };
        self.report(Position { offset, stage: Stage::Start, key: None, type_byte: None }, &words)
    }

    fn error<R: Read>(&mut self, reader: &Reader<R>, damage: &Damage) -> io::Result<()> {
        let (position, version) = (reader.position(), reader.version());
        self.keys += u64::from(position.key.is_some());
        let inside = |words: &str| {
            format!("Internal error in RDB reading offset {} -> {words}", position.offset)
        };
        let words = match damage {
            Damage::Corrupt(Corrupt::Truncated) => EARLY_END.to_string(),
            Damage::Corrupt(Corrupt::Type(byte)) if position.key.is_none() => {
                format!("Invalid object type: {byte}")
            }
            Damage::Corrupt(corrupt) => inside(&reason(*corrupt, position.type_byte)),
            Damage::PreReleaseModule => inside(&damage.to_string()),
            Damage::PreReleaseFunction => {
                format!("Pre-release function format not supported {version}")
            }
            Damage::Checksum { .. } => "RDB CRC error".to_string(),
            other => other.to_string(),
        };
        self.report(position, &words)
    }

    fn report(&mut self, position: Position<'_>, words: &str) -> io::Result<()> {
        writeln!(self.out, "--- RDB ERROR DETECTED ---")?;
        self.line(position.offset, words)?;
        writeln!(self.out, "[additional info] While doing: {}", doing(position.stage))?;
        if let Some(key) = position.key.map(redact::for_log) {
            // Redis prints the key as a C string, which ends at the first zero byte.
            let shown = key.split(|&byte| byte == 0).next().unwrap_or_default();
            self.out.write_all(b"[additional info] Reading key '")?;
            self.out.write_all(shown)?;
            self.out.write_all(b"'\n")?;
        }
        // Before the first key, Redis reports type 0.
        let type_byte = position.type_byte.or((self.keys == 0).then_some(0));
        if let Some(byte) = type_byte {
            let name = type_name(byte, self.family);
            writeln!(self.out, "[additional info] Reading type {byte} ({name})")?;
        }
        self.counts()?;
        self.out.flush()
    }
}

const EARLY_END: &str = "Unexpected EOF reading RDB file";

/// The part of an item that is reported. It does not borrow from the reader, so the reader's
/// position can be read, too.
enum Noted {
    Line(String),
    ModuleAux { id: u64, offset: u64 },
    Key(Option<i64>),
    UnsupportedKey(Unsupported, Option<i64>),
    EmptyKey,
    Nothing,
    End(Checksum),
}

impl Noted {
    /// `db` is the database of the keys so far.
    fn of(item: Item<'_>, db: &mut u64) -> Noted {
        match item {
            Item::Aux { name, value } => {
                let (name, value) = (String::from_utf8_lossy(name), String::from_utf8_lossy(value));
                Noted::Line(format!("AUX FIELD {name} = '{value}'"))
            }
            Item::Function(_) | Item::Hint { .. } => Noted::Nothing,
            Item::Database(number) => {
                *db = number;
                Noted::Line(format!("Selecting DB ID {number}"))
            }
            Item::ForeignIndexes(names) if names.is_empty() => Noted::Nothing,
            Item::ForeignIndexes(names) => {
                Noted::Line(format!("Indexes that need a new FT.CREATE: {}", names.join(", ")))
            }
            Item::Key(entry) => Noted::Key(entry.expire_at),
            Item::EmptyKey(_) => Noted::EmptyKey,
            Item::ModuleAux { id, offset } => Noted::ModuleAux { id, offset },
            Item::UnsupportedKey { key, type_name, expire_at } => {
                Noted::UnsupportedKey(Unsupported::key(*db, key, type_name), expire_at)
            }
            Item::End(checksum) => Noted::End(checksum),
        }
    }
}

/// Redis's name for the current step.
fn doing(stage: Stage) -> &'static str {
    match stage {
        Stage::Start => "start",
        Stage::Type => "read-type",
        Stage::Expire => "read-expire",
        Stage::Key => "read-key",
        Stage::Value => "read-object-value",
        Stage::Checksum => "check-sum",
        Stage::Length => "read-len",
        Stage::Aux => "read-aux",
        Stage::ModuleAux => "read-module-aux",
        Stage::Function => "read-functions",
    }
}
