//! `--cluster restore` of an archive. It verifies the chunks, tries the replay without a target,
//! demotes the target, replays for real, and promotes the target.

use std::collections::BTreeSet;
use std::slice;

use base::sort::CollectByInserting;
use change_feed::wire::{FeedCommand, FeedItem, FeedItemKind, SlotRole};
use consensus::slot_map::Slots;
use storage::keyspace::Sharding;

use super::key_filter::reads_unnamed_keys;
use super::links::CrossSlotLinks;
use super::plan::RestorePlan;
use super::replay::{Replay, refusal};
use super::restore_point::RestorePoint;
use super::transfer::{RestoreId, TARGET_WAIT, Transfer};
use crate::backup::selection::Selection;
use crate::options::CliOptions;
use crate::standby::narrow::narrow_commands;
use crate::standby::{Applier, ChangeSource, FeedSource, ItemPolicy};
use crate::store::Location;
use crate::tool::{NodeConnection, Progress, Result, ToolError, log, retry, signals};

const START_OVER: &str = "To start over, run --cluster promote with --cluster-force, and FLUSHALL.";

pub(crate) fn run(options: &CliOptions, archive: &Location) -> Result<String> {
    signals::install()?;
    let mut restore = ArchiveRestore {
        options,
        target: Applier::new(options),
        progress: Progress::default(),
        notes: Vec::new(),
    };

    let unwritten = |error: ToolError| error.with("Nothing was written.");
    let point = restore.choose_point(archive).map_err(unwritten)?;
    let id = RestoreId::of(&point, &options.backup.selection);
    let plan = RestorePlan::build(&point, &mut restore.progress).map_err(unwritten)?;
    let mut replay = Replay::new(&point.generation, &plan, &options.backup.selection);
    let items = restore.check(&mut replay, &plan, id).map_err(unwritten)?;

    restore.write(&mut replay, &items, id).map_err(|error| {
        error
            .with("The target may be read-only and incomplete. Repeat this command to continue.")
            .with(START_OVER)
    })?;
    let keys = restore.finish(&items).map_err(|error| error.with("All keys were restored."))?;

    let headline = format!("Restored to {} (keys: {keys}).", point.describe());
    Ok([vec![headline], point.warnings(), restore.notes].concat().join("\n"))
}

struct ArchiveRestore<'a> {
    options: &'a CliOptions,
    target: Applier,
    progress: Progress,
    /// The lines of the report about what is not restored.
    notes: Vec<String>,
}

