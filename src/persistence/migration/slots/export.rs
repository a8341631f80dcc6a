//! The source side of a slot migration. It sends a snapshot of the slots followed by their changes,
//! pauses writes until the target has caught up, and then offers the slots to the target.
//!
//! [`Export`] covers the whole life of the job, from connecting to the end. While the connection is
//! open, an [`ExportLink`] does the work and passes through the stages of [`ExportStage`]. The
//! parent module shows the messages.
//!
//! The *transfer offer* is the record with which the source's shard gives up the slots. Once it is
//! made, the migration can no longer be cancelled. A Valkey target knows no offers
//! (`lacks_transfer_offers`), and claims the slots after FAILOVER-GRANTED instead.

use std::io;

use base::io::net::Established;
use base::limits::SYNC_CHUNK_BYTES;
use base::numbers::parse_i64;
use base::resp::{Args, write_command};
use base::text::strerror;
use clients::handshake::Handshake;
use clients::{ClientId, Clients};
use cluster::{Cluster, MigrationId, NodeId, SlotSet, TransferOutcome};
use storage::log::Log;
use storage::rdb::{WriteOptions, dump};

use super::changes::{FirstKey, SlotChanges};
use super::{
    Flow, HEARTBEAT_MS, JobState, MigrationAction, MigrationEnv, MigrationOperation,
    MigrationOutcome, MigrationSummary, SlotMigrations, fail, handshake, message,
};
use crate::replication::replica_output_limit;
use crate::snapshot::{self, SnapshotPieces, Snapshots};

/// More of the snapshot is queued only while the connection has fewer unsent bytes than this.
const WINDOW_BYTES: usize = 1024 * 1024;
/// Unused bandwidth accumulates for this long, which exceeds the sleep of an idle event loop.
const BURST_MS: u64 = 200;
/// After FAILOVER-GRANTED, writes stay paused at least this long, as in Valkey.
const GRANT_MS: u64 = 2000;

const LOST: &str = "Connection lost to target. Check CLUSTER GETSLOTMIGRATIONS on the target node \
                    for more information.";

/// A token bucket for all exports together (`cluster-slot-migration-max-bandwidth`). Changes
/// consume bandwidth, but never wait for it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bandwidth {
    /// The bytes that may be sent now. Negative if changes have overdrawn it.
    credit_bytes: i64,
    refilled_ms: u64,
}

impl Bandwidth {
    pub(super) fn refill(&mut self, env: &MigrationEnv<'_>) {
        let rate = env.config.cluster_slot_migration_max_bandwidth;
        let earned = |ms: u64| (rate.saturating_mul(ms) / 1000) as i64;
        let earned_now = earned(env.now.ms() - self.refilled_ms);
        if rate == 0 {
            self.credit_bytes = i64::MAX;
        } else if earned_now > 0 {
            self.credit_bytes = self.credit_bytes.saturating_add(earned_now);
            self.credit_bytes = self.credit_bytes.min(earned(BURST_MS).max(1));
            self.refilled_ms = env.now.ms();
        }
    }
}

/// The state of a running export.
#[allow(clippy::large_enum_variant, reason = "a node has few exports, and each is boxed")]
pub(super) enum Export {
    /// The job has not been polled yet, or this shard has not yet accepted the slots itself.
    Queued,
    Connecting(Handshake),
    /// The event loop must make the connection a client.
    Connected(Handshake),
    Open(ExportLink),
    /// The transfer offer has been made. `is_sent` is whether it has been sent on the connection.
    Offered {
        client: ClientId,
        is_sent: bool,
    },
}

/// An export whose connection to the target is established.
pub(super) struct ExportLink {
    client: ClientId,
    stage: ExportStage,
    /// `None` before the snapshot.
    changes: Option<SlotChanges>,
    /// The size of the snapshot, as soon as all of it is sent.
    snapshot_bytes: u64,
    /// How many of the sent bytes the target has reported as executed.
    confirmed_bytes: u64,
    /// The number of sent bytes that the last `ACK <bytes>` asked the target to confirm.
    asked_bytes: u64,
    heartbeat_ms: u64,
}

