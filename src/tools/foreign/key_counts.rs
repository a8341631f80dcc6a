//! The last check of a cutover: the numbers of keys in each database, and between two clusters
//! also in each slot. Both sides include the keys that have expired but are not deleted yet.

use std::collections::{BTreeMap, BTreeSet};

use base::sort::CollectByInserting;

use super::topology::own_slots;
use crate::tool::topology::property;
use crate::tool::{NodeConnection, Result, ToolError, log};

const DIFFERENCES_SHOWN: usize = 5;

/// The numbers of keys by database, and by slot if they were counted that way.
#[derive(Default)]
pub(super) struct KeyCounts(BTreeMap<(u64, Option<u16>), u64>);

impl KeyCounts {
    /// Adds the keys of one primary.
    pub(super) fn add_node(&mut self, node: &mut NodeConnection, by_slot: bool) -> Result<()> {
        let parse = |line: &str| {
            let db = line.strip_prefix("db")?.split_once(':')?.0.parse::<u64>().ok()?;
            Some((db, property(line, "keys")?.parse::<u64>().ok()?))
        };
        for (db, total) in node.ask("INFO keyspace")?.text().lines().filter_map(parse) {
            if by_slot {
                self.add_slots(node, db, total)?;
            } else {
                self.add(db, None, total);
            }
        }
        Ok(())
    }

    fn add_slots(&mut self, node: &mut NodeConnection, db: u64, total: u64) -> Result<()> {
        let slots = Vec::from_iter(
            own_slots(node)?.iter().flat_map(|(span, ())| span.first()..=span.last()),
        );
        node.ask(&format!("SELECT {db}"))?;
        for slot in &slots {
            node.link.outgoing.request(&[
                b"CLUSTER",
                b"COUNTKEYSINSLOT",
                slot.to_string().as_bytes(),
            ]);
        }

        let mut strays = total;
        for slot in slots {
            let count = node.receive()?.text().parse().map_err(|error| node.fatal(error))?;
            self.add(db, Some(slot), count);
            strays = strays.saturating_sub(count);
        }
        if strays > 0 {
            let (host, port) = &node.address;
            log(&format!("Ignoring {strays} keys that {host}:{port} has in slots of other nodes."));
        }
        node.ask("SELECT 0").map(drop)
    }

    fn add(&mut self, db: u64, slot: Option<u16>, count: u64) {
        if count > 0 {
            let sum = self.0.entry((db, slot)).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    pub(super) fn merge_slots(&mut self) {
        for ((db, _), count) in std::mem::take(&mut self.0) {
            self.add(db, None, count);
        }
    }

    /// Compares these counts of the source with those of the standby, and returns their sum.
    pub(super) fn compare(&self, standby: &KeyCounts) -> Result<u64> {
        if self.0 == standby.0 {
            return Ok(self.0.values().copied().fold(0, u64::saturating_add));
        }

        let mut places =
            self.0.keys().chain(standby.0.keys()).collect_by_inserting::<BTreeSet<_>>();
        places.retain(|place| self.0.get(place) != standby.0.get(place));
        let mut message = format!("The key counts differ (differences: {}).", places.len());
        for place @ (db, slot) in places.into_iter().take(DIFFERENCES_SHOWN) {
            let slot = slot.map_or(String::new(), |slot| format!(", slot {slot}"));
            let expected = self.0.get(place).unwrap_or(&0);
            let found = standby.0.get(place).unwrap_or(&0);
            message += &format!(
                "\nDatabase {db}{slot}: the source has {expected}, and the standby {found}."
            );
        }
        Err(ToolError::Fatal(message))
    }
}
