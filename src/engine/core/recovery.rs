//! Decides what a starting node does with data files that are corrupt, or that an operator has
//! edited.
//!
//! | the files | a node with peers | a node without peers |
//! |---|---|---|
//! | are corrupt | starts without data, and gets a full sync | refuses to start |
//! | were shortened by another program | loads them, and waits | loads them, as Redis does |
//! | were replaced by intact ones | sets them aside, and catches up | loads them |
//! | are declared by `force-local-data` | makes them win in its shard | loads them |
//!
//! The *peers* of a node are the other nodes of its shard. Outside a cluster, only a replica has a
//! peer, and it never waits, because its data cannot win.
//!
//! A node that *waits* stays in the state of a load. It answers `LOADING`, changes no data file,
//! neither replicates nor serves replicas, and takes no part in elections except as a voter.
//!
//! Corrupt files stay in place until their replacement has arrived, and are then [set
//! aside](persistence::set_aside). A restart in between therefore finds the corruption again, and
//! the files are still there if no peer turns out to have the data.
//!
//! Each value of `force-local-data` takes effect once. An empty file records the value in its
//! name, where no flipped bit in the contents can make the value look unused.

use std::io;
use std::path::PathBuf;

use base::integrity::{checksum, corrupt_file, is_corrupt_file};
use base::io::disk::disk;
use base::text::strerror;
use cluster::autopilot::LocalIssue;
use cluster::{Cluster, ClusterState, LocalData, LossCause, NodeFlags, NodeId, NodeIndex};
use config::Config;
use persistence::aof::{Aof, EditPolicy};
use persistence::marker_file::{create_marker_file, remove_marker_file};
use persistence::set_aside::{self, SetAsideReason};
use persistence::snapshot::section::DataEvent;
use storage::keyspace::FreeMode;

use crate::core::Core;

/// Exists from the load of declared files until their data has won. If the node stops in between,
/// its next start waits, instead of letting a peer overwrite the operator's work.
const PENDING_FILE: &str = "force-local-data.pending";
/// How long a corrupt file remains a health issue after its repair.
const ISSUE_MS: u64 = 10 * 60 * 1000;
/// Outside quorum mode, how long a primary with declared data insists on it while a replica that is
/// up has not copied it.
const FORCING_MS_MAX: u64 = 60_000;
/// The length of a node ID.
const ID_BYTES: usize = 40;

/// The state of this node's recovery from corrupt or edited files.
#[derive(Debug, Default)]
pub struct Recovery {
    state: RecoveryState,
    /// When a corrupt file was last replaced.
    repaired_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RecoveryState {
    #[default]
    Idle,
    Loading(Provenance),
    /// The node waits for an operator, with the edited data in memory.
    Edited,
    /// The files are corrupt, and the node waits until it is a replica.
    AwaitingDemotion,
    /// The files are corrupt, and the node is a replica without data.
    AwaitingSync,
    /// The declared data has not won yet. Outside quorum mode, the node has been serving it since
    /// `serving_ms`.
    Forcing {
        serving_ms: Option<u64>,
    },
}

/// Who has last changed the data files, as far as the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Provenance {
    Own,
    Edited,
    Declared,
}

impl Recovery {
    /// The health issue that the files of this node cause.
    pub fn issue(&self, now_ms: u64) -> Option<LocalIssue> {
        let is_recent = self.repaired_ms.is_some_and(|at_ms| now_ms < at_ms + ISSUE_MS);
        match self.state {
            RecoveryState::Edited => Some(LocalIssue::EditedFiles),
            RecoveryState::AwaitingDemotion | RecoveryState::AwaitingSync => {
                Some(LocalIssue::CorruptFiles)
            }
            _ => is_recent.then_some(LocalIssue::RepairedFiles),
        }
    }
}

/// Records that a corrupt file has been replaced by an intact copy.
pub fn note_repair(core: &mut Core) {
    core.recovery.repaired_ms = Some(core.now.ms());
}

/// Whether this node is a replica that has no data, because its files are corrupt.
pub fn awaits_sync(core: &Core) -> bool {
    core.recovery.state == RecoveryState::AwaitingSync
}

/// The other nodes of this node's shard.
fn peers(cluster: &Cluster) -> impl Iterator<Item = NodeIndex> {
    let others = cluster.nodes().iter().filter(|&(index, _)| index != cluster.myself());
    others.filter(|(_, node)| node.shard == cluster.me().shard).map(|(index, _)| index)
}

fn has_shard_peers(core: &Core) -> bool {
    core.cluster.as_deref().is_some_and(|cluster| peers(cluster).next().is_some())
}

fn set_local_data(core: &mut Core, local_data: LocalData) {
    if let Some(cluster) = &mut core.cluster {
        cluster.with_role(|role, cx| role.set_local_data(local_data, cx));
    }
}

