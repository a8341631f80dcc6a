//! The target side of a slot migration.
//!
//! The source's connection is a client of the kind `Importer`, whose commands are checked,
//! executed and logged like those of any other client. This file tracks the stages of the
//! migration, and waits until the keys are safely stored before it asks for the next stage.
//!
//! An [`ImportLink`] passes through the stages of [`ImportStage`] in order. Until the end, the
//! imported keys are *hidden*: stored, but invisible to clients. The source finally sends a
//! *transfer offer*, the record with which its shard gives up the slots.

use base::numbers::parse_i64;
use base::resp::Args;
use base::slots::Slot;
use clients::{Client, ClientId};
use cluster::{Cluster, MigrationId, NodeIndex, SlotSet};

use super::{
    Flow, HEARTBEAT_MS, JobState, MigrationAction, MigrationEnv, MigrationJob, MigrationOutcome,
    MigrationSummary, SlotMigrations, fail, message,
};
use crate::snapshot::section::DataEvent;

/// How often the keys are counted for the status commands.
const COUNT_INTERVAL_MS: u64 = 100;
/// How much later than the cluster bus the connection may deliver the transfer offer. Nobody serves
/// the slots during that time.
const OFFER_TIMEOUT_MS: u64 = 1000;

const LOST: &str = "Connection lost to source. Check CLUSTER GETSLOTMIGRATIONS on the source node \
                    for more information.";

/// The state of a running import.
pub(super) enum Import {
    /// This node has asked the source to begin.
    Requested,
    Open(ImportLink),
    /// This replica only knows that its primary imports the slots.
    OnPrimary,
}

/// An import whose source is connected.
pub(super) struct ImportLink {
    client: ClientId,
    stage: ImportStage,
    heartbeat_ms: u64,
    /// When the keys were last counted for the status commands.
    counted_ms: u64,
    /// The transfer offer, which is the argument of FAILOVER-GRANTED. A Valkey source sends none.
    offer: Option<Box<[u8]>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ImportStage {
    /// The client is blocked until older keys of the slots are released and removed.
    Clearing,
    Receiving,
    /// The snapshot ends at this offset of the log, and must reach the replicas and the disk.
    Syncing(u64),
    WaitingForPause,
    /// All changes end at this offset of the log, and must reach the replicas.
    Committing(u64),
    /// All keys are committed, and REQUEST-FAILOVER has been sent.
    Complete,
    /// The transfer offer arrived over the cluster bus at this time, on the monotonic clock.
    AwaitingOffer(u64),
    /// The source has sent FAILOVER-GRANTED.
    Granted,
}

impl SlotMigrations {
    /// Asks the owner of slots to send them (CLUSTER MIGRATION IMPORT).
    pub fn request_import(
        &mut self,
        id: MigrationId,
        source: NodeIndex,
        slots: SlotSet,
        env: &mut MigrationEnv<'_>,
    ) {
        env.cluster.peers_mut().ask_for_export(id, source, slots.clone());
        let ends = [env.cluster.nodes()[source].id, env.cluster.me().id];
        self.add(MigrationSummary::new(id, slots, ends, env), JobState::Import(Import::Requested));
    }

    /// Fails a requested import that the source has refused.
    pub fn on_export_refusal(&mut self, id: MigrationId, reason: &str, env: &mut MigrationEnv<'_>) {
        let is_requested =
            |job: &MigrationJob| matches!(job.state, JobState::Import(Import::Requested));
        self.fail(|job| job.summary.id == id && is_requested(job), reason, env);
    }

    /// Whether any import, other than the requested one with this ID, overlaps these slots.
    pub fn is_importing_other(&self, id: MigrationId, slots: &SlotSet) -> bool {
        self.imports().any(|(summary, import)| match import {
            Import::Requested if summary.id == id => summary.slots != *slots,
            _ => summary.id == id || summary.slots.intersects(slots),
        })
    }

