//! Decides which databases of a cluster spread their keys over the slots.
//!
//! The first `cluster-databases` databases are *sharded*: the name of a key determines its slot. In
//! each *unsharded* database after them, all keys share one slot. Such a database lives entirely on
//! one shard, so its commands may combine any keys.

use base::limits::SLOTS;

use super::Slot;

/// The rule that gives each key of a cluster its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    sharded_dbs: usize,
}

/// The rule of Redis and Valkey, and of a node outside a cluster: no database is unsharded.
impl Default for Sharding {
    fn default() -> Self {
        Sharding::new(usize::MAX)
    }
}

impl Sharding {
    /// `sharded_dbs` is the value of `cluster-databases`.
    pub fn new(sharded_dbs: usize) -> Self {
        Sharding { sharded_dbs }
    }

    #[inline]
    pub fn is_unsharded(self, db: usize) -> bool {
        db >= self.sharded_dbs
    }

    /// Returns the slot of an unsharded database, or `None` for a sharded one. The slot is the
    /// database number with its 14 bits reversed, so that consecutive databases (slots 8192, 4096,
    /// 12288, ...) land on different shards.
    #[inline]
    pub fn slot_of_db(self, db: usize) -> Option<Slot> {
        let unused_bits = u16::BITS - SLOTS.trailing_zeros();
        self.is_unsharded(db).then(|| Slot((db as u16).reverse_bits() >> unused_bits))
    }

    pub fn slot_of(self, db: usize, key: &[u8]) -> Slot {
        self.slot_of_db(db).unwrap_or_else(|| Slot::of_key(key))
    }

    /// How many of the first `databases` are sharded.
    pub fn count_sharded(self, databases: usize) -> usize {
        self.sharded_dbs.min(databases)
    }
}

/// Whether the data files that are being loaded may be those of a standalone server, which knows
/// nothing of unsharded databases.
///
/// Giving keys other slots than they had is safe only before the node has slots or peers. Later,
/// they would land in the slots of other shards, where no client finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conversion {
    Forbidden,
    Allowed,
    /// The files must be rewritten before the node joins a cluster, or it could not restart.
    Needed,
}

impl Conversion {
    /// Call this for contents that only a standalone server can have written. Returns whether they
    /// may be loaded.
    pub fn request(&mut self) -> bool {
        if *self == Conversion::Allowed {
            *self = Conversion::Needed;
        }
        *self == Conversion::Needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsharded_databases_lie_far_apart() {
        let slots = (0..5).map(|db| Sharding::new(1).slot_of(db, b"foo").0);
        assert!(slots.eq([12182, 8192, 4096, 12288, 2048]));
        assert_eq!(Sharding::new(1).slot_of_db(SLOTS + 1), Some(Slot(8192)));
        assert_eq!(Sharding::default().slot_of_db(5), None);
    }
}
