//! The fields of SENTINEL MASTER, REPLICAS and SENTINELS, in the order of Redis 7.2 (Redis:
//! addReplySentinelRedisInstance). Fields about the links of a Sentinel describe the cluster bus.

use super::{InstanceKind, SentinelCaller, SentinelView};
use crate::protocol::{ClusterNode, NodeFlags, PrimaryStatus};

/// The default of `replica-priority`. Nodes only tell each other whether their priority is 0.
const PRIORITY: u32 = 100;

/// Names and values. Sentinel sends numbers as strings, too.
#[derive(Default)]
struct Pairs(Vec<(&'static str, String)>);

impl Pairs {
    fn add(&mut self, name: &'static str, value: impl ToString) {
        self.0.push((name, value.to_string()));
    }
}

impl SentinelView<'_> {
    /// The name-value pairs that describe `node` as an instance of `kind`.
    pub fn describe(
        &self,
        kind: InstanceKind,
        node: &ClusterNode,
        caller: SentinelCaller<'_>,
    ) -> Vec<(&'static str, String)> {
        let mut pairs = Pairs::default();
        let (host, port) = self.address(kind, node, caller);
        pairs.add("name", self.name_of(kind, node, caller));
        pairs.add("ip", host);
        pairs.add("port", port);
        pairs.add("runid", node.id);
        pairs.add("flags", self.flags(kind, node));
        self.describe_link(kind, node, &mut pairs);
        if kind != InstanceKind::Sentinel {
            pairs.add("info-refresh", self.age_ms(node, node.data_received_ms));
            pairs.add("role-reported", if node.is_primary() { "master" } else { "slave" });
            pairs.add("role-reported-time", self.now_ms.saturating_sub(node.created_ms));
        }

        match kind {
            InstanceKind::Primary => {
                pairs.add("config-epoch", node.config_epoch);
                pairs.add("num-slaves", self.instances(InstanceKind::Replica).count());
                pairs.add("num-other-sentinels", self.instances(InstanceKind::Sentinel).count());
                pairs.add("quorum", self.quorum());
                pairs.add("failover-timeout", self.cluster.settings().manual_failover_ms);
                // All replicas follow a new primary at once.
                pairs.add("parallel-syncs", self.instances(InstanceKind::Replica).count().max(1));
            }
            InstanceKind::Replica => self.describe_replica(node, caller, &mut pairs),
            InstanceKind::Sentinel => {
                pairs.add("last-hello-message", self.age_ms(node, node.data_received_ms));
                pairs.add("voted-leader", "?");
                pairs.add("voted-leader-epoch", 0);
            }
        }
        pairs.0
    }

    /// The value of `master0` in INFO.
    pub fn summary(&self, caller: SentinelCaller<'_>) -> String {
        let status = match self.standing {
            PrimaryStatus::Current => "ok",
            PrimaryStatus::Unconfirmed | PrimaryStatus::Contested => "sdown",
            PrimaryStatus::Failed => "odown",
        };
        let (host, port) = self.address(InstanceKind::Primary, self.primary(), caller);
        format!(
            "name={},status={status},address={host}:{port},slaves={},sentinels={}",
            self.name,
            self.instances(InstanceKind::Replica).count(),
            self.instances(InstanceKind::Sentinel).count() + 1
        )
    }

    /// Whether the instance is subjectively down (`s_down`).
    fn is_down(&self, kind: InstanceKind, node: &ClusterNode) -> bool {
        match kind {
            InstanceKind::Primary => self.standing != PrimaryStatus::Current,
            InstanceKind::Replica => node.is(NodeFlags::FAILING) || !node.is_replica(),
            InstanceKind::Sentinel => node.is(NodeFlags::FAILING),
        }
    }

    fn flags(&self, kind: InstanceKind, node: &ClusterNode) -> String {
        let has = |standing| kind == InstanceKind::Primary && self.standing == standing;
        let flags = [
            (self.is_down(kind, node), "s_down"),
            (has(PrimaryStatus::Failed), "o_down"),
            (true, kind.word()),
            (node.is(NodeFlags::FAILING), "disconnected"),
            (has(PrimaryStatus::Contested), "failover_in_progress"),
        ];
        let set_flags: Vec<&str> =
            flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word).collect();
        set_flags.join(",")
    }

    /// The time since a packet of a node. `at_ms` is 0 if there was none.
    fn age_ms(&self, node: &ClusterNode, at_ms: u64) -> u64 {
        if node.is(NodeFlags::MYSELF) {
            return 0;
        }
        self.now_ms.saturating_sub(at_ms.max(node.created_ms))
    }

    fn describe_link(&self, kind: InstanceKind, node: &ClusterNode, pairs: &mut Pairs) {
        let is_pinged = node.ping_sent_ms != 0;
        let timeout_ms = self.cluster.settings().node_timeout_ms;
        let silent_ms = self.age_ms(node, node.pong_received_ms);

        pairs.add("link-pending-commands", u8::from(is_pinged));
        pairs.add("link-refcount", 1);
        pairs.add(
            "last-ping-sent",
            if is_pinged { self.age_ms(node, node.ping_sent_ms) } else { 0 },
        );
        pairs.add("last-ok-ping-reply", silent_ms);
        pairs.add("last-ping-reply", silent_ms);
        if self.is_down(kind, node) {
            pairs.add("s-down-time", silent_ms.saturating_sub(timeout_ms));
        }
        if kind == InstanceKind::Primary && self.standing == PrimaryStatus::Failed {
            pairs.add("o-down-time", self.age_ms(node, node.fail_ms));
        }
        pairs.add("down-after-milliseconds", timeout_ms);
    }

    fn describe_replica(&self, node: &ClusterNode, caller: SentinelCaller<'_>, pairs: &mut Pairs) {
        let primary = self.primary();
        // A replica reports offset 0 until it has completed a full sync.
        let has_copy = node.replication_offset > 0 || primary.replication_offset == 0;
        let is_silent = primary.is(NodeFlags::FAILING);
        let is_linked = node.replica_of == Some(self.primary) && has_copy && !is_silent;
        let down_ms = if is_silent { self.age_ms(primary, primary.data_received_ms) } else { 0 };
        let (host, port) = self.address(InstanceKind::Primary, primary, caller);

        pairs.add("master-link-down-time", down_ms);
        pairs.add("master-link-status", if is_linked { "ok" } else { "err" });
        pairs.add("master-host", host);
        pairs.add("master-port", port);
        pairs.add("slave-priority", if node.is(NodeFlags::NOFAILOVER) { 0 } else { PRIORITY });
        pairs.add("slave-repl-offset", node.replication_offset);
        pairs.add("replica-announced", 1);
    }
}