enum ExportStage {
    WaitingToSnapshot,
    Snapshotting {
        pieces: SnapshotPieces,
        /// The keys and the bytes that the snapshot has so far.
        written: (u64, u64),
    },
    Streaming,
    /// Waits until the shard's members have the log up to this offset. If they lagged, they would
    /// delay the commit of the transfer offer, and nobody would serve the slots meanwhile.
    WaitingToPause(u64),
    /// `is_granted` is whether the target has asked for the slots.
    Paused {
        since_ms: u64,
        until_ms: u64,
        is_granted: bool,
    },
}

impl SlotMigrations {
    /// Begins to send slots of this primary to another primary.
    pub fn begin_export(
        &mut self,
        id: MigrationId,
        target: NodeId,
        slots: SlotSet,
        env: &MigrationEnv<'_>,
    ) {
        let summary = MigrationSummary::new(id, slots, [env.cluster.me().id, target], env);
        self.add(summary, JobState::Export(Box::new(Export::Queued)));
    }

    /// Begins an export for the planner, which rebalances the cluster automatically. Does nothing
    /// if the order is out of date, because this node is busy or no longer owns the slots.
    pub fn begin_planned(
        &mut self,
        id: MigrationId,
        target: NodeId,
        slots: SlotSet,
        env: &MigrationEnv<'_>,
    ) {
        let is_owner = !slots.is_empty() && env.cluster.slots().owns(env.cluster.myself(), &slots);
        if self.is_idle() && is_owner && super::check_start(env.cluster).is_ok() {
            let summary = MigrationSummary::new(id, slots, [env.cluster.me().id, target], env);
            self.add(
                MigrationSummary { is_planned: true, ..summary },
                JobState::Export(Box::new(Export::Queued)),
            );
        }
    }

    /// Begins an export that its target has asked for, or tells the target why not.
    pub fn on_export_request(
        &mut self,
        id: MigrationId,
        target: NodeId,
        slots: SlotSet,
        env: &mut MigrationEnv<'_>,
    ) {
        let refusal = super::check_start(env.cluster).err().or_else(|| {
            let is_running = self.overlapping(MigrationOperation::Export, &slots).is_some();
            let is_owner = env.cluster.slots().owns(env.cluster.myself(), &slots);
            (is_running || !is_owner).then_some("The slots are moving or have moved elsewhere")
        });
        match refusal {
            Some(reason) => env.cluster.peers_mut().refuse_export(id, &target, reason),
            None => self.begin_export(id, target, slots, env),
        }
    }

    /// Returns a connection whose handshake is complete, for the caller to turn into a client.
    pub fn take_connection(&mut self) -> Option<(MigrationId, Established, Vec<u8>)> {
        self.running.iter_mut().find_map(|job| {
            let JobState::Export(export) = &mut job.state else { return None };
            match std::mem::replace(&mut **export, Export::Queued) {
                Export::Connected(handshake) => {
                    let (connection, input) = handshake.finish();
                    Some((job.summary.id, connection, input))
                }
                other => {
                    **export = other;
                    None
                }
            }
        })
    }

    /// Call this after [`SlotMigrations::take_connection`]. `client` is `None` if the node had no
    /// room for another client.
    pub fn on_connected(
        &mut self,
        id: MigrationId,
        client: Option<ClientId>,
        env: &mut MigrationEnv<'_>,
    ) {
        self.step(env, |job, env| match (&mut job.state, client) {
            (JobState::Export(export), Some(client)) if job.summary.id == id => {
                // Valkey takes the snapshot only after an ACK.
                env.tell(client, &[b"ACK"]);
                **export = Export::Open(ExportLink::new(client, env.now.ms()));
                Flow::Continue(())
            }
            (JobState::Export(_), None) if job.summary.id == id => fail(LOST),
            _ => Flow::Continue(()),
        });
    }

