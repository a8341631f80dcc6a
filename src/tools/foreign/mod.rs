//! Live migration: a Redis or Valkey server, Sentinel deployment or cluster as the source of a
//! standby. The follower attaches to each primary with PSYNC, and turns what it gets into sections.
//!
//! These streams do not say which slots their shard had, and a key that migrates away is logged as
//! an ordinary deletion. The follower therefore polls each primary, first for its offset and then
//! for its slots, and applies the stream only up to that offset, and only to slots that were still
//! there and not open. A slot that moves keeps its last complete state on the standby until a
//! snapshot of its new owner has arrived.
//!
//! Invariants:
//! - The only lasting state is the positions in the standby.
//! - A reset is `behind` or `moved` only if the source has proved that it kept everything up to the
//!   slot's position. Any other reset is `diverged`, which the standby refuses by default.
//! - Unsupported data ends the follower. It is never skipped.
//! - Only a cutover changes the source.
//!
//! | file | purpose |
//! |---|---|
//! | `topology.rs`, `history.rs` | the primaries, their slots and their replication IDs |
//! | `feed.rs` | whether a slot continues, waits, is copied again or has diverged |
//! | `shard.rs` | the transfers and the sections of one shard |
//! | `checkpoints.rs` | how much of a stream would survive a failover of the source |
//! | `psync.rs`, `stream.rs`, `snapshot.rs`, `scratch.rs` | receive into temporary files |
//! | `translate.rs` | classifies the commands of a stream |
//! | `items.rs` | functions, users and indexes |
//! | `fence.rs`, `key_counts.rs` | the cutover: stop the writes, and compare both sides |

mod checkpoints;
mod feed;
mod fence;
mod history;
mod items;
mod key_counts;
mod psync;
mod scratch;
mod shard;
mod snapshot;
mod stream;
mod topology;
mod translate;

use std::collections::BTreeSet;
use std::time::Duration;

use base::io::clock;
use base::sort::CompactSort;
use change_feed::wire::{FeedCursor, FeedItem, FeedItemKind, Section};

use self::feed::{ForeignFeed, Purpose};
use self::fence::WriteFence;
use self::key_counts::KeyCounts;
use self::topology::{Deployment, SourceTopology};
use crate::options::CliOptions;
use crate::standby::{Applier, ChangeSource, StandbySettings, slots};
use crate::tool::{NodeConnection, Progress, Result, ToolError, field, log, signals};

const POLL_INTERVAL_MS: u64 = 100;
/// How often a blocked read looks for new data.
const IDLE_PAUSE: Duration = Duration::from_millis(20);
/// Replicas acknowledge once per second, so a follower is normally this close at worst.
const CUTOVER_LAG_MS: u64 = 2000;
/// When the source resumes expiring keys if the cutover is killed. Writes stay stopped.
const EXPIRY_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct ForeignSource {
    feed: ForeignFeed,
    next_poll_ms: u64,
    includes_users: bool,
    settings: StandbySettings,
    /// Whether all primaries were once seen without `min-replicas-to-write`.
    has_passed_replica_check: bool,
    /// The indexes that the source had when its items were last fetched.
    indexes: BTreeSet<String>,
    fence: Option<WriteFence>,
    warnings: Progress,
}

