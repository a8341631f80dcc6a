//! The messages between the autopilots of a cluster, and the state of an autopilot in nodes.conf.
//! A message may be lost. The next survey then shows that the message has had no effect.

use super::founding::Acceptor;
use super::orders::Order;
use super::report::{Question, Report};
use super::status::{Event, News};
use super::switches::Switches;
use crate::base::bounds::Bounds;
use crate::cluster::words::{Words, enum_words, struct_words};
use crate::cluster::{Cluster, NodeId};

#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// A replica asks its primary to commit a list of members without this replica.
    Release {},
}

/// What an autopilot must still know after a restart.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) acceptor: Acceptor,
    pub(super) switches: Switches,
}

struct_words!(Stored { acceptor, switches });
enum_words!(Message {
    "ask" => Ask { question, switches, news },
    "report" => Report { nonce, switches, report },
    "order" => Order { nonce, order },
    "events" => Events { events },
    "wake" => Wake { switches },
    "release" => Release {},
});

impl Message {
    /// Reads and checks the message of a peer.
    pub(super) fn parse(text: &[u8], now_ms: u64) -> Option<Message> {
        Message::from_peer(text, Bounds::at(now_ms)).map(|(message, _)| message)
    }

    pub(super) fn text(&self) -> Vec<u8> {
        self.to_text()
    }

    /// Sends the message at once. A message for many nodes goes through the outbox instead.
    pub(super) fn send(&self, to: &[NodeId], cluster: &mut Cluster) {
        cluster.send_autopilot_message(to, &self.text());
    }
}

impl Stored {
    pub(super) fn parse(text: &str) -> Option<Stored> {
        if text.is_empty() {
            return Some(Stored::default());
        }
        Stored::from_peer(text.as_bytes(), Bounds::OWN).map(|(stored, _)| stored)
    }

    /// The text is empty if there is nothing to keep, so that nodes.conf stays like that of Redis.
    pub(super) fn text(&self) -> String {
        if *self == Stored::default() {
            return String::new();
        }
        String::from_utf8_lossy(&self.to_text()).into()
    }
}
