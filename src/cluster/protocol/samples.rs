//! Nodes and messages for tests and for fuzz targets.

use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;

use super::shared::{self, SharedItems};
use super::{
    BootstrapNode, Cluster, ClusterSettings, Env, NodeAddress, ReplicationProgress, SlotKeys,
};

pub const NODE_TIMEOUT_MS: u64 = 2000;
pub const START_MS: u64 = 1_700_000_000_000;
pub const IP: &str = "127.0.0.1";

struct NoKeys;

impl SlotKeys for NoKeys {
    fn keys_in_slot(&self, _: Slot) -> usize {
        0
    }
}

/// The `Env` for an event `time_ms` after the start, in which a replica has completed its sync.
pub fn after(time_ms: u64) -> Env<'static> {
    let copied = ReplicationProgress {
        offset: 1,
        age_ms: Some(0),
        log_end: Some(1),
        ..ReplicationProgress::default()
    };
    Env { now_ms: START_MS + time_ms, keys: &NoKeys, copied }
}

/// A node that knows no other node.
pub fn alone(number: usize) -> Cluster {
    let port = 7000 + number as u16;
    let settings = ClusterSettings {
        node_timeout_ms: NODE_TIMEOUT_MS,
        gossip_percent: 10,
        forget_seconds: 60,
        manual_failover_ms: 5000,
        require_full_coverage: true,
        port,
        bus_port: port + 10_000,
        ..ClusterSettings::default()
    };
    Cluster::new(settings, Rng::seeded(number as u64 + 1), START_MS)
}

/// The nodes of a new cluster, without links. Node 0 is the primary of all nodes from `shards` on.
pub fn bootstrapped<const COUNT: usize>(shards: usize) -> [Cluster; COUNT] {
    let nodes: [Cluster; COUNT] = std::array::from_fn(alone);
    let roles = bootstrap_roles(&nodes, shards);
    nodes.map(|node| bootstrap(node, &roles))
}

/// The roles of [`bootstrapped`].
pub fn bootstrap_roles(nodes: &[Cluster], shards: usize) -> Vec<BootstrapNode> {
    let first_slot = |shard: usize| (shard.min(shards) * SLOTS / shards) as u16;
    let role = |(index, node): (usize, &Cluster)| BootstrapNode {
        id: node.me().id,
        shard: node.me().shard,
        address: NodeAddress { ip: IP.into(), ..node.me().address },
        slots: first_slot(index)..first_slot(index + 1),
        replica_of: (index >= shards).then_some(0),
    };
    nodes.iter().enumerate().map(role).collect()
}

/// Bootstraps a new node with the given roles.
pub fn bootstrap(mut node: Cluster, roles: &[BootstrapNode]) -> Cluster {
    node.on_loaded(after(0));
    node.bootstrap(roles, START_MS);
    for _ in 0..2 {
        node.before_sleep(after(0));
        node.take_actions();
        node.note_saved(true, START_MS);
    }
    node
}

/// Restarts a node from its files. If nodes.conf is rejected, the error includes its text.
pub fn restart(node: &Cluster) -> Result<Cluster, String> {
    let text = node.to_nodes_conf();
    let settings = node.settings.clone();
    let loaded = Cluster::from_nodes_conf(text.as_bytes(), settings, Rng::seeded(1), START_MS);
    let mut loaded = loaded.map_err(|error| format!("{error}\n{text}"))?;
    let file = shared::read_file(&node.shared.to_file(node.me().id));
    loaded.shared = SharedItems::restored(file.map_err(|error| error.to_string())?.1);
    if loaded.is_group_from_cluster_file() { Err(text) } else { Ok(loaded) }
}

/// The greatest counter that a node accepts at the start of a test.
pub const GREATEST: u64 = i64::MAX as u64 + START_MS;

