//! Checks after each run: every slot has at most one owner per epoch, all nodes have the same view,
//! confirmed changes are kept, and no key is lost.

use std::collections::BTreeMap;

use redis_rust::cluster::{Address, Cluster, NodeFlags, SlotSet, State};

use crate::host::Host;
use crate::world::Sim;

/// No node may mark a healthy node with these flags.
const TROUBLE: NodeFlags = NodeFlags::PFAIL
    .union(NodeFlags::FAIL)
    .union(NodeFlags::HANDSHAKE)
    .union(NodeFlags::NOADDR)
    .union(NodeFlags::MEET);

impl Sim {
    /// Runs until all running nodes agree, and checks that they still agree some time later.
    pub fn settle(&mut self, within_ms: u64) {
        let until_ms = self.now_ms + within_ms;
        let mut last = String::new();
        while self.now_ms < until_ms {
            self.run_for(250);
            match self.agreed() {
                Ok(()) => {
                    let timeout_ms = self.hosts.iter().map(|h| h.node_timeout_ms).max();
                    self.run_for(2 * timeout_ms.unwrap_or_default());
                    match self.agreed() {
                        Ok(()) => return self.check_promises(),
                        Err(why) => last = format!("the nodes agreed only for a while: {why}"),
                    }
                }
                Err(why) => last = why,
            }
        }
        panic!("no agreement within {within_ms} ms: {last}\n{}", self.views());
    }

    /// The nodes.conf of each node, for error messages.
    fn views(&self) -> String {
        let mut text = String::new();
        for host in self.hosts.iter().filter_map(|host| Some((host, host.cluster.as_ref()?))) {
            let (index, unclaimed) = (host.0.index, &host.1.slots.unclaimed);
            text += &format!("host {index}, unclaimed: {unclaimed:?}\n{}", host.1.to_nodes_conf());
        }
        text
    }

    /// Checks that all running nodes have the same view.
    pub fn agreed(&self) -> Result<(), String> {
        let running: Vec<&Host> = self.hosts.iter().filter(|host| host.cluster.is_some()).collect();
        let nodes: Vec<(&Host, &Cluster)> =
            running.iter().filter_map(|host| Some((*host, host.cluster.as_ref()?))).collect();
        for viewer in &nodes {
            if viewer.1.nodes.len() != nodes.len() {
                let (known, there) = (viewer.1.nodes.len(), nodes.len());
                return Err(format!("host {} knows {known} of {there} nodes", viewer.0.index));
            }
            for seen in &nodes {
                same_view(*viewer, *seen).map_err(|why| {
                    format!("host {} about host {}: {why}", viewer.0.index, seen.0.index)
                })?;
            }
        }
        self.epochs_differ(&nodes)?;
        self.serves(&nodes)
    }

    fn epochs_differ(&self, nodes: &[(&Host, &Cluster)]) -> Result<(), String> {
        let mut epochs = BTreeMap::new();
        let mut claimed = SlotSet::default();
        for (host, cluster) in nodes.iter().filter(|(_, cluster)| cluster.me().is_primary()) {
            let (index, epoch) = (host.index, cluster.me().config_epoch);
            if let Some(other) = epochs.insert(epoch, index) {
                return Err(format!("hosts {other} and {index} both have config epoch {epoch}"));
            }
            if epoch > cluster.current_epoch() {
                return Err(format!("host {index} has config epoch {epoch} above the current"));
            }
            let twice = own_slots(cluster).iter().find(|&slot| !claimed.insert(slot));
            if let Some(slot) = twice {
                return Err(format!("slot {} has two owners, one is host {index}", slot.0));
            }
        }
        let current = nodes.first().map(|(_, cluster)| cluster.current_epoch());
        match nodes.iter().find(|(_, cluster)| Some(cluster.current_epoch()) != current) {
            Some((host, _)) => Err(format!("host {} has another current epoch", host.index)),
            None => Ok(()),
        }
    }

    fn serves(&self, nodes: &[(&Host, &Cluster)]) -> Result<(), String> {
        for (host, cluster) in nodes {
            let covered = cluster.slots.assigned() == redis_rust::base::limits::SLOTS;
            let serves = cluster.state() == State::Ok;
            if serves != covered {
                let state = cluster.state();
                return Err(format!("host {} is {state:?}, covered: {covered}", host.index));
            }
        }
        Ok(())
    }

