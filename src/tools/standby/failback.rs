//! Lets a former source follow the standby that has replaced it.
//!
//! A promotion records two positions at which both sides had the same data: one in the feed of the
//! former source, and one in the feed of the promoted side. If the first feed shows no change of a
//! slot since then, the slot adopts the second position, and needs no copy. Any other change exists
//! nowhere else, so it is saved to a file before `--cluster-resync` can overwrite it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::io::clock;
use base::sort::CollectByInserting;
use change_feed::wire::{
    FeedCursor, FeedPosition, FeedRecord, Section, SectionHeader, SlotCursor, SlotProgress,
    SlotRole,
};
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use storage::keyspace::Sharding;
use tempfile::NamedTempFile;

use super::roles::DEFAULT_WAIT;
use super::{Applier, ChangeSource, FeedSource, narrow, slots};
use crate::options::CliOptions;
use crate::tool::{Progress, Result, ToolError, at, field, log, retry, signals};

const DEFAULT_FILE: &str = "unreplicated-changes.txt";
const BLOCK: Duration = Duration::from_millis(10);

/// A slot that is promoted, written and demoted again is back at `Start`, so CHANGES APPLY cannot
/// tell that a scan is outdated. A scan that began longer ago than this is therefore continued.
const SCAN_AGE_MAX: Duration = Duration::from_secs(5);

/// Adopts positions and saves changes for the newly demoted slots of the standby, if it has data.
pub(super) fn run(options: &CliOptions, source: &mut dyn ChangeSource) -> Result<()> {
    let mut standby = Applier::new(options);
    if retry(Duration::MAX, || standby.key_count())? == 0 {
        return Ok(());
    }

    let wait = options.backup.wait.unwrap_or(DEFAULT_WAIT);
    let promoted = match retry(wait, || source.roles()) {
        Ok(Some(promoted)) => promoted,
        Ok(None) => return Ok(()),
        Err(error) if options.standby.resyncs && !demoted_slots(&mut standby)?.is_empty() => {
            return Err(error.with(
                "Nothing was overwritten, because unreplicated changes can only be saved while all \
                 primaries of the source answer CHANGES STATE. Try again, or begin with an empty \
                 standby.",
            ));
        }
        Err(error) => {
            log(&format!("Cannot check whether this is a failback: {}", error.message()));
            return signals::check();
        }
    };
    let promotions = promoted.slots.filter_map(|role| match role {
        SlotRole::Promoted(slot) => Some(*slot),
        SlotRole::Ordinary | SlotRole::Standby(_) => None,
    });

    let path = options.standby.unreplicated_file.as_deref().unwrap_or(Path::new(DEFAULT_FILE));
    let sharded_databases = standby.sharded_databases().or(promoted.sharded_databases);
    let mut failback = Failback {
        standby,
        own_feed: FeedSource::new(options),
        sharded_databases,
        resyncs: options.standby.resyncs,
    };
    let mut unchanged = FeedCursor(promotions.filter_map(|slot| {
        Some(SlotProgress { cursor: SlotCursor::At(slot.source?), resolved_ms: 0 })
    }));

    retry(Duration::MAX, || {
        let started = clock::instant();
        let mut file = ChangeFile { path, writer: None, db: None, changes: 0 };
        unchanged = failback.scan(unchanged.clone(), &mut file)?;
        file.commit().map_err(at(path))?;
        if clock::instant() - started > SCAN_AGE_MAX {
            return Err(ToolError::Transient("Checking for newer changes".to_owned()));
        }

        let positions = promotions.zip_map(&unchanged.0, |slot, _| slot.own);
        adopt(&mut failback.standby, &positions, promoted.sharded_databases)
    })
}

/// Warns if the standby has no feed of its own. Its promotion then records no position from which
/// the former source could follow it.
pub(super) fn warn_if_feed_is_off(standby: &mut Applier) {
    // The warning is only advice, so a failure to ask must not stop a promotion.
    let replies = standby.ask_all("INFO replication").unwrap_or_default();
    if replies.iter().any(|info| field(info, "change_feed_size").is_empty()) {
        log(
            "Warning: The standby has no change-feed-size, so a failback is impossible. If you set \
             it only after the promotion, a failback needs --cluster-resync and a full copy.",
        );
    }
}

struct Failback {
    standby: Applier,
    own_feed: FeedSource,
    /// The rule by which the standby's slots get their keys.
    sharded_databases: Option<usize>,
    /// Whether the follower will overwrite the slots that have changes.
    resyncs: bool,
}

/// The slots that still have their data from before the demotion.
fn demoted_slots(standby: &mut Applier) -> Result<Slots> {
    let slots = slots::standby_slots(&retry(Duration::MAX, || standby.state())?);
    Ok(slots.select(|slot| slot.cursor == SlotCursor::Start && slot.incomplete.is_none()))
}

