//! The follower's copy of one shard's replication stream. A thread appends to it as fast as the
//! primary sends, whatever the standby does, and it can be read again from any position.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::io::clock;
use change_feed::wire::{KeyFinder, LogUnit, UnitDecoder};

use super::psync::{ReplicaLink, Transfer};
use super::scratch::ScratchFile;
use super::topology::SourceNode;
use crate::link::lost;
use crate::options::CliOptions;
use crate::tool::{Result, ToolError};

const READ_BYTES: u64 = 64 * 1024;
/// How much of the applied stream is kept, because a failover of the standby can lose some of it.
const REWIND_BYTES: u64 = 32 * 1024 * 1024;
/// Disk space is returned in steps of at least this size.
const RELEASE_BYTES_MIN: u64 = 1024 * 1024;
const RECONNECT_INTERVAL_MS: u64 = 500;

pub(super) struct SpooledStream {
    file: Arc<Mutex<ScratchFile>>,
    /// The replication ID under which the file is continued.
    id: u64,
    receiver: Option<Transfer<()>>,
    reconnect_at_ms: u64,
    /// How far the stream has been searched for signs of slot migrations.
    pub(super) lookahead: UnitReader,
}

impl SpooledStream {
    /// Creates an empty stream that begins at `offset`, and is not connected.
    pub(super) fn new(id: u64, offset: u64) -> Result<SpooledStream> {
        let file = Arc::new(Mutex::new(ScratchFile::create(offset)?));
        let lookahead = UnitReader::new(&file, offset, 0);
        Ok(SpooledStream { file, id, receiver: None, reconnect_at_ms: 0, lookahead })
    }

    /// The offsets that can be read.
    pub(super) fn kept(&self) -> Range<u64> {
        lock(&self.file).kept()
    }

    /// `offset` must be kept, and lie between two units.
    pub(super) fn reader(&self, offset: u64, db: usize) -> UnitReader {
        UnitReader::new(&self.file, offset, db)
    }

    /// Receives from a link that has already requested the stream.
    pub(super) fn attach(&mut self, link: ReplicaLink) -> Result<()> {
        let file = self.file.clone();
        let work = move |is_cancelled| receive(ReplicaLink { is_cancelled, ..link }, &file);
        self.receiver = Some(Transfer::start(work)?);
        Ok(())
    }

    /// Returns the reason if the connection has ended since the last call.
    pub(super) fn check_connection(&mut self) -> Result<()> {
        let Some(ended) = self.receiver.as_mut().and_then(Transfer::take_result) else {
            return Ok(());
        };
        self.receiver = None;
        ended
    }

    /// Drops the bytes that a failover has lost. Returns whether `primary` can continue the rest.
    pub(super) fn align_with(&mut self, primary: &SourceNode) -> bool {
        if self.id != primary.history.current_id() {
            self.receiver = None;
            let common_end = primary.history.end_of(self.id);
            let Some(end) = common_end.filter(|&end| end >= self.kept().start) else {
                return false;
            };

            lock(&self.file).discard_from(end);
            self.lookahead = self.reader(self.lookahead.offset().min(end), 0);
            self.id = primary.history.current_id();
        }
        self.receiver.is_some() || primary.retains(self.kept().end)
    }

    /// Asks for a partial resync, unless the stream is connected.
    pub(super) fn connect(&mut self, primary: &SourceNode, options: &CliOptions) -> Result<()> {
        if self.receiver.is_some() || clock::now_ms() < self.reconnect_at_ms {
            return Ok(());
        }
        self.reconnect_at_ms = clock::now_ms() + RECONNECT_INTERVAL_MS;

        let file = self.file.clone();
        let options = options.clone();
        let address = primary.address.clone();
        let id = primary.replication_id.clone();
        let offset = self.kept().end;
        self.receiver = Some(Transfer::start(move |is_cancelled| {
            let mut link = ReplicaLink::open(&options, address, is_cancelled)?;
            link.request_stream(&id, offset)?;
            receive(link, &file)
        })?);
        Ok(())
    }

    /// Frees disk space, given that no slot needs the bytes before `offset`.
    pub(super) fn release(&mut self, offset: u64) {
        let start = offset.min(self.lookahead.offset()).saturating_sub(REWIND_BYTES);
        if start.saturating_sub(self.kept().start) >= RELEASE_BYTES_MIN {
            lock(&self.file).discard_before(start);
        }
    }
}

fn lock(file: &Mutex<ScratchFile>) -> MutexGuard<'_, ScratchFile> {
    file.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Appends the command stream to `file` until the connection fails or the thread is cancelled.
fn receive(mut link: ReplicaLink, file: &Mutex<ScratchFile>) -> Result<()> {
    loop {
        // Checked under the lock, so that nothing from a former primary follows a truncation.
        let mut file = lock(file);
        if link.is_cancelled.load(Ordering::SeqCst) {
            return Ok(());
        }
        let outgoing = &mut link.node.link.outgoing;
        file.append(outgoing.input())?;
        drop(file);

        outgoing.consume(outgoing.input().len());
        link.read_more().map_err(|error| link.node.transient(lost(error)))?;
    }
}

/// Reads the execution units of a [`SpooledStream`] in order.
pub(super) struct UnitReader {
    file: Arc<Mutex<ScratchFile>>,
    decoder: UnitDecoder,
}

impl UnitReader {
    fn new(file: &Arc<Mutex<ScratchFile>>, offset: u64, db: usize) -> UnitReader {
        let decoder = UnitDecoder::new(offset, db);
        UnitReader { file: file.clone(), decoder }
    }

    /// The end of the last unit.
    pub(super) fn offset(&self) -> u64 {
        self.decoder.offset()
    }

    /// The database that is selected after the last unit.
    pub(super) fn db(&self) -> usize {
        self.decoder.db()
    }

    /// Returns the next unit if it has arrived completely, and ends at or before `limit`.
    pub(super) fn next(&mut self, limit: u64, find_keys: KeyFinder<'_>) -> Result<Option<LogUnit>> {
        loop {
            let unit = self.decoder.next_unit(find_keys).map_err(|_| {
                let offset = self.offset();
                ToolError::Fatal(format!("The replication stream is invalid at offset {offset}"))
            })?;
            if unit.is_some() {
                return Ok(unit);
            }

            let file = lock(&self.file);
            let start = self.decoder.input_end();
            let end = limit.min(file.kept().end).min(start.saturating_add(READ_BYTES));
            if end <= start {
                return Ok(None);
            }
            self.decoder.push(file.read(start..end)?);
        }
    }
}
