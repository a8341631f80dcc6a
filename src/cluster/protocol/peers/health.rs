//! Failure detection.
//!
//! This node pings silent nodes, and marks one that does not answer as PFAIL. Once a majority of
//! the voters has recently reported the same, PFAIL becomes FAIL and is broadcast. FAIL is cleared
//! when the node answers again, but for a primary with slots only after a delay that lets a replica
//! take over.
//!
//! The *voters* are the primaries with slots. Where those are too few, or a shard elects its own
//! primary, the nodes of the shard report failures too; `leaders/electorate.rs` has the rules.

use super::PeersContext;
use crate::protocol::wire::{Heartbeat, PacketBody};
use crate::protocol::{
    ClusterNode, ClusterSettings, NodeFlags, NodeId, NodeIndex, Outbox, Peers, Todo,
};

/// How long a failure report is valid, in node timeouts (Redis: CLUSTER_FAIL_REPORT_VALIDITY_MULT).
const REPORT_VALIDITY: u64 = 2;

/// Minimum time that a primary with slots stays in FAIL, in node timeouts. In this time a replica
/// can take over (Redis: CLUSTER_FAIL_UNDO_TIME_MULT).
const FAIL_UNDO: u64 = 2;

/// Number of cron runs from one ping of a random node to the next.
const RANDOM_PING_TICKS: u64 = 10;

/// Number of random nodes to choose from. The node with the oldest pong gets the ping.
const RANDOM_PING_DRAWS: usize = 5;

/// Maximum ping interval between nodes that fail over without the help of other shards (Redis:
/// SENTINEL_PING_PERIOD). It matters because the node timeout only starts at a ping.
const NEAR_PING_MS: u64 = 1000;

/// A due ping is delayed by at most `1 / PING_SPREAD` of the ping interval.
const PING_SPREAD: u64 = 10;

/// In each cron run, a due ping is sent with a probability of `1 / PING_CHANCE`.
const PING_CHANCE: u64 = 8;

/// Minimum time limit for a handshake. The usual limit is the node timeout.
const HANDSHAKE_MS_MIN: u64 = 1000;

impl Peers {
    // ---- pings

    /// Opens and closes links, pings nodes, and marks unresponsive ones as PFAIL (Redis:
    /// clusterCron). Returns whether any node was newly marked.
    pub fn tick(&mut self, now_ms: u64, is_loading: bool, cx: &mut PeersContext) -> bool {
        self.ticks += 1;
        self.close_full_links(cx.settings);

        self.pfail_nodes = 0;
        for index in self.nodes.indexes() {
            self.reconnect(index, now_ms, cx);
        }
        if self.ticks.is_multiple_of(RANDOM_PING_TICKS) && !self.disabled.random_ping {
            self.ping_random(now_ms);
        }

        let mut has_new_pfail = false;
        for index in self.nodes.indexes() {
            has_new_pfail |= self.check_health(index, now_ms, cx);
            self.fail_if_address_is_lost(index, now_ms, cx);
        }

        self.check_first_place(is_loading, cx);
        self.find_replacements(now_ms, cx);
        has_new_pfail
    }

    /// Opens a missing link to a node. Removes the node if its handshake took too long. Also counts
    /// the nodes in PFAIL (Redis: clusterNodeCronHandleReconnect).
    fn reconnect(&mut self, index: NodeIndex, now_ms: u64, cx: &mut PeersContext) {
        let node = &self.nodes[index];
        self.pfail_nodes += usize::from(node.is(NodeFlags::PFAIL));
        let has_no_address = node.is(NodeFlags::NOADDR);
        if node.is(NodeFlags::MYSELF) || (has_no_address && node.hostname.is_empty()) {
            return;
        }

        let handshake_ms = cx.settings.node_timeout_ms.max(HANDSHAKE_MS_MIN);
        if node.in_handshake() && now_ms.saturating_sub(node.created_ms) > handshake_ms {
            self.remove(index, cx.out);
            return;
        }

        self.stop_slow_dialing(index, now_ms, cx.settings);
        if self.nodes[index].link.is_none() {
            self.connect(index, now_ms);
        }
    }

    /// Draws a few random nodes, and pings the one whose last pong is oldest.
    fn ping_random(&mut self, now_ms: u64) {
        let mut chosen: Option<NodeIndex> = None;
        for _ in 0..RANDOM_PING_DRAWS {
            let Some(index) = self.nodes.random(&mut self.rng) else { return };
            let node = &self.nodes[index];
            let is_excluded = node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
            if node.link.is_none() || node.ping_sent_ms != 0 || is_excluded {
                continue;
            }
            if chosen.is_none_or(|best| node.pong_received_ms < self.nodes[best].pong_received_ms) {
                chosen = Some(index);
            }
        }
        if let Some(link) = chosen.and_then(|index| self.nodes[index].link) {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
        }
    }