impl ArchiveRestore<'_> {
    /// An interrupted restore keeps its point, even if the archive has grown since.
    fn choose_point(&mut self, archive: &Location) -> Result<RestorePoint> {
        let settings = &self.options.backup;
        if settings.merge.is_some() {
            return Err(refusal("An archive cannot be merged into a target that is in use."));
        }

        // Fail immediately, rather than retrying, if the address is wrong.
        NodeConnection::first(self.options)?;
        let time = settings.time.unwrap_or_default();
        let Some(id) = self.unfinished_restore()? else { return RestorePoint::find(archive, time) };

        let point = id.find(archive, time, &settings.selection)?.ok_or_else(occupied)?;
        log(&format!("Continuing the restore to {}.", point.describe()));
        Ok(point)
    }

    /// Returns the restore that the target seems to be in. Without one, the target must be empty.
    fn unfinished_restore(&mut self) -> Result<Option<RestoreId>> {
        let cursor = retry(TARGET_WAIT, || self.target.cursor())?;
        let mut ids = cursor.0.iter().filter_map(|(_, slot)| RestoreId::in_cursor(slot.cursor));
        if let Some(id) = ids.next() {
            return if ids.all(|other| other == id) { Ok(Some(id)) } else { Err(occupied()) };
        }

        match retry(TARGET_WAIT, || self.target.key_count())? {
            0 => Ok(None),
            keys => Err(ToolError::Fatal(format!("The target is not empty (keys: {keys})."))),
        }
    }

    /// Checks that the target can run every command. Returns the items that it should end up with.
    fn check(
        &mut self,
        replay: &mut Replay<'_>,
        plan: &RestorePlan,
        id: RestoreId,
    ) -> Result<Vec<FeedItem>> {
        let sharding = self.target.sharded_databases().map(Sharding::new);
        let table = self.options.command_table.expect("a tool has the command table")();
        let mut links = CrossSlotLinks::new(table);
        replay.dry_run(&mut self.progress, &mut |command| {
            let Some(sharding) = sharding else { return Ok(()) };
            check_slots(&command, sharding)?;
            links.check(&command, sharding).map_err(refusal)
        })?;
        self.notes.extend(links.warning());
        let mut items = self.select_items(&plan.items, replay)?;

        let selection = &self.options.backup.selection;
        let databases =
            selection.targets(&replay.present, &replay.selected).map_err(ToolError::Fatal)?;
        let mut node = NodeConnection::first(self.options)?;
        for db in databases {
            let mut advice = format!("The restore puts keys in database {db}.");
            if node.is_cluster()? {
                advice += " For an unsharded database, name the target's standalone-port.";
            }
            node.ask(&format!("SELECT {db}")).map_err(|error| error.with(&advice))?;
        }

        // Unlike a follower, a restore leaves the target's other items alone.
        let names = items
            .iter()
            .map(|item| (item.kind, item.name.clone()))
            .collect_by_inserting::<BTreeSet<_>>();
        let own = retry(TARGET_WAIT, || FeedSource::new(self.options).items())?;
        items.extend(
            own.into_iter().filter(|item| !names.contains(&(item.kind, item.name.clone()))),
        );

        // Reading the archive may have taken minutes, so check the target again.
        if self.unfinished_restore()?.is_some_and(|other| other != id) {
            return Err(occupied());
        }
        Ok(items)
    }

    fn select_items(
        &mut self,
        archived: &[FeedItem],
        replay: &mut Replay<'_>,
    ) -> Result<Vec<FeedItem>> {
        let settings = &self.options.backup;
        for (is_requested, kind) in [
            (settings.restores_users, FeedItemKind::User),
            (settings.restores_directives, FeedItemKind::Directive),
        ] {
            if is_requested && !archived.iter().any(|item| item.kind == kind) {
                let kind = kind.name();
                self.notes
                    .push(format!("The archive has no {kind}s. Check the archiver's permissions."));
            }
        }

        let mut items = Vec::new();
        for item in archived {
            match item.kind {
                FeedItemKind::Function | FeedItemKind::Index
                    if !settings.selection.patterns.is_empty() =>
                {
                    self.notes.push(
                        "Libraries and indexes were left out because of the pattern.".to_owned(),
                    );
                }
                FeedItemKind::Index => items.extend(map_index(item, &settings.selection, replay)?),
                _ => items.push(item.clone()),
            }
        }
        self.notes.dedup();
        Ok(items)
    }

    fn write(&mut self, replay: &mut Replay<'_>, items: &[FeedItem], id: RestoreId) -> Result<()> {
        // If an earlier run was interrupted during the promotion, some slots may have new writes.
        let roles = retry(TARGET_WAIT, || self.target.state())?;
        let is_written = roles.iter().all(|(_, role)| id.has_completed(role))
            && roles.iter().any(|(_, role)| matches!(role, SlotRole::Standby(_)));

        if !is_written {
            retry(TARGET_WAIT, || self.target.demote())?;
            // Indexes must exist before the keys, because they may have SKIPINITIALSCAN.
            self.apply_items(items, &[FeedItemKind::Function, FeedItemKind::Index])?;
            Transfer::run(&mut self.target, id, replay, &mut self.progress)?;
        }

        self.apply_items(items, &FeedItemKind::ALL)?;
        retry(TARGET_WAIT, || self.target.promote(false))
    }

    fn apply_items(&mut self, items: &[FeedItem], kinds: &[FeedItemKind]) -> Result<()> {
        let policy = ItemPolicy::requested(self.options, kinds);
        retry(TARGET_WAIT, || self.target.apply_items(items, &policy))
    }

    /// Returns the number of keys.
    fn finish(&mut self, items: &[FeedItem]) -> Result<u64> {
        let keys = retry(TARGET_WAIT, || self.target.key_count())?;

        // The tool's own user comes last, because it may lose the permission to continue.
        if self.options.backup.restores_users {
            let policy = ItemPolicy::requested(self.options, &[FeedItemKind::User]);
            self.target.apply_items(items, &ItemPolicy { keeps_own_user: false, ..policy })?;
        }
        Ok(keys)
    }
}

fn occupied() -> ToolError {
    let why = "The target is a standby, or has part of a restore with another archive, time, \
               selection or release.";
    ToolError::Fatal(why.to_owned()).with(START_OVER)
}

fn check_slots(command: &FeedCommand, sharding: Sharding) -> Result<()> {
    if reads_unnamed_keys(command) && !sharding.is_unsharded(command.db) {
        return Err(refusal(
            "A SORT reads keys by pattern, which may be in other slots of the target.",
        ));
    }
    narrow_commands(slice::from_ref(command), &Slots::all(), sharding).map(drop).map_err(refusal)
}

/// Renumbers the database of an index definition, which begins its name.
fn map_index(
    item: &FeedItem,
    selection: &Selection,
    replay: &mut Replay<'_>,
) -> Result<Option<FeedItem>> {
    let unreadable =
        || ToolError::Fatal(format!("This build cannot restore {}", item.name.escape_ascii()));
    let db = item.create_commands().map_err(|_| unreadable())?.db as u64;
    let rest = item.name.strip_prefix(db.to_string().as_bytes()).ok_or_else(unreadable)?;

    replay.present.insert(db);
    let Some(target) = selection.target_of(db) else { return Ok(None) };
    replay.selected.insert(db);
    Ok(Some(FeedItem { name: [target.to_string().as_bytes(), rest].concat(), ..item.clone() }))
}
