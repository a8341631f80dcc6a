//! The JSON endpoints of the dashboard: cluster nodes, slow commands and the biggest keys. Long
//! lists are paginated, so that no request occupies the event loop for long.
//!
//! Some of the data comes from the *autopilot*, which manages the cluster and collects an
//! `Overview` of the metrics of all nodes. The `Visitor` is the authenticated sender of the
//! request.

use std::cmp::Reverse;

use base::slots::SlotSet;
use clients::observe::command_log::LogKind;
use clients::observe::top_keys::BigKeySearch;
use cluster::autopilot::{HealthIssue, HealthIssueKind, Overview, TOP_KEYS, TopKey, TopKeys};
use cluster::{ClientTransport, Cluster, ClusterNode, ClusterState, NodeFlags, NodeIndex};
use engine::core::{Core, health};
use persistence::migration::slots::MigrationJob;

use super::access::Visitor;
use super::json::JsonWriter;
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

/// `/nodes?from=N`: the nodes of the cluster, starting at index `N`. The first page also carries
/// all other cluster data.
pub fn nodes(visitor: &Visitor<'_>, request: &HttpRequest<'_>) -> HttpResponse {
    let core = visitor.core;
    let mut json = JsonWriter::default();
    json.object(|json| {
        let Some(cluster) = core.cluster.as_deref() else {
            json.name("nodes").list(|_| {});
            return;
        };

        let from = request.number("from").unwrap_or(0);
        let may_see_all = visitor.may_run(AUTOPILOT);
        let overview = match &core.autopilot {
            Some(autopilot) if may_see_all => Some(autopilot.overview()),
            _ => None,
        };
        cluster_fields(cluster, from, overview, json);
        if from > 0 {
            return;
        }

        if let Some(overview) = overview
            && visitor.may_run(ANY_KEY)
        {
            top_keys(overview, |keys| &keys.hottest, json.name("hottest"));
            top_keys(overview, |keys| &keys.biggest, json.name("biggest"));
        }
        if let Some(name) = &cluster.settings().group {
            let state = core.group_view().map_or("forming", |view| view.standing.word());
            json.name("group").text(name.as_bytes());
            json.name("group_state").text(state.as_bytes());
        }
        autopilot(core, may_see_all, json);

        let may_see = visitor.may_run("cluster getslotmigrations");
        json.name("migrations").list(|json| {
            if may_see {
                for job in core.migration.slots.running() {
                    migration(job, core.now.ms(), json);
                }
            }
        });
    });
    HttpResponse::json(json.into_bytes())
}

/// Writes the autopilot's state. Health issues and events may contain key names, so they require
/// permission to run CLUSTER AUTOPILOT.
fn autopilot(core: &Core, may_see_all: bool, json: &mut JsonWriter) {
    /// The dashboard shows this many of the most recent events.
    const EVENTS_MAX: usize = 30;
    let status = core.autopilot_status();
    json.name("autopilot").object(|json| {
        json.name("state").text(status.activity.to_string().as_bytes());
        json.name("reason").text(status.reason.as_bytes());
        let (Some(autopilot), true) = (&core.autopilot, may_see_all) else { return };
        let issues: Vec<&HealthIssue> = autopilot.health_issues().iter().collect();
        json.name("health_issues").object(|json| health_issues(&issues, json));
        json.name("events").list(|json| {
            for event in autopilot.events().rev().take(EVENTS_MAX) {
                let at_ms = core.now.skew().to_unix_ms(event.at_ms);
                json.list(|json| _ = json.number(at_ms).text(event.text.as_bytes()));
            }
        });
    });
}

/// `/issues`: the health issues of this node itself, by kind.
pub fn own_issues(core: &Core) -> HttpResponse {
    let mut json = JsonWriter::default();
    json.object(|json| health_issues(&health::own_issues(core), json));
    HttpResponse::json(json.into_bytes())
}

fn health_issues(issues: &[&HealthIssue], json: &mut JsonWriter) {
    for &(kind, word) in HealthIssueKind::WORDS {
        json.name(word).list(|json| {
            for issue in issues.iter().filter(|issue| issue.kind == kind).take(ISSUES_PER_KIND) {
                json.object(|json| {
                    json.name("text").text(issue.to_string().as_bytes());
                    if let Some(node) = issue.node {
                        json.name("node").text(node.as_bytes());
                    }
                });
            }
        });
    }
}

/// Writes the top keys of the whole cluster, merged from one list per primary.
fn top_keys(overview: &Overview, list: fn(&TopKeys) -> &[TopKey], json: &mut JsonWriter) {
    let mut keys = Vec::new();
    for (id, metrics) in overview.nodes() {
        keys.extend(list(&metrics.top_keys).iter().map(|key| (id, key)));
    }
    keys.sort_by_key(|(_, key)| Reverse(key.amount));
    json.list(|json| {
        for (id, key) in keys.into_iter().take(TOP_KEYS) {
            json.object(|json| {
                json.name("name").text(key.name.as_bytes());
                json.name("node").text(id.as_bytes());
                json.name("figure").number(key.amount);
            });
        }
    });
}

