//! Loads the items of a snapshot into the keyspace. The load runs in time slices, so that clients
//! get replies in the meantime (mostly the error LOADING).
//!
//! [`SnapshotLoader`] reads one RDB item at a time and applies it. [`Snapshots`] holds the state
//! that the rest of the node sees: whether a load is running, and its progress. During a diskless
//! full sync the input may end in the middle of an item. The loader then rewinds to the start of
//! that item and reports [`LoadOutcome::Starved`].

use std::fmt;
use std::io::{ErrorKind, Read};
use std::time::Duration;

use base::io::budget::TimeSlice;
use base::io::clock;
use base::limits::LOAD_SLICE_US;
use base::numbers::parse_i64;
use base::redact;
use base::text::repr;
use config::{SanitizeDumpPayload, module_registry};
use storage::keyspace::{ExpireMode, FreeMode, Keyspace, Sharding};
use storage::log::{LogPosition, ReplicationId};
use storage::rdb::reader::{FileChecksum, RdbEntry, RdbError, RdbItem, RdbReader};
use storage::rdb::reason::{packed_encodings, reason};
use storage::rdb::writer::sharding_in;
use storage::rdb::{ReadLimits, UnsupportedData, module_name};

use super::section::LoadTarget;
use super::{LoadState, SnapshotEnv, SnapshotOrigin, SnapshotStats, Snapshots};

/// The number of keys to load between two checks of the clock.
const KEYS_PER_CHECK: u64 = 64;
/// A table reserves space for at most one key per this many bytes of the file, so that a wrong key
/// count in the file cannot cause a huge allocation.
const EXPECTED_BYTES_PER_KEY: u64 = 12;
/// The name and the value of an auxiliary field are cut to this length in the log.
const AUX_LOGGED_BYTES_MAX: usize = 256;
/// At most this many empty keys are logged. All empty keys are counted.
const EMPTY_KEYS_LOGGED: u64 = 10;

/// The progress of a load, for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadProgress {
    /// The start time on the monotonic clock.
    pub started_s: u64,
    /// 0 if the size is unknown.
    pub total_bytes: u64,
    pub loaded_bytes: u64,
    /// The memory of the node that wrote the snapshot, in bytes. 0 if unknown.
    pub file_used_memory: u64,
    pub keys_loaded: u64,
    /// The keys that were skipped because they had expired.
    pub keys_expired: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    pub limits: ReadLimits,
    pub verifies_checksum: bool,
    /// Whether to load expired keys too. A replica waits for its primary to delete them, and in an
    /// AOF, later commands may change them.
    pub keeps_expired: bool,
    /// Whether existing keys and libraries are replaced. Otherwise they are an error.
    pub replaces: bool,
    /// Whether the source may fail with `WouldBlock` because more bytes are still to arrive.
    pub arrives: bool,
}

#[derive(Debug)]
pub enum LoadError {
    /// The snapshot is corrupt or cannot be read.
    Rdb(RdbError),
    /// The snapshot has keys beyond the `databases` of this node.
    Database {
        databases: usize,
    },
    /// This database is unsharded in the snapshot, and sharded on this node.
    Unsharded(usize),
    /// This database is unsharded on this node, but not in the snapshot.
    Sharded(usize),
    /// A function library cannot be loaded, for this reason.
    Function(String),
    /// A section has rejected its state, with this message.
    Section(String),
    /// The snapshot has data that must not be skipped (`skip-unsupported-keys`).
    Unsupported(UnsupportedData),
    Duplicate {
        key: Vec<u8>,
        db: usize,
    },
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::Rdb(error) => write!(f, "{error}"),
            LoadError::Database { databases } => write!(
                f,
                "Data file was created with a Redis server configured to handle more than \
                 {databases} databases. Check databases and cluster-databases"
            ),
            LoadError::Unsharded(db) => write!(
                f,
                "Database {db} is unsharded in the data file, so cluster-databases must not be \
                 above {db}"
            ),
            LoadError::Sharded(db) => write!(
                f,
                "Database {db} is unsharded on this node, but not in the data file. Set \
                 cluster-databases above {db}, or import the file with --cluster restore"
            ),
            LoadError::Function(message) => write!(f, "Failed creating the library: {message}"),
            LoadError::Section(message) => f.write_str(message),
            LoadError::Unsupported(found) => f.write_str(&found.refusal()),
            LoadError::Duplicate { key, db } => {
                let key = repr(redact::for_log(&key[..key.len().min(128)]));
                let key = String::from_utf8_lossy(&key);
                write!(f, "RDB has duplicated key {key} in DB {db}")
            }
        }
    }
}

