//! Loads an RDB file in parts, so that clients get answers in the meantime (mostly the error
//! LOADING). The node opens the file and calls [`Loader::slice`] for each part.

use std::fmt;
use std::io::{ErrorKind, Read};
use std::time::Duration;

use crate::base::limits::LOAD_SLICE_US;
use crate::base::numbers::parse_i64;
use crate::base::text::repr;
use crate::config::SanitizeDumpPayload;
use crate::core::{Core, value_limits};
use crate::io::budget::Slice;
use crate::io::clock;
use crate::keyspace::{ExpireMode, Free};
use crate::log::{Position, ReplicationId};
use crate::rdb::dump;
use crate::rdb::reader::{Checksum, Damage, Entry, Item, Reader};
use crate::rdb::reason::{packed_encodings, reason};

/// The number of keys that are loaded between two readings of the clock.
const KEYS_PER_LOOK: u64 = 64;
/// A table reserves space for at most one key per `EXPECTED_BYTES_PER_KEY` bytes of the file. So a
/// file with a wrong number of keys cannot reserve much memory.
const EXPECTED_BYTES_PER_KEY: u64 = 12;
/// At most this many empty keys are logged. All empty keys are counted.
const EMPTY_KEYS_LOGGED: u64 = 10;

/// The progress of a load, for INFO.
#[derive(Clone, Copy, Debug)]
pub struct LoadFigures {
    /// The start time in seconds since the epoch.
    pub started_s: u64,
    /// Size of the file in bytes.
    pub total_bytes: u64,
    /// Number of bytes loaded so far.
    pub loaded_bytes: u64,
    /// Memory of the node that wrote the file, in bytes. 0 if unknown.
    pub file_used_memory: u64,
}

/// Why a file was not loaded.
#[derive(Debug)]
pub enum LoadError {
    /// The file is damaged or cannot be read.
    Damage(Damage),
    /// The file contains keys of a database that does not exist on this node.
    Database {
        /// Number of databases of this node.
        databases: usize,
    },
    /// A function library cannot be loaded. Contains the reason.
    Function(String),
    /// The file contains a key twice.
    Duplicate {
        /// The key.
        key: Vec<u8>,
        /// The database.
        db: usize,
    },
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::Damage(damage) => write!(f, "{damage}"),
            LoadError::Database { databases } => write!(
                f,
                "Data file was created with a Redis server configured to handle more than \
                 {databases} databases"
            ),
            LoadError::Function(words) => write!(f, "Failed creating the library: {words}"),
            LoadError::Duplicate { key, db } => {
                let key = String::from_utf8_lossy(&repr(&key[..key.len().min(128)])).into_owned();
                write!(f, "RDB has duplicated key {key} in DB {db}")
            }
        }
    }
}

impl std::error::Error for LoadError {}

/// The result of loading one part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// There is more to load.
    Part,
    /// The next bytes have not arrived yet.
    Starved,
    /// Everything is loaded.
    All,
}

/// A file that is being loaded.
pub struct Loader<R> {
    reader: Reader<R>,
    db: usize,
    /// Number of keys in the file so far, including expired keys.
    keys: u64,
    /// Number of empty keys, for example lists without elements.
    empty: u64,
    duplicates: Duplicates,
    /// Whether expired keys are loaded, too. A replica waits until its primary deletes them. In an
    /// append-only file, later commands may change them.
    keeps_expired: bool,
    /// Whether the source may fail with `WouldBlock` because more bytes are still to arrive.
    arrives: bool,
    /// Whether the node continues the replication history of the file.
    pub continues_history: bool,
    /// The position in the replication history at which the file was written.
    pub origin: Origin,
}

/// A file's position in the replication history. Fields that the file lacks are `None`.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The replication ID.
    pub id: Option<ReplicationId>,
    /// The offset in the log.
    pub offset: Option<u64>,
    /// The database that the stream of commands has selected.
    pub db: Option<usize>,
}

impl Origin {
    fn note(&mut self, name: &[u8], value: &[u8]) {
        let number = || parse_i64(value).and_then(|number| u64::try_from(number).ok());
        match name {
            b"repl-id" => self.id = ReplicationId::parse(value),
            b"repl-offset" => self.offset = number(),
            b"repl-stream-db" => self.db = number().map(|db| db as usize),
            _ => {}
        }
    }
}

