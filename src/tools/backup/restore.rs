//! `--cluster restore`. The data is sent as ordinary commands, so the target can have any topology.
//!
//! A restore has three phases. `check` reads all files and verifies that the target is empty.
//! `Backup::write` then reads the files again, and sends the libraries, the indexes and the keys.
//! Finally it compares the target's key count with a `Tally` of the keys that were sent, and
//! restores the cluster-wide directives and users if asked to.
//!
//! A *merge* writes into a target that has keys, and perhaps clients. It sends each key as a single
//! RESTORE, so that nobody sees half a value, and a failure leaves either the old or the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use base::io::clock;
use base::resp::{OwnedArgs, write_command};
use base::slots::SlotSet;
use base::sort::CompactSort;
use storage::keyspace::Sharding;
use storage::log::write_select;
use storage::rdb::{RdbDialect, RdbOutput, WriteOptions, commands, dump};
use storage::value::record::{Record, RecordView};

use super::manifest::{SharedItem, SharedItemKind};
use super::selection::{MergePolicy, Selection};
use super::snapshot::{self, SnapshotContent};
use super::{BackupSettings, Result, ToolError, directory};
use crate::archive;
use crate::options::CliOptions;
use crate::store::Location;
use crate::tool::NodeConnection;

/// The client reads the replies when it has queued this many bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// How far the clock of the target may be ahead without a false report of missing keys.
const CLOCK_SKEW_MS: u64 = 60_000;

pub(crate) fn run(options: &CliOptions, paths: &[PathBuf]) -> Result<String> {
    let paths = paths.iter().map(|path| Location::parse(path)).collect::<Result<Vec<_>>>()?;
    if let [directory] = &paths[..]
        && archive::is_archive(directory)?
    {
        return archive::restore::run(options, directory);
    }
    if options.backup.time.is_some() {
        return Err(paths[0].error("Option --cluster-at needs an archive, and there is none here"));
    }

    let (backup, mut target) =
        check(options, &paths).map_err(|error| error.with("Nothing was written."))?;
    let advice = if options.backup.merge.is_some() {
        "The target may contain part of the backup. Each key is either unchanged or complete."
    } else {
        "The target may contain part of the backup. Run FLUSHALL, and restore again."
    };
    let report = backup.write(&mut target).map_err(|error| error.with(advice))?;

    // A backup has only the hashes of passwords, so it cannot give the nodes their `masterauth`.
    let advice = "All keys were restored. If the backup has another password for the nodes, first \
                  set it on the target, for example with CONFIG SET requirepass. Then repeat the \
                  restore with --cluster-merge keep.";
    let omissions =
        backup.write_settings(&mut target, options).map_err(|error| error.with(advice))?;
    Ok(report + &omissions)
}

/// Validates the backup and the target, without writing anything.
fn check(options: &CliOptions, paths: &[Location]) -> Result<(Backup, NodeConnection)> {
    // Reading the backup may take minutes, so check the target both before and after.
    open_target(options)?;
    let mut backup = Backup::read(paths, &options.backup)?;
    let mut target = open_target(options)?;

    for db in &backup.databases {
        let selected = target.ask(&format!("SELECT {db}"));
        selected
            .map_err(|error| error.with(&format!("The restore puts keys in database {db}.")))?;
        for (_, list_command) in backup.index_lists.iter().filter(|(list_db, _)| list_db == db) {
            if target.ask(list_command)?.items().is_empty() {
                continue;
            }
            if backup.merge.is_none() {
                return Err(target.fatal(format_args!("The target has indexes in database {db}")));
            }

            backup.definitions.retain(|(index_db, ..), _| index_db != db);
            backup.omissions.insert(format!(
                "The indexes for database {db} were left out, because it has its own."
            ));
        }
    }
    Ok((backup, target))
}