/// Call this before the load at startup. Returns how the AOF must be loaded. An error counts
/// as a failed load.
pub fn begin(core: &mut Core) -> io::Result<EditPolicy> {
    if !core.config.preload_file.is_empty() {
        return begin_preload(core);
    }

    let config = &core.config;
    let has_peers = has_shard_peers(core);
    let has_files = disk().exists(&config.path(&config.dbfilename))
        || (config.appendonly && !set_aside::data_files(config).is_empty());
    let shortened_bytes = if config.appendonly { Aof::shortened_bytes(config) } else { None };
    let is_pending = disk().exists(&pending_path(config));
    if is_pending && !has_files {
        remove_pending_file(config);
    }

    let (provenance, policy) = if is_declared(core)? {
        if has_peers && !has_files {
            return Err(io::Error::other(
                "force-local-data: there is no data file, so this node would empty its shard",
            ));
        }
        (Provenance::Declared, EditPolicy::Accept)
    } else if has_peers && has_files && (is_pending || shortened_bytes > Some(0)) {
        (Provenance::Edited, EditPolicy::Inspect)
    } else if has_peers && core.is_quorum_mode() {
        (Provenance::Own, EditPolicy::RefuseUnsealed)
    } else if shortened_bytes.is_some() && !has_peers && !core.is_replica() {
        log::warn!("Another program has shortened the AOF. It is loaded as it is.");
        (Provenance::Own, EditPolicy::Accept)
    } else {
        (Provenance::Own, EditPolicy::Refuse)
    };

    if provenance == Provenance::Declared && has_peers {
        set_local_data(core, LocalData::Forced);
    }
    core.recovery.state = RecoveryState::Loading(provenance);

    // A faulty file system empties files, but redis-check-aof never does.
    if provenance == Provenance::Own && has_peers && shortened_bytes == Some(0) {
        return Err(corrupt_file("A file of the AOF has lost all its contents".into()));
    }
    Ok(policy)
}

/// Like [`begin`], with `preload-file`. Peers would replace the data unless it is declared.
fn begin_preload(core: &mut Core) -> io::Result<EditPolicy> {
    let provenance = if is_declared(core)? { Provenance::Declared } else { Provenance::Own };
    if has_shard_peers(core) {
        if provenance != Provenance::Declared {
            return Err(io::Error::other(
                "preload-file: the shard has other nodes. To replace their data too, add \
                 force-local-data with a new value. Otherwise remove preload-file",
            ));
        }
        set_local_data(core, LocalData::Forced);
    }

    core.recovery.state = RecoveryState::Loading(provenance);
    Ok(EditPolicy::Inspect)
}

/// Whether `force-local-data` applies to this start.
fn is_declared(core: &Core) -> io::Result<bool> {
    let value = &core.config.force_local_data;
    if value.is_empty() {
        return Ok(false);
    }

    // Nodes often share their configuration, and only one of them has the repaired files.
    if let Some(cluster) = &core.cluster {
        let me = cluster.me().id;
        let Some(named) = value.get(..ID_BYTES).and_then(|id| NodeId::parse(id).ok()) else {
            return Err(io::Error::other(format!(
                "force-local-data must begin with the ID of the node whose data wins. This node \
                 is {me}"
            )));
        };
        if named != me {
            log::warn!("Ignoring force-local-data, because it names another node.");
            return Ok(false);
        }
    }

    let is_used = disk().exists(&used_path(&core.config));
    if is_used {
        log::warn!(
            "Ignoring force-local-data, because this value has been used before. Remove the \
             option, or change the end of its value for another repair."
        );
    }
    Ok(!is_used)
}

fn used_path(config: &Config) -> PathBuf {
    config.path(format!("force-local-data.{}.used", checksum(&config.force_local_data)).as_bytes())
}

fn pending_path(config: &Config) -> PathBuf {
    config.path(PENDING_FILE.as_bytes())
}

fn remove_pending_file(config: &Config) {
    remove_marker_file(&pending_path(config));
}

/// Call this when the load at startup has succeeded, before the node changes any file. Returns
/// false if the node must wait instead of using the data. An error is fatal.
pub fn accept_loaded_data(core: &mut Core) -> io::Result<bool> {
    let RecoveryState::Loading(provenance) = std::mem::take(&mut core.recovery.state) else {
        unreachable!("the load has begun")
    };

    match provenance {
        Provenance::Own => {}
        Provenance::Edited => {
            let me = core.cluster.as_ref().expect("only a shard has peers").me().id;
            log::warn!(
                "The data files of this node have been edited, so it neither serves nor replaces \
                 them. To make them the data of the whole shard, restart the node with \
                 --force-local-data {me}, followed by any suffix that it has not had before. To \
                 discard them, move them away and restart the node."
            );
            core.recovery.state = RecoveryState::Edited;
            wait(core);
        }
        Provenance::Declared => {
            if has_shard_peers(core) {
                create_marker_file(&pending_path(&core.config))?;
                core.recovery.state = RecoveryState::Forcing { serving_ms: None };
            }
            create_marker_file(&used_path(&core.config))?;
            core.note_data_event(DataEvent::Diverged);
            log::warn!("The data files are accepted as they are, because of force-local-data.");
        }
    }
    Ok(provenance != Provenance::Edited)
}