impl std::error::Error for LoadError {}

/// The result of loading for one time slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadOutcome {
    /// More of the snapshot remains to be loaded.
    Part,
    /// The next bytes have not arrived yet.
    Starved,
    /// The whole snapshot is loaded.
    All,
}

impl Snapshots {
    /// Whether most commands get the error LOADING.
    #[inline]
    pub fn is_loading(&self) -> bool {
        matches!(self.load, LoadState::Blocking | LoadState::RdbFile(_))
    }

    /// Whether data is being loaded, even if clients can still use the old data.
    #[inline]
    pub fn is_loading_any(&self) -> bool {
        self.load_progress().is_some()
    }

    /// Whether a load runs while clients read the old data (INFO: `async_loading`).
    pub fn is_loading_async(&self) -> bool {
        matches!(self.load, LoadState::Async)
    }

    /// The progress of a running load of either kind.
    pub fn load_progress(&self) -> Option<&LoadProgress> {
        (!matches!(self.load, LoadState::Idle)).then_some(&self.stats.load)
    }

    /// Begins a load, which may consist of several snapshots and commands. Keys stop expiring until
    /// the caller sets another expire mode.
    pub fn begin_load(&mut self, total_bytes: u64, is_async: bool, env: &mut SnapshotEnv<'_>) {
        env.keyspace.set_expire_mode(ExpireMode::Ignore);
        self.load = if is_async { LoadState::Async } else { LoadState::Blocking };
        let started_s = env.now.seconds();
        self.stats.load = LoadProgress { started_s, total_bytes, ..LoadProgress::default() };
    }

    /// Loads one slice, which is limited in time and in bytes.
    pub fn load(
        &mut self,
        loader: &mut SnapshotLoader<impl Read>,
        env: &mut SnapshotEnv<'_>,
    ) -> Result<LoadOutcome, LoadError> {
        loader.step(&mut self.stats, env)
    }

    /// Corrects the progress of a load that has more than one snapshot.
    pub fn set_loaded_bytes(&mut self, bytes: u64) {
        self.stats.load.loaded_bytes = bytes;
    }

    /// Ends a load, whether it is complete or not.
    pub fn end_load(&mut self) {
        self.load = LoadState::Idle;
        self.ended_loads += 1;
    }

    /// The number of loads that have ended, from files or from a primary.
    pub fn ended_loads(&self) -> u64 {
        self.ended_loads
    }
}

/// A snapshot that [`Snapshots::load`] reads.
pub struct SnapshotLoader<R> {
    reader: RdbReader<R>,
    options: LoadOptions,
    db: usize,
    /// The number of keys so far, including expired keys.
    keys: u64,
    /// The number of empty keys, for example lists without elements.
    empty_keys: u64,
    /// The databases and names of skipped keys that the caller has not taken yet.
    expired: Vec<(usize, Box<[u8]>)>,
    /// The auxiliary field `repl-id`. With `repl-offset` and `repl-stream-db` in the next two
    /// fields, it gives the snapshot's position in the replication stream.
    origin_id: Option<ReplicationId>,
    origin_offset: Option<u64>,
    origin_db: usize,
    /// How the node that wrote the snapshot mapped keys to slots.
    sharding: Sharding,
    /// The `shard-entry` auxiliary fields, which hold cluster state, until the caller takes them.
    shard_entries: Vec<Box<[u8]>>,
}

