//! The data of the page: the nodes of a cluster, slow commands, and the biggest keys. Long lists
//! are sent in parts, and the page asks for one part after another. So each request takes little
//! time of the event loop.

use super::access::Visitor;
use super::json::Json;
use super::request::Request;
use super::response::Response;
use crate::cluster::{Cluster, Node, NodeFlags, NodeIndex, State, Viewer};
use crate::core::Core;
use crate::io::budget::Slice;
use crate::keyspace::SlotSet;
use crate::migration::slots::Job;
use crate::observe::command_log::LogKind;
use crate::value::Record;

/// Maximum number of nodes in one part.
const NODES_PER_PART: usize = 200;
/// Maximum number of slow commands.
const SLOW_COMMANDS: usize = 128;
/// Maximum number of keys in one part.
const KEYS_SHOWN: usize = 20;
/// A part of the search for big keys takes about this time.
const SEARCH_US: u64 = 300;
/// Number of keys between two checks of the clock.
const KEYS_PER_CHECK: usize = 64;
/// Longer names of keys are cut.
const NAME_BYTES_MAX: usize = 200;

/// `/nodes?from=N`: the nodes of the cluster, from an index on.
pub fn nodes(visitor: &Visitor<'_>, request: &Request<'_>) -> Response {
    let (core, mut json) = (visitor.core, Json::default());
    json.object(|json| match core.cluster.as_deref() {
        None => {
            json.name("nodes").list(|_| {});
        }
        Some(cluster) => {
            cluster_fields(cluster, request.number("from").unwrap_or(0), json);
            if let Some(name) = &cluster.settings.group {
                let state = core.group_view().map_or("forming", |view| view.standing.word());
                json.name("group").text(name.as_bytes());
                json.name("group_state").text(state.as_bytes());
            }
            autopilot(core, visitor.may_run("cluster autopilot"), json);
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

/// Warnings and events may name keys, so they need the right to run CLUSTER AUTOPILOT.
fn autopilot(core: &Core, may_see_all: bool, json: &mut Json) {
    /// The page shows this many of the last events.
    const EVENTS_MAX: usize = 30;
    let status = core.autopilot_status();
    json.name("autopilot").object(|json| {
        json.name("state").text(status.activity.to_string().as_bytes());
        json.name("reason").text(status.reason.as_bytes());
        json.name("warnings").list(|json| {
            if may_see_all {
                status.warnings.iter().for_each(|warning| _ = json.text(warning.as_bytes()));
            }
        });
        json.name("events").list(|json| {
            if !may_see_all {
                return;
            }
            for event in core.autopilot.iter().flat_map(|it| it.events()).rev().take(EVENTS_MAX) {
                let at_ms = core.now.skew().to_unix_ms(event.at_ms);
                json.list(|json| _ = json.number(at_ms).text(event.text.as_bytes()));
            }
        });
    });
}

fn cluster_fields(cluster: &Cluster, from: u64, json: &mut Json) {
    let rest = || cluster.nodes().iter().filter(|(index, _)| index.get() as u64 >= from);
    json.name("state").text(if cluster.routing.state() == State::Ok { b"ok" } else { b"fail" });
    json.name("me").text(cluster.me().id.as_bytes());
    json.name("moving").list(|json| moving(cluster, json));
    json.name("nodes").list(|json| {
        rest().take(NODES_PER_PART).for_each(|(index, node)| describe(cluster, index, node, json));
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

fn describe(cluster: &Cluster, index: NodeIndex, node: &Node, json: &mut Json) {
    let health: &[u8] = match node {
        node if node.has_failed() => b"failed",
        node if node.is(NodeFlags::PFAIL) => b"silent",
        node if node.in_handshake() => b"joining",
        _ => b"ok",
    };
    json.object(|json| {
        json.name("id").text(node.id.as_bytes());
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

/// A large key.
struct Big {
    bytes: usize,
    name: Vec<u8>,
    kind: &'static str,
}

/// `/keys?db=N&after=CURSOR`: the largest keys among those that follow a cursor of SCAN. The search
/// ends when its time is over. `next` is the next cursor. It is a string, because JavaScript's
/// numbers cannot hold 64 bits.
pub fn biggest_keys(visitor: &Visitor<'_>, request: &Request<'_>) -> Result<Response, Response> {
    let keyspace = &visitor.core.keyspace;
    let db = request.number("db").and_then(|db| usize::try_from(db).ok()).unwrap_or(0);
    let mut cursor = request.number("after").unwrap_or(0);
    let visitor = visitor.select(db)?;
    visitor.require_keys(&format!("scan {cursor}"))?;
    visitor.require_keys("memory usage *")?;
    let (mut seen, mut found) = (0u64, Vec::<Big>::new());
    let slice = Slice::begin(SEARCH_US);
    while db < keyspace.databases() {
        cursor = keyspace.scan(db, cursor, KEYS_PER_CHECK, |record| {
            seen += 1;
            if !keyspace.is_expired(record) {
                keep_biggest(&mut found, record);
            }
        });
        if cursor == 0 || slice.is_over() {
            break;
        }
    }
    let mut json = Json::default();
    json.object(|json| {
        json.name("next").text(itoa::Buffer::new().format(cursor).as_bytes());
        json.name("seen").number(seen);
        json.name("keys").list(|json| {
            for key in &found {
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

/// Adds a record to the list if it is one of the largest. The list is sorted by size.
fn keep_biggest(found: &mut Vec<Big>, record: &Record) {
    let bytes = record.total_bytes();
    if found.len() == KEYS_SHOWN && found.last().is_some_and(|least| least.bytes >= bytes) {
        return;
    }
    let key = record.key();
    let name = key[..key.len().min(NAME_BYTES_MAX)].to_vec();
    let place = found.partition_point(|other| other.bytes >= bytes);
    found.insert(place, Big { bytes, name, kind: record.kind().name() });
    found.truncate(KEYS_SHOWN);
}