impl ForeignSource {
    /// Returns `None` if `source` runs redis-rust. `options` are those of the whole job.
    pub(crate) fn detect(
        options: &CliOptions,
        source: &CliOptions,
    ) -> Result<Option<ForeignSource>> {
        let master_name = source.standby.master_name.clone();
        let first = if master_name.is_some() { source.for_sentinel() } else { source.clone() };
        let mut node = NodeConnection::first(&first)?;
        let info = node.ask("INFO")?.text();
        let is_ours = !field(&info, "redis_rust_version").is_empty();
        let is_sentinel = !is_ours && !field(&info, "sentinel_masters").is_empty();

        let deployment = match master_name {
            Some(master_name) if is_sentinel => {
                Deployment::Sentinel { master_name, options: Box::new(first) }
            }
            Some(_) => {
                return Err(node.fatal("--cluster-from-name needs a Sentinel of Redis or Valkey."));
            }
            None if is_sentinel => {
                return Err(
                    node.fatal("This is a Sentinel. Name its master with --cluster-from-name.")
                );
            }
            None if is_ours => return Ok(None),
            None if field(&info, "cluster_enabled") != "1" => Deployment::Server,
            None if field(&info, "valkey_version").is_empty() => {
                Deployment::Cluster { databases: 1 }
            }
            None => {
                let databases = fence::directive(&mut node, "cluster-databases")?.unwrap_or(1);
                Deployment::Cluster { databases: databases as usize }
            }
        };
        if options.backup.restores_directives {
            return Err(node.fatal("--cluster-directives does not apply to Redis or Valkey."));
        }

        let table = options.command_table.expect("a tool has the command table")();
        Ok(Some(ForeignSource {
            feed: ForeignFeed::new(SourceTopology::new(source.clone(), deployment), table),
            next_poll_ms: 0,
            includes_users: options.backup.restores_users,
            settings: options.standby.clone(),
            has_passed_replica_check: false,
            indexes: BTreeSet::new(),
            fence: None,
            warnings: Progress::default(),
        }))
    }

    fn poll_if_due(&mut self) -> Result<()> {
        if clock::now_ms() >= self.next_poll_ms {
            self.feed.poll()?;
            if self.feed.purpose == Purpose::Follow && !self.settings.may_count_as_replica {
                self.check_not_counted()?;
            }
            self.next_poll_ms = clock::now_ms() + POLL_INTERVAL_MS;
        }
        Ok(())
    }

    fn fence(&mut self) -> &mut WriteFence {
        self.fence.as_mut().expect("a cutover begins with its check")
    }

    /// Fails if the follower would weaken the source's `min-replicas-to-write`, by standing in for
    /// a replica that a failover could promote. Nothing in the protocol lets it opt out of that.
    fn check_not_counted(&mut self) -> Result<()> {
        for primary in self.feed.primaries.iter().filter(|primary| primary.counts_replicas) {
            let is_set =
                self.feed.topology.with_node(&primary.address, fence::is_set_by_operator)?;
            let (host, port) = &primary.address;
            let problem = format!(
                "{host}:{port}: min-replicas-to-write counts the follower, although no failover \
                 can promote it. Raise that directive by one for each follower, and use \
                 --cluster-count-as-replica."
            );

            // Without CONFIG GET, a directive that appears later may be the fence of a cutover.
            if is_set.is_none() && self.has_passed_replica_check {
                self.warnings.warn(&format!("{problem} Ignore this during a cutover."));
            } else if is_set != Some(false) {
                self.feed.failure = Some(problem.clone());
                return Err(ToolError::Fatal(problem));
            }
        }
        self.has_passed_replica_check |= self.feed.owners().is_ok();
        Ok(())
    }

    /// Fails with the names of all indexes of the source that the standby lacks.
    fn check_indexes(&mut self, standby: &mut Applier) -> Result<()> {
        let mut missing = BTreeSet::new();
        for owner in self.feed.owners()? {
            missing.extend(self.feed.topology.with_node(&owner.address, items::all_indexes)?);
        }
        if missing.is_empty() {
            return Ok(());
        }

        let present = standby.items()?;
        missing.retain(|(db, name)| {
            let item_name = format!("{db}/index/{name}").into_bytes();
            !present.iter().any(|item| item.kind == FeedItemKind::Index && item.name == item_name)
        });
        if missing.is_empty() {
            return Ok(());
        }

        let mut message = "Search indexes are not copied. Create these on the standby with \
                           FT.CREATE, along with their aliases and synonyms:"
            .to_owned();
        for (db, name) in missing {
            message += &format!("\n  {name:?} in database {db}");
        }
        Err(ToolError::Fatal(message))
    }
}