/// Refuses a database that this node lacks, or whose keys would map to different slots than in the
/// file.
pub(super) fn check_db(db: u64, file: Sharding, keyspace: &Keyspace) -> Result<usize, LoadError> {
    match usize::try_from(db).unwrap_or(usize::MAX) {
        db if keyspace.can_hold(db, file) => Ok(db),
        db if db < keyspace.sharded_databases() => Err(LoadError::Unsharded(db)),
        db if db < keyspace.databases() => Err(LoadError::Sharded(db)),
        _ => Err(LoadError::Database { databases: keyspace.databases() }),
    }
}

impl<R: Read> SnapshotLoader<R> {
    /// Reads the header, which must have arrived.
    pub fn open(source: R, options: LoadOptions) -> Result<Self, LoadError> {
        let reader = RdbReader::new(source, options.verifies_checksum, options.limits);
        Ok(SnapshotLoader {
            reader: reader.map_err(LoadError::Rdb)?,
            options,
            db: 0,
            keys: 0,
            empty_keys: 0,
            expired: Vec::new(),
            origin_id: None,
            origin_offset: None,
            origin_db: 0,
            sharding: Sharding::default(),
            shard_entries: Vec::new(),
        })
    }

    /// Returns Redis's log message for a corrupt file, which contains the position of the error.
    /// Returns `None` for other errors.
    pub fn describe(&self, error: &LoadError) -> Option<String> {
        let LoadError::Rdb(RdbError::Corrupt(corrupt)) = error else { return None };
        let position = self.reader.position();
        let message = reason(*corrupt, position.type_byte);
        Some(format!("Internal error in RDB reading offset {} -> {message}", position.offset))
    }

    pub fn source(&mut self) -> &mut R {
        self.reader.source()
    }

    /// The number of bytes that have been read from the source but not loaded yet.
    ///
    /// After [`LoadOutcome::Starved`], wait until the unloaded input has doubled or is complete
    /// before loading again. Otherwise, a large value would be parsed anew for every small piece.
    pub fn kept_bytes(&self) -> usize {
        self.reader.kept_bytes()
    }

    pub fn bytes_read(&self) -> u64 {
        self.reader.bytes_read()
    }

    /// The database that the log has selected at the position of the snapshot.
    pub fn selected_db(&self) -> usize {
        self.origin_db
    }

    /// Returns the position of the snapshot once, as soon as the header has been read.
    ///
    /// A partial sync continues without a SELECT, so it would not reveal that the primary shards
    /// the selected database differently. Such a snapshot therefore has no position.
    pub(super) fn take_origin(
        &mut self,
        is_last: bool,
        keyspace: &Keyspace,
    ) -> Option<SnapshotOrigin> {
        let has_header = is_last || self.keys > 0;
        if !has_header
            || (keyspace.is_cluster() && !keyspace.can_hold(self.origin_db, self.sharding))
        {
            return None;
        }

        let position =
            LogPosition { id: self.origin_id.clone()?, offset: self.origin_offset.take()? };
        Some((position, self.origin_db))
    }

    /// Returns the entries for the cluster that were read since the last call.
    pub fn take_shard_entries(&mut self) -> Vec<Box<[u8]>> {
        std::mem::take(&mut self.shard_entries)
    }

    pub(super) fn take_expired(&mut self) -> Vec<(usize, Box<[u8]>)> {
        std::mem::take(&mut self.expired)
    }

    /// Loads items until the time slice or `loading-process-events-interval-bytes` is used up.
    pub(super) fn step(
        &mut self,
        stats: &mut SnapshotStats,
        env: &mut SnapshotEnv<'_>,
    ) -> Result<LoadOutcome, LoadError> {
        let slice = TimeSlice::begin(LOAD_SLICE_US);
        let stop_at = self.bytes_read() + env.config.loading_process_events_interval_bytes;
        loop {
            let loaded = self.load_item(stats, env)?;
            let checks_clock =
                self.keys.is_multiple_of(KEYS_PER_CHECK) || env.config.key_load_delay != 0;
            if loaded != LoadOutcome::Part
                || self.bytes_read() >= stop_at
                || (checks_clock && slice.is_over())
            {
                stats.load.loaded_bytes = self.bytes_read();
                return Ok(loaded);
            }
        }
    }

