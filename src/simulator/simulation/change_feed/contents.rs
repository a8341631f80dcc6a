//! Compares data between deployments of different shapes.

use std::collections::BTreeMap;

use base::slots::SlotSet;
use cluster::ServiceState;
use commands::debug::value_digest;
use engine::core::Core;
use storage::keyspace::Sharding;
use storage::value::list::Direction;
use storage::value::stream::Id;
use storage::value::{Record, ValueRef};

use crate::simulation::Nodes;

/// The keys of a deployment, including those that have expired but are not deleted yet.
#[derive(Default)]
pub struct Contents {
    /// A description of each value, by database and key.
    values: BTreeMap<(usize, String), String>,
    sharding: Sharding,
    /// The feed pauses while a slot is being migrated key by key. As in Redis, old files can leave
    /// a slot in that state for good.
    pub open_slots: SlotSet,
}

impl Contents {
    pub fn of_node(core: &Core) -> Contents {
        let mut contents = Contents::default();
        contents.add(core);
        contents
    }

    pub fn of_primaries(nodes: &Nodes) -> Contents {
        let mut contents = Contents::default();
        for node in nodes.deployed() {
            nodes.look(node, |server| {
                if !server.core.is_replica() {
                    contents.add(&server.core);
                }
            });
        }
        contents
    }

    fn add(&mut self, core: &Core) {
        self.sharding = core.keyspace.sharding();
        let mut served = None;
        if let Some(cluster) = &core.cluster {
            let states = cluster.slot_states();
            served = Some(states.select(|state| state.service == ServiceState::Served));
            for (slot, _) in cluster.slots().migrating() {
                self.open_slots.insert(slot);
            }
        }

        for db in 0..core.keyspace.databases() {
            for record in core.keyspace.db(db).iter() {
                let slot = self.sharding.slot_of(db, record.key());
                if served.as_ref().is_none_or(|served| served.contains(slot)) {
                    let key = String::from_utf8_lossy(record.key()).into_owned();
                    self.values.insert((db, key), describe(record));
                }
            }
        }
    }

    /// Returns the first key in which `copy` differs.
    pub fn compare(&self, copy: &Contents) -> Result<(), String> {
        for name @ (db, key) in self.values.keys().chain(copy.values.keys()) {
            let slot = self.sharding.slot_of(*db, key.as_bytes());
            let expected = self.values.get(name);
            let found = copy.values.get(name);
            if expected != found && !self.open_slots.contains(slot) {
                return Err(format!("{name:?} of slot {} is {found:?}, not {expected:?}", slot.0));
            }
        }
        Ok(())
    }
}

/// The elements of a list, even if it is hidden.
pub fn read_list(core: &Core, (db, key): &(usize, String)) -> Vec<String> {
    let record = core.keyspace.peek_stored(*db, &core.keyspace.key(key.as_bytes()));
    let mut values = Vec::new();
    if let Some(ValueRef::List(list)) = record.map(Record::value) {
        list.walk(0, Direction::Forward, |element| {
            values.push(element.bytes(&mut itoa::Buffer::new()).escape_ascii().to_string());
            false
        });
    }
    values
}

/// The digest of DEBUG DIGEST-VALUE, and what it leaves out: expiry times and consumer groups.
fn describe(record: &Record) -> String {
    let mut details = Vec::new();
    match record.value() {
        ValueRef::Hash(hash) => {
            details.extend(hash.entries().filter_map(|entry| Some(format!("{:?}", entry.2?))));
        }
        ValueRef::Set(set) => {
            details.extend(set.entries().filter_map(|entry| Some(format!("{:?}", entry.1?))));
        }
        ValueRef::Stream(stream) => {
            for (name, group) in stream.groups() {
                let pending = Vec::from_iter(group.pending_from(Id::MIN).map(|(id, _)| id));
                details.push(format!("{} {:?} {pending:?}", name.escape_ascii(), group.last_id));
            }
        }
        _ => {}
    }

    details.sort();
    format!("{:x?} {:?} {details:?}", &value_digest(record)[..8], record.expire_at())
}
