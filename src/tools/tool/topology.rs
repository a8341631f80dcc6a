//! Finds the nodes of a single server, a failover group or a cluster from one address.

use std::time::Duration;

use base::sort::CompactSort;
use consensus::slot_map::{RangeMap, SlotSpan};

use super::{Address, NodeConnection, Result, field};
use crate::options::CliOptions;
use crate::value::ReplyValue;

/// The longest chain of replicas that leads to a primary.
const HOPS_MAX: usize = 8;

/// The nodes that serve each slot according to CLUSTER SLOTS, beginning with the primary.
fn slot_nodes(node: &mut NodeConnection) -> Result<RangeMap<Vec<Address>>> {
    let reply = node.ask("CLUSTER SLOTS")?;
    let number = |value: &ReplyValue| value.text().parse::<u16>().ok();
    let address = |entry: &ReplyValue| {
        let [host, port, ..] = entry.items() else { return None };
        let host = host.text();
        // A node that does not know its own address leaves the host out.
        Some((if host.is_empty() { node.address.0.clone() } else { host }, number(port)?))
    };
    let parse = |range: &ReplyValue| {
        let [first, last, nodes @ ..] = range.items() else { return None };
        let nodes = nodes.iter().map(address).collect::<Option<Vec<_>>>()?;
        Some((SlotSpan::new(number(first)?, number(last)?)?, nodes))
    };

    let mut ranges = Vec::from_iter(reply.items().iter().filter_map(parse));
    ranges.compact_sort_by_key(|(span, _)| span.first());
    RangeMap::parse(ranges).ok_or_else(|| node.transient("Some slots have two owners"))
}

/// The primary of each slot that has one. `node` is the regular port of a cluster node.
pub(crate) fn slot_owners(node: &mut NodeConnection) -> Result<RangeMap<Address>> {
    Ok(slot_nodes(node)?.filter_map(|nodes| nodes.first().cloned()))
}

/// The primaries in the order of their first slots. Fails unless all slots have an owner.
pub(crate) fn primaries(mut node: NodeConnection, options: &CliOptions) -> Result<Vec<Address>> {
    if !node.is_cluster()? {
        return Ok(vec![primary_of(node, options)?]);
    }

    let owners = slot_owners(&mut node)?;
    if !owners.complement().is_empty() {
        return Err(node.transient("Some slots have no owner"));
    }
    Ok(distinct(owners.iter().map(|(_, owner)| owner)))
}

/// Follows the chain of replicas from `node` up to its primary.
pub(crate) fn primary_of(mut node: NodeConnection, options: &CliOptions) -> Result<Address> {
    for _ in 0..HOPS_MAX {
        let info = node.ask("INFO replication")?.text();
        if field(&info, "role") == "master" {
            return Ok(node.address);
        }
        let Some(address) = upstream(&info) else { break };
        node = node.open_peer(options, address)?;
    }
    Err(node.transient("The node knows no primary"))
}

/// The node that a replica follows, according to its INFO.
pub(crate) fn upstream(info: &str) -> Option<Address> {
    let Ok(port @ 1..) = field(info, "master_port").parse::<u16>() else { return None };
    Some((field(info, "master_host").to_owned(), port))
}

/// The replicas of a node, according to its INFO.
pub(crate) fn replicas(info: &str) -> Vec<Address> {
    let address =
        |line| Some((property(line, "ip")?.to_owned(), property(line, "port")?.parse().ok()?));
    info.lines().filter(|line| line.starts_with("slave")).filter_map(address).collect()
}

/// A value from a line of INFO such as `slave0:ip=::1,port=6379`.
pub(crate) fn property<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, properties) = line.split_once(':')?;
    properties.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// If `node` is a proxy mode port, which hides the topology, connects to the regular port.
pub(crate) fn leave_proxy(
    node: &mut NodeConnection,
    options: &CliOptions,
) -> Result<Option<NodeConnection>> {
    // INFO gives the proxy mode port as `tcp_port`, but lists only the regular listeners.
    let info = node.ask("INFO server")?.text();
    let listener = |name| {
        let mut lines = info.lines().filter(|line| line.starts_with("listener"));
        property(lines.find(|line| property(line, "name") == Some(name))?, "port")
    };
    if [listener("tcp"), listener("tls")].contains(&Some(field(&info, "tcp_port"))) {
        return Ok(None);
    }

    let port = listener(if options.uses_tls { "tls" } else { "tcp" });
    let Some(Ok(port)) = port.map(str::parse) else { return Ok(None) };
    node.open_peer(options, (node.address.0.clone(), port)).map(Some)
}

fn distinct<'a>(addresses: impl Iterator<Item = &'a Address>) -> Vec<Address> {
    let mut found = Vec::new();
    for address in addresses {
        if !found.contains(address) {
            found.push(address.clone());
        }
    }
    found
}

/// The addresses of a deployment, so that a long job outlives the node that the user has named.
#[derive(Clone)]
pub(crate) struct AddressBook {
    pub(crate) options: CliOptions,
    learned: Vec<Address>,
    attempts: usize,
}

impl AddressBook {
    pub(crate) fn new(options: &CliOptions) -> AddressBook {
        AddressBook { options: options.clone(), learned: Vec::new(), attempts: 0 }
    }

    /// Connects to the next node. Every other attempt uses the user's address, because it may be a
    /// load balancer in front of nodes that cannot be reached directly.
    pub(crate) fn connect(&mut self, timeout: Duration) -> Result<NodeConnection> {
        let address = if self.attempts % 2 == 1 && !self.learned.is_empty() {
            self.learned[self.attempts / 2 % self.learned.len()].clone()
        } else {
            (self.options.host.clone(), self.options.port)
        };
        self.attempts += 1;
        NodeConnection::with_timeout(&self.options, address, timeout)
    }

    /// Makes the next attempt use the user's address.
    pub(crate) fn prefer_first(&mut self) {
        self.attempts = self.attempts.next_multiple_of(2);
    }

    /// Asks a node for its peers. The previous addresses are kept if it knows none.
    pub(crate) fn learn(&mut self, node: &mut NodeConnection) -> Result<()> {
        let info = node.ask("INFO replication cluster")?.text();
        let peers = if field(&info, "cluster_enabled") == "1" {
            distinct(slot_nodes(node)?.iter().flat_map(|(_, nodes)| nodes))
        } else if let Some(primary) = upstream(&info) {
            // A replica does not know its siblings.
            distinct(self.learned.iter().chain([&primary]))
        } else {
            distinct(replicas(&info).iter().chain([&node.address]))
        };

        if peers.iter().any(|peer| *peer != node.address) {
            self.learned = peers;
        }
        Ok(())
    }

    /// Asks the next node for the primaries, in the order of their first slots. Some slots may have
    /// no owner.
    pub(crate) fn primaries(&mut self, timeout: Duration) -> Result<Vec<Address>> {
        let mut node = self.connect(timeout)?;
        let mut node = leave_proxy(&mut node, &self.options)?.unwrap_or(node);
        self.learn(&mut node)?;
        if node.is_cluster()? {
            return Ok(distinct(slot_owners(&mut node)?.iter().map(|(_, owner)| owner)));
        }
        Ok(vec![primary_of(node, &self.options)?])
    }
}
