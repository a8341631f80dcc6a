//! Warns about nodes whose configuration differs. After a failover or a slot move, clients would
//! see different behaviour or permissions.

use std::collections::BTreeMap;
use std::fmt::Write;

use base::format;
use base::sort::CompactSort;
use serde::{Deserialize, Serialize};

use crate::planner::PlanWarning;

/// Maximum number of settings read from one summary. Like the limit below, it bounds the work and
/// the amount of text that a peer can cause.
const ITEMS_MAX: usize = 64;
const WARNINGS_MAX: usize = 32;

/// The settings that should be equal on all nodes, as `name=value` words. A node omits those that
/// do not apply to it. They are kept in one string so that comparing two nodes is one comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigSummary {
    #[serde(deserialize_with = "format::line")]
    text: String,
}

impl ConfigSummary {
    /// Adds a setting. `value` is visible to all nodes and to anyone who can read the autopilot's
    /// status, so it must not be a secret. It must not contain spaces.
    pub fn add(&mut self, name: &str, value: impl std::fmt::Display) {
        write!(self.text, "{name}={value} ").expect("a string takes any text");
    }

    fn items(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.split(' ').take(ITEMS_MAX).filter_map(|item| item.split_once('='))
    }
}

/// The nodes that share a summary or a value.
#[derive(Clone, Copy)]
struct Holders<'a> {
    count: usize,
    /// The name of one of these nodes.
    example: &'a str,
}

/// Returns one warning for each setting that has several values. `nodes` yields the name and the
/// summary of each node.
pub(super) fn warnings<'a>(
    nodes: impl Iterator<Item = (&'a str, &'a ConfigSummary)>,
) -> Vec<PlanWarning> {
    // Most nodes have identical summaries, so group them first and parse each summary only once.
    let mut setups: BTreeMap<&ConfigSummary, Holders<'_>> = BTreeMap::new();
    for (example, setup) in nodes {
        setups.entry(setup).or_insert(Holders { count: 0, example }).count += 1;
    }

    // For each setting, count the nodes that have each value.
    let mut items: BTreeMap<&str, BTreeMap<&str, Holders<'_>>> = BTreeMap::new();
    for (setup, holders) in setups {
        for (name, value) in setup.items() {
            let values = items.entry(name).or_default();
            values.entry(value).or_insert(Holders { count: 0, ..holders }).count += holders.count;
        }
    }

    let differing = items.into_iter().filter(|(_, values)| values.len() > 1);
    differing.take(WARNINGS_MAX).map(|(name, values)| warning(name, values)).collect()
}

/// The warning about the setting `name`. The rarest value comes first, because it is
/// probably the wrong one.
fn warning(name: &str, values: BTreeMap<&str, Holders<'_>>) -> PlanWarning {
    let mut values: Vec<_> = values.into_iter().collect();
    values.compact_sort_by_key(|(_, holders)| holders.count);
    let values = values.into_iter().map(|(value, holders)| (value, holders.example, holders.count));
    PlanWarning::different_setting(name, values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_rarest_value_first_and_ignores_missing_ones() {
        let texts = ["a=1 b=1 c=", "a=1 c=", "a=2 b=1 c=", "a=1 b=1 c="];
        let setups = texts.map(|text| ConfigSummary { text: text.into() });
        let found = warnings(["w", "x", "y", "z"].into_iter().zip(&setups));
        assert_eq!(
            Vec::from_iter(found.iter().map(PlanWarning::to_string)),
            [r#"The nodes differ in a: "2" on y, "1" on w and 2 more."#]
        );
    }
}
