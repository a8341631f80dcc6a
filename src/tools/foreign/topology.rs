//! Finds the primaries of the source, and polls them. Only a node's own word counts for its role
//! and its slots, because gossip lags behind its replication stream.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::io::clock;
use consensus::slot_map::{SlotSpan, Slots};

use super::history::IdHistory;
use crate::options::CliOptions;
use crate::tool::topology::{primary_of, property};
use crate::tool::{Address, NodeConnection, Progress, Result, ToolError, field};

const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that fails is left alone for this multiple of the time that it has wasted, so that it
/// does not hold up the other shards.
const PENALTY_FACTOR: u64 = 2;

/// How the primaries are found.
pub(super) enum Deployment {
    Server,
    Sentinel { master_name: String, options: Box<CliOptions> },
    Cluster { databases: usize },
}

/// A replica in its primary's INFO.
#[derive(Clone)]
pub(super) struct SourceReplica {
    pub(super) address: Address,
    pub(super) is_online: bool,
    pub(super) offset: u64,
}

/// What a node has said about itself in one poll.
#[derive(Clone)]
pub(super) struct SourceNode {
    pub(super) address: Address,
    pub(super) run_id: String,
    pub(super) replication_id: String,
    pub(super) history: IdHistory,
    pub(super) offset: u64,
    /// A Unix time on the follower's clock, just before `offset` was read.
    pub(super) polled_ms: u64,
    /// The earliest Unix time at which the process may have started.
    pub(super) started_ms: u64,
    backlog_start: Option<u64>,
    pub(super) is_primary: bool,
    /// Whether `min-replicas-to-write` is in effect.
    pub(super) counts_replicas: bool,
    pub(super) replicas: Vec<SourceReplica>,
    /// The slots that the node claimed after `offset` was read.
    pub(super) slots: Slots,
    /// The slots that it is migrating or importing key by key.
    pub(super) open_slots: Slots,
    /// The node's ID in a cluster, and those of its replicas.
    pub(super) node_id: String,
    pub(super) replica_ids: Vec<String>,
}

impl SourceNode {
    fn parse(address: &Address, info: &str, polled_ms: u64) -> Option<SourceNode> {
        let number = |name| field(info, name).parse::<u64>().ok();
        let is_primary = field(info, "role") == "master";
        let uptime_ms = number("uptime_in_seconds")?.saturating_add(1).saturating_mul(1000);
        Some(SourceNode {
            address: address.clone(),
            run_id: field(info, "run_id").to_owned(),
            replication_id: field(info, "master_replid").to_owned(),
            history: IdHistory::parse(info)?,
            offset: number("master_repl_offset")?,
            polled_ms,
            started_ms: polled_ms.saturating_sub(uptime_ms),
            // Bytes are numbered from 1, and 0 means that there is no backlog.
            backlog_start: number("repl_backlog_first_byte_offset")?.checked_sub(1),
            is_primary,
            counts_replicas: number("min_slaves_good_slaves").is_some(),
            replicas: info.lines().filter_map(parse_replica).collect(),
            slots: if is_primary { Slots::all() } else { Slots::default() },
            open_slots: Slots::default(),
            node_id: String::new(),
            replica_ids: Vec::new(),
        })
    }

    /// Takes the node's slots from its reply to CLUSTER NODES.
    fn read_slots(&mut self, members: &[Member<'_>]) -> Option<()> {
        let myself = members.iter().find(|member| member.has_flag("myself"))?;
        self.is_primary &= myself.has_flag("master");
        self.node_id = myself.id.to_owned();
        let replicas = members.iter().filter(|member| member.primary_id == myself.id);
        self.replica_ids = replicas.map(|member| member.id.to_owned()).collect();

        (self.slots, self.open_slots) =
            if self.is_primary { myself.owned_and_open()? } else { Default::default() };
        Some(())
    }

    /// Whether a partial resync can begin at `offset`.
    pub(super) fn retains(&self, offset: u64) -> bool {
        self.backlog_start.is_some_and(|start| start <= offset)
    }
}

/// Parses `slave0:ip=…,port=…`. Followers have no port, and are left out.
fn parse_replica(line: &str) -> Option<SourceReplica> {
    let get = |name| property(line.strip_prefix("slave")?, name);
    let port = get("port")?.parse().ok().filter(|&port| port != 0)?;
    Some(SourceReplica {
        address: (get("ip")?.to_owned(), port),
        is_online: get("state")? == "online",
        offset: get("offset")?.parse().ok()?,
    })
}

fn parse_span(text: &str) -> Option<SlotSpan> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    SlotSpan::new(first.parse().ok()?, last.parse().ok()?)
}

/// A line of CLUSTER NODES.
struct Member<'a> {
    id: &'a str,
    address: Address,
    flags: &'a str,
    primary_id: &'a str,
    slots: Vec<&'a str>,
}

