//! Follows the log from the start of a snapshot, and picks out the commands for the migrating
//! slots. MULTI and EXEC are dropped, because no client sees the target's keys until all have
//! arrived.

use base::resp::{Args, Output, write_command};
use cluster::SlotSet;
use storage::keyspace::Sharding;
use storage::log::{Log, write_select};

use crate::replication::LogParser;

/// Returns the index of a key that a logged command changes. In a cluster, all keys of a command
/// have the same slot.
pub type FirstKey<'a> = &'a dyn Fn(Args<'_>) -> Option<usize>;

/// An export's cursor in the log (the replication stream), and the commands that it has picked.
#[derive(Default)]
pub(super) struct SlotChanges {
    /// The offset of the first unread byte of the log.
    pub(super) next: u64,
    parser: LogParser,
    /// The database that `picked` has selected.
    picked_db: Option<usize>,
    sharding: Sharding,
    /// Whether the changes of function libraries are picked, too.
    picks_libraries: bool,
    /// The commands that the target does not have yet.
    pub(super) picked: Output,
}

impl SlotChanges {
    /// Starts at the end of the log. Forces a SELECT, so that the next command's database is known.
    pub(super) fn begin(log: &mut Log, picks_libraries: bool) -> SlotChanges {
        log.force_select();
        SlotChanges {
            next: log.end(),
            sharding: log.sharding(),
            picks_libraries,
            ..SlotChanges::default()
        }
    }

    /// Reads the log to its end.
    pub(super) fn pick(&mut self, log: &Log, slots: &SlotSet, first_key: FirstKey<'_>) {
        let mut block = [&[][..]];
        while log.slices(self.next, &mut block) > 0 {
            let [block] = block;
            self.next += block.len() as u64;
            self.parser.push(block);
            self.pick_complete_commands(slots, first_key);
        }
    }

    fn pick_complete_commands(&mut self, slots: &SlotSet, first_key: FirstKey<'_>) {
        while let Some(command) = self.parser.next_command().expect("a primary's log is valid") {
            let slot_of = |index| self.sharding.slot_of(command.db, command.args.at(index));
            if self.picks_libraries && command.is("FUNCTION") {
                self.picked.append(&idempotent(command.args));
            } else if first_key(command.args).is_some_and(|index| slots.contains(slot_of(index))) {
                if self.picked_db.replace(command.db) != Some(command.db) {
                    write_select(self.picked.tail(), command.db, self.sharding);
                }
                self.picked.append(command.bytes);
            }
        }
    }
}

/// Encodes a FUNCTION command so that it also succeeds on a target that already has the change,
/// since several sources may send the same one.
fn idempotent(args: Args<'_>) -> Vec<u8> {
    let mut words: Vec<&[u8]> = args.iter_from(0).collect();
    let is = |index, word: &[u8]| args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    if is(1, b"LOAD") {
        words.insert(2, b"REPLACE");
    } else if is(1, b"RESTORE") && !is(3, b"FLUSH") {
        words.splice(3.., [&b"REPLACE"[..]]);
    }

    let mut command = Vec::new();
    write_command(&mut command, words.into_iter());
    command
}
