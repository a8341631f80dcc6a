//! The target of a migration. The source's connection is a client with the flag `IMPORTER`. Its
//! commands pass the gates and reach the log like those of any client. This file follows the steps
//! of the migration, and waits until the keys are safe before it asks for the next one.

use base::numbers::parse_i64;
use base::resp::Args;
use base::slots::Slot;
use cluster::{Cluster, MigrationId, NodeIndex, SlotSet};

use super::{
    Action, Env, Facts, Flow, HEARTBEAT_MS, Job, Outcome, SlotMigrations, State, fail, message,
};
use crate::clients::{Client, ClientId};

/// How often the keys are counted for the status commands.
const COUNT_MS: u64 = 100;
/// The connection may bring the give this much later than the bus. Nobody serves the slots
/// meanwhile.
const GIVE_MS: u64 = 1000;

const LOST: &str = "Connection lost to source. Check CLUSTER GETSLOTMIGRATIONS on the source node \
                    for more information.";

pub(super) enum Import {
    /// This node has asked the source to begin.
    Requested,
    Open(Link),
    /// This replica only knows that its primary imports the slots.
    OnPrimary,
}

pub(super) struct Link {
    client: ClientId,
    stage: Stage,
    heartbeat_ms: u64,
    counted_ms: u64,
    /// The argument of FAILOVER-GRANTED. A source of another program sends none.
    give: Option<Box<[u8]>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The client is blocked until older keys of the slots are released and removed.
    Clearing,
    Receiving,
    /// The snapshot ends at this offset of the log, and must reach the replicas and the disk.
    Syncing(u64),
    WaitsForPause,
    /// All changes end at this offset of the log, and must reach the replicas.
    Committing(u64),
    Complete,
    /// The bus has brought the give at this time, on the clock for timeouts.
    AwaitsGive(u64),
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
        env: &mut Env<'_>,
    ) {
        env.cluster.ask_for_export(id, source, slots.clone());
        let ends = [env.cluster.nodes()[source].id, env.cluster.me().id];
        self.add(Facts::new(id, slots, ends, env), State::Import(Import::Requested));
    }

    /// The source does not send the slots that this node has asked for.
    pub fn on_export_refusal(&mut self, id: MigrationId, reason: &str, env: &mut Env<'_>) {
        let is_requested = |job: &Job| matches!(job.state, State::Import(Import::Requested));
        self.fail(|job| job.facts.id == id && is_requested(job), reason, env);
    }

    /// Whether another import than the requested one with this ID has one of these slots.
    pub fn is_importing_other(&self, id: MigrationId, slots: &SlotSet) -> bool {
        self.imports().any(|(facts, import)| match import {
            Import::Requested if facts.id == id => facts.slots != *slots,
            _ => facts.id == id || facts.slots.intersects(slots),
        })
    }

    /// Begins to receive slots on the connection `client`, which must be blocked.
    pub fn begin_import(
        &mut self,
        id: MigrationId,
        source: NodeIndex,
        slots: SlotSet,
        client: ClientId,
        env: &mut Env<'_>,
    ) {
        let (stage, heartbeat_ms) = (Stage::Clearing, env.now.ms());
        let state = State::Import(Import::Open(Link {
            client,
            stage,
            heartbeat_ms,
            counted_ms: 0,
            give: None,
        }));
        let facts =
            Facts::new(id, slots, [env.cluster.nodes()[source].id, env.cluster.me().id], env);
        let is_requested =
            |job: &&mut Job| job.facts.id == id && matches!(job.state, State::Import(_));
        match self.running.iter_mut().find(is_requested) {
            Some(job) => {
                (job.facts, job.state) =
                    (Facts { created_ms: job.facts.created_ms, ..facts }, state)
            }
            None => self.add(facts, state),
        }
        self.trim.restart();
    }

    /// Whether the source at the connection `client` may change the keys of a slot.
    #[inline]
    pub fn receives(&self, client: ClientId, slot: Slot) -> bool {
        self.imports().any(|(facts, import)| match import {
            Import::Open(link) if link.client == client => {
                let has_changes = matches!(
                    link.stage,
                    Stage::Receiving | Stage::Syncing(_) | Stage::WaitsForPause
                );
                has_changes && facts.slots.contains(slot)
            }
            _ => false,
        })
    }

    /// Ends the import whose source is `client`.
    pub fn fail_import(&mut self, client: ClientId, reason: &str, env: &mut Env<'_>) {
        let has_client = |job: &Job| match &job.state {
            State::Import(Import::Open(link)) => link.client == client,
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
    pub fn on_source_message(&mut self, client: &mut Client, args: Args<'_>, env: &mut Env<'_>) {
        self.step(env, |job, env| match &mut job.state {
            State::Import(Import::Open(link)) if link.client == client.id => {
                link.on_message(&mut job.facts, client, args, env)
            }
            _ => Flow::Continue(()),
        });
    }

    /// Lists the imports of this replica's primary.
    pub fn follow_imports(&mut self, env: &Env<'_>) {
        let Some(primary) = env.cluster.me().replica_of else { return };
        for import in env.cluster.slot_states().imports() {
            let is_known = self.running().any(|job| job.facts.id == import.id);
            if !is_known && !env.cluster.slot_states().has_in_shard(&import.slots) {
                let ends = [import.source, env.cluster.nodes()[primary].id];
                let facts = Facts::new(import.id, import.slots.clone(), ends, env);
                self.add(facts, State::Import(Import::OnPrimary));
            }
        }
    }

    /// The slots of the imports that wait until the slots are empty.
    pub(super) fn clearing_slots(&self) -> impl Iterator<Item = &SlotSet> {
        let clears =
            |import: &Import| matches!(import, Import::Open(it) if it.stage == Stage::Clearing);
        self.imports().filter(move |(_, import)| clears(import)).map(|(facts, _)| &facts.slots)
    }
}

impl Import {
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Import::Requested => "waiting-for-ack",
            Import::Open(link) => match link.stage {
                Stage::Clearing | Stage::Receiving | Stage::Syncing(_) => "receiving-snapshot",
                Stage::WaitsForPause | Stage::Committing(_) => "waiting-for-paused",
                Stage::Complete | Stage::AwaitsGive(_) => "failover-requested",
                Stage::Granted => "failover-granted",
            },
            Import::OnPrimary => "occurring-on-primary",
        }
    }

    /// A source of another program cannot be refused after this node has asked for the slots.
    pub(super) fn may_cancel(&self, facts: &Facts, cluster: &Cluster) -> bool {
        match self {
            Import::Requested => true,
            Import::Open(link) => {
                let is_given = matches!(link.stage, Stage::AwaitsGive(_) | Stage::Granted);
                !is_given && !cluster.slot_states().has_in_shard(&facts.slots)
            }
            Import::OnPrimary => false,
        }
    }

    pub(super) fn poll(&mut self, facts: &mut Facts, env: &mut Env<'_>) -> Flow {
        if let Import::Open(Link { stage: Stage::Granted, give, .. }) = self
            && !env.holds.failover
        {
            facts.check(env)?;
            let (cluster, env) = env.cluster_and_env();
            if cluster.take_slots(facts.id, give.as_deref(), env)
                && !cluster.slot_states().has_in_shard(&facts.slots)
            {
                return fail("Slots are no longer owned by source node");
            }
        }
        if env.cluster.slot_states().has_in_shard(&facts.slots) {
            facts.keys = facts.count_keys(env);
            return Flow::Break(Outcome::Success);
        }
        if env.cluster.me().is_replica() && matches!(self, Import::Open(_)) {
            self.stop(facts, env);
            *self = Import::OnPrimary;
        }
        match self {
            Import::Requested => facts.check(env),
            Import::Open(link) => link.poll(facts, env),
            Import::OnPrimary => poll_on_replica(facts, env.cluster),
        }
    }

    /// Releases what an ending job holds. The cluster then drops the import, and so its keys.
    pub(super) fn stop(&self, facts: &Facts, env: &mut Env<'_>) {
        if let Import::Open(link) = self {
            env.cluster.close_import(facts.id);
            env.actions.push(Action::Close(link.client));
        }
    }
}

