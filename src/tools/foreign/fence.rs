//! Stops the writes of the source for a cutover.
//!
//! Each node gets a `min-replicas-to-write` that it cannot meet. Unlike a pause, this does not
//! lapse, survives a failover, and gives the clients an error. The primaries are also paused until
//! the cutover ends, because expiry and eviction would otherwise change the key counts.
//! CONFIG REWRITE makes the fence survive a restart, unless the user has asked for a temporary one.

use std::collections::BTreeSet;
use std::time::Duration;

use base::sort::{CollectByInserting, CompactSort};

use super::topology::{SourceNode, SourceTopology};
use crate::options::CliOptions;
use crate::tool::{Address, NodeConnection, Result, ToolError, log};

const DIRECTIVE: &str = "min-replicas-to-write";
/// Added to the directive, so that the previous value is known even if this process is killed.
const FENCE_REPLICAS: u64 = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(5);

struct FencedNode {
    address: Address,
    previous_value: u64,
    /// The run ID, if the node is a primary with slots.
    primary_run_id: Option<String>,
    is_paused: bool,
}

pub(super) struct WriteFence {
    options: CliOptions,
    nodes: Vec<FencedNode>,
    is_temporary: bool,
}

impl WriteFence {
    /// Checks that all reachable nodes can be fenced, without changing their settings.
    pub(super) fn prepare(
        topology: &SourceTopology,
        owners: &[SourceNode],
        is_temporary: bool,
    ) -> Result<WriteFence> {
        let options = topology.options.clone();
        let mut nodes = Vec::new();
        for address in topology.all_nodes(owners) {
            let primary = owners.iter().find(|owner| owner.address == address);
            let previous_value = match check_node(&options, &address, is_temporary) {
                Err(ToolError::Transient(reason)) if primary.is_none() => {
                    log(&format!("{reason}. Keep this node from becoming a primary."));
                    continue;
                }
                value => value? % FENCE_REPLICAS,
            };
            let primary_run_id = primary.map(|owner| owner.run_id.clone());
            nodes.push(FencedNode { address, previous_value, primary_run_id, is_paused: false });
        }

        // The replicas come first, so that the application can write for as long as possible.
        nodes.compact_sort_by_key(|node| node.primary_run_id.is_some());
        Ok(WriteFence { options, nodes, is_temporary })
    }

    pub(super) fn raise(&mut self, pause: Duration) -> Result<()> {
        log("These commands would let the source accept writes again:");
        for FencedNode { address: (host, port), previous_value, .. } in &self.nodes {
            log(&format!(
                "  redis-cli -h {host} -p {port} config set {DIRECTIVE} {previous_value}"
            ));
            if !self.is_temporary {
                log(&format!("  redis-cli -h {host} -p {port} config rewrite"));
            }
        }
        if self.is_temporary {
            log("Warning: So would a restart. Shut the old servers down after the cutover.");
        }

        for node in &mut self.nodes {
            let mut connection = connect(&self.options, &node.address)?;
            set_directive(
                &mut connection,
                FENCE_REPLICAS + node.previous_value,
                self.is_temporary,
            )?;
            if node.primary_run_id.is_some() {
                node.is_paused = true;
                connection.ask(&format!("CLIENT PAUSE {} WRITE", pause.as_millis()))?;
            }
        }
        Ok(())
    }

    /// Fails unless the current owners of the slots are the fenced ones, and are still fenced.
    pub(super) fn verify(&self, owners: &[SourceNode]) -> Result<()> {
        let fenced = self
            .nodes
            .iter()
            .filter_map(|node| node.primary_run_id.as_ref())
            .collect_by_inserting::<BTreeSet<_>>();
        for owner in owners {
            let mut node = connect(&self.options, &owner.address)?;
            if !fenced.contains(&owner.run_id)
                || directive(&mut node, DIRECTIVE)? < Some(FENCE_REPLICAS)
            {
                return Err(
                    node.fatal("The node was promoted, restarted or reconfigured just now.")
                );
            }
        }
        Ok(())
    }

    /// Restores the directive on all nodes that answer, and returns the first error.
    pub(super) fn lower(&mut self) -> Result<()> {
        self.unpause();
        let mut result = Ok(());
        for node in self.nodes.iter().rev() {
            let lowered = connect(&self.options, &node.address).and_then(|mut connection| {
                set_directive(&mut connection, node.previous_value, self.is_temporary)
            });
            result = result.and(lowered);
        }
        result
    }

    /// Failures are ignored, because a pause also ends by itself.
    fn unpause(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_paused) {
            node.is_paused = false;
            _ = connect(&self.options, &node.address)
                .and_then(|mut node| node.ask("CLIENT UNPAUSE"));
        }
    }
}

impl Drop for WriteFence {
    fn drop(&mut self) {
        self.unpause();
    }
}

fn connect(options: &CliOptions, address: &Address) -> Result<NodeConnection> {
    NodeConnection::with_timeout(options, address.clone(), TIMEOUT)
}

/// The value of a numeric directive, or `None` if the server does not have it.
pub(super) fn directive(node: &mut NodeConnection, name: &str) -> Result<Option<u64>> {
    let reply = node.ask(&format!("CONFIG GET {name}"))?;
    Ok(reply.get(name).and_then(|value| value.text().parse().ok()))
}

/// Returns the node's current value of the directive.
fn check_node(options: &CliOptions, address: &Address, is_temporary: bool) -> Result<u64> {
    let mut node = connect(options, address)?;
    let (Some(value), Some(1..)) =
        (directive(&mut node, DIRECTIVE)?, directive(&mut node, "min-replicas-max-lag")?)
    else {
        return Err(node.fatal("Writes can only be stopped if min-replicas-max-lag is above 0."));
    };

    // Setting the same value tests the ACL permissions, and whether the file can be rewritten.
    set_directive(&mut node, value, is_temporary)?;
    Ok(value)
}

fn set_directive(node: &mut NodeConnection, value: u64, is_temporary: bool) -> Result<()> {
    node.ask(&format!("CONFIG SET {DIRECTIVE} {value}"))?;
    if !is_temporary {
        let advice = "Without CONFIG REWRITE, this server accepts writes again when it restarts. \
                      If you will keep it from restarting, use --cluster-temporary-fence.";
        node.ask("CONFIG REWRITE").map_err(|error| error.with(advice))?;
    }
    Ok(())
}

/// Whether the operator has set the directive, as opposed to a cutover. Returns `None` if the node
/// refuses CONFIG GET.
pub(super) fn is_set_by_operator(node: &mut NodeConnection) -> Result<Option<bool>> {
    match directive(node, DIRECTIVE) {
        Ok(value) => Ok(Some(matches!(value, Some(1..FENCE_REPLICAS)))),
        Err(ToolError::Fatal(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
