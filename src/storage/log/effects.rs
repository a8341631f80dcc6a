//! Collects the commands that replicate the changes of one execution unit. When the unit ends, they
//! go to the log together. Usually several commands are enclosed in MULTI and EXEC (Redis:
//! propagatePendingCommands).

use std::ops::Range;

use base::resp::{Blob, write_command, write_header};

use super::FileOnlyChange;
use super::blocks::Blocks;
use crate::keyspace::Sharding;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// The log shares an argument of at least this size with the request, and so with the keyspace. A
/// shorter one is copied in less time than a turn of the loop takes.
const SHARED_BYTES_MIN: usize = 1024 * 1024;

/// Commands that go to the log when their unit ends.
#[derive(Debug, Default)]
pub struct Effects {
    pub(super) sharding: Sharding,
    /// Each shared argument, after the bytes that precede it.
    shared: Vec<(Vec<u8>, Blob)>,
    /// The length of all parts of `shared`.
    shared_bytes: usize,
    /// The encoded commands after `shared`, with SELECT where the database changes.
    bytes: Vec<u8>,
    /// The number of commands, without SELECT.
    count: u32,
    /// The commands that only replicas get, as ranges of `shared` and `bytes` together.
    replicas_only: Vec<Range<usize>>,
    /// The commands that only the append-only file gets. Their offsets count in the same way.
    file_only: Vec<FileOnlyChange>,
    /// The database that is selected after the last command. If it is `None`, the next command
    /// needs a SELECT.
    selected: Option<usize>,
    /// The database that is selected before the first command.
    selected_before: Option<usize>,
}

impl Effects {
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

    /// Adds a command that only replicas get. The append-only file leaves it out.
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

    /// Adds a command that only the append-only file gets.
    pub(super) fn push_file_only<'a>(
        &mut self,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) {
        // The reply waits until the file reaches the end of the log. This wait covers the command
        // only if the log grows. So force a SELECT, which is harmless on replicas.
        if self.bytes.is_empty() {
            self.selected = None;
        }
        self.select(db);
        let mut bytes = Vec::new();
        write_command(&mut bytes, args);
        self.file_only.push(FileOnlyChange { at: self.len() as u64, bytes, stream_db: db });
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
        let select = first.strip_prefix(b"*2\r\n$6\r\nSELECT\r\n");
        let after_select = select.and_then(|index| index.splitn(3, |&byte| byte == b'\n').last());
        self.len() - after_select.map_or(0, |rest| first.len() - rest.len())
    }

    /// The database that readers have selected after the last command.
    pub(super) fn selected(&self) -> Option<usize> {
        self.selected
    }

    #[inline]
    fn select(&mut self, db: usize) {
        if self.selected != Some(db) {
            self.selected = Some(db);
            write_select(&mut self.bytes, db, self.sharding);
        }
    }

    /// Adds a SELECT before the next command, because a new reader of the log does not know the
    /// selected database.
    pub(super) fn select_again(&mut self) {
        self.selected = None;
        if self.count == 0 {
            self.selected_before = None;
        }
    }

    /// Takes out the effects of a running unit, so that other units can run in between.
    pub(super) fn suspend(&mut self) -> Effects {
        let (selected, sharding) = (self.selected_before, self.sharding);
        let others =
            Effects { sharding, selected, selected_before: selected, ..Effects::default() };
        std::mem::replace(self, others)
    }

    /// Restores the effects of a unit. All units that ran in between must have ended.
    pub(super) fn resume(&mut self, mut suspended: Effects) {
        if suspended.count == 0 {
            return;
        }
        if let Some(db) = suspended.selected_before
            && self.selected != Some(db)
        {
            let mut bytes = Vec::new();
            write_select(&mut bytes, db, self.sharding);
            for range in &mut suspended.replicas_only {
                *range = range.start + bytes.len()..range.end + bytes.len();
            }
            suspended.file_only.iter_mut().for_each(|own| own.at += bytes.len() as u64);
            let mut first = &mut suspended.bytes;
            if let Some((before, _)) = suspended.shared.first_mut() {
                suspended.shared_bytes += bytes.len();
                first = before;
            }
            first.splice(..0, bytes);
        }
        *self = suspended;
    }

    /// Moves the effects of an ended unit to the log. With `whole`, several commands are enclosed
    /// in MULTI and EXEC.
    #[inline(always)]
    pub(super) fn commit(&mut self, log: &mut Blocks, whole: bool) {
        // Most units have a single short command.
        let is_for_all = self.replicas_only.is_empty() && self.file_only.is_empty();
        if self.count == 1 && is_for_all && self.len() < Self::KEPT_BYTES {
            log.append_short(&self.bytes);
            self.bytes.clear();
            self.count = 0;
            self.selected_before = self.selected;
        } else if self.count > 0 {
            self.commit_several(log, whole);
        }
    }

    #[inline(never)]
    fn commit_several(&mut self, log: &mut Blocks, whole: bool) {
        let is_transaction = whole && self.count > 1;
        let is_replicas_only = self.replicas_only.len() == self.count as usize;
        if is_transaction {
            append_bound(log, MULTI, is_replicas_only);
        }
        let start = log.end();
        for (mut before, blob) in std::mem::take(&mut self.shared) {
            log.append(&mut before);
            log.append_blob(blob);
        }
        self.shared_bytes = 0;
        log.append(&mut self.bytes);
        for range in self.replicas_only.drain(..) {
            log.leave_out(start + range.start as u64..start + range.end as u64);
        }
        for own in std::mem::take(&mut self.file_only) {
            log.add_file_only(FileOnlyChange { at: start + own.at, ..own });
        }
        if is_transaction {
            append_bound(log, EXEC, is_replicas_only);
        }
        self.count = 0;
        self.selected_before = self.selected;
        self.bytes.shrink_to(Self::KEPT_BYTES);
    }
}