impl<'a> Member<'a> {
    fn parse_all(text: &'a str, asked: &Address) -> Vec<Member<'a>> {
        let members = text.lines().filter_map(|line| Member::parse(line, asked));
        members
            .filter(|member| !member.has_flag("noaddr") && !member.has_flag("handshake"))
            .collect()
    }

    fn parse(line: &'a str, asked: &Address) -> Option<Member<'a>> {
        let words = Vec::from_iter(line.split_whitespace());
        let [id, endpoint, flags, primary_id, _, _, _, _, ref slots @ ..] = words[..] else {
            return None;
        };

        // A node that does not know its own address leaves the host out.
        let (host, port) = endpoint.split('@').next()?.rsplit_once(':')?;
        let address =
            if host.is_empty() { asked.clone() } else { (host.to_owned(), port.parse().ok()?) };
        Some(Member { id, address, flags, primary_id, slots: slots.to_vec() })
    }

    fn owned_and_open(&self) -> Option<(Slots, Slots)> {
        let mut owned = Vec::new();
        let mut open = Slots::default();
        for word in &self.slots {
            match word.strip_prefix('[') {
                Some(migration) => open.set(parse_span(migration.split('-').next()?)?, ()),
                None => owned.push((parse_span(word)?, ())),
            }
        }
        Some((Slots::parse(owned)?, open))
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(',').any(|present| present == flag)
    }
}

/// The slots that a cluster node claims.
pub(super) fn own_slots(node: &mut NodeConnection) -> Result<Slots> {
    let text = node.ask("CLUSTER NODES")?.text();
    let members = Member::parse_all(&text, &node.address);
    let myself = members.iter().find(|member| member.has_flag("myself"));
    let slots = myself.and_then(Member::owned_and_open).map(|(owned, _)| owned);
    slots.ok_or_else(|| node.fatal("Unexpected reply to CLUSTER NODES"))
}

pub(super) struct SourceTopology {
    pub(super) options: CliOptions,
    deployment: Deployment,
    /// The nodes or Sentinels that can name the primaries if the user's address fails.
    seeds: BTreeSet<Address>,
    /// The presumed primaries, which the next poll asks.
    candidates: BTreeSet<Address>,
    sentinel: Option<NodeConnection>,
    connections: BTreeMap<Address, NodeConnection>,
    retry_at_ms: BTreeMap<Address, u64>,
    warnings: Progress,
}

impl SourceTopology {
    pub(super) fn new(options: CliOptions, deployment: Deployment) -> SourceTopology {
        SourceTopology {
            options,
            deployment,
            seeds: BTreeSet::new(),
            candidates: BTreeSet::new(),
            sentinel: None,
            connections: BTreeMap::new(),
            retry_at_ms: BTreeMap::new(),
            warnings: Progress::default(),
        }
    }

    /// The `cluster-databases` of a cluster.
    pub(super) fn sharded_databases(&self) -> Option<usize> {
        match self.deployment {
            Deployment::Cluster { databases } => Some(databases),
            Deployment::Server | Deployment::Sentinel { .. } => None,
        }
    }

    /// Returns the answers of the presumed primaries. Some may have become replicas.
    pub(super) fn poll(&mut self) -> Result<Vec<SourceNode>> {
        if self.candidates.is_empty() {
            self.discover()?;
        }
        let candidates = std::mem::take(&mut self.candidates);
        self.connections.retain(|address, _| candidates.contains(address));

        // All requests are sent first, so that a poll takes one round trip.
        let is_cluster = self.sharded_databases().is_some();
        let polled_ms = clock::unix_ms();
        for address in &candidates {
            let sent = self.with_node(address, |node| {
                node.send("INFO")?;
                if is_cluster { node.send("CLUSTER NODES") } else { Ok(()) }
            });
            self.tolerate(sent)?;
        }

        let mut nodes: Vec<SourceNode> = Vec::new();
        for address in Vec::from_iter(self.connections.keys().cloned()) {
            let answer = self.receive_answer(&address, polled_ms);
            if let Some(node) = self.tolerate(answer)?
                && nodes.iter().all(|other| other.run_id != node.run_id)
            {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }

    fn receive_answer(&mut self, address: &Address, polled_ms: u64) -> Result<SourceNode> {
        let is_cluster = self.sharded_databases().is_some();
        let (info, members) = self.with_node(address, |node| {
            Ok((
                node.receive()?.text(),
                if is_cluster { node.receive()?.text() } else { String::new() },
            ))
        })?;
        let failure = |why| ToolError::Transient(format!("{}:{}: {why}", address.0, address.1));
        if field(&info, "loading") == "1" {
            // Its replication ID is provisional, and would look like a divergence.
            return Err(failure("The node is loading its data"));
        }

        let node = SourceNode::parse(address, &info, polled_ms);
        let mut node = node.ok_or_else(|| failure("Unexpected reply to INFO"))?;
        match self.deployment {
            Deployment::Cluster { .. } => {
                let members = Member::parse_all(&members, address);
                node.read_slots(&members)
                    .ok_or_else(|| failure("Unexpected reply to CLUSTER NODES"))?;
                if !node.slots.is_empty() {
                    self.learn_members(&members);
                }
            }
            Deployment::Server if node.is_primary => {
                self.candidates.insert(address.clone());
            }
            Deployment::Server => self.seeds = BTreeSet::from([address.clone()]),
            // Sentinel is asked each time, because a replaced primary does not know its fate.
            Deployment::Sentinel { .. } => {}
        }
        Ok(node)
    }

    fn learn_members(&mut self, members: &[Member<'_>]) {
        self.seeds = members.iter().map(|member| member.address.clone()).collect();
        let primaries =
            members.iter().filter(|member| member.has_flag("master") && !member.has_flag("fail"));
        self.candidates.extend(primaries.map(|member| member.address.clone()));
    }

    /// Finds candidates through the first seed that answers.
    fn discover(&mut self) -> Result<()> {
        let mut found = self.ask_seed((self.options.host.clone(), self.options.port));
        for seed in self.seeds.clone() {
            if found.is_err() && self.ask_seed(seed).is_ok() {
                found = Ok(());
            }
        }
        found
    }

    fn ask_seed(&mut self, seed: Address) -> Result<()> {
        let open = |options| NodeConnection::with_timeout(options, seed.clone(), POLL_TIMEOUT);
        match &self.deployment {
            Deployment::Server => {
                self.candidates.insert(primary_of(open(&self.options)?, &self.options)?);
            }
            Deployment::Cluster { .. } => {
                let mut node = open(&self.options)?;
                let text = node.ask("CLUSTER NODES")?.text();
                let members = Member::parse_all(&text, &seed);
                if members.iter().all(|member| member.slots.is_empty()) {
                    return Err(node.transient("The node knows no owner of any slot"));
                }
                self.learn_members(&members);
            }
            Deployment::Sentinel { master_name, options } => {
                let mut sentinel = self.sentinel.take().map_or_else(|| open(options), Ok)?;
                let name = master_name.as_bytes();
                let reply = sentinel.call(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name])?;
                let [host, port] = reply.items() else {
                    return Err(
                        sentinel.fatal(format_args!("Sentinel has no master named {master_name}"))
                    );
                };
                self.candidates.extend(port.text().parse().map(|port| (host.text(), port)));

                let peers = sentinel.call(&[b"SENTINEL", b"SENTINELS", name])?;
                let addresses = peers.items().iter().filter_map(|peer| {
                    Some((peer.get("ip")?.text(), peer.get("port")?.text().parse().ok()?))
                });
                self.seeds = addresses.chain([sentinel.address.clone()]).collect();
                self.sentinel = Some(sentinel);
            }
        }
        Ok(())
    }

    /// The nodes that are primaries, or that a failover could promote.
    pub(super) fn all_nodes(&self, primaries: &[SourceNode]) -> BTreeSet<Address> {
        let mut nodes = BTreeSet::from_iter(primaries.iter().map(|node| node.address.clone()));
        if self.sharded_databases().is_some() {
            nodes.extend(self.seeds.iter().cloned());
        } else {
            let replicas = primaries.iter().flat_map(|node| &node.replicas);
            nodes.extend(replicas.map(|replica| replica.address.clone()));
        }
        nodes
    }

    /// Runs `work` on a cached connection, which is closed if `work` fails.
    pub(super) fn with_node<T>(
        &mut self,
        address: &Address,
        work: impl FnOnce(&mut NodeConnection) -> Result<T>,
    ) -> Result<T> {
        let started_ms = clock::now_ms();
        self.retry_at_ms.retain(|_, at_ms| *at_ms > started_ms);
        if self.retry_at_ms.contains_key(address) {
            return Err(ToolError::Transient(format!(
                "{}:{} does not answer",
                address.0, address.1
            )));
        }

        let open = || NodeConnection::with_timeout(&self.options, address.clone(), POLL_TIMEOUT);
        let result = self.connections.remove(address).map_or_else(open, Ok).and_then(|mut node| {
            let value = work(&mut node)?;
            self.connections.insert(address.clone(), node);
            Ok(value)
        });

        if result.is_err() {
            let now_ms = clock::now_ms();
            self.retry_at_ms
                .insert(address.clone(), now_ms + (now_ms - started_ms) * PENALTY_FACTOR);
        }
        result
    }

    /// Turns a transient failure into a warning, so that it delays only one shard.
    fn tolerate<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        if let Err(ToolError::Transient(reason)) = &result {
            self.warnings.waiting(reason);
            return Ok(None);
        }
        result.map(Some)
    }
}
