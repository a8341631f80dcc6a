//! The JSON endpoints of the dashboard: cluster nodes, slow commands and the biggest keys. Long
//! lists are paginated, so that no request occupies the event loop for long.
//!
//! Some of the data comes from the *autopilot*, which manages the cluster and collects an
//! `Overview` of the metrics of all nodes. The `Visitor` is the authenticated sender of the
//! request.

use std::cmp::Reverse;

use base::slots::SlotSet;
use base::sort::CompactSort;
use clients::observe::command_log::LogKind;
use clients::observe::top_keys::BigKeySearch;
use cluster::autopilot::{HealthIssue, HealthIssueKind, Overview, TOP_KEYS, TopKey, TopKeys};
use cluster::{ClientTransport, Cluster, ClusterNode, ClusterState, NodeFlags, NodeIndex};
use engine::core::{Core, health};
use persistence::migration::slots::MigrationJob;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::access::Visitor;
use super::request::HttpRequest;
use super::response::HttpResponse;

/// Maximum number of nodes in one response.
const NODES_PER_PAGE: usize = 200;
/// Maximum number of slow commands.
const SLOW_COMMANDS: usize = 128;
/// Maximum number of health issues of one kind.
const ISSUES_PER_KIND: usize = 20;
/// The approximate time that one request spends searching for big keys.
const SEARCH_US: u64 = 300;
/// The command that returns the health issues, the events, and the metrics and top keys of all
/// nodes.
pub const AUTOPILOT: &str = "cluster autopilot";
/// Key names are shown only to a visitor who may read all keys.
const ANY_KEY: &str = "memory usage *";

/// A JSON object that keeps its fields in order, which `serde_json::Value` does not. The dashboard
/// lists health issues in the order of their kinds.
struct OrderedObject<T>(Vec<(&'static str, T)>);

impl<T: Serialize> Serialize for OrderedObject<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// One page of `/nodes`.
#[derive(Serialize)]
struct NodesPage<'a> {
    #[serde(flatten)]
    fields: Value,
    nodes: Vec<NodeView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    autopilot: Option<AutopilotView>,
}

/// A page has many of these, so they borrow their texts instead of building a `Value`.
#[derive(Serialize)]
struct NodeView<'a> {
    id: &'a str,
    leader: &'a str,
    name: &'a str,
    host: &'a str,
    port: u16,
    health: &'static str,
    offset: u64,
    offset_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    primary: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    figures: Option<OrderedObject<u64>>,
    slots: Vec<[u16; 2]>,
}

#[derive(Serialize)]
struct AutopilotView {
    state: String,
    reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    health_issues: Option<OrderedObject<Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<Value>,
}

/// `/nodes?from=N`: the nodes of the cluster, starting at index `N`. The first page also carries
/// all other cluster data. If more nodes follow, `next` is the index at which the next page starts.
pub fn nodes(visitor: &Visitor<'_>, request: &HttpRequest<'_>) -> HttpResponse {
    let core = visitor.core;
    let Some(cluster) = core.cluster.as_deref() else {
        return HttpResponse::json(&json!({ "nodes": [] }));
    };

    let from = request.number("from").unwrap_or(0);
    let may_see_all = visitor.may_run(AUTOPILOT);
    let overview = match core.autopilot() {
        Some(autopilot) if may_see_all => Some(autopilot.overview()),
        _ => None,
    };

    let is_ok = cluster.routing().state() == ClusterState::Ok;
    let mut fields = json!({
        "state": if is_ok { "ok" } else { "fail" },
        "me": cluster.me().id.as_str(),
        "moving": moving(cluster),
    });

    let mut rest = cluster.nodes().iter().filter(|(index, _)| index.get() as u64 >= from);
    let page = rest.by_ref().take(NODES_PER_PAGE);
    let nodes = page.map(|(index, node)| describe(cluster, index, node, overview)).collect();
    if let Some((next, _)) = rest.next() {
        fields["next"] = next.get().into();
    }
    if from > 0 {
        return HttpResponse::json(&NodesPage { fields, nodes, autopilot: None });
    }

    if let Some(overview) = overview
        && visitor.may_run(ANY_KEY)
    {
        fields["hottest"] = top_keys(overview, |keys| &keys.hottest);
        fields["biggest"] = top_keys(overview, |keys| &keys.biggest);
    }
    if let Some(name) = &cluster.settings().group {
        let state = core.group_view().map_or("forming", |view| view.standing.word());
        fields["group"] = json!(name);
        fields["group_state"] = json!(state);
    }

    let mut migrations = Vec::new();
    if visitor.may_run("cluster getslotmigrations") {
        migrations
            .extend(core.migration.slots.running().map(|job| migration(job, core.now().ms())));
    }
    fields["migrations"] = migrations.into();

    HttpResponse::json(&NodesPage { fields, nodes, autopilot: Some(autopilot(core, may_see_all)) })
}

/// Returns the autopilot's state. Health issues and events may contain key names, so they require
/// permission to run CLUSTER AUTOPILOT.
fn autopilot(core: &Core, may_see_all: bool) -> AutopilotView {
    /// The dashboard shows this many of the most recent events.
    const EVENTS_MAX: usize = 30;

    let status = core.autopilot_status();
    let mut view = AutopilotView {
        state: status.activity.to_string(),
        reason: status.reason.clone(),
        health_issues: None,
        events: None,
    };
    let (Some(autopilot), true) = (core.autopilot(), may_see_all) else { return view };

    let issues: Vec<&HealthIssue> = autopilot.health_issues().iter().collect();
    view.health_issues = Some(health_issues(&issues));

    let skew = core.now().skew();
    let events = autopilot.events().rev().take(EVENTS_MAX);
    view.events =
        Some(events.map(|event| json!([skew.to_unix_ms(event.at_ms), event.text])).collect());
    view
}

