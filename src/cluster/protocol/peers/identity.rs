//! Verifies who is at the other end of a connection.
//!
//! An address proves nothing, since with containers it may belong to someone else a second later.
//! Both ends of every connection between nodes therefore identify their node, their cluster and
//! their deployment (`cluster-name`):
//!
//! - On the bus, this information is in every packet header. A new link carries only heartbeats
//!   until the expected node has answered.
//! - A replication or migration connection begins with an [`IdentityCheck`].
//!
//! Copying a volume creates a second process with the same node ID. Such a duplicate is recognized
//! by its different *run number*, a random value that each process picks at startup, and is refused
//! for as long as the first process answers.

use std::net::IpAddr;

use base::format;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::PeersContext;
use crate::protocol::wire::{HeaderExtra, Heartbeat, PacketHeader};
use crate::protocol::{
    AutopilotNotice, BusLink, ClusterId, ClusterSettings, GreetingSender, LinkId, NodeAddress,
    NodeId, NodeIndex, Outbox, Peers,
};

/// The hashes of the names in `cluster-name`. 0 stands for the empty name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub name: u32,
    /// A second name that this node also accepts. Equal to `name`, unless a rolling update is
    /// changing the name.
    pub other: u32,
}

impl Deployment {
    pub fn new(name: &str, other: Option<&str>) -> Deployment {
        let hash = |name: &str| match name {
            "" => 0,
            _ => (xxh3_64(name.as_bytes()) as u32).max(1),
        };
        Deployment { name: hash(name), other: hash(other.unwrap_or(name)) }
    }

    /// The name under which two nodes may talk. It must be the primary name of at least one of
    /// them, or two deployments would meet while both change from the empty name to their own.
    fn common_name(self, peer: Deployment) -> Option<u32> {
        let accepted = |deployment: Deployment, name| {
            [deployment.name, deployment.other].contains(&name).then_some(name)
        };
        accepted(peer, self.name).max(accepted(self, peer.name))
    }

    fn talks_to(self, peer: Deployment) -> bool {
        self.common_name(peer).is_some()
    }

    /// Whether the names prove that two nodes belong together. The empty name proves nothing.
    fn shares_name_with(self, peer: Deployment) -> bool {
        self.common_name(peer).is_some_and(|name| name != 0)
    }

    pub fn has_name(self) -> bool {
        self != Deployment::default()
    }
}

/// The argument of CLUSTER INTRODUCE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Introduction {
    to: NodeId,
    from: NodeId,
    run: u16,
    cluster: Option<ClusterId>,
    deployment: Deployment,
}

/// A request that verifies that a connection to a client port has reached the intended node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityCheck {
    node: NodeId,
    method: Method,
}

/// The command with which an [`IdentityCheck`] asks the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Method {
    /// CLUSTER INTRODUCE with this argument.
    Introduce(Vec<u8>),
    /// CLUSTER MYID, for a Redis or Valkey node. `is_on_bus` is whether the node answers on the bus
    /// port at this address, which is enough if the replication user may not run CLUSTER MYID.
    MyId { is_on_bus: bool },
}

impl IdentityCheck {
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the check works without authentication. If so, the caller sends its password only
    /// after the check has passed.
    pub fn precedes_auth(&self) -> bool {
        matches!(self.method, Method::Introduce(_))
    }

    /// The arguments of the command to send.
    pub fn request(&self) -> Vec<&[u8]> {
        match &self.method {
            Method::Introduce(text) => vec![b"CLUSTER", b"INTRODUCE", text],
            Method::MyId { .. } => vec![b"CLUSTER", b"MYID"],
        }
    }

    /// Consumes one line of the reply, and returns whether the reply is complete. The error is a
    /// sentence without a final period.
    pub fn on_line(&self, line: &[u8]) -> Result<bool, String> {
        match self.method {
            Method::Introduce(_) if line == b"+OK" => Ok(true),
            // The ID comes as a bulk string, so its length line precedes it.
            Method::MyId { .. } if line == b"$40" => Ok(false),
            Method::MyId { .. } if line == self.node.as_bytes() => Ok(true),
            Method::MyId { is_on_bus: true } if line.starts_with(b"-NOPERM") => Ok(true),
            _ => Err(format!(
                "The server at this address does not answer as node {}: {}",
                self.node,
                String::from_utf8_lossy(&line[..line.len().min(200)]).escape_debug()
            )),
        }
    }
}

