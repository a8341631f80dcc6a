//! Polls the source's items each second, and applies them on a thread of their own.
//!
//! Items have no position, so a list from a source that has restarted empty looks as if everything
//! had been deleted. A new list is therefore *proven* before it may replace or delete anything: the
//! source must continue every slot from the standby's position, and then still have the same list.
//! Until then, only missing functions and indexes are added.

use std::sync::mpsc::{self, Receiver, SyncSender};

use base::io::clock;
use change_feed::wire::{FeedCursor, FeedItem, FeedItemKind, Section, SlotCursor};
use consensus::slot_map::Slots;

use super::writers::{StandbyWriters, spawn};
use crate::options::CliOptions;
use crate::standby::{Applier, ChangeSource, ItemPolicy, slots};
use crate::tool::{Progress, Result};

const POLL_INTERVAL_MS: u64 = 1000;
/// How often an unchanged list is compared with the standby, whose nodes may have restarted.
const RECHECK_INTERVAL_MS: u64 = 10_000;

type ItemRequest = (Vec<FeedItem>, ItemPolicy);

pub(super) struct ItemSync {
    policy: ItemPolicy,
    requests: SyncSender<ItemRequest>,
    /// The source's latest list.
    items: Option<Vec<FeedItem>>,
    /// The slots that the source has not continued since it first returned `items`.
    unproven: Slots,
    poll_at_ms: u64,
    warnings: Progress,
}

impl ItemSync {
    pub(super) fn start(options: &CliOptions, source: &mut dyn ChangeSource) -> Result<ItemSync> {
        let policy = ItemPolicy::requested(options, source.item_kinds());
        let mut standby = Applier::new(options);

        // An index with SKIPINITIALSCAN must exist before its keys arrive. If this fails, the first
        // poll reports why.
        if let Ok(items) = source.items() {
            _ = apply(&mut standby, &(items, additions_only(&policy)));
        }

        // The channel has no buffer, so that no list grows stale in it.
        let (requests, receiver) = mpsc::sync_channel(0);
        spawn("items", move || serve(standby, &receiver))?;
        Ok(ItemSync {
            policy,
            requests,
            items: None,
            unproven: Slots::all(),
            poll_at_ms: 0,
            warnings: Progress::default(),
        })
    }

    /// Fetches the items if that is due, and adds the slots that their proof needs to `cursor`.
    pub(super) fn poll(
        &mut self,
        source: &mut dyn ChangeSource,
        writers: &StandbyWriters,
        cursor: &mut FeedCursor,
    ) {
        if clock::now_ms() < self.poll_at_ms {
            return;
        }
        let fetched = source.items();
        self.poll_at_ms = clock::now_ms() + POLL_INTERVAL_MS;
        let items = match fetched {
            Ok(items) => items,
            Err(error) => {
                self.warnings.waiting(error.message());
                return self.forget_proof();
            }
        };

        let is_new = self.items.as_ref() != Some(&items);
        if is_new {
            self.items = Some(items.clone());
            self.unproven = Slots::all();
        }
        let policy = if self.unproven.is_empty() {
            self.policy.clone()
        } else {
            additions_only(&self.policy)
        };
        // If the thread is busy, the next poll tries again.
        _ = self.requests.try_send((items, policy));

        // Two followers may have divided the slots, so that neither would read all of them.
        if !is_new {
            let unread = slots::standby_slots(&writers.roles())
                .within(&self.unproven)
                .within(&cursor.0.complement());
            let probed =
                unread.select(|slot| matches!(slot.cursor, SlotCursor::At(_)) && !slot.is_held);
            cursor.0.set_all(&slots::cursor_of(&unread.within(&probed)).0);
        }
    }

    pub(super) fn observe(&mut self, section: &Section) {
        let header = &section.header;
        if !matches!((header.from, header.to), (SlotCursor::At(_), SlotCursor::At(_))) {
            self.unproven.set_all(&header.slots);
        } else if !self.unproven.is_empty() {
            slots::remove(&mut self.unproven, &header.slots);
        }
    }

    /// Call this when the connection to the source fails, since another node may answer next.
    pub(super) fn forget_proof(&mut self) {
        self.items = None;
    }
}

fn additions_only(policy: &ItemPolicy) -> ItemPolicy {
    ItemPolicy {
        overwrites: false,
        ..policy.limited_to(&[FeedItemKind::Function, FeedItemKind::Index])
    }
}

fn serve(mut standby: Applier, requests: &Receiver<ItemRequest>) {
    let mut warnings = Progress::default();
    let mut applied = None;
    let mut recheck_at_ms = 0;
    for request in requests {
        if applied.as_ref() == Some(&request) && clock::now_ms() < recheck_at_ms {
            continue;
        }

        applied = None;
        recheck_at_ms = clock::now_ms() + RECHECK_INTERVAL_MS;
        match apply(&mut standby, &request) {
            Ok(()) => applied = Some(request),
            Err(error) => warnings.warn(&format!("Cannot update the items: {}", error.message())),
        }
    }
}

fn apply(standby: &mut Applier, (items, policy): &ItemRequest) -> Result<()> {
    // Once any slot is promoted, the items belong to the standby's own clients.
    if !standby.cursor()?.0.complement().is_empty() {
        return Ok(());
    }
    standby.apply_items(items, policy)
}