    /// Processes a command that a target has sent on the connection `client`.
    pub fn on_target_message(
        &mut self,
        client: ClientId,
        args: Args<'_>,
        env: &mut MigrationEnv<'_>,
    ) {
        self.step(env, |job, env| match &mut job.state {
            JobState::Export(export) => match &mut **export {
                Export::Open(link) if link.client == client => {
                    link.on_message(&mut job.summary, args, env)
                }
                _ => Flow::Continue(()),
            },
            _ => Flow::Continue(()),
        });
    }

    /// Call this when a snapshot with [`snapshot::SnapshotPurpose::Slots`] has ended.
    pub fn on_snapshot_end(&mut self, has_succeeded: bool, env: &mut MigrationEnv<'_>) {
        self.step(env, |job, env| {
            if let JobState::Export(export) = &mut job.state
                && let Export::Open(ExportLink {
                    stage: ExportStage::Snapshotting { pieces, .. },
                    ..
                }) = &mut **export
                && !std::mem::replace(&mut pieces.is_complete, true)
                && !has_succeeded
            {
                job.summary.check(env)?;
                return fail("Failed to perform snapshot");
            }
            Flow::Continue(())
        });
    }

    fn links(&self) -> impl Iterator<Item = &ExportLink> {
        self.exports()
            .filter_map(|export| if let Export::Open(link) = export { Some(link) } else { None })
    }

    /// The time, on the monotonic clock, until which client writes must be paused.
    pub fn paused_until_ms(&self) -> Option<u64> {
        let until = |link: &ExportLink| match link.stage {
            ExportStage::Paused { until_ms, .. } => Some(until_ms),
            _ => None,
        };
        self.links().filter_map(until).max()
    }

    /// Whether an export is waiting for its turn to take a snapshot.
    pub fn awaits_snapshot(&self) -> bool {
        self.links().any(|link| matches!(link.stage, ExportStage::WaitingToSnapshot))
    }

    /// The offset from which exports need the log.
    #[inline]
    pub fn needed_offset(&self) -> Option<u64> {
        self.links().filter_map(|link| Some(link.changes.as_ref()?.next)).min()
    }

    /// The memory used by data that exports have not sent yet.
    #[inline]
    pub fn unsent_bytes(&self, clients: &Clients) -> usize {
        self.exports().map(|export| export.unsent_bytes(clients)).sum()
    }
}