    /// Whether a ping is due after a node has been silent for `silent_ms`.
    ///
    /// Gossip gives all nodes roughly the same information, so in Redis they all ping a silent node
    /// at the same moment. We add a random delay instead: once the first ping is answered, gossip
    /// makes the others unnecessary.
    fn is_due(&mut self, node: NodeIndex, silent_ms: u64, cx: &PeersContext) -> bool {
        let settings = cx.settings;
        let is_near = settings.is_group() || cx.electorate(&self.nodes).members_watch(node);
        let interval_ms = match settings.ping_interval_ms {
            0 if is_near => NEAR_PING_MS.min(settings.node_timeout_ms / 2),
            0 => settings.node_timeout_ms / 2,
            interval_ms => interval_ms,
        };
        silent_ms > interval_ms
            && (silent_ms > interval_ms + interval_ms / PING_SPREAD
                || self.rng.below(PING_CHANCE) == 0)
    }

    /// Pings a silent node. If no answer comes, closes the link to force a reconnect. After the
    /// node timeout, marks the node as PFAIL. Returns whether the node was marked.
    fn check_health(&mut self, index: NodeIndex, now_ms: u64, cx: &mut PeersContext) -> bool {
        let timeout_ms = cx.settings.node_timeout_ms;
        let node = &self.nodes[index];
        // Unlike in Redis, a node in NOADDR is checked, too, and fails like any silent node.
        if node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE) {
            return false;
        }

        let has_pending_ping = node.ping_sent_ms != 0;
        let ping_delay_ms = now_ms.saturating_sub(node.ping_sent_ms);
        let data_delay_ms = now_ms.saturating_sub(node.data_received_ms);
        let silent =
            has_pending_ping && ping_delay_ms > timeout_ms / 2 && data_delay_ms > timeout_ms / 2;
        // Packets on the inbound link do not prove that the outbound link works. But a ping can be
        // queued behind Pub/Sub messages for a long time, so a link only counts as stuck if its
        // buffer is empty.
        let is_stuck = |link| {
            let is_drained = self.links.get(link).is_some_and(|link| link.queued_bytes == 0);
            has_pending_ping && ping_delay_ms > timeout_ms && is_drained
        };
        if let Some(link) = node.link.filter(|&link| silent || is_stuck(link)) {
            let opened_ms = self.links.get(link).map_or(now_ms, |link| link.created_ms);
            // Wait one node timeout for an answer on a new link.
            if now_ms.saturating_sub(opened_ms) > timeout_ms {
                self.close_link(link);
            }
        }

        let silent_ms = now_ms.saturating_sub(self.nodes[index].pong_received_ms);
        let due = !has_pending_ping && self.is_due(index, silent_ms, cx);
        let node = &self.nodes[index];
        if due && let Some(link) = node.link {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
            return false;
        }

        // Any packet shows that the node works, not only a pong.
        let fails = has_pending_ping
            && ping_delay_ms.min(data_delay_ms) > Self::patience_ms(node, cx.settings);
        if !fails || node.is(NodeFlags::FAILING) {
            return false;
        }

