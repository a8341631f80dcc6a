//! The problems that no step of a plan solves, and the sentences in which operators read them.

use std::fmt;

use base::format;
use base::limits::SLOTS;
use base::numbers::bytes_to_human;
use base::slots::Slot;
use serde::{Deserialize, Deserializer, Serialize};

/// Names and values of settings are cut to this many characters.
const SETTING_CHARS_MAX: usize = 64;
/// A warning about a setting shows at most this many of its values.
const SETTING_VALUES_MAX: usize = 4;

/// A problem that needs an operator. Nodes appear by name, since the receiver may not know them.
///
/// A release may add variants, because each warning travels together with its sentence
/// (`autopilot/warnings.rs`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanWarning {
    LostSlots(SlotLoss),
    /// A shard without known slots is down, and may have imported some before it failed.
    SilentShard {
        #[serde(deserialize_with = "format::line")]
        node: String,
    },
    /// `count` shards lack a replica.
    ShortShards {
        count: usize,
    },
    /// A shard has too few voters to elect a primary.
    TooFewVoters {},
    /// Nodes of one shard are in the same failure domain, and only a spare could change that.
    SharedDomain {},
    /// Too many nodes of one shard are in the same zone.
    ShardInZone(ZoneShare),
    /// Too many primaries are in the same zone.
    PrimariesInZone(ZoneShare),
    /// A key is bigger than the share of a shard.
    BigKey(KeyOnNode),
    /// A key gets more commands than a shard should.
    HotKey(KeyOnNode),
    /// The keys of a shard that is being dissolved do not fit into the other shards.
    NoRoom {
        needed_bytes: u64,
        room_bytes: u64,
    },
    /// A slot does not fit into the node that should receive it.
    NoRoomForSlot {
        #[serde(deserialize_with = "format::line")]
        node: String,
        slot: Slot,
    },
    /// A step keeps failing. `step` is its [reason](super::Step::reason).
    FailingStep {
        #[serde(deserialize_with = "format::line")]
        step: String,
        #[serde(default, deserialize_with = "format::optional_line")]
        error: Option<String>,
    },
    /// A node has reported that one of the planner's migrations has just failed.
    FailedMigration {
        #[serde(deserialize_with = "format::line")]
        error: String,
    },
    /// The nodes have several values for a setting. The rarest comes first.
    DifferentSetting {
        #[serde(deserialize_with = "format::line")]
        name: String,
        values: Vec<SettingValue>,
    },
    /// A warning of another release, of which this one understands only the topic.
    #[serde(skip)]
    Described {
        topic: WarningTopic,
        sentence: String,
    },
}

/// The distinctions between warnings on which decisions depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningTopic {
    /// Keys are lost, which is a critical alert.
    LostSlots,
    /// A single key stands out. Only a plan that examines the slots can tell.
    Key,
    #[serde(other)]
    Other,
}

/// Slots whose keys are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotLoss {
    pub count: usize,
    /// Whether some of them have no owner.
    pub has_unowned: bool,
    /// The primaries of the shards that own the others.
    #[serde(deserialize_with = "primaries")]
    pub primaries: Vec<String>,
}

/// `count` of `total` nodes are in `zone`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ZoneShare {
    pub count: usize,
    pub total: usize,
    #[serde(deserialize_with = "format::line")]
    pub zone: String,
}

/// The quoted name of a key, and the primary that has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyOnNode {
    #[serde(deserialize_with = "format::line")]
    pub key: String,
    #[serde(deserialize_with = "format::line")]
    pub node: String,
}

/// A value of a setting, which `node` and `others` further nodes have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SettingValue {
    #[serde(deserialize_with = "format::line")]
    pub value: String,
    #[serde(deserialize_with = "format::line")]
    pub node: String,
    pub others: usize,
}

/// Reads the names of primaries with slots, of which there cannot be more than slots.
fn primaries<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let mut names = format::lines(input)?;
    names.truncate(SLOTS);
    Ok(names)
}