impl Export {
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Export::Queued | Export::Connecting(_) | Export::Connected(_) => "connecting",
            Export::Open(link) => match link.stage {
                ExportStage::WaitingToSnapshot => "waiting-to-snapshot",
                ExportStage::Snapshotting { .. } => "snapshotting",
                ExportStage::Streaming => "replicating",
                ExportStage::WaitingToPause(_) => "waiting-to-pause",
                ExportStage::Paused { is_granted: false, .. } => "failover-paused",
                ExportStage::Paused { is_granted: true, .. } => "failover-granted",
            },
            Export::Offered { .. } => "failover-granted",
        }
    }

    /// What the export is waiting for, as text for the status commands.
    pub(super) fn obstacle(&self) -> &'static str {
        match self {
            Export::Open(ExportLink { stage: ExportStage::WaitingToSnapshot, .. }) => {
                "Waits for a save, a rewrite, the snapshot of a replica or another migration"
            }
            Export::Open(ExportLink { stage: ExportStage::Streaming, .. }) => {
                "Waits until the target and its replicas have the snapshot"
            }
            Export::Offered { .. } => "Waits until the target has taken the slots",
            _ => "",
        }
    }

    pub(super) fn unsent_bytes(&self, clients: &Clients) -> usize {
        let Export::Open(link) = self else { return 0 };
        link.waiting_bytes() + link.output_bytes(clients)
    }

    /// Cancelling is unsafe once the target may have accepted the slots.
    pub(super) fn may_cancel(&self, summary: &MigrationSummary, cluster: &Cluster) -> bool {
        match self {
            Export::Open(ExportLink {
                stage: ExportStage::Paused { is_granted: true, .. },
                ..
            }) => !cluster.nodes().lacks_transfer_offers(&summary.target),
            Export::Offered { .. } => false,
            _ => true,
        }
    }

    /// Whether the snapshot can advance without an I/O event. `left` is the unused bandwidth.
    pub(super) fn has_work(
        &self,
        left: Bandwidth,
        clients: &Clients,
        snapshots: &Snapshots,
    ) -> bool {
        let Export::Open(link) = self else { return false };
        let ExportStage::Snapshotting { pieces, .. } = &link.stage else { return false };

        let may_send = left.credit_bytes > 0 && link.output_bytes(clients) < WINDOW_BYTES;
        (may_send && pieces.can_pop(snapshots))
            || pieces.can_take_early(snapshots)
            || pieces.are_all_sent()
    }

    /// Advances the export as far as possible without waiting.
    pub(super) fn poll(
        &mut self,
        summary: &mut MigrationSummary,
        first_key: FirstKey<'_>,
        bandwidth: &mut Bandwidth,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        if let Export::Offered { client, is_sent } = self {
            let lineage = env.sections.iter().find_map(|section| section.lineage());
            if !*is_sent && let Some(offer) = env.cluster.committed_offer(&summary.slots, lineage) {
                env.tell(*client, &[b"FAILOVER-GRANTED", &offer]);
                *is_sent = true;
            }
            return match env.cluster.slot_states().transfer_outcome(&summary.slots) {
                TransferOutcome::Pending => Flow::Continue(()),
                TransferOutcome::Accepted => Flow::Break(MigrationOutcome::Success),
                TransferOutcome::Returned => fail("The target has not taken the slots"),
            };
        }

        self.check_owner(summary, env.cluster)?;
        match self {
            Export::Queued => {
                summary.check(env)?;
                // Every server accepts database 0, but Valkey would spread its keys over all slots.
                if env.keyspace.slot_of_db(0).is_some_and(|slot| summary.slots.contains(slot))
                    && env.cluster.nodes().lacks_transfer_offers(&summary.target)
                {
                    return fail("The target cannot hold the unsharded database 0");
                }
                if env.cluster.slot_states().has_in_shard(&summary.slots) {
                    *self = Export::Connecting(handshake::begin(summary, env)?);
                    return self.poll(summary, first_key, bandwidth, env);
                }
            }
            Export::Connecting(handshake) => {
                summary.check(env)?;
                if handshake::poll(handshake, summary, env)?
                    && let Export::Connecting(handshake) = std::mem::replace(self, Export::Queued)
                {
                    summary.note_heard(env);
                    *self = Export::Connected(handshake);
                }
            }
            Export::Open(link) => {
                link.poll(summary, first_key, bandwidth, env)?;
                if link.try_offer(summary, env)? {
                    *self = Export::Offered { client: link.client, is_sent: false };
                }
            }
            Export::Connected(_) | Export::Offered { .. } => {}
        }
        Flow::Continue(())
    }

    /// Ends the export if this node no longer serves the slots. That is a success if the target has
    /// taken them after FAILOVER-GRANTED, and a failure otherwise.
    fn check_owner(&self, summary: &MigrationSummary, cluster: &Cluster) -> Flow {
        // If the slots had been elsewhere for a moment, the target would miss the changes made
        // then.
        let is_served =
            matches!(self, Export::Queued) || cluster.slot_states().has_in_shard(&summary.slots);
        if cluster.slots().owns(cluster.myself(), &summary.slots)
            && is_served
            && !cluster.role().is_recovering()
        {
            return Flow::Continue(());
        }

        let target = cluster.nodes().find(&summary.target);
        if !self.may_cancel(summary, cluster)
            && target.is_some_and(|node| cluster.slots().owns(node, &summary.slots))
        {
            return Flow::Break(MigrationOutcome::Success);
        }
        fail("Slots are no longer owned by myself")
    }

    /// Asserts that no change of the slots can miss the target.
    pub(super) fn check(&self, summary: &MigrationSummary, log: &Log, clients: &Clients) {
        let Export::Open(link) = self else { return };
        let sent = [link.snapshot_bytes, link.confirmed_bytes, link.asked_bytes, summary.bytes];
        assert!(sent.is_sorted(), "the target confirms only bytes that are sent");
        let has_begun = !matches!(link.stage, ExportStage::WaitingToSnapshot);
        assert_eq!(link.changes.is_some(), has_begun, "the changes begin with the snapshot");
        if let Some(SlotChanges { next, .. }) = &link.changes {
            let is_kept = log.has_exports() && (log.start()..=log.end()).contains(next);
            assert!(is_kept, "the log has each unread change");
        }
        if let ExportStage::Paused { .. } = link.stage {
            assert!(clients.pause().mode().is_some(), "no client writes after PAUSED");
        }
    }

    /// Releases what an ending job holds.
    pub(super) fn stop(
        &mut self,
        summary: &MigrationSummary,
        outcome: &MigrationOutcome,
        env: &mut MigrationEnv<'_>,
    ) {
        match self {
            Export::Open(ExportLink { client, stage, .. }) => {
                if matches!(stage, ExportStage::Snapshotting { pieces, .. } if !pieces.is_complete)
                {
                    env.snapshots.cancel(env.keyspace);
                }
                env.actions.push(MigrationAction::Close(*client));
            }
            Export::Offered { client, .. } => env.actions.push(MigrationAction::Close(*client)),
            Export::Queued | Export::Connecting(_) | Export::Connected(_) => {
                let reason = if let MigrationOutcome::Failed(reason) = outcome {
                    reason
                } else {
                    "Cancelled"
                };
                env.cluster.peers_mut().refuse_export(summary.id, &summary.target, reason);
            }
        }
    }
}