/// Connects to the target, which must accept keys of any slot. Except in a merge, it must be empty.
fn open_target(options: &CliOptions) -> Result<NodeConnection> {
    let mut target = NodeConnection::first(options)?;
    if target.is_cluster()? {
        let why = "This is the ordinary port of a cluster. A restore needs its standalone-port.";
        return Err(target.fatal(why));
    }

    // DBSIZE fails while the node is still loading, whereas INFO would answer.
    target.ask("DBSIZE")?;
    let keyspace = target.ask("INFO keyspace")?;
    if keyspace.text().contains("missing_primaries:") {
        return Err(target.fatal("Some primaries of the target do not answer."));
    }

    match keyspace.text().lines().find(|line| line.starts_with("db")) {
        Some(line) if options.backup.merge.is_none() => {
            let error = target.fatal(format_args!("The target is not empty: {line}"));
            Err(error
                .with("To add to its keys, use --cluster-merge keep or --cluster-merge replace."))
        }
        _ => Ok(target),
    }
}

/// A backup whose files have been read completely without an error. Its database numbers are those
/// of the target.
#[derive(Default)]
struct Backup {
    selection: Selection,
    merge: Option<MergePolicy>,
    /// The snapshot files.
    paths: Vec<Location>,
    /// The cluster-wide users, directives and libraries from the manifest.
    items: Vec<SharedItem>,
    /// The source code of the function libraries in the snapshots, without duplicates.
    libraries: Vec<Vec<u8>>,
    /// The commands that create each index definition, by its database, rank and name.
    definitions: BTreeMap<(u64, u8, Vec<u8>), Vec<OwnedArgs>>,
    /// The databases with definitions, each with the command that lists the target's indexes.
    index_lists: BTreeSet<(u64, &'static str)>,
    /// The lines of the report about what is not restored.
    omissions: BTreeSet<String>,
    /// The databases that have keys or indexes.
    databases: BTreeSet<u64>,
}

impl Backup {
    fn read(paths: &[Location], settings: &BackupSettings) -> Result<Backup> {
        let (paths, items) = match paths {
            [directory] if directory.is_directory()? => directory::verify(directory)?,
            _ if settings.restores_users || settings.restores_directives => {
                let why = "RDB files have no users or directives. Name the directory of a backup";
                return Err(ToolError::Fatal(why.to_owned()));
            }
            files => (files.to_vec(), Vec::new()),
        };

        let selection = &settings.selection;
        let mut backup = Backup {
            selection: selection.clone(),
            merge: settings.merge,
            items,
            ..Backup::default()
        };
        let mut present = BTreeSet::new();
        let mut selected = BTreeSet::new();
        let mut occupied = SlotSet::default();
        for path in &paths {
            let earlier = occupied.clone();
            snapshot::read(path, &mut |content| {
                match content {
                    SnapshotContent::Library(_) | SnapshotContent::Definition(..)
                        if !selection.patterns.is_empty() =>
                    {
                        let line = "Libraries and indexes were left out because of the pattern.";
                        backup.omissions.insert(line.to_owned());
                    }
                    SnapshotContent::Library(code)
                        if backup.libraries.iter().any(|known| known == code) => {}
                    SnapshotContent::Library(code) => backup.libraries.push(code.to_vec()),
                    SnapshotContent::ForeignIndexes(names) => {
                        backup.omissions.extend(names.iter().map(|name| {
                            format!(
                                "The index {name} of another server was left out. See FT.CREATE."
                            )
                        }));
                    }
                    SnapshotContent::Definition(saved, list_command) => {
                        present.insert(saved.db as u64);
                        if let Some(db) = selection.target_of(saved.db as u64) {
                            selected.insert(saved.db as u64);
                            backup.index_lists.insert((db, list_command));
                            backup.definitions.insert((db, saved.rank, saved.name), saved.commands);
                        }
                    }
                    // Restoring two copies of a key would merge their elements.
                    SnapshotContent::Key { slot, .. } if earlier.contains(slot) => {
                        return Err(path.error(format!("Two files have keys of slot {}", slot.0)));
                    }
                    SnapshotContent::Key { db, slot, entry } => {
                        present.insert(db);
                        occupied.insert(slot);
                        if selection.target_of_key(db, entry.key).is_some() {
                            selected.insert(db);
                        }
                    }
                }
                Ok(())
            })?;
        }

        let databases = selection.targets(&present, &selected).map_err(ToolError::Fatal)?;
        Ok(Backup { paths, databases, ..backup })
    }

