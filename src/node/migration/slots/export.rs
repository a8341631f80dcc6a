//! The source of a migration: sends a snapshot of the slots and then their changes, pauses writes
//! until the target has all of them, and gives the slots away.

use std::io;

use base::io::net::Established;
use base::limits::SYNC_CHUNK_BYTES;
use base::numbers::parse_i64;
use base::resp::{Args, write_command};
use base::text::strerror;
use cluster::{Cluster, GiveOutcome, MigrationId, NodeId, SlotSet};
use storage::log::Log;
use storage::rdb::{WriteOptions, dump};

use super::changes::{Changes, FirstKey};
use super::handshake;
use super::pieces::Pieces;
use super::{
    Action, Env, Facts, Flow, HEARTBEAT_MS, Operation, Outcome, SlotMigrations, State, fail,
    message,
};
use crate::clients::{ClientId, Clients};
use crate::migration::handshake::Handshake;
use crate::replication::replica_output_limit;
use crate::snapshot::{self, Snapshots};

/// The connection gets further bytes of the snapshot while it has fewer unsent ones.
const WINDOW_BYTES: usize = 1024 * 1024;
/// Unused bandwidth is saved for this time, which is longer than the rest of an idle loop.
const BURST_MS: u64 = 200;
/// After FAILOVER-GRANTED, writes stay paused at least this long, as in Valkey.
const GRANT_MS: u64 = 2000;

const LOST: &str = "Connection lost to target. Check CLUSTER GETSLOTMIGRATIONS on the target node \
                    for more information.";

/// The bytes that all exports together may send now (`cluster-slot-migration-max-bandwidth`).
/// Changes use up bandwidth, but never wait for it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bandwidth {
    credit_bytes: i64,
    refilled_ms: u64,
}