impl ExportLink {
    fn new(client: ClientId, heartbeat_ms: u64) -> ExportLink {
        ExportLink {
            client,
            stage: ExportStage::WaitingToSnapshot,
            changes: None,
            snapshot_bytes: 0,
            confirmed_bytes: 0,
            asked_bytes: 0,
            heartbeat_ms,
        }
    }

    fn output_bytes(&self, clients: &Clients) -> usize {
        clients.by_id(self.client).map_or(0, |client| client.reply.output.pending())
    }

    /// The number of bytes that have not been passed to the connection yet.
    fn waiting_bytes(&self) -> usize {
        let changes = self.changes.as_ref().map_or(0, |changes| changes.picked.pending());
        let ExportStage::Snapshotting { pieces, .. } = &self.stage else { return changes };
        changes + pieces.memory_bytes()
    }

    /// Picks up new changes from the log, and does the work of the current stage.
    fn poll(
        &mut self,
        summary: &mut MigrationSummary,
        first_key: FirstKey<'_>,
        bandwidth: &mut Bandwidth,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        let unsent_bytes = self.output_bytes(env.clients);
        let sent_bytes = summary.bytes;

        if let Some(changes) = &mut self.changes {
            changes.pick(env.log, &summary.slots, first_key);
        }
        if let ExportStage::Paused { .. } = self.stage {
            return self.poll_pause(summary, env);
        }

        self.check(summary, env)?;
        match self.stage {
            ExportStage::WaitingToSnapshot => self.begin_snapshot(summary, env)?,
            ExportStage::Snapshotting { .. } => {
                if let Err(error) = self.send_snapshot(summary, bandwidth.credit_bytes, env) {
                    let reason = strerror(&error);
                    return fail(format!("Can't keep the snapshot in a temporary file: {reason}"));
                }
            }
            _ => {}
        }

        if matches!(self.stage, ExportStage::Streaming | ExportStage::WaitingToPause(_)) {
            self.send_changes(summary, env);
        }
        if let ExportStage::WaitingToPause(offset) = self.stage
            && env.cluster.role().is_committed(offset)
            && !env.holds.pause
        {
            if env.sections.rules().is_standby
                && env.cluster.nodes().lacks_transfer_offers(&summary.target)
            {
                return fail("Standby slots cannot move to a Redis or Valkey node");
            }
            self.pause_if_caught_up(summary, unsent_bytes, env);
        }

        // Send no heartbeat during the snapshot, where it could land in the middle of a command.
        // The snapshot itself is a sign of life.
        let is_due = env.now.ms() - self.heartbeat_ms >= HEARTBEAT_MS;
        if is_due && !matches!(self.stage, ExportStage::Snapshotting { .. }) {
            self.heartbeat_ms = env.now.ms();
            env.tell(self.client, &[b"ACK"]);
        }
        bandwidth.credit_bytes -= (summary.bytes - sent_bytes) as i64;
        Flow::Continue(())
    }

