//! One simulated machine: a cluster node with its keys, its disk and its links. It carries out the
//! node's actions as the event loop of a real process does. `world` controls it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use redis_rust::base::rng::Rng;
use redis_rust::cluster::{Action, Cluster, Copied, Env, LinkId, NodeId, Settings, SlotKeys};
use redis_rust::keyspace::Slot;

use crate::network::ConnId;

/// A key: its slot and a number.
pub type Key = (u16, u32);

/// The keys of a node, with the last version of each. They are kept when the node stops. All
/// changes are also in a log, which replicas copy.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    by_slot: BTreeMap<u16, BTreeMap<u32, u64>>,
    log: Vec<Change>,
}

/// A change of a key. `None` deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    /// A number that no other change has.
    id: u64,
    key: Key,
    version: Option<u64>,
}

impl Keys {
    /// The version of a key.
    pub fn get(&self, (slot, number): Key) -> Option<u64> {
        self.by_slot.get(&slot)?.get(&number).copied()
    }

    /// Writes a key.
    pub fn set(&mut self, key: Key, version: u64) {
        self.change(key, Some(version));
    }

    /// Deletes a key.
    pub fn remove(&mut self, key: Key) {
        self.change(key, None);
    }

    fn change(&mut self, key: Key, version: Option<u64>) {
        static IDS: AtomicU64 = AtomicU64::new(0);
        self.apply(Change { id: IDS.fetch_add(1, Relaxed), key, version });
    }

    fn apply(&mut self, change: Change) {
        let (slot, number) = change.key;
        let keys = self.by_slot.entry(slot).or_default();
        match change.version {
            Some(version) => keys.insert(number, version),
            None => keys.remove(&number),
        };
        if keys.is_empty() {
            self.by_slot.remove(&slot);
        }
        self.log.push(change);
    }

    /// Deletes all keys of a slot.
    pub fn clear_slot(&mut self, slot: u16) {
        while let Some(key) = self.first(slot) {
            self.remove(key);
        }
    }

    /// The replication offset: the number of changes.
    pub fn offset(&self) -> usize {
        self.log.len()
    }

    /// Loses the changes from this offset on.
    pub fn truncate(&mut self, offset: usize) {
        if offset < self.log.len() {
            let log = self.log[..offset].to_vec();
            *self = Keys::default();
            log.into_iter().for_each(|change| self.apply(change));
        }
    }

    /// Copies up to `count` changes of a primary. If this node has changes that the primary does
    /// not have, it copies everything.
    pub fn copy_from(&mut self, primary: &Keys, count: usize) {
        let common = match self.log.last() {
            Some(last) => primary.log.get(self.log.len() - 1) == Some(last),
            None => true,
        };
        if !common {
            self.clone_from(primary);
            return;
        }
        let missing = primary.log[self.log.len()..].iter().take(count);
        missing.for_each(|&change| self.apply(change));
    }

    /// A key of a slot, if the slot has keys.
    pub fn first(&self, slot: u16) -> Option<Key> {
        Some((slot, *self.by_slot.get(&slot)?.keys().next()?))
    }

    /// Number of keys of a slot.
    pub fn count(&self, slot: u16) -> usize {
        self.by_slot.get(&slot).map_or(0, BTreeMap::len)
    }

    /// All keys.
    pub fn iter(&self) -> impl Iterator<Item = (Key, u64)> + '_ {
        let keys = |(&slot, keys): (&u16, &'_ BTreeMap<u32, u64>)| {
            keys.iter().map(|(&number, &version)| ((slot, number), version)).collect::<Vec<_>>()
        };
        self.by_slot.iter().flat_map(keys)
    }
}

impl SlotKeys for Keys {
    fn keys_in_slot(&self, slot: Slot) -> usize {
        self.count(slot.0)
    }
}

/// The text of nodes.conf: the last version, and the version that survives a power failure.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The last text.
    pub written: Option<String>,
    /// The last text that was synced.
    pub durable: Option<String>,
    /// Whether every write fails.
    pub broken: bool,
}

/// The two ways in which a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed. Its files are kept and its links are closed.
    Killed,
    /// The machine loses power. Unsynced data is lost, and the other nodes do not see links close.
    PowerLost,
}

/// How a node announces its host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announced {
    /// Not at all.
    Nothing,
    /// In place of its IP address (cluster-announce-ip).
    Address,
    /// Beside its IP address (cluster-announce-hostname).
    Hostname,
}

