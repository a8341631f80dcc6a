//! Collects the commands that propagate the changes of one *execution unit*: a command, transaction
//! or script, or a job of the server such as an expiry cycle. They are appended to the log together
//! when the unit ends, usually wrapped in MULTI and EXEC if there are several (Redis:
//! propagatePendingCommands).

use std::ops::Range;

use base::resp::{Blob, write_command, write_header};

use super::blocks::Blocks;
use super::{AofOnlyChange, LogMark};
use crate::keyspace::Sharding;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// An argument of at least this size is shared with the request (and thus with the keyspace)
/// instead of being copied. Copying a shorter one takes less than an event-loop iteration.
const SHARED_BYTES_MIN: usize = 1024 * 1024;

/// Commands that go to the log when their unit ends. They are already encoded as RESP: the parts of
/// `shared` come first, followed by `bytes`.
#[derive(Debug, Default)]
pub struct UnitEffects {
    pub(super) sharding: Sharding,
    /// Each shared argument, paired with the encoded bytes that precede it.
    shared: Vec<(Vec<u8>, Blob)>,
    /// The length of all parts of `shared`.
    shared_bytes: usize,
    /// The encoded commands after `shared`, with SELECT where the database changes.
    bytes: Vec<u8>,
    /// The number of commands, without SELECT.
    count: u32,
    /// The commands that only replicas get, as ranges in the concatenation of `shared` and `bytes`.
    replicas_only: Vec<Range<usize>>,
    /// The commands that only the AOF gets, with offsets in the same concatenation.
    aof_only: Vec<AofOnlyChange>,
    /// The database that is selected after the last command. If it is `None`, the next command
    /// needs a SELECT.
    selected: Option<usize>,
    /// The database that is selected before the first command.
    selected_before: Option<usize>,
}

impl UnitEffects {
    /// The capacity that `bytes` keeps for the next unit.
    const KEPT_BYTES: usize = 16 * 1024;

