//! Cluster-wide items and their table. Merging is commutative: two tables that have merged the same
//! items are equal, whatever the order.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;

use base::limits::BUS_PLAIN_PACKET_BYTES_MAX;
use base::{bounds, format};
use serde::{Deserialize, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use super::collection::Horizon;

/// The limit for [`Item::bytes`], and for the items of one message together.
pub(super) const ITEM_BYTES_MAX: usize = 1 << 20;
/// The limit for the items of a message that also lists the survivors of a collection.
pub(super) const BESIDE_SURVIVORS_BYTES_MAX: usize = ITEM_BYTES_MAX / 4;
/// How far commands may grow each group of items, so that no group can crowd out another. The
/// limits are low because every change rewrites the file. [`Item::quota`] is the index.
const QUOTAS: [(ItemKind, &str, usize); 5] = [
    (ItemKind::User, "users", 8 << 20),
    (ItemKind::Library, "function libraries", 8 << 20),
    (ItemKind::Directive, "directives", 1 << 20),
    (ItemKind::Switch, "autopilot switches", 1 << 20),
    (ItemKind::Module(""), "index definitions", 4 << 20),
];
/// The limit for items from peers and files. It exceeds the sum of the quotas, because the changes
/// of two primaries may have to be merged.
const TABLE_BYTES_MAX: usize = 32 << 20;
/// The overhead charged per item on top of its name and value, which bounds the number of items.
const FIXED_BYTES: usize = 128;
const SHOWN_BYTES_MAX: usize = 100;

// In JSON, a byte takes up to 6 bytes, and a fingerprint up to 21.
const _: () = assert!(7 * ITEM_BYTES_MAX < BUS_PLAIN_PACKET_BYTES_MAX);
const _: () = assert!(
    TABLE_BYTES_MAX / FIXED_BYTES * 22 + 7 * BESIDE_SURVIVORS_BYTES_MAX
        < BUS_PLAIN_PACKET_BYTES_MAX
);

/// Arbitrary bytes. In JSON, each byte becomes the code point with the same number, so that ASCII
/// stays readable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct ItemText(pub Vec<u8>);

impl TryFrom<String> for ItemText {
    type Error = std::char::TryFromCharError;

    fn try_from(text: String) -> Result<ItemText, Self::Error> {
        text.chars().map(u8::try_from).collect::<Result<_, _>>().map(ItemText)
    }
}

impl Serialize for ItemText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) if text.is_ascii() => serializer.serialize_str(text),
            _ => String::from_iter(self.0.iter().copied().map(char::from)).serialize(serializer),
        }
    }
}

impl Borrow<[u8]> for ItemText {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// A truncated, escaped form for log lines.
impl fmt::Display for ItemText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..self.0.len().min(SHOWN_BYTES_MAX)].escape_ascii().fmt(f)
    }
}

/// What an item describes. The name of an item begins with its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemKind {
    Switch,
    Directive,
    Library,
    /// An index definition of a module, with the prefix that the module has chosen.
    Module(&'static str),
    User,
}

impl ItemKind {
    fn prefix(self) -> &'static [u8] {
        match self {
            ItemKind::Switch => b"autopilot/",
            ItemKind::Directive => b"directive/",
            ItemKind::Library => b"library/",
            ItemKind::Module(prefix) => prefix.as_bytes(),
            ItemKind::User => b"user/",
        }
    }

    /// The name of the item for the user, directive, library or switch `subject`.
    pub fn name(self, subject: &[u8]) -> ItemText {
        ItemText([self.prefix(), subject].concat())
    }
}

/// Orders the changes of an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ItemVersion {
    /// The writer's current epoch, so that a primary beats its predecessor regardless of clocks.
    #[serde(deserialize_with = "bounds::counter")]
    pub epoch: u64,
    /// At least the writer's wall-clock time, in milliseconds.
    #[serde(deserialize_with = "bounds::counter")]
    pub number: u64,
}

/// Of two values with the same version, the greater one wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemValue {
    /// A tombstone: each node uses its own setting again. The item is kept so that an older version
    /// cannot come back.
    Forgotten,
    Set(ItemText),
    /// The subject is deleted on all nodes.
    Deleted,
}