    fn select(&mut self, db: u64, keyspace: &mut Keyspace) -> Result<(), LoadError> {
        // The file of a cluster node is never converted, because it may have hidden keys.
        let is_standalone = self.sharding == Sharding::default();
        self.db = match check_db(db, self.sharding, keyspace) {
            Err(LoadError::Sharded(db)) if is_standalone && keyspace.conversion.request() => db,
            checked => checked?,
        };
        Ok(())
    }

    /// Reads and applies the next item.
    fn load_item(
        &mut self,
        stats: &mut SnapshotStats,
        env: &mut SnapshotEnv<'_>,
    ) -> Result<LoadOutcome, LoadError> {
        let LoadOptions { keeps_expired, replaces, arrives, .. } = self.options;
        if arrives {
            self.reader.begin_item();
        }

        let item = self.reader.next_item();
        if let Ok(item @ (RdbItem::Aux { .. } | RdbItem::Function(_))) = &item {
            load_sections(item, replaces, env)?;
        }

        match item {
            Ok(RdbItem::Key(entry)) => {
                self.keys += 1;
                if !keeps_expired && entry.expire_at.is_some_and(|at| may_expire(at, env)) {
                    stats.load.keys_expired += 1;
                    self.expired.push((self.db, entry.key.into()));
                } else {
                    load_key(self.db, entry, replaces, stats, env)?;
                }
                delay(env.config.key_load_delay, self.keys);
            }
            Ok(RdbItem::Database(db)) => self.select(db, env.keyspace)?,
            Ok(RdbItem::Aux { name, value }) => {
                self.sharding = sharding_in(name, value).unwrap_or(self.sharding);
                if let Some(omitted) = module_registry::omitted_owner_of_field(name) {
                    skip(UnsupportedData::ModuleData(omitted.feature.into()), stats, env)?;
                }

                let number = || parse_i64(value).and_then(|number| u64::try_from(number).ok());
                match name {
                    b"repl-id" => self.origin_id = ReplicationId::parse(value),
                    b"shard-entry" => self.shard_entries.push(value.into()),
                    b"repl-offset" => self.origin_offset = number(),
                    b"repl-stream-db" => self.origin_db = number().unwrap_or(0) as usize,
                    _ => note_aux_field(name, value, &mut stats.load, env.now.unix_s()),
                }
            }
            Ok(RdbItem::Function(_) | RdbItem::HashTemplate) => {}
            Ok(RdbItem::ModuleKeyData) => skip(UnsupportedData::ModuleKeyData, stats, env)?,
            Ok(RdbItem::EmptyKey(key)) => {
                self.empty_keys += 1;
                if self.empty_keys <= EMPTY_KEYS_LOGGED {
                    let key = redact::text_for_log(key);
                    log::info!("rdbLoadObject skipping empty key: {key}");
                }
            }
            Ok(RdbItem::Hint { keys, expires }) => {
                let keys = keys.min(stats.load.total_bytes / EXPECTED_BYTES_PER_KEY);
                env.keyspace.reserve_keys(self.db, keys as usize, expires.min(keys) as usize);
            }
            Ok(RdbItem::ForeignIndexes(names)) => log_lost_indexes(&names),
            Ok(RdbItem::ModuleAux { id, .. }) => {
                skip(UnsupportedData::ModuleData(module_name(id)), stats, env)?;
            }
            Ok(RdbItem::UnsupportedKey { key, type_name, .. }) => {
                self.keys += 1;
                skip(UnsupportedData::key(self.db as u64, key, type_name), stats, env)?;
            }
            Ok(RdbItem::End(checksum)) => {
                log_end(checksum, &stats.load, self.empty_keys);
                return Ok(LoadOutcome::All);
            }
            Err(error) => {
                let error = self.reader.cause(error);
                if !(arrives && lacks_bytes(&error)) {
                    return Err(LoadError::Rdb(error));
                }
                self.reader.rewind();
                return Ok(LoadOutcome::Starved);
            }
        }
        Ok(LoadOutcome::Part)
    }
}

