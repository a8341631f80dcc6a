//! What a follower and a switchover need from their source.

use std::time::Duration;

use change_feed::wire::{FeedCursor, FeedItem, FeedItemKind, Section, StandbyReport};

use super::{Applier, FeedSource};
use crate::foreign::ForeignSource;
use crate::options::CliOptions;
use crate::tool::{NodeConnection, Result, ToolError, field};

const CUTOVER_LAG_MS: u64 = 500;

/// A deployment whose changes can be read as sections. After a transient error, the caller pauses
/// and calls again, and the source reconnects by itself.
pub(crate) trait ChangeSource {
    /// Returns sections that continue `cursor`, waiting up to `block` for one with records. Slots
    /// that cannot be continued get a reset, and those of an unreachable shard get no section.
    ///
    /// From one call to the next, the cursor may omit slots (a slow standby shard), go back (a
    /// failover of the standby) or jump ahead (a second follower).
    fn read(&mut self, cursor: &FeedCursor, block: Duration) -> Result<Vec<Section>>;

    /// Whether `read` has failed in a way that waiting cannot repair.
    fn has_failed(&self) -> bool {
        false
    }

    /// The current users, directives, functions and index definitions.
    fn items(&mut self) -> Result<Vec<FeedItem>>;

    /// The kinds that `items` lists. The standby's items of other kinds are left alone.
    fn item_kinds(&self) -> &'static [FeedItemKind] {
        &FeedItemKind::ALL
    }

    /// The roles of all slots, for a failback. `None` if this source cannot have been a standby.
    fn roles(&mut self) -> Result<Option<StandbyReport>> {
        Ok(None)
    }

    /// Writes are stopped only once each slot has been this close to the source.
    fn cutover_lag_ms(&self) -> u64 {
        CUTOVER_LAG_MS
    }

    /// Checks that the cutover can succeed, while the source still accepts writes.
    fn check_cutover(&mut self, standby: &mut Applier) -> Result<()>;

    /// Stops all changes, including expiry. From then on, a section with `is_at_end` proves that
    /// its slots have no further changes. It may be called repeatedly.
    fn stop_writes(&mut self) -> Result<()>;

    /// Undoes `stop_writes`, even if that has failed halfway.
    fn resume_writes(&mut self) -> Result<()>;

    /// The last check before the drained standby is promoted.
    fn verify_cutover(&mut self, standby: &mut Applier) -> Result<()>;
}

/// Connects to the source that `--cluster-from` names. `options` are those of the whole job.
pub(crate) fn open_source(options: &CliOptions) -> Result<Box<dyn ChangeSource>> {
    let source = source_options(options)?;
    Ok(match ForeignSource::detect(options, source)? {
        Some(foreign) => Box::new(foreign),
        None => Box::new(FeedSource::new(source)),
    })
}

pub(super) fn source_options(options: &CliOptions) -> Result<&CliOptions> {
    let missing = || ToolError::Fatal("Name the source with --cluster-from HOST:PORT.".to_owned());
    options.source.as_deref().ok_or_else(missing)
}

/// Fails if the source is a node of the standby, whose first reset would delete the only copy.
pub(super) fn refuse_same_deployment(
    options: &CliOptions,
    standby: &mut NodeConnection,
) -> Result<()> {
    let source = source_options(options)?;
    if source.standby.master_name.is_some() {
        return Ok(());
    }

    let mut source = NodeConnection::first(source)?;
    let is_same = if standby.is_cluster()? {
        // A source that is no cluster replies with an error, whose `text` is empty.
        source.send("CLUSTER MYID")?;
        let id = source.receive_any()?.text();
        !id.is_empty() && standby.ask("CLUSTER NODES")?.text().contains(&id)
    } else {
        false
    };

    if is_same
        || replication_id(&mut source).map_err(advise_on_credentials)? == replication_id(standby)?
    {
        return Err(source.fatal("The source and the standby are the same deployment."));
    }
    Ok(())
}

fn advise_on_credentials(error: ToolError) -> ToolError {
    if !error.message().contains("NOAUTH") {
        return error;
    }
    error.with("The source has its own credentials: REDISCLI_FROM_AUTH and --cluster-from-user.")
}

fn replication_id(node: &mut NodeConnection) -> Result<String> {
    Ok(field(&node.ask("INFO replication")?.text(), "master_replid").to_owned())
}
