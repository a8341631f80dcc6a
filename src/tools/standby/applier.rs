//! Blocking operations on all primaries of a single node, a failover group or a cluster.

use std::time::Duration;

use base::io::clock;
use change_feed::wire::{FeedCursor, FeedItem, IncompleteReason, Section, SlotCursor, SlotRole};
use consensus::slot_map::{RangeMap, Slots};

use super::shard::{self, ApplyOutcome, CLEARING_PAUSE};
use super::{ItemPolicy, items, narrow, slots};
use crate::options::CliOptions;
use crate::tool::topology::{AddressBook, property};
use crate::tool::{NodeConnection, Result, ToolError, signals};

const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Every operation needs all primaries, and may be repeated. After an error, the next one looks the
/// primaries up again.
pub(crate) struct Applier {
    addresses: AddressBook,
    /// In the order of their first slots. Empty after an error.
    primaries: Vec<NodeConnection>,
    /// What each of `primaries` has last reported.
    roles: Vec<RangeMap<SlotRole>>,
    sharded_databases: Option<usize>,
}

impl Applier {
    /// The first operation connects.
    pub(crate) fn new(options: &CliOptions) -> Applier {
        Applier {
            addresses: AddressBook::new(options),
            primaries: Vec::new(),
            roles: Vec::new(),
            sharded_databases: None,
        }
    }

    /// The `cluster-databases` that the last operation found, or `None` for a node or a group.
    pub(crate) fn sharded_databases(&self) -> Option<usize> {
        self.sharded_databases
    }

    /// The current role of every slot.
    pub(crate) fn state(&mut self) -> Result<RangeMap<SlotRole>> {
        let state = self.read_state();
        if state.is_err() {
            self.primaries.clear();
        }
        state
    }

    fn read_state(&mut self) -> Result<RangeMap<SlotRole>> {
        if self.primaries.is_empty() {
            for address in self.addresses.primaries(SILENCE_MAX)? {
                self.primaries.push(NodeConnection::with_timeout(
                    &self.addresses.options,
                    address,
                    SILENCE_MAX,
                )?);
            }
        }
        for node in &mut self.primaries {
            node.send("CHANGES STATE PACKED")?;
        }

        let mut all = RangeMap::default();
        self.roles.clear();
        for node in &mut self.primaries {
            let report = shard::receive_state(node)?;
            if all.zip(&report.slots).next().is_some() {
                return Err(node.transient("Some slots are changing their owner"));
            }
            all.set_all(&report.slots);
            self.sharded_databases = report.sharded_databases;
            self.roles.push(report.slots);
        }

        let missing = all.complement();
        if !missing.is_empty() {
            let address = self.addresses.options.address();
            return Err(ToolError::Transient(format!(
                "{address}: No primary serves {}",
                slots::describe(&missing)
            )));
        }
        Ok(all)
    }

    /// The cursor of the standby slots. Other slots have no value.
    pub(crate) fn cursor(&mut self) -> Result<FeedCursor> {
        Ok(slots::cursor_of(&slots::standby_slots(&self.state()?)))
    }

    /// Runs `operation` with a connection to each primary.
    pub(crate) fn with_primaries<T>(
        &mut self,
        operation: impl FnOnce(&mut [NodeConnection]) -> Result<T>,
    ) -> Result<T> {
        self.state()?;
        let result = operation(&mut self.primaries);
        if result.is_err() {
            self.primaries.clear();
        }
        result
    }

    /// Sends a command to all primaries at once, and returns the texts of their replies.
    pub(super) fn ask_all(&mut self, line: &str) -> Result<Vec<String>> {
        self.with_primaries(|primaries| {
            for node in primaries.iter_mut() {
                node.send(line)?;
            }
            // Wait for all replies even after an error, so that an undo cannot overtake a request.
            let replies = Vec::from_iter(primaries.iter_mut().map(NodeConnection::receive));
            replies.into_iter().map(|reply| Ok(reply?.text())).collect()
        })
    }

    /// The number of keys in all databases.
    pub(crate) fn key_count(&mut self) -> Result<u64> {
        let replies = self.ask_all("INFO keyspace")?;
        let lines = replies.iter().flat_map(|info| info.lines());
        let counts = lines.filter_map(|line| property(line, "keys")?.parse().ok());
        Ok(counts.fold(0, u64::saturating_add))
    }

    /// Makes all slots standby slots. They keep their keys, and their cursor if they have one.
    pub(crate) fn demote(&mut self) -> Result<()> {
        self.ask_all("CHANGES DEMOTE")?;
        expect_none(&self.cursor()?.0.complement(), "demotion")
    }