/// Writes the cluster state and one page of nodes, starting at the node index `from`. If more nodes
/// follow, `next` is the index at which the next page starts.
fn cluster_fields(
    cluster: &Cluster,
    from: u64,
    overview: Option<&Overview>,
    json: &mut JsonWriter,
) {
    let rest = || cluster.nodes().iter().filter(|(index, _)| index.get() as u64 >= from);
    json.name("state").text(if cluster.routing().state() == ClusterState::Ok {
        b"ok"
    } else {
        b"fail"
    });
    json.name("me").text(cluster.me().id.as_bytes());
    json.name("moving").list(|json| moving(cluster, json));
    json.name("nodes").list(|json| {
        for (index, node) in rest().take(NODES_PER_PAGE) {
            describe(cluster, index, node, overview, json);
        }
    });
    if let Some((next, _)) = rest().nth(NODES_PER_PAGE) {
        json.name("next").number(next.get());
    }
}

/// The slots that are migrating from this node or from its primary, and the slots that this node is
/// importing.
fn moving(cluster: &Cluster, json: &mut JsonWriter) {
    let migrating = cluster.slots().migrating().map(|(slot, node)| (slot, "to", node));
    let importing = cluster.slots().importing().map(|(slot, node)| (slot, "from", node));
    for (slot, direction, node) in migrating.chain(importing) {
        json.object(|json| {
            json.name("slot").number(slot.0);
            json.name(direction).text(cluster.nodes()[node].id.as_bytes());
        });
    }
}

fn migration(
    job @ MigrationJob { summary, .. }: &MigrationJob,
    now_ms: u64,
    json: &mut JsonWriter,
) {
    json.object(|json| {
        json.name("from").text(summary.source.as_bytes());
        json.name("to").text(summary.target.as_bytes());
        json.name("slots").list(|json| ranges(&summary.slots, json));
        json.name("state").text(job.state_name().as_bytes());
        json.name("bytes").number(summary.bytes);
        json.name("keys").number(summary.keys);
        json.name("keys_total").number(summary.keys_total);
        if let Some(ms) = job.remaining_ms(now_ms) {
            json.name("remaining_ms").number(ms);
        }
    });
}

/// Writes each range of slots as `[first, last]`.
fn ranges(slots: &SlotSet, json: &mut JsonWriter) {
    for (first, last) in slots.ranges() {
        json.list(|json| _ = json.number(first.0).number(last.0));
    }
}

/// Writes the JSON object for one node.
fn describe(
    cluster: &Cluster,
    index: NodeIndex,
    node: &ClusterNode,
    overview: Option<&Overview>,
    json: &mut JsonWriter,
) {
    let health: &[u8] = match node {
        node if node.has_failed() => b"failed",
        node if node.is(NodeFlags::PFAIL) => b"silent",
        node if node.in_handshake() => b"joining",
        _ => b"ok",
    };
    json.object(|json| {
        json.name("id").text(node.id.as_bytes());
        let leader = cluster.leaders().leader_of(index, cluster.nodes());
        json.name("leader").text(cluster.nodes()[leader].id.as_bytes());
        json.name("name").text(node.human_name.as_bytes());
        json.name("host")
            .text(cluster.router().endpoint(index, ClientTransport::default()).as_bytes());
        json.name("port").number(node.client_port(false));
        json.name("health").text(health);
        json.name("offset").number(node.replication_offset);
        json.name("offset_ms").number(node.replication_offset_ms);
        if node.is_replica()
            && let Some(primary) = node.replica_of
        {
            json.name("primary").text(cluster.nodes()[primary].id.as_bytes());
        }
        if let Some(numbers) = overview.and_then(|overview| overview.numbers(node.id, cluster)) {
            json.name("figures").object(|json| {
                for (name, number) in numbers {
                    json.name(name).number(number);
                }
            });
        }
        json.name("slots").list(|json| {
            if let Some(slots) = cluster.slots().owned_by(index) {
                ranges(slots, json);
            }
        });
    });
}

/// `/slow`: the slow log.
pub fn slow_commands(core: &Core) -> HttpResponse {
    let mut json = JsonWriter::default();
    json.list(|json| {
        for entry in core.stats.command_log(LogKind::Slow).iter().take(SLOW_COMMANDS) {
            json.object(|json| {
                json.name("at").number(entry.unix_seconds);
                json.name("us").number(entry.value);
                json.name("peer").text(entry.peer.as_bytes());
                json.name("args").list(|json| {
                    for arg in &entry.args {
                        json.text(arg);
                    }
                });
            });
        }
    });
    HttpResponse::json(json.into_bytes())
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

    let mut json = JsonWriter::default();
    json.object(|json| {
        json.name("next").text(itoa::Buffer::new().format(search.cursor).as_bytes());
        json.name("seen").number(search.seen);
        json.name("keys").list(|json| {
            for key in &search.found {
                json.object(|json| {
                    json.name("name").text(&key.name);
                    json.name("type").text(key.kind.as_bytes());
                    json.name("bytes").number(key.bytes);
                });
            }
        });
    });
    Ok(HttpResponse::json(json.into_bytes()))
}
