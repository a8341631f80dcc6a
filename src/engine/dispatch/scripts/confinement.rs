//! Confines a script in a sharded database of the standalone port to the slot of its declared keys.
//!
//! Redis Cluster lets a script use any key that happens to be on its node, and fails at the first
//! one that is not. An application that was written for a single server would then pass its tests,
//! and be left with half a result after a slot has moved. Here, the outcome depends only on the
//! names of the keys. Those are not known before the script runs, so a script that leaves its slot
//! is aborted, and its writes are rolled back (`undo.rs`).

use base::resp::{Args, Error};
use base::slots::Slot;
use clients::Client;

use super::undo::UndoLog;
use crate::core::Core;
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::{keyspec, proxy, saving};

/// The state of one confined script.
pub(super) struct Confinement {
    /// `None` if the script has declared no key, and therefore may not use any.
    slot: Option<Slot>,
    pub undo: UndoLog,
    /// Why the script is aborted. This becomes its reply, even if it uses `pcall`.
    pub abort: Option<Error>,
}

impl Confinement {
    /// Returns `None` if the scripts of this client follow the rules of Redis.
    #[inline]
    pub fn of(core: &Core, client: &Client, slot: Option<Slot>) -> Option<Confinement> {
        if !client.is_proxy_client() || core.keyspace.slot_of_db(client.db).is_some() {
            return None;
        }
        Some(Confinement { slot, undo: UndoLog::default(), abort: None })
    }

    /// Call this before the gates, whose verdict depends on which slots this node has.
    pub fn check(&mut self, core: &Core, command: &Command, args: Args<'_>) -> Result<(), Error> {
        if self.abort.is_none()
            && command.arity_fits(args.len())
            && self.leaves_slot(core, command, args)
        {
            let way_out = proxy::unsharded_advice(core);
            self.abort = Some(Error::Custom(
                format!(
                    "CROSSSLOT Script attempted to access a key outside the slot of its declared \
                 keys. Its writes are undone. Declare a key and give all keys its hash tag, \
                 or {way_out}"
                )
                .into(),
            ));
        }
        self.abort.clone().map_or(Ok(()), Err)
    }

    fn leaves_slot(&self, core: &Core, command: &Command, args: Args<'_>) -> bool {
        if let Some(db) = saving::selected_db(core, command, args) {
            return core.keyspace.sharding().is_unsharded(db);
        }

        let is_elsewhere = |index| Some(Slot::of_key(args.at(index))) != self.slot;
        !command.is_routed_by_channels() && keyspec::routed(command, args).any(is_elsewhere)
    }

    /// Call this if a gate has refused a command. During a key-by-key migration, even a key of the
    /// script's own slot can be on another node.
    pub fn note_refusal(&mut self, error: &Error) {
        if matches!(error, Error::Ask(_) | Error::TryAgain) {
            self.abort = Some(Error::TryAgain);
        }
    }

    /// Call this before a command that has passed the gates.
    pub fn prepare(
        &mut self,
        core: &mut Core,
        db: usize,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), Error> {
        if command.flags.contains(Flags::WRITE) {
            self.abort = self.undo.before_write(core, db, command, args).err();
        }
        self.abort.clone().map_or(Ok(()), Err)
    }
}