/// Whether a key that expires at `at_ms` may be left out of a load.
fn may_expire(at_ms: i64, env: &SnapshotEnv<'_>) -> bool {
    if at_ms >= env.now.unix_ms() as i64 {
        return false;
    }

    // The source of a standby may have extended the life of the key. And if clients rely on the
    // offsets, no deletion may be logged before the primary's new ID.
    let rules = env.sections.rules();
    !rules.is_standby && !rules.needs_complete_log
}

/// Offers an item that is not a key to all sections.
fn load_sections(
    item: &RdbItem<'_>,
    replaces: bool,
    env: &mut SnapshotEnv<'_>,
) -> Result<(), LoadError> {
    let target = LoadTarget { config: env.config, replaces, databases: env.keyspace.databases() };
    env.all_sections().into_iter().try_for_each(|section| section.load(item, target))
}

/// Skips unsupported data, or fails if `skip-unsupported-keys` does not allow that.
fn skip(
    found: UnsupportedData,
    stats: &mut SnapshotStats,
    env: &SnapshotEnv<'_>,
) -> Result<(), LoadError> {
    stats.skipped.skip(found, env.config).map_err(LoadError::Unsupported)
}

fn log_lost_indexes(names: &[String]) {
    for name in names {
        log::warn!("The search index {name} is not loaded. Make it again with FT.CREATE");
    }
}

fn lacks_bytes(error: &RdbError) -> bool {
    matches!(error, RdbError::Io(error) if error.kind() == ErrorKind::WouldBlock)
}

/// Returns the number of keys that a snapshot announces for its first database. Returns `None` if
/// more bytes must arrive. Returns `u64::MAX` if the snapshot does not announce the number. Fails
/// if the beginning of the snapshot cannot be loaded.
pub fn announced_keys(
    source: &mut dyn Read,
    options: LoadOptions,
) -> Result<Option<u64>, LoadError> {
    let failed = |error| if lacks_bytes(&error) { Ok(None) } else { Err(LoadError::Rdb(error)) };

    let limits = ReadLimits { repeats: true, ..options.limits };
    let mut reader = match RdbReader::new(source, false, limits) {
        Ok(reader) => reader,
        Err(error) => return failed(error),
    };

    loop {
        match reader.next_item() {
            Ok(
                RdbItem::Aux { .. }
                | RdbItem::ModuleAux { .. }
                | RdbItem::ForeignIndexes(_)
                | RdbItem::Function(_)
                | RdbItem::HashTemplate
                | RdbItem::Database(_),
            ) => {}
            Ok(RdbItem::Hint { keys, .. }) => return Ok(Some(keys)),
            Ok(RdbItem::End(_)) => return Ok(Some(0)),
            Ok(_) => return Ok(Some(u64::MAX)),
            Err(error) => return failed(reader.cause(error)),
        }
    }
}

fn load_key(
    db: usize,
    entry: RdbEntry<'_>,
    replaces: bool,
    stats: &mut SnapshotStats,
    SnapshotEnv { config, keyspace, .. }: &mut SnapshotEnv<'_>,
) -> Result<(), LoadError> {
    if config.sanitize_dump_payload == SanitizeDumpPayload::Yes {
        stats.sanitizations += packed_encodings(&entry.value, entry.type_byte);
    }

    let key = keyspace.key(entry.key);
    if replaces {
        keyspace.remove(db, &key, FreeMode::Now);
    }
    let lru = keyspace.access.of_loaded(db, entry.idle_seconds, entry.frequency);
    if !keyspace.load(db, &key, entry.value, entry.expire_at, lru) {
        return Err(LoadError::Duplicate { key: entry.key.to_vec(), db });
    }
    if entry.is_blessed {
        keyspace.set_blessed(db, &key, true);
    }

    stats.load.keys_loaded += 1;
    Ok(())
}

/// Implements key-load-delay. A positive value is the delay per key in microseconds. A value of -n
/// means one microsecond per n keys.
fn delay(us: i32, keys: u64) {
    if us > 0 {
        clock::sleep(Duration::from_micros(us.unsigned_abs().into()));
    } else if us < 0 && keys.is_multiple_of(us.unsigned_abs().into()) {
        clock::sleep(Duration::from_micros(1));
    }
}

