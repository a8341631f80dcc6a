//! Reads the change feed of a redis-rust node, failover group or cluster through one of its nodes.

use std::time::Duration;

use base::io::clock;
use bytes::Bytes;
use change_feed::wire::{FeedCursor, FeedItem, Section, SlotCursor, StandbyReport};
use consensus::slot_map::Slots;

use super::{Applier, ChangeSource, failback, items, slots};
use crate::options::CliOptions;
use crate::tool::topology::{self, AddressBook};
use crate::tool::{NodeConnection, Result, ToolError};
use crate::value::ReplyValue;

/// A link that carries no byte for this long counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const BLOCK_MAX: Duration = Duration::from_secs(5);
/// The timeout for a node that may not be reachable from here, while the current one still works.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the addresses are refreshed, and the choice of the node is reconsidered.
const REVIEW_INTERVAL_MS: u64 = 10_000;

pub(crate) struct FeedSource {
    addresses: AddressBook,
    node: Option<NodeConnection>,
    review_at_ms: u64,
    /// The slots that each read since the last review has asked for in vain.
    unanswered: Slots,
    /// Connections to all primaries, which only a switchover and a failback need.
    primaries: Option<Applier>,
}

impl FeedSource {
    /// `options` have the address and the credentials of the source. The first call connects.
    pub(crate) fn new(options: &CliOptions) -> FeedSource {
        FeedSource {
            addresses: AddressBook::new(options),
            node: None,
            review_at_ms: 0,
            unanswered: Slots::default(),
            primaries: None,
        }
    }

    /// Runs `request` on the current node. After a failure, the next call picks another node.
    pub(crate) fn with_node<T>(
        &mut self,
        request: impl FnOnce(&mut NodeConnection) -> Result<T>,
    ) -> Result<T> {
        let mut node = match self.node.take() {
            Some(node) => node,
            None => self.connect(SILENCE_MAX)?,
        };
        let reply = request(&mut node)?;
        self.node = Some(node);
        Ok(reply)
    }

    fn connect(&mut self, timeout: Duration) -> Result<NodeConnection> {
        let mut node = self.addresses.connect(timeout)?;
        let info = node.ask("INFO replication")?.text();

        // These steps are optional, because only the user's address may be reachable.
        node.link.idle_timeout = PROBE_TIMEOUT;
        if let Some(primary) = topology::upstream(&info)
            && let Ok(primary) = node.open_peer(&self.addresses.options, primary)
        {
            node = primary;
        }
        node.link.idle_timeout = SILENCE_MAX;

        let mut options = self.addresses.options.clone();
        options.connect_timeout = PROBE_TIMEOUT;
        if let Ok(Some(mut regular)) = topology::leave_proxy(&mut node, &options) {
            _ = self.addresses.learn(&mut regular);
        } else {
            self.learn(&mut node)?;
        }

        self.unanswered = Slots::all();
        self.review_at_ms = clock::now_ms() + REVIEW_INTERVAL_MS;
        Ok(node)
    }

    /// A user without the permission for CLUSTER SLOTS keeps to the given address.
    fn learn(&mut self, node: &mut NodeConnection) -> Result<()> {
        match self.addresses.learn(node) {
            Err(ToolError::Fatal(_)) => Ok(()),
            learned => learned,
        }
    }

    fn review(&mut self) -> Result<()> {
        let Some(mut node) = self.node.take() else { return Ok(()) };
        if self.unanswered.is_empty() {
            self.addresses.prefer_first();
            self.learn(&mut node)?;
        } else if let Ok(other) = self.connect(PROBE_TIMEOUT) {
            // A node that is cut off from its peers still replies, but not for their slots.
            node = other;
        }

        self.node = Some(node);
        self.unanswered = Slots::all();
        self.review_at_ms = clock::now_ms() + REVIEW_INTERVAL_MS;
        Ok(())
    }

    fn primaries(&mut self) -> &mut Applier {
        self.primaries.get_or_insert_with(|| Applier::new(&self.addresses.options))
    }
}

impl ChangeSource for FeedSource {
    fn read(&mut self, cursor: &FeedCursor, block: Duration) -> Result<Vec<Section>> {
        if clock::now_ms() >= self.review_at_ms {
            self.review()?;
        }

        let mut request = format!("CHANGES READ {} RESYNC PACKED", cursor.to_text());
        // BLOCK 0 would wait forever.
        if block.as_millis() > 0 {
            request += &format!(" BLOCK {}", block.min(BLOCK_MAX).as_millis());
        }
        let sections = self.with_node(|node| {
            let reply = node.ask(&request)?;
            parse_sections(reply).ok_or_else(|| node.fatal("Unexpected reply to CHANGES READ"))
        })?;

        // During a snapshot, the slots of its later steps get no section either.
        let is_copying =
            |section: &Section| matches!(section.header.to, SlotCursor::Copying { .. });
        if sections.iter().any(is_copying) {
            self.unanswered = Slots::default();
        }
        slots::remove(&mut self.unanswered, &cursor.0.complement());
        for section in &sections {
            slots::remove(&mut self.unanswered, &section.header.slots);
        }
        Ok(sections)
    }

    fn items(&mut self) -> Result<Vec<FeedItem>> {
        self.with_node(items::fetch)
    }

    fn roles(&mut self) -> Result<Option<StandbyReport>> {
        let primaries = self.primaries();
        let slots = primaries.state()?;
        Ok(Some(StandbyReport { sharded_databases: primaries.sharded_databases(), slots }))
    }

    fn check_cutover(&mut self, standby: &mut Applier) -> Result<()> {
        // Slots at `Start` are those of an interrupted switchover.
        let cursor = self.primaries().cursor()?;
        if cursor.0.iter().any(|(_, slot)| slot.cursor != SlotCursor::Start) {
            let why = "The source is itself a standby, so demoting it would not stop its changes.";
            return Err(ToolError::Fatal(why.to_owned()));
        }

        failback::warn_if_feed_is_off(standby);
        Ok(())
    }

    fn stop_writes(&mut self) -> Result<()> {
        self.primaries().demote()
    }

    fn resume_writes(&mut self) -> Result<()> {
        self.primaries().promote(false)
    }

    fn verify_cutover(&mut self, _standby: &mut Applier) -> Result<()> {
        // An asynchronous failover can lose the demotion.
        let cursor = self.primaries().cursor()?;
        if cursor.0.select(|slot| slot.cursor == SlotCursor::Start) != Slots::all() {
            return Err(ToolError::Fatal("The source has not stayed read-only.".to_owned()));
        }
        Ok(())
    }
}

fn parse_sections(reply: ReplyValue) -> Option<Vec<Section>> {
    let ReplyValue::Array(parts) = reply else { return None };
    let ReplyValue::Array(sections) = parts.into_iter().nth(2)? else { return None };
    let decode = |section| match section {
        ReplyValue::Bulk(bytes) => Section::decode(&mut Bytes::from(bytes)).ok(),
        _ => None,
    };
    sections.into_iter().map(decode).collect()
}