impl Bandwidth {
    pub(super) fn refill(&mut self, env: &Env<'_>) {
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

#[allow(clippy::large_enum_variant, reason = "a node has few exports, and each is boxed")]
pub(super) enum Export {
    /// The job has not been polled yet, or this shard has yet to take the slots.
    Queued,
    Connecting(Handshake),
    /// The event loop must make the connection a client.
    Connected(Handshake),
    Open(Link),
    /// The slots are given. `is_sent` is whether the give has gone out on the connection.
    Given {
        client: ClientId,
        is_sent: bool,
    },
}

pub(super) struct Link {
    client: ClientId,
    stage: Stage,
    /// `None` before the snapshot.
    changes: Option<Changes>,
    /// The size of the snapshot, as soon as all of it is sent.
    snapshot_bytes: u64,
    /// How many of the sent bytes the target has run, as far as it has said so.
    confirmed_bytes: u64,
    /// The number of sent bytes in the last ACK.
    asked_bytes: u64,
    heartbeat_ms: u64,
}

enum Stage {
    WaitsToSnapshot,
    Snapshotting {
        pieces: Pieces,
        /// The keys and the bytes that the snapshot has so far.
        written: (u64, u64),
    },
    Streaming,
    /// The members of the shard must have the log up to this offset first. If they lagged, they
    /// would delay the commit of the give, and nobody would serve the slots meanwhile.
    WaitsToPause(u64),
    /// `is_granted` is whether the target has asked for the slots.
    Paused {
        since_ms: u64,
        until_ms: u64,
        is_granted: bool,
    },
}

impl SlotMigrations {
    /// Begins to send slots of this primary to another primary.
    pub fn begin_export(&mut self, id: MigrationId, target: NodeId, slots: SlotSet, env: &Env<'_>) {
        let facts = Facts::new(id, slots, [env.cluster.me().id, target], env);
        self.add(facts, State::Export(Box::new(Export::Queued)));
    }

    /// Begins an export for the planner, unless this node has changed since its report.
    pub fn begin_planned(
        &mut self,
        id: MigrationId,
        target: NodeId,
        slots: SlotSet,
        env: &Env<'_>,
    ) {
        let is_owner = !slots.is_empty() && env.cluster.slots().owns(env.cluster.myself(), &slots);
        if self.is_idle() && is_owner && super::check_start(env.cluster).is_ok() {
            let facts = Facts::new(id, slots, [env.cluster.me().id, target], env);
            self.add(Facts { is_planned: true, ..facts }, State::Export(Box::new(Export::Queued)));
        }
    }

    /// Begins an export that its target has asked for, or tells the target why not.
    pub fn on_export_request(
        &mut self,
        id: MigrationId,
        target: NodeId,
        slots: SlotSet,
        env: &mut Env<'_>,
    ) {
        let refusal = super::check_start(env.cluster).err().or_else(|| {
            let is_running = self.overlapping(Operation::Export, &slots).is_some();
            let is_owner = env.cluster.slots().owns(env.cluster.myself(), &slots);
            (is_running || !is_owner).then_some("The slots are moving or have moved elsewhere")
        });
        match refusal {
            Some(reason) => env.cluster.refuse_export(id, &target, reason),
            None => self.begin_export(id, target, slots, env),
        }
    }

    /// Returns a complete connection, which the caller makes a client.
    pub fn take_connection(&mut self) -> Option<(MigrationId, Established, Vec<u8>)> {
        self.running.iter_mut().find_map(|job| {
            let State::Export(export) = &mut job.state else { return None };
            match std::mem::replace(&mut **export, Export::Queued) {
                Export::Connected(handshake) => {
                    let (connection, input) = handshake.finish();
                    Some((job.facts.id, connection, input))
                }
                other => {
                    **export = other;
                    None
                }
            }
        })
    }

    /// Follows [`SlotMigrations::take_connection`]. `client` is `None` if the node had no room.
    pub fn on_connected(&mut self, id: MigrationId, client: Option<ClientId>, env: &mut Env<'_>) {
        self.step(env, |job, env| match (&mut job.state, client) {
            (State::Export(export), Some(client)) if job.facts.id == id => {
                // Valkey takes the snapshot only after an ACK.
                env.tell(client, &[b"ACK"]);
                **export = Export::Open(Link::new(client, env.now.ms()));
                Flow::Continue(())
            }
            (State::Export(_), None) if job.facts.id == id => fail(LOST),
            _ => Flow::Continue(()),
        });
    }

    /// Processes a command that a target has sent on the connection `client`.
    pub fn on_target_message(&mut self, client: ClientId, args: Args<'_>, env: &mut Env<'_>) {
        self.step(env, |job, env| match &mut job.state {
            State::Export(export) => match &mut **export {
                Export::Open(link) if link.client == client => {
                    link.on_message(&mut job.facts, args, env)
                }
                _ => Flow::Continue(()),
            },
            _ => Flow::Continue(()),
        });
    }

    /// Call this when a snapshot with [`snapshot::Purpose::Slots`] has ended.
    pub fn on_snapshot_end(&mut self, has_succeeded: bool, env: &mut Env<'_>) {
        self.step(env, |job, env| {
            if let State::Export(export) = &mut job.state
                && let Export::Open(Link { stage: Stage::Snapshotting { pieces, .. }, .. }) =
                    &mut **export
                && !std::mem::replace(&mut pieces.is_complete, true)
                && !has_succeeded
            {
                job.facts.check(env)?;
                return fail("Failed to perform snapshot");
            }
            Flow::Continue(())
        });
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.exports().filter_map(|it| if let Export::Open(link) = it { Some(link) } else { None })
    }

    /// Until when the writes of clients must wait, on the clock for timeouts.
    pub fn paused_until_ms(&self) -> Option<u64> {
        let until = |link: &Link| match link.stage {
            Stage::Paused { until_ms, .. } => Some(until_ms),
            _ => None,
        };
        self.links().filter_map(until).max()
    }

    /// The offset from which exports need the log.
    #[inline]
    pub fn needed_offset(&self) -> Option<u64> {
        self.links().filter_map(|link| Some(link.changes.as_ref()?.next)).min()
    }

    /// The memory of all that exports have not sent yet.
    pub fn unsent_bytes(&self, clients: &Clients) -> usize {
        self.exports().map(|export| export.unsent_bytes(clients)).sum()
    }
}

impl Export {
    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Export::Queued | Export::Connecting(_) | Export::Connected(_) => "connecting",
            Export::Open(link) => match link.stage {
                Stage::WaitsToSnapshot => "waiting-to-snapshot",
                Stage::Snapshotting { .. } => "snapshotting",
                Stage::Streaming => "replicating",
                Stage::WaitsToPause(_) => "waiting-to-pause",
                Stage::Paused { is_granted: false, .. } => "failover-paused",
                Stage::Paused { is_granted: true, .. } => "failover-granted",
            },
            Export::Given { .. } => "failover-granted",
        }
    }