impl PlanWarning {
    /// Creates a [`PlanWarning::DifferentSetting`] without the parts that it would not show.
    /// `values` yields each value, a node that has it, and the number of all nodes that have it.
    pub(crate) fn different_setting<'a>(
        name: &str,
        values: impl Iterator<Item = (&'a str, &'a str, usize)>,
    ) -> PlanWarning {
        let shorten = |text: &str| text.chars().take(SETTING_CHARS_MAX).collect();
        // One more value tells the reader that there are others.
        let values = values.take(SETTING_VALUES_MAX + 1).map(|(value, node, count)| SettingValue {
            value: shorten(value),
            node: node.into(),
            others: count - 1,
        });
        PlanWarning::DifferentSetting { name: shorten(name), values: values.collect() }
    }

    pub fn topic(&self) -> WarningTopic {
        match self {
            Self::LostSlots(_) => WarningTopic::LostSlots,
            Self::BigKey(_) | Self::HotKey(_) => WarningTopic::Key,
            Self::Described { topic, .. } => *topic,
            Self::SilentShard { .. }
            | Self::ShortShards { .. }
            | Self::TooFewVoters {}
            | Self::SharedDomain {}
            | Self::ShardInZone(_)
            | Self::PrimariesInZone(_)
            | Self::NoRoom { .. }
            | Self::NoRoomForSlot { .. }
            | Self::FailingStep { .. }
            | Self::FailedMigration { .. }
            | Self::DifferentSetting { .. } => WarningTopic::Other,
        }
    }
}

const ZONE_ADVICE: &str =
    "so losing that zone would cause an outage. Spread the nodes over more zones.";
const KEY_ADVICE: &str = "No move evens that out.";

impl fmt::Display for PlanWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostSlots(loss) => write!(
                f,
                "{loss}. Restore a volume, or go on without them: CLUSTER AUTOPILOT REPLACE-LOST."
            ),
            Self::SilentShard { node } => write!(
                f,
                "The shard of {node} is down, and may have taken slots. Start it. If it is gone \
                 for good, send CLUSTER FORGET for its nodes."
            ),
            Self::ShortShards { count } => {
                write!(f, "Shards that lack a replica: {count}. Start another node.")
            }
            Self::TooFewVoters {} => f.write_str(
                "A shard cannot fail over by itself. That needs three shards, or three nodes in \
                 the shard.",
            ),
            Self::SharedDomain {} => f.write_str(
                "Nodes of one shard may fail together. Start a spare to move them apart.",
            ),
            Self::ShardInZone(ZoneShare { count, total, zone }) => {
                write!(f, "{count} of the {total} nodes of a shard are in {zone}, {ZONE_ADVICE}")
            }
            Self::PrimariesInZone(ZoneShare { count, total, zone }) => {
                write!(f, "{count} of the {total} primaries are in {zone}, {ZONE_ADVICE}")
            }
            Self::BigKey(KeyOnNode { key, node }) => write!(
                f,
                "The key {key} on {node} is bigger than the share of a shard. {KEY_ADVICE}"
            ),
            Self::HotKey(KeyOnNode { key, node }) => {
                write!(f, "The key {key} on {node} is busier than a shard should be. {KEY_ADVICE}")
            }
            Self::NoRoom { needed_bytes, room_bytes } => write!(
                f,
                "The other shards have no room: the keys need {}, and maxmemory leaves {}.",
                bytes_to_human(*needed_bytes),
                bytes_to_human(*room_bytes)
            ),
            Self::NoRoomForSlot { node, slot } => {
                write!(f, "The maxmemory of {node} has no room for slot {}.", slot.0)
            }
            Self::FailingStep { step, error } => {
                let error = error.as_deref().unwrap_or("The server log of the node may say why");
                let error = error.trim_end_matches('.');
                write!(f, "This step fails again and again: {step} {error}.")
            }
            Self::DifferentSetting { name, values } => write_setting(name, values, f),
            Self::FailedMigration { error: sentence } | Self::Described { sentence, .. } => {
                f.write_str(sentence)
            }
        }
    }
}

fn write_setting(name: &str, values: &[SettingValue], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let describe = |SettingValue { value, node, others }: &SettingValue| match others {
        0 => format!("\"{value}\" on {node}"),
        _ => format!("\"{value}\" on {node} and {others} more"),
    };
    let mut parts: Vec<String> = values.iter().take(SETTING_VALUES_MAX).map(describe).collect();
    if values.len() > SETTING_VALUES_MAX {
        parts.push("and other values".into());
    }
    write!(f, "The nodes differ in {name}: {}.", parts.join(", "))
}

/// A sentence without its full stop.
impl fmt::Display for SlotLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sources = Vec::new();
        if self.has_unowned {
            sources.push("no owner".to_owned());
        }
        for primary in &self.primaries {
            sources.push(format!("no node of the shard of {primary} has them"));
        }
        write!(f, "The keys of {} slots are lost ({})", self.count, sources.join(", "))
    }
}