    /// Checks that confirmed slot changes are kept. Call this only when all nodes agree.
    fn check_promises(&self) {
        for host in self.hosts.iter().filter(|host| host.cluster.is_some()) {
            let cluster = self.cluster(host.index);
            assert_eq!(cluster.stats.malformed, 0, "host {} got malformed packets", host.index);
            assert_eq!(cluster.stats.link_buffer_limit_exceeded, 0);
            let links = (cluster.links.len(), host.links.len());
            assert_eq!(links.0, links.1, "host {} and its node have different links", host.index);
        }
        for (&slot, promised) in &self.promised {
            // Asks the owner itself, because a node that imports the slot may not know the owner.
            let owner = self.owner_of(slot).map(|host| self.id(host.index));
            assert_eq!(owner, Some(*promised), "slot {slot} has another owner than confirmed");
        }
    }

    /// The host that claims a slot.
    fn owner_of(&self, slot: u16) -> Option<&Host> {
        self.hosts.iter().find(|host| {
            let owns = |c: &Cluster| own_slots(c).contains(redis_rust::keyspace::Slot(slot));
            host.cluster.as_ref().is_some_and(owns)
        })
    }

    /// Checks that each key with a confirmed write is at the owner of its slot, in its last
    /// version, and on no other node. No slot may be open.
    pub fn check_keys(&self) {
        for (&key, &version) in &self.written {
            let owner =
                self.owner_of(key.0).unwrap_or_else(|| panic!("slot {} has no owner", key.0));
            let found = owner.keys.get(key);
            // A later version may exist that was never confirmed.
            let there = found >= Some(version);
            let owner = owner.index;
            assert!(there, "{key:?} has version {found:?} at host {owner}, not {version}");
        }
        for host in self.hosts.iter().filter(|host| host.cluster.is_some()) {
            if let Some(primary) = self.cluster(host.index).me().replica_of {
                let primary = self.host_of(self.cluster(host.index).nodes[primary].id);
                let keys = &self.hosts[primary.expect("a host")].keys;
                let equal = host.keys.iter().eq(keys.iter());
                assert!(equal, "host {} has another copy\n{}", host.index, self.views());
                continue;
            }
            for (key, _) in host.keys.iter() {
                let owner = self.owner_of(key.0).map(|owner| owner.index);
                assert_eq!(owner, Some(host.index), "{key:?} is also at host {}", host.index);
            }
            let cluster = self.cluster(host.index);
            let open = cluster.slots.migrating().chain(cluster.slots.importing()).next();
            assert_eq!(open.map(|(slot, _)| slot.0), None, "slot is open at host {}", host.index);
        }
    }
}

/// The slots that a node claims.
pub fn own_slots(cluster: &Cluster) -> SlotSet {
    cluster.slots.owned_by(cluster.myself()).cloned().unwrap_or_default()
}

/// Checks that both nodes, `viewer` and `seen`, agree on the state of `seen`.
fn same_view(viewer: (&Host, &Cluster), seen: (&Host, &Cluster)) -> Result<(), String> {
    let me = seen.1.me();
    let Some(index) = viewer.1.nodes.find(&me.id) else { return Err("not known".to_string()) };
    let node = &viewer.1.nodes[index];
    if *node.address.ip != *seen.0.address() {
        return Err(format!("is at {:?}", node.address));
    }
    if node.is(TROUBLE) {
        return Err(format!("{:?}", node.flags));
    }
    if viewer.0.index != seen.0.index {
        let (ip, port, bus_port) = (seen.0.address().into(), seen.0.port, seen.0.bus_port());
        let address = Address { ip, port, tls_port: 0, bus_port };
        if node.address != address {
            return Err(format!("is at {:?}", node.address));
        }
        let connected = |link| viewer.1.links.get(link).is_some_and(|link| link.connected);
        if !node.link.is_some_and(connected) {
            return Err("no link".to_string());
        }
    }
    if node.is_primary() != me.is_primary() || node.is_replica() != me.is_replica() {
        return Err(format!("role {:?}", node.flags));
    }
    let primary = |cluster: &Cluster, node: &redis_rust::cluster::Node| {
        node.replica_of.map(|primary| cluster.nodes[primary].id)
    };
    if primary(viewer.1, node) != primary(seen.1, me) {
        return Err("another primary".to_string());
    }
    if node.shard != me.shard {
        return Err("another shard".to_string());
    }
    if me.is_primary() && node.config_epoch != me.config_epoch {
        return Err(format!("config epoch {} instead of {}", node.config_epoch, me.config_epoch));
    }
    let mut theirs = viewer.1.slots.owned_by(index).cloned().unwrap_or_default();
    let mut mine = own_slots(seen.1);
    // A node ignores claims to slots that it imports.
    for (slot, _) in viewer.1.slots.importing() {
        theirs.remove(slot);
        mine.remove(slot);
    }
    if theirs != mine {
        return Err(format!("slots {theirs:?} instead of {mine:?}"));
    }
    Ok(())
}