    /// Fails the export after a flush or a timeout, if the connection is gone, or if the unsent
    /// changes exceed the output buffer limit for replicas.
    fn check(&self, summary: &MigrationSummary, env: &MigrationEnv<'_>) -> Flow {
        summary.check(env)?;
        if env.clients.token_of(self.client).is_none() {
            return fail(LOST);
        }
        let behind_bytes = match self.stage {
            // One piece may wait for bandwidth.
            ExportStage::Snapshotting { .. } => {
                self.waiting_bytes().saturating_sub(SYNC_CHUNK_BYTES)
            }
            // The connection may still have the end of the snapshot.
            _ => self.output_bytes(env.clients).min((summary.bytes - self.snapshot_bytes) as usize),
        };
        let limit = replica_output_limit(env.config).hard_bytes;
        if limit > 0 && behind_bytes as u64 > limit {
            return fail(
                "Connection lost to target: the changes exceed client-output-buffer-limit",
            );
        }
        Flow::Continue(())
    }

    /// Starts the snapshot of the slots, unless another snapshot is running or about to start.
    fn begin_snapshot(
        &mut self,
        summary: &mut MigrationSummary,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        let is_reserved = env.snapshots.is_reserved(env.now.seconds());
        if !env.snapshots.is_idle() || is_reserved || env.keyspace.is_in_snapshot() {
            return Flow::Continue(());
        }

        let MigrationEnv { config, now, .. } = *env;
        let MigrationEnv { keyspace, scripts, sections, .. } = env;
        let snapshot_env = snapshot::SnapshotEnv {
            config,
            keyspace,
            scripts,
            sections: sections.reborrow(),
            cluster: None,
            now,
        };
        if let Err(error) = env.snapshots.start_slots(summary.slots.clone(), snapshot_env) {
            return fail(format!("Failed to start snapshot: {}", strerror(&error)));
        }

        summary.keys_total = summary.count_keys(env);
        summary.started_ms = now.ms();
        // Valkey ignores capabilities that it does not know.
        env.tell(self.client, &[b"CAPA", b"KEYS", summary.keys_total.to_string().as_bytes()]);

        // Clients load function libraries only on primaries with slots, so an empty target lacks
        // them.
        let target = env.cluster.nodes().find(&summary.target);
        let needs_libraries = target.is_some_and(|node| env.cluster.slots().count_of(node) == 0)
            && !env.cluster.nodes().lacks_transfer_offers(&summary.target);
        if needs_libraries {
            self.send_libraries(summary, env);
        }

        self.changes = Some(SlotChanges::begin(env.log, needs_libraries));
        self.stage =
            ExportStage::Snapshotting { pieces: SnapshotPieces::default(), written: (0, 0) };
        Flow::Continue(())
    }

    /// Sends this node's function libraries. A target chosen by the planner gets exactly these,
    /// because its own are left over from a former shard. A target chosen by an operator keeps its
    /// libraries with other names.
    fn send_libraries(&self, summary: &MigrationSummary, env: &mut MigrationEnv<'_>) {
        let texts = env.scripts.library_texts();
        let renames = &env.config.startup.rename_commands;
        let is_renamed = renames.iter().any(|rename| rename.from.eq_ignore_ascii_case(b"function"));
        if texts.is_empty() && (!summary.is_planned || is_renamed) {
            return;
        }

        let mut payload = Vec::new();
        let mut request = Vec::new();
        let options = WriteOptions { compress: env.config.rdbcompression };
        dump::write_libraries(&mut payload, texts.into_iter(), options);
        let policy: &[u8] = if summary.is_planned { b"FLUSH" } else { b"REPLACE" };
        write_command(&mut request, [b"FUNCTION", &b"RESTORE"[..], &payload, policy].into_iter());
        if let Some(client) = env.clients.by_id_mut(self.client) {
            client.reply.output.append(&request);
        }
    }

