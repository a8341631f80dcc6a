//! Simulated users of the cluster. The tool moves slots key by key and repairs open slots, as
//! redis-cli does. Clients write keys and follow redirects. Every step can fail. The tool stops if
//! one of its connections breaks.

use std::collections::BTreeMap;

use redis_rust::cluster::{AdminError, Census, Cluster, Env, NodeId, Query, Route, SlotChange};
use redis_rust::keyspace::Slot;

use crate::checks::own_slots;
use crate::host::{End, Key};
use crate::world::Sim;

/// How long the tool waits for a reply.
const REPLY_MS_MAX: u64 = 5000;

/// The error of a tool that cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GaveUp(pub String);

/// A failure at a certain step of the tool.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The failure happens before this step. The first step is 0.
    pub step: usize,
    /// The hosts that stop.
    pub victims: [Option<usize>; 2],
    /// How these hosts stop.
    pub how: End,
    /// Whether the tool stops, too.
    pub tool: bool,
    /// If set, the number of actions that each host still performs before it stops.
    pub within: Option<usize>,
}

/// One run of the tool.
pub struct Tool<'a> {
    sim: &'a mut Sim,
    /// For each host, its `run` when the tool connected.
    connected: BTreeMap<usize, u32>,
    fault: Option<Fault>,
    /// Number of steps so far.
    pub steps: usize,
    /// Whether clients write between the steps.
    clients: bool,
    /// Whether MIGRATE replaces keys of the target that have another version.
    pub replaces: bool,
}

impl<'a> Tool<'a> {
    /// Starts a tool that connects to every running node.
    pub fn new(sim: &'a mut Sim, fault: Option<Fault>, clients: bool) -> Self {
        let running = sim.running();
        let connected = running.into_iter().map(|host| (host, sim.hosts[host].run)).collect();
        Tool { sim, connected, fault, steps: 0, clients, replaces: false }
    }

    /// Lets time pass between two steps. Clients may write, and the planned failure may happen.
    fn step(&mut self, what: impl FnOnce() -> String) -> Result<(), GaveUp> {
        if self.sim.one_in(2) {
            self.sim.run_up_to(150);
        }
        self.step_at_once(what)?;
        if self.clients {
            self.sim.write_some(3);
        }
        Ok(())
    }

    /// Runs a step without a pause before it.
    fn step_at_once(&mut self, what: impl FnOnce() -> String) -> Result<(), GaveUp> {
        let step = self.steps;
        self.steps += 1;
        if let Some(fault) = self.fault.filter(|fault| fault.step == step) {
            self.sim.trace(|| format!("failure at step {step}: {fault:?}"));
            self.clients = false;
            for victim in fault.victims.into_iter().flatten() {
                match fault.within {
                    Some(actions) => self.sim.hosts[victim].ends_after = Some((actions, fault.how)),
                    None => self.sim.end(victim, fault.how),
                }
            }
            if fault.tool {
                return Err(GaveUp(format!("the tool stopped at step {step}")));
            }
        }
        self.sim.trace(|| format!("step {step}: {}", what()));
        Ok(())
    }

    fn check_connected(&self, host: usize) -> Result<(), GaveUp> {
        let same_run = self.connected.get(&host) == Some(&self.sim.hosts[host].run);
        if same_run && self.sim.hosts[host].runs() {
            Ok(())
        } else {
            Err(GaveUp(format!("host {host} does not answer")))
        }
    }

    fn ask<T>(
        &mut self,
        host: usize,
        question: impl FnOnce(&mut Cluster, Env<'_>) -> Result<T, AdminError>,
    ) -> Result<T, GaveUp> {
        self.check_connected(host)?;
        match self.sim.ask(host, question) {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(e)) => Err(GaveUp(format!("host {host} replies {e}"))),
            None => Err(GaveUp(format!("host {host} has stopped"))),
        }
    }

    fn is_primary(&mut self, host: usize) -> Result<bool, GaveUp> {
        self.ask(host, |cluster, _| Ok(cluster.me().is_primary()))
    }

