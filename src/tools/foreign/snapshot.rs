//! Downloads a snapshot, and stores the keys of the wanted slots as compressed *pieces* of
//! commands. Only one value is in memory at a time. The standby's copy is discarded only after the
//! whole snapshot has turned out to be intact and supported.

use std::io::{self, Read};
use std::ops::Range;

use base::rng::Rng;
use base::slots::Slot;
use change_feed::wire::{FeedCommand, FeedPosition, KeyFinder, SECTION_BYTES, UnitDecoder};
use consensus::slot_map::Slots;
use persistence::replication::{SnapshotFrame, SnapshotFraming};
use storage::rdb::reader::{RdbError, RdbItem, RdbReader};
use storage::rdb::{RdbOutput, ReadLimits, UnsupportedData, commands, module_name};
use storage::value::record::{Record, RecordView};

use super::psync::ReplicaLink;
use super::scratch::ScratchFile;
use crate::tool::{Progress, Result, ToolError};

pub(super) struct SpooledSnapshot {
    /// Identifies the snapshot in cursors. It is never 0.
    pub(super) job: u64,
    pub(super) position: FeedPosition,
    pub(super) keys: u64,
    file: ScratchFile,
    /// The database of each piece, and its place in `file`.
    pieces: Vec<(usize, Range<u64>)>,
}

impl SpooledSnapshot {
    /// Receives the snapshot that `link` has requested. `slots` is `None` outside a cluster.
    pub(super) fn download(
        link: &mut ReplicaLink,
        position: FeedPosition,
        slots: Option<&Slots>,
    ) -> Result<SpooledSnapshot> {
        let file = ScratchFile::create(0)?;
        let job = Rng::from_entropy().next_u64().max(1);
        let snapshot = SpooledSnapshot { job, position, keys: 0, file, pieces: Vec::new() };
        let mut writer =
            PieceWriter { snapshot, db: 0, buffer: Vec::new(), complete_bytes: 0, failure: None };
        let mut input = SnapshotInput { link, framing: SnapshotFraming::Header, data_bytes: 0 };
        writer.convert(&mut input, slots)?;

        // Reading the final mark too keeps the primary from seeing a failed transfer.
        io::copy(&mut input, &mut io::sink()).map_err(|error| input.link.node.transient(error))?;
        Ok(writer.snapshot)
    }

    pub(super) fn piece_count(&self) -> u64 {
        self.pieces.len() as u64
    }

    /// `number` must be below [`SpooledSnapshot::piece_count`].
    pub(super) fn piece(&self, number: u64, find_keys: KeyFinder<'_>) -> Result<Vec<FeedCommand>> {
        let corrupt = || ToolError::Fatal("A temporary file is corrupt".to_owned());
        let (db, range) = self.pieces[number as usize].clone();
        let mut decoder = UnitDecoder::new(0, db);
        decoder.push(
            lz4_flex::block::decompress_size_prepended(&self.file.read(range)?)
                .map_err(|_| corrupt())?,
        );

        let mut commands = Vec::new();
        while let Some(unit) = decoder.next_unit(find_keys).map_err(|_| corrupt())? {
            commands.extend(unit.commands);
        }
        Ok(commands)
    }
}

/// The RDB file within a full sync.
struct SnapshotInput<'a> {
    link: &'a mut ReplicaLink,
    framing: SnapshotFraming,
    /// How many bytes at the start of the link's input are known to belong to the file.
    data_bytes: usize,
}

impl Read for SnapshotInput<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.data_bytes == 0 && !matches!(self.framing, SnapshotFraming::Complete) {
            let outgoing = &mut self.link.node.link.outgoing;
            let mut rest = outgoing.input();
            let frame = self.framing.next(&mut rest).map_err(io::Error::other)?;
            let needs_input = frame.is_none();
            match frame {
                Some(SnapshotFrame::Data(data)) => self.data_bytes = data.len(),
                _ => outgoing.consume(outgoing.input().len() - rest.len()),
            }
            if needs_input {
                self.link.read_more().map_err(io::Error::other)?;
            }
        }

        let outgoing = &mut self.link.node.link.outgoing;
        let count = (&outgoing.input()[..self.data_bytes]).read(into)?;
        outgoing.consume(count);
        self.data_bytes -= count;
        Ok(count)
    }
}

