//! The operator's part in decisions that can lose writes, and the check that such a decision keeps
//! the old files. `invariants` checks that it is reported.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::disk::DATA;
use base::io::simulated::{self, HostId};
use base::rng::Rng;
use cluster::{Cluster, PossibleLoss};
use persistence::set_aside;

use super::history::{Anomaly, Finding};
use super::operator::order;
use super::workload::{Client, History};
use super::{Nodes, healing, sleep};

/// The longest time between two looks of the operator, in node timeouts.
const PATIENCE_TIMEOUTS: u64 = 10;

/// Does what the health issues ask for, if they are still there at the operator's second look.
pub async fn attend(nodes: Nodes, timeout: Duration, mut rng: Rng) {
    let find = |test: &dyn Fn(&Cluster) -> bool| {
        nodes.deployed().into_iter().find(|&node| {
            nodes.look(node, |server| server.core.cluster.as_deref().is_some_and(test))
                == Some(true)
        })
    };
    let waits = |cluster: &Cluster| cluster.role().awaits_operator();
    let keeps_copy = |cluster: &Cluster| {
        PossibleLoss::all(cluster).next().is_some()
            && !cluster.slot_states().kept_slots().is_empty()
    };

    loop {
        let waiting = find(&waits);
        let keeping = find(&keeps_copy);
        sleep(timeout * (2 + rng.below(PATIENCE_TIMEOUTS)) as u32).await;

        if let Some(node) = waiting
            && waiting == find(&waits)
        {
            let _ = order(node, "CLUSTER FAILOVER FORCE").await;
        }
        if let Some(node) = keeping
            && keeping == find(&keeps_copy)
        {
            let _ = order(node, "CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS").await;
        }
    }
}

/// The contents of the files that a node has set aside.
pub fn files_set_aside(node: HostId) -> Vec<Vec<u8>> {
    let directory = format!("{DATA}/{}", set_aside::DIRECTORY);
    simulated::host(node, |host| {
        host.disk.read_below(&directory).into_iter().map(<[u8]>::to_vec).collect()
    })
}

/// If a write is lost that was acknowledged before volumes went absent at `began`, it was on those
/// volumes. Some node must then have set its files aside.
pub async fn check_files(
    nodes: &Nodes,
    client: &mut Client,
    history: &History,
    began: Duration,
) -> Option<Finding> {
    let earlier = history.borrow().iter().filter(|op| op.ended < began).cloned().collect();
    let findings = healing::check_history(client, &Rc::new(RefCell::new(earlier))).await;
    let lost = findings.into_iter().find(|finding| finding.anomaly == Anomaly::LostWrite)?;

    let has_kept = |node| {
        let log = nodes.server_log(node);
        log.iter().any(|line| line.contains("(possible-loss) are set aside"))
            && !files_set_aside(node).is_empty()
    };
    let is_kept = nodes.deployed().into_iter().any(has_kept);
    (!is_kept).then_some(Finding { anomaly: Anomaly::DestroyedFiles, ..lost })
}
