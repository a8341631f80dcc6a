//! CLUSTER INFO and CLUSTER COUNT-FAILURE-REPORTS.

use base::resp::Error;
use engine::core::info::cluster_fields;
use engine::dispatch::Context;

use super::{FIRST, cluster, cluster_mut, refused};

pub fn cluster_info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let fields = cluster_fields(ctx.core, cluster(ctx)?);
    ctx.client.reply.verbatim("txt", fields.to_string().as_bytes());
    Ok(())
}

/// CLUSTER COUNT-FAILURE-REPORTS node
pub fn cluster_count_failure_reports(ctx: &mut Context<'_>) -> Result<(), Error> {
    let id = ctx.args.at(FIRST);
    let now_ms = ctx.now_ms();
    let cluster = cluster_mut(ctx)?;
    let node = cluster.nodes().expect_node(id).map_err(refused)?;
    let reports =
        cluster.with_peers(|peers, cx| peers.count_failure_reports(node, now_ms, cx.settings));
    ctx.client.reply.int(reports as i64);
    Ok(())
}
