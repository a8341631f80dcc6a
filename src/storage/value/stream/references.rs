//! Removing entries while taking consumer groups into account (KEEPREF, DELREF, ACKED). A group
//! *refers* to an entry if the entry is pending in that group or has not been read by it yet.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use super::{ConsumerGroup, Id, Stream, Trim};

/// How the removal of an entry treats the groups that refer to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReferencePolicy {
    /// KEEPREF: the entry stays pending.
    #[default]
    Keep,
    /// DELREF: the entry is acknowledged in all groups.
    Delete,
    /// ACKED: the entry is removed only if no group refers to it.
    Respect,
}

/// The entries that a command has acknowledged, with the names of their groups.
pub type Acknowledged = Vec<(Box<[u8]>, Vec<Id>)>;

/// A k-way merge over the pending entries of all groups, queried with ascending IDs. An ID thus
/// costs nothing for the groups in which it is not pending.
struct PendingMerge<'g> {
    /// The groups with pending entries, each with its name and its acknowledged entries.
    groups: Vec<(&'g [u8], &'g mut ConsumerGroup, Vec<Id>)>,
    /// Indexes of `groups`, each with a lower bound of the group's next pending entry.
    next: BinaryHeap<Reverse<(Id, usize)>>,
    /// The last id that all groups have read.
    read_by_all: Id,
}

impl<'g> PendingMerge<'g> {
    fn new(all: &'g mut BTreeMap<Box<[u8]>, ConsumerGroup>) -> Self {
        let mut groups = Vec::new();
        let mut next = Vec::new();
        let mut read_by_all = Id::MAX;
        for (name, group) in all {
            read_by_all = read_by_all.min(group.last_id);
            if group.pending_len() > 0 {
                next.push(Reverse((Id::MIN, groups.len())));
                groups.push((&**name, group, Vec::new()));
            }
        }
        PendingMerge { groups, next: next.into(), read_by_all }
    }

    /// Returns the index of a group in which an entry is pending.
    fn find_pending(&mut self, id: Id) -> Option<usize> {
        while let Some(mut top) = self.next.peek_mut()
            && let Reverse((bound, index)) = *top
            && bound <= id
        {
            match self.groups[index].1.pending_from(id).next() {
                Some((found, _)) if found == id => return Some(index),
                Some((later, _)) => *top = Reverse((later, index)),
                None => _ = PeekMut::pop(top),
            }
        }
        None
    }

    /// Acknowledges an entry in every group in which it is pending.
    fn acknowledge(&mut self, id: Id) {
        while let Some(index) = self.find_pending(id) {
            let (_, group, acknowledged) = &mut self.groups[index];
            group.remove_pending(id);
            acknowledged.push(id);
        }
    }

    fn into_acknowledged(self) -> Acknowledged {
        let changed = self.groups.into_iter().filter(|(_, _, ids)| !ids.is_empty());
        changed.map(|(name, _, ids)| (name.into(), ids)).collect()
    }
}

/// The result of a trim.
#[derive(Debug, Default)]
pub struct TrimOutcome {
    pub removed: u64,
    /// The last removed entry, if an earlier entry has stayed.
    pub last_gap: Option<Id>,
    pub acknowledged: Acknowledged,
}

impl Stream {
    /// Returns the ids to which a group refers, in ascending order. The entries need not exist.
    pub fn referenced(&mut self, mut ids: Vec<Id>) -> Vec<Id> {
        let mut merge = PendingMerge::new(&mut self.groups);
        ids.sort_unstable();
        ids.retain(|&id| merge.read_by_all < id || merge.find_pending(id).is_some());
        ids
    }

    /// Acknowledges entries in all groups.
    pub fn acknowledge_everywhere(&mut self, mut ids: Vec<Id>) -> Acknowledged {
        let mut merge = PendingMerge::new(&mut self.groups);
        ids.sort_unstable();
        for id in ids {
            merge.acknowledge(id);
        }
        merge.into_acknowledged()
    }

    /// Trims the stream from the beginning. Only [`ReferencePolicy::Keep`] removes whole nodes at a
    /// time; the other policies are exact, up to the limit of the trim.
    pub fn trim(&mut self, trim: Trim, references: ReferencePolicy) -> TrimOutcome {
        let Stream { log, counters, groups, .. } = self;
        let mut trimmed = TrimOutcome::default();
        // The callback of `trim_each` returns whether to remove an entry, or `None` to stop.
        trimmed.removed = match references {
            ReferencePolicy::Keep => log.trim(trim, counters.length),
            // Most calls of XADD remove nothing, and must not look at each group.
            _ if trim.keep.ends_at(log.first_id().unwrap_or(Id::MAX), counters.length) => 0,
            ReferencePolicy::Delete => {
                let mut merge = PendingMerge::new(groups);
                let removed = log.trim_each(trim, counters.length, |id| {
                    merge.acknowledge(id);
                    Some(true)
                });
                trimmed.acknowledged = merge.into_acknowledged();
                removed
            }
            ReferencePolicy::Respect => {
                let mut merge = PendingMerge::new(groups);
                let mut has_kept = false;
                log.trim_each(trim, counters.length, |id| {
                    if merge.read_by_all < id {
                        return None;
                    }
                    let is_removed = merge.find_pending(id).is_none();
                    if is_removed && has_kept {
                        trimmed.last_gap = Some(id);
                    }
                    has_kept |= !is_removed;
                    Some(is_removed)
                })
            }
        };

        counters.length -= trimmed.removed;
        if trimmed.removed > 0 || counters.length == 0 {
            counters.first_id = log.first_id().unwrap_or(Id::MIN);
        }
        trimmed
    }
}
