//! Failure detection. This node pings silent nodes. If a node does not answer, this node marks it
//! as PFAIL. If the majority of voters has recently reported the same, PFAIL becomes FAIL, and all
//! nodes are informed. FAIL ends when the node answers again. A primary with slots stays in FAIL
//! for some time longer, so that a replica can take over.

use super::Context;
use crate::protocol::wire::{Body, Heartbeat};
use crate::protocol::{Node, NodeFlags, NodeId, NodeIndex, Outbox, Peers, Settings, Todo};

/// How long a failure report is valid, in node timeouts (Redis: CLUSTER_FAIL_REPORT_VALIDITY_MULT).
const REPORT_VALIDITY: u64 = 2;

/// Minimum time that a primary with slots stays in FAIL, in node timeouts. In this time a replica
/// can take over (Redis: CLUSTER_FAIL_UNDO_TIME_MULT).
const FAIL_UNDO: u64 = 2;

/// Number of cron runs from one ping of a random node to the next.
const RANDOM_PING_TICKS: u64 = 10;

/// Number of random nodes to choose from. The node with the oldest pong gets the ping.
const RANDOM_PING_DRAWS: usize = 5;

/// The node timeout counts from a ping. So nodes that replace each other without the help of other
/// shards ping each other at least this often (Redis: SENTINEL_PING_PERIOD).
const NEAR_PING_MS: u64 = 1000;

/// A due ping is delayed by at most `1 / PING_SPREAD` of the ping interval.
const PING_SPREAD: u64 = 10;

/// In each cron run, a due ping is sent with a probability of `1 / PING_CHANCE`.
const PING_CHANCE: u64 = 8;

/// Minimum time limit for a handshake. The usual limit is the node timeout.
const HANDSHAKE_MS_MIN: u64 = 1000;

impl Peers {
    // ---- pings

    /// Opens and closes links, pings nodes, and marks those that do not answer (Redis:
    /// clusterCron). Returns whether it has marked any.
    pub fn tick(&mut self, now_ms: u64, is_loading: bool, cx: &mut Context) -> bool {
        self.ticks += 1;
        self.close_full_links(cx.settings);
        self.pfail_nodes = 0;
        for index in self.nodes.indexes() {
            self.reconnect(index, now_ms, cx);
        }
        if self.ticks.is_multiple_of(RANDOM_PING_TICKS) && !self.disabled.random_ping {
            self.ping_random(now_ms);
        }
        let mut news = false;
        for index in self.nodes.indexes() {
            news |= self.check_health(index, now_ms, cx);
            self.fail_if_address_is_lost(index, now_ms, cx);
        }
        self.check_first_place(is_loading, cx);
        self.find_replacements(now_ms, cx);
        news
    }

