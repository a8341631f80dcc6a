//! The removal of entries with regard to the consumer groups. A group *refers* to an entry if the
//! entry is pending in the group, or if the group has not read the entry yet.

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

/// The entries that a command has acknowledged, for each group in the order of the groups.
#[derive(Debug, Default)]
pub struct Acknowledged(Vec<Vec<Id>>);

impl Acknowledged {
    fn add_all<'g>(&mut self, groups: impl ExactSizeIterator<Item = &'g mut Group>, id: Id) {
        self.0.resize_with(groups.len(), Vec::new);
        for (group, ids) in groups.zip(&mut self.0) {
            if group.remove_pending(id) {
                ids.push(id);
            }
        }
    }

    /// Returns the entries with the names of their groups. `stream` must still have the same
    /// groups.
    pub fn by_group(self, stream: &Stream) -> Vec<(Box<[u8]>, Vec<Id>)> {
        let lists = stream.groups.keys().zip(self.0).filter(|(_, ids)| !ids.is_empty());
        lists.map(|(name, ids)| (name.clone(), ids)).collect()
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
    /// Whether a group refers to an entry. The entry need not exist.
    pub fn is_referenced(&self, id: Id) -> bool {
        self.groups.values().any(|group| group.last_id < id || group.pending(id).is_some())
    }

    /// Acknowledges an entry in all groups, and notes that in `acknowledged`.
    pub fn acknowledge_everywhere(&mut self, id: Id, acknowledged: &mut Acknowledged) {
        acknowledged.add_all(self.groups.values_mut(), id);
    }

    /// Trims the stream from the beginning. Only [`References::Keep`] removes whole nodes, so the
    /// other kinds are exact up to the limit of the trim.
    pub fn trim(&mut self, trim: Trim, references: References) -> Trimmed {
        let Stream { log, counters, groups, .. } = self;
        let mut trimmed = Trimmed::default();
        trimmed.removed = match references {
            References::Keep => log.trim(trim, counters.length),
            References::Delete => log.trim_each(trim, counters.length, |id| {
                trimmed.acknowledged.add_all(groups.values_mut(), id);
                Some(true)
            }),
            References::Respect => {
                let read_by_all = groups.values().map(|group| group.last_id).min();
                let mut has_kept = false;
                log.trim_each(trim, counters.length, |id| {
                    if read_by_all.is_some_and(|last| last < id) {
                        return None;
                    }
                    let goes = groups.values().all(|group| group.pending(id).is_none());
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