    /// Whether the unit has no effects yet.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn len(&self) -> usize {
        self.shared_bytes + self.bytes.len()
    }

    /// Adds a command that replicas get but the AOF does not.
    pub(super) fn push_replicas_only<'a>(
        &mut self,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
        blobs: &[Blob],
    ) {
        self.select(db);
        let start = self.len();
        self.push(db, args, blobs);
        self.replicas_only.push(start..self.len());
    }

    /// Adds a command that only the AOF gets.
    pub(super) fn push_aof_only<'a>(
        &mut self,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) {
        // A reply that waits for the AOF waits for a log offset, but this command does not advance
        // the offset. To make the wait cover it, force a SELECT into the log, which is harmless on
        // replicas.
        if self.bytes.is_empty() {
            self.selected = None;
        }
        self.select(db);

        let mut bytes = Vec::new();
        write_command(&mut bytes, args);
        self.aof_only.push(AofOnlyChange { at: self.len() as u64, bytes, stream_db: db });
        self.count += 1;
    }

    /// Adds a command that runs in database `db`. The first argument is the command's name.
    /// A huge argument is not copied if it is one of `blobs`.
    pub(super) fn push<'a>(
        &mut self,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
        blobs: &[Blob],
    ) {
        self.select(db);
        match blobs {
            [] => write_command(&mut self.bytes, args),
            _ => self.write_sharing(args, blobs),
        }
        self.count += 1;
    }

    /// Adds a mark for the next command. It is not counted, so a lone deletion needs no MULTI.
    pub(super) fn push_mark(&mut self, db: usize, mark: LogMark) {
        self.select(db);
        mark.write(&mut self.bytes);
    }

    /// Whether the AOF gets none of the commands.
    pub(super) fn is_replicas_only(&self) -> bool {
        self.replicas_only.len() == self.count as usize
    }

    /// The database that is selected at the end of the log. Any will do if a SELECT comes next.
    pub(super) fn logged_db(&self) -> usize {
        self.selected_before.unwrap_or(0)
    }

    /// Encodes a command, but moves each huge argument that is one of `blobs` to `shared` instead
    /// of copying it.
    #[cold]
    fn write_sharing<'a>(&mut self, args: impl ExactSizeIterator<Item = &'a [u8]>, blobs: &[Blob]) {
        write_header(&mut self.bytes, b'*', args.len() as i64);
        for arg in args {
            write_header(&mut self.bytes, b'$', arg.len() as i64);
            let candidates = if arg.len() >= SHARED_BYTES_MIN { blobs } else { &[] };
            match candidates.iter().find(|blob| std::ptr::eq(&blob[..], arg)) {
                Some(blob) => {
                    self.shared_bytes += self.bytes.len() + blob.len();
                    self.shared.push((std::mem::take(&mut self.bytes), Blob::clone(blob)));
                }
                None => {
                    self.bytes.reserve(arg.len() + 2);
                    self.bytes.extend_from_slice(arg);
                }
            }
            self.bytes.extend_from_slice(b"\r\n");
        }
    }

    /// Whether a command in database `db` would be the first effect, and needs no SELECT.
    #[inline]
    pub(super) fn is_ready_for(&self, db: usize) -> bool {
        self.is_empty() && self.selected == Some(db)
    }

    /// The size of the commands, without a SELECT before the first command.
    pub(super) fn command_bytes(&self) -> usize {
        let first = self.shared.first().map_or(&self.bytes, |(before, _)| before);
        let select = first.strip_prefix(b"*2\r\n$6\r\n").and_then(|name| {
            let rest = name.strip_prefix(b"SELECT").or(name.strip_prefix(SELECT_UNSHARDED))?;
            rest.strip_prefix(b"\r\n")
        });
        // Skip the two lines of the database number: its length and its digits.
        let after_select = select.and_then(|index| index.splitn(3, |&byte| byte == b'\n').last());
        self.len() - after_select.map_or(0, |rest| first.len() - rest.len())
    }

    /// The database that readers have selected after the last command.
    pub(super) fn selected(&self) -> Option<usize> {
        self.selected
    }

    /// Writes a SELECT unless `db` is selected already.
    #[inline]
    fn select(&mut self, db: usize) {
        if self.selected != Some(db) {
            self.selected = Some(db);
            write_select(&mut self.bytes, db, self.sharding);
        }
    }

    /// Forces a SELECT before the next command, because a new reader of the log does not know which
    /// database is selected.
    pub(super) fn force_select(&mut self) {
        self.selected = None;
        if self.count == 0 {
            self.selected_before = None;
        }
    }

    /// Takes out the effects of a running unit, so that other units can run in between.
    pub(super) fn suspend(&mut self) -> UnitEffects {
        let selected = self.selected_before;
        let sharding = self.sharding;
        let fresh =
            UnitEffects { sharding, selected, selected_before: selected, ..UnitEffects::default() };
        std::mem::replace(self, fresh)
    }

    /// Restores the effects of a unit. All units that ran in between must have ended.
    pub(super) fn resume(&mut self, mut suspended: UnitEffects) {
        if suspended.count == 0 {
            return;
        }

        // The units in between may have selected another database. If so, prepend a SELECT and
        // shift all offsets by its length.
        if let Some(db) = suspended.selected_before
            && self.selected != Some(db)
        {
            let mut bytes = Vec::new();
            write_select(&mut bytes, db, self.sharding);
            for range in &mut suspended.replicas_only {
                *range = range.start + bytes.len()..range.end + bytes.len();
            }
            for change in &mut suspended.aof_only {
                change.at += bytes.len() as u64;
            }

            let mut first = &mut suspended.bytes;
            if let Some((before, _)) = suspended.shared.first_mut() {
                suspended.shared_bytes += bytes.len();
                first = before;
            }
            first.splice(..0, bytes);
        }
        *self = suspended;
    }

    /// Moves the effects of a finished unit to the log. If `atomic` is set, several commands are
    /// wrapped in MULTI and EXEC.
    #[inline(always)]
    pub(super) fn commit(&mut self, log: &mut Blocks, atomic: bool) {
        // Most units have a single short command.
        let is_for_all = self.replicas_only.is_empty() && self.aof_only.is_empty();
        if self.count == 1 && is_for_all && self.len() < Self::KEPT_BYTES {
            log.append_short(&self.bytes);
            self.bytes.clear();
            self.count = 0;
            self.selected_before = self.selected;
        } else if self.count > 0 {
            self.commit_several(log, atomic);
        }
    }

    /// The general case of `commit`: several commands, a long one, or one that not all readers get.
    #[inline(never)]
    fn commit_several(&mut self, log: &mut Blocks, atomic: bool) {
        let is_transaction = atomic && self.count > 1;
        let is_replicas_only = self.is_replicas_only();
        if is_transaction {
            append_multi_or_exec(log, MULTI, is_replicas_only);
        }

        let start = log.end();
        for (mut before, blob) in std::mem::take(&mut self.shared) {
            log.append(&mut before);
            log.append_blob(blob);
        }
        self.shared_bytes = 0;
        log.append(&mut self.bytes);

        for range in self.replicas_only.drain(..) {
            log.exclude_from_aof(start + range.start as u64..start + range.end as u64);
        }
        for change in std::mem::take(&mut self.aof_only) {
            log.add_aof_only(AofOnlyChange { at: start + change.at, ..change });
        }

        if is_transaction {
            append_multi_or_exec(log, EXEC, is_replicas_only);
        }

        self.count = 0;
        self.selected_before = self.selected;
        self.bytes.shrink_to(Self::KEPT_BYTES);
    }
}

