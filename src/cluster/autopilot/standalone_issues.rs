//! The health issues of a standalone server, which has no autopilot to keep the list for it.

use std::collections::BTreeSet;

use super::health_issues::{HealthIssue, IssueCause};
use super::local_issues::{LocalIssue, OwnIssues};

/// The current health issues of a node that is in no cluster or failover group.
#[derive(Debug, Default)]
pub struct StandaloneIssues {
    own: OwnIssues,
    list: BTreeSet<HealthIssue>,
}

impl StandaloneIssues {
    /// All issues, most severe first.
    pub fn iter(&self) -> impl Iterator<Item = &HealthIssue> {
        self.list.iter()
    }

    /// Recomputes the list from the conditions that are `present` now, and logs its changes.
    pub fn update(&mut self, present: Vec<LocalIssue>, now_ms: u64) {
        let mut list = BTreeSet::new();
        // There is no failure detector whose verdict would have to come first.
        for issue in self.own.update(present, 0, now_ms) {
            list.insert(HealthIssue::new(IssueCause::Local(issue)));
        }

        for ended in self.list.difference(&list) {
            log::info!("Health: Cleared: {ended}");
        }
        for begun in list.difference(&self.list) {
            log::warn!("Health: {begun}");
        }
        self.list = list;
    }
}
