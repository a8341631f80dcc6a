//! Pub/Sub: subscriptions, PUBLISH and PUBSUB. `clients::pubsub` stores subscriptions and delivers
//! messages. In a cluster, messages also go to the other nodes.

use base::resp::{Error, command_bytes};
use base::slots::Slot;
use clients::observe::slot_stats::SlotCost;
use clients::pubsub::{Publication, SubscriptionKind};
use engine::dispatch::Context;
use engine::dispatch::declare::*;

/// SUBSCRIBE channel [channel …]
pub fn subscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    subscribe_to(ctx, SubscriptionKind::Channel)
}

/// PSUBSCRIBE pattern [pattern …]
pub fn psubscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    subscribe_to(ctx, SubscriptionKind::Pattern)
}

/// SSUBSCRIBE shardchannel [shardchannel …]. Unlike SUBSCRIBE, it fails in a transaction, where
/// each command must have exactly one reply.
pub fn ssubscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.may_block() {
        return Err(Error::err("SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    subscribe_to(ctx, SubscriptionKind::Shard)
}

/// The words in replies about one kind of subscription.
struct ReplyNames {
    subscribe: &'static [u8],
    unsubscribe: &'static [u8],
}

fn reply_names(kind: SubscriptionKind) -> ReplyNames {
    match kind {
        SubscriptionKind::Channel => {
            ReplyNames { subscribe: b"subscribe", unsubscribe: b"unsubscribe" }
        }
        SubscriptionKind::Pattern => {
            ReplyNames { subscribe: b"psubscribe", unsubscribe: b"punsubscribe" }
        }
        SubscriptionKind::Shard => {
            ReplyNames { subscribe: b"ssubscribe", unsubscribe: b"sunsubscribe" }
        }
    }
}

/// Replies with one push message per name. There is no other reply.
fn subscribe_to(ctx: &mut Context<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    let reply_name = reply_names(kind).subscribe;
    for name in ctx.args.iter_from(1) {
        let count = ctx.core.clients.subscribe(ctx.client, kind, name);
        ctx.client.reply.subscription(reply_name, Some(name), count);
    }
    Ok(())
}

/// UNSUBSCRIBE [channel …]
pub fn unsubscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    unsubscribe_from(ctx, SubscriptionKind::Channel)
}

/// PUNSUBSCRIBE [pattern …]
pub fn punsubscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    unsubscribe_from(ctx, SubscriptionKind::Pattern)
}

/// SUNSUBSCRIBE [shardchannel …]
pub fn sunsubscribe(ctx: &mut Context<'_>) -> Result<(), Error> {
    unsubscribe_from(ctx, SubscriptionKind::Shard)
}

fn unsubscribe_from(ctx: &mut Context<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    let reply_name = reply_names(kind).unsubscribe;
    let clients = &mut ctx.core.clients;
    let client = &mut *ctx.client;
    if ctx.args.len() > 1 {
        for name in ctx.args.iter_from(1) {
            let count = clients.unsubscribe(client, kind, name);
            client.reply.subscription(reply_name, Some(name), count);
        }
    } else {
        // There is one reply even without a subscription.
        let (name, count) = clients.unsubscribe_any(client, kind);
        client.reply.subscription(reply_name, name.as_deref(), count);
        while let (Some(name), count) = clients.unsubscribe_any(client, kind) {
            client.reply.subscription(reply_name, Some(&name), count);
        }
    }
    Ok(())
}

/// PUBLISH channel message
pub fn publish(ctx: &mut Context<'_>) -> Result<(), Error> {
    publish_to(ctx, false)
}

/// SPUBLISH shardchannel message
pub fn spublish(ctx: &mut Context<'_>) -> Result<(), Error> {
    publish_to(ctx, true)
}