/// JSON templates of bus messages. `@` stands for a node ID, `%` for a shard ID and `#` for a
/// bounded counter. Words in capitals are defined in [`PARTS`].
pub const MESSAGES: &[&str] = &[
    r#"{"status":{"shard":"%","status":{STATUS,"role":PRIMARY},"wants_reply":true}}"#,
    r#"{"status":{"shard":"%","status":{STATUS,"role":"candidate"},"wants_reply":true}}"#,
    r#"{"status":{"shard":"%","wants_reply":false,"awaited":9,"status":{STATUS,"role":"replica",
        "grant":{"term":TERM,"primary_until_ms":#,"ms":100}}}}"#,
    r#"{"stranger":{"term":TERM}}"#,
    r#"{"leader":{"shard":"%","term":TERM,"config_epoch":#}}"#,
    r#"{"replaced":{"shard":"%","epoch":#}}"#,
    r#"{"map":{"map":MAP,"ended":{"%":"forgotten"},"wants_reply":true}}"#,
    r#"{"questions":{"shard":"%","has_keys":true,"questions":{"gossip":MAP,"nonce":7,
        "body":[{"slots":[[0,4]],"value":"search"},{"slots":[[5,9]],"value":{"release":TAKE}}]}}}"#,
    r#"{"answers":{"shard":"%","ended":{},"records":[],"is_loading":false,
        "answers":{"gossip":MAP,"nonce":7,
        "body":[{"slots":[[5,9]],"value":{"found":{"stamp":TAKE,"wants_slot":true}}}]}}}"#,
    r#"{"ballot":{"candidacy":{"shard":"%","known":{"fingerprints":[7]},"asks_survivors":false,
        "ballot":{"term":TERM,"lists":LISTS,"demand":{"quorum":QUORUM,"is_forced":false}}}}}"#,
    r#"{"refusal":{"shard":"%","lists":LISTS}}"#,
    r#"{"records":{"records":[{"shard":"%","lists":LISTS,"candidates":[TERM]}]}}"#,
    r#"{"ask_records":{"known":{"fingerprints":[7,8]},"is_answer":false}}"#,
    r#"{"save_vote":{"term":TERM,"record":{"shard":"%","lists":LISTS,"candidates":[TERM]}}}"#,
    r#"{"vote_saved":{"term":TERM}}"#,
    r#"{"roll_back":{"fence":{"batch":7,"epoch":#},"slot":5,"keys":{"db":0,"names":[[0]]}}}"#,
    r#"{"rolled_back":{"fence":{"batch":7,"epoch":#},"slot":5}}"#,
    r#"{"claim_lost":{"slots":[[5,9]]}}"#,
    r#"{"ask_export":{"id":"@","slots":[[5,9]]}}"#,
    r#"{"no_export":{"id":"@","reason":"text"}}"#,
    r#"{"client_port":{"is_open":false}}"#,
    r#"{"take_over_if_faster":{}}"#,
    r#"{"key_by_key_move":{"opened":{"slots":[],"at":{"shard":7,"id":7,"offset":7}}}}"#,
    r#"{"shard_cursors":{"open":[7],"closed":[7,8]}}"#,
    r#"{"ask_libraries":{}}"#,
    r#"{"libraries":{"texts":[[[97],[98]]]}}"#,
    r#"{"shared":{"ask_items":{"digest":7,"known":[7,8]}}}"#,
    r#"{"shared":{"items":{"digest":7,"is_complete":true,"items":[
        {"name":"autopilot/pause","version":{"epoch":#,"number":#},"value":{"set":"on"}},
        {"name":"user/app","version":{"epoch":#,"number":#},"value":{"set":"text"}},
        {"name":"text","version":{"epoch":#,"number":#},"value":"deleted"}]}}}"#,
    r#"{"shared":{"ask_receipt":{"nonce":7,"digest":0,"written":{"epoch":#,"number":#}}}}"#,
    r#"{"shared":{"receipt":{"nonce":7,"receipt":{"failed":"text"}}}}"#,
    r#"{"shared":{"ask_items":{"digest":7,"known":[],
        "horizon":{"version":{"epoch":#,"number":#},"origin":7}}}}"#,
    r#"{"shared":{"items":{"digest":7,"is_complete":true,"survivors":[7],
        "horizon":{"version":{"epoch":#,"number":#},"origin":7},"items":[
        {"name":"user/a","version":{"epoch":#,"number":#},"value":"deleted","generation":7}]}}}"#,
    r#"{"shared":{"ask_receipt":{"nonce":7,"digest":0,"written":null,"purpose":"collection"}}}"#,
    r#"{"shared":{"receipt":{"nonce":7,"receipt":"done","collects":true}}}"#,
];

/// The JSON of entries of the log, written like [`MESSAGES`].
pub const ENTRIES: &[&str] = &[
    r#"{"shard":"%","entry":{"mark":{"term":TERM,"offset":#}}}"#,
    r#"{"shard":"%","entry":{"slots":{"terms":{"%":#},"records":[{"slots":[[0,99]],
        "value":{"version":TAKE,
        "keys":{"stamped":{"stamp":TAKE,"migrating_to":"@"}}}}]}}}"#,
    r#"{"shard":"%","entry":{"imports":{"imports":[{"id":"@","source":"@","slots":[[5,9]]}]}}}"#,
    r#"{"shard":"%","entry":{"left":{}}}"#,
    r#"{"shard":"%","entry":{"leaving":{"slot":5,"batch":7,"target":"@",
        "keys":{"db":0,"names":[[0]]}}}}"#,
];

/// A part may contain the parts after it.
const PARTS: &[(&str, &str)] = &[
    ("MAP", r#"{"terms":{"%":#},"versions":[{"slots":[[0,16383]],"value":TAKE}]}"#),
    ("TAKE", r#"{"forces":#,"epoch":#,"count":#,"owner":"%","kind":"take","merged":#}"#),
    (
        "STATUS",
        r#""term":TERM,"promised":TERM,"position":{"term":TERM,"offset":#},"is_complete":true,
        "members":MEMBERS"#,
    ),
    ("PRIMARY", r#"{"primary":{"commit":5,"lease_ms":1500,"lease_until_ms":#}}"#),
    ("LISTS", r#"{"members":MEMBERS,"proposals":[{"term":TERM,"quorum":QUORUM}]}"#),
    (
        "MEMBERS",
        r#"{"version":{"term":TERM,"number":#},"current":QUORUM,"former":[],"is_voted":true}"#,
    ),
    ("QUORUM", r#"{"members":["@","@"],"wanted_acks":1}"#),
    ("TERM", r#"{"epoch":#,"primary":"@"}"#),
];

/// Adds the format number to JSON, and replaces the words in capitals.
pub fn expanded(json: &str) -> String {
    PARTS.iter().fold(format!("1 {json}"), |text, (name, part)| text.replace(name, part))
}