/// Logs the auxiliary fields that Redis logs, and records `used-mem` in `progress`.
fn note_aux_field(name: &[u8], value: &[u8], progress: &mut LoadProgress, now_s: u64) {
    let text = String::from_utf8_lossy(&value[..value.len().min(AUX_LOGGED_BYTES_MAX)]);
    let number = || text.parse::<i64>().unwrap_or(0);
    if name.starts_with(b"%") {
        log::info!(
            "RDB '{}': {text}",
            String::from_utf8_lossy(&name[..name.len().min(AUX_LOGGED_BYTES_MAX)])
        );
        return;
    }

    match name.to_ascii_lowercase().as_slice() {
        b"redis-ver" => log::info!("Loading RDB produced by version {text}"),
        b"valkey-ver" => log::info!("Loading RDB produced by Valkey version {text}"),
        b"ctime" => {
            let age_s = (now_s as i64).saturating_sub(number()).max(0);
            log::info!("RDB age {age_s} seconds");
        }
        b"used-mem" => {
            let bytes = number();
            log::info!("RDB memory usage when created {:.2} Mb", bytes as f64 / (1 << 20) as f64);
            progress.file_used_memory = u64::try_from(bytes).unwrap_or(0);
        }
        b"aof-preamble" if number() != 0 => log::info!("RDB has an AOF tail"),
        b"aof-base" if number() != 0 => log::info!("RDB is base AOF"),
        _ => {}
    }
}

fn log_end(checksum: FileChecksum, progress: &LoadProgress, empty: u64) {
    if checksum == FileChecksum::Disabled {
        log::info!("RDB file was saved with checksum disabled: no check performed.");
    }
    let LoadProgress { keys_loaded, keys_expired, .. } = progress;
    let skipped = if empty > 0 { format!(", empty keys skipped: {empty}") } else { String::new() };
    log::info!(
        "Done loading RDB, keys loaded: {keys_loaded}, keys expired: {keys_expired}{skipped}."
    );
}

#[cfg(test)]
mod tests {
    use config::Config;
    use storage::keyspace::LfuSettings;

    use super::super::tests::Bench;
    use super::*;

    const PLAIN: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2.rdb");
    const LFU: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2-lfu.rdb");
    const LRU: &[u8] = include_bytes!("../../../tests/data/rdb/strings-7.2-lru.rdb");

    const NOW_MS: u64 = 1_700_000_000_000;

