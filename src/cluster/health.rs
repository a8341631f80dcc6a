//! Failure detection. If a node does not answer, this node marks it as PFAIL. If the majority of
//! primaries has recently reported the same, PFAIL becomes FAIL, and all nodes are informed. FAIL
//! ends when the node answers again. A primary with slots stays in FAIL for some time longer, so
//! that a replica can take over. Called by `gossip`, `receive` and `cron`. The commands of CLUSTER
//! read the counts.

use super::node::FailureReport;
use super::wire::Body;
use super::{Cluster, NodeFlags, NodeId, NodeIndex, Todo};

/// How long a failure report is valid, in node timeouts (Redis: CLUSTER_FAIL_REPORT_VALIDITY_MULT).
const REPORT_VALIDITY: u64 = 2;
/// Minimum time that a primary with slots stays in FAIL, in node timeouts. In this time a replica
/// can take over (Redis: CLUSTER_FAIL_UNDO_TIME_MULT).
const FAIL_UNDO: u64 = 2;

impl Cluster {
    /// Number of nodes in PFAIL at the last cron run.
    pub fn pfail_nodes(&self) -> usize {
        self.run.pfail_nodes
    }

    pub fn slots_ok(&self) -> usize {
        self.slots.assigned().saturating_sub(self.owners.slots_pfail + self.owners.slots_fail)
    }

    pub fn slots_pfail(&self) -> usize {
        self.owners.slots_pfail
    }

    pub fn slots_fail(&self) -> usize {
        self.owners.slots_fail
    }

    /// Removes expired failure reports about a node. Returns the number of remaining reports. Each
    /// primary has at most one (Redis: clusterNodeFailureReportsCount).
    pub fn count_failure_reports(&mut self, index: NodeIndex, now_ms: u64) -> usize {
        let valid_ms = self.settings.node_timeout_ms.saturating_mul(REPORT_VALIDITY);
        let reports = &mut self.nodes[index].failure_reports;
        reports.retain(|report| now_ms.saturating_sub(report.at_ms) <= valid_ms);
        reports.len()
    }

    /// Adds or renews a failure report. Returns whether the report is new (Redis:
    /// clusterNodeAddFailureReport).
    pub(super) fn add_failure_report(
        &mut self,
        about: NodeIndex,
        reporter: NodeIndex,
        now_ms: u64,
    ) -> bool {
        let reporter = self.nodes[reporter].id;
        let reports = &mut self.nodes[about].failure_reports;
        match reports.iter_mut().find(|report| report.reporter == reporter) {
            Some(report) => report.at_ms = now_ms,
            None => {
                reports.push(FailureReport { reporter, at_ms: now_ms });
                return true;
            }
        }
        false
    }

    /// Removes a failure report. Returns whether there was one (Redis:
    /// clusterNodeDelFailureReport).
    pub(super) fn remove_failure_report(
        &mut self,
        about: NodeIndex,
        reporter: NodeIndex,
        now_ms: u64,
    ) -> bool {
        if self.nodes[about].failure_reports.is_empty() {
            return false;
        }
        let reporter = self.nodes[reporter].id;
        let reports = &mut self.nodes[about].failure_reports;
        let before = reports.len();
        reports.retain(|report| report.reporter != reporter);
        let removed = reports.len() < before;
        if removed {
            self.count_failure_reports(about, now_ms);
        }
        removed
    }