/// Call this if a member has loaded other files than it has left. They may be a backup that an
/// operator has restored without declaring it, and even a partial sync would change them.
pub fn keep_restored_files(core: &mut Core) {
    let is_undeclared = core.recovery.state == RecoveryState::Idle;
    if is_undeclared && has_shard_peers(core) && core.keyspace.total_keys() > 0 {
        log::warn!(
            "The data files are not those that this member has left, so newer data of its shard \
             will replace them. Restored files win only with force-local-data."
        );
        core.set_files_aside();
    }
}

/// Keeps the node in the state of a load that makes no progress.
fn wait(core: &mut Core) {
    core.aof.cancel_load();
    core.with_snapshots(|snapshots, mut env| snapshots.begin_load(0, false, &mut env));
}

/// Call this when a load has failed. Drops the loaded data if a peer can replace it, and returns
/// the error otherwise.
pub fn on_load_error(core: &mut Core, error: io::Error) -> io::Result<()> {
    let is_undeclared =
        matches!(core.recovery.state, RecoveryState::Loading(Provenance::Own | Provenance::Edited));
    let has_corrupt_files = is_corrupt_file(&error) && core.config.preload_file.is_empty();
    if !(is_undeclared && has_corrupt_files && (core.is_replica() || has_shard_peers(core))) {
        return Err(error);
    }

    log::warn!("{error}");
    log::warn!(
        "The data files of this node are corrupt or edited, so it starts without data and needs a \
         full sync. The files stay in place until then, and are set aside afterwards."
    );
    if !core.is_replica() {
        log::warn!(
            "This primary waits for a replica to take over. If none does, send CLUSTER FAILOVER \
             FORCE to the replica with the most data."
        );
    }

    core.recovery.state = RecoveryState::AwaitingDemotion;
    wait(core);
    core.with_snapshots(|_, data| data.clear(FreeMode::Lazily));
    core.log.reset(0);
    if let Some(cluster) = &mut core.cluster {
        cluster.shard_log().clear();
    }
    set_local_data(core, LocalData::Corrupt);
    Ok(())
}

/// Call this after [`on_load_error`], and periodically in a cluster. Returns true once if the node
/// must now end its load as a replica without data.
pub fn poll(core: &mut Core) -> bool {
    match core.recovery.state {
        RecoveryState::AwaitingDemotion if core.is_replica() => {
            core.recovery.state = RecoveryState::AwaitingSync;
            return true;
        }
        RecoveryState::Forcing { serving_ms } => poll_forcing(core, serving_ms),
        _ => {}
    }
    false
}

/// Ends the repair once the declared data has won. In quorum mode, that is the first commit of this
/// node's term, which the cluster notices by itself. Without a quorum there is no such proof, so
/// the node must be a primary that no peer has replaced, and whose replicas have copied the data.
fn poll_forcing(core: &mut Core, serving_ms: Option<u64>) {
    let Some(cluster) = core.cluster.as_deref() else { return };
    if cluster.role().local_data() == LocalData::Forced {
        let nodes = cluster.nodes();
        let live_peers = || peers(cluster).filter(|&peer| !nodes[peer].has_failed());
        let answers = |node: NodeIndex| {
            node == cluster.myself()
                || (nodes[node].is_heard() && !nodes[node].is(NodeFlags::FAILING))
        };
        let is_serving = !cluster.role().has_members()
            && cluster.role().leads()
            && cluster.routing().state() == ClusterState::Ok
            && cluster.electorate().has_majority(answers);

        let now_ms = core.now.ms();
        let serving_ms = if is_serving { serving_ms.or(Some(now_ms)) } else { None };
        let is_copied = core.replication.online_sessions().count() >= live_peers().count();
        if !serving_ms.is_some_and(|at_ms| is_copied || now_ms - at_ms >= FORCING_MS_MAX) {
            core.recovery.state = RecoveryState::Forcing { serving_ms };
            return;
        }
    }

    // Without a quorum, a primary may have kept its role without an election that reports this.
    if let Some(cluster) = &mut core.cluster
        && cluster.role().local_data() == LocalData::Forced
    {
        LossCause::DeclaredRepair.report(cluster, core.now.ms());
    }

    set_local_data(core, LocalData::Ordinary);
    remove_pending_file(&core.config);
    core.recovery.state = RecoveryState::Idle;
    log::warn!("The data of this node has replaced the data of its shard (force-local-data).");
}

/// Sets the data files aside if they are corrupt. Call this before the node writes new ones, which
/// happens after a full sync, or after an operator has promoted it without any data.
pub fn set_corrupt_files_aside(core: &mut Core) {
    if !awaits_sync(core) {
        return;
    }

    let files = set_aside::data_files(&core.config);
    let moved =
        set_aside::move_files(&files, SetAsideReason::Corrupt, &core.config, &core.reclaimer);
    if let Err(error) = moved {
        log::warn!("Can't remove the corrupt data files: {}", strerror(&error));
    }

    remove_pending_file(&core.config);
    set_local_data(core, LocalData::Ordinary);
    core.recovery.state = RecoveryState::Idle;
    note_repair(core);
}