    fn set_slot(&mut self, host: usize, slot: u16, to: Setting) -> Result<(), GaveUp> {
        self.step(|| format!("host {host}: SETSLOT {slot} {to:?}"))?;
        let other = match to {
            Setting::Migrating(to) | Setting::Importing(to) | Setting::Node(to) => self.sim.id(to),
            Setting::Stable => self.sim.id(host),
        };
        let id = other.as_bytes();
        let change = match to {
            Setting::Migrating(_) => SlotChange::Migrating(id),
            Setting::Importing(_) => SlotChange::Importing(id),
            Setting::Node(_) => SlotChange::Node(id),
            Setting::Stable => SlotChange::Stable,
        };
        let claims = to == Setting::Node(host);
        let outcome = self.ask(host, |cluster, env| cluster.set_slot(Slot(slot), change, env));
        if claims {
            self.note_promise(slot, other, outcome.is_ok());
        }
        outcome
    }

    /// Notes that the tool has assigned a slot to a node. Without an answer, it is unknown whether
    /// the node now owns the slot.
    fn note_promise(&mut self, slot: u16, owner: NodeId, answered: bool) {
        if answered {
            self.sim.promised.insert(slot, owner);
        } else if self.sim.promised.get(&slot) != Some(&owner) {
            self.sim.promised.remove(&slot);
        }
    }

    // ---- moving slots

    /// Moves a slot with its keys.
    pub fn move_slot(&mut self, slot: u16, from: usize, to: usize) -> Result<(), GaveUp> {
        self.set_slot(to, slot, Setting::Importing(from))?;
        self.set_slot(from, slot, Setting::Migrating(to))?;
        self.move_keys(slot, from, to)?;
        self.set_slot(to, slot, Setting::Node(to))?;
        self.set_slot(from, slot, Setting::Node(to))?;
        for host in self.sim.running() {
            if host != from && host != to && self.is_primary(host)? {
                self.set_slot(host, slot, Setting::Node(to))?;
            }
        }
        Ok(())
    }

    fn move_keys(&mut self, slot: u16, from: usize, to: usize) -> Result<(), GaveUp> {
        loop {
            self.check_connected(from)?;
            let Some(key) = self.sim.hosts[from].keys.first(slot) else { return Ok(()) };
            self.migrate(key, from, to)?;
        }
    }

    /// Moves one key as MIGRATE does: writes it at the target, then deletes it at the source. A
    /// failure can happen between these steps.
    fn migrate(&mut self, key: Key, from: usize, to: usize) -> Result<(), GaveUp> {
        self.step(|| format!("MIGRATE {key:?} from host {from} to {to}"))?;
        self.check_connected(from)?;
        // Meanwhile the source may have lost the key.
        let Some(version) = self.sim.hosts[from].keys.get(key) else { return Ok(()) };
        let here = Query { write: true, moves_keys: true, ..Query::default() };
        let there = Query { write: true, asking: true, ..Query::default() };
        self.expect_served(from, key, here)?;
        self.expect_served(to, key, there)?;
        // Without `replaces`, the tool does not overwrite another version of the key.
        let there = self.sim.hosts[to].keys.get(key);
        if !self.replaces && there.is_some_and(|there| there != version) {
            return Err(GaveUp(format!("{key:?} differs at hosts {from} and {to}")));
        }
        self.sim.hosts[to].keys.set(key, version);
        self.wait_for_copies(to)?;
        // The source serves no clients during MIGRATE.
        self.step_at_once(|| format!("DEL {key:?} at host {from}, after MIGRATE"))?;
        self.check_connected(from)?;
        self.sim.hosts[from].keys.remove(key);
        self.wait_for_copies(from)
    }

    /// With `min-replicas-to-ack`, a reply waits until enough replicas have the change.
    fn wait_for_copies(&mut self, host: usize) -> Result<(), GaveUp> {
        for _ in 0..REPLY_MS_MAX {
            self.check_connected(host)?;
            if self.sim.is_confirmed(host) {
                return Ok(());
            }
            self.sim.run_for(1);
        }
        Err(GaveUp(format!("host {host} does not reply in time")))
    }

    fn expect_served(&mut self, host: usize, key: Key, query: Query) -> Result<(), GaveUp> {
        match self.sim.route(host, key, query) {
            Some(Route::Here) => Ok(()),
            other => Err(GaveUp(format!("host {host} does not serve {key:?}: {other:?}"))),
        }
    }

    // ---- repairing slots

