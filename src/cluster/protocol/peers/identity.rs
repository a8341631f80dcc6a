//! Who is at the other end of a connection. An address proves nothing: in containers, it belongs
//! to somebody else a second later. So both ends of each connection between nodes name their node,
//! their cluster and their deployment (`cluster-name`).
//!
//! - On the bus, the header of each packet has these names. A new link carries only heartbeats
//!   until the right node has answered.
//! - A connection for replication or migration begins with an [`IdentityCheck`].
//!
//! A copied volume gives a second process the ID of a node. Such a *duplicate* has another run
//! number. It is refused as long as the first process answers.

use std::net::IpAddr;

use base::format;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Context;
use crate::protocol::wire::{Extra, Header, Heartbeat};
use crate::protocol::{
    Address, ClusterId, Greeter, Link, LinkId, NodeId, NodeIndex, Notice, Outbox, Peers, Settings,
};

/// The hashes of the names in `cluster-name`. 0 stands for the empty name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub name: u32,
    /// Equal to `name`, unless a rolling update changes the name.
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

    /// The name under which two nodes talk. This must be the first name of at least one node.
    /// Otherwise two deployments would meet while both change from the empty name to their own.
    fn common_name(self, peer: Deployment) -> Option<u32> {
        let accepted = |it: Deployment, name| [it.name, it.other].contains(&name).then_some(name);
        accepted(peer, self.name).max(accepted(self, peer.name))
    }

    fn talks_to(self, peer: Deployment) -> bool {
        self.common_name(peer).is_some()
    }

    /// Whether the names prove that two nodes belong together. The empty name proves nothing.
    fn vouches_for(self, peer: Deployment) -> bool {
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

/// The request that shows whether a connection to a client port has reached the right node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityCheck {
    node: NodeId,
    method: Method,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Method {
    /// CLUSTER INTRODUCE with this argument.
    Introduce(Vec<u8>),
    /// CLUSTER MYID, for a foreign node. `is_on_bus` is whether the node answers on the bus port of
    /// this address. That answer suffices if the user for replication may not run CLUSTER MYID.
    MyId { is_on_bus: bool },
}

impl IdentityCheck {
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the check needs no login. The caller then sends its password only after the check.
    pub fn precedes_login(&self) -> bool {
        matches!(self.method, Method::Introduce(_))
    }

    pub fn request(&self) -> Vec<&[u8]> {
        match &self.method {
            Method::Introduce(text) => vec![b"CLUSTER", b"INTRODUCE", text],
            Method::MyId { .. } => vec![b"CLUSTER", b"MYID"],
        }
    }

    /// Takes a line of the reply. Returns whether the reply is complete. The error is a sentence
    /// without its full stop.
    pub fn on_line(&self, line: &[u8]) -> Result<bool, String> {
        match self.method {
            Method::Introduce(_) if line == b"+OK" => Ok(true),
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
    pub fn identity_check(&self, index: NodeIndex, settings: &Settings) -> IdentityCheck {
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

    /// Answers CLUSTER INTRODUCE. The caller has no login, so an error names nothing of this node.
    pub fn check_introduction(&self, text: &[u8], settings: &Settings) -> Result<(), &'static str> {
        let it: Introduction = format::decode(text).map_err(|error| match error {
            format::Error::Newer(_) => "The introduction has the format of a newer release",
            format::Error::Invalid(_) => "Invalid introduction",
        })?;
        if !settings.deployment.talks_to(it.deployment) {
            Err("This node has another cluster-name")
        } else if it.cluster.zip(self.cluster_id()).is_some_and(|(theirs, mine)| theirs != mine) {
            Err("This node is in another cluster")
        } else if it.to != self.nodes.me().id {
            Err("This node has another ID")
        } else if self.link_to_other_run(it.from, it.run).is_some() {
            Err("Another running node has the ID of the caller")
        } else {
            Ok(())
        }
    }

    // ---- the bus

    /// The link on which a process with the ID `id`, but another run number, has answered.
    fn link_to_other_run(&self, id: NodeId, run: u16) -> Option<LinkId> {
        let node = self.nodes.with_id(&id)?;
        let is_verified = |link: &LinkId| self.links.get(*link).is_some_and(|it| it.is_verified);
        if node.run? == run { None } else { node.link.filter(is_verified) }
    }

    /// Whether a packet comes from another deployment.
    pub(crate) fn has_other_name(header: &Header, settings: &Settings) -> bool {
        header.extra.is_some_and(|it| !settings.deployment.talks_to(it.deployment))
    }

    /// Closes the link of a packet from another deployment or from a duplicate. Returns whether it
    /// has done so.
    pub(crate) fn refuses_sender(
        &mut self,
        link: LinkId,
        header: &Header,
        now_ms: u64,
        cx: &mut Context,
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

    /// Whether the sender may be a duplicate. A new run number means a restart or a duplicate. So
    /// this node pings the old process. After a restart, the ping breaks the old link, and this
    /// node accepts the sender's next packet.
    fn may_be_duplicate(
        &mut self,
        link: LinkId,
        header: &Header,
        now_ms: u64,
        cx: &mut Context,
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
        // Only one process listens at an address, so a sender at the known address has restarted.
        // The source of the link counts, because a duplicate may announce the known address, too.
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
        let runs_beside = node.data_received_ms > first_ms + cx.settings.node_timeout_ms;
        if node.ping_sent_ms == 0 {
            self.send_heartbeat(old_link, Heartbeat::Ping, now_ms);
        }
        if runs_beside {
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
            out.notify(Notice::Warning(format!("Node {id} at {peer} {why}.")));
        }
    }

    /// Passes a greeting to the autopilot. The autopilot also gets the greetings of other
    /// deployments, and reports them to the operator.
    pub(crate) fn on_greeting(
        &mut self,
        link: LinkId,
        header: &Header,
        text: &[u8],
        now_ms: u64,
        cx: &mut Context,
    ) {
        let has_other_name = Self::has_other_name(header, cx.settings);
        if !has_other_name && self.refuses_sender(link, header, now_ms, cx) {
            return;
        }
        let Extra { cluster, deployment, .. } = header.extra.unwrap_or_default();
        let greeter = Greeter {
            link,
            id: header.sender,
            address: self.address_of_sender(link, header, cx.settings).unwrap_or_default(),
            cluster: if has_other_name { None } else { cluster },
            has_other_name,
            is_vouched_for: cx.settings.deployment.vouches_for(deployment),
        };
        cx.out.notify(Notice::Greeting(greeter, text.into()));
    }

    /// The address of a packet's sender: the announced address, or else the address that the packet
    /// came from (Redis: nodeIp2String). Behind a proxy, only a link that this node has opened
    /// shows the address.
    pub(super) fn address_of_sender(
        &self,
        link: LinkId,
        header: &Header,
        settings: &Settings,
    ) -> Option<Address> {
        let mut address = header.address.clone();
        if address.ip.is_empty() {
            let link = self.links.get(link)?;
            address.ip = if link.inbound && self.is_proxied(link, header, settings) {
                let own = self.links.get(self.nodes[link.node?].link?)?;
                own.is_verified.then(|| own.peer_ip.clone())?
            } else {
                link.peer_ip.clone()
            };
        }
        (!address.ip.is_empty()).then_some(address)
    }

    /// Whether a link comes from a proxy beside this node, as in a service mesh. Its source is then
    /// a loopback address or the address of this node.
    fn is_proxied(&self, link: &Link, header: &Header, settings: &Settings) -> bool {
        let is_loopback = |ip: &str| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let is_own_address =
            link.peer_ip == link.local_ip && header.address.bus_port == settings.bus_port;
        is_loopback(&link.peer_ip) && !is_loopback(&link.local_ip)
            || is_own_address && header.sender != self.nodes.me().id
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
        assert!(steps[1].vouches_for(steps[2]) && !steps[1].vouches_for(steps[0]));
    }
}