impl ItemValue {
    /// The bytes of [`ItemValue::Set`].
    pub fn text(&self) -> Option<&[u8]> {
        if let ItemValue::Set(text) = self { Some(&text.0) } else { None }
    }
}

/// One user, directive, library or switch of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub name: ItemText,
    pub version: ItemVersion,
    pub value: ItemValue,
    /// Tells a user from a deleted one of the same name, for a node that has missed the deletion.
    /// `None` for other items, and for a user that stems from the nodes' own files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
}

impl Item {
    /// The name without its prefix, if the item has this kind. A later release may add kinds.
    /// This node sends items of unknown kinds to its peers, but does not apply them.
    pub fn subject(&self, kind: ItemKind) -> Option<&[u8]> {
        self.name.0.strip_prefix(kind.prefix())
    }

    /// Whether the name begins with this kind.
    pub fn is(&self, kind: ItemKind) -> bool {
        self.subject(kind).is_some()
    }

    /// Whether the item overrides a node's local configuration. Switches have no local counterpart.
    fn is_in_force(&self) -> bool {
        self.value != ItemValue::Forgotten && !self.is(ItemKind::Switch)
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.value.text().is_none()
    }

    /// Whether a tombstone of this name may be dropped. There are only so many directives, and
    /// switches are written without regard to the horizon.
    pub(super) fn is_collectable(&self) -> bool {
        !self.is(ItemKind::Switch) && !self.is(ItemKind::Directive)
    }

    /// The position of the item's group in [`QUOTAS`].
    fn quota(&self) -> usize {
        let position = QUOTAS.iter().position(|&(kind, ..)| self.is(kind));
        position.expect("the last quota matches every name")
    }

    /// The size that counts toward the limits.
    pub(super) fn bytes(&self) -> usize {
        FIXED_BYTES + self.name.0.len() + self.value.text().map_or(0, <[u8]>::len)
    }
}

/// The newest known version of each item.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Items {
    /// Each item has its *fingerprint*: a hash of its name, version and value.
    by_name: BTreeMap<ItemText, (Item, u64)>,
    /// The size of each group of [`QUOTAS`].
    bytes: [usize; QUOTAS.len()],
    /// The size of the collectable tombstones above the horizon.
    new_tombstone_bytes: usize,
    fingerprint_sum: u64,
    /// The greatest version of the horizon and the collectable items.
    newest: ItemVersion,
    horizon: Horizon,
}

impl Items {
    /// Also returns a forgotten item.
    pub fn get(&self, name: &[u8]) -> Option<&Item> {
        self.by_name.get(name).map(|(item, _)| item)
    }

    /// The items whose names begin with `prefix`, including forgotten ones.
    pub(crate) fn with_prefix(&self, prefix: ItemText) -> impl Iterator<Item = &Item> {
        let from_prefix = self.by_name.range(prefix.clone()..).map(|(_, (item, _))| item);
        from_prefix.take_while(move |item| item.name.0.starts_with(&prefix.0))
    }

    /// The items that override a node's local configuration, ordered by name.
    pub fn in_force(&self) -> impl Iterator<Item = &Item> {
        self.iter().map(|(item, _)| item).filter(|item| item.is_in_force())
    }

    /// Whether [`Items::in_force`] has this name.
    pub fn overrides(&self, name: &[u8]) -> bool {
        self.get(name).is_some_and(Item::is_in_force)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Item, u64)> {
        self.by_name.values()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty() && !self.horizon.is_raised()
    }

    /// Whether any item is about a user.
    pub(super) fn has_users(&self) -> bool {
        self.with_prefix(ItemKind::User.name(b"")).next().is_some()
    }

    pub(super) fn new_tombstone_bytes(&self) -> usize {
        self.new_tombstone_bytes
    }

    pub(super) fn newest(&self) -> ItemVersion {
        self.newest
    }

    pub(super) fn horizon(&self) -> Horizon {
        self.horizon
    }

