//! CLUSTER BALANCE, CLUSTER LEAVE and CLUSTER AUTOPILOT. The *autopilot* (`cluster::autopilot`)
//! grows, balances and heals a cluster without an operator.
//!
//! Some of these commands need a *view*: the combined reports of all nodes about their state. Such
//! a command blocks until the reports have arrived, and then runs again from the start.

use base::resp::{Error, Reply};
use base::text::error_text;
use clients::client::{Awaited, Deadline};
use cluster::autopilot::{self, Autopilot, TopKeys, VIEW_PATIENCE_MS, ViewSnapshot};
use cluster::planner::{self, LostShards, PlanAction, Step};
use cluster::{Cluster, Env};
use engine::dispatch::Context;

use super::{FIRST, cluster};

/// CLUSTER BALANCE [DRYRUN]
pub fn cluster_balance(ctx: &mut Context<'_>) -> Result<(), Error> {
    let is_dry_run = has_option(ctx, "DRYRUN")?;
    check_available(ctx, is_dry_run)?;
    if !is_dry_run {
        return change(ctx, |autopilot, cluster, env| autopilot.set_balancing(true, cluster, env));
    }

    let Some(snapshot) = view(ctx, true)? else { return Ok(()) };
    let plan = planner::plan_balance(&snapshot.view);
    let reply = &mut ctx.client.reply;

    reply.map(3);
    reply.bulk(b"moves");
    reply.array(plan.steps.len());
    for step in plan.steps.iter() {
        reply_move(reply, &snapshot, step);
    }
    reply.bulk(b"waits-because");
    reply.bulk(plan.obstacle.unwrap_or_default().as_bytes());
    reply.bulk(b"warnings");
    reply_texts(reply, &plan.warnings);
    Ok(())
}

/// Writes one planned slot migration for BALANCE DRYRUN.
fn reply_move(reply: &mut Reply, snapshot: &ViewSnapshot, Step { node, action, reason }: &Step) {
    let PlanAction::Migrate { target, slots } = action else {
        unreachable!("a balance only moves")
    };
    let ranges = slots.iter().copied().collect::<base::slots::SlotSet>().to_string();
    reply.map(5);
    for (name, text) in [
        ("source", snapshot.ids[*node].as_str()),
        ("target", snapshot.ids[*target].as_str()),
        ("slots", &ranges),
        ("reason", reason),
    ] {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"bytes");
    reply.int(snapshot.view.nodes[*node].bytes_of(slots) as i64);
}

/// CLUSTER LEAVE [CANCEL]
pub fn cluster_leave(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let cancels = has_option(ctx, "CANCEL").map_err(|_| {
        Error::err("syntax error. Send CLUSTER LEAVE to the node that should leave")
    })?;

    let peers = &cluster(ctx)?.peers();
    if !cancels && (peers.is_leaving_cluster() || peers.has_left_cluster()) {
        ctx.client.reply.ok();
        return Ok(());
    }

    check_available(ctx, cancels)?;
    if !cancels {
        let has_limit = ctx.core.config.maxmemory.is_set() && ctx.core.keyspace.is_cluster();
        let Some(mut snapshot) = view(ctx, has_limit)? else { return Ok(()) };
        let me = snapshot.index_of(cluster(ctx)?.me().id).expect("a view has its own node");
        snapshot.view.nodes[me].is_leaving = true;
        planner::check_leaving(&snapshot.view).map_err(Error::err)?;
    }

    change(ctx, |autopilot, cluster, env| autopilot.set_leaving(!cancels, cluster, env))
}

/// CLUSTER AUTOPILOT STATUS | TIMELINE | NODES | PAUSE | RESUME | REPLACE-LOST | ACKNOWLEDGE-LOSS
pub fn cluster_autopilot(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    match &ctx.args.at(FIRST).to_ascii_uppercase()[..] {
        b"STATUS" => status(ctx),
        b"TIMELINE" => {
            let autopilot = ctx.core.autopilot().ok_or(Error::ClusterDisabled)?;
            let reply = &mut ctx.client.reply;
            reply.array(autopilot.events().len());
            for event in autopilot.events() {
                reply.array(2);
                reply.int(ctx.unit.now.skew().to_unix_ms(event.at_ms) as i64);
                reply.bulk(event.text.as_bytes());
            }
            Ok(())
        }
        b"NODES" => nodes(ctx),
        word @ (b"PAUSE" | b"RESUME") => change(ctx, |autopilot, cluster, env| {
            autopilot.set_paused(word == b"PAUSE", cluster, env)
        }),
        b"REPLACE-LOST" => replace_lost(ctx),
        b"ACKNOWLEDGE-LOSS" => {
            let count =
                apply(ctx, |autopilot, cluster, env| autopilot.acknowledge_losses(cluster, env))?;
            ctx.client.reply.int(count as i64);
            Ok(())
        }
        word => Err(Error::err(format_args!(
            "unknown word '{}'. Try STATUS, TIMELINE, NODES, PAUSE, RESUME, REPLACE-LOST or \
             ACKNOWLEDGE-LOSS",
            error_text(word)
        ))),
    }
}

/// AUTOPILOT STATUS. The field `planner` names the primary that makes the plans for the cluster.
fn status(ctx: &mut Context<'_>) -> Result<(), Error> {
    let status = ctx.core.autopilot_status();
    let (cluster, reply) = super::cluster_and_reply(ctx)?;
    let planner = autopilot::planner(cluster).map_or("", |node| cluster.nodes()[node].id.as_str());

    reply.map(6);
    for (name, text) in
        [("state", &*status.activity.to_string()), ("reason", &status.reason), ("planner", planner)]
    {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"leaving");
    reply.int(cluster.peers().is_leaving_cluster().into());
    reply.bulk(b"lost-slots");
    reply.int(status.lost_slots as i64);
    reply.bulk(b"warnings");
    reply_texts(reply, &status.warnings);
    Ok(())
}

