//! The prefixes of CLIENT TRACKING BCAST, and the matching keys that have changed in the current
//! event-loop iteration (Redis: `PrefixTable`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use crate::ClientId;

/// The changed keys in order. Each has the client that changed it last, or `None` if the node
/// changed it.
pub(super) type ChangedKeys = BTreeMap<Box<[u8]>, Option<ClientId>>;

/// The clients and the changed keys of one prefix.
#[derive(Debug, Default)]
struct Group {
    clients: BTreeSet<ClientId>,
    changed: ChangedKeys,
}

/// All prefixes. Each prefix has at least one client.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    groups: BTreeMap<Box<[u8]>, Group>,
    /// The prefixes that have changed keys. Some may have been removed since.
    changed: BTreeSet<Box<[u8]>>,
}

impl Prefixes {
    /// Number of prefixes.
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Adds a client to a prefix.
    pub(super) fn add(&mut self, prefix: &[u8], client: ClientId) {
        if let Some(group) = self.groups.get_mut(prefix) {
            group.clients.insert(client);
        } else {
            let clients = BTreeSet::from([client]);
            self.groups.insert(prefix.into(), Group { clients, ..Group::default() });
        }
    }

    /// Removes a client from a prefix. If no other client has this prefix, removes the prefix and
    /// its changed keys.
    pub(super) fn remove(&mut self, prefix: &[u8], client: ClientId) {
        if let Some(group) = self.groups.get_mut(prefix) {
            group.clients.remove(&client);
            if group.clients.is_empty() {
                self.groups.remove(prefix);
            }
        }
    }

    /// Records a changed key under all matching prefixes. The search walks backwards from the key
    /// through the sorted prefixes and skips ranges that cannot match, so it takes few steps even
    /// if there are many prefixes.
    pub(super) fn note(&mut self, key: &[u8], by: Option<ClientId>) {
        if self.is_empty() {
            return;
        }

        let mut up_to: Bound<&[u8]> = Included(key);
        while let Some((prefix, group)) =
            self.groups.range_mut::<[u8], _>((Unbounded, up_to)).next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                if group.changed.is_empty() {
                    self.changed.insert(prefix.clone());
                }
                group.changed.insert(key.into(), by);
                up_to = Excluded(&key[..common]);
            } else {
                // A matching prefix longer than `common` would have been found before this prefix.
                up_to = Included(&key[..common]);
            }
        }
    }

    /// Whether a key that matches a prefix has changed.
    #[inline]
    pub(super) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Removes the changed keys of each prefix, and returns them with the clients of the prefix.
    pub(super) fn take_changed(&mut self) -> Vec<(Vec<ClientId>, ChangedKeys)> {
        let mut taken = Vec::new();
        while let Some(prefix) = self.changed.pop_first() {
            if let Some(Group { clients, changed }) = self.groups.get_mut(&prefix)
                && !changed.is_empty()
            {
                taken.push((clients.iter().copied().collect(), std::mem::take(changed)));
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(prefixes: &mut Prefixes) -> Vec<(Vec<u64>, Vec<String>)> {
        let groups = prefixes.take_changed().into_iter();
        groups
            .map(|(clients, keys)| {
                let keys = keys.into_keys().map(|key| String::from_utf8_lossy(&key).into_owned());
                (clients.iter().map(|id| id.0).collect(), keys.collect())
            })
            .collect()
    }

    #[test]
    fn every_prefix_of_a_key_is_found() {
        let mut prefixes = Prefixes::default();
        for (id, prefix) in ["", "a", "ab", "abd", "abcd", "abcde", "b"].into_iter().enumerate() {
            prefixes.add(prefix.as_bytes(), ClientId(id as u64));
        }
        prefixes.note(b"abcdx", None);
        prefixes.note(b"a", Some(ClientId(1)));
        prefixes.note(b"", None);
        let key = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let expected = [
            (vec![0], key(&["", "a", "abcdx"])),
            (vec![1], key(&["a", "abcdx"])),
            (vec![2], key(&["abcdx"])),
            (vec![4], key(&["abcdx"])),
        ];
        assert_eq!(changed(&mut prefixes), expected);
        assert_eq!(changed(&mut prefixes), []);
    }

    #[test]
    fn a_prefix_is_removed_with_its_last_client() {
        let mut prefixes = Prefixes::default();
        prefixes.add(b"p", ClientId(1));
        prefixes.add(b"p", ClientId(2));
        prefixes.remove(b"p", ClientId(1));
        prefixes.note(b"pk", None);
        assert_eq!(changed(&mut prefixes), [(vec![2], vec!["pk".to_owned()])]);
        prefixes.note(b"pk", None);
        prefixes.remove(b"p", ClientId(2));
        assert!(prefixes.is_empty());
        assert_eq!(changed(&mut prefixes), []);
    }

    #[test]
    fn the_last_client_that_changed_a_key_is_stored() {
        let mut prefixes = Prefixes::default();
        prefixes.add(b"", ClientId(1));
        prefixes.note(b"k", Some(ClientId(1)));
        prefixes.note(b"k", None);
        let groups = prefixes.take_changed();
        assert_eq!(groups[0].1.get(&b"k"[..]), Some(&None));
    }
}