    pub(super) fn obstacle(&self) -> &'static str {
        match self {
            Export::Open(Link { stage: Stage::WaitsToSnapshot, .. }) => {
                "Waits for a save, a rewrite, the snapshot of a replica or another migration"
            }
            Export::Open(Link { stage: Stage::Streaming, .. }) => {
                "Waits until the target and its replicas have the snapshot"
            }
            Export::Given { .. } => "Waits until the target has taken the slots",
            _ => "",
        }
    }

    pub(super) fn unsent_bytes(&self, clients: &Clients) -> usize {
        let Export::Open(link) = self else { return 0 };
        link.waiting_bytes() + link.output_bytes(clients)
    }

    /// A target that has been granted the slots may have taken them.
    pub(super) fn may_cancel(&self, facts: &Facts, cluster: &Cluster) -> bool {
        match self {
            Export::Open(Link { stage: Stage::Paused { is_granted: true, .. }, .. }) => {
                !cluster.nodes().knows_no_gives(&facts.target)
            }
            Export::Given { .. } => false,
            _ => true,
        }
    }

    pub(super) fn has_work(
        &self,
        left: Bandwidth,
        clients: &Clients,
        snapshots: &Snapshots,
    ) -> bool {
        let Export::Open(link @ Link { stage: Stage::Snapshotting { pieces, .. }, .. }) = self
        else {
            return false;
        };
        let may_send = left.credit_bytes > 0 && link.output_bytes(clients) < WINDOW_BYTES;
        may_send && pieces.can_pop(snapshots)
            || pieces.can_take_early(snapshots)
            || pieces.are_all_sent()
    }

    pub(super) fn poll(
        &mut self,
        facts: &mut Facts,
        first_key: FirstKey<'_>,
        bandwidth: &mut Bandwidth,
        env: &mut Env<'_>,
    ) -> Flow {
        if let Export::Given { client, is_sent } = self {
            if !*is_sent && let Some(give) = env.cluster.committed_give(&facts.slots) {
                env.tell(*client, &[b"FAILOVER-GRANTED", &give]);
                *is_sent = true;
            }
            return match env.cluster.slot_states().give_outcome(&facts.slots) {
                GiveOutcome::Open => Flow::Continue(()),
                GiveOutcome::Taken => Flow::Break(Outcome::Success),
                GiveOutcome::Returned => fail("The target has not taken the slots"),
            };
        }
        self.check_owner(facts, env.cluster)?;
        match self {
            Export::Queued => {
                facts.check(env)?;
                if env.cluster.slot_states().has_in_shard(&facts.slots) {
                    *self = Export::Connecting(handshake::begin(facts, env)?);
                    return self.poll(facts, first_key, bandwidth, env);
                }
            }
            Export::Connecting(handshake) => {
                facts.check(env)?;
                if handshake::poll(handshake, facts, env)?
                    && let Export::Connecting(handshake) = std::mem::replace(self, Export::Queued)
                {
                    facts.note_heard(env);
                    *self = Export::Connected(handshake);
                }
            }
            Export::Open(link) => {
                link.poll(facts, first_key, bandwidth, env)?;
                if link.gives(facts, env)? {
                    *self = Export::Given { client: link.client, is_sent: false };
                }
            }
            Export::Connected(_) | Export::Given { .. } => {}
        }
        Flow::Continue(())
    }

    fn check_owner(&self, facts: &Facts, cluster: &Cluster) -> Flow {
        // If the slots were away for a moment, the target would lack their changes from that time.
        let is_served =
            matches!(self, Export::Queued) || cluster.slot_states().has_in_shard(&facts.slots);
        if cluster.slots().owns(cluster.myself(), &facts.slots)
            && is_served
            && !cluster.role().is_recovering()
        {
            return Flow::Continue(());
        }
        let target = cluster.nodes().find(&facts.target);
        if !self.may_cancel(facts, cluster)
            && target.is_some_and(|it| cluster.slots().owns(it, &facts.slots))
        {
            return Flow::Break(Outcome::Success);
        }
        fail("Slots are no longer owned by myself")
    }

    /// Asserts that no change of the slots can miss the target.
    pub(super) fn check(&self, facts: &Facts, log: &Log, clients: &Clients) {
        let Export::Open(link) = self else { return };
        let sent = [link.snapshot_bytes, link.confirmed_bytes, link.asked_bytes, facts.bytes];
        assert!(sent.is_sorted(), "the target confirms only bytes that are sent");
        let has_begun = !matches!(link.stage, Stage::WaitsToSnapshot);
        assert_eq!(link.changes.is_some(), has_begun, "the changes begin with the snapshot");
        if let Some(Changes { next, .. }) = &link.changes {
            let is_kept = log.has_exports() && (log.start()..=log.end()).contains(next);
            assert!(is_kept, "the log has each unread change");
        }
        if let Stage::Paused { .. } = link.stage {
            assert!(clients.pause().mode().is_some(), "no client writes after PAUSED");
        }
    }

    /// Releases what an ending job holds.
    pub(super) fn stop(&mut self, facts: &Facts, outcome: &Outcome, env: &mut Env<'_>) {
        match self {
            Export::Open(Link { client, stage, .. }) => {
                if matches!(stage, Stage::Snapshotting { pieces, .. } if !pieces.is_complete) {
                    env.snapshots.cancel(env.keyspace);
                }
                env.actions.push(Action::Close(*client));
            }
            Export::Given { client, .. } => env.actions.push(Action::Close(*client)),
            Export::Queued | Export::Connecting(_) | Export::Connected(_) => {
                let reason =
                    if let Outcome::Failed(reason) = outcome { reason } else { "Cancelled" };
                env.cluster.refuse_export(facts.id, &facts.target, reason);
            }
        }
    }
}