impl ChangeSource for ForeignSource {
    fn read(&mut self, cursor: &FeedCursor, block: Duration) -> Result<Vec<Section>> {
        let started = clock::instant();
        loop {
            self.poll_if_due()?;
            let sections = self.feed.read(cursor)?;
            let left = block.saturating_sub(clock::instant() - started);
            if left.is_zero()
                || sections.iter().any(|section| section.header.to != section.header.from)
            {
                return Ok(sections);
            }
            signals::sleep(left.min(IDLE_PAUSE));
            signals::check()?;
        }
    }

    fn has_failed(&self) -> bool {
        self.feed.failure.is_some()
    }

    fn items(&mut self) -> Result<Vec<FeedItem>> {
        // While the standby is down, only this call keeps the streams connected.
        self.read(&FeedCursor::default(), Duration::ZERO)?;
        // Later sections vouch for these items, so they must come from a later poll.
        self.next_poll_ms = 0;

        let mut owners = self.feed.owners()?;
        owners
            .compact_sort_by_key(|owner| owner.slots.iter().next().map(|(span, ())| span.first()));
        let mut all = Vec::new();
        let mut indexes = BTreeSet::new();
        for owner in &owners {
            self.feed.topology.with_node(&owner.address, |node| {
                all.extend(items::fetch(node, self.includes_users)?);
                indexes.extend(items::index_names(node)?);
                Ok(())
            })?;
        }

        for name in indexes.difference(&self.indexes) {
            log(&format!("The index {name:?} is not copied. The standby needs its own FT.CREATE."));
        }
        self.indexes = indexes;

        all.compact_sort_by_key(|item| (item.kind, item.name.clone()));
        all.dedup_by(|later, first| {
            let is_same = later.kind == first.kind && later.name == first.name;
            if is_same && later.value != first.value {
                self.warnings.warn(&format!(
                    "The {} {} differs between the shards. The one with the lowest slot decides.",
                    first.kind.name(),
                    first.name.escape_ascii()
                ));
            }
            is_same
        });
        Ok(all)
    }

    fn item_kinds(&self) -> &'static [FeedItemKind] {
        &[FeedItemKind::User, FeedItemKind::Function]
    }

    fn cutover_lag_ms(&self) -> u64 {
        CUTOVER_LAG_MS
    }

    fn check_cutover(&mut self, standby: &mut Applier) -> Result<()> {
        self.feed.purpose = Purpose::Cutover;
        self.feed.poll()?;
        self.feed.check_stable()?;
        self.check_indexes(standby)?;

        let owners = self.feed.owners()?;
        let is_temporary = self.settings.has_temporary_fence;
        self.fence = Some(WriteFence::prepare(&self.feed.topology, &owners, is_temporary)?);
        Ok(())
    }

    fn stop_writes(&mut self) -> Result<()> {
        // Only the offset of a later poll can be the end of a stream.
        self.next_poll_ms = 0;
        self.fence().raise(EXPIRY_PAUSE)
    }

    fn resume_writes(&mut self) -> Result<()> {
        self.fence().lower()
    }

    fn verify_cutover(&mut self, standby: &mut Applier) -> Result<()> {
        if slots::standby_slots(&standby.state()?).iter().any(|(_, slot)| slot.incomplete.is_some())
        {
            return Err(ToolError::Transient("The standby has incomplete slots".to_owned()));
        }

        self.feed.poll()?;
        self.feed.check_stable()?;
        self.check_indexes(standby)?;
        let owners = self.feed.owners()?;
        self.fence().verify(&owners)?;

        let is_cluster = self.feed.topology.sharded_databases().is_some();
        let by_slot = is_cluster && standby.sharded_databases().is_some();
        let mut expected = KeyCounts::default();
        for owner in &owners {
            self.feed
                .topology
                .with_node(&owner.address, |node| expected.add_node(node, is_cluster))?;
        }
        if !by_slot {
            expected.merge_slots();
        }

        let mut found = KeyCounts::default();
        standby.with_primaries(|primaries| {
            primaries.iter_mut().try_for_each(|node| found.add_node(node, by_slot))
        })?;
        let keys = expected.compare(&found)?;
        let unit = if by_slot { "slot" } else { "database" };
        log(&format!("Both sides have {keys} keys, and the same number in each {unit}."));
        Ok(())
    }
}