    /// Marks a node as FAIL and informs all nodes, if this node and the majority of primaries do
    /// not reach the node (Redis: markNodeAsFailingIfNeeded).
    pub(super) fn mark_failing_if_needed(&mut self, index: NodeIndex, now_ms: u64) {
        if !self.nodes[index].is(NodeFlags::PFAIL) || self.nodes[index].has_failed() {
            return;
        }
        // Counting walks all reports, so it waits until they can be a majority.
        let reporters_max = self.nodes[index].failure_reports.len() + 1;
        if reporters_max < self.majority() && !self.is_small() {
            return;
        }
        self.count_failure_reports(index, now_ms);
        let reports = self.nodes[index].failure_reports.iter().map(|report| report.reporter);
        let reporters: Vec<NodeId> = reports.chain([self.me().id]).collect();
        let is_primary =
            |id: &&NodeId| self.nodes.find(id).is_some_and(|it| self.nodes[it].is_primary());
        // The only primary may be the node that is cut off. Its FAIL would arrive after the
        // failover, and depose its successor. A spare is no successor, and has no other judge.
        let may_lead = self.votes_beside(self.myself, index) || self.is_voter(index);
        let is_alone = self.size() == 1 && self.shard_votes() && may_lead;
        let primaries_agree = reporters.iter().filter(is_primary).count() >= self.majority();
        if (is_alone || !primaries_agree) && !self.has_failed_in_shard(index, &reporters) {
            return;
        }
        let id = self.nodes[index].id;
        let name = &self.nodes[index].human_name;
        log::info!("Marking node {id} ({name}) as failing (quorum reached).");
        self.set_failed(index, now_ms);
        if self.may_announce_failure(index) {
            self.send_to_all(&Body::Fail(id), |_| true);
        }
    }

    /// Whether this node sends FAIL to all nodes. If many primaries fail together, each of their
    /// replicas finds all these failures. So a replica announces at most one failure of another
    /// shard in a cron run. Otherwise the packets would grow with the cube of the number of nodes.
    fn may_announce_failure(&mut self, failed: NodeIndex) -> bool {
        let tick = self.run.ticks + 1;
        self.me().replica_of.is_none_or(|primary| primary == failed)
            || self.replicas_of(failed).all(|replica| self.nodes[replica].is(NodeFlags::FAILING))
            || std::mem::replace(&mut self.run.announced_tick, tick) != tick
    }

    /// Number of primaries that form a majority.
    pub(super) fn majority(&self) -> usize {
        self.owners.primaries / 2 + 1
    }

    pub(super) fn set_failed(&mut self, index: NodeIndex, now_ms: u64) {
        let node = &mut self.nodes[index];
        node.flags.remove(NodeFlags::PFAIL);
        node.flags.insert(NodeFlags::FAIL);
        node.fail_ms = now_ms;
        self.mark(Todo::SAVE | Todo::UPDATE_STATE | Todo::FAILOVER);
    }

    /// Processes a FAIL packet: a known node reports that another node has failed.
    pub(super) fn on_fail(&mut self, sender: NodeIndex, about: NodeId, now_ms: u64) {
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
        self.set_failed(failing, now_ms);
    }

    /// Processes a pong: the node works.
    pub(super) fn note_pong(&mut self, index: NodeIndex, now_ms: u64) {
        let node = &mut self.nodes[index];
        node.pong_received_ms = now_ms;
        node.ping_sent_ms = 0;
        if node.is(NodeFlags::PFAIL) {
            node.flags.remove(NodeFlags::PFAIL);
            self.mark(Todo::SAVE | Todo::UPDATE_STATE);
        } else if node.has_failed() {
            self.clear_failure_if_needed(index, now_ms);
        }
    }

    /// Ends the FAIL state of a node that answers again. The state of a primary with slots ends
    /// only after [`FAIL_UNDO`], so that a replica can take over first (Redis:
    /// clearNodeFailureIfNeeded).
    fn clear_failure_if_needed(&mut self, index: NodeIndex, now_ms: u64) {
        let undo_ms = self.settings.node_timeout_ms.saturating_mul(FAIL_UNDO);
        let serves = self.slots.count_of(index) > 0;
        let node = &mut self.nodes[index];
        let why = if node.is_replica() {
            "it is a replica"
        } else if !serves {
            "it is a master without slots"
        } else if node.is_primary() && now_ms.saturating_sub(node.fail_ms) > undo_ms {
            "no other node took over its slots"
        } else {
            return;
        };
        node.flags.remove(NodeFlags::FAIL);
        let (id, name) = (node.id, &node.human_name);
        log::info!("Clear FAIL state for node {id} ({name}): it is reachable again, and {why}.");
        self.mark(Todo::SAVE | Todo::UPDATE_STATE);
    }
}
