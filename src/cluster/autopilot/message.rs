//! The messages that autopilots exchange, and the autopilot's state in nodes.conf. Both use the
//! format of `base/format.rs`, which has the rules for changing them between releases.
//!
//! Messages may be lost, which is harmless. The *planner*, the node that plans changes for the
//! cluster, keeps asking all nodes for reports, and the next reports show that a message had no
//! effect.

use std::collections::BTreeSet;

use base::format;
use serde::{Deserialize, Serialize};

use super::bootstrap::Acceptor;
use super::local_issues::{DescribedIssue, LocalIssue};
use super::orders::Order;
use super::report::{Report, ReportRequest};
use super::status::{News, TimelineEvent};
use super::switches::Switches;
use crate::protocol::{Cluster, NodeId};

/// A message between two autopilots. `switches` carries the sender's view of the cluster-wide pause
/// and balance switches, which the receiver merges into its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AutopilotMessage {
    /// Requests a report. `news` is `None` if the sender is asking for a command, not as the
    /// planner.
    Ask { question: ReportRequest, switches: Switches, news: Option<News> },
    /// Answers the question with this `nonce`.
    Report { nonce: u64, switches: Switches, report: Box<Report> },
    /// A step that was planned from the report with this `nonce`.
    Order { nonce: u64, order: Order },
    /// Events of the planner for the timeline of the receiver.
    Events { events: Vec<TimelineEvent> },
    /// Informs any node of the switches, and tells the planner that there is work.
    Wake { switches: Switches },
    /// All local health issues of the sender, repeated periodically unless there are none.
    #[serde(rename = "symptoms")]
    LocalIssues {
        #[serde(rename = "symptoms")]
        issues: BTreeSet<LocalIssue>,
        /// The issues that not every release knows by name.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        described: Vec<DescribedIssue>,
    },
    /// A replica asks its primary to commit a configuration without it.
    Release {},
}

/// The state that the autopilot persists across restarts.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    /// This node's Paxos state while it bootstraps a cluster.
    pub(super) acceptor: Acceptor,
    /// Only present in files written by older builds. The switches are now stored with the other
    /// cluster-wide state (`protocol/shared/`).
    #[serde(skip_serializing)]
    pub(super) switches: Switches,
}

impl AutopilotMessage {
    /// Sends the message at once. A message for many nodes goes through the outbox instead.
    pub(super) fn send(&self, to: &[NodeId], cluster: &mut Cluster) {
        cluster.messenger().send_autopilot_message(to, &format::encode(self));
    }
}

impl Stored {
    pub(super) fn parse(text: &str) -> Result<Stored, format::Error> {
        if text.is_empty() { Ok(Stored::default()) } else { format::decode(text.as_bytes()) }
    }

    /// Serializes the state. The result is empty if there is nothing to persist, so that nodes.conf
    /// stays identical to Redis's.
    pub(super) fn text(&self) -> String {
        if *self == Stored::default() {
            return String::new();
        }
        String::from_utf8(format::encode(self)).expect("JSON is UTF-8")
    }
}
