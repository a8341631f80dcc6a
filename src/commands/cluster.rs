//! Handlers of CLUSTER, CLUSTERSCAN, TRIMSLOTS, ASKING, READONLY and READWRITE. They parse
//! arguments and write replies. The cluster's state and rules are in `cluster/`.
//!
//! Two deployments run the cluster code but look like standalone servers to clients: a *failover
//! group*, which is one primary with replicas and automatic failover, and *proxy mode*, in which
//! nodes forward requests to the owner of the slot. Only the commands in [`IN_GROUP`] work there.

mod admin;
mod autopilot;
mod describe;
mod info;
mod keys;
mod migration;
mod scan;
mod shared;
pub(super) mod slot_stats;

use admin::*;
use autopilot::*;
use base::resp::{Error, Reply};
use clients::client::ClientFlags;
use cluster::{AdminError, Cluster, Env, NodeFlags};
use describe::*;
use engine::core::group::client_transport;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use info::*;
use keys::*;
use migration::*;
pub(super) use scan::scan_in_proxy_mode;
use scan::*;
use shared::*;

/// The index of a subcommand's first argument.
const FIRST: usize = 2;

// ---- shared by the files of this family

/// The commands of this family that are available in a failover group and in proxy mode. The others
/// must fail there, because client libraries try them to detect whether a server is a cluster.
const IN_GROUP: &[&str] = &[
    "cluster|autopilot",
    "cluster|failover",
    "cluster|forget",
    "cluster|help",
    "cluster|introduce",
    "cluster|leave",
    "cluster|meet",
    "cluster|myid",
    "cluster|replicate",
    "cluster|reset",
    "cluster|saveconfig",
];

/// Fails if the client does not see a cluster and the command is not in [`IN_GROUP`].
fn check_mode(ctx: &Context<'_>) -> Result<(), Error> {
    let is_available = ctx.shows_cluster() || IN_GROUP.contains(&ctx.command.full_name);
    if is_available { Ok(()) } else { Err(Error::ClusterDisabled) }
}

/// Returns the cluster, or Redis's error if cluster mode is off.
fn cluster<'c>(ctx: &'c Context<'_>) -> Result<&'c Cluster, Error> {
    check_mode(ctx)?;
    ctx.core.cluster.as_deref().ok_or(Error::ClusterDisabled)
}

fn cluster_mut<'c>(ctx: &'c mut Context<'_>) -> Result<&'c mut Cluster, Error> {
    check_mode(ctx)?;
    ctx.core.cluster.as_deref_mut().ok_or(Error::ClusterDisabled)
}

/// Returns the cluster, and the reply to write to.
fn cluster_and_reply<'c>(ctx: &'c mut Context<'_>) -> Result<(&'c Cluster, &'c mut Reply), Error> {
    check_mode(ctx)?;
    let cluster = ctx.core.cluster.as_deref().ok_or(Error::ClusterDisabled)?;
    Ok((cluster, &mut ctx.client.reply))
}

