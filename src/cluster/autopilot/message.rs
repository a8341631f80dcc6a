//! The messages between the autopilots of a cluster, and the state of an autopilot in nodes.conf.
//! Both have the format of `base/format.rs`, whose rules say how a release may change them.
//!
//! A message may be lost. The next survey then shows that the message has had no effect.

use std::collections::BTreeSet;

use base::format;
use serde::{Deserialize, Serialize};

use super::founding::Acceptor;
use super::orders::Order;
use super::report::{Question, Report};
use super::status::{Event, News};
use super::switches::Switches;
use super::symptoms::Symptom;
use crate::protocol::{Cluster, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    /// Asks for a report. `news` is missing if the sender asks for a command, not as the planner.
    Ask { question: Question, switches: Switches, news: Option<News> },
    /// Answers the question with this `nonce`.
    Report { nonce: u64, switches: Switches, report: Box<Report> },
    /// A step that was planned from the report with this `nonce`.
    Order { nonce: u64, order: Order },
    /// Events of the planner for the timeline of the receiver.
    Events { events: Vec<Event> },
    /// Tells any node the switches, and tells the planner that there is work.
    Wake { switches: Switches },
    /// All that the sender notices in itself. The sender repeats this unless the set is empty.
    Symptoms { symptoms: BTreeSet<Symptom> },
    /// A replica asks its primary to commit a list of members without this replica.
    Release {},
}

/// What an autopilot must still know after a restart.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    pub(super) acceptor: Acceptor,
    /// Only in a file of a build without shared items.
    #[serde(skip_serializing)]
    pub(super) switches: Switches,
}

impl Message {
    /// Sends the message at once. A message for many nodes goes through the outbox instead.
    pub(super) fn send(&self, to: &[NodeId], cluster: &mut Cluster) {
        cluster.send_autopilot_message(to, &format::encode(self));
    }
}

impl Stored {
    pub(super) fn parse(text: &str) -> Result<Stored, format::Error> {
        if text.is_empty() { Ok(Stored::default()) } else { format::decode(text.as_bytes()) }
    }

    /// The text is empty if there is nothing to keep, so that nodes.conf stays like that of Redis.
    pub(super) fn text(&self) -> String {
        if *self == Stored::default() {
            return String::new();
        }
        String::from_utf8(format::encode(self)).expect("JSON is UTF-8")
    }
}