    /// Yields the name and value of each cluster-wide item of this kind.
    fn items_of(&self, kind: SharedItemKind) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.items.iter().filter_map(move |item| {
            let (_, name) = item.kind().filter(|(item_kind, _)| *item_kind == kind)?;
            Some((name, item.value.as_deref()))
        })
    }

    /// Writes the libraries, indexes and keys, and returns the report for the user.
    fn write(&self, target: &mut NodeConnection) -> Result<String> {
        let libraries =
            if self.selection.patterns.is_empty() { self.write_libraries(target)? } else { 0 };
        self.write_definitions(target)?;
        let tally = self.write_keys(target)?;
        self.check_count(target, &tally)?;

        let keys = tally.outliving(0);
        let expired = tally.expired;
        let mut report =
            format!("Restored (keys: {keys}, already expired: {expired}, libraries: {libraries}).");
        if self.merge == Some(MergePolicy::Keep) {
            report += &format!("\nExisting keys that were kept: {}.", tally.kept);
        }
        for line in &self.omissions {
            report += &format!("\n{line}");
        }
        Ok(report)
    }

    /// Writes the directives and users if that was requested, and returns further lines of the
    /// report.
    fn write_settings(&self, target: &mut NodeConnection, options: &CliOptions) -> Result<String> {
        let mut report = String::new();
        if options.backup.restores_directives {
            self.write_directives(target)?;
        } else if self.items_of(SharedItemKind::Directive).next().is_some() {
            report += "\nThe cluster-wide directives were left out. See --cluster-directives.";
        }
        if options.backup.restores_users {
            self.write_users(target, options.user.as_deref().unwrap_or(b"default"))?;
        } else if self.items_of(SharedItemKind::User).next().is_some() {
            report += "\nThe cluster-wide users were left out. See --cluster-users.";
        }
        Ok(report)
    }