/// `/issues`: the health issues of this node itself, by kind.
pub fn own_issues(core: &Core) -> HttpResponse {
    HttpResponse::json(&health_issues(&health::own_issues(core)))
}

fn health_issues(issues: &[&HealthIssue]) -> OrderedObject<Value> {
    let mut by_kind = Vec::new();
    for &(kind, word) in HealthIssueKind::WORDS {
        let mut list = Vec::new();
        for issue in issues.iter().filter(|issue| issue.kind == kind).take(ISSUES_PER_KIND) {
            let mut object = json!({ "text": issue.to_string() });
            if let Some(node) = issue.node {
                object["node"] = node.as_str().into();
            }
            list.push(object);
        }
        by_kind.push((word, list.into()));
    }
    OrderedObject(by_kind)
}

/// Returns the top keys of the whole cluster, merged from one list per primary.
fn top_keys(overview: &Overview, list: fn(&TopKeys) -> &[TopKey]) -> Value {
    let mut keys = Vec::new();
    for (id, metrics) in overview.nodes() {
        keys.extend(list(&metrics.top_keys).iter().map(|key| (id, key)));
    }
    keys.compact_sort_by_key(|(_, key)| Reverse(key.amount));

    let top = keys.into_iter().take(TOP_KEYS);
    top.map(|(id, key)| json!({ "name": key.name, "node": id.as_str(), "figure": key.amount }))
        .collect()
}

/// The slots that are migrating from this node or from its primary, and the slots that this node is
/// importing.
fn moving(cluster: &Cluster) -> Value {
    let migrating = cluster.slots().migrating().map(|(slot, node)| (slot, "to", node));
    let importing = cluster.slots().importing().map(|(slot, node)| (slot, "from", node));

    let mut list = Vec::new();
    for (slot, direction, node) in migrating.chain(importing) {
        list.push(json!({ "slot": slot.0, direction: cluster.nodes()[node].id.as_str() }));
    }
    list.into()
}

fn migration(job @ MigrationJob { summary, .. }: &MigrationJob, now_ms: u64) -> Value {
    let mut object = json!({
        "from": summary.source.as_str(),
        "to": summary.target.as_str(),
        "slots": ranges(&summary.slots),
        "state": job.state_name(),
        "bytes": summary.bytes,
        "keys": summary.keys,
        "keys_total": summary.keys_total,
    });
    if let Some(ms) = job.remaining_ms(now_ms) {
        object["remaining_ms"] = ms.into();
    }
    object
}

/// Returns each range of slots as `[first, last]`.
fn ranges(slots: &SlotSet) -> Vec<[u16; 2]> {
    slots.ranges().into_iter().map(|(first, last)| [first.0, last.0]).collect()
}

fn describe<'a>(
    cluster: &'a Cluster,
    index: NodeIndex,
    node: &'a ClusterNode,
    overview: Option<&Overview>,
) -> NodeView<'a> {
    let health = match node {
        node if node.has_failed() => "failed",
        node if node.is(NodeFlags::PFAIL) => "silent",
        node if node.in_handshake() => "joining",
        _ => "ok",
    };
    let leader = cluster.leaders().leader_of(index, cluster.nodes());
    let primary = if node.is_replica() { node.replica_of } else { None };
    let figures = overview.and_then(|overview| overview.numbers(node.id, cluster));

    NodeView {
        id: node.id.as_str(),
        leader: cluster.nodes()[leader].id.as_str(),
        name: &node.human_name,
        host: cluster.router().endpoint(index, ClientTransport::default()),
        port: node.client_port(false),
        health,
        offset: node.replication_offset,
        offset_ms: node.replication_offset_ms,
        primary: primary.map(|primary| cluster.nodes()[primary].id.as_str()),
        figures: figures.map(OrderedObject),
        slots: cluster.slots().owned_by(index).map(ranges).unwrap_or_default(),
    }
}

/// JSON is UTF-8, so other bytes become the replacement character.
fn text(bytes: &[u8]) -> Value {
    String::from_utf8_lossy(bytes).into()
}

/// `/slow`: the slow log.
pub fn slow_commands(core: &Core) -> HttpResponse {
    let mut entries = Vec::new();
    for entry in core.stats.command_log(LogKind::Slow).iter().take(SLOW_COMMANDS) {
        let mut object = json!({ "at": entry.unix_seconds, "us": entry.value, "peer": entry.peer });
        object["args"] = entry.args.iter().map(|arg| text(arg)).collect();
        entries.push(object);
    }
    HttpResponse::json(&Value::Array(entries))
}

/// `/keys?db=N&after=CURSOR`: the biggest keys found by scanning from a SCAN cursor for a limited
/// time. The next cursor is returned as a string, because JavaScript numbers cannot hold 64 bits.
pub fn biggest_keys(
    visitor: &Visitor<'_>,
    request: &HttpRequest<'_>,
) -> Result<HttpResponse, HttpResponse> {
    let db = request.number("db").and_then(|db| usize::try_from(db).ok()).unwrap_or(0);
    let cursor = request.number("after").unwrap_or(0);
    let visitor = visitor.select(db)?;
    visitor.require_keys(&format!("scan {cursor}"))?;
    visitor.require_keys(ANY_KEY)?;

    let mut search = BigKeySearch { db, cursor, ..BigKeySearch::default() };
    search.step(&visitor.core.keyspace, SEARCH_US);

    let mut keys = Vec::new();
    for key in &search.found {
        keys.push(json!({ "name": text(&key.name), "type": key.kind, "bytes": key.bytes }));
    }
    let next = search.cursor.to_string();
    Ok(HttpResponse::json(&json!({ "next": next, "seen": search.seen, "keys": keys })))
}
