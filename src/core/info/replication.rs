//! The section of INFO about replication.

use super::Totals;
use crate::core::Core;
use crate::observe::fields::Fields;

pub(super) fn replication(core: &Core, _: &Totals, fields: &mut Fields) {
    let (replication, config, now_ms) = (&core.replication, &core.config, core.now.ms());
    replication.describe_role(&core.log, config, now_ms, fields);
    fields.add("connected_slaves", replication.sessions().len());
    if config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0 {
        fields.add("min_slaves_good_slaves", core.quorum().good_replicas());
    }
    if core.quorum().is_required() {
        fields.add("min_replicas_to_ack_good", core.quorum().acking_replicas());
    }
    replication.describe_log(&core.log, config, now_ms, fields);
}