        self.nodes.set_flags(index, NodeFlags::PFAIL, true);
        log::trace!("*** NODE {} possibly failing", self.nodes[index].id);
        self.pfail_nodes += 1;
        self.mark_failing_if_needed(index, now_ms, cx);
        self.report_to_replicas(index, now_ms, cx);
        true
    }

    /// How long a node may be silent before it is marked as PFAIL.
    ///
    /// The node timeout allows for slow nodes and networks, but a refused connection shows that the
    /// process has exited. A failover group then waits only long enough for a quick restart. A
    /// cluster keeps Redis's timing.
    pub fn patience_ms(node: &ClusterNode, settings: &ClusterSettings) -> u64 {
        settings.node_timeout_ms / if node.is_refusing && settings.is_group() { 2 } else { 1 }
    }

    /// Reports a failing primary to its replicas immediately, so that they can collect a majority
    /// of reports without waiting for the next heartbeats.
    fn report_to_replicas(&mut self, failing: NodeIndex, now_ms: u64, cx: &mut PeersContext) {
        let reports = self.nodes.me().is_primary()
            || cx.electorate(&self.nodes).votes_beside(self.nodes.myself(), failing);
        if reports && cx.routing.owns_slots(failing) {
            self.inform_replicas(failing, now_ms);
        }
    }

    // ---- reports

    /// Removes expired failure reports about a node. Returns the number of remaining reports. Each
    /// primary has at most one (Redis: clusterNodeFailureReportsCount).
    pub fn count_failure_reports(
        &mut self,
        index: NodeIndex,
        now_ms: u64,
        settings: &ClusterSettings,
    ) -> usize {
        let valid_ms = settings.node_timeout_ms.saturating_mul(REPORT_VALIDITY);
        let reports = &mut self.nodes[index].failure_reports;
        reports.retain(|report| now_ms.saturating_sub(report.at_ms) <= valid_ms);
        reports.len()
    }

    /// Marks a node as FAIL and informs all nodes, if this node and the majority of primaries do
    /// not reach the node (Redis: markNodeAsFailingIfNeeded).
    pub(super) fn mark_failing_if_needed(
        &mut self,
        index: NodeIndex,
        now_ms: u64,
        cx: &mut PeersContext,
    ) {
        if !self.nodes[index].is(NodeFlags::PFAIL) || self.nodes[index].has_failed() {
            return;
        }

        // Counting visits every report, so skip it while there are too few for a majority.
        let reporters_max = self.nodes[index].failure_reports.len() + 1;
        let electorate = cx.electorate(&self.nodes);
        let is_for_shard = electorate.is_small() || electorate.members_watch(index);
        if reporters_max < electorate.majority() && !is_for_shard {
            return;
        }

        self.count_failure_reports(index, now_ms, cx.settings);
        let reports = self.nodes[index].failure_reports.iter().map(|report| report.reporter);
        let reporters: Vec<NodeId> = reports.chain([self.nodes.me().id]).collect();
        if !cx.electorate(&self.nodes).confirms_failure(index, &reporters) {
            return;
        }

        let id = self.nodes[index].id;
        let name = &self.nodes[index].human_name;
        log::info!("Marking node {id} ({name}) as failing (quorum reached).");
        self.set_failed(index, now_ms, cx.out);
        if self.may_announce_failure(index) {
            self.send_to_all(PacketBody::Fail(id));
        }
    }

    /// Whether this node should broadcast FAIL. When many primaries fail together, each of their
    /// replicas detects all the failures, and the number of packets would be cubic in the cluster
    /// size. A replica therefore announces at most one failure of another shard per cron run.
    fn may_announce_failure(&mut self, failed: NodeIndex) -> bool {
        // The `+ 1` keeps `tick` distinct from the initial `announced_tick` of 0.
        let tick = self.ticks + 1;
        let is_failing = |replica| self.nodes[replica].is(NodeFlags::FAILING);
        self.nodes.me().replica_of.is_none_or(|primary| primary == failed)
            || self.nodes.replicas_of(failed).all(is_failing)
            || std::mem::replace(&mut self.announced_tick, tick) != tick
    }

    /// Turns PFAIL into FAIL in this node's table, without telling the other nodes.
    pub(super) fn set_failed(&mut self, index: NodeIndex, now_ms: u64, out: &mut Outbox) {
        self.nodes
            .edit(index, |node| node.flags = (node.flags - NodeFlags::PFAIL) | NodeFlags::FAIL);
        self.nodes[index].fail_ms = now_ms;
        out.mark(Todo::UPDATE_STATE | Todo::FAILOVER);
    }

    /// Processes a FAIL packet: a known node reports that another node has failed.
    pub(crate) fn on_fail(
        &mut self,
        sender: NodeIndex,
        about: NodeId,
        now_ms: u64,
        out: &mut Outbox,
    ) {
        let Some(failing) = self.nodes.find(&about) else { return };
        if self.nodes[failing].is(NodeFlags::FAIL | NodeFlags::MYSELF) {
            return;
        }
        let from = &self.nodes[sender];
        let node = &self.nodes[failing];
        log::info!(
            "FAIL message received from {} ({}) about {about} ({})",
            from.id,
            from.human_name,
            node.human_name
        );
        self.set_failed(failing, now_ms, out);
    }

    /// Processes a pong, which shows that the node is up.
    pub(super) fn note_pong(&mut self, index: NodeIndex, now_ms: u64, cx: &mut PeersContext) {
        let node = &mut self.nodes[index];
        node.pong_received_ms = now_ms;
        let ping_ms = std::mem::take(&mut node.ping_sent_ms);
        let has_returned =
            ping_ms != 0 && now_ms.saturating_sub(ping_ms) > cx.settings.node_timeout_ms / 2;
        if node.is(NodeFlags::PFAIL) {
            self.nodes.set_flags(index, NodeFlags::PFAIL, false);
            cx.out.mark(Todo::UPDATE_STATE);
        } else if node.has_failed() {
            self.clear_failure_if_needed(index, has_returned, now_ms, cx);
        }
    }

    /// Clears FAIL for a node that answers again (Redis: clearNodeFailureIfNeeded).
    ///
    /// A primary with slots stays in FAIL for [`FAIL_UNDO`], so that a replica can take over first.
    /// That delay is not needed in quorum mode: if such a primary `has_returned` after a silence,
    /// this node may have been the one that was cut off.
    fn clear_failure_if_needed(
        &mut self,
        index: NodeIndex,
        has_returned: bool,
        now_ms: u64,
        cx: &mut PeersContext,
    ) {
        let undo_ms = cx.settings.node_timeout_ms.saturating_mul(FAIL_UNDO);
        let serves = cx.routing.owns_slots(index);
        let node = &self.nodes[index];
        let why = if node.is_replica() {
            "it is a replica"
        } else if !serves {
            "it is a master without slots"
        } else if has_returned && node.reports_members() == Some(true) {
            "its members decide whether it leads"
        } else if node.is_primary() && now_ms.saturating_sub(node.fail_ms) > undo_ms {
            "no other node took over its slots"
        } else {
            return;
        };

        let id = node.id;
        let name = &node.human_name;
        log::info!("Clear FAIL state for node {id} ({name}): it is reachable again, and {why}.");
        self.nodes.set_flags(index, NodeFlags::FAIL, false);
        cx.out.mark(Todo::UPDATE_STATE);
    }
}
