//! `--cluster shrink`: makes the nodes that a smaller StatefulSet would delete leave their cluster
//! or failover group, and waits until their data is elsewhere.
//!
//! The address is a DNS name that resolves to all nodes. A node's *ordinal* is the number at the
//! end of its pod name, which is the first label of its `cluster-announce-hostname`. The caller
//! states how many nodes stay rather than which ones leave, because a rollback runs this job with
//! arguments that were fixed before the deployment grew.

use std::io;
use std::time::Duration;

use base::io::clock;
use base::io::net::net;

use crate::options::CliOptions;
use crate::tool::{Address, NodeConnection, Result, ToolError, field, retry};
use crate::value::ReplyValue;

const DEFAULT_WAIT: Duration = Duration::from_secs(600);
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Each round opens a connection to every node, so rounds should not follow each other closely.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// A node that has answered, and has not left.
struct Pod {
    connection: NodeConnection,
    name: String,
    ordinal: usize,
    has_joined: bool,
    /// The size of the deployment according to this node.
    known_nodes: usize,
    /// What the autopilot is doing or waiting for.
    activity: String,
}

pub(crate) fn run(options: &CliOptions) -> Result<String> {
    let Some(keep) = options.backup.keep else {
        return Err(ToolError::Fatal("Option --cluster-keep must say how many nodes stay.".into()));
    };

    // Argo CD also runs the job before the first installation.
    if net().resolve(&options.host).is_err_and(|error| is_unknown_name(&error))
        && options.allows_missing_name
    {
        return Ok(format!("{} has no nodes.", options.host));
    }

    let wait = options.backup.wait.unwrap_or(DEFAULT_WAIT);
    match retry(wait, || advance(options, keep.get())) {
        Ok(()) => Ok(format!("The nodes from ordinal {keep} on have left, and can be stopped.")),
        Err(error) => Err(error.with("Do not stop any node yet. It is safe to repeat this job.")),
    }
}

/// Whether DNS has answered that a name does not exist, as opposed to not having answered. The
/// standard library exposes only the text of `gai_strerror`.
fn is_unknown_name(error: &io::Error) -> bool {
    let text = error.to_string();
    text.contains("not known") || text.contains("No address associated")
}

/// Tells the surplus nodes to leave. Fails transiently until all other nodes have forgotten them.
fn advance(options: &CliOptions, keep: usize) -> Result<()> {
    let mut pods = find_pods(options)?;
    let members = pods.iter().filter(|pod| pod.has_joined);
    let Some(known) = members.clone().map(|pod| pod.known_nodes).max() else {
        // The deployment has never formed, so it has no data.
        return Ok(());
    };
    let answering = members.count();

    pods.retain(|pod| pod.ordinal >= keep);
    if pods.is_empty() && known <= keep {
        return Ok(());
    }

    let obstacle = if pods.is_empty() || answering < known {
        format!("The deployment has {known} members, of which {answering} answer")
    } else if let Some(pod) = pods.iter().find(|pod| !pod.has_joined) {
        format!("{} is still joining. {}", pod.name, pod.activity)
    } else {
        leave_together(&mut pods)?;
        format!("{} has not left yet. {}", pods[0].name, pods[0].activity)
    };
    clock::sleep(ROUND_PAUSE);
    Err(ToolError::Transient(obstacle))
}

/// If one node refuses to leave, for example because the data would not fit, all of them stay.
fn leave_together(pods: &mut [Pod]) -> Result<()> {
    let asked = pods.iter_mut().try_for_each(|pod| pod.connection.ask("CLUSTER LEAVE").map(drop));
    let Err(mut refusal @ ToolError::Fatal(_)) = asked else { return asked };

    for pod in pods {
        if let Err(error) = pod.connection.ask("CLUSTER LEAVE CANCEL") {
            refusal = refusal.with(&format!("{} may not stay: {}", pod.name, error.message()));
        }
    }
    Err(refusal)
}

/// Unreachable nodes are left out, provided that a member answers and can account for them.
fn find_pods(options: &CliOptions) -> Result<Vec<Pod>> {
    let mut addresses = net()
        .resolve(&options.host)
        .map_err(|error| ToolError::Transient(format!("{}: {error}", options.host)))?;
    addresses.sort_unstable();

    let mut pods = Vec::<Pod>::new();
    let mut failure = None;
    for ip in addresses {
        match inspect(options, (ip.to_string(), options.port)) {
            // In a dual-stack network, a pod has two addresses.
            Ok(Some(pod)) if pods.iter().all(|other| other.name != pod.name) => pods.push(pod),
            Ok(_) => {}
            Err(fatal @ ToolError::Fatal(_)) => return Err(fatal),
            Err(transient) => failure = Some(transient),
        }
    }

    match failure {
        Some(error) if !pods.iter().any(|pod| pod.has_joined) => Err(error),
        _ => Ok(pods),
    }
}

/// Returns `None` for a node that has left.
fn inspect(options: &CliOptions, address: Address) -> Result<Option<Pod>> {
    let mut connection = NodeConnection::with_timeout(options, address, NODE_TIMEOUT)?;
    let status = connection.ask("CLUSTER AUTOPILOT STATUS")?;
    let state = text_of(&status, "state");
    if state == "left" {
        return Ok(None);
    }

    let directives = connection.ask("CONFIG GET cluster-announce-hostname")?;
    let hostname = text_of(&directives, "cluster-announce-hostname");
    let name = hostname.split('.').next().unwrap_or_default().to_owned();
    let Some(Ok(ordinal)) = name.rsplit_once('-').map(|(_, digits)| digits.parse()) else {
        return Err(connection.fatal("Its cluster-announce-hostname is not a name like redis-0."));
    };

    let (command, count) = if connection.is_cluster()? {
        ("CLUSTER INFO", "cluster_known_nodes")
    } else {
        ("INFO replication", "failover_group_nodes")
    };
    let Ok(known_nodes) = field(&connection.ask(command)?.text(), count).parse() else {
        return Err(connection.fatal("This is not the regular port of a cluster or group."));
    };

    let has_joined = state != "forming" || known_nodes > 1;
    let activity = format!("The autopilot is {state}. {}", text_of(&status, "reason"));
    Ok(Some(Pod { connection, name, ordinal, has_joined, known_nodes, activity }))
}

fn text_of(map: &ReplyValue, name: &str) -> String {
    map.get(name).map(ReplyValue::text).unwrap_or_default()
}