impl Link {
    fn new(client: ClientId, heartbeat_ms: u64) -> Link {
        let (stage, changes) = (Stage::WaitsToSnapshot, None);
        let (snapshot_bytes, confirmed_bytes, asked_bytes) = (0, 0, 0);
        Link { client, stage, changes, snapshot_bytes, confirmed_bytes, asked_bytes, heartbeat_ms }
    }

    fn output_bytes(&self, clients: &Clients) -> usize {
        clients.by_id(self.client).map_or(0, |client| client.reply.output.pending())
    }

    /// The bytes that the connection has not got yet.
    fn waiting_bytes(&self) -> usize {
        let changes = self.changes.as_ref().map_or(0, |changes| changes.picked.pending());
        let Stage::Snapshotting { pieces, .. } = &self.stage else { return changes };
        changes + pieces.memory_bytes()
    }

    fn poll(
        &mut self,
        facts: &mut Facts,
        first_key: FirstKey<'_>,
        bandwidth: &mut Bandwidth,
        env: &mut Env<'_>,
    ) -> Flow {
        let (unsent_bytes, sent_bytes) = (self.output_bytes(env.clients), facts.bytes);
        if let Some(changes) = &mut self.changes {
            changes.pick(env.log, &facts.slots, first_key);
        }
        if let Stage::Paused { .. } = self.stage {
            return self.poll_pause(facts, env);
        }
        self.check(facts, env)?;
        match self.stage {
            Stage::WaitsToSnapshot => self.begin_snapshot(facts, env)?,
            Stage::Snapshotting { .. } => {
                if let Err(error) = self.send_snapshot(facts, bandwidth.credit_bytes, env) {
                    let words = strerror(&error);
                    return fail(format!("Can't keep the snapshot in a temporary file: {words}"));
                }
            }
            _ => {}
        }
        if matches!(self.stage, Stage::Streaming | Stage::WaitsToPause(_)) {
            self.send_changes(facts, env);
        }
        if let Stage::WaitsToPause(offset) = self.stage
            && env.cluster.role().is_committed(offset)
            && !env.holds.pause
        {
            self.pause_if_caught_up(facts, unsent_bytes, env);
        }
        // A command of the snapshot may be half sent. The snapshot itself is a sign of life.
        let is_due = env.now.ms() - self.heartbeat_ms >= HEARTBEAT_MS;
        if is_due && !matches!(self.stage, Stage::Snapshotting { .. }) {
            self.heartbeat_ms = env.now.ms();
            env.tell(self.client, &[b"ACK"]);
        }
        bandwidth.credit_bytes -= (facts.bytes - sent_bytes) as i64;
        Flow::Continue(())
    }

