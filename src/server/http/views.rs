//! The data of the page: the nodes of a cluster, slow commands, and the biggest keys. Long lists
//! are sent in parts, and the page asks for one part after another. So each request takes little
//! time of the event loop.

use std::cmp::Reverse;

use base::slots::SlotSet;
use cluster::autopilot::{Overview, TOP_KEYS, TopKey, TopKeys, TroubleKind, Troubles};
use cluster::{Cluster, Node, NodeFlags, NodeIndex, State, Viewer};
use node::core::Core;
use node::migration::slots::Job;
use node::observe::command_log::LogKind;
use node::observe::top_keys::Search;

use super::access::Visitor;
use super::json::Json;
use super::request::Request;
use super::response::Response;

/// Maximum number of nodes in one part.
const NODES_PER_PART: usize = 200;
/// Maximum number of slow commands.
const SLOW_COMMANDS: usize = 128;
/// Maximum number of troubles of one kind.
const TROUBLES_PER_KIND: usize = 20;
/// A part of the search for big keys takes about this time.
const SEARCH_US: u64 = 300;
/// The request that returns the troubles, the timeline, and the figures and keys of all nodes.
pub const AUTOPILOT: &str = "cluster autopilot";
/// The lists of keys are only for a visitor who may read all keys.
const ANY_KEY: &str = "memory usage *";

/// `/nodes?from=N`: the nodes of the cluster, from an index on. The first part has all other data.
pub fn nodes(visitor: &Visitor<'_>, request: &Request<'_>) -> Response {
    let (core, mut json) = (visitor.core, Json::default());
    json.object(|json| match core.cluster.as_deref() {
        None => {
            json.name("nodes").list(|_| {});
        }
        Some(cluster) => {
            let (from, may_see_all) =
                (request.number("from").unwrap_or(0), visitor.may_run(AUTOPILOT));
            let overview =
                if may_see_all { core.autopilot.as_ref().map(|it| it.overview()) } else { None };
            cluster_fields(cluster, from, overview, json);
            if from > 0 {
                return;
            }
            if let Some(overview) = overview
                && visitor.may_run(ANY_KEY)
            {
                top_keys(overview, |it| &it.hottest, json.name("hottest"));
                top_keys(overview, |it| &it.biggest, json.name("biggest"));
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
                    let jobs = core.migration.slots.running();
                    jobs.for_each(|job| migration(job, core.now.ms(), json));
                }
            });
        }
    });
    Response::json(json.into_bytes())
}

/// Troubles and events may name keys, so they need the right to run CLUSTER AUTOPILOT.
fn autopilot(core: &Core, may_see_all: bool, json: &mut Json) {
    /// The page shows this many of the last events.
    const EVENTS_MAX: usize = 30;
    let status = core.autopilot_status();
    json.name("autopilot").object(|json| {
        json.name("state").text(status.activity.to_string().as_bytes());
        json.name("reason").text(status.reason.as_bytes());
        let (Some(autopilot), true) = (&core.autopilot, may_see_all) else { return };
        json.name("troubles").object(|json| troubles(autopilot.troubles(), json));
        json.name("events").list(|json| {
            for event in autopilot.events().rev().take(EVENTS_MAX) {
                let at_ms = core.now.skew().to_unix_ms(event.at_ms);
                json.list(|json| _ = json.number(at_ms).text(event.text.as_bytes()));
            }
        });
    });
}

fn troubles(troubles: &Troubles, json: &mut Json) {
    for (kind, word) in TroubleKind::WORDS {
        json.name(word).list(|json| {
            for trouble in troubles.iter().filter(|it| it.kind == kind).take(TROUBLES_PER_KIND) {
                json.object(|json| {
                    json.name("text").text(trouble.text.as_bytes());
                    if let Some(node) = trouble.node {
                        json.name("node").text(node.as_bytes());
                    }
                });
            }
        });
    }
}

/// The top keys of the cluster, from one list of each primary.
fn top_keys(overview: &Overview, list: fn(&TopKeys) -> &[TopKey], json: &mut Json) {
    let mut keys = Vec::new();
    for (id, figures) in overview.nodes() {
        keys.extend(list(&figures.top_keys).iter().map(|key| (id, key)));
    }
    keys.sort_by_key(|(_, key)| Reverse(key.figure));
    json.list(|json| {
        for (id, key) in keys.into_iter().take(TOP_KEYS) {
            json.object(|json| {
                json.name("name").text(key.name.as_bytes());
                json.name("node").text(id.as_bytes());
                json.name("figure").number(key.figure);
            });
        }
    });
}