/// One machine.
pub struct Host {
    /// The index of the host.
    pub index: usize,
    /// The node, if it runs.
    pub cluster: Option<Cluster>,
    /// The keys of the node.
    pub keys: Keys,
    /// The disk of the machine.
    pub disk: Disk,
    /// Whether the process is suspended. Input waits until the process is resumed.
    pub paused: bool,
    /// The IP address.
    pub ip: String,
    /// The host name. It does not change with the address.
    pub name: String,
    /// How the node announces its host name.
    pub announced: Announced,
    /// The client port. The bus port is 10000 higher.
    pub port: u16,
    /// Number of starts, to recognize links of an earlier run.
    pub run: u32,
    /// Whether the machine is off. Then connections to it get no answer.
    dark: bool,
    /// How far the machine's clock is ahead.
    pub clock_skew_ms: i64,
    /// For each link: the connection, and the host's side of the connection.
    pub links: HashMap<LinkId, (ConnId, usize)>,
    /// The number of actions left before the node stops, and how it stops.
    pub ends_after: Option<(usize, End)>,
    /// Whether nodes.conf is written only when the node stops. This makes large clusters faster.
    pub lazy_disk: bool,
    /// The node's id in its last run.
    pub id: Option<NodeId>,
    /// Number of sent bytes, and number of sent packets.
    pub sent: (u64, u64),
    /// cluster-node-timeout.
    pub node_timeout_ms: u64,
    /// cluster-require-full-coverage.
    pub full_coverage: bool,
    /// min-replicas-to-ack.
    pub replicas_to_ack: usize,
    /// The address that the node replicates from.
    pub followed: Option<(String, u16)>,
    /// When the node last heard from its primary. `None` if it has no complete copy.
    pub heard_ms: Option<u64>,
    /// For each replica, the offset that it has acknowledged in this run.
    pub acknowledged: BTreeMap<usize, usize>,
    /// Unconfirmed writes. Each entry has the offset after the write, the key and its version.
    pub unconfirmed: Vec<(usize, Key, u64)>,
    /// When the write pause for a failover ends.
    pub holds_writes: Option<u64>,
    /// The offset up to which the keys survive a power failure. `None` means all of them.
    pub synced: Option<usize>,
    /// When the node finishes loading its files.
    pub loads_until_ms: u64,
}

/// Output of a host to the network.
pub enum Out {
    /// Open a link.
    Connect(LinkId, String, u16),
    /// Send a packet.
    Send(LinkId, bytes::Bytes),
    /// Close a link.
    Close(LinkId),
    /// The host has stopped while it carried out actions.
    Ended(End),
}

impl Host {
    /// Creates a machine without a node.
    pub fn new(index: usize, node_timeout_ms: u64) -> Host {
        Host {
            index,
            cluster: None,
            keys: Keys::default(),
            disk: Disk::default(),
            paused: false,
            ip: format!("10.0.{}.{}", index / 250, index % 250 + 1),
            name: format!("node-{index}"),
            announced: Announced::Nothing,
            port: 7000,
            run: 0,
            dark: false,
            clock_skew_ms: 0,
            links: HashMap::new(),
            ends_after: None,
            lazy_disk: false,
            id: None,
            sent: (0, 0),
            node_timeout_ms,
            full_coverage: true,
            replicas_to_ack: 0,
            followed: None,
            heard_ms: None,
            acknowledged: BTreeMap::new(),
            unconfirmed: Vec::new(),
            holds_writes: None,
            synced: None,
            loads_until_ms: 0,
        }
    }

    /// The address that other nodes must know: the announced host name, or else the IP address.
    pub fn address(&self) -> &str {
        if self.announced == Announced::Address { &self.name } else { &self.ip }
    }

    /// The bus port.
    pub fn bus_port(&self) -> u16 {
        self.port + 10_000
    }

    /// Whether the node runs and is not suspended.
    pub fn runs(&self) -> bool {
        self.cluster.is_some() && !self.paused
    }

    /// Whether the machine is off.
    pub fn powered_off(&self) -> bool {
        self.dark
    }