/// AUTOPILOT NODES: replies with a map of metrics for each node that has sent its report.
fn nodes(ctx: &mut Context<'_>) -> Result<(), Error> {
    apply(ctx, |autopilot, _, _| autopilot.request_overview())?;
    if view(ctx, false)?.is_none() {
        return Ok(());
    }

    let shows_keys = ctx.may_read_any_key();
    let (autopilot, cluster, _) = ctx.core.autopilot_and_env().ok_or(Error::ClusterDisabled)?;
    let overview = autopilot.overview();
    let reply = &mut ctx.client.reply;
    reply.array(overview.nodes().len());
    for (&id, metrics) in overview.nodes() {
        let numbers = overview.numbers(id, cluster).expect("the node has metrics");
        reply.map(3 + numbers.len());
        reply.bulk(b"id");
        reply.bulk(id.as_bytes());
        for (name, number) in numbers {
            reply.bulk(name.as_bytes());
            reply.int(i64::try_from(number).unwrap_or(i64::MAX));
        }
        let TopKeys { hottest, biggest } = &metrics.top_keys;
        for (name, keys) in [("hottest-keys", hottest), ("biggest-keys", biggest)] {
            let keys = if shows_keys { &keys[..] } else { &[] };
            reply.bulk(name.as_bytes());
            reply.array(2 * keys.len());
            for key in keys {
                reply.bulk(key.name.as_bytes());
                reply.int(key.amount as i64);
            }
        }
    }
    Ok(())
}

/// AUTOPILOT REPLACE-LOST: gives up the keys of shards that are down, and assigns their slots to
/// working primaries. Replies with the number of these slots.
fn replace_lost(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_available(ctx, false)?;
    let Some(mut snapshot) = view(ctx, false)? else { return Ok(()) };
    snapshot.view.policy.lost_shards = LostShards::ReplaceNow;
    let plan = planner::plan_replacement(&snapshot.view);
    if plan.lost_slots > 0 && plan.steps.is_empty() {
        return Err(Error::err("No working primary can take the slots"));
    }

    apply(ctx, |autopilot, cluster, env| autopilot.command(&snapshot, plan.steps, cluster, env))?;
    ctx.client.reply.int(plan.lost_slots as i64);
    Ok(())
}

/// Runs an operation of the autopilot, and propagates the resulting shard log entries.
fn apply<R>(
    ctx: &mut Context<'_>,
    operation: impl FnOnce(&mut Autopilot, &mut Cluster, Env<'_>) -> R,
) -> Result<R, Error> {
    let result = ctx.core.with_autopilot(operation).ok_or(Error::ClusterDisabled)?;
    ctx.core.propagate_shard_entries();
    Ok(result)
}

/// Like [`apply`], and replies OK.
fn change(
    ctx: &mut Context<'_>,
    operation: impl FnOnce(&mut Autopilot, &mut Cluster, Env<'_>),
) -> Result<(), Error> {
    apply(ctx, operation)?;
    ctx.client.reply.ok();
    Ok(())
}

fn reply_texts(reply: &mut Reply, texts: &[impl ToString]) {
    reply.array(texts.len());
    for text in texts {
        reply.bulk(text.to_string().as_bytes());
    }
}

/// Whether the subcommand has the option `word`. Any other argument is an error.
fn has_option(ctx: &Context<'_>, word: &str) -> Result<bool, Error> {
    cluster(ctx)?;
    let mut words = ctx.cursor(FIRST);
    let is_present = words.take_word(word);
    words.end().map(|()| is_present)
}

/// Fails if the autopilot cannot act on this cluster. `works_in_pause` is true for a command that
/// is allowed after AUTOPILOT PAUSE.
fn check_available(ctx: &Context<'_>, works_in_pause: bool) -> Result<(), Error> {
    let cluster = cluster(ctx)?;
    // A node that has joined after the loss of the only shard knows no owner of any slot. It must
    // not be mistaken for a node without a cluster, or REPLACE-LOST could not run on it.
    let has_lost_slots = ctx.core.autopilot_status().lost_slots > 0;
    if cluster.peers().has_left_cluster() {
        Err(Error::err("This node has left its cluster. CLUSTER RESET lets it join again"))
    } else if !cluster.routing().has_assigned_slots() && !has_lost_slots {
        Err(Error::err("This node is not in a cluster with slots"))
    } else if let Some(id) = autopilot::foreign_primary(cluster) {
        Err(Error::err(format_args!("The primary {id} runs Redis or Valkey")))
    } else if ctx.core.autopilot().is_some_and(|autopilot| autopilot.is_paused()) && !works_in_pause
    {
        Err(Error::err("The autopilot is paused. Send CLUSTER AUTOPILOT RESUME first"))
    } else {
        Ok(())
    }
}

/// Returns a view of the whole cluster, or `None` after blocking the client until the other nodes
/// have reported.
fn view(ctx: &mut Context<'_>, needs_usage: bool) -> Result<Option<ViewSnapshot>, Error> {
    if !ctx.may_block() {
        return Err(Error::err("This command asks other nodes, so it cannot be in a transaction"));
    }

    let snapshot = apply(ctx, |autopilot, _, env| autopilot.request_view(needs_usage, env.now_ms))?;
    if snapshot.is_none() {
        ctx.block_on_shard(Awaited::View, Deadline::At(ctx.now_ms() + VIEW_PATIENCE_MS));
    }
    Ok(snapshot)
}