    fn check(&self, facts: &Facts, env: &Env<'_>) -> Flow {
        facts.check(env)?;
        if env.clients.token_of(self.client).is_none() {
            return fail(LOST);
        }
        let behind_bytes = match self.stage {
            // One piece may wait for bandwidth.
            Stage::Snapshotting { .. } => self.waiting_bytes().saturating_sub(SYNC_CHUNK_BYTES),
            // The connection may still have the end of the snapshot.
            _ => self.output_bytes(env.clients).min((facts.bytes - self.snapshot_bytes) as usize),
        };
        match replica_output_limit(env.config).hard_bytes {
            limit @ 1.. if behind_bytes as u64 > limit => {
                fail("Connection lost to target: the changes exceed client-output-buffer-limit")
            }
            _ => Flow::Continue(()),
        }
    }

    fn begin_snapshot(&mut self, facts: &mut Facts, env: &mut Env<'_>) -> Flow {
        let is_reserved = env.snapshots.is_reserved(env.now.seconds());
        if !env.snapshots.is_idle() || is_reserved || env.keyspace.is_in_snapshot() {
            return Flow::Continue(());
        }
        let Env { config, now, .. } = *env;
        let Env { keyspace, scripts, indexes, .. } = env;
        let parts = snapshot::Env { config, keyspace, scripts, indexes, cluster: None, now };
        if let Err(error) = env.snapshots.start_slots(facts.slots.clone(), parts) {
            return fail(format!("Failed to start snapshot: {}", strerror(&error)));
        }
        (facts.keys_total, facts.started_ms) = (facts.count_keys(env), now.ms());
        // Valkey ignores capabilities that it does not know.
        env.tell(self.client, &[b"CAPA", b"KEYS", facts.keys_total.to_string().as_bytes()]);
        // Clients load function libraries only on primaries that have slots.
        let target = env.cluster.nodes().find(&facts.target);
        let needs_libraries = target.is_some_and(|it| env.cluster.slots().count_of(it) == 0)
            && !env.cluster.nodes().knows_no_gives(&facts.target);
        if needs_libraries {
            self.send_libraries(facts, env);
        }
        self.changes = Some(Changes::begin(env.log, needs_libraries));
        self.stage = Stage::Snapshotting { pieces: Pieces::default(), written: (0, 0) };
        Flow::Continue(())
    }