    /// Begins to receive slots on the connection `client`, which must be blocked.
    pub fn begin_import(
        &mut self,
        id: MigrationId,
        source: NodeIndex,
        slots: SlotSet,
        client: ClientId,
        env: &mut MigrationEnv<'_>,
    ) {
        let state = JobState::Import(Import::Open(ImportLink {
            client,
            stage: ImportStage::Clearing,
            heartbeat_ms: env.now.ms(),
            counted_ms: 0,
            offer: None,
        }));
        let summary = MigrationSummary::new(
            id,
            slots,
            [env.cluster.nodes()[source].id, env.cluster.me().id],
            env,
        );

        let is_requested = |job: &&mut MigrationJob| {
            job.summary.id == id && matches!(job.state, JobState::Import(_))
        };
        match self.running.iter_mut().find(is_requested) {
            Some(job) => {
                job.summary = MigrationSummary { created_ms: job.summary.created_ms, ..summary };
                job.state = state;
            }
            None => self.add(summary, state),
        }
        self.trim.restart();
    }

    /// Whether the source at the connection `client` may change the keys of a slot.
    #[inline]
    pub fn receives(&self, client: ClientId, slot: Slot) -> bool {
        self.imports().any(|(summary, import)| match import {
            Import::Open(link) if link.client == client => {
                let has_changes = matches!(
                    link.stage,
                    ImportStage::Receiving | ImportStage::Syncing(_) | ImportStage::WaitingForPause
                );
                has_changes && summary.slots.contains(slot)
            }
            _ => false,
        })
    }

    /// Ends the import whose source is `client`.
    pub fn fail_import(&mut self, client: ClientId, reason: &str, env: &mut MigrationEnv<'_>) {
        let has_client = |job: &MigrationJob| match &job.state {
            JobState::Import(Import::Open(link)) => link.client == client,
            _ => false,
        };
        // The source only sees that its connection ends, so the planner needs the reason from here.
        if self.running.iter().any(has_client) {
            let reason = format!("Node {} cannot take slots: {reason}", env.cluster.me().id);
            self.failure = Some((reason, env.now.ms()));
        }
        self.fail(has_client, reason, env);
    }

    /// Processes CLUSTER SYNCSLOTS from the source of an import.
    pub fn on_source_message(
        &mut self,
        client: &mut Client,
        args: Args<'_>,
        env: &mut MigrationEnv<'_>,
    ) {
        self.step(env, |job, env| match &mut job.state {
            JobState::Import(Import::Open(link)) if link.client == client.id => {
                link.on_message(&mut job.summary, client, args, env)
            }
            _ => Flow::Continue(()),
        });
    }

    /// On a replica, creates jobs that mirror the primary's imports.
    pub fn follow_imports(&mut self, env: &MigrationEnv<'_>) {
        let Some(primary) = env.cluster.me().replica_of else { return };
        for import in env.cluster.slot_states().imports() {
            let is_known = self.running().any(|job| job.summary.id == import.id);
            if !is_known && !env.cluster.slot_states().has_in_shard(&import.slots) {
                let ends = [import.source, env.cluster.nodes()[primary].id];
                let summary = MigrationSummary::new(import.id, import.slots.clone(), ends, env);
                self.add(summary, JobState::Import(Import::OnPrimary));
            }
        }
    }