/// Hides the slots. Returns false while older keys of the slots are in the way.
fn open_import(facts: &Facts, env: &mut Env<'_>) -> Flow<bool> {
    let import = cluster::Import { id: facts.id, source: facts.source, slots: facts.slots.clone() };
    let (cluster, env) = env.cluster_and_env();
    cluster.open_import(import, env).map_or_else(fail, Flow::Continue)
}

fn poll_on_replica(facts: &Facts, cluster: &Cluster) -> Flow {
    let primary = cluster.me().replica_of.map(|primary| cluster.nodes()[primary].id);
    if cluster.slot_states().imports().iter().any(|import| import.id == facts.id) {
        Flow::Continue(())
    } else if cluster.nodes().knows_no_gives(&facts.target)
        && !cluster.slot_states().hidden_slots().intersects(&facts.slots)
    {
        // A primary of Valkey reports the success before its heartbeat claims the slots.
        Flow::Break(Outcome::Success)
    } else if primary == Some(facts.target) {
        fail("The import has ended on the primary")
    } else {
        fail("A failover occurred during slot import")
    }
}

impl Link {
    fn poll(&mut self, facts: &mut Facts, env: &mut Env<'_>) -> Flow {
        self.check(facts, env)?;
        let synced = env.synced.unwrap_or(u64::MAX);
        match self.stage {
            Stage::Clearing if open_import(facts, env)? => {
                env.clients.set_blocked_by_id(self.client, None);
                env.actions.push(Action::Resume(self.client));
                self.stage = Stage::Receiving;
            }
            Stage::Syncing(offset) if env.replicated.min(synced) >= offset => {
                env.tell(self.client, &[b"REQUEST-PAUSE"]);
                self.stage = Stage::WaitsForPause;
            }
            // The message is held until the append-only file has the changes (`durability`).
            Stage::Committing(offset) if env.replicated >= offset => {
                env.tell(self.client, &[b"REQUEST-FAILOVER"]);
                self.stage = Stage::Complete;
            }
            Stage::Complete if env.cluster.slots().owns(env.cluster.myself(), &facts.slots) => {
                self.stage = Stage::AwaitsGive(env.now.ms());
            }
            Stage::AwaitsGive(since_ms) if env.now.ms() - since_ms > GIVE_MS => return fail(LOST),
            _ => {}
        }
        if env.now.ms() - self.heartbeat_ms >= HEARTBEAT_MS {
            self.heartbeat_ms = env.now.ms();
            env.tell(self.client, &[b"ACK"]);
        }
        if env.now.ms() - self.counted_ms >= COUNT_MS {
            (self.counted_ms, facts.keys) = (env.now.ms(), facts.count_keys(env));
        }
        Flow::Continue(())
    }