/// Cuts commands into pieces, even within a large value. Each [`RdbOutput`] element is a command.
struct PieceWriter {
    snapshot: SpooledSnapshot,
    db: usize,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that fit into the next piece.
    complete_bytes: usize,
    failure: Option<ToolError>,
}

impl PieceWriter {
    fn convert(&mut self, input: &mut SnapshotInput<'_>, slots: Option<&Slots>) -> Result<()> {
        let (host, port) = input.link.node.address.clone();
        let failure = |error| match error {
            RdbError::Io(error) => {
                ToolError::Transient(format!("{host}:{port}: The full sync has failed: {error}"))
            }
            error => ToolError::Fatal(format!("{host}:{port}: {error}")),
        };
        let mut reader =
            RdbReader::new(input as &mut dyn Read, true, ReadLimits::DEFAULT).map_err(failure)?;
        let mut progress = Progress::default();

        let unsupported = loop {
            match reader.next_item() {
                Ok(RdbItem::Key(entry)) => {
                    if slots.is_none_or(|slots| slots.get(Slot::of_key(entry.key).0).is_some()) {
                        // Expired keys are copied too. Only the source's clock may delete them.
                        let record = Record::new(entry.key, entry.value, None);
                        let view = RecordView {
                            expire_at: entry.expire_at,
                            is_blessed: entry.is_blessed,
                            ..record.view()
                        };
                        commands::write_record(self, view);
                        self.snapshot.keys += 1;
                    }
                }
                Ok(RdbItem::Database(db)) => {
                    self.end_piece();
                    self.db = db as usize;
                }
                Ok(RdbItem::End(_)) => {
                    self.end_piece();
                    return self.failure.take().map_or(Ok(()), Err);
                }
                // These are polled instead (`items.rs`).
                Ok(RdbItem::Function(_) | RdbItem::ForeignIndexes(_)) => {}
                Ok(
                    RdbItem::Aux { .. }
                    | RdbItem::Hint { .. }
                    | RdbItem::EmptyKey(_)
                    | RdbItem::HashTemplate,
                ) => {}
                Ok(RdbItem::ModuleKeyData) => break UnsupportedData::ModuleKeyData,
                Ok(RdbItem::ModuleAux { id, .. }) => {
                    break UnsupportedData::ModuleData(module_name(id));
                }
                Ok(RdbItem::UnsupportedKey { key, type_name, .. }) => {
                    break UnsupportedData::key(self.db as u64, key, type_name);
                }
                Err(error) => return Err(failure(reader.cause(error))),
            }

            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            progress.report(|| {
                format!("Received {} MB from {host}:{port}.", reader.bytes_read() >> 20)
            });
        };
        Err(ToolError::Fatal(format!("{host}:{port}: {unsupported} is not supported")))
    }

    fn end_piece(&mut self) {
        let piece = self.buffer.drain(..std::mem::take(&mut self.complete_bytes));
        if piece.as_slice().is_empty() || self.failure.is_some() {
            return;
        }

        let file = &mut self.snapshot.file;
        let start = file.kept().end;
        self.failure = file.append(&lz4_flex::block::compress_prepend_size(piece.as_slice())).err();
        self.snapshot.pieces.push((self.db, start..file.kept().end));
    }
}

impl RdbOutput for PieceWriter {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    fn text(&mut self, text: &[u8]) {
        self.buffer.text(text);
    }

    fn end_element(&mut self) {
        if self.buffer.len() > SECTION_BYTES {
            self.end_piece();
        }
        self.complete_bytes = self.buffer.len();
    }
}