    /// The slots of the imports that wait until the slots are empty.
    pub(super) fn clearing_slots(&self) -> impl Iterator<Item = &SlotSet> {
        let clears = |import: &Import| match import {
            Import::Open(link) => link.stage == ImportStage::Clearing,
            _ => false,
        };
        self.imports().filter(move |(_, import)| clears(import)).map(|(summary, _)| &summary.slots)
    }
}

impl Import {
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Import::Requested => "waiting-for-ack",
            Import::Open(link) => match link.stage {
                ImportStage::Clearing | ImportStage::Receiving | ImportStage::Syncing(_) => {
                    "receiving-snapshot"
                }
                ImportStage::WaitingForPause | ImportStage::Committing(_) => "waiting-for-paused",
                ImportStage::Complete | ImportStage::AwaitingOffer(_) => "failover-requested",
                ImportStage::Granted => "failover-granted",
            },
            Import::OnPrimary => "occurring-on-primary",
        }
    }

    /// Cancelling is not possible once the source has offered or granted the slots. A Valkey source
    /// cannot be refused after this node has asked for them.
    pub(super) fn may_cancel(&self, summary: &MigrationSummary, cluster: &Cluster) -> bool {
        match self {
            Import::Requested => true,
            Import::Open(link) => {
                let is_offered =
                    matches!(link.stage, ImportStage::AwaitingOffer(_) | ImportStage::Granted);
                !is_offered && !cluster.slot_states().has_in_shard(&summary.slots)
            }
            Import::OnPrimary => false,
        }
    }

    pub(super) fn poll(
        &mut self,
        summary: &mut MigrationSummary,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        if let Import::Open(ImportLink { stage: ImportStage::Granted, offer, .. }) = self
            && !env.holds.failover
        {
            summary.check(env)?;
            let mut lineage = None;
            let (cluster, cluster_env) = env.cluster_and_env();
            let has_ended = cluster.slot_writer().accept_slots(
                summary.id,
                offer.as_deref(),
                &mut lineage,
                cluster_env,
            );

            if let Some(lineage) = lineage {
                // The offer may have been outdated for some of the slots.
                let states = env.cluster.slot_states();
                let is_accepted =
                    |&slot: &_| states.state(slot).service == cluster::ServiceState::Served;
                let accepted = summary.slots.iter().filter(is_accepted).collect();
                env.sections.notify(DataEvent::SlotsAccepted(&accepted, &lineage));
            }
            if has_ended && !env.cluster.slot_states().has_in_shard(&summary.slots) {
                return fail("Slots are no longer owned by source node");
            }
        }

        if env.cluster.slot_states().has_in_shard(&summary.slots) {
            summary.keys = summary.count_keys(env);
            return Flow::Break(MigrationOutcome::Success);
        }

        if env.cluster.me().is_replica() && matches!(self, Import::Open(_)) {
            self.stop(summary, env);
            *self = Import::OnPrimary;
        }
        match self {
            Import::Requested => summary.check(env),
            Import::Open(link) => link.poll(summary, env),
            Import::OnPrimary => poll_on_replica(summary, env.cluster),
        }
    }

    /// Releases what an ending job holds. The cluster then drops the import, and so its keys.
    pub(super) fn stop(&self, summary: &MigrationSummary, env: &mut MigrationEnv<'_>) {
        if let Import::Open(link) = self {
            env.cluster.slot_writer().close_import(summary.id);
            env.actions.push(MigrationAction::Close(link.client));
        }
    }
}

/// Hides the slots. Returns false while older keys of the slots are in the way.
fn open_import(summary: &MigrationSummary, env: &mut MigrationEnv<'_>) -> Flow<bool> {
    let import = cluster::SlotImport {
        id: summary.id,
        source: summary.source,
        slots: summary.slots.clone(),
    };
    let (cluster, env) = env.cluster_and_env();
    cluster.slot_writer().open_import(import, env).map_or_else(fail, Flow::Continue)
}

/// Ends a replica's mirror job once its primary's import is over.
fn poll_on_replica(summary: &MigrationSummary, cluster: &Cluster) -> Flow {
    let primary = cluster.me().replica_of.map(|primary| cluster.nodes()[primary].id);
    if cluster.slot_states().imports().iter().any(|import| import.id == summary.id) {
        Flow::Continue(())
    } else if cluster.nodes().lacks_transfer_offers(&summary.target)
        && !cluster.slot_states().hidden_slots().intersects(&summary.slots)
    {
        // A Valkey primary reports success before its heartbeat claims the slots.
        Flow::Break(MigrationOutcome::Success)
    } else if primary == Some(summary.target) {
        fail("The import has ended on the primary")
    } else {
        fail("A failover occurred during slot import")
    }
}