    /// Loads the function libraries, and returns their number. If the shards had different versions
    /// of a library, the cluster-wide one wins.
    fn write_libraries(&self, target: &mut NodeConnection) -> Result<usize> {
        let shared = self.items_of(SharedItemKind::Library).filter_map(|(_, code)| code);
        let saved = self.libraries.iter().map(Vec::as_slice);
        if self.merge != Some(MergePolicy::Keep) {
            for code in saved.chain(shared) {
                target.call(&[b"FUNCTION", b"LOAD", b"REPLACE", code])?;
            }
            return Ok(self.libraries.len());
        }

        let mut loaded = 0;
        for code in shared.chain(saved) {
            match target.call(&[b"FUNCTION", b"LOAD", code]) {
                Ok(_) => loaded += 1,
                Err(error) if error.message().ends_with("' already exists") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(loaded)
    }

    /// Creates the search indexes. They must exist before the keys are written, because an index
    /// may have SKIPINITIALSCAN.
    fn write_definitions(&self, target: &mut NodeConnection) -> Result<()> {
        for ((db, ..), commands) in &self.definitions {
            target.ask(&format!("SELECT {db}"))?;
            for command in commands {
                target.call(&Vec::from_iter(command.args().iter_from(0)))?;
            }
        }
        Ok(())
    }

    /// Reads the files, and lets `send` add commands for each selected key to a pipeline.
    fn send_for_keys(
        &self,
        target: &mut NodeConnection,
        mut send: impl FnMut(&mut Pipeline<'_>, RecordView<'_>),
    ) -> Result<ReplyCounts> {
        let counts = ReplyCounts::default();
        let mut pipeline =
            Pipeline { target, batch: Vec::new(), commands: 0, counts, failure: None };
        let mut selected = None;

        for path in &self.paths {
            snapshot::read(path, &mut |content| {
                let SnapshotContent::Key { db, entry, .. } = content else { return Ok(()) };
                let Some(db) = self.selection.target_of_key(db, entry.key) else { return Ok(()) };
                if selected.replace(db) != Some(db) {
                    write_select(pipeline.bytes(), db as usize, Sharding::default());
                    pipeline.end_element();
                }

                let record = Record::new(entry.key, entry.value, None);
                let view = RecordView {
                    expire_at: entry.expire_at,
                    is_blessed: entry.is_blessed,
                    ..record.view()
                };
                send(&mut pipeline, view);
                pipeline.failure.take().map_or(Ok(()), Err)
            })?;
        }

        pipeline.flush();
        pipeline.failure.map_or(Ok(pipeline.counts), Err)
    }

    /// Sends the selected keys that have not expired.
    fn write_keys(&self, target: &mut NodeConnection) -> Result<Tally> {
        let mut tally =
            Tally { started_ms: clock::unix_ms(), expired: 0, kept: 0, by_lifetime: [0; 65] };
        let counts = self.send_for_keys(target, |pipeline, record| {
            if tally.admit(record) {
                match self.merge {
                    Some(policy) => pipeline.restore(record, policy),
                    // A separate BLESS would fail if all elements have expired by then.
                    None if record.is_blessed && record.value.next_element_expiry().is_some() => {
                        pipeline.restore(record, MergePolicy::Replace);
                    }
                    None => commands::write_record(pipeline, record),
                }
            }
        })?;
        Ok(Tally { kept: counts.busy_keys, ..tally })
    }

    /// Verifies the number of keys, because a target can evict keys or lose them in a failover
    /// without replying with an error.
    fn check_count(&self, target: &mut NodeConnection, tally: &Tally) -> Result<()> {
        let mut found = 0u64;
        if self.merge.is_some() {
            let counts = self.send_for_keys(target, |pipeline, record| {
                pipeline.command(&[b"EXISTS", record.key])
            })?;
            found = counts.ones;
        } else {
            for db in &self.databases {
                target.ask(&format!("SELECT {db}"))?;
                found = found.saturating_add(target.ask("DBSIZE")?.text().parse().unwrap_or(0));
            }
        }

        let elapsed_ms = clock::unix_ms().saturating_sub(tally.started_ms);
        let expected = tally.outliving(elapsed_ms + CLOCK_SKEW_MS);
        if found < expected {
            let error =
                target.fatal(format_args!("The target has only {found} of {expected} keys"));
            return Err(error.with("Check its maxmemory, and that no client deletes keys."));
        }
        Ok(())
    }

    fn write_directives(&self, target: &mut NodeConnection) -> Result<()> {
        let pairs = self
            .items_of(SharedItemKind::Directive)
            .filter_map(|(name, value)| Some([name, value?]));
        let words = Vec::from_iter([&b"CONFIG"[..], b"SET"].into_iter().chain(pairs.flatten()));

        // CONFIG SET without any directive would be an error.
        if words.len() > 2 {
            target.call(&words)?;
        }
        Ok(())
    }

    fn write_users(&self, target: &mut NodeConnection, own_name: &[u8]) -> Result<()> {
        let mut users = Vec::from_iter(self.items_of(SharedItemKind::User));
        // Restore this connection's own user last, because it may lose the permission to continue.
        users.compact_sort_by_key(|&(name, _)| name == own_name);
        for (name, rules) in users {
            let words = match rules {
                Some(rules) => [&b"ACL"[..], b"SETUSER", name, b"reset"]
                    .into_iter()
                    .chain(rules.split(|&byte| byte == b' '))
                    .collect(),
                None => vec![&b"ACL"[..], b"DELUSER", name],
            };
            target.call(&words)?;
        }
        Ok(())
    }
}

/// A histogram of the restored keys by their guaranteed remaining lifetime.
struct Tally {
    started_ms: u64,
    /// The number of keys that were skipped because they had already expired.
    expired: u64,
    /// The number of keys in `by_lifetime` for which the target has kept its own value and expiry.
    kept: u64,
    /// The index is the number of bits in the lifetime, in milliseconds from `started_ms`.
    by_lifetime: [u64; 65],
}

impl Tally {
    /// Counts a key. Returns false if it has expired.
    fn admit(&mut self, key: RecordView<'_>) -> bool {
        let left_ms = |end: Option<i64>| {
            end.map_or(u64::MAX, |at_ms| (at_ms.max(0) as u64).saturating_sub(self.started_ms))
        };
        if left_ms(key.expire_at) == 0 {
            self.expired += 1;
            return false;
        }

        // A hash or set can disappear with its elements, so it is only sure to outlast the first.
        let field_end = key.value.next_element_expiry();
        self.by_lifetime[bits(left_ms(key.expire_at).min(left_ms(field_end)).max(1))] += 1;
        true
    }

    /// Returns a lower bound on the number of keys that still exist after `elapsed_ms`.
    fn outliving(&self, elapsed_ms: u64) -> u64 {
        self.by_lifetime[bits(elapsed_ms) + 1..].iter().sum::<u64>().saturating_sub(self.kept)
    }
}

/// Returns the number of significant bits, which is the bucket of a lifetime in `Tally`.
fn bits(number: u64) -> usize {
    (u64::BITS - number.leading_zeros()) as usize
}

/// How often a pipeline has received certain replies.
#[derive(Default)]
struct ReplyCounts {
    /// The integer 1.
    ones: u64,
    /// The error with which RESTORE refuses to replace a key.
    busy_keys: u64,
}

/// Sends commands in batches, even within one large value. Each [`RdbOutput`] element is a command.
struct Pipeline<'a> {
    target: &'a mut NodeConnection,
    batch: Vec<u8>,
    /// The number of commands in `batch`.
    commands: usize,
    counts: ReplyCounts,
    /// No batch is sent after a failure.
    failure: Option<ToolError>,
}

impl Pipeline<'_> {
    fn command(&mut self, words: &[&[u8]]) {
        write_command(&mut self.batch, words.iter().copied());
        self.end_element();
    }