    /// Repairs a slot in any state, as redis-cli --cluster fix does.
    pub fn fix(&mut self, slot: u16) -> Result<(), GaveUp> {
        let open = self.look_at(slot);
        let mut open = open;
        let owner = match open.owners[..] {
            [owner] => owner,
            _ => self.choose_owner(slot, &mut open)?,
        };
        for &other in open.owners.iter().filter(|&&other| other != owner) {
            self.demote(slot, other, owner)?;
            open.importing.retain(|&host| host != other);
            open.importing.push(other);
            open.migrating.retain(|&(host, _)| host != other);
        }
        match (&open.migrating[..], &open.importing[..]) {
            ([], []) => Ok(()),
            (&[(from, _)], &[to]) => self.move_slot(slot, from, to),
            ([], importing) => self.gather_keys(slot, owner, importing),
            (&[(from, to)], importing) if !importing.is_empty() => {
                self.fix_several_importing(slot, (from, to), importing)
            }
            (&[(host, _)], []) => {
                if host != owner && self.sim.hosts[host].keys.count(slot) > 0 {
                    return Err(GaveUp(format!("slot {slot}: keys at host {host}, no owner")));
                }
                self.set_slot(host, slot, Setting::Stable)
            }
            _ => Err(GaveUp(format!("slot {slot}: {open:?} cannot be repaired"))),
        }
    }

    /// Makes `host` give up a slot for `owner`. `host` keeps its keys of the slot.
    ///
    /// If `host` stopped between the first two commands here, it would have keys of a slot without
    /// an owner. It would take the slot. When `owner` claims the slot, `host` would lose the slot
    /// and the keys. redis-cli has the same weakness, so no failure is simulated here.
    fn demote(&mut self, slot: u16, host: usize, owner: usize) -> Result<(), GaveUp> {
        self.step(|| format!("host {host} gives {slot} up for host {owner}"))?;
        let id = self.sim.id(owner);
        let node = SlotChange::Node(id.as_bytes());
        self.ask(host, |cluster, env| {
            let _ = cluster.del_slots([Ok((Slot(slot), Slot(slot)))]);
            let _ = cluster.set_slot(Slot(slot), node, env);
            cluster.set_slot(Slot(slot), SlotChange::Importing(id.as_bytes()), env)
        })
    }

    fn look_at(&mut self, slot: u16) -> Open {
        let mut open = Open::default();
        for host in self.sim.running() {
            let cluster = self.sim.cluster(host);
            let keys = self.sim.hosts[host].keys.count(slot);
            if cluster.me().is_replica() {
                continue;
            }
            let owns = own_slots(cluster).contains(Slot(slot));
            if owns || keys > 0 {
                open.owners.push(host);
            }
            if let Some(to) = cluster.slots.migrating_to(Slot(slot)) {
                open.migrating.push((host, self.sim.host_of(cluster.nodes[to].id)));
            } else if cluster.slots.importing_from(Slot(slot)).is_some() || (keys > 0 && !owns) {
                open.importing.push(host);
            }
        }
        open
    }

    /// Chooses the owner of a slot. Called when `open.owners` is empty or has several nodes. The
    /// node with the most keys becomes the owner.
    fn choose_owner(&mut self, slot: u16, open: &mut Open) -> Result<usize, GaveUp> {
        let mut primaries = self.sim.running();
        primaries.retain(|&host| self.sim.cluster(host).me().is_primary());
        let keys = |host: &usize| self.sim.hosts[*host].keys.count(slot);
        let most = primaries.into_iter().max_by_key(|host| (keys(host), usize::MAX - host));
        let owner = most.filter(|host| keys(host) > 0 || open.owners.contains(host));
        let owner = owner.or_else(|| open.owners.first().copied());
        let Some(owner) = owner else {
            return Err(GaveUp(format!("slot {slot}: no node can own it")));
        };
        self.set_slot(owner, slot, Setting::Stable)?;
        self.step(|| format!("host {owner} becomes the owner of {slot}"))?;
        let outcome = self.ask(owner, |cluster, _| {
            let range = || [Ok((Slot(slot), Slot(slot)))];
            let _ = cluster.del_slots(range());
            cluster.add_slots(range())?;
            cluster.bump_epoch();
            Ok(())
        });
        let id = self.sim.id(owner);
        self.note_promise(slot, id, outcome.is_ok());
        outcome?;
        open.migrating.retain(|&(host, _)| host != owner);
        open.importing.retain(|&host| host != owner);
        Ok(owner)
    }

