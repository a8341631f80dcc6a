//! Decodes the messages and greetings of peers, which are untrusted. Each field selects its check
//! through a `serde` attribute. The checks for numbers are in `base/bounds.rs`.

use base::bounds::Bounds;
use base::format;
use serde::de::{DeserializeOwned, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::protocol::{Cluster, NodeId, SlotSet};

/// Maximum number of *arrivals* accepted in a report. An arrival is a set of slots that the sender
/// has recently imported, with the node that they came from. Each slot set takes 2 KiB of memory,
/// however short its encoding.
const ARRIVALS_MAX: usize = 1024;

/// Decodes a message from `sender`. If that fails, it counts and logs the error.
pub(super) fn read<T: DeserializeOwned>(
    text: &[u8],
    sender: NodeId,
    cluster: &mut Cluster,
    now_ms: u64,
) -> Option<T> {
    let error = match format::decode_within(text, Bounds::at(cluster.nodes().unix_ms(now_ms))) {
        Ok((value, _)) => return Some(value),
        Err(error) => error,
    };
    cluster.with_peers(|peers, cx| peers.note_unreadable(sender, &error, now_ms, cx.out));
    None
}

/// Reads a value that a later release may have added to its enum. An unknown variant becomes `None`
/// instead of failing the whole message.
pub(super) fn if_known<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Received<T> {
        Known(T),
        Unknown(IgnoredAny),
    }

    match Received::deserialize(input)? {
        Received::Known(value) => Ok(Some(value)),
        Received::Unknown(IgnoredAny) => Ok(None),
    }
}

/// Reads the name of a big or hot key, with its size or its load.
pub(super) fn key_with_amount<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<(String, u64)>, D::Error> {
    #[derive(Deserialize)]
    struct Key(#[serde(deserialize_with = "format::line")] String, u64);

    Ok(Option::deserialize(input)?.map(|Key(name, amount)| (name, amount)))
}

/// Reads the first [`ARRIVALS_MAX`] arrivals, and skips the others.
pub(super) fn arrivals<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Vec<(NodeId, SlotSet)>, D::Error> {
    input.deserialize_seq(Arrivals)
}

/// The `serde` visitor behind [`arrivals`].
struct Arrivals;

impl<'de> Visitor<'de> for Arrivals {
    type Value = Vec<(NodeId, SlotSet)>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of arrivals")
    }

    fn visit_seq<List: SeqAccess<'de>>(self, mut list: List) -> Result<Self::Value, List::Error> {
        let mut arrivals = Vec::new();
        while arrivals.len() < ARRIVALS_MAX {
            let Some(arrival) = list.next_element()? else { return Ok(arrivals) };
            arrivals.push(arrival);
        }
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(arrivals)
    }
}

#[cfg(test)]
mod tests {
    use base::slots::Slot;

    use super::*;
    use crate::autopilot::status::PlanStatus;
    use crate::autopilot::{NodeFacts, SlotMeasurement};
    use crate::planner::{PlanWarning, SlotUse};

    #[test]
    fn a_report_has_single_lines_bounded_numbers_and_few_arrivals() {
        let facts = |text: &str, bytes, count| {
            let arrival = (NodeId::parse(&[b'a'; 40]).unwrap(), SlotSet::from_iter([Slot(5)]));
            let measured = SlotMeasurement {
                slots: vec![SlotUse { slot: Slot(5), bytes, load: bytes }],
                biggest_key: Some((text.into(), 1)),
                hottest_key: Some((text.into(), 2)),
                arrivals: vec![arrival; count],
                ..SlotMeasurement::default()
            };
            NodeFacts {
                failure: Some(text.into()),
                measured: Some(measured),
                ..NodeFacts::default()
            }
        };
        let sent = format::encode(&facts("a\nb", u64::MAX, ARRIVALS_MAX + 2));
        assert_eq!(format::decode(&sent), Ok(facts("a b", 1 << 42, ARRIVALS_MAX)));
    }

    #[test]
    fn a_status_has_single_lines() {
        let status = |text: &str| PlanStatus {
            reason: text.into(),
            warnings: vec![PlanWarning::FailedMigration { error: text.into() }],
            ..PlanStatus::default()
        };
        assert_eq!(format::decode(&format::encode(&status("a\nb"))), Ok(status("a b")));
    }
}