    /// Queues up to `credit_bytes` of the snapshot on the connection, and SNAPSHOT-EOF after its
    /// last piece.
    fn send_snapshot(
        &mut self,
        summary: &mut MigrationSummary,
        credit_bytes: i64,
        env: &mut MigrationEnv<'_>,
    ) -> io::Result<()> {
        let ExportStage::Snapshotting { pieces, written } = &mut self.stage else { return Ok(()) };
        let Some(client) = env.clients.by_id_mut(self.client) else { return Ok(()) };
        let token = client.token;
        let output = &mut client.reply.output;

        pieces.take_early(env.snapshots.is_awaited(), env.snapshots, env.config)?;
        let mut sent_bytes = 0;
        while let Ok(left @ 1..) = usize::try_from(credit_bytes - sent_bytes as i64)
            && output.pending() < WINDOW_BYTES
            && let Some(piece) = pieces.pop(left, env.snapshots)?
        {
            sent_bytes += piece.len();
            output.push_shared(piece);
        }

        summary.bytes += sent_bytes as u64;
        if !pieces.is_complete
            && let Some(progress) = env.snapshots.progress()
        {
            *written = (progress.keys_written, progress.streamed_bytes);
        }

        // The snapshot runs ahead of the connection, so estimate how many of its keys were sent.
        let keys = u128::from(written.0);
        let bytes = u128::from(written.1.max(summary.bytes).max(1));
        summary.keys = (keys * u128::from(summary.bytes) / bytes) as u64;

        if pieces.are_all_sent() {
            output.append(&message(&[b"SNAPSHOT-EOF"]));
            summary.keys = summary.keys_total;
            self.stage = ExportStage::Streaming;
            self.snapshot_bytes = summary.bytes;
            self.confirmed_bytes = summary.bytes;
            self.asked_bytes = summary.bytes;
        }
        env.clients.list_for_writing(token);
        Ok(())
    }

    fn send_changes(&mut self, summary: &mut MigrationSummary, env: &mut MigrationEnv<'_>) {
        let changes = self.changes.as_mut().expect("the snapshot has begun");
        if let Some(client) = env.clients.by_id_mut(self.client)
            && changes.picked.pending() > 0
        {
            summary.bytes += changes.picked.pending() as u64;
            client.reply.output.take_all(&mut changes.picked);
            let token = client.token;
            env.clients.list_for_writing(token);
        }
    }

    /// Pauses writes once the target is nearly caught up. Network buffers hide much of the lag, so
    /// a redis-rust target is asked how far it has got.
    fn pause_if_caught_up(
        &mut self,
        summary: &MigrationSummary,
        unsent_bytes: usize,
        env: &mut MigrationEnv<'_>,
    ) {
        let config = env.config;
        let lag_bytes = summary.bytes - self.confirmed_bytes;
        let is_near = lag_bytes <= config.cluster_slot_migration_handoff_max_lag_bytes
            || env.cluster.nodes().lacks_transfer_offers(&summary.target);
        let is_ready = usize::try_from(config.slot_migration_max_failover_repl_bytes)
            .map_or(true, |bytes_max| is_near && unsent_bytes <= bytes_max);

        if is_ready && env.may_move_slots() {
            log::info!(
                "Pausing writes (remaining_repl_size is {unsent_bytes}) to allow slot migration {} \
                 to end.",
                summary.id
            );
            let limit_ms = config.cluster_slot_migration_write_pause_timeout;
            let until_ms = env.now.ms() + limit_ms.min(2 * config.cluster_manual_failover_timeout);
            self.stage =
                ExportStage::Paused { since_ms: env.now.ms(), until_ms, is_granted: false };
            let state =
                env.sections.iter().find_map(|section| section.export_slots(&summary.slots));
            match state {
                Some(state) if !env.cluster.nodes().lacks_transfer_offers(&summary.target) => {
                    env.tell(self.client, &[b"PAUSED", &state])
                }
                _ => env.tell(self.client, &[b"PAUSED"]),
            }
        } else if !is_near && self.asked_bytes == self.confirmed_bytes {
            self.asked_bytes = summary.bytes;
            env.tell(self.client, &[b"ACK", summary.bytes.to_string().as_bytes()]);
        }
    }

