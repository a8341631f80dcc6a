//! Reads the log from the moment of a snapshot on, and keeps the commands for some slots. MULTI and
//! EXEC are left out, because no client sees the target's keys before all have arrived.

use base::limits::PIPELINE_BATCH;
use base::numbers::parse_i64;
use base::resp::request::{Batch, Limits, Parser, Sender};
use base::resp::{Args, Output, write_command};
use cluster::SlotSet;
use storage::keyspace::Sharding;
use storage::log::{Log, write_select};

/// Returns the index of a key that a logged command changes. In a cluster, all keys of a command
/// have the same slot.
pub type FirstKey<'a> = &'a dyn Fn(Args<'_>) -> Option<usize>;

const LIMITS: Limits =
    Limits { bulk_bytes_max: i64::MAX, authenticated: true, sender: Sender::Primary };

#[derive(Default)]
pub(super) struct Changes {
    /// The offset of the first byte of the log that is not read.
    pub(super) next: u64,
    /// The beginning of a command that continues in the next block of the log.
    begun: Vec<u8>,
    parser: Parser,
    batch: Batch,
    /// The databases that the log and `picked` have selected.
    log_db: usize,
    picked_db: Option<usize>,
    sharding: Sharding,
    /// Whether the changes of function libraries are picked, too.
    picks_libraries: bool,
    /// The commands that the target does not have yet.
    pub(super) picked: Output,
}

impl Changes {
    pub(super) fn begin(log: &mut Log, picks_libraries: bool) -> Changes {
        log.select_again();
        Changes { next: log.end(), sharding: log.sharding(), picks_libraries, ..Changes::default() }
    }

    /// Reads the log to its end.
    pub(super) fn pick(&mut self, log: &Log, slots: &SlotSet, first_key: FirstKey<'_>) {
        let mut block = [&[][..]];
        while log.slices(self.next, &mut block) > 0 {
            let ([block], mut begun) = (block, std::mem::take(&mut self.begun));
            self.next += block.len() as u64;
            if !begun.is_empty() {
                begun.extend_from_slice(block);
            }
            let input = if begun.is_empty() { block } else { &begun };
            match self.pick_from(input, slots, first_key) {
                0 if !begun.is_empty() => self.begun = begun,
                count => self.begun = input[count..].to_vec(),
            }
        }
    }

    /// Returns the number of bytes in the whole commands at the start of `input`.
    fn pick_from(&mut self, input: &[u8], slots: &SlotSet, first_key: FirstKey<'_>) -> usize {
        let mut count = 0;
        loop {
            let (input, batch) = (&input[count..], &mut self.batch);
            let parsed = self.parser.parse(input, &LIMITS, batch, PIPELINE_BATCH);
            let progress = parsed.expect("a primary's log has only its own commands");
            let mut start = 0;
            for index in 0..batch.len() {
                let (args, bytes) = (batch.args(index, input), &input[start..batch.end(index)]);
                start = batch.end(index);
                if args.at(0).eq_ignore_ascii_case(b"SELECT") {
                    self.log_db = args.get(1).and_then(parse_i64).unwrap_or(0) as usize;
                } else if self.picks_libraries && args.at(0).eq_ignore_ascii_case(b"FUNCTION") {
                    self.picked.append(&repeatable(args));
                } else if first_key(args).is_some_and(|it| {
                    slots.contains(self.sharding.slot_of(self.log_db, args.at(it)))
                }) {
                    if self.picked_db.replace(self.log_db) != Some(self.log_db) {
                        write_select(self.picked.tail(), self.log_db, self.sharding);
                    }
                    self.picked.append(bytes);
                }
            }
            count += progress.consumed;
            if progress.starved {
                return count;
            }
        }
    }
}

/// Encodes a change of the libraries so that it also succeeds on a target that has it already.
/// Several sources may send the same change.
fn repeatable(args: Args<'_>) -> Vec<u8> {
    let mut words: Vec<&[u8]> = args.iter_from(0).collect();
    let is = |index, word: &[u8]| args.get(index).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if is(1, b"LOAD") {
        words.insert(2, b"REPLACE");
    } else if is(1, b"RESTORE") && !is(3, b"FLUSH") {
        words.splice(3.., [&b"REPLACE"[..]]);
    }
    let mut command = Vec::new();
    write_command(&mut command, words.into_iter());
    command
}