    fn open<'a>(bench: &mut Bench, file: &'a [u8], replaces: bool) -> SnapshotLoader<&'a [u8]> {
        let options = LoadOptions {
            limits: ReadLimits::DEFAULT,
            verifies_checksum: true,
            keeps_expired: false,
            replaces,
            arrives: false,
        };
        let (snapshots, mut env) = bench.split();
        snapshots.begin_load(file.len() as u64, false, &mut env);
        SnapshotLoader::open(file, options).unwrap()
    }

    /// Returns the number of slices.
    fn finish(bench: &mut Bench, loader: &mut SnapshotLoader<&[u8]>) -> Result<usize, LoadError> {
        let (snapshots, mut env) = bench.split();
        let mut slices = 1;
        while snapshots.load(loader, &mut env)? == LoadOutcome::Part {
            slices += 1;
            let progress = snapshots.load_progress().unwrap();
            assert!(snapshots.is_loading() && progress.loaded_bytes == loader.bytes_read());
        }
        snapshots.end_load();
        Ok(slices)
    }

    fn load(bench: &mut Bench, file: &[u8]) -> Result<usize, LoadError> {
        let mut loader = open(bench, file, false);
        finish(bench, &mut loader)
    }

    #[test]
    fn all_keys_of_a_file_are_loaded() {
        let mut bench = Bench::new(Config::default(), NOW_MS);
        load(&mut bench, PLAIN).unwrap();
        assert_eq!((bench.keyspace.dbsize(0), bench.keyspace.dbsize(7)), (12, 1));
        assert_eq!(bench.keyspace.db(0).expires_len(), 1);
        assert_eq!(bench.keyspace.dirty, 0);
        assert_eq!(bench.snapshots.stats().load.keys_loaded, 13);
        assert_eq!(bench.scripts.stats().libraries, 1);
        let key = bench.keyspace.key(b"expiring");
        let found = bench.keyspace.peek(0, &key).and_then(|record| record.expire_at());
        assert_eq!(found, Some(4_102_444_800_000));
    }

    #[test]
    fn expired_keys_are_skipped() {
        let mut bench = Bench::new(Config::default(), 4_102_444_800_001);
        let mut loader = open(&mut bench, PLAIN, false);
        finish(&mut bench, &mut loader).unwrap();
        assert_eq!(bench.keyspace.dbsize(0), 11);
        let progress = bench.snapshots.stats().load;
        assert_eq!((progress.keys_loaded, progress.keys_expired), (12, 1));
        assert_eq!(loader.take_expired(), [(0, b"expiring"[..].into())]);
    }

    #[test]
    fn access_data_is_loaded_if_it_fits_the_policy() {
        let mut counting = Bench::new(Config::default(), NOW_MS);
        let config = Config::default().set("maxmemory-policy", "allkeys-lfu").unwrap();
        let policies = clients::memory::eviction_policies(&config);
        counting.keyspace.access.configure(policies, LfuSettings::default());
        load(&mut counting, LFU).unwrap();
        let frequency = |bench: &Bench, key: &[u8]| {
            let key = bench.keyspace.key(key);
            bench.keyspace.peek(0, &key).map(|record| bench.keyspace.access.frequency(record))
        };
        assert!(frequency(&counting, b"plain") > Some(5));
        assert_eq!(frequency(&counting, b"empty"), Some(5));
        let mut timing = Bench::new(Config::default(), NOW_MS);
        load(&mut timing, LRU).unwrap();
        let key = timing.keyspace.key(b"plain");
        let record = timing.keyspace.peek(0, &key).unwrap();
        assert!(timing.keyspace.access.idle_ms(record) < 60_000);
    }

    #[test]
    fn the_size_of_a_part_is_limited() {
        let mut file = b"REDIS0004".to_vec();
        for number in 10..90 {
            file.extend_from_slice(format!("\0\x02{number}\x28{number:040}").as_bytes());
        }
        file.push(0xff);
        let config = Config::default().set("loading-process-events-interval-bytes", "1024");
        let mut bench = Bench::new(config.unwrap(), NOW_MS);
        let slices = load(&mut bench, &file).unwrap();
        assert!((3..=4).contains(&slices), "{slices}");
        assert_eq!(bench.keyspace.dbsize(0), 80);
    }

    #[test]
    fn invalid_files_are_refused() {
        let message = |config: &str, file: &[u8]| {
            let config = Config::default().set("databases", config).unwrap();
            let mut bench = Bench::new(config, NOW_MS);
            load(&mut bench, file).expect_err("refused").to_string()
        };
        let many = "Data file was created with a Redis server configured to handle more than 7 \
                    databases. Check databases and cluster-databases";
        assert_eq!(message("7", PLAIN), many);
        let twice = b"REDIS0004\0\x01k\x01v\0\x01k\x01w\xff";
        assert_eq!(message("16", twice), "RDB has duplicated key \"k\" in DB 0");
        assert_eq!(message("16", b"REDIS0004\0\x01k\x01"), "Unexpected EOF reading RDB file");
        // The same key name in two databases is not a duplicate.
        let mut bench = Bench::new(Config::default(), NOW_MS);
        load(&mut bench, b"REDIS0004\0\x01k\x01v\xfe\x01\0\x01k\x01w\xff").unwrap();
        // A duplicate is allowed if existing keys are replaced.
        let mut loader = open(&mut bench, twice, true);
        finish(&mut bench, &mut loader).unwrap();
        assert_eq!(bench.keyspace.dbsize(0), 1);
    }
}
