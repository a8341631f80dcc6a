//! Keeps a node that has missed a change from honoring revoked credentials.
//!
//! A change is acknowledged without the nodes that the primary of slot 0 considers failing. A node
//! is therefore *in doubt* about its items after it has started, joined or been frozen, and while
//! it is cut off from that primary or from the majority. The doubt ends when these nodes confirm
//! that they have the same items. A heartbeat would not do, since it may have waited in a socket.
//!
//! After a start, a join or a freeze, clients wait for the majority's answer, but only briefly,
//! because an operator must be able to reach a node that is alone. The logins that a node accepts
//! while in doubt are checked again when the missed items arrive.

use super::receipts::{Purpose, Survey};
use super::{ItemContext, SharedItems};
use crate::protocol::{ClusterNode, NodeFlags, NodeIndex, Peers};

/// Clients wait for half the node timeout, but at most this long.
const HOLD_MS_MAX: u64 = 2000;
/// A shorter gap between two iterations is no freeze, because an idle event loop sleeps.
const FREEZE_MS_MIN: u64 = 250;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    pub(super) doubt: Option<Doubt>,
    /// When the last event-loop iteration began.
    awake_ms: Option<u64>,
    /// Whether this node has ever known an owner of slots.
    has_joined: bool,
}

#[derive(Debug)]
pub(super) struct Doubt {
    since_ms: u64,
    /// Until when clients wait.
    hold_until_ms: Option<u64>,
    /// Whether changes may still pass this node by.
    is_cut_off: bool,
    pub(super) survey: Survey,
    /// Whether the survey's request must be sent, or sent again.
    pub(super) must_ask: bool,
}

/// Whether a node has been silent for so long that it may soon consider this node failing.
fn is_silent(node: &ClusterNode, node_timeout_ms: u64, now_ms: u64) -> bool {
    let is_ping_late =
        node.ping_sent_ms != 0 && now_ms.saturating_sub(node.ping_sent_ms) > node_timeout_ms / 4;
    !node.is(NodeFlags::MYSELF) && (is_ping_late || node.is(NodeFlags::NOADDR))
}

impl SharedItems {
    /// Whether the requests of clients must wait, because their credentials may be revoked.
    #[inline]
    pub fn holds_clients(&self) -> bool {
        self.catch_up.doubt.as_ref().is_some_and(|doubt| doubt.hold_until_ms.is_some())
    }

    /// Since when this node may have been missing acknowledged changes.
    pub fn in_doubt_since_ms(&self) -> Option<u64> {
        self.catch_up.doubt.as_ref().map(|doubt| doubt.since_ms)
    }

    /// Whether there are signs of cluster-wide users. Other clusters are spared the wait and the
    /// messages.
    fn expects_users(&self) -> bool {
        !self.is_exposed && (self.has_standalone_port || self.items.has_users())
    }

    /// Call this at the start of each event-loop iteration. `knows_owners` says whether any slot
    /// has an owner.
    #[inline]
    pub(crate) fn wake(
        &mut self,
        knows_owners: bool,
        node_timeout_ms: u64,
        peers: &Peers,
        now_ms: u64,
    ) {
        let awake_ms = self.catch_up.awake_ms.replace(now_ms);
        let freeze_ms = (node_timeout_ms / 2).max(FREEZE_MS_MIN);
        let was_away = awake_ms.is_none_or(|awake_ms| now_ms.saturating_sub(awake_ms) > freeze_ms);
        if !was_away && (self.catch_up.has_joined || !knows_owners) {
            return;
        }

        self.catch_up.has_joined |= knows_owners;
        let holds = self.expects_users() && peers.nodes.len() > 1 && !peers.has_left_cluster();
        // A freeze may have begun in the middle of the previous iteration.
        let doubt = self.renew_doubt(awake_ms.unwrap_or(now_ms), peers, now_ms);
        if holds {
            doubt.hold_until_ms.get_or_insert(now_ms + (node_timeout_ms / 2).min(HOLD_MS_MAX));
        }
    }

    /// Begins a doubt, or discards the answers that the present one has got.
    #[cold]
    fn renew_doubt(&mut self, since_ms: u64, peers: &Peers, now_ms: u64) -> &mut Doubt {
        let survey = self.new_survey(Purpose::CatchUp, &peers.nodes, now_ms);
        let doubt = match self.catch_up.doubt.take() {
            Some(doubt) => Doubt { survey, must_ask: true, ..doubt },
            None => {
                Doubt { since_ms, hold_until_ms: None, is_cut_off: false, survey, must_ask: true }
            }
        };
        self.is_due = true;
        self.catch_up.doubt.insert(doubt)
    }

    /// Notices when this node is cut off, asks for confirmations, and evaluates them.
    pub(super) fn poll_catch_up(&mut self, peers: &mut Peers, cx: ItemContext<'_>) {
        let answers = |node: &ClusterNode| !is_silent(node, cx.node_timeout_ms, cx.now_ms);
        let is_in_contact = |index: NodeIndex| answers(&peers.nodes[index]);
        let is_cut_off = !cx.electorate(&peers.nodes).has_majority(is_in_contact)
            || !cx.writer.is_none_or(is_in_contact);
        if is_cut_off != self.catch_up.doubt.as_ref().is_some_and(|doubt| doubt.is_cut_off) {
            self.renew_doubt(cx.now_ms, peers, cx.now_ms).is_cut_off = is_cut_off;
        }

        let Some(mut doubt) = self.catch_up.doubt.take() else { return };
        let asks = self.expects_users() && !peers.has_left_cluster();
        let needs_answers = !is_cut_off || doubt.hold_until_ms.is_some();
        if asks && needs_answers && (doubt.must_ask || doubt.survey.digest != self.digest) {
            doubt.survey.digest = self.digest;
            doubt.must_ask = false;
            doubt.survey.ask(answers, peers);
        }

        let nodes = &peers.nodes;
        let agrees = |node: &ClusterNode| {
            if asks { doubt.survey.is_confirmed_by(node) } else { self.has_items_of(&node.id) }
        };
        let counts = |index: NodeIndex| {
            index == nodes.myself() || nodes[index].ignores_messages() || agrees(&nodes[index])
        };
        // The only voter of a cluster may have been replaced while it was away.
        let has_witness = nodes.len() == 1
            || nodes.iter().any(|(index, _)| index != nodes.myself() && counts(index));
        let has_majority = has_witness && cx.electorate(nodes).has_majority(counts);
        let is_settled = self.catch_up.has_joined && !is_cut_off;
        if has_majority && is_settled && cx.writer.is_none_or(counts) {
            return;
        }

        doubt.hold_until_ms.take_if(|until_ms| has_majority || cx.now_ms >= *until_ms);
        self.catch_up.doubt = Some(doubt);
    }
}