impl Peers {
    // ---- connections to client ports

    /// The check for a new connection to a node.
    pub fn identity_check(&self, index: NodeIndex, settings: &ClusterSettings) -> IdentityCheck {
        let node = &self.nodes[index];
        let method = if node.ignores_identities() {
            let link = node.link.and_then(|link| self.links.get(link));
            Method::MyId { is_on_bus: link.is_some_and(|link| link.is_verified) }
        } else {
            Method::Introduce(format::encode(&Introduction {
                to: node.id,
                from: self.nodes.me().id,
                run: self.number,
                cluster: self.cluster_id(),
                deployment: settings.deployment,
            }))
        };
        IdentityCheck { node: node.id, method }
    }

    /// Answers CLUSTER INTRODUCE. The caller is not authenticated, so errors reveal nothing about
    /// this node.
    pub fn check_introduction(
        &self,
        text: &[u8],
        settings: &ClusterSettings,
    ) -> Result<(), &'static str> {
        let intro: Introduction = format::decode(text).map_err(|error| match error {
            format::Error::Newer(_) => "The introduction has the format of a newer release",
            format::Error::Invalid(_) => "Invalid introduction",
        })?;

        if !settings.deployment.talks_to(intro.deployment) {
            Err("This node has another cluster-name")
        } else if intro.cluster.zip(self.cluster_id()).is_some_and(|(theirs, mine)| theirs != mine)
        {
            Err("This node is in another cluster")
        } else if intro.to != self.nodes.me().id {
            Err("This node has another ID")
        } else if self.link_to_other_run(intro.from, intro.run).is_some() {
            Err("Another running node has the ID of the caller")
        } else {
            Ok(())
        }
    }

    // ---- the bus

    /// The link on which a process with the ID `id`, but another run number, has answered.
    fn link_to_other_run(&self, id: NodeId, run: u16) -> Option<LinkId> {
        let node = self.nodes.with_id(&id)?;
        let is_verified =
            |link: &LinkId| self.links.get(*link).is_some_and(|link| link.is_verified);
        if node.run? == run { None } else { node.link.filter(is_verified) }
    }

    /// Whether a packet comes from another deployment.
    pub(crate) fn has_other_name(header: &PacketHeader, settings: &ClusterSettings) -> bool {
        header.extra.is_some_and(|extra| !settings.deployment.talks_to(extra.deployment))
    }

    /// Closes the link if the packet comes from another deployment or from a duplicate, and returns
    /// whether it did.
    pub(crate) fn refuses_sender(
        &mut self,
        link: LinkId,
        header: &PacketHeader,
        now_ms: u64,
        cx: &mut PeersContext,
    ) -> bool {
        let is_refused = if Self::has_other_name(header, cx.settings) {
            self.warn_of_peer(link, header.sender, "has another cluster-name", now_ms, cx.out);
            true
        } else {
            self.may_be_duplicate(link, header, now_ms, cx)
        };
        if is_refused {
            self.close_link(link);
        }
        is_refused
    }

    /// Whether the sender may be a duplicate.
    ///
    /// A new run number means either a restart or a duplicate, so this node pings the old process.
    /// After a restart that ping breaks the old link, and the sender's next packet is accepted.
    fn may_be_duplicate(
        &mut self,
        link: LinkId,
        header: &PacketHeader,
        now_ms: u64,
        cx: &mut PeersContext,
    ) -> bool {
        const DUPLICATE: &str = "has the ID of another running node, and is ignored. Stop it, and \
                                 give copies of volumes another cluster-name";
        let Some(run) = header.extra.map(|extra| extra.run) else { return false };
        if header.sender == self.nodes.me().id && run != self.number {
            self.warn_of_peer(link, header.sender, DUPLICATE, now_ms, cx.out);
            return true;
        }

        let old_link = self.link_to_other_run(header.sender, run);
        let Some((old_link, index)) = old_link.zip(self.nodes.find(&header.sender)) else {
            return false;
        };

        // Only one process can listen at an address, so a sender at the known address has
        // restarted. Check the link's source, because a duplicate may announce the known address
        // too.
        let known = &self.nodes[index].address;
        let has_ip = self.links.get(link).is_some_and(|link| link.peer_ip == known.ip);
        if has_ip && header.address.bus_port == known.bus_port {
            self.close_link(old_link);
            return old_link == link;
        }

        let node = &mut self.nodes[index];
        let first_ms = match node.second_run {
            Some((known, first_ms)) if known == run => first_ms,
            _ => node.second_run.insert((run, now_ms)).1,
        };
        // A packet of the old process can be late, but not by a node timeout.
        let both_are_running = node.data_received_ms > first_ms + cx.settings.node_timeout_ms;
        if node.ping_sent_ms == 0 {
            self.send_heartbeat(old_link, Heartbeat::Ping, now_ms);
        }
        if both_are_running {
            self.warn_of_peer(link, header.sender, DUPLICATE, now_ms, cx.out);
        }
        true
    }

    /// Tells the operator why a node is refused, at most once in ten seconds.
    pub(super) fn warn_of_peer(
        &self,
        link: LinkId,
        id: NodeId,
        why: &str,
        now_ms: u64,
        out: &mut Outbox,
    ) {
        if out.is_warning_due(now_ms) {
            let peer = self.links.get(link).map_or("", |link| &link.peer_ip);
            out.notify(AutopilotNotice::Warning(format!("Node {id} at {peer} {why}.")));
        }
    }

    /// Passes a greeting, in which a node describes itself to its seeds, to the autopilot. The
    /// autopilot also gets the greetings of other deployments, and reports them to the operator.
    pub(crate) fn on_greeting(
        &mut self,
        link: LinkId,
        header: &PacketHeader,
        text: &[u8],
        now_ms: u64,
        cx: &mut PeersContext,
    ) {
        let has_other_name = Self::has_other_name(header, cx.settings);
        if !has_other_name && self.refuses_sender(link, header, now_ms, cx) {
            return;
        }

        let HeaderExtra { cluster, deployment, .. } = header.extra.unwrap_or_default();
        let greeter = GreetingSender {
            link,
            id: header.sender,
            address: self.address_of_sender(link, header, cx.settings).unwrap_or_default(),
            cluster: if has_other_name { None } else { cluster },
            has_other_name,
            has_same_name: cx.settings.deployment.shares_name_with(deployment),
        };
        cx.out.notify(AutopilotNotice::Greeting(greeter, text.into()));
    }

    /// The address of a packet's sender: the announced address, or else the address that the packet
    /// came from (Redis: nodeIp2String). Behind a proxy, only a link that this node has opened
    /// shows the address.
    pub(super) fn address_of_sender(
        &self,
        link: LinkId,
        header: &PacketHeader,
        settings: &ClusterSettings,
    ) -> Option<NodeAddress> {
        let mut address = header.address.clone();
        if address.ip.is_empty() {
            let link = self.links.get(link)?;
            address.ip = if link.inbound && self.is_proxied(link, header, settings) {
                let own = self.links.get(self.nodes[link.node?].link?)?;
                if !own.is_verified {
                    return None;
                }
                own.peer_ip.clone()
            } else {
                link.peer_ip.clone()
            };
        }
        (!address.ip.is_empty()).then_some(address)
    }

    /// Whether a link comes from a sidecar proxy, as in a service mesh. Its source is then a
    /// loopback address or this node's own address.
    fn is_proxied(
        &self,
        link: &BusLink,
        header: &PacketHeader,
        settings: &ClusterSettings,
    ) -> bool {
        let is_loopback = |ip: &str| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let is_own_address =
            link.peer_ip == link.local_ip && header.address.bus_port == settings.bus_port;
        (is_loopback(&link.peer_ip) && !is_loopback(&link.local_ip))
            || (is_own_address && header.sender != self.nodes.me().id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_a_renaming_talks_only_to_its_neighbours() {
        let steps = [("", None), ("a", Some("")), ("a", None), ("b", Some("a")), ("b", None)];
        let steps = steps.map(|(name, other)| Deployment::new(name, other));
        for pair in steps.windows(2) {
            assert!(pair[0].talks_to(pair[1]) && pair[1].talks_to(pair[0]));
        }
        assert!(!steps[0].talks_to(steps[2]) && !steps[2].talks_to(steps[4]));
        assert!(!steps[1].talks_to(Deployment::new("c", Some(""))));
        assert!(steps[1].shares_name_with(steps[2]) && !steps[1].shares_name_with(steps[0]));
    }
}
