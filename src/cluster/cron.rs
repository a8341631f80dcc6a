//! The periodic work of the cluster, ten times a second: opens and closes links, pings nodes, ends
//! handshakes that get no answer, and marks nodes that do not answer. Called by the event loop
//! (Redis: clusterCron).

use super::wire::Heartbeat;
use super::{Cluster, Env, NodeFlags, NodeIndex, State, Todo};

/// Number of cron runs from one ping of a random node to the next.
const RANDOM_PING_TICKS: u64 = 10;
/// Number of random nodes to choose from. The node with the oldest pong gets the ping.
const RANDOM_PING_DRAWS: usize = 5;
/// A due ping is delayed by at most `1 / PING_SPREAD` of the ping interval.
const PING_SPREAD: u64 = 10;
/// In each cron run, a due ping is sent with a probability of `1 / PING_CHANCE`.
const PING_CHANCE: u64 = 8;
/// Number of cron runs between two checks of the number of voters. A new cluster has time to form.
const VOTERS_TICKS: u64 = 100;
/// Minimum time limit for a handshake. The usual limit is the node timeout.
const HANDSHAKE_MS_MIN: u64 = 1000;

impl Cluster {
    /// Runs the periodic work. Call this every 100 milliseconds.
    pub fn cron(&mut self, env: Env) {
        let now_ms = env.now_ms;
        self.update_offset(env);
        self.run.ticks += 1;
        self.close_full_links();
        self.run.pfail_nodes = 0;
        for index in self.nodes.indexes() {
            self.reconnect(index, now_ms);
        }
        if self.run.ticks.is_multiple_of(RANDOM_PING_TICKS) && !self.disabled.random_ping {
            self.ping_random(now_ms);
        }
        let mut news = false;
        for index in self.nodes.indexes() {
            news |= self.check_health(index, now_ms);
            self.fail_if_address_is_lost(index, now_ms);
        }
        self.check_first_place(env.copied.is_loading);
        self.find_replacements(now_ms);
        if self.me().is_replica() {
            self.migrate_if_needed(now_ms);
        }
        self.transfers_cron(env);
        self.ask_for_libraries(env);
        self.share_records();
        self.run.released.retain(|_, until_ms| env.boot_ms < *until_ms);
        if self.run.ticks.is_multiple_of(VOTERS_TICKS) {
            self.warn_of_too_few_voters();
        }
        self.mark(Todo::FAILOVER | Todo::SHARD);
        if news || self.state == State::Fail {
            self.update_state(now_ms);
        }
        self.end_rejoining(now_ms);
    }

    /// Opens a missing link to a node. Removes the node if its handshake took too long. Also counts
    /// the nodes in PFAIL (Redis: clusterNodeCronHandleReconnect).
    fn reconnect(&mut self, index: NodeIndex, now_ms: u64) {
        let node = &self.nodes[index];
        self.run.pfail_nodes += usize::from(node.is(NodeFlags::PFAIL));
        let lost = node.is(NodeFlags::NOADDR);
        if node.is(NodeFlags::MYSELF) || lost && node.hostname.is_empty() {
            return;
        }
        let handshake_ms = self.settings.node_timeout_ms.max(HANDSHAKE_MS_MIN);
        if node.in_handshake() && now_ms.saturating_sub(node.created_ms) > handshake_ms {
            return self.remove_node(index);
        }
        self.stop_slow_dialing(index, now_ms);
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
    fn is_due(&mut self, silent_ms: u64) -> bool {
        let interval_ms = match self.settings.ping_interval_ms {
            0 => self.settings.node_timeout_ms / 2,
            interval_ms => interval_ms,
        };
        silent_ms > interval_ms
            && (silent_ms > interval_ms + interval_ms / PING_SPREAD
                || self.rng.below(PING_CHANCE) == 0)
    }

    /// Pings a silent node. If no answer comes, closes the link to force a reconnect. After the
    /// node timeout, marks the node as PFAIL. Returns whether the node was marked.
    fn check_health(&mut self, index: NodeIndex, now_ms: u64) -> bool {
        let timeout_ms = self.settings.node_timeout_ms;
        let node = &self.nodes[index];
        // A node whose address another node has got does not answer, so it fails like any other.
        if node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE) {
            return false;
        }
        let pings = node.ping_sent_ms != 0;
        let ping_delay_ms = now_ms.saturating_sub(node.ping_sent_ms);
        let data_delay_ms = now_ms.saturating_sub(node.data_received_ms);
        let silent = pings && ping_delay_ms > timeout_ms / 2 && data_delay_ms > timeout_ms / 2;
        // Packets on the node's own link say nothing about the link to the node. But a ping may
        // wait long behind published messages.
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
        let due = !pings && self.is_due(silent_ms);
        let node = &self.nodes[index];
        if due && let Some(link) = node.link {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
            return false;
        }
        // Any packet shows that the node works, not only a pong.
        let fails = pings && ping_delay_ms.min(data_delay_ms) > self.patience_ms(node);
        if !fails || node.is(NodeFlags::FAILING) {
            return false;
        }
        self.nodes[index].flags.insert(NodeFlags::PFAIL);
        log::trace!("*** NODE {} possibly failing", self.nodes[index].id);
        self.run.pfail_nodes += 1;
        self.mark_failing_if_needed(index, now_ms);
        self.report_to_replicas(index, now_ms);
        true
    }

    /// Reports a failing primary to its replicas at once. So they can collect the reports of the
    /// majority without waiting for the next heartbeats.
    fn report_to_replicas(&mut self, failing: NodeIndex, now_ms: u64) {
        let reports = self.me().is_primary() || self.votes_beside(self.myself, failing);
        if !reports || self.slots.count_of(failing) == 0 {
            return;
        }
        self.inform_replicas(failing, now_ms);
    }
}