    /// The time on the machine's clock.
    pub fn clock(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.clock_skew_ms)
    }

    fn settings(&self) -> Settings {
        let name = |wanted| (self.announced == wanted).then(|| self.name.as_str().into());
        Settings {
            announce_ip: name(Announced::Address),
            hostname: name(Announced::Hostname).unwrap_or_default(),
            node_timeout_ms: self.node_timeout_ms,
            require_full_coverage: self.full_coverage,
            link_send_buffer_bytes_max: 0,
            replica_age_ms_max: Some(11 * self.node_timeout_ms + 10_000),
            replicas_to_ack: self.replicas_to_ack,
            replica_keeps_data: true,
            migration_barrier: 1,
            allow_replica_migration: true,
            port: self.port,
            bus_port: self.bus_port(),
            ..Settings::default()
        }
    }

    /// Starts the node. Reads nodes.conf if it exists.
    pub fn start(&mut self, rng: Rng, now_ms: u64) {
        assert!(self.cluster.is_none(), "host {} runs already", self.index);
        let now_ms = self.clock(now_ms);
        let settings = self.settings();
        let cluster = match &self.disk.written {
            None => Cluster::new(settings, rng, now_ms),
            Some(text) => Cluster::from_nodes_conf(text.as_bytes(), settings, rng, now_ms)
                .unwrap_or_else(|e| panic!("host {}: {e}\n{text}", self.index)),
        };
        let mut cluster = cluster;
        let env = Env { now_ms, keys: &self.keys, copied: Copied::default() };
        cluster.account_for_keys(true, env);
        self.id = Some(cluster.me().id);
        self.cluster = Some(cluster);
        self.run += 1;
        self.dark = false;
    }

    /// Stops the node without a last write, as a killed process stops. As an exception, nodes.conf
    /// is written here if `lazy_disk` is set.
    pub fn end(&mut self, how: End) {
        if self.lazy_disk
            && let Some(cluster) = &self.cluster
        {
            self.disk.written = Some(cluster.to_nodes_conf());
            self.disk.durable = self.disk.written.clone();
        }
        if how == End::PowerLost {
            self.disk.written = self.disk.durable.clone();
            self.keys.truncate(self.synced.unwrap_or(usize::MAX));
        }
        self.followed = None;
        self.heard_ms = None;
        self.holds_writes = None;
        self.acknowledged.clear();
        self.unconfirmed.clear();
        self.dark = how == End::PowerLost;
        self.cluster = None;
        self.paused = false;
        self.ends_after = None;
        self.links.clear();
    }

    /// Calls `event` with the node. Returns `None` if the node does not run.
    pub fn with<T>(
        &mut self,
        now_ms: u64,
        event: impl FnOnce(&mut Cluster, Env<'_>) -> T,
    ) -> Option<T> {
        let age_ms = self.heard_ms.map(|heard_ms| now_ms.saturating_sub(heard_ms));
        let is_loading = now_ms < self.loads_until_ms;
        let offset = if is_loading { 0 } else { self.keys.offset() as u64 };
        let copied = Copied { offset, age_ms, is_loading };
        let now_ms = self.clock(now_ms);
        let cluster = self.cluster.as_mut()?;
        if !is_loading {
            cluster.note_loaded(offset);
        }
        cluster.wake(now_ms);
        Some(event(cluster, Env { now_ms, keys: &self.keys, copied }))
    }

    /// Ends a turn of the event loop: runs `before_sleep` and carries out all actions. Returns the
    /// output to the network.
    pub fn finish_turn(&mut self, now_ms: u64) -> Vec<Out> {
        self.with(now_ms, |cluster, env| cluster.before_sleep(env));
        let mut out = Vec::new();
        loop {
            let Some(cluster) = self.cluster.as_mut() else { return out };
            let mut actions = VecDeque::from(cluster.take_actions());
            if actions.is_empty() {
                return out;
            }
            while let Some(action) = actions.pop_front() {
                if let Some((left, how)) = &mut self.ends_after {
                    if *left == 0 {
                        out.push(Out::Ended(*how));
                        return out;
                    }
                    *left -= 1;
                }
                self.carry_out(action, now_ms, &mut out);
            }
        }
    }

    fn carry_out(&mut self, action: Action, now_ms: u64, out: &mut Vec<Out>) {
        match action {
            Action::Connect { link, host, port } => out.push(Out::Connect(link, host.into(), port)),
            Action::Send { link, packet, .. } => {
                self.sent.0 += packet.len() as u64;
                self.sent.1 += 1;
                out.push(Out::Send(link, packet));
            }
            Action::Close(link) => out.push(Out::Close(link)),
            Action::Save { fsync } => self.save(fsync, now_ms),
            Action::Follow(primary) => {
                self.followed = primary.map(|(host, port)| (host.into(), port));
                self.heard_ms = None;
                self.acknowledged.clear();
                self.unconfirmed.clear();
            }
            Action::FollowAgain(host, port) => self.followed = Some((host.into(), port)),
            Action::Leave => self.followed = None,
            Action::PauseWrites(until_ms) => self.holds_writes = until_ms,
            Action::DropSlotKeys(slot) => self.keys.clear_slot(slot.0),
            Action::DropSlotChannels(_) | Action::Deliver { .. } => {}
        }
    }

    fn save(&mut self, fsync: bool, now_ms: u64) {
        let ok = !self.disk.broken;
        if ok && !self.lazy_disk {
            let text = self.cluster.as_ref().map(Cluster::to_nodes_conf);
            self.disk.written = text;
            if fsync {
                self.disk.durable = self.disk.written.clone();
            }
        }
        self.with(now_ms, |cluster, env| cluster.note_saved(ok, env.now_ms));
    }
}