/// What to do with a key that already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicates {
    /// Refuse the file.
    Refused,
    /// Replace the key.
    Replaced,
}

impl<R: Read> Loader<R> {
    /// Starts to load a file of `total_bytes` bytes.
    pub fn begin(
        core: &mut Core,
        file: R,
        total_bytes: u64,
        duplicates: Duplicates,
    ) -> Result<Self, LoadError> {
        let mut loader = Loader::open(core, file, duplicates)?;
        // On a replica, the primary decides when an expired key is deleted.
        loader.keeps_expired = core.is_replica();
        core.keyspace.set_expire_mode(ExpireMode::Ignore);
        core.snapshots.loading = Some(LoadFigures {
            started_s: core.now.seconds(),
            total_bytes,
            loaded_bytes: 0,
            file_used_memory: 0,
        });
        (core.snapshots.load_keys_expired, core.snapshots.load_keys_loaded) = (0, 0);
        Ok(loader)
    }

    /// Starts to load a snapshot that is still arriving. The header must have arrived.
    pub fn begin_arriving(core: &mut Core, source: R, total_bytes: u64) -> Result<Self, LoadError> {
        let loader = Loader::begin(core, source, total_bytes, Duplicates::Refused)?;
        Ok(Loader { arrives: true, ..loader })
    }

    /// Opens a snapshot at the beginning of an append-only file that is being loaded.
    pub fn within_aof(core: &Core, file: R) -> Result<Self, LoadError> {
        Ok(Loader { keeps_expired: true, ..Loader::open(core, file, Duplicates::Refused)? })
    }

    fn open(core: &Core, file: R, duplicates: Duplicates) -> Result<Self, LoadError> {
        let checks =
            core.config.rdbchecksum && core.debug.payload_checksum == dump::Checksum::Verified;
        let repeats = core.config.sanitize_dump_payload != SanitizeDumpPayload::Yes;
        let limits = value_limits::of_reading(core, usize::MAX, repeats);
        let reader = Reader::new(file, checks, limits).map_err(LoadError::Damage)?;
        Ok(Loader {
            reader,
            db: 0,
            keys: 0,
            empty: 0,
            duplicates,
            keeps_expired: false,
            arrives: false,
            continues_history: false,
            origin: Origin::default(),
        })
    }

    /// Returns Redis's log message for a corrupt file, which contains the position of the error.
    /// Returns `None` for other errors.
    pub fn describe(&self, error: &LoadError) -> Option<String> {
        let LoadError::Damage(Damage::Corrupt(corrupt)) = error else { return None };
        let position = self.reader.position();
        let words = reason(*corrupt, position.type_byte);
        Some(format!("Internal error in RDB reading offset {} -> {words}", position.offset))
    }

    /// Returns the source of the bytes.
    pub fn source(&mut self) -> &mut R {
        self.reader.source()
    }

    /// The number of bytes that were read from the source, but not loaded. After
    /// [`Loaded::Starved`], wait until the unloaded input has doubled or is complete. Then call
    /// `slice` again. Otherwise, a long value would be parsed again for each small piece.
    pub fn kept_bytes(&self) -> usize {
        self.reader.kept_bytes()
    }

    /// Bytes read so far.
    pub fn bytes_read(&self) -> u64 {
        self.reader.bytes_read()
    }

    /// Loads the next part, which is limited in time and size. If `whole` is true, loads
    /// everything.
    pub fn slice(&mut self, core: &mut Core, whole: bool) -> Result<Loaded, LoadError> {
        let slice = Slice::begin(LOAD_SLICE_US);
        let end = self.bytes_read() + core.config.loading_process_events_interval_bytes;
        let outcome = loop {
            match self.item(core)? {
                Loaded::Part => {}
                ended => break ended,
            }
            let look = self.keys.is_multiple_of(KEYS_PER_LOOK) || core.config.key_load_delay != 0;
            let over = self.bytes_read() >= end || look && slice.is_over();
            if over && !whole {
                break Loaded::Part;
            }
        };
        if let Some(figures) = &mut core.snapshots.loading {
            figures.loaded_bytes = self.reader.bytes_read();
        }
        Ok(outcome)
    }

