//! The section of INFO about replication.
//!
//! Besides Redis's fields, it describes the *failover group* (a primary and replicas that fail over
//! without Sentinel) and quorum replication, in which the *members* of a shard commit writes and
//! elect a primary for each *term*.

use base::io::clock;
use clients::observe::fields::FieldValue::Status;
use clients::observe::fields::Fields;
use cluster::{Cluster, DurabilityGap, NodeId};

use super::Totals;
use crate::core::{Core, recovery};

pub(super) fn replication(core: &Core, totals: &Totals, fields: &mut Fields) {
    let replication = &core.replication;
    let config = &core.config;
    let now_ms = core.now.ms();

    // On the standalone port, every node looks like a primary, because it forwards writes.
    match totals.standalone_port {
        Some(_) => fields.add("role", "master"),
        None => {
            let may_lead = !recovery::awaits_sync(core);
            replication.describe_role(&core.log, config, may_lead, now_ms, fields);
        }
    }
    fields.add("connected_slaves", replication.sessions().len());
    if config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0 {
        fields.add("min_slaves_good_slaves", core.quorum().good_replicas());
    }
    if core.quorum().is_required() && !core.is_replica() {
        fields.add("min_replicas_to_ack_good", core.quorum().acking_replicas());
    }

    if let Some(cluster) = &core.cluster
        && (config.min_replicas_to_ack.is_on() || cluster.members().is_quorum_mode())
    {
        shard(cluster, fields);
    }
    if let Some(cluster) = core.group() {
        group(core, cluster, fields);
    }
    replication.describe_log(&core.log, config, now_ms, fields);
}

/// The fields about the failover group, whose nodes refuse CLUSTER INFO.
fn group(core: &Core, cluster: &Cluster, fields: &mut Fields) {
    let view = core.group_view();
    let state = view.map_or("forming", |view| view.standing.word());
    fields.add("failover_group", cluster.settings().group.as_deref().unwrap_or_default());
    fields.add("failover_group_state", Status(state == "ok", state));
    let nodes = cluster.nodes().iter().filter(|(_, node)| !node.in_handshake());
    fields.add("failover_group_nodes", nodes.count());
    fields.add("failover_group_nodes_reachable", view.map_or(1, |view| view.usable_sentinels()));
}

/// The fields about the shard protocol.
fn shard(cluster: &Cluster, fields: &mut Fields) {
    let shard = cluster.role().shard();
    let gap = cluster.members().gap();
    let durability = match gap {
        None if cluster.members().lacks_members() => "too-few-members",
        None => "ok",
        Some(DurabilityGap::NoMembers) => "no-members",
        Some(DurabilityGap::ForeignMember(_)) => "unsupported-member",
        Some(DurabilityGap::ForeignVoter(_)) => "unsupported-voter",
    };
    let members = shard.members();
    let ids: Vec<&str> = members.current.members.iter().map(NodeId::as_str).collect();

    fields.add("shard_durability", Status(durability == "ok", durability));
    fields.add("shard_term", shard.term().map_or(0, |term| term.epoch));
    fields.add(
        "shard_term_primary",
        shard.term().map_or(String::new(), |term| term.primary.to_string()),
    );
    fields.add("shard_commit_offset", shard.commit_offset().map_or(-1, |offset| offset as i64));
    fields.add("shard_members", ids.len());
    fields.add("shard_member_ids", ids.join(" "));
    fields.add("shard_members_changing", !members.former.is_empty());
    fields.add("shard_replicas_to_ack", members.current.wanted_acks());
    fields.add("shard_data_complete", shard.is_complete());
    fields.add(
        "shard_lease",
        cluster.role().has_members() && cluster.role().has_lease(clock::now_ms()),
    );
}