impl ImportLink {
    fn poll(&mut self, summary: &mut MigrationSummary, env: &mut MigrationEnv<'_>) -> Flow {
        self.check(summary, env)?;
        let synced = env.synced.unwrap_or(u64::MAX);
        match self.stage {
            ImportStage::Clearing if open_import(summary, env)? => {
                env.clients.set_blocked_by_id(self.client, None);
                env.actions.push(MigrationAction::Resume(self.client));
                self.stage = ImportStage::Receiving;
            }
            ImportStage::Syncing(offset) if env.replicated.min(synced) >= offset => {
                env.tell(self.client, &[b"REQUEST-PAUSE"]);
                self.stage = ImportStage::WaitingForPause;
            }
            // `durability` holds this message until the AOF has the changes too.
            ImportStage::Committing(offset) if env.replicated >= offset => {
                env.tell(self.client, &[b"REQUEST-FAILOVER"]);
                self.stage = ImportStage::Complete;
            }
            ImportStage::Complete
                if env.cluster.slots().owns(env.cluster.myself(), &summary.slots) =>
            {
                self.stage = ImportStage::AwaitingOffer(env.now.ms());
            }
            ImportStage::AwaitingOffer(since_ms) if env.now.ms() - since_ms > OFFER_TIMEOUT_MS => {
                return fail(LOST);
            }
            _ => {}
        }

        if env.now.ms() - self.heartbeat_ms >= HEARTBEAT_MS {
            self.heartbeat_ms = env.now.ms();
            env.tell(self.client, &[b"ACK"]);
        }
        if env.now.ms() - self.counted_ms >= COUNT_INTERVAL_MS {
            self.counted_ms = env.now.ms();
            summary.keys = summary.count_keys(env);
        }
        Flow::Continue(())
    }

    /// Updates the received byte count, and fails the import if the connection is gone, the source
    /// has lost the slots, or a failover has closed the import.
    fn check(&self, summary: &mut MigrationSummary, env: &MigrationEnv<'_>) -> Flow {
        let received = env.clients.by_id(self.client).map(|client| client.traffic.input_bytes);
        if let Some(bytes) = received.filter(|&bytes| bytes > summary.bytes) {
            summary.bytes = bytes;
            summary.note_heard(env);
        }
        summary.check(env)?;

        let source = env.cluster.nodes().find(&summary.source);
        let is_complete = matches!(
            self.stage,
            ImportStage::Complete | ImportStage::AwaitingOffer(_) | ImportStage::Granted
        );
        let is_offered =
            is_complete && env.cluster.slots().owns(env.cluster.myself(), &summary.slots);
        if received.is_none() {
            fail(LOST)
        } else if !is_offered
            && !source.is_some_and(|node| env.cluster.slots().owns(node, &summary.slots))
        {
            fail("Slots are no longer owned by source node")
        } else if self.stage != ImportStage::Clearing
            && !env.cluster.slot_states().is_receiving(summary.id)
        {
            fail("A failover occurred during slot import")
        } else {
            Flow::Continue(())
        }
    }

    /// Handles a CLUSTER SYNCSLOTS message from the source.
    fn on_message(
        &mut self,
        summary: &mut MigrationSummary,
        client: &mut Client,
        args: Args<'_>,
        env: &mut MigrationEnv<'_>,
    ) -> Flow {
        let is_valkey = env.cluster.nodes().lacks_transfer_offers(&summary.source);
        match (&args.at(2).to_ascii_uppercase()[..], self.stage) {
            (b"ACK", _) => {
                if let Some(bytes) = args.get(3) {
                    client.reply.output.append(&message(&[b"ACK", bytes]));
                }
            }
            (b"CAPA", _) => {
                if let Some(keys) = args.get(4).and_then(parse_i64)
                    && args.at(3) == b"KEYS"
                    && let Ok(keys) = u64::try_from(keys)
                {
                    summary.keys_total = keys;
                    summary.started_ms = env.now.ms();
                }
            }
            (b"SNAPSHOT-EOF", ImportStage::Receiving) => {
                env.actions.push(MigrationAction::RequestAcks);
                self.stage = ImportStage::Syncing(env.log.end());
            }
            (b"PAUSED", ImportStage::WaitingForPause) => {
                let imported = env.sections.iter_mut().try_for_each(|section| {
                    section.import_slots(&summary.slots, args.get(3), env.cluster, env.log)
                });
                if let Err(error) = imported {
                    return fail(format!("The standby state of the slots cannot be read: {error}"));
                }
                env.actions.push(MigrationAction::RequestAcks);
                self.stage = ImportStage::Committing(env.log.end());
            }
            (b"FAILOVER-GRANTED", ImportStage::Complete | ImportStage::AwaitingOffer(_))
                if is_valkey == args.get(3).is_none() =>
            {
                self.stage = ImportStage::Granted;
                self.offer = args.get(3).map(Box::from);
            }
            _ => return fail("Unexpected state machine transition"),
        }
        Flow::Continue(())
    }
}