    /// The planner's target gets exactly the libraries of this node, because its own are left from
    /// a former shard. An operator's target keeps its libraries of other names.
    fn send_libraries(&self, facts: &Facts, env: &mut Env<'_>) {
        let texts = env.scripts.library_texts();
        let renames = &env.config.startup.rename_commands;
        let is_renamed = renames.iter().any(|it| it.from.eq_ignore_ascii_case(b"function"));
        if texts.is_empty() && (!facts.is_planned || is_renamed) {
            return;
        }
        let (mut payload, mut request) = (Vec::new(), Vec::new());
        let options = WriteOptions { compress: env.config.rdbcompression };
        dump::write_libraries(&mut payload, texts.into_iter(), options);
        let policy: &[u8] = if facts.is_planned { b"FLUSH" } else { b"REPLACE" };
        write_command(&mut request, [b"FUNCTION", &b"RESTORE"[..], &payload, policy].into_iter());
        if let Some(client) = env.clients.by_id_mut(self.client) {
            client.reply.output.append(&request);
        }
    }

    fn send_snapshot(
        &mut self,
        facts: &mut Facts,
        credit_bytes: i64,
        env: &mut Env<'_>,
    ) -> io::Result<()> {
        let Stage::Snapshotting { pieces, written } = &mut self.stage else { return Ok(()) };
        let Some(client) = env.clients.by_id_mut(self.client) else { return Ok(()) };
        let (token, output) = (client.token, &mut client.reply.output);
        pieces.take_early(env.snapshots, env.config)?;
        let mut sent_bytes = 0;
        while let Ok(left @ 1..) = usize::try_from(credit_bytes - sent_bytes as i64)
            && output.pending() < WINDOW_BYTES
            && let Some(piece) = pieces.pop(left, env.snapshots)?
        {
            sent_bytes += piece.len();
            output.push_shared(piece);
        }
        facts.bytes += sent_bytes as u64;
        if !pieces.is_complete
            && let Some(progress) = env.snapshots.progress()
        {
            *written = (progress.keys_written, progress.streamed_bytes);
        }
        // The snapshot runs ahead of the connection, so only a part of its keys is sent.
        let (keys, bytes) = (u128::from(written.0), u128::from(written.1.max(facts.bytes).max(1)));
        facts.keys = (keys * u128::from(facts.bytes) / bytes) as u64;
        if pieces.are_all_sent() {
            output.append(&message(&[b"SNAPSHOT-EOF"]));
            (facts.keys, self.stage) = (facts.keys_total, Stage::Streaming);
            self.snapshot_bytes = facts.bytes;
            (self.confirmed_bytes, self.asked_bytes) = (facts.bytes, facts.bytes);
        }
        env.clients.list_for_writing(token);
        Ok(())
    }

    fn send_changes(&mut self, facts: &mut Facts, env: &mut Env<'_>) {
        let changes = self.changes.as_mut().expect("the snapshot has begun");
        if let Some(client) = env.clients.by_id_mut(self.client)
            && changes.picked.pending() > 0
        {
            facts.bytes += changes.picked.pending() as u64;
            client.reply.output.take_all(&mut changes.picked);
            let token = client.token;
            env.clients.list_for_writing(token);
        }
    }