/// Publishes a message. Replies with the number of receivers on this node. As in Redis, receivers
/// on other nodes are not counted, except that proxy mode counts those on all standalone ports.
fn publish_to(ctx: &mut Context<'_>, sharded: bool) -> Result<(), Error> {
    let channel = ctx.args.at(1);
    let message = ctx.args.at(2);
    let publication = Publication { sharded, channel, message };
    let receivers = ctx.core.with_clients(|clients, env| {
        // The primary has sent a replicated message on its own feeds.
        if !ctx.client.must_obey() {
            clients.feed_message(env, publication, ctx.client.waits_for_turn);
        }
        clients.publish(env, Some(ctx.client), publication)
    });

    if sharded && ctx.core.config.counts_slots() {
        let bytes = receivers * command_bytes([&b"smessage"[..], channel, message].into_iter());
        let cost = SlotCost { output_bytes: bytes as u64, ..SlotCost::default() };
        ctx.core.stats.slots.add(Slot::of_key(channel), cost);
    }

    // In a cluster, the message travels over the cluster bus. Otherwise it goes into the
    // replication stream, unless this primary must win an election before it may write there.
    if let Some(cluster) =
        ctx.core.cluster.as_deref_mut().filter(|cluster| !cluster.settings().is_group())
    {
        cluster.messenger().publish(sharded, channel, message);
    } else if !ctx.core.lacks_term() {
        ctx.propagate_to_replicas(0);
    }

    let standalone_receivers = if ctx.client.is_proxy_client() {
        ctx.core.clients.feeds.receivers(sharded, channel)
    } else {
        ctx.core.clients.interests.receivers(sharded, channel)
    };
    ctx.client.reply.int((receivers as i64).saturating_add_unsigned(standalone_receivers));
    Ok(())
}

/// `PUBSUB CHANNELS [pattern]`
pub fn pubsub_channels(ctx: &mut Context<'_>) -> Result<(), Error> {
    list_channels(ctx, SubscriptionKind::Channel)
}

/// `PUBSUB SHARDCHANNELS [pattern]`
pub fn pubsub_shardchannels(ctx: &mut Context<'_>) -> Result<(), Error> {
    list_channels(ctx, SubscriptionKind::Shard)
}

fn list_channels(ctx: &mut Context<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(Error::subcommand_syntax("pubsub", ctx.args.at(1)));
    }

    let reply = &mut ctx.client.reply;
    let list = reply.array_deferred();
    let mut count = 0;
    for name in ctx.core.clients.topics(kind, ctx.args.get(2)) {
        reply.bulk(name);
        count += 1;
    }
    reply.end(list, count);
    Ok(())
}

/// PUBSUB NUMSUB [channel …]
pub fn pubsub_numsub(ctx: &mut Context<'_>) -> Result<(), Error> {
    count_subscribers(ctx, SubscriptionKind::Channel)
}

/// PUBSUB SHARDNUMSUB [shardchannel …]
pub fn pubsub_shardnumsub(ctx: &mut Context<'_>) -> Result<(), Error> {
    count_subscribers(ctx, SubscriptionKind::Shard)
}

fn count_subscribers(ctx: &mut Context<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    reply.array((ctx.args.len() - 2) * 2);
    for name in ctx.args.iter_from(2) {
        reply.bulk(name);
        reply.int(ctx.core.clients.topic_subscribers(kind, name) as i64);
    }
    Ok(())
}

pub fn pubsub_numpat(ctx: &mut Context<'_>) -> Result<(), Error> {
    let clients = &ctx.core.clients;
    let count = if ctx.client.is_proxy_client() {
        let mut patterns = clients.feeds.patterns();
        patterns.extend(clients.topics(SubscriptionKind::Pattern, None));
        patterns.len()
    } else {
        clients.topic_count(SubscriptionKind::Pattern)
    };
    ctx.client.reply.int(count as i64);
    Ok(())
}

pub fn pubsub_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("PUBSUB", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    Return the currently active channels matching a <pattern> (default: '*').",
    "NUMPAT",
    "    Return number of subscriptions to patterns.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers for the specified channels, excluding",
    "    pattern subscriptions(default: no channels).",
    "SHARDCHANNELS [<pattern>]",
    "    Return the currently active shard level channels matching a <pattern> (default: '*').",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Return the number of subscribers for the specified shard level channel(s)",
];