/// Appends MULTI or EXEC. If only replicas get the commands of the transaction, the AOF must skip
/// these two as well.
fn append_multi_or_exec(log: &mut Blocks, command: &[u8], is_replicas_only: bool) {
    let start = log.end();
    log.append_short(command);
    if is_replicas_only {
        log.exclude_from_aof(start..log.end());
    }
}

/// The spelling of SELECT that the log uses for an unsharded database, whose keys all share one
/// slot. Command names are case-insensitive, so any server accepts it, but a cluster node with a
/// different `cluster-databases` can detect that it would put the keys into the wrong slots.
pub const SELECT_UNSHARDED: &[u8] = b"Select";

/// Appends the command SELECT.
pub fn write_select(out: &mut Vec<u8>, db: usize, sharding: Sharding) {
    let name = if sharding.is_unsharded(db) { SELECT_UNSHARDED } else { b"SELECT" };
    let number = itoa::Buffer::new().format(db).to_string();
    write_command(out, [name, number.as_bytes()].into_iter());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::AofPiece;

    fn push(effects: &mut UnitEffects, db: usize, command: &str) {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        effects.push(db, args.into_iter(), &[]);
    }

    /// The commands of the log as text, without the lines that contain lengths.
    fn commands(log: &Blocks) -> String {
        let text = String::from_utf8_lossy(log.read(log.start())).into_owned();
        let words = text.split("\r\n").filter(|word| !word.starts_with(['$']));
        words
            .map(|word| if word.starts_with('*') { "|" } else { word })
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_unit_stays_whole_while_others_end() {
        let (mut log, mut effects) = (Blocks::new(0), UnitEffects::default());
        push(&mut effects, 3, "DEL a");
        effects.commit(&mut log, true);
        push(&mut effects, 3, "DEL b");
        let suspended = effects.suspend();
        assert!(effects.is_empty());
        push(&mut effects, 0, "DEL other");
        effects.commit(&mut log, true);
        effects.resume(suspended);
        push(&mut effects, 3, "DEL c");
        effects.commit(&mut log, true);
        let suspended = effects.suspend();
        effects.resume(suspended);
        push(&mut effects, 3, "DEL d");
        effects.commit(&mut log, true);
        assert_eq!(
            commands(&log),
            "| SELECT 3 | DEL a | SELECT 0 | DEL other \
             | MULTI | SELECT 3 | DEL b | DEL c | EXEC | DEL d "
        );
    }

    #[test]
    fn huge_arguments_give_the_same_bytes_without_a_copy() {
        let blobs = [Blob::new(vec![b'a'; SHARED_BYTES_MIN]), Blob::new(vec![b'b'; 50_000])];
        let run = |shared: &[Blob]| {
            let (mut log, mut effects) = (Blocks::new(0), UnitEffects::default());
            log.set_aof_enabled(true);
            let args = [&b"MSET"[..], &blobs[0], &blobs[1], b"k", &blobs[0]];
            effects.push(3, args.into_iter(), shared);
            let size = effects.command_bytes();
            effects.commit(&mut log, true);
            effects.push(3, args.into_iter(), shared);
            effects.push_replicas_only(3, [&b"PUBLISH"[..], &blobs[0]].into_iter(), shared);
            effects.push_aof_only(3, [&b"DEL"[..], b"a"].into_iter());
            let suspended = effects.suspend();
            push(&mut effects, 0, "DEL other");
            effects.commit(&mut log, true);
            effects.resume(suspended);
            effects.commit(&mut log, true);
            let (mut sent, mut to_aof) = (Vec::new(), Vec::new());
            while (sent.len() as u64) < log.end() {
                sent.extend_from_slice(log.read(sent.len() as u64));
            }
            log.drain_for_aof(0, |piece| match piece {
                AofPiece::Logged { bytes, .. } => to_aof.extend_from_slice(&bytes),
                AofPiece::AofOnly(change) => to_aof.extend(change.bytes),
            });
            ((size, sent, to_aof), log.shared_memory() as usize / SHARED_BYTES_MIN)
        };
        let (copied, shared) = (run(&[]), run(&blobs));
        assert!(copied.0 == shared.0);
        assert_eq!((copied.1, shared.1), (0, 5));
    }

    #[test]
    fn the_file_gets_no_messages() {
        let (mut log, mut effects) = (Blocks::new(0), UnitEffects::default());
        log.set_aof_enabled(true);
        let message: [&[u8]; 3] = [b"PUBLISH", b"a", b"b"];
        push(&mut effects, 0, "SET a 1");
        let suspended = effects.suspend();
        effects.resume(suspended);
        effects.push_replicas_only(0, message.into_iter(), &[]);
        effects.commit(&mut log, true);
        effects.push_replicas_only(1, message.into_iter(), &[]);
        effects.push_replicas_only(1, message.into_iter(), &[]);
        effects.commit(&mut log, true);
        push(&mut effects, 1, "SET b 1");
        effects.commit(&mut log, true);
        assert_eq!(
            commands(&log),
            "| MULTI | SELECT 0 | SET a 1 | PUBLISH a b | EXEC \
             | MULTI | SELECT 1 | PUBLISH a b | PUBLISH a b | EXEC | SET b 1 "
        );
        let (mut to_aof, mut file) = (Vec::new(), Blocks::new(0));
        log.share(0, |_, bytes| to_aof.extend_from_slice(&bytes));
        file.append(&mut to_aof);
        assert_eq!(commands(&file), "| MULTI | SELECT 0 | SET a 1 | EXEC | SELECT 1 | SET b 1 ");
    }

    #[test]
    fn units_are_whole_and_select_their_databases() {
        let (mut log, mut effects) = (Blocks::new(0), UnitEffects::default());
        effects.commit(&mut log, true);
        assert_eq!(log.end(), 0);
        push(&mut effects, 9, "SET a 1");
        effects.commit(&mut log, true);
        push(&mut effects, 9, "DEL b");
        push(&mut effects, 0, "DEL c");
        effects.commit(&mut log, true);
        effects.force_select();
        push(&mut effects, 0, "DEL d");
        push(&mut effects, 0, "DEL e");
        effects.commit(&mut log, false);
        assert!(effects.is_empty());
        assert_eq!(
            commands(&log),
            "| SELECT 9 | SET a 1 | MULTI | DEL b | SELECT 0 | DEL c | EXEC \
             | SELECT 0 | DEL d | DEL e "
        );
    }
}
