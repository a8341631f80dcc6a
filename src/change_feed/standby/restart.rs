//! Keeps a single node or a failover group a standby when a restart loses its roles.
//!
//! The roles are part of the data, so they are gone if the node has no data files, or only a
//! snapshot from before the demotion. It would then accept writes alongside its source. The fact
//! that it is a standby is therefore also stored apart from the data: by a single node as an empty
//! *marker file*, and by a group in nodes.conf. If the whole directory is lost, only the directive
//! `standby-if-empty` can tell. For a sharded cluster, see `ownership.rs`.

use std::path::PathBuf;

use base::io::disk::disk;
use cluster::autopilot::Switch;
use consensus::slot_map::{RangeMap, SlotSpan};
use engine::core::{Core, Task};
use persistence::marker_file::{create_marker_file, remove_marker_file};

use super::roles::Following;
use super::{ownership, set_following};
use crate::FEED;

/// The pause after a failure to create the marker file.
const RETRY_MS: u64 = 60_000;

/// What a node knows about its marker file.
#[derive(Default)]
pub(super) struct MarkerFile {
    /// Set while the file exists.
    path: Option<PathBuf>,
    retry_at_ms: u64,
}

impl MarkerFile {
    #[inline]
    pub(super) fn exists(&self) -> bool {
        self.path.is_some()
    }
}

/// Returns `None` for a node that has nodes.conf, and for an embedded node without files. The name
/// derives from `dbfilename`, because several servers may share a directory.
fn marker_path(core: &Core) -> Option<PathBuf> {
    let config = &core.config;
    if core.cluster.is_some() || !(config.startup.keeps_snapshots || config.appendonly) {
        return None;
    }
    Some(config.path(&[&config.dbfilename[..], b".standby"].concat()))
}

/// Creates or removes the marker file after a change of roles, before that change is acknowledged.
#[inline]
pub(super) fn update_marker(core: &mut Core) {
    if core.is_standby() != core.plugins[FEED].standby.marker.exists() {
        write_marker(core);
    }
}

#[inline(never)]
fn write_marker(core: &mut Core) {
    let now_ms = core.now().ms();
    let Some(path) = marker_path(core) else { return };
    let awaits_first_sync = core.is_replica() && !core.log.has_backlog();
    if core.lacks_data() || awaits_first_sync {
        return;
    }

    let marker = &mut core.plugins[FEED].standby.marker;
    if let Some(existing) = marker.path.take() {
        remove_marker_file(&existing);
    } else if now_ms >= marker.retry_at_ms {
        match create_marker_file(&path) {
            Ok(()) => marker.path = Some(path),
            Err(error) => {
                log::warn!("This standby may accept writes after a restart. {error}");
                marker.retry_at_ms = now_ms + RETRY_MS;
            }
        }
    }
}

/// Call this when the node has loaded its files at startup, before it serves any client.
pub fn on_loaded(core: &mut Core) {
    let path = marker_path(core).filter(|path| disk().exists(path));
    let was_standby = path.is_some();
    core.plugins[FEED].standby.marker.path = path;

    if core.cluster.is_none() && !core.is_replica() {
        restore_roles(core, was_standby);
    }
}

/// Call this when the node has begun to lead a failover group.
#[cold]
pub(super) fn on_leading_group(core: &mut Core) {
    // The switch travels apart from the log, so it must not overrule a logged promotion.
    let was_standby = core.plugins[FEED].logged.roles.stored().is_empty()
        && core.cluster.as_deref().is_some_and(|cluster| Switch::Standby.is_on(cluster));
    restore_roles(core, was_standby);
}

fn restore_roles(core: &mut Core, was_standby: bool) {
    let roles = &core.plugins[FEED].logged.roles;
    let is_empty = core.keyspace.total_keys() == 0;
    let is_configured = core.config.standby_if_empty && is_empty && roles.stored().is_empty();
    if roles.has_standby() || !(was_standby || is_configured) {
        return;
    }

    log::warn!(
        "This node is a standby, but has no position in its source. It refuses writes until it is \
         promoted."
    );
    // Having no keys must not pass for a copy of an empty source, so those slots are incomplete.
    let slot = Following { is_empty, awaits_copy: is_empty, ..Following::NEW };
    set_following(core, &RangeMap::of(SlotSpan::ALL, slot));
    core.end_unit(None);

    core.replication.request_acks();
    ownership::announce(core, true);
    core.defer(Task::UnblockWriters);
}