    fn item(&mut self, core: &mut Core) -> Result<Loaded, LoadError> {
        if self.arrives {
            self.reader.begin_item();
        }
        match self.reader.next_item() {
            Ok(Item::Key(entry)) => {
                self.keys += 1;
                let now_ms = core.now.ms() as i64;
                if !self.keeps_expired && entry.expire_at.is_some_and(|at| at < now_ms) {
                    core.snapshots.load_keys_expired += 1;
                    // Replicas may still have the key.
                    core.log_expired(self.db, entry.key);
                } else {
                    load_key(core, self.db, entry, self.duplicates)?;
                }
                delay(core, self.keys);
            }
            Ok(Item::Database(db)) => {
                let databases = core.keyspace.databases();
                let db = usize::try_from(db).ok().filter(|&db| db < databases);
                self.db = db.ok_or(LoadError::Database { databases })?;
            }
            Ok(Item::Aux { name, value }) => {
                self.origin.note(name, value);
                note_fact(core, name, value);
                if self.continues_history
                    && let (Some(id), Some(offset)) = (&self.origin.id, self.origin.offset.take())
                {
                    let place = Position { id: id.clone(), offset };
                    core.continue_history(place, self.origin.db.unwrap_or(0));
                }
            }
            Ok(Item::Function(text)) => {
                let replace = self.duplicates == Duplicates::Replaced;
                core.scripts.load_library(text, replace).map_err(LoadError::Function)?;
            }
            Ok(Item::EmptyKey(key)) => {
                self.empty += 1;
                if self.empty <= EMPTY_KEYS_LOGGED {
                    let key = String::from_utf8_lossy(key);
                    log::info!("rdbLoadObject skipping empty key: {key}");
                }
            }
            Ok(Item::Hint { keys, expires }) => expect(core, self.db, keys, expires),
            // The reader already refuses module data.
            Ok(Item::ModuleAux { .. } | Item::ModuleKey(_)) => {}
            Ok(Item::End(checksum)) => {
                end(core, checksum, self.empty);
                return Ok(Loaded::All);
            }
            Err(damage) => {
                let damage = self.reader.take_failure().map_or(damage, Damage::Io);
                if self.arrives
                    && let Damage::Io(error) = &damage
                    && error.kind() == ErrorKind::WouldBlock
                {
                    self.reader.rewind();
                    return Ok(Loaded::Starved);
                }
                return Err(LoadError::Damage(damage));
            }
        }
        Ok(Loaded::Part)
    }
}

impl Core {
    /// Whether data is being loaded, so that most commands get the error LOADING.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.snapshots.loading.is_some()
    }

    /// Whether data is being loaded, even if clients can still use the old data.
    pub fn is_loading_any(&self) -> bool {
        self.is_loading() || self.snapshots.loading_aside.is_some()
    }

    /// Whether a load is running or has failed. Then the node does not replace its files by itself,
    /// because they have more data than the keyspace.
    pub fn lacks_data(&self) -> bool {
        self.is_loading() || self.replication.lacks_data()
    }

    /// Ends the load.
    pub fn end_load(&mut self) {
        (self.snapshots.loading, self.snapshots.loading_aside) = (None, None);
        self.settle_expiry();
    }
}

