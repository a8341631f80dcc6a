//! How this node writes to the slot map: it starts and stops doing so with its role, and executes
//! the commands of operators (`admin/slots.rs`) and of atomic migrations (`moves.rs`).
//!
//! The *slot map* is the versioned record of which shard owns each slot (`consensus::slot_map`),
//! and the *log* is the replication stream. A *mixed* cluster includes Redis or Valkey nodes.

use base::rng::Rng;
use base::slots::all_slots;
use consensus::slot_map::{CopyState, Leftovers, ShardRoute, SlotCommand, SlotRefusal, Slots};

use crate::protocol::entries::{ShardLogEntries, ShardLogEntry};
use crate::protocol::ownership::SlotContext;
use crate::protocol::slot_states::{to_set, to_slots};
use crate::protocol::{Env, InFlightKeys, ShardId, SlotImport, SlotSet, SlotStates};

/// In a mixed cluster, a node announces nothing for this many cron runs after ADDSLOTS.
const QUIET_TICKS: u8 = 10;

/// Executes commands of the slot map. Its public methods are the steps of an atomic migration.
pub struct SlotWriter<'a> {
    pub(super) cx: SlotContext<'a>,
    pub(super) entries: &'a mut ShardLogEntries,
    pub(super) rng: &'a mut Rng,
}

impl SlotWriter<'_> {
    /// Keeps the slot map in step with the role: it may write new versions exactly while this node
    /// is a primary that writes its own log.
    pub(super) fn follow_role(&mut self, env: Env) {
        let has_own_log =
            self.cx.ownership.is_loaded && !env.copied.is_loading && !env.copied.is_copy;
        let leads = has_own_log && self.cx.role.leads() && self.cx.role.has_own_log();
        let term =
            leads.then(|| self.cx.leaders.term_epoch_of(self.cx.myself(), &self.cx.peers.nodes));
        self.cx.ownership.has_had_role |= self.cx.me().is_replica();
        if term == self.cx.slot_states.led_term() {
            return;
        }

        self.cx.change_slots(SlotStates::step_down);
        let known = self.cx.slot_states.map().terms().of(self.cx.me().shard);
        let Some(term) = term.filter(|&term| term >= known) else { return };

        if self.cx.slot_states.shard_of_stray_log().is_some() {
            *self.cx.in_flight = InFlightKeys::default();
        }

        let is_start = !std::mem::replace(&mut self.cx.ownership.has_had_role, true);
        let has_old_files = is_start && self.has_files_of_former_shard();
        if has_old_files {
            log::info!(
                "The data files are from a shard that this node has left. Deleting its keys"
            );
            self.cx.discard_leftovers(Leftovers::Abandoned, env);
        }

        let nonce = self.rng.next_u64();
        self.cx.with_slot_map(env, |states, facts| states.lead(term, nonce, facts));
        self.log_imports();
        if !has_old_files {
            self.account_for_keys(is_start && !self.cx.role.has_members(), env);
        }
    }

    /// Executes a slot map command for all of `slots` or, on an error, for none of them.
    pub(super) fn execute(
        &mut self,
        command: SlotCommand<ShardId>,
        slots: &Slots,
        env: Env,
    ) -> Result<(), SlotRefusal> {
        self.follow_role(env);

        // `redis-cli --cluster fix` sends ADDSLOTS and BUMPEPOCH to this node, and then DELSLOTS to
        // the former owner. If that is a Redis node and hears of the claim in between, it deletes
        // its keys. All announcements must pause, because each one carries every claim, and the
        // new epoch would trigger one for the other slots.
        if command == SlotCommand::AddSlots && self.cx.leaders.is_mixed() {
            self.cx.ownership.quiet_ticks = QUIET_TICKS;
        }

        self.cx.with_slot_map(env, |states, facts| {
            states.note_trimmed(facts);
            states.execute(command, slots, facts)
        })
    }

    /// Handles keys in slots that this new primary neither owns nor imports (Redis:
    /// verifyClusterConfigWithData). They may not exist anywhere else, so their slots are marked as
    /// importing from the owner, which lets redis-cli move them.
    ///
    /// At startup, the node also assigns to itself the unassigned slots that have keys. That would
    /// be unsafe after a failover, because such a slot may have an owner that this node has not
    /// heard of yet.
    fn account_for_keys(&mut self, is_start: bool, env: Env) {
        // The keys of a failover group belong to no slot, and a new node gets its slots when the
        // cluster is bootstrapped.
        if self.cx.settings.is_group()
            || self.cx.peers.is_new(self.cx.settings, self.cx.routing)
            || env.keys.is_empty()
        {
            return;
        }
        if is_start
            && self.entries.has_keys_of_unknown_age(
                env.keys,
                self.cx.peers,
                self.cx.routing,
                self.cx.settings,
            )
        {
            log::warn!(
                "The data files have keys, but nodes.conf gives this node no slots. Another node \
                 may have newer data, so this node serves none of the keys, and deletes none. If \
                 nodes.conf was lost, use FLUSHALL, CLUSTER MEET and CLUSTER REPLICATE. To serve \
                 the keys as they are, use CLUSTER ADDSLOTSRANGE."
            );
            return;
        }

        let with_keys: SlotSet =
            all_slots().filter(|&slot| env.keys.keys_in_slot(slot) > 0).collect();
        let statuses = self.cx.slot_states.statuses(&to_slots(&with_keys));
        for (span, status) in statuses.iter() {
            if status.keys != CopyState::Unversioned {
                continue;
            }

            let slots = Slots::from(span);
            let shown = to_set(&slots);
            let result = match status.route {
                ShardRoute::Remote(owner) => {
                    log::info!("I have keys for slots {shown}, which another node owns: importing");
                    self.execute(SlotCommand::SetImporting(owner), &slots, env)
                }
                ShardRoute::Unassigned if is_start && status.newest.is_none() => {
                    log::info!("I have keys for unassigned slots {shown}: taking them");
                    self.execute(SlotCommand::AddSlots, &slots, env)
                }
                _ => Ok(()),
            };
            result.expect("the slots have no copy and no migration");
        }
    }

    /// Whether the data files are from a shard that this node has left. This can happen because
    /// nodes.conf records the new shard before the former shard's keys are gone from the data
    /// files.
    fn has_files_of_former_shard(&self) -> bool {
        let shard = self.cx.slot_states.shard_of_stray_log();
        shard.is_some_and(|shard| self.cx.ownership.former_shards.contains(&shard))
    }

    /// Changes the list of running imports and, on a primary, logs the new list.
    pub(super) fn change_imports(&mut self, change: impl FnOnce(&mut Vec<SlotImport>)) {
        let mut imports = self.cx.slot_states.imports().to_vec();
        change(&mut imports);
        self.cx.change_slots(|states| states.set_imports(imports));
        self.log_imports();
    }

    /// On a primary, queues an entry that tells the replicas which imports are running.
    fn log_imports(&mut self) {
        if self.cx.slot_states.led_term().is_some() {
            self.entries.queue_entry(ShardLogEntry::Imports {
                imports: self.cx.slot_states.imports().to_vec(),
            });
        }
    }
}
