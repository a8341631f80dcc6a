//! Tests of the entries that a replica gets before it knows the name of its shard.

use base::rng::Rng;
use base::slots::Slot;

use super::{START_MS, bootstrapped};
use crate::protocol::entries::EntrySource;
use crate::protocol::in_flight::{InFlightBatch, KeyNames};
use crate::protocol::{Cluster, ShardId};

const SLOT: Slot = Slot(7);

#[test]
fn a_replica_keeps_the_last_entries_until_it_knows_its_shard() {
    let [mut source, target, mut replica]: [Cluster; 3] = bootstrapped(2);
    let shard = source.me().shard;
    replica.join_shard(ShardId::random(&mut Rng::seeded(1)));
    let to = super::index(&source, &target);
    source.open_slot(SLOT, to);
    for batch in 0..100u8 {
        let keys = KeyNames::new(0, [&[batch][..]].into_iter());
        source.in_flight.set_batch(SLOT, InFlightBatch::new(batch.into(), target.me().id, keys));
        for entry in source.snapshot_entries(0) {
            replica.shard_log().apply_entry(&entry, EntrySource::Primary, START_MS);
        }
    }
    assert_eq!(replica.slots().migrating_to(SLOT), None);
    replica.join_shard(shard);
    assert_eq!([98, 99].map(|key| replica.in_flight.contains(SLOT, 0, &[key])), [false, true]);
    assert_eq!(replica.slots().migrating_to(SLOT), Some(super::index(&replica, &target)));
    replica.set_owner([8], super::index(&replica, &target));
    assert!(replica.slot_states.hidden_slots().contains(Slot(8)));
}
