//! Connections between hosts. A connection delivers packets in order until one side closes it.
//! While the path between two hosts is cut, packets wait. They arrive later, as with TCP. With
//! `Conditions::reorder` packets can also arrive in another order, twice, or never. The network
//! does not read the content of packets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redis_rust::base::rng::Rng;
use redis_rust::cluster::LinkId;

/// The index of a connection.
pub type ConnId = usize;

/// Pause between two attempts to connect to a host that does not answer.
pub const DIAL_AGAIN_MS: u64 = 1000;
/// Largest number of attempts to connect.
pub const DIALS_MAX: u32 = 60;

/// Properties of the network.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Shortest delay of a packet.
    pub delay_min_ms: u64,
    /// Longest delay of a packet.
    pub delay_max_ms: u64,
    /// One packet in N breaks its connection. 0 means never.
    pub break_one_in: u64,
    /// Whether packets can arrive in another order.
    pub reorder: bool,
    /// One packet in N arrives twice. 0 means never. Only with `reorder`.
    pub duplicate_one_in: u64,
    /// One packet in N is lost. 0 means never. Only with `reorder`.
    pub lose_one_in: u64,
}

impl Default for Conditions {
    fn default() -> Self {
        Conditions {
            delay_min_ms: 1,
            delay_max_ms: 5,
            break_one_in: 0,
            reorder: false,
            duplicate_one_in: 0,
            lose_one_in: 0,
        }
    }
}

/// An item that arrives at one end of a connection.
#[derive(Clone, Debug)]
pub enum Item {
    /// The other host has answered, and the connection is open.
    Connected,
    /// A new connection to accept.
    Accept,
    /// A packet.
    Packet(Bytes),
    /// The other end has closed the connection.
    Close,
}

/// One end of a connection.
#[derive(Debug)]
pub struct Side {
    /// The host at this end.
    pub host: usize,
    /// The `run` of the host when this end was created.
    pub run: u32,
    /// The host's link id. `None` until the host has accepted the connection.
    pub link: Option<LinkId>,
    /// Whether this end is open.
    pub open: bool,
    /// Items on their way to this end, by arrival time and sequence number.
    pub inbox: BTreeMap<(u64, u64), Item>,
    /// Total size of the packets in `inbox`.
    pub inbox_bytes: usize,
    last_at_ms: u64,
}

/// A connection. Side 0 has opened it.
#[derive(Debug)]
pub struct Conn {
    /// Both sides. Side 1 exists only after the other host has answered.
    pub sides: Vec<Side>,
    /// The target: IP address and port.
    pub to: (String, u16),
    /// Number of attempts so far.
    pub dials: u32,
}

/// All connections, and the paths between hosts.
pub struct Network {
    /// All connections, including closed ones.
    pub conns: Vec<Conn>,
    /// Properties of the network.
    pub conditions: Conditions,
    /// Pairs of hosts (from, to) without a path.
    cut: BTreeSet<(usize, usize)>,
    sequence: u64,
    rng: Rng,
}

impl Network {
    /// Creates a network without connections.
    pub fn new(rng: Rng) -> Network {
        Network {
            conns: Vec::new(),
            conditions: Conditions::default(),
            cut: BTreeSet::new(),
            sequence: 0,
            rng,
        }
    }

    /// Returns a random delay in milliseconds for the next packet.
    pub fn delay(&mut self) -> u64 {
        let Conditions { delay_min_ms, delay_max_ms, .. } = self.conditions;
        delay_min_ms + self.rng.below(delay_max_ms - delay_min_ms + 1)
    }

    /// Whether packets can travel from one host to another.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        self.cut.is_empty() || !self.cut.contains(&(from, to))
    }

    /// Cuts the path in one direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Restores all paths. The caller must deliver the waiting items.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Creates a connection from `host` to the address `to`.
    pub fn dial(&mut self, host: (usize, u32), link: LinkId, to: (String, u16)) -> ConnId {
        let side = Side::new(host, Some(link));
        self.conns.push(Conn { sides: vec![side], to, dials: 0 });
        self.conns.len() - 1
    }

    /// Adds the second side, after the other host has answered.
    pub fn answer(&mut self, conn: ConnId, host: (usize, u32)) {
        self.conns[conn].sides.push(Side::new(host, None));
    }

    /// Sends an item to one end. Returns its arrival times: none if it is lost, two if it is
    /// duplicated.
    pub fn put(&mut self, conn: ConnId, to: usize, item: Item, now_ms: u64) -> Vec<u64> {
        if !self.conns[conn].sides.get(to).is_some_and(|side| side.open) {
            return Vec::new();
        }
        let conditions = self.conditions;
        let is_packet = matches!(item, Item::Packet(_));
        let mut copies = 1;
        if conditions.reorder && is_packet {
            copies += u32::from(self.one_in(conditions.duplicate_one_in));
            copies -= u32::from(self.one_in(conditions.lose_one_in));
        }
        let mut arrivals = Vec::new();
        for _ in 0..copies {
            let mut at_ms = now_ms + self.delay();
            let side = &mut self.conns[conn].sides[to];
            // Only packets can arrive in another order.
            if !(conditions.reorder && is_packet) {
                at_ms = at_ms.max(side.last_at_ms);
            }
            side.last_at_ms = side.last_at_ms.max(at_ms);
            if matches!(item, Item::Accept | Item::Connected) {
                at_ms = now_ms;
            }
            self.sequence += 1;
            side.inbox_bytes += item.len();
            side.inbox.insert((at_ms, self.sequence), item.clone());
            arrivals.push(at_ms);
        }
        arrivals
    }

    /// Takes the next item that has arrived at one end.
    pub fn take(&mut self, conn: ConnId, to: usize, now_ms: u64) -> Option<Item> {
        let side = self.conns[conn].sides.get_mut(to)?;
        let first = side.inbox.first_entry().filter(|entry| entry.key().0 <= now_ms)?;
        let item = first.remove();
        side.inbox_bytes -= item.len();
        Some(item)
    }

    /// Whether the next packet breaks its connection.
    pub fn breaks(&mut self) -> bool {
        self.one_in(self.conditions.break_one_in)
    }

    fn one_in(&mut self, number: u64) -> bool {
        number > 0 && self.rng.below(number) == 0
    }

    /// Closes one end.
    pub fn forget(&mut self, conn: ConnId, side: usize) {
        if let Some(side) = self.conns[conn].sides.get_mut(side) {
            side.open = false;
            side.inbox = BTreeMap::new();
            side.inbox_bytes = 0;
        }
    }

    /// Returns the ends of connections with items that should already have arrived.
    pub fn overdue(&self, now_ms: u64) -> Vec<(ConnId, usize)> {
        let mut overdue = Vec::new();
        for (id, conn) in self.conns.iter().enumerate() {
            for (at, side) in conn.sides.iter().enumerate() {
                if side.inbox.keys().next().is_some_and(|&(due, _)| due <= now_ms) {
                    overdue.push((id, at));
                }
            }
        }
        overdue
    }
}

impl Side {
    fn new((host, run): (usize, u32), link: Option<LinkId>) -> Side {
        Side { host, run, link, open: true, inbox: BTreeMap::new(), inbox_bytes: 0, last_at_ms: 0 }
    }
}

impl Item {
    fn len(&self) -> usize {
        if let Item::Packet(packet) = self { packet.len() } else { 0 }
    }
}