    fn gather_keys(&mut self, slot: u16, owner: usize, from: &[usize]) -> Result<(), GaveUp> {
        for &host in from.iter().filter(|&&host| host != owner) {
            self.move_keys(slot, host, owner)?;
            self.set_slot(host, slot, Setting::Stable)?;
        }
        for host in self.sim.running() {
            if host != owner && self.is_primary(host)? {
                self.set_slot(host, slot, Setting::Node(owner))?;
            }
        }
        Ok(())
    }

    fn fix_several_importing(
        &mut self,
        slot: u16,
        (from, to): (usize, Option<usize>),
        importing: &[usize],
    ) -> Result<(), GaveUp> {
        if importing.iter().any(|&host| self.sim.hosts[host].keys.count(slot) > 0) {
            return Err(GaveUp(format!("slot {slot}: keys at several importing nodes")));
        }
        let to = to.filter(|to| importing.contains(to));
        match to {
            Some(to) => self.move_slot(slot, from, to)?,
            None => self.set_slot(from, slot, Setting::Stable)?,
        }
        for &host in importing.iter().filter(|&&host| Some(host) != to) {
            self.set_slot(host, slot, Setting::Stable)?;
        }
        Ok(())
    }
}

/// The state of a slot that may be open.
#[derive(Debug, Default)]
struct Open {
    /// Nodes that own the slot or have keys of it.
    owners: Vec<usize>,
    /// Nodes from which the slot is migrating, and their targets.
    migrating: Vec<(usize, Option<usize>)>,
    /// Nodes that import the slot, or have keys of it without owning it.
    importing: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    Migrating(usize),
    Importing(usize),
    Node(usize),
    Stable,
}

impl Sim {
    /// Returns how a node answers a request for a key. `None` if the node does not run.
    pub fn route(&mut self, host: usize, key: Key, query: Query) -> Option<Route> {
        if !self.hosts[host].runs() {
            return None;
        }
        let existing = self.hosts[host].keys.get(key).is_some();
        let census = Census { existing, missing: !existing, several: false };
        let slots = std::iter::once(Slot(key.0));
        self.hosts[host].with(self.now_ms, |cluster, _| cluster.route(slots, query, || census))
    }

    /// Writes a key as a client that follows redirects. Returns whether the node replied OK.
    pub fn write(&mut self, key: Key) -> bool {
        let Some(at) = self.find(key) else { return false };
        if self.hosts[at].holds_writes.is_some_and(|ms| ms > self.now_ms) {
            return false;
        }
        self.versions += 1;
        let version = self.versions;
        let host = &mut self.hosts[at];
        host.keys.set(key, version);
        host.unconfirmed.push((host.keys.offset(), key, version));
        self.confirm(at);
        self.trace(|| format!("{key:?} version {version} is written at host {at}"));
        true
    }

    /// Returns the host that serves a key to a client that follows redirects.
    pub fn find(&mut self, key: Key) -> Option<usize> {
        let running = self.running();
        if running.is_empty() {
            return None;
        }
        let mut at = running[self.below(running.len())];
        let mut asking = false;
        for _ in 0..6 {
            let query = Query { write: true, asking, ..Query::default() };
            let next = match self.route(at, key, query)? {
                Route::Here => return Some(at),
                Route::Moved { node, .. } => {
                    asking = false;
                    node
                }
                // The replicas may lack the deletion of the moved key. Until they have it, the
                // source does not reply, so this client gives up.
                Route::Ask { .. } if !self.is_confirmed(at) => return None,
                Route::Ask { node, .. } => {
                    asking = true;
                    node
                }
                _ => return None,
            };
            let address = self.cluster(at).nodes[next].address.clone();
            let reached =
                self.hosts.iter().find(|h| *h.address() == *address.ip && h.port == address.port);
            at = reached?.index;
        }
        None
    }

    /// Writes random keys in the slots that have keys.
    pub fn write_some(&mut self, keys: usize) {
        let mut slots: Vec<u16> = self.promised.keys().copied().collect();
        if slots.is_empty() {
            slots = self.written.keys().map(|key| key.0).collect();
        }
        for _ in 0..keys {
            let slot = slots[self.below(slots.len())];
            let key = (slot, self.below(6) as u32);
            self.write(key);
        }
    }
}