    fn check(&self, facts: &mut Facts, env: &Env<'_>) -> Flow {
        let received = env.clients.by_id(self.client).map(|client| client.traffic.input_bytes);
        if let Some(bytes) = received.filter(|&bytes| bytes > facts.bytes) {
            facts.bytes = bytes;
            facts.note_heard(env);
        }
        facts.check(env)?;
        let source = env.cluster.nodes().find(&facts.source);
        let is_complete =
            matches!(self.stage, Stage::Complete | Stage::AwaitsGive(_) | Stage::Granted);
        let is_given = is_complete && env.cluster.slots().owns(env.cluster.myself(), &facts.slots);
        if received.is_none() {
            fail(LOST)
        } else if !is_given && !source.is_some_and(|it| env.cluster.slots().owns(it, &facts.slots))
        {
            fail("Slots are no longer owned by source node")
        } else if self.stage != Stage::Clearing && !env.cluster.slot_states().is_receiving(facts.id)
        {
            fail("A failover occurred during slot import")
        } else {
            Flow::Continue(())
        }
    }

    fn on_message(
        &mut self,
        facts: &mut Facts,
        client: &mut Client,
        args: Args<'_>,
        env: &mut Env<'_>,
    ) -> Flow {
        let is_foreign = env.cluster.nodes().knows_no_gives(&facts.source);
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
                    (facts.keys_total, facts.started_ms) = (keys, env.now.ms());
                }
            }
            (b"SNAPSHOT-EOF", Stage::Receiving) => {
                env.actions.push(Action::RequestAcks);
                self.stage = Stage::Syncing(env.log.end());
            }
            (b"PAUSED", Stage::WaitsForPause) => {
                env.actions.push(Action::RequestAcks);
                self.stage = Stage::Committing(env.log.end());
            }
            (b"FAILOVER-GRANTED", Stage::Complete | Stage::AwaitsGive(_))
                if is_foreign == args.get(3).is_none() =>
            {
                (self.stage, self.give) = (Stage::Granted, args.get(3).map(Box::from));
            }
            _ => return fail("Unexpected state machine transition"),
        }
        Flow::Continue(())
    }
}