    /// Opens a missing link to a node. Removes the node if its handshake took too long. Also counts
    /// the nodes in PFAIL (Redis: clusterNodeCronHandleReconnect).
    fn reconnect(&mut self, index: NodeIndex, now_ms: u64, cx: &mut Context) {
        let node = &self.nodes[index];
        self.pfail_nodes += usize::from(node.is(NodeFlags::PFAIL));
        let lost = node.is(NodeFlags::NOADDR);
        if node.is(NodeFlags::MYSELF) || lost && node.hostname.is_empty() {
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

    fn ping_random(&mut self, now_ms: u64) {
        let mut chosen: Option<NodeIndex> = None;
        for _ in 0..RANDOM_PING_DRAWS {
            let Some(index) = self.nodes.random(&mut self.rng) else { return };
            let node = &self.nodes[index];
            let barred = node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
            if node.link.is_none() || node.ping_sent_ms != 0 || barred {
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

    /// Whether a ping is due after a node has been silent for `silent_ms`. Gossip gives all nodes
    /// about the same information, so in Redis they all ping a silent node at the same moment. Here
    /// each node waits for a random time. When the first ping is answered, gossip makes the other
    /// pings unnecessary.
    fn is_due(&mut self, node: NodeIndex, silent_ms: u64, cx: &Context) -> bool {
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
    fn check_health(&mut self, index: NodeIndex, now_ms: u64, cx: &mut Context) -> bool {
        let timeout_ms = cx.settings.node_timeout_ms;
        let node = &self.nodes[index];
        // Unlike in Redis, a node in NOADDR is checked, too, and fails like any silent node.
        if node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE) {
            return false;
        }
        let pings = node.ping_sent_ms != 0;
        let ping_delay_ms = now_ms.saturating_sub(node.ping_sent_ms);
        let data_delay_ms = now_ms.saturating_sub(node.data_received_ms);
        let silent = pings && ping_delay_ms > timeout_ms / 2 && data_delay_ms > timeout_ms / 2;
        // Packets on the incoming link do not prove that the outgoing link works. But a ping may
        // wait long behind published messages, so only a link with an empty buffer is stuck.
        let is_stuck = |link| {
            let is_drained = self.links.get(link).is_some_and(|link| link.queued_bytes == 0);
            pings && ping_delay_ms > timeout_ms && is_drained
        };
        if let Some(link) = node.link.filter(|&link| silent || is_stuck(link)) {
            let opened_ms = self.links.get(link).map_or(now_ms, |link| link.created_ms);
            // Wait one node timeout for an answer on a new link.
            if now_ms.saturating_sub(opened_ms) > timeout_ms {
                self.close_link(link);
            }
        }
        let silent_ms = now_ms.saturating_sub(self.nodes[index].pong_received_ms);
        let due = !pings && self.is_due(index, silent_ms, cx);
        let node = &self.nodes[index];
        if due && let Some(link) = node.link {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
            return false;
        }
        // Any packet shows that the node works, not only a pong.
        let fails =
            pings && ping_delay_ms.min(data_delay_ms) > Self::patience_ms(node, cx.settings);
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

    /// How long a node may be silent before this node suspects it. The node timeout allows for slow
    /// nodes and networks. But a host that refuses connections shows that the process has ended. A
    /// group then waits only for a quick restart. A cluster keeps the timing of Redis.
    pub fn patience_ms(node: &Node, settings: &Settings) -> u64 {
        settings.node_timeout_ms / if node.is_refusing && settings.is_group() { 2 } else { 1 }
    }

    /// Reports a failing primary to its replicas at once. So the replicas collect the reports of
    /// the majority without waiting for the next heartbeats.
    fn report_to_replicas(&mut self, failing: NodeIndex, now_ms: u64, cx: &mut Context) {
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
        settings: &Settings,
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
        cx: &mut Context,
    ) {
        if !self.nodes[index].is(NodeFlags::PFAIL) || self.nodes[index].has_failed() {
            return;
        }
        // A count visits all reports. So skip the count while the reports are too few for a
        // majority.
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
            self.send_to_all(Body::Fail(id));
        }
    }

    /// Whether this node sends FAIL to all nodes. If many primaries fail together, each of their
    /// replicas finds all these failures. So a replica announces at most one failure of another
    /// shard in a cron run. Otherwise the packets would grow with the cube of the number of nodes.
    fn may_announce_failure(&mut self, failed: NodeIndex) -> bool {
        let tick = self.ticks + 1;
        let is_failing = |replica| self.nodes[replica].is(NodeFlags::FAILING);
        self.nodes.me().replica_of.is_none_or(|primary| primary == failed)
            || self.nodes.replicas_of(failed).all(is_failing)
            || std::mem::replace(&mut self.announced_tick, tick) != tick
    }

    pub(super) fn set_failed(&mut self, index: NodeIndex, now_ms: u64, out: &mut Outbox) {
        self.nodes.edit(index, |it| it.flags = (it.flags - NodeFlags::PFAIL) | NodeFlags::FAIL);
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
        let (from, node) = (&self.nodes[sender], &self.nodes[failing]);
        log::info!(
            "FAIL message received from {} ({}) about {about} ({})",
            from.id,
            from.human_name,
            node.human_name
        );
        self.set_failed(failing, now_ms, out);
    }

    /// Processes a pong: the node works.
    pub(super) fn note_pong(&mut self, index: NodeIndex, now_ms: u64, cx: &mut Context) {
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

    /// Ends the FAIL state of a node that answers again. The state of a primary with slots ends
    /// only after [`FAIL_UNDO`], so that a replica can take over first (Redis:
    /// clearNodeFailureIfNeeded). Members need no such time. If their primary `has_returned` after
    /// a silence, this node may have been the one that was cut off.
    fn clear_failure_if_needed(
        &mut self,
        index: NodeIndex,
        has_returned: bool,
        now_ms: u64,
        cx: &mut Context,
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
        let (id, name) = (node.id, &node.human_name);
        log::info!("Clear FAIL state for node {id} ({name}): it is reachable again, and {why}.");
        self.nodes.set_flags(index, NodeFlags::FAIL, false);
        cx.out.mark(Todo::UPDATE_STATE);
    }
}
