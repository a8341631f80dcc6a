//! The commands of `sentinel-port`: SENTINEL, and this port's forms of INFO and ROLE. The answers
//! come from `cluster::sentinel`.
//!
//! There are no separate Sentinel processes. Each node of a *failover group*, a primary and its
//! replicas that elect a new primary on their own, answers as a Sentinel on this port. It does so
//! from its *view* of the group, which is *informed* if the node knows the current primary and
//! would learn of a successor.

use base::resp::{Error, Reply};
use cluster::sentinel::{InstanceKind, SentinelView};
use cluster::{ClusterNode, FailoverRefusal};
use engine::core::Core;
use engine::core::group::sentinel_caller;
use engine::core::info::{self, Sections};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, scripts};

/// The commands that `sentinel-port` shares with the other ports. A container stands for all its
/// subcommands. None of them may use keys or show other clients, because dispatch skips its data
/// access checks on this port.
const SHARED: &[&str] = &[
    "acl|whoami",
    "auth",
    "client|getname",
    "client|id",
    "client|info",
    "client|reply",
    "client|setinfo",
    "client|setname",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "role",
    "subscribe",
    "unsubscribe",
];

/// Whether the clients of `sentinel-port` can call a command.
pub(super) fn is_on_port(command: &Command) -> bool {
    let container = command.full_name.split('|').next().unwrap_or_default();
    command.group == Group::Sentinel
        || SHARED.iter().any(|&name| name == command.full_name || name == container)
        || command.subcommands.iter().any(is_on_port)
}

/// The error after which client libraries try the next Sentinel. Some of them give up after any
/// other error or a null reply.
const UNINFORMED: &str =
    "IDONTKNOW This node is not in touch with its group. Ask another Sentinel.";

fn is_group(core: &Core, name: &[u8]) -> bool {
    core.config.failover_group.as_deref() == Some(name)
}

/// Returns this node's view of the group `name`.
fn view<'a>(core: &'a Core, name: &[u8]) -> Result<SentinelView<'a>, Error> {
    if !is_group(core, name) {
        return Err(Error::err("No such master with that name"));
    }
    core.group_view().ok_or_else(|| Error::Custom(UNINFORMED.into()))
}

/// Like [`view`], but fails if the view may be stale, because the client picks a server from it.
fn informed_view<'a>(core: &'a Core, name: &[u8]) -> Result<SentinelView<'a>, Error> {
    let view = view(core, name)?;
    if view.is_informed { Ok(view) } else { Err(Error::Custom(UNINFORMED.into())) }
}

fn reply_pairs(reply: &mut Reply, pairs: &[(&str, String)]) {
    reply.map(pairs.len());
    for (name, value) in pairs {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// Replies with all instances of a kind in the group `name`.
fn list(ctx: &mut Context<'_>, name: &[u8], kind: InstanceKind) -> Result<(), Error> {
    let view = view(ctx.core, name)?;
    let describe = |node: &ClusterNode| view.describe(kind, node, sentinel_caller(ctx.client));
    let instances: Vec<_> = view.instances(kind).map(describe).collect();
    ctx.client.reply.array(instances.len());
    for pairs in instances.iter() {
        reply_pairs(&mut ctx.client.reply, pairs);
    }
    Ok(())
}

/// SENTINEL GET-MASTER-ADDR-BY-NAME name
fn address_of_primary(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !is_group(ctx.core, ctx.args.at(2)) {
        ctx.client.reply.null_array();
        return Ok(());
    }

    let view = informed_view(ctx.core, ctx.args.at(2))?;
    let (host, port) =
        view.address(InstanceKind::Primary, view.primary(), sentinel_caller(ctx.client));
    let host = host.to_owned();
    let reply = &mut ctx.client.reply;
    reply.array(2);
    reply.bulk(host.as_bytes());
    reply.bulk_int(port.into());
    Ok(())
}

fn primary(ctx: &mut Context<'_>) -> Result<(), Error> {
    let view = view(ctx.core, ctx.args.at(2))?;
    let pairs = view.describe(InstanceKind::Primary, view.primary(), sentinel_caller(ctx.client));
    reply_pairs(&mut ctx.client.reply, &pairs);
    Ok(())
}

fn primaries(ctx: &mut Context<'_>) -> Result<(), Error> {
    let Some(name) = ctx.core.group_view().map(|view| view.name.to_owned()) else {
        ctx.client.reply.array(0);
        return Ok(());
    };
    list(ctx, name.as_bytes(), InstanceKind::Primary)
}

fn replicas(ctx: &mut Context<'_>) -> Result<(), Error> {
    informed_view(ctx.core, ctx.args.at(2))?;
    list(ctx, ctx.args.at(2), InstanceKind::Replica)
}

fn sentinels(ctx: &mut Context<'_>) -> Result<(), Error> {
    list(ctx, ctx.args.at(2), InstanceKind::Sentinel)
}

/// SENTINEL CKQUORUM name
fn check_quorum(ctx: &mut Context<'_>) -> Result<(), Error> {
    let view = view(ctx.core, ctx.args.at(2))?;
    let usable = format!("{} usable Sentinels.", view.usable_sentinels());

    if let Some(reason) = view.obstacle_to_failover() {
        return Err(Error::Custom(format!("NOQUORUM {usable} {reason}").into()));
    }
    let message = format!("OK {usable} Quorum and failover authorization can be reached");
    ctx.client.reply.simple(&message);
    Ok(())
}

/// `SENTINEL FAILOVER name [COORDINATED]`. The failover is always coordinated, as in Valkey with
/// this option: the primary pauses writes until its successor has all of them.
fn failover(ctx: &mut Context<'_>) -> Result<(), Error> {
    view(ctx.core, ctx.args.at(2))?;
    let mut options = ctx.cursor(3);
    options.take_word("COORDINATED");
    options.end()?;

    if let Some(busy) = scripts::busy_error(ctx.core) {
        return Err(busy);
    }

    let replicas = ctx.core.replication.nodes_by_offset();
    let (cluster, env) = ctx.core.cluster_and_env().ok_or(Error::ClusterDisabled)?;
    cluster.with_role(|role, cx| role.fail_over_group(&replicas, env, cx)).map_err(|refusal| {
        Error::Custom(match refusal {
            FailoverRefusal::InProgress => "INPROG Failover already in progress".into(),
            FailoverRefusal::NoSuccessor => "NOGOODSLAVE No suitable replica to promote".into(),
        })
    })?;
    ctx.client.reply.ok();
    Ok(())
}

fn my_id(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cluster = ctx.core.group().ok_or(Error::ClusterDisabled)?;
    ctx.client.reply.bulk(cluster.me().id.as_bytes());
    Ok(())
}

/// ROLE on `sentinel-port`.
pub(super) fn role(ctx: &mut Context<'_>) {
    let reply = &mut ctx.client.reply;
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(1);
    reply.bulk(ctx.core.config.failover_group.as_deref().unwrap_or_default());
}

/// INFO on `sentinel-port`.
pub(super) fn info(ctx: &mut Context<'_>) {
    let shown = Sections::SERVER | Sections::CLIENTS | Sections::STATS | Sections::CPU;
    let mut text =
        info::text(ctx.core, Sections::parse(ctx.args.iter_from(1)) & shown, Some(ctx.client));

    let names = ["sentinel", "default", "all", "everything"];
    let is_name = |arg: &[u8]| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes()));
    if ctx.args.len() == 1 || ctx.args.iter_from(1).any(is_name) {
        let summary = ctx.core.group_view().map(|view| view.summary(sentinel_caller(ctx.client)));
        text += if text.is_empty() { "" } else { "\r\n" };
        text += &format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n\
             sentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n\
             sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
            u8::from(summary.is_some())
        );
        text.extend(summary.map(|summary| format!("master0:{summary}\r\n")));
    }

    ctx.client.reply.verbatim("txt", text.as_bytes());
}

fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("SENTINEL", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "CKQUORUM <name>",
    "    Check whether this node reaches enough nodes for a failover.",
    "FAILOVER <name>",
    "    Make a replica the primary, without losing a write.",
    "GET-MASTER-ADDR-BY-NAME <name>",
    "    Return the host and the port of the primary.",
    "MASTER <name>",
    "    Describe the primary.",
    "MASTERS",
    "    Describe the primary, in a list.",
    "MYID",
    "    Return the id of this node.",
    "REPLICAS <name>",
    "    Describe the replicas.",
    "SENTINELS <name>",
    "    Describe the Sentinel ports of the other nodes.",
];

/// Declares a read-only subcommand. Unlike in Redis, these are not admin commands, because
/// applications must be able to run them as their own user.
const fn query(
    name: &'static str,
    arity: i32,
    handler: fn(&mut Context<'_>) -> Result<(), Error>,
    since: &'static str,
) -> Command {
    Command::new(name, arity, handler)
        .syntax(if arity == 3 { "master-name" } else { "" })
        .since(since, Group::Sentinel)
        .complexity("O(N) for N nodes")
        .flags(&[LOADING, STALE])
        .categories(&[CONNECTION])
}

const ADDRESS: &str = "Returns the host and the port of the primary.";
const PRIMARY: &str = "Describes the primary.";
const PRIMARIES: &str = "Describes the primary, in a list.";
const REPLICAS: &str = "Describes the replicas.";

const SUBCOMMANDS: &[Command] = &[
    query("sentinel|ckquorum", 3, check_quorum, "2.8.4")
        .summary("Checks whether this node reaches enough nodes for a failover."),
    Command::new("sentinel|failover", -3, failover)
        .audited(Audit::ALL)
        .summary("Makes a replica the primary.")
        .syntax("master-name [COORDINATED]@9.0.0")
        .since("2.8.4", Group::Sentinel)
        .complexity("O(N) for N nodes")
        .flags(&[ADMIN, STALE]),
    query("sentinel|get-master-addr-by-name", 3, address_of_primary, "2.8.4").summary(ADDRESS),
    query("sentinel|get-primary-addr-by-name", 3, address_of_primary, "8.0.0").summary(ADDRESS),
    query("sentinel|help", 2, help, "6.2.0").summary("Describes the subcommands."),
    query("sentinel|master", 3, primary, "2.8.4").summary(PRIMARY),
    query("sentinel|masters", 2, primaries, "2.8.4").summary(PRIMARIES),
    query("sentinel|myid", 2, my_id, "6.2.0").summary("Returns the id of this node."),
    query("sentinel|primaries", 2, primaries, "8.0.0").summary(PRIMARIES),
    query("sentinel|primary", 3, primary, "8.0.0").summary(PRIMARY),
    query("sentinel|replicas", 3, replicas, "5.0.0").summary(REPLICAS),
    query("sentinel|sentinels", 3, sentinels, "2.8.4").summary("Describes the other Sentinels."),
    query("sentinel|slaves", 3, replicas, "2.8.0").summary(REPLICAS),
];

pub(super) const COMMANDS: &[Command] = &[Command::container("sentinel", SUBCOMMANDS)
    .summary("Container of commands about the failover group.")
    .since("2.8.4", Group::Sentinel)
    .complexity("Depends on the subcommand")];