/// Returns the number of keys that a snapshot announces for its first database. Returns `None` if
/// more bytes must arrive. Returns `u64::MAX` if the snapshot does not announce the number. Fails
/// if the beginning of the snapshot cannot be loaded.
pub fn announced_keys(core: &Core, source: &mut dyn Read) -> Result<Option<u64>, LoadError> {
    let failed = |damage: Damage| match &damage {
        Damage::Io(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        _ => Err(LoadError::Damage(damage)),
    };
    let limits = value_limits::of_reading(core, usize::MAX, true);
    let mut reader = match Reader::new(source, false, limits) {
        Ok(reader) => reader,
        Err(damage) => return failed(damage),
    };
    loop {
        match reader.next_item() {
            Ok(Item::Aux { .. } | Item::Function(_) | Item::Database(_)) => {}
            Ok(Item::Hint { keys, .. }) => return Ok(Some(keys)),
            Ok(Item::End(_)) => return Ok(Some(0)),
            Ok(_) => return Ok(Some(u64::MAX)),
            Err(damage) => return failed(reader.take_failure().map_or(damage, Damage::Io)),
        }
    }
}

/// Reserves space for the number of keys that the file announces, but not more than the file size
/// allows.
fn expect(core: &mut Core, db: usize, keys: u64, expires: u64) {
    let file_bytes = core.snapshots.loading.map_or(0, |figures| figures.total_bytes);
    let keys = keys.min(file_bytes / EXPECTED_BYTES_PER_KEY);
    core.keyspace.expect_keys(db, keys as usize, expires.min(keys) as usize);
}

fn load_key(
    core: &mut Core,
    db: usize,
    entry: Entry<'_>,
    duplicates: Duplicates,
) -> Result<(), LoadError> {
    if core.config.sanitize_dump_payload == SanitizeDumpPayload::Yes {
        let looked_at = packed_encodings(&entry.value, entry.type_byte);
        core.stats.dump_payload_sanitizations += looked_at;
    }
    let key = core.keyspace.key(entry.key);
    if duplicates == Duplicates::Replaced {
        core.keyspace.remove(db, &key, Free::Now);
    }
    let lru = core.keyspace.lru_of(entry.idle_seconds, entry.frequency);
    if !core.keyspace.load(db, &key, entry.value, (entry.expire_at, lru)) {
        return Err(LoadError::Duplicate { key: entry.key.to_vec(), db });
    }
    core.snapshots.load_keys_loaded += 1;
    Ok(())
}

/// Implements key-load-delay. A positive value is the delay per key in microseconds. A value of -n
/// means one microsecond per n keys.
fn delay(core: &Core, keys: u64) {
    let us = core.config.key_load_delay;
    if us > 0 {
        clock::sleep(Duration::from_micros(us.unsigned_abs().into()));
    } else if us < 0 && keys.is_multiple_of(us.unsigned_abs().into()) {
        clock::sleep(Duration::from_micros(1));
    }
}

fn note_fact(core: &mut Core, name: &[u8], value: &[u8]) {
    let text = String::from_utf8_lossy(&value[..value.len().min(256)]);
    let number = || text.parse::<i64>().unwrap_or(0);
    if name.starts_with(b"%") {
        log::info!("RDB '{}': {text}", String::from_utf8_lossy(&name[..name.len().min(256)]));
        return;
    }
    match name.to_ascii_lowercase().as_slice() {
        b"redis-ver" => log::info!("Loading RDB produced by version {text}"),
        b"ctime" => {
            let age_s = (core.now.seconds() as i64).saturating_sub(number()).max(0);
            log::info!("RDB age {age_s} seconds");
        }
        b"used-mem" => {
            let bytes = number();
            log::info!("RDB memory usage when created {:.2} Mb", bytes as f64 / (1 << 20) as f64);
            if let Some(figures) = &mut core.snapshots.loading {
                figures.file_used_memory = u64::try_from(bytes).unwrap_or(0);
            }
        }
        b"aof-preamble" if number() != 0 => log::info!("RDB has an AOF tail"),
        b"aof-base" if number() != 0 => log::info!("RDB is base AOF"),
        _ => {}
    }
}

fn end(core: &mut Core, checksum: Checksum, empty: u64) {
    if checksum == Checksum::Disabled {
        log::info!("RDB file was saved with checksum disabled: no check performed.");
    }
    let snapshots = &core.snapshots;
    let skipped = if empty > 0 { format!(", empty keys skipped: {empty}") } else { String::new() };
    log::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}{skipped}.",
        snapshots.load_keys_loaded,
        snapshots.load_keys_expired
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::core::Now;
    use crate::core::info::Sections;

    const PLAIN: &[u8] = include_bytes!("../../tests/data/rdb/strings-7.2.rdb");
    const LFU: &[u8] = include_bytes!("../../tests/data/rdb/strings-7.2-lfu.rdb");
    const LRU: &[u8] = include_bytes!("../../tests/data/rdb/strings-7.2-lru.rdb");

    fn core(config: Config, now_ms: u64) -> Core {
        Core::new(config, Vec::new(), Now { unix_us: now_ms * 1000 })
    }

    fn load(core: &mut Core, file: &[u8]) -> Result<usize, LoadError> {
        let mut loader = Loader::begin(core, file, file.len() as u64, Duplicates::Refused)?;
        let mut slices = 1;
        while loader.slice(core, false)? == Loaded::Part {
            slices += 1;
            assert!(core.is_loading());
        }
        core.end_load();
        Ok(slices)
    }

    #[test]
    fn all_keys_of_a_file_are_loaded() {
        let mut core = core(Config::default(), 1_700_000_000_000);
        load(&mut core, PLAIN).unwrap();
        assert_eq!((core.keyspace.dbsize(0), core.keyspace.dbsize(7)), (12, 1));
        assert_eq!(core.keyspace.expires_len(0), 1);
        assert_eq!(core.keyspace.dirty, 0);
        assert_eq!(core.snapshots.load_keys_loaded, 13);
        assert_eq!(core.scripts.figures().libraries, 1);
        let key = core.keyspace.key(b"expiring");
        let found = core.keyspace.peek(0, &key).and_then(|record| record.expire_at());
        assert_eq!(found, Some(4_102_444_800_000));
    }

    #[test]
    fn expired_keys_are_skipped() {
        let mut core = core(Config::default(), 4_102_444_800_001);
        load(&mut core, PLAIN).unwrap();
        assert_eq!(core.keyspace.dbsize(0), 11);
        let snapshots = &core.snapshots;
        assert_eq!((snapshots.load_keys_loaded, snapshots.load_keys_expired), (12, 1));
    }

    #[test]
    fn access_data_is_loaded_if_it_fits_the_policy() {
        let lfu = Config::default().set("maxmemory-policy", "allkeys-lfu").unwrap();
        let mut counting = core(lfu, 1_700_000_000_000);
        load(&mut counting, LFU).unwrap();
        let frequency = |core: &Core, key: &[u8]| {
            let key = core.keyspace.key(key);
            core.keyspace.peek(0, &key).map(|record| core.keyspace.frequency(record))
        };
        assert!(frequency(&counting, b"plain") > Some(5));
        assert_eq!(frequency(&counting, b"empty"), Some(5));
        let mut timing = core(Config::default(), 1_700_000_000_000);
        load(&mut timing, LRU).unwrap();
        let key = timing.keyspace.key(b"plain");
        let record = timing.keyspace.peek(0, &key).unwrap();
        assert!(timing.keyspace.idle_ms(record) < 60_000);
    }

    #[test]
    fn the_size_of_a_part_is_limited() {
        let mut file = b"REDIS0004".to_vec();
        for number in 10..90 {
            file.extend_from_slice(format!("\0\x02{number}\x28{number:040}").as_bytes());
        }
        file.push(0xff);
        let config = Config::default().set("loading-process-events-interval-bytes", "1024");
        let mut core = core(config.unwrap(), 1_700_000_000_000);
        let slices = load(&mut core, &file).unwrap();
        assert!((3..=4).contains(&slices), "{slices}");
        assert_eq!(core.keyspace.dbsize(0), 80);
        let (bytes, duplicates) = (file.len() as u64, Duplicates::Refused);
        let mut loader = Loader::begin(&mut core, &file[..], bytes, duplicates).unwrap();
        core.keyspace.flush(None, Free::Now);
        loader.slice(&mut core, false).unwrap();
        let info = core.info(Sections::PERSISTENCE, None);
        assert!(info.contains("loading:1\r\n"), "{info}");
        assert!(info.contains(&format!("loading_total_bytes:{}\r\n", file.len())), "{info}");
        assert!(info.contains("loading_eta_seconds:1\r\n"), "{info}");
        assert_eq!(loader.slice(&mut core, true).unwrap(), Loaded::All);
    }

    #[test]
    fn invalid_files_are_refused() {
        let words = |config: &str, file: &[u8]| {
            let config = Config::default().set("databases", config).unwrap();
            let mut core = core(config, 1_700_000_000_000);
            load(&mut core, file).expect_err("refused").to_string()
        };
        let many = "Data file was created with a Redis server configured to handle more than 7 \
                    databases";
        assert_eq!(words("7", PLAIN), many);
        let twice = b"REDIS0004\0\x01k\x01v\0\x01k\x01w\xff";
        assert_eq!(words("16", twice), "RDB has duplicated key \"k\" in DB 0");
        assert_eq!(words("16", b"REDIS0004\0\x01k\x01"), "Unexpected EOF reading RDB file");
        // The same key name in two databases is not a duplicate.
        let mut core = core(Config::default(), 1_700_000_000_000);
        load(&mut core, b"REDIS0004\0\x01k\x01v\xfe\x01\0\x01k\x01w\xff").unwrap();
        // A duplicate is allowed if existing keys are replaced.
        let mut loader = Loader::begin(&mut core, &twice[..], 0, Duplicates::Replaced).unwrap();
        assert_eq!(loader.slice(&mut core, true).unwrap(), Loaded::All);
        assert_eq!(core.keyspace.dbsize(0), 1);
    }
}