    /// Fails the export if the write pause has timed out, or if the slots have changed in spite of
    /// it.
    fn poll_pause(&mut self, summary: &mut MigrationSummary, env: &MigrationEnv<'_>) -> Flow {
        let ExportStage::Paused { since_ms, until_ms, is_granted } = self.stage else {
            unreachable!("writes are paused");
        };
        summary.pause_ms = env.now.ms() - since_ms;
        // Valkey closes the connection when it takes the slots.
        if !(is_granted && env.cluster.nodes().lacks_transfer_offers(&summary.target)) {
            self.check(summary, env)?;
        }
        let is_over = env.now.ms() >= until_ms || self.waiting_bytes() > 0;
        if !is_over {
            Flow::Continue(())
        } else if is_granted {
            fail("Unpaused before migration completed")
        } else {
            fail("Timed out before streaming completed")
        }
    }

    /// Offers the slots to a redis-rust target that has asked for them, as soon as that is
    /// possible. Returns whether the offer was made.
    fn try_offer(&self, summary: &MigrationSummary, env: &mut MigrationEnv<'_>) -> Flow<bool> {
        let is_due = matches!(self.stage, ExportStage::Paused { is_granted: true, .. })
            && !env.cluster.nodes().lacks_transfer_offers(&summary.target)
            && !env.holds.failover
            && env.may_move_slots();
        let target = if is_due { env.cluster.nodes().find(&summary.target) } else { None };
        let Some(target) = target else { return Flow::Continue(false) };

        let has_read_all =
            self.changes.as_ref().is_some_and(|changes| changes.next == env.log.end());
        assert!(has_read_all && self.waiting_bytes() == 0, "the target has each change");

        let (cluster, env) = env.cluster_and_env();
        if cluster.slot_writer().offer_slots(target, &summary.slots, env) {
            Flow::Continue(true)
        } else {
            fail("Slots are no longer owned by myself")
        }
    }

    /// Handles a CLUSTER SYNCSLOTS message from the target.
    fn on_message(
        &mut self,
        summary: &mut MigrationSummary,
        args: Args<'_>,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        summary.note_heard(env);
        let word = args.get(2).unwrap_or_default().to_ascii_uppercase();
        match (&word[..], &mut self.stage) {
            (b"ACK", _) => {
                let is_answer = args.get(3).and_then(parse_i64) == Some(self.asked_bytes as i64);
                if is_answer {
                    self.confirmed_bytes = self.asked_bytes;
                }
            }
            (b"REQUEST-PAUSE", ExportStage::Streaming) => {
                env.actions.push(MigrationAction::RequestAcks);
                self.stage = ExportStage::WaitingToPause(env.log.end());
            }
            (b"REQUEST-FAILOVER", ExportStage::Paused { is_granted: false, .. }) => {
                summary.check(env)?;
                self.poll_pause(summary, env)?;
                self.grant(summary, env);
            }
            _ => return fail("Unexpected state machine transition"),
        }
        Flow::Continue(())
    }

    /// Accepts REQUEST-FAILOVER and extends the pause. A Valkey target gets FAILOVER-GRANTED now. A
    /// redis-rust target gets it later, together with the committed offer.
    fn grant(&mut self, summary: &MigrationSummary, env: &mut MigrationEnv<'_>) {
        if let ExportStage::Paused { until_ms, is_granted, .. } = &mut self.stage {
            *until_ms = (*until_ms).max(env.now.ms() + GRANT_MS);
            *is_granted = true;
        }
        if env.cluster.nodes().lacks_transfer_offers(&summary.target) {
            env.tell(self.client, &[b"FAILOVER-GRANTED"]);
        }
    }
}