/// Appends MULTI or EXEC. If only replicas get the commands of the transaction
/// (`is_replicas_only`), the append-only file also leaves out MULTI and EXEC.
fn append_bound(log: &mut Blocks, command: &[u8], is_replicas_only: bool) {
    let start = log.end();
    log.append_short(command);
    if is_replicas_only {
        log.leave_out(start..log.end());
    }
}

/// How the log spells SELECT for an unsharded database. Each server accepts that. But a cluster
/// node with another `cluster-databases` can see that it would put the keys into wrong slots.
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
    use crate::log::FilePiece;

    fn push(effects: &mut Effects, db: usize, command: &str) {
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
        let (mut log, mut effects) = (Blocks::new(0), Effects::default());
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
            let (mut log, mut effects) = (Blocks::new(0), Effects::default());
            log.set_filed(true);
            let args = [&b"MSET"[..], &blobs[0], &blobs[1], b"k", &blobs[0]];
            effects.push(3, args.into_iter(), shared);
            let size = effects.command_bytes();
            effects.commit(&mut log, true);
            effects.push(3, args.into_iter(), shared);
            effects.push_replicas_only(3, [&b"PUBLISH"[..], &blobs[0]].into_iter(), shared);
            effects.push_file_only(3, [&b"DEL"[..], b"a"].into_iter());
            let suspended = effects.suspend();
            push(&mut effects, 0, "DEL other");
            effects.commit(&mut log, true);
            effects.resume(suspended);
            effects.commit(&mut log, true);
            let (mut sent, mut filed) = (Vec::new(), Vec::new());
            while (sent.len() as u64) < log.end() {
                sent.extend_from_slice(log.read(sent.len() as u64));
            }
            log.drain_for_file(0, |piece| match piece {
                FilePiece::Logged { bytes, .. } => filed.extend_from_slice(&bytes),
                FilePiece::FileOnly(change) => filed.extend(change.bytes),
            });
            ((size, sent, filed), log.shared_memory() as usize / SHARED_BYTES_MIN)
        };
        let (copied, shared) = (run(&[]), run(&blobs));
        assert!(copied.0 == shared.0);
        assert_eq!((copied.1, shared.1), (0, 5));
    }

    #[test]
    fn the_file_gets_no_messages() {
        let (mut log, mut effects) = (Blocks::new(0), Effects::default());
        log.set_filed(true);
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
        let (mut filed, mut file) = (Vec::new(), Blocks::new(0));
        log.share(0, |_, bytes| filed.extend_from_slice(&bytes));
        file.append(&mut filed);
        assert_eq!(commands(&file), "| MULTI | SELECT 0 | SET a 1 | EXEC | SELECT 1 | SET b 1 ");
    }

    #[test]
    fn units_are_whole_and_select_their_databases() {
        let (mut log, mut effects) = (Blocks::new(0), Effects::default());
        effects.commit(&mut log, true);
        assert_eq!(log.end(), 0);
        push(&mut effects, 9, "SET a 1");
        effects.commit(&mut log, true);
        push(&mut effects, 9, "DEL b");
        push(&mut effects, 0, "DEL c");
        effects.commit(&mut log, true);
        effects.select_again();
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