    pub(super) fn set_horizon(&mut self, horizon: Horizon) {
        self.horizon = horizon;
        self.newest = self.newest.max(horizon.version);
        self.new_tombstone_bytes = self.iter().map(|(item, _)| self.bytes_to_collect(item)).sum();
    }

    /// Gives the horizon an origin if it has none.
    pub(super) fn choose_origin(&mut self) {
        if self.horizon.origin == 0 {
            self.horizon.origin = self.fingerprint_sum.max(1);
        }
    }

    /// A hash of the items and the horizon. Until the first collection, the previous release
    /// computes the same.
    pub(super) fn digest(&self) -> u64 {
        if !self.horizon.is_raised() {
            return self.fingerprint_sum;
        }
        let Horizon { version: ItemVersion { epoch, number }, origin } = self.horizon;
        self.fingerprint_sum.wrapping_add(xxh3_64(&format::encode(&(epoch, number, origin))))
    }

    fn bytes_to_collect(&self, item: &Item) -> usize {
        let counts = item.is_tombstone() && item.is_collectable() && !self.horizon.covers(item);
        if counts { item.bytes() } else { 0 }
    }

    /// The size of the known version of `item`.
    fn replaced_bytes(&self, item: &Item) -> usize {
        self.get(&item.name.0).map_or(0, Item::bytes)
    }

    /// Checks that a command may write these items, which have distinct names. A group that already
    /// exceeds its quota may still shrink.
    pub(super) fn check_quotas(&self, items: &[Item]) -> Result<(), String> {
        let mut bytes = self.bytes;
        for item in items {
            if item.bytes() > ITEM_BYTES_MAX {
                return Err(format!("A cluster-wide item has at most {} MB", ITEM_BYTES_MAX >> 20));
            }
            bytes[item.quota()] += item.bytes();
            bytes[item.quota()] -= self.replaced_bytes(item);
        }

        let is_table_full = bytes.iter().sum::<usize>() > TABLE_BYTES_MAX;
        for (index, (_, group, bytes_max)) in QUOTAS.into_iter().enumerate() {
            if bytes[index] > self.bytes[index] && (bytes[index] > bytes_max || is_table_full) {
                return Err(format!(
                    "The cluster-wide {group} have at most {} MB. Deleted ones count until all \
                     nodes know of the deletion, so start or forget any node that is down",
                    bytes_max >> 20
                ));
            }
        }
        Ok(())
    }

    /// Whether there is room for an item from a peer or a file.
    pub(super) fn admits(&self, item: &Item) -> bool {
        let bytes = self.bytes.iter().sum::<usize>() + item.bytes();
        item.bytes() <= ITEM_BYTES_MAX && bytes <= TABLE_BYTES_MAX + self.replaced_bytes(item)
    }

    pub(super) fn remove(&mut self, name: &ItemText) {
        if let Some((item, fingerprint)) = self.by_name.remove(name) {
            self.bytes[item.quota()] -= item.bytes();
            self.new_tombstone_bytes -= self.bytes_to_collect(&item);
            self.fingerprint_sum = self.fingerprint_sum.wrapping_sub(fingerprint);
        }
    }

    /// Keeps `item` if it is newer than the known one. Returns whether it is.
    pub(super) fn merge(&mut self, item: Item) -> bool {
        let known = self.get(&item.name.0);
        if known.is_some_and(|known| (known.version, &known.value) >= (item.version, &item.value)) {
            return false;
        }

        self.remove(&item.name);
        self.bytes[item.quota()] += item.bytes();
        self.new_tombstone_bytes += self.bytes_to_collect(&item);
        if item.is_collectable() {
            self.newest = self.newest.max(item.version);
        }

        // A field that a later release adds must not change the fingerprint.
        let Item { name, version: ItemVersion { epoch, number }, value, .. } = &item;
        let fingerprint = xxh3_64(&format::encode(&(name, epoch, number, value)));
        self.fingerprint_sum = self.fingerprint_sum.wrapping_add(fingerprint);
        self.by_name.insert(name.clone(), (item, fingerprint));
        true
    }
}