    fn restore(&mut self, record: RecordView<'_>, policy: MergePolicy) {
        let mut payload = Vec::new();
        dump::write(&mut payload, record.value, WriteOptions { compress: true }, RdbDialect::Redis);

        let at = record.expire_at.unwrap_or(0).to_string();
        let mut words = vec![&b"RESTORE"[..], record.key, at.as_bytes(), &payload, b"ABSTTL"];
        if policy == MergePolicy::Replace {
            words.push(b"REPLACE");
        }
        if record.is_blessed {
            words.push(b"NO-EVICT");
        }
        self.command(&words);
    }

    fn receive(&mut self) -> Result<()> {
        match self.target.receive() {
            Ok(reply) => self.counts.ones += u64::from(reply.text() == "1"),
            Err(error) if error.message().contains(": BUSYKEY ") => self.counts.busy_keys += 1,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends the batch, and reads its replies up to the first error.
    fn flush(&mut self) {
        if self.failure.is_none() {
            self.target.link.outgoing.output().append(&mut self.batch);
            self.failure = (0..self.commands).find_map(|_| self.receive().err());
        }
        self.batch.clear();
        self.commands = 0;
    }
}

impl RdbOutput for Pipeline<'_> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.batch
    }

    fn text(&mut self, text: &[u8]) {
        self.batch.text(text);
    }

    fn end_element(&mut self) {
        self.commands += 1;
        if self.batch.len() >= BATCH_BYTES {
            self.flush();
        }
    }
}
