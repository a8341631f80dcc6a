//! Processes the gossip in heartbeats: nodes that do not answer, recent pongs, new addresses and
//! new nodes. Called by `receive` (Redis: clusterProcessGossipSection).

use super::node::Program;
use super::wire::Gossip;
use super::{Cluster, Node, NodeFlags, NodeIndex, ShardId};

/// Largest accepted difference between the clocks of two nodes.
const CLOCK_TOLERANCE_MS: u64 = 500;

impl Cluster {
    /// Processes the gossip of one heartbeat. An unknown sender cannot report failures or add
    /// nodes.
    pub(super) fn process_gossip(
        &mut self,
        sender: Option<NodeIndex>,
        gossip: &[Gossip],
        now_ms: u64,
    ) {
        for entry in gossip {
            match self.nodes.find(&entry.node) {
                Some(about) => {
                    let reporter = sender.filter(|&sender| {
                        self.nodes[sender].is_primary() || self.votes_beside(sender, about)
                    });
                    if let Some(reporter) = reporter
                        && about != self.myself
                    {
                        self.process_report(reporter, about, entry.flags, now_ms);
                    }
                    self.process_pong_time(about, entry, now_ms);
                    self.process_new_address(about, entry, now_ms);
                }
                None if sender.is_some_and(|it| self.may_introduce(it)) => {
                    self.add_from_gossip(entry, now_ms)
                }
                None => {}
            }
        }
    }

    /// Another program does not check the ID of a cluster, so it may have met any other cluster.
    fn may_introduce(&self, sender: NodeIndex) -> bool {
        self.id().is_none() || self.nodes[sender].program != Program::Other
    }

    /// Processes a voter's report about another node: the node answers, or it fails.
    fn process_report(
        &mut self,
        reporter: NodeIndex,
        about: NodeIndex,
        flags: NodeFlags,
        now_ms: u64,
    ) {
        let fails = flags.intersects(NodeFlags::FAILING);
        let news = if fails {
            self.add_failure_report(about, reporter, now_ms)
        } else {
            self.remove_failure_report(about, reporter, now_ms)
        };
        if news {
            let (from, node) = (&self.nodes[reporter], &self.nodes[about]);
            log::debug!(
                "Node {} ({}) reported node {} ({}) as {}.",
                from.id,
                from.human_name,
                node.id,
                node.human_name,
                if fails { "not reachable" } else { "back online" },
            );
        }
        if fails {
            self.mark_failing_if_needed(about, now_ms);
        }
    }

    /// Takes the time of a newer pong from gossip, so that this node can skip a ping. Does nothing
    /// if the node is reported as failing, or if this node waits for its pong.
    fn process_pong_time(&mut self, about: NodeIndex, entry: &Gossip, now_ms: u64) {
        let fails = entry.flags.intersects(NodeFlags::FAILING);
        if fails
            || self.nodes[about].ping_sent_ms != 0
            || self.count_failure_reports(about, now_ms) > 0
        {
            return;
        }
        let pong_ms = u64::from(entry.pong_received_s) * 1000;
        let node = &mut self.nodes[about];
        if pong_ms <= now_ms + CLOCK_TOLERANCE_MS && pong_ms > node.pong_received_ms {
            node.pong_received_ms = pong_ms;
        }
    }

    /// Updates a node's address from gossip if the sender can reach that node but this node cannot.
    /// Redis does this for failing nodes, but not for nodes without an address. So in Redis, two
    /// nodes that have swapped their addresses never find each other again.
    ///
    /// If the node itself has sent a packet recently, its known address is newer than the gossip.
    fn process_new_address(&mut self, about: NodeIndex, entry: &Gossip, now_ms: u64) {
        let timeout_ms = self.settings.node_timeout_ms;
        let node = &mut self.nodes[about];
        if now_ms.saturating_sub(node.data_received_ms) <= timeout_ms {
            return;
        }
        let reached = !entry.flags.intersects(NodeFlags::FAILING | NodeFlags::NOADDR);
        let same_ip = node.address.ip.eq_ignore_ascii_case(&entry.address.ip);
        let same_ports = node.address.port == entry.address.port
            && node.address.tls_port == entry.address.tls_port
            && node.address.bus_port == entry.address.bus_port;
        let known = !entry.address.ip.is_empty();
        if !node.is(NodeFlags::FAILING | NodeFlags::NOADDR)
            || !reached
            || !known
            || same_ip && same_ports
        {
            return;
        }
        node.address = entry.address.clone();
        node.flags.remove(NodeFlags::NOADDR);
        if let Some(old) = node.link {
            self.close_link(old);
        }
    }

    /// Adds a node from the gossip of a known node, with the id from the gossip. The address may
    /// now belong to a node of another cluster, so the id is checked when the node answers.
    fn add_from_gossip(&mut self, entry: &Gossip, now_ms: u64) {
        let Gossip { node: id, address, flags, .. } = entry;
        let usable = !flags.contains(NodeFlags::NOADDR) && !address.ip.is_empty();
        if !usable || self.is_forbidden(id, now_ms) {
            return;
        }
        let mut flags = *flags & NodeFlags::FROM_GOSSIP;
        if flags.contains(NodeFlags::PRIMARY) {
            flags.remove(NodeFlags::REPLICA);
        }
        let shard = ShardId::random(&mut self.rng);
        let node = Node::new(*id, shard, flags, address.clone(), now_ms);
        if self.nodes.insert(node).is_none() {
            log::warn!("The table of cluster nodes is full: {id} is not added");
        }
    }
}
