//! Follows the log from the start of a snapshot, and picks out the commands for the migrating
//! slots. MULTI and EXEC are dropped, because no client sees the target's keys until all have
//! arrived.

use base::limits::PIPELINE_BATCH;
use base::numbers::parse_i64;
use base::resp::request::{Parser, RequestBatch, RequestLimits, RequestSender};
use base::resp::{Args, Output, write_command};
use cluster::SlotSet;
use storage::keyspace::Sharding;
use storage::log::{Log, write_select};

/// Returns the index of a key that a logged command changes. In a cluster, all keys of a command
/// have the same slot.
pub type FirstKey<'a> = &'a dyn Fn(Args<'_>) -> Option<usize>;

const LIMITS: RequestLimits =
    RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true, sender: RequestSender::Primary };

/// An export's cursor in the log (the replication stream), and the commands that it has picked.
#[derive(Default)]
pub(super) struct SlotChanges {
    /// The offset of the first unread byte of the log.
    pub(super) next: u64,
    /// The beginning of a command that continues in the next block of the log.
    partial: Vec<u8>,
    parser: Parser,
    batch: RequestBatch,
    /// The databases that the log and `picked` have selected.
    log_db: usize,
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
            let mut partial = std::mem::take(&mut self.partial);
            self.next += block.len() as u64;
            if !partial.is_empty() {
                partial.extend_from_slice(block);
            }

            let input = if partial.is_empty() { block } else { &partial };
            // Keep the incomplete command at the end. If nothing was consumed, reuse the buffer, so
            // that a large command is not copied again for every block.
            match self.pick_from(input, slots, first_key) {
                0 if !partial.is_empty() => self.partial = partial,
                count => self.partial = input[count..].to_vec(),
            }
        }
    }

    /// Picks from the complete commands at the start of `input`, and returns their length in bytes.
    fn pick_from(&mut self, input: &[u8], slots: &SlotSet, first_key: FirstKey<'_>) -> usize {
        let mut consumed = 0;
        loop {
            let input = &input[consumed..];
            let batch = &mut self.batch;
            let parsed = self.parser.parse(input, &LIMITS, batch, PIPELINE_BATCH);
            let progress = parsed.expect("a primary's log has only its own commands");

            let mut start = 0;
            for index in 0..batch.len() {
                let args = batch.args(index, input);
                let bytes = &input[start..batch.end(index)];
                start = batch.end(index);
                if args.at(0).eq_ignore_ascii_case(b"SELECT") {
                    self.log_db = args.get(1).and_then(parse_i64).unwrap_or(0) as usize;
                } else if self.picks_libraries && args.at(0).eq_ignore_ascii_case(b"FUNCTION") {
                    self.picked.append(&idempotent(args));
                } else if first_key(args).is_some_and(|key_index| {
                    slots.contains(self.sharding.slot_of(self.log_db, args.at(key_index)))
                }) {
                    if self.picked_db.replace(self.log_db) != Some(self.log_db) {
                        write_select(self.picked.tail(), self.log_db, self.sharding);
                    }
                    self.picked.append(bytes);
                }
            }

            consumed += progress.consumed;
            if progress.starved {
                return consumed;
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