const PUBSUB_SUBCOMMANDS: &[Command] = &[
    Command::new("pubsub|channels", -2, pubsub_channels)
        .summary("Lists the channels that have subscribers.")
        .syntax("[pattern]")
        .since("2.8.0", Group::PubSub)
        .policy(Policy::AllNodes(Merge::Union))
        .complexity("O(N) for N channels with subscribers")
        .flags(&[PUBSUB, LOADING, STALE]),
    Command::new("pubsub|help", 2, pubsub_help)
        .summary("Describes the subcommands.")
        .since("6.2.0", Group::PubSub)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("pubsub|numpat", 2, pubsub_numpat)
        .summary("Counts the patterns that have subscribers.")
        .since("2.8.0", Group::PubSub)
        .complexity("O(1)")
        .flags(&[PUBSUB, LOADING, STALE]),
    Command::new("pubsub|numsub", -2, pubsub_numsub)
        .summary("Counts the subscribers of channels.")
        .syntax("[channel...]")
        .since("2.8.0", Group::PubSub)
        .policy(Policy::AllNodes(Merge::Sum))
        .complexity("O(N) for N given channels")
        .flags(&[PUBSUB, LOADING, STALE]),
    Command::new("pubsub|shardchannels", -2, pubsub_shardchannels)
        .summary("Lists the shard channels that have subscribers.")
        .syntax("[pattern]")
        .since("7.0.0", Group::PubSub)
        .policy(Policy::AllNodes(Merge::Union))
        .complexity("O(N) for N shard channels with subscribers")
        .flags(&[PUBSUB, LOADING, STALE]),
    Command::new("pubsub|shardnumsub", -2, pubsub_shardnumsub)
        .summary("Counts the subscribers of shard channels.")
        .syntax("[shardchannel...]")
        .since("7.0.0", Group::PubSub)
        .policy(Policy::AllNodes(Merge::Sum))
        .complexity("O(N) for N given shard channels")
        .flags(&[PUBSUB, LOADING, STALE]),
];

pub const COMMANDS: &[Command] = &[
    Command::new("psubscribe", -2, psubscribe)
        .summary("Subscribes to all channels that match patterns.")
        .syntax("pattern...")
        .since("2.0.0", Group::PubSub)
        .complexity("O(N) for N given patterns")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::SubscribePatterns),
    Command::new("publish", 3, publish)
        .summary("Sends a message to a channel.")
        .syntax("channel message")
        .since("2.0.0", Group::PubSub)
        .policy(Policy::Publish)
        .complexity("O(N+M) for N subscribers of the channel, M patterns")
        .flags(&[PUBSUB, LOADING, STALE, FAST, MAY_REPLICATE])
        .channels(Channels::Publish),
    Command::container("pubsub", PUBSUB_SUBCOMMANDS)
        .summary("Container of commands about channels and their subscribers.")
        .since("2.8.0", Group::PubSub)
        .complexity("Depends on the subcommand"),
    Command::new("punsubscribe", -1, punsubscribe)
        .summary("Unsubscribes from patterns.")
        .syntax("[pattern...]")
        .since("2.0.0", Group::PubSub)
        .complexity("O(N) for N removed subscriptions")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::Unsubscribe),
    Command::new("spublish", 3, spublish)
        .summary("Sends a message to a shard channel.")
        .syntax("shardchannel message")
        .since("7.0.0", Group::PubSub)
        .policy(Policy::Publish)
        .complexity("O(N) for N subscribers of the shard channel")
        .flags(&[PUBSUB, LOADING, STALE, FAST, MAY_REPLICATE])
        .channels(Channels::Publish)
        .keys(&[KeySpec::key(1, &[NOT_KEY])]),
    Command::new("ssubscribe", -2, ssubscribe)
        .summary("Subscribes to shard channels.")
        .syntax("shardchannel...")
        .since("7.0.0", Group::PubSub)
        .policy(Policy::ProxyNode)
        .complexity("O(N) for N given shard channels")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::Subscribe)
        .keys(&[KeySpec::range(1, -1, 1, &[NOT_KEY])]),
    Command::new("subscribe", -2, subscribe)
        .summary("Subscribes to channels.")
        .syntax("channel...")
        .since("2.0.0", Group::PubSub)
        .complexity("O(N) for N given channels")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::Subscribe),
    Command::new("sunsubscribe", -1, sunsubscribe)
        .summary("Unsubscribes from shard channels.")
        .syntax("[shardchannel...]")
        .since("7.0.0", Group::PubSub)
        .policy(Policy::ProxyNode)
        .complexity("O(N) for N removed subscriptions")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::Unsubscribe)
        .keys(&[KeySpec::range(1, -1, 1, &[NOT_KEY])]),
    Command::new("unsubscribe", -1, unsubscribe)
        .summary("Unsubscribes from channels.")
        .syntax("[channel...]")
        .since("2.0.0", Group::PubSub)
        .complexity("O(N) for N removed subscriptions")
        .flags(&[PUBSUB, NOSCRIPT, LOADING, STALE, SUBSCRIBER])
        .channels(Channels::Unsubscribe),
];