    /// Promotes all standby slots. Without `force`, promotes none if any is incomplete.
    pub(crate) fn promote(&mut self, force: bool) -> Result<()> {
        let roles = self.state()?;
        let is_flushing = slots::standby_slots(&roles).iter().any(|(_, slot)| {
            matches!(slot.cursor, SlotCursor::At(_))
                && slot.incomplete == Some(IncompleteReason::Clearing)
        });
        if is_flushing && !force {
            return Err(ToolError::Transient("The standby is completing a flush".to_owned()));
        }

        let incomplete = incomplete_slots(&roles);
        if !force && !incomplete.is_empty() {
            return Err(ToolError::Fatal(format!(
                "The copy of {} is incomplete. Let the follower finish, or give up the missing \
                 keys with --cluster-force.",
                slots::describe(&incomplete)
            )));
        }

        self.ask_all(if force { "CHANGES PROMOTE FORCE" } else { "CHANGES PROMOTE" })?;
        expect_none(&self.cursor()?.0.select(|_| true), "promotion")
    }

    /// Applies consecutive sections, skipping for each slot those that it already has.
    ///
    /// # Errors
    ///
    /// The error is transient if some slots have not reached the end of their last section, for
    /// example after a failover. The caller then continues from [`Applier::cursor`].
    pub(crate) fn apply(&mut self, sections: &[Section], resync: bool) -> Result<()> {
        loop {
            self.state()?;
            match self.send_sections(sections, resync) {
                Ok(true) => return Ok(()),
                Ok(false) => clock::sleep(CLEARING_PAUSE),
                Err(error) => {
                    self.primaries.clear();
                    return Err(error);
                }
            }
            signals::check()?;
        }
    }

    /// Returns false if some sections must be sent again.
    fn send_sections(&mut self, sections: &[Section], resync: bool) -> Result<bool> {
        let mut goal = FeedCursor::default();
        for section in sections {
            goal.advance(&section.header);
        }

        let mut counts = Vec::new();
        for (node, roles) in self.primaries.iter_mut().zip(&self.roles) {
            if roles.zip(&goal.0).any(|(_, role, _)| !matches!(role, SlotRole::Standby(_))) {
                return Err(node.fatal("The node is not a standby."));
            }

            let mut cursor = slots::cursor_of(&slots::standby_slots(roles));
            let mut count = 0;
            for section in sections {
                let slots = slots::continued_by(&cursor, section);
                if let Some(part) =
                    narrow(section, &slots, self.sharded_databases).map_err(ToolError::Fatal)?
                {
                    let mut encoded = Vec::new();
                    part.encode(&mut encoded);
                    shard::queue_apply(node, &encoded, resync);
                    cursor.advance(&part.header);
                    count += 1;
                }
            }
            if cursor.0.zip(&goal.0).any(|(_, reached, goal)| reached.cursor != goal.cursor) {
                return Err(node.transient("The standby is at another position"));
            }
            counts.push(count);
        }

        for node in &mut self.primaries {
            node.flush()?;
        }

        let mut is_done = true;
        for (node, count) in self.primaries.iter_mut().zip(counts) {
            for _ in 0..count {
                match shard::receive_outcome(node)? {
                    ApplyOutcome::Applied => {}
                    ApplyOutcome::TryAgain => is_done = false,
                    // The sections behind a postponed one cannot match.
                    ApplyOutcome::Conflict if !is_done => {}
                    ApplyOutcome::Conflict => {
                        return Err(node.transient("The standby is at another position"));
                    }
                    ApplyOutcome::NotStandby => {
                        return Err(node.fatal("The node is not a standby."));
                    }
                    ApplyOutcome::NeedsResync => {
                        return Err(node.fatal("The node has data that would be overwritten."));
                    }
                    ApplyOutcome::Refused(text) => return Err(node.refusal(&text)),
                }
            }
        }
        Ok(is_done)
    }

    /// The items of the first primary.
    pub(crate) fn items(&mut self) -> Result<Vec<FeedItem>> {
        self.with_primaries(|primaries| items::fetch(&mut primaries[0]))
    }

    /// Creates, replaces and deletes items as `policy` allows, so that the target has `wanted`.
    pub(crate) fn apply_items(&mut self, wanted: &[FeedItem], policy: &ItemPolicy) -> Result<()> {
        let options = self.addresses.options.clone();
        self.with_primaries(|primaries| items::apply(primaries, &options, wanted, policy))
    }
}

/// The slots that lack keys of the source. A slot at `Start` is waiting for its copy if others have
/// begun theirs. Otherwise it was merely demoted, and still has its own data.
pub(super) fn incomplete_slots(roles: &RangeMap<SlotRole>) -> Slots {
    let standby = slots::standby_slots(roles);
    let has_begun = standby.iter().any(|(_, slot)| slot.cursor != SlotCursor::Start);
    standby
        .select(|slot| slot.incomplete.is_some() || (has_begun && slot.cursor == SlotCursor::Start))
}

/// A slot that migrates during a change of roles can miss it on both shards.
fn expect_none(missed: &Slots, change: &str) -> Result<()> {
    if missed.is_empty() {
        return Ok(());
    }
    Err(ToolError::Transient(format!("The {change} has missed {}", slots::describe(missed))))
}