impl Failback {
    /// Reads the standby's own feed to its end. Returns that end for the slots without changes.
    fn scan(&mut self, mut cursor: FeedCursor, file: &mut ChangeFile<'_>) -> Result<FeedCursor> {
        let mut progress = Progress::default();
        let mut changed = Slots::default();
        let mut unknown = Slots::default();
        let mut finished = FeedCursor::default();

        cursor.0 = cursor.0.within(&demoted_slots(&mut self.standby)?);
        while !cursor.0.is_empty() {
            progress.report(|| format!("Failback: checking {} slots.", slots::count(&cursor.0)));
            let sections = match retry(Duration::MAX, || self.own_feed.read(&cursor, BLOCK)) {
                Ok(sections) => sections,
                // Only a feed that is off is known to have no changes that could be saved.
                Err(error) if self.resyncs && !error.message().contains("change feed is off") => {
                    return Err(error.with(
                        "Nothing was overwritten, because the unreplicated changes in the \
                         standby's own feed must be saved first.",
                    ));
                }
                Err(error) => {
                    signals::check()?;
                    log(&format!("Failback: cannot read the standby's feed: {}", error.message()));
                    break;
                }
            };

            // What a second follower has begun to apply appears in this feed too.
            cursor.0 = cursor.0.within(&demoted_slots(&mut self.standby)?);
            for section in sections {
                let slots = slots::continued_by(&cursor, &section);
                if slots.is_empty() || slots::reset_reason(&section).is_some() {
                    unknown.set_all(&slots);
                    slots::remove(&mut cursor.0, &slots);
                    continue;
                }

                // A command that cannot be assigned to a slot counts as a change of all of them.
                let (part, sharding) = match narrow(&section, &slots, self.sharded_databases) {
                    Ok(Some(part)) => (part, self.sharded_databases.map(Sharding::new)),
                    Ok(None) | Err(_) => (section, None),
                };
                for record in &part.records {
                    add_changed_slots(&mut changed, record, &slots, sharding);
                    file.write(record, &slots).map_err(at(file.path))?;
                }

                let header = SectionHeader { slots, ..part.header };
                cursor.advance(&header);
                if header.is_at_end {
                    finished.advance(&header);
                    slots::remove(&mut cursor.0, &header.slots);
                }
            }
        }

        if !unknown.is_empty() {
            log(&format!(
                "Failback: the standby's feed does not reach back to the promotion for {}. Take a \
                 backup if it may have writes that the source lacks.",
                slots::describe(&unknown)
            ));
        }
        slots::remove(&mut finished.0, &changed);
        Ok(finished)
    }
}

fn add_changed_slots(
    changed: &mut Slots,
    record: &FeedRecord,
    slots: &Slots,
    sharding: Option<Sharding>,
) {
    let (FeedRecord::Change { commands, .. }, Some(sharding)) = (record, sharding) else {
        changed.set_all(slots);
        return;
    };

    for command in commands {
        for key in command.keys() {
            let slot = sharding.slot_of(command.db, key).0;
            if changed.get(slot).is_none() {
                changed.set(SlotSpan::new(slot, slot).expect("a key has a valid slot"), ());
            }
        }
    }
}

fn adopt(
    standby: &mut Applier,
    positions: &RangeMap<FeedPosition>,
    sharded_databases: Option<usize>,
) -> Result<()> {
    if positions.is_empty() {
        return Ok(());
    }

    let mut sections = Vec::new();
    for position in
        positions.iter().map(|(_, position)| *position).collect_by_inserting::<BTreeSet<_>>()
    {
        let header = SectionHeader {
            slots: positions.select(|other| *other == position),
            sharded_databases,
            from: SlotCursor::Start,
            to: SlotCursor::At(position),
            resolved_ms: 0,
            is_at_end: false,
        };
        sections.push(Section { header, records: Vec::new() });
    }
    standby.apply(&sections, false)?;

    let adopted = slots::describe(&positions.select(|_| true));
    log(&format!("Failback: continuing {adopted} without a copy."));
    Ok(())
}

/// The unreplicated changes, as lines that redis-cli can read from its standard input. The file is
/// created with the first change, and only its owner may read it.
struct ChangeFile<'a> {
    path: &'a Path,
    writer: Option<BufWriter<NamedTempFile>>,
    db: Option<usize>,
    changes: u64,
}

impl ChangeFile<'_> {
    fn directory(&self) -> &Path {
        self.path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    fn write(&mut self, record: &FeedRecord, slots: &Slots) -> io::Result<()> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => BufWriter::new(NamedTempFile::new_in(self.directory())?),
        };
        let out = self.writer.insert(writer);
        self.changes += 1;

        match record {
            FeedRecord::Change { commands, .. } => {
                for command in commands {
                    if self.db.replace(command.db) != Some(command.db) {
                        writeln!(out, "SELECT {}", command.db)?;
                    }
                    let words =
                        command.args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii()));
                    writeln!(out, "{}", Vec::from_iter(words).join(" "))?;
                }
            }
            // Replaying a flush would delete more than these slots, so it is only mentioned.
            FeedRecord::Flush { db, .. } => {
                let name =
                    db.map_or("FLUSHALL".to_owned(), |db| format!("FLUSHDB of database {db}"));
                writeln!(out, "ECHO \"{name} in {}\"", slots::describe(slots))?;
            }
            FeedRecord::Reset { .. } | FeedRecord::Copy { .. } | FeedRecord::Copied { .. } => {}
        }
        Ok(())
    }

    /// Makes the file durable. An earlier file is never replaced, because it may have changes that
    /// the feed no longer retains.
    fn commit(mut self) -> io::Result<()> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        let file = writer.into_inner()?;
        file.as_file().sync_all()?;

        let mut path = PathBuf::from(self.path);
        match file.persist_noclobber(&path) {
            Ok(_) => {}
            Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => {
                path.as_mut_os_string().push(format!(".{}", clock::unix_ms()));
                failure.file.persist_noclobber(&path)?;
            }
            Err(failure) => return Err(failure.error),
        }

        File::open(self.directory())?.sync_all()?;
        log(&format!(
            "Failback: saved what the source lacks to {} (changes: {}).",
            path.display(),
            self.changes
        ));
        Ok(())
    }
}