fn cluster_fields(cluster: &Cluster, from: u64, overview: Option<&Overview>, json: &mut Json) {
    let rest = || cluster.nodes().iter().filter(|(index, _)| index.get() as u64 >= from);
    json.name("state").text(if cluster.routing().state() == State::Ok { b"ok" } else { b"fail" });
    json.name("me").text(cluster.me().id.as_bytes());
    json.name("moving").list(|json| moving(cluster, json));
    json.name("nodes").list(|json| {
        rest()
            .take(NODES_PER_PART)
            .for_each(|(index, node)| describe(cluster, index, node, overview, json));
    });
    if let Some((next, _)) = rest().nth(NODES_PER_PART) {
        json.name("next").number(next.get());
    }
}

/// The slots that are migrating from this node or from its primary, and the slots that this node is
/// importing.
fn moving(cluster: &Cluster, json: &mut Json) {
    let given = cluster.slots().migrating().map(|(slot, node)| (slot, "to", node));
    let taken = cluster.slots().importing().map(|(slot, node)| (slot, "from", node));
    for (slot, direction, node) in given.chain(taken) {
        json.object(|json| {
            json.name("slot").number(slot.0);
            json.name(direction).text(cluster.nodes()[node].id.as_bytes());
        });
    }
}

fn migration(job @ Job { facts, .. }: &Job, now_ms: u64, json: &mut Json) {
    json.object(|json| {
        json.name("from").text(facts.source.as_bytes());
        json.name("to").text(facts.target.as_bytes());
        json.name("slots").list(|json| ranges(&facts.slots, json));
        json.name("state").text(job.state_name().as_bytes());
        json.name("bytes").number(facts.bytes);
        json.name("keys").number(facts.keys);
        json.name("keys_total").number(facts.keys_total);
        if let Some(ms) = job.remaining_ms(now_ms) {
            json.name("remaining_ms").number(ms);
        }
    });
}

fn ranges(slots: &SlotSet, json: &mut Json) {
    for (first, last) in slots.ranges() {
        json.list(|json| _ = json.number(first.0).number(last.0));
    }
}

fn describe(
    cluster: &Cluster,
    index: NodeIndex,
    node: &Node,
    overview: Option<&Overview>,
    json: &mut Json,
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
        json.name("host").text(cluster.router().endpoint(index, Viewer::default()).as_bytes());
        json.name("port").number(node.client_port(false));
        json.name("health").text(health);
        json.name("offset").number(node.replication_offset);
        json.name("offset_ms").number(node.replication_offset_ms);
        if node.is_replica()
            && let Some(primary) = node.replica_of
        {
            json.name("primary").text(cluster.nodes()[primary].id.as_bytes());
        }
        if let Some(numbers) = overview.and_then(|it| it.numbers(node.id, cluster)) {
            json.name("figures").object(|json| {
                numbers.into_iter().for_each(|(name, number)| _ = json.name(name).number(number));
            });
        }
        let slots = cluster.slots().owned_by(index);
        json.name("slots").list(|json| slots.into_iter().for_each(|slots| ranges(slots, json)));
    });
}

/// `/slow`: the slow log.
pub fn slow_commands(core: &Core) -> Response {
    let mut json = Json::default();
    json.list(|json| {
        for entry in core.stats.command_log(LogKind::Slow).iter().take(SLOW_COMMANDS) {
            json.object(|json| {
                json.name("at").number(entry.unix_seconds);
                json.name("us").number(entry.figure);
                json.name("peer").text(entry.peer.as_bytes());
                json.name("args").list(|json| {
                    entry.args.iter().for_each(|arg| {
                        json.text(arg);
                    });
                });
            });
        }
    });
    Response::json(json.into_bytes())
}

/// `/keys?db=N&after=CURSOR`: the largest keys among those that follow a cursor of SCAN. The search
/// ends when its time is over. `next` is the next cursor. It is a string, because JavaScript's
/// numbers cannot hold 64 bits.
pub fn biggest_keys(visitor: &Visitor<'_>, request: &Request<'_>) -> Result<Response, Response> {
    let db = request.number("db").and_then(|db| usize::try_from(db).ok()).unwrap_or(0);
    let cursor = request.number("after").unwrap_or(0);
    let visitor = visitor.select(db)?;
    visitor.require_keys(&format!("scan {cursor}"))?;
    visitor.require_keys(ANY_KEY)?;
    let mut search = Search { db, cursor, ..Search::default() };
    search.step(&visitor.core.keyspace, SEARCH_US);
    let mut json = Json::default();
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
    Ok(Response::json(json.into_bytes()))
}