    /// Pauses writes if the target needs little time for the rest. The buffers of the network hide
    /// much of the rest, so a target of this program is asked how far it is.
    fn pause_if_caught_up(&mut self, facts: &Facts, unsent_bytes: usize, env: &mut Env<'_>) {
        let config = env.config;
        let lag_bytes = facts.bytes - self.confirmed_bytes;
        let is_near = lag_bytes <= config.cluster_slot_migration_handoff_max_lag_bytes
            || env.cluster.nodes().knows_no_gives(&facts.target);
        let is_ready = usize::try_from(config.slot_migration_max_failover_repl_bytes)
            .map_or(true, |bytes_max| is_near && unsent_bytes <= bytes_max);
        if is_ready && env.may_move_slots() {
            log::info!(
                "Pausing writes (remaining_repl_size is {unsent_bytes}) to allow slot migration {} \
                 to end.",
                facts.id
            );
            let limit_ms = config.cluster_slot_migration_write_pause_timeout;
            let until_ms = env.now.ms() + limit_ms.min(2 * config.cluster_manual_failover_timeout);
            self.stage = Stage::Paused { since_ms: env.now.ms(), until_ms, is_granted: false };
            env.tell(self.client, &[b"PAUSED"]);
        } else if !is_near && self.asked_bytes == self.confirmed_bytes {
            self.asked_bytes = facts.bytes;
            env.tell(self.client, &[b"ACK", facts.bytes.to_string().as_bytes()]);
        }
    }

    fn poll_pause(&mut self, facts: &mut Facts, env: &Env<'_>) -> Flow {
        let Stage::Paused { since_ms, until_ms, is_granted } = self.stage else {
            unreachable!("writes are paused");
        };
        facts.pause_ms = env.now.ms() - since_ms;
        // Valkey closes the connection when it takes the slots.
        if !(is_granted && env.cluster.nodes().knows_no_gives(&facts.target)) {
            self.check(facts, env)?;
        }
        match env.now.ms() >= until_ms || self.waiting_bytes() > 0 {
            true if is_granted => fail("Unpaused before migration completed"),
            true => fail("Timed out before streaming completed"),
            false => Flow::Continue(()),
        }
    }

    /// Gives the slots to a target of this program that has asked for them, if this is the time.
    fn gives(&self, facts: &Facts, env: &mut Env<'_>) -> Flow<bool> {
        let is_due = matches!(self.stage, Stage::Paused { is_granted: true, .. })
            && !env.cluster.nodes().knows_no_gives(&facts.target)
            && !env.holds.failover
            && env.may_move_slots();
        let target = if is_due { env.cluster.nodes().find(&facts.target) } else { None };
        let Some(target) = target else { return Flow::Continue(false) };
        let has_read_all = self.changes.as_ref().is_some_and(|it| it.next == env.log.end());
        assert!(has_read_all && self.waiting_bytes() == 0, "the target has each change");
        let (cluster, env) = env.cluster_and_env();
        match cluster.give_slots(target, &facts.slots, env) {
            true => Flow::Continue(true),
            false => fail("Slots are no longer owned by myself"),
        }
    }

    fn on_message(&mut self, facts: &mut Facts, args: Args<'_>, env: &mut Env<'_>) -> Flow {
        facts.note_heard(env);
        let word = args.get(2).unwrap_or_default().to_ascii_uppercase();
        match (&word[..], &mut self.stage) {
            (b"ACK", _) => {
                let is_answer = args.get(3).and_then(parse_i64) == Some(self.asked_bytes as i64);
                self.confirmed_bytes =
                    if is_answer { self.asked_bytes } else { self.confirmed_bytes };
            }
            (b"REQUEST-PAUSE", Stage::Streaming) => {
                env.actions.push(Action::RequestAcks);
                self.stage = Stage::WaitsToPause(env.log.end());
            }
            (b"REQUEST-FAILOVER", Stage::Paused { is_granted: false, .. }) => {
                facts.check(env)?;
                self.poll_pause(facts, env)?;
                self.grant(facts, env);
            }
            _ => return fail("Unexpected state machine transition"),
        }
        Flow::Continue(())
    }

    fn grant(&mut self, facts: &Facts, env: &mut Env<'_>) {
        if let Stage::Paused { until_ms, is_granted, .. } = &mut self.stage {
            (*until_ms, *is_granted) = ((*until_ms).max(env.now.ms() + GRANT_MS), true);
        }
        if env.cluster.nodes().knows_no_gives(&facts.target) {
            env.tell(self.client, &[b"FAILOVER-GRANTED"]);
        }
    }
}
