//! The removal of entries with regard to the consumer groups. A group *refers* to an entry if the
//! entry is pending in the group, or if the group has not read the entry yet.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use super::{Group, Id, Stream, Trim};

/// What the removal of an entry does about the groups that refer to the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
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

/// Merges the pending entries of all groups, for ids that ascend. So an id costs nothing for the
/// groups in which it is not pending.
struct Sweep<'g> {
    /// The groups with pending entries, each with its name and its acknowledged entries.
    groups: Vec<(&'g [u8], &'g mut Group, Vec<Id>)>,
    /// Indexes of `groups`, each with a lower bound of the group's next pending entry.
    next: BinaryHeap<Reverse<(Id, usize)>>,
    /// The last id that all groups have read.
    read_by_all: Id,
}

impl<'g> Sweep<'g> {
    fn new(all: &'g mut BTreeMap<Box<[u8]>, Group>) -> Self {
        let (mut groups, mut next, mut read_by_all) = (Vec::new(), Vec::new(), Id::MAX);
        for (name, group) in all {
            read_by_all = read_by_all.min(group.last_id);
            if group.pending_len() > 0 {
                next.push(Reverse((Id::MIN, groups.len())));
                groups.push((&**name, group, Vec::new()));
            }
        }
        Sweep { groups, next: next.into(), read_by_all }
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
pub struct Trimmed {
    pub removed: u64,
    /// The last removed entry, if an earlier entry has stayed.
    pub last_gap: Option<Id>,
    pub acknowledged: Acknowledged,
}

impl Stream {
    /// Returns the ids to which a group refers, in ascending order. The entries need not exist.
    pub fn referenced(&mut self, mut ids: Vec<Id>) -> Vec<Id> {
        let mut sweep = Sweep::new(&mut self.groups);
        ids.sort_unstable();
        ids.retain(|&id| sweep.read_by_all < id || sweep.find_pending(id).is_some());
        ids
    }

    /// Acknowledges entries in all groups.
    pub fn acknowledge_everywhere(&mut self, mut ids: Vec<Id>) -> Acknowledged {
        let mut sweep = Sweep::new(&mut self.groups);
        ids.sort_unstable();
        ids.into_iter().for_each(|id| sweep.acknowledge(id));
        sweep.into_acknowledged()
    }

    /// Trims the stream from the beginning. Only [`References::Keep`] removes whole nodes, so the
    /// other kinds are exact up to the limit of the trim.
    pub fn trim(&mut self, trim: Trim, references: References) -> Trimmed {
        let Stream { log, counters, groups, .. } = self;
        let mut trimmed = Trimmed::default();
        trimmed.removed = match references {
            References::Keep => log.trim(trim, counters.length),
            // Most calls of XADD remove nothing, and must not look at each group.
            _ if trim.keep.ends_at(log.first_id().unwrap_or(Id::MAX), counters.length) => 0,
            References::Delete => {
                let mut sweep = Sweep::new(groups);
                let removed = log.trim_each(trim, counters.length, |id| {
                    sweep.acknowledge(id);
                    Some(true)
                });
                trimmed.acknowledged = sweep.into_acknowledged();
                removed
            }
            References::Respect => {
                let (mut sweep, mut has_kept) = (Sweep::new(groups), false);
                log.trim_each(trim, counters.length, |id| {
                    if sweep.read_by_all < id {
                        return None;
                    }
                    let goes = sweep.find_pending(id).is_none();
                    if goes && has_kept {
                        trimmed.last_gap = Some(id);
                    }
                    has_kept |= !goes;
                    Some(goes)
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