/// Runs an operation on the cluster, and replies OK.
fn change(
    ctx: &mut Context<'_>,
    operation: impl FnOnce(&mut Cluster, Env<'_>) -> Result<(), AdminError>,
) -> Result<(), Error> {
    apply(ctx, operation)?;
    ctx.client.reply.ok();
    Ok(())
}

/// Runs an operation on the cluster without replying. Changes that the shard's replicas must learn
/// about are then propagated to them as entries in the replication stream.
fn apply(
    ctx: &mut Context<'_>,
    operation: impl FnOnce(&mut Cluster, Env<'_>) -> Result<(), AdminError>,
) -> Result<(), Error> {
    check_mode(ctx)?;
    let (cluster, env) = ctx.core.cluster_and_env().ok_or(Error::ClusterDisabled)?;
    operation(cluster, env).map_err(refused)?;
    ctx.core.notify_autopilot();
    ctx.core.propagate_shard_entries();
    Ok(())
}

fn refused(error: AdminError) -> Error {
    Error::err(error)
}

/// Returns the error for a wrong number of arguments.
fn wrong_shape(ctx: &Context<'_>) -> Error {
    Error::subcommand_syntax("CLUSTER", ctx.args.at(1))
}

// ---- the client's own connection

pub fn asking(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    ctx.client.flags |= ClientFlags::ASKING;
    ctx.client.reply.ok();
    Ok(())
}

pub fn readonly(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_readonly(ctx, true)
}

pub fn readwrite(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_readonly(ctx, false)
}

/// Sets whether the client may read from replicas. Outside of a cluster, this is only allowed after
/// CLIENT CAPA redirect, because the flag matters to no other client.
fn set_readonly(ctx: &mut Context<'_>, reads_replicas: bool) -> Result<(), Error> {
    if !ctx.client.is(ClientFlags::FOLLOWS_REDIRECT) {
        cluster(ctx)?;
    }
    ctx.client.flags.set(ClientFlags::READONLY, reads_replicas);
    ctx.client.reply.ok();
    Ok(())
}

// ---- nodes

pub fn cluster_myid(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (cluster, reply) = cluster_and_reply(ctx)?;
    reply.bulk(cluster.me().id.as_bytes());
    Ok(())
}

pub fn cluster_myshardid(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (cluster, reply) = cluster_and_reply(ctx)?;
    reply.bulk(cluster.me().shard.as_bytes());
    Ok(())
}

pub fn cluster_nodes(ctx: &mut Context<'_>) -> Result<(), Error> {
    let viewer = client_transport(ctx.client);
    let (cluster, reply) = cluster_and_reply(ctx)?;
    reply.verbatim("txt", cluster.router().describe_nodes(NodeFlags::empty(), viewer).as_bytes());
    Ok(())
}

/// CLUSTER REPLICAS node
pub fn cluster_replicas(ctx: &mut Context<'_>) -> Result<(), Error> {
    let id = ctx.args.at(FIRST);
    let viewer = client_transport(ctx.client);
    let (cluster, reply) = cluster_and_reply(ctx)?;
    let primary = cluster.nodes().expect_primary(id).map_err(refused)?;
    let replicas: Vec<_> = cluster.nodes().replicas_of(primary).collect();
    reply.array(replicas.len());
    for replica in replicas {
        reply.bulk(cluster.router().describe_node(replica, viewer).as_bytes());
    }
    Ok(())
}

/// CLUSTER SLAVES node
pub fn cluster_slaves(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster_replicas(ctx)
}

pub fn cluster_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    ctx.client.reply.help("CLUSTER", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "ADDSLOTS <slot> [<slot> ...]",
    "    Assign slots to current node.",
    "ADDSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Assign slots which are between <start-slot> and <end-slot> to current node.",
    "AUTOPILOT (STATUS|TIMELINE|NODES|PAUSE|RESUME|REPLACE-LOST|ACKNOWLEDGE-LOSS)",
    "    Show, stop or continue all that the cluster does by itself. REPLACE-LOST gives up the",
    "    keys of shards that are down, and serves their slots again. NODES shows the memory,",
    "    the load and the top keys of all nodes. ACKNOWLEDGE-LOSS clears the health issues about",
    "    possible data loss.",
    "BALANCE [DRYRUN]",
    "    Move slots until memory and load are even, or show the moves.",
    "BUMPEPOCH",
    "    Advance the cluster config epoch.",
    "CANCELSLOTMIGRATIONS",
    "    Cancel the atomic slot migrations from this node.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Return number of failure reports for <node-id>.",
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in <slot>.",
    "DELSLOTS <slot> [<slot> ...]",
    "    Delete slots information from current node.",
    "DELSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Delete slots information which are between <start-slot> and <end-slot> from current node.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Promote current replica node to being a master.",
    "FORGET <node-id>",
    "    Remove a node from the cluster.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return key names stored by current node in a slot.",
    "GETSLOTMIGRATIONS",
    "    Describe the running and the latest atomic slot migrations.",
    "FLUSHSLOT <slot> [ASYNC|SYNC]",
    "    Remove the keys of <slot> from all databases.",
    "FLUSHSLOTS",
    "    Delete current node own slots information.",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "LEAVE [CANCEL]",
    "    Empty this node, or its shard, and make all other nodes forget it.",
    "MEET <ip> <port> [<bus-port>]",
    "    Connect nodes into a working cluster.",
    "MIGRATESLOTS SLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...] NODE <node-id>",
    "    Move whole slots to another node, in the background. More SLOTSRANGE groups may follow.",
    "MIGRATION IMPORT <start slot> <end slot> [<start slot> <end slot> ...]",
    "MIGRATION (STATUS|CANCEL) (ID <id>|ALL)",
    "    Move whole slots to this node, or describe or cancel such migrations.",
    "MYID",
    "    Return the node id.",
    "MYSHARDID",
    "    Return the node's shard id.",
    "NODES",
    "    Return cluster configuration seen by node. Output format:",
    "    <id> <ip:port@bus-port[,hostname]> <flags> <master> <pings> <pongs> <epoch> <link> \
     <slot> ...",
    "REPLICATE (<node-id>|NO ONE)",
    "    Configure current node as replica to <node-id>, or as a master without slots and keys.",
    "RESET [HARD|SOFT]",
    "    Reset current node (default: soft).",
    "SET-CONFIG-EPOCH <epoch>",
    "    Set config epoch of current node.",
    "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>) [TIMEOUT <ms>]",
    "    Set slot state.",
    "REPLICAS <node-id>",
    "    Return <node-id> replicas.",
    "SAVECONFIG",
    "    Force saving cluster configuration on disk.",
    "SLOT-STATS SLOTSRANGE <start slot> <end slot>",
    "SLOT-STATS ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]",
    "    Return the keys, the CPU time and the traffic of the slots of this shard.",
    "SLOTS",
    "    Return information about slots range mappings. Each range is made of:",
    "    start, end, master and replicas IP addresses, ports and ids",
    "SHARDS",
    "    Return information about slot range mappings and the nodes associated with them.",
    "SHARED (LIST|FORGET <name>)",
    "    List the cluster-wide users, directives and libraries, or make one node-local again.",
    "LINKS",
    "    Return information about all network links between this node and its peers.",
    "    Output format is an array where each array element is a map containing attributes of a \
     link",
];

const CLUSTER_SUBCOMMANDS: &[Command] = &[
    Command::new("cluster|addslots", -3, cluster_addslots)
        .audited(Audit::ALL)
        .summary("Assigns slots without an owner to this node.")
        .syntax("slot...")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|addslotsrange", -4, cluster_addslotsrange)
        .audited(Audit::ALL)
        .summary("Assigns ranges of slots without an owner to this node.")
        .syntax("<start-slot end-slot>:range...")
        .since("7.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|autopilot", 3, cluster_autopilot)
        .audited(Audit::when(|args| !Audit::has_action(args, &["STATUS", "TIMELINE", "NODES"])))
        .actions(&[
            "cluster|autopilot|pause",
            "cluster|autopilot|resume",
            "cluster|autopilot|replace-lost",
            "cluster|autopilot|acknowledge-loss",
        ])
        .summary("Shows, stops or continues what the cluster does by itself.")
        .syntax(
            "<STATUS | TIMELINE | NODES | PAUSE | RESUME | REPLACE-LOST | ACKNOWLEDGE-LOSS>:action",
        )
        .since("7.2.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .reach(DbReach::All)
        .flags(&[ADMIN, NOSCRIPT, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|balance", -2, cluster_balance)
        .audited(Audit::when(|args| !Audit::has_action(args, &["DRYRUN"])))
        .summary("Moves slots until the memory and the load of the shards are even.")
        .syntax("[DRYRUN]")
        .since("7.2.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .reach(DbReach::All)
        .flags(&[ADMIN, NOSCRIPT, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|bumpepoch", 2, cluster_bumpepoch)
        .audited(Audit::ALL)
        .summary("Makes the config epoch of this node the greatest in the cluster.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|cancelslotmigrations", 2, cluster_cancelslotmigrations)
        .audited(Audit::ALL)
        .summary("Cancels the atomic slot migrations from this node.")
        .since("9.0.0", Group::Cluster)
        .complexity("O(N) for N migrations")
        .reach(DbReach::All)
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|count-failure-reports", 3, cluster_count_failure_reports)
        .summary("Counts the nodes that report a given node as failing.")
        .syntax("node-id")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N reports")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|countkeysinslot", 3, cluster_countkeysinslot)
        .summary("Counts the keys of a slot.")
        .syntax("slot")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[STALE, READS_OTHER_KEYS]),
    Command::new("cluster|delslots", -3, cluster_delslots)
        .audited(Audit::ALL)
        .summary("Makes this node forget the owners of slots.")
        .syntax("slot...")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|delslotsrange", -4, cluster_delslotsrange)
        .audited(Audit::ALL)
        .summary("Makes this node forget the owners of ranges of slots.")
        .syntax("<start-slot end-slot>:range...")
        .since("7.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|failover", -2, cluster_failover)
        .audited(Audit::ALL)
        .summary("Makes this replica the primary of its shard.")
        .syntax("[FORCE | TAKEOVER]:options")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|flushslot", -3, cluster_flushslot)
        .audited(Audit::ALL)
        .summary("Removes the keys of a slot from all databases.")
        .syntax("slot [ASYNC | SYNC]:flush-type")
        .since("9.0.0", Group::Cluster)
        .complexity("O(N) for N keys in the slot")
        .flags(&[WRITE, ADMIN, NO_ASYNC_LOADING, CHANGES_OTHER_KEYS])
        .categories(&[KEYSPACE]),
    Command::new("cluster|flushslots", 2, cluster_flushslots)
        .audited(Audit::ALL)
        .summary("Makes this node forget that it owns slots.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|forget", 3, cluster_forget)
        .audited(Audit::ALL)
        .summary("Makes this node forget another node.")
        .syntax("node-id")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|getkeysinslot", 4, cluster_getkeysinslot)
        .summary("Lists keys of a slot.")
        .syntax("slot count")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N requested keys")
        .flags(&[STALE, READS_OTHER_KEYS])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|getslotmigrations", 2, cluster_getslotmigrations)
        .summary("Describes the running and the latest atomic slot migrations.")
        .since("9.0.0", Group::Cluster)
        .complexity("O(N) for N migrations")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|help", 2, cluster_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("cluster|info", 2, cluster_info)
        .summary("Returns the state and the counters of the cluster.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|keyslot", 3, cluster_keyslot)
        .summary("Returns the slot of a key.")
        .syntax("key:string")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N bytes of the key")
        .flags(&[LOADING, STALE]),
    Command::new("cluster|leave", -2, cluster_leave)
        .audited(Audit::ALL)
        .summary("Empties this node, and makes all other nodes forget it.")
        .syntax("[CANCEL]")
        .since("7.2.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .reach(DbReach::All)
        .flags(&[ADMIN, NOSCRIPT, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|links", 2, cluster_links)
        .summary("Describes the connections of the cluster bus.")
        .since("7.0.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|meet", -4, cluster_meet)
        .audited(Audit::ALL)
        .summary("Makes this node and another node join the same cluster.")
        .syntax("ip port [cluster-bus-port]@4.0.0")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|migrateslots", -4, cluster_migrateslots)
        .audited(Audit::ALL)
        .summary("Moves whole slots from this node to other nodes, in the background.")
        .syntax(
            "<SLOTSRANGE:slotsrange-token <start-slot end-slot>:range... NODE:node-token \
             node-id>:migration-group...",
        )
        .since("9.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .reach(DbReach::All)
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|migration", -4, cluster_migration)
        .audited(Audit::when(|args| !Audit::has_action(args, &["STATUS"])))
        .summary("Moves whole slots to this node, or describes or cancels such migrations.")
        .syntax(
            "<IMPORT <start-slot end-slot>:import... | CANCEL <ID task-id | ALL>:cancel \
             | STATUS <[ID task-id] | [ALL]>:status>:subcommand",
        )
        .since("8.4.0", Group::Cluster)
        .complexity("O(N) for N slots or migrations")
        .reach(DbReach::All)
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|myid", 2, cluster_myid)
        .summary("Returns the id of this node.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("cluster|myshardid", 2, cluster_myshardid)
        .summary("Returns the id of this node's shard.")
        .since("7.2.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|nodes", 2, cluster_nodes)
        .summary("Describes all nodes, one per line.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|replicas", 3, cluster_replicas)
        .summary("Describes the replicas of a primary, one per line.")
        .syntax("node-id")
        .since("5.0.0", Group::Cluster)
        .complexity("O(N) for N replicas")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|replicate", -3, cluster_replicate)
        .audited(Audit::ALL)
        .summary("Makes this node a replica of another node, or an empty primary.")
        .syntax("<node-id | <NO ONE>:no-one@9.0.0>:args")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|reset", -2, cluster_reset)
        .audited(Audit::ALL)
        .summary("Makes this node forget all other nodes and all slots.")
        .syntax("[HARD | SOFT]:reset-type")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N nodes, plus the time to delete keys")
        .flags(&[ADMIN, NOSCRIPT, STALE]),
    Command::new("cluster|saveconfig", 2, cluster_saveconfig)
        .summary("Saves the cluster configuration in nodes.conf.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|set-config-epoch", 3, cluster_set_config_epoch)
        .audited(Audit::ALL)
        .summary("Sets the config epoch of a new node.")
        .syntax("config-epoch")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|setslot", -4, cluster_setslot)
        .audited(Audit::ALL)
        .summary("Changes the owner of a slot, or marks the slot as importing or migrating.")
        .syntax(
            "slot <IMPORTING node-id:importing | MIGRATING node-id:migrating | NODE node-id:node \
             | STABLE>:subcommand",
        )
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        // The command writes to the replication stream, so it waits while a failover pauses writes,
        // as in Valkey.
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING, MAY_REPLICATE]),
    Command::new("cluster|shards", 2, cluster_shards)
        .summary("Describes the shards, their slots and their nodes.")
        .since("7.0.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"]),
    Command::new("cluster|shared", -3, cluster_shared)
        .audited(Audit::when(|args| !Audit::has_action(args, &["LIST"])))
        .actions(&["cluster|shared|forget"])
        .summary("Lists the cluster-wide users, directives and libraries, or forgets one.")
        .syntax("<LIST | FORGET name:string>:action")
        .since("7.2.0", Group::Cluster)
        .complexity("O(N) for N items")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, SHARES]),
    Command::new("cluster|slaves", 3, cluster_slaves)
        .summary("Describes the replicas of a primary, one per line.")
        .syntax("node-id")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N replicas")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["nondeterministic_output"])
        .deprecated("5.0.0", "`CLUSTER REPLICAS`"),
    Command::new("cluster|slot-stats", -4, slot_stats::cluster_slot_stats)
        .summary("Returns the keys, the CPU time and the traffic of slots.")
        .syntax(
            "<SLOTSRANGE <start-slot:integer end-slot:integer> \
             | ORDERBY <metric [LIMIT limit:integer] [ASC | DESC]:order>>:filter",
        )
        .since("8.0.0", Group::Cluster)
        .complexity("O(N) for N slots. O(N*log(N)) with ORDERBY")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output", "request_policy:all_shards"]),
    Command::new("cluster|introduce", 3, cluster_introduce)
        .summary("Checks that a connection between two nodes has reached the right node.")
        .syntax("introduction")
        .since("7.2.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, NO_AUTH, ALLOW_BUSY])
        .internal(),
    Command::new("cluster|syncslots", -3, cluster_syncslots)
        .summary("Carries an atomic slot migration between two nodes.")
        .since("9.0.0", Group::Cluster)
        .complexity("O(N) for N slots")
        .flags(&[ADMIN, STALE, NO_ASYNC_LOADING]),
    Command::new("cluster|slots", 2, cluster_slots)
        .summary("Lists ranges of slots with the nodes that serve them.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(N) for N nodes")
        .flags(&[LOADING, STALE])
        .tips(&["nondeterministic_output"])
        .deprecated("7.0.0", "`CLUSTER SHARDS`"),
];

pub const COMMANDS: &[Command] = &[
    Command::new("asking", 1, asking)
        .summary("Lets the next command use a slot that this node is importing.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[FAST, SETS_ASKING])
        .categories(&[CONNECTION]),
    Command::container("cluster", CLUSTER_SUBCOMMANDS)
        .summary("Container of commands about the cluster.")
        .since("3.0.0", Group::Cluster)
        .complexity("Depends on the subcommand"),
    Command::new("clusterscan", -2, clusterscan)
        .summary("Iterates over the keys of all nodes of a cluster.")
        .syntax("cursor:string [MATCH match-pattern:pattern] [COUNT count] [TYPE type] [SLOT slot]")
        .since("9.1.0", Group::Cluster)
        .complexity("O(N) for a count of N")
        .flags(&[READONLY, TOUCHES_ARBITRARY_KEYS])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[NOT_KEY])])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Command::new("readonly", 1, readonly)
        .summary("Lets the connection read from a replica.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST])
        .categories(&[CONNECTION]),
    Command::new("readwrite", 1, readwrite)
        .summary("Ends the read-only mode of the connection.")
        .since("3.0.0", Group::Cluster)
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST])
        .categories(&[CONNECTION]),
    Command::new("trimslots", -5, trimslots)
        .audited(Audit::ALL)
        .summary("Removes the keys of slots that this node does not serve.")
        .syntax("RANGES <numranges:integer <startslot:integer endslot:integer>:slots...>:ranges")
        .since("8.4.0", Group::Server)
        .complexity("O(N) for N keys in the slots")
        .flags(&[WRITE, CHANGES_OTHER_KEYS])
        .categories(&[KEYSPACE, DANGEROUS]),
];
