//! A full sync: receives a snapshot from the primary and loads it. The snapshot goes through a
//! file, or directly from the socket into memory. `repl-diskless-load` decides. A snapshot that has
//! arrived is loaded even if the link ends. The files of the node change only after the load.

use std::io::{self, Seek};

use bytes::Bytes;

use super::DataState;
use super::handshake::{Event, Link};
use super::incoming::{Feed, FileWriter, Incoming};
use super::link_state::LinkState;
use super::primary_link::{Stage, Turn};
use super::swapdb::Aside;
use crate::base::limits::SYNC_FILE_BYTES_MAX;
use crate::config::{ReplDisklessLoad, strerror};
use crate::core::Core;
use crate::keyspace::Free;
use crate::log::{Follower, History, Position, ReplicationId};
use crate::rdb::reader::HEADER_BYTES;
use crate::server::Node;
use crate::snapshot::{LoadError, LoadOptions, Loaded, Loader, announced_keys};

/// A full sync.
pub struct Transfer {
    link: Box<Link>,
    /// The replication ID and the offset with which the stream continues after the snapshot.
    position: Position,
    step: Step,
    /// Whether the whole snapshot has arrived.
    has_arrived: bool,
    /// Whether the loader needs more bytes to continue.
    is_starved: bool,
}

enum Step {
    /// The snapshot has not begun.
    Announced,
    ToFile(FileWriter),
    /// The loader needs the header of the snapshot to begin.
    ToMemory(Feed),
    Loads(Box<Load>),
}

/// The load of a snapshot.
struct Load {
    loader: Loader<Incoming>,
    /// The new data, if the node keeps the old data until the load has ended.
    aside: Option<Aside>,
}

impl Transfer {
    /// Creates a full sync that waits for its snapshot. `position` is the replication ID and the
    /// offset after the snapshot.
    pub fn new(link: Box<Link>, position: Position) -> Transfer {
        Transfer { link, position, step: Step::Announced, has_arrived: false, is_starved: false }
    }

    fn waiting_bytes(&mut self) -> u64 {
        match &mut self.step {
            Step::Announced => 0,
            Step::ToFile(file) => file.waiting_bytes(),
            Step::ToMemory(feed) => feed.bytes as u64,
            Step::Loads(load) => match load.loader.source() {
                Incoming::File(_) => 0,
                Incoming::Feed(feed) => feed.bytes as u64,
            },
        }
    }

    /// Whether the thread that writes the file has ended, or has room for more bytes.
    pub fn is_woken(&mut self) -> bool {
        match &mut self.step {
            Step::ToFile(file) => {
                file.has_ended()
                    || !self.has_arrived && file.waiting_bytes() < SYNC_FILE_BYTES_MAX / 2
            }
            _ => false,
        }
    }

    fn push(&mut self, bytes: Bytes) {
        match &mut self.step {
            Step::ToFile(file) => file.push(bytes),
            Step::ToMemory(feed) => feed.push(bytes),
            Step::Loads(load) => {
                if let Incoming::Feed(feed) = load.loader.source() {
                    feed.push(bytes);
                }
            }
            Step::Announced => {}
        }
    }

    fn complete(&mut self) {
        self.has_arrived = true;
        match &mut self.step {
            // An empty piece completes the file.
            Step::ToFile(file) => file.push(Bytes::new()),
            Step::ToMemory(feed) => feed.is_complete = true,
            Step::Loads(load) => {
                if let Incoming::Feed(feed) = load.loader.source() {
                    feed.is_complete = true;
                }
            }
            Step::Announced => {}
        }
    }
}

impl Node {
    /// Continues a full sync: receives bytes and loads keys.
    pub(crate) fn transfer_on(
        &mut self,
        token: usize,
        mut transfer: Box<Transfer>,
    ) -> (Stage, Turn) {
        // A loader that needs the rest of a long value gets more bytes, even if many bytes already
        // wait.
        let has_room = transfer.is_starved || transfer.waiting_bytes() < SYNC_FILE_BYTES_MAX;
        if !transfer.has_arrived && has_room {
            if !self.receive_upstream(token) {
                self.give_up_transfer(*transfer);
                return (Stage::Idle, Turn::Lost { retries: true });
            }
            if !self.take_snapshot(token, &mut transfer) {
                self.give_up_transfer(*transfer);
                return (Stage::Idle, Turn::Lost { retries: true });
            }
        }
        match self.load_transfer(&mut transfer) {
            Ok(Some(db)) => {
                let db = self.finish_transfer(*transfer, db);
                let stage = self.begin_stream(db);
                self.acknowledge();
                (stage, Turn::Continues)
            }
            Ok(None) => {
                let turn = match &transfer.step {
                    // The thread that writes the file wakes the loop.
                    Step::ToFile(file)
                        if transfer.has_arrived || file.waiting_bytes() >= SYNC_FILE_BYTES_MAX =>
                    {
                        Turn::Waits
                    }
                    Step::Loads(_) if !transfer.is_starved => Turn::Continues,
                    _ => self.wait_for_input(token),
                };
                (Stage::Transfer(transfer), turn)
            }
            Err(words) => {
                log::warn!("{words}");
                self.give_up_transfer(*transfer);
                (Stage::Idle, Turn::Lost { retries: true })
            }
        }
    }

    /// Loads the next part of a complete snapshot whose link has ended. After the last part, the
    /// replica connects again, and asks for the commands after the snapshot.
    pub(crate) fn load_without_link(&mut self) {
        let Some(transfer) = self.take_transfer() else { return };
        match (self.load_part(transfer), &mut self.upstream) {
            (Some(transfer), Some(link)) => link.stage = Stage::Transfer(transfer),
            _ => self.lose_link(true),
        }
    }

    /// Loads the rest of a complete snapshot, because this node becomes a primary. The loop does no
    /// other work meanwhile.
    pub(crate) fn finish_load_now(&mut self) {
        self.disconnect();
        let mut rest = self.take_transfer();
        while let Some(transfer) = rest {
            rest = self.load_part(transfer);
        }
    }

    /// Loads a part of a complete snapshot without a link. Returns the full sync unless it has
    /// ended.
    fn load_part(&mut self, mut transfer: Box<Transfer>) -> Option<Box<Transfer>> {
        match self.load_transfer(&mut transfer) {
            Ok(None) => return Some(transfer),
            Ok(Some(db)) => {
                let db = self.finish_transfer(*transfer, db);
                self.resume_history(db);
                // With another state, this replica has got another primary during the load.
                let upstream = self.core.replication.upstream.as_mut();
                if let Some(upstream) = upstream.filter(|it| it.link == LinkState::Transfer) {
                    upstream.note_synced();
                    upstream.down_since_ms = Some(upstream.heard_ms);
                }
            }
            Err(words) => {
                log::warn!("{words}");
                self.give_up_transfer(*transfer);
            }
        }
        None
    }

    /// Passes the received bytes to the file or to the loader. Returns false if the link is
    /// unusable.
    fn take_snapshot(&mut self, token: usize, transfer: &mut Transfer) -> bool {
        let Some(connection) = self.connections.get_mut(token) else { return false };
        let mut input = std::mem::take(&mut connection.query);
        let mut is_usable = true;
        while !transfer.has_arrived {
            let (bytes, event) = match transfer.link.receive(input.input()) {
                Ok(received) => received,
                Err(refusal) => {
                    log::warn!("{refusal}");
                    is_usable = false;
                    break;
                }
            };
            match event {
                Event::Starved => break,
                Event::Snapshot(length) => match self.begin_snapshot_transfer(length) {
                    Ok(step) => transfer.step = step,
                    Err(error) => {
                        log::warn!(
                            "Opening the temp file needed for MASTER <-> REPLICA synchronization: \
                             {}",
                            strerror(&error)
                        );
                        is_usable = false;
                        break;
                    }
                },
                Event::Data(data) => {
                    transfer.push(Bytes::copy_from_slice(data));
                    if let Some(upstream) = &mut self.core.replication.upstream {
                        upstream.received_bytes += data.len() as u64;
                    }
                }
                Event::End => transfer.complete(),
                Event::Alive | Event::Continues(_) | Event::Restarts(..) => {}
            }
            input.consume(bytes);
        }
        if let Some(connection) = self.connections.get_mut(token) {
            connection.query = input;
        }
        is_usable
    }

    fn begin_snapshot_transfer(&mut self, length: Option<u64>) -> io::Result<Step> {
        if let Some(upstream) = &mut self.core.replication.upstream {
            (upstream.transfer_bytes, upstream.received_bytes) = (length, 0);
        }
        let into_memory = self.loads_from_socket();
        let target = if into_memory { "parser" } else { "disk" };
        match length {
            Some(bytes) => log::info!(
                "MASTER <-> REPLICA sync: receiving {bytes} bytes from master to {target}"
            ),
            None => log::info!(
                "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to {target}"
            ),
        }
        if into_memory {
            return Ok(Step::ToMemory(Feed::default()));
        }
        let places = self.core.snapshots.next_rdb_paths(&self.core.config);
        let config = &self.core.config;
        let is_kept = !config.rdb_del_sync_files || !config.save.is_empty() || config.appendonly;
        FileWriter::start(places, is_kept, self.waker.clone()).map(Step::ToFile)
    }

    /// Whether snapshots go directly into memory.
    fn loads_from_socket(&self) -> bool {
        let keyspace = &self.core.keyspace;
        match self.core.config.repl_diskless_load {
            ReplDisklessLoad::Swapdb => true,
            ReplDisklessLoad::OnEmptyDb => {
                (0..keyspace.databases()).all(|db| keyspace.dbsize(db) == 0)
            }
            // An embedded node may have no files.
            ReplDisklessLoad::Disabled => !self.core.config.startup.keeps_snapshots,
        }
    }

    /// Refuses the snapshot of a primary that has lost its data. The error is the message for the
    /// server log.
    fn refuse_data_loss(&mut self, id: &ReplicationId, keys: u64) -> Result<(), String> {
        if !self.core.is_data_loss(id, keys) {
            return Ok(());
        }
        self.core.keep_data(id, true);
        Err(format!(
            "The primary has restarted with {keys} keys. This replica keeps its data, as \
             replica-keep-data demands. Make it the primary with REPLICAOF NO ONE or CLUSTER \
             FAILOVER TAKEOVER, or set replica-keep-data to no"
        ))
    }

    /// Loads the next part of the snapshot. After the last part, returns the selected
    /// database.
    fn load_transfer(&mut self, transfer: &mut Transfer) -> Result<Option<usize>, String> {
        match &mut transfer.step {
            Step::Announced => return Ok(None),
            Step::ToFile(file) => {
                let Some(result) = file.take_result() else { return Ok(None) };
                let mut received = result.map_err(|error| {
                    format!(
                        "Write error or short write writing to the DB dump file needed for MASTER \
                         <-> REPLICA synchronization: {}",
                        strerror(&error)
                    )
                })?;
                let file = &mut received.file;
                let bytes = file.bytes_now().unwrap_or(0);
                let keys = announced_keys(file, self.core.load_options())
                    .map_err(|it| self.failed_load(&it))?;
                self.refuse_data_loss(&transfer.position.id, keys.unwrap_or(u64::MAX))?;
                file.rewind().map_err(|error| strerror(&error))?;
                transfer.step = self.begin_transfer_load(
                    Incoming::File(received),
                    bytes,
                    &transfer.position.id,
                )?;
            }
            Step::ToMemory(feed) => {
                if feed.bytes < HEADER_BYTES && !feed.is_complete {
                    transfer.is_starved = true;
                    return Ok(None);
                }
                let keys = announced_keys(&mut feed.clone(), self.core.load_options());
                let Some(keys) = keys.map_err(|error| self.failed_load(&error))? else {
                    transfer.is_starved = true;
                    return Ok(None);
                };
                self.refuse_data_loss(&transfer.position.id, keys)?;
                let feed = Incoming::Feed(std::mem::take(feed));
                let upstream = self.core.replication.upstream.as_ref();
                let bytes = upstream.and_then(|upstream| upstream.transfer_bytes).unwrap_or(0);
                transfer.step = self.begin_transfer_load(feed, bytes, &transfer.position.id)?;
            }
            Step::Loads(_) => {}
        }
        self.load_slice(transfer)
    }

    fn load_slice(&mut self, transfer: &mut Transfer) -> Result<Option<usize>, String> {
        let Step::Loads(load) = &mut transfer.step else { return Ok(None) };
        let Load { loader, aside } = &mut **load;
        let kept = loader.kept_bytes();
        transfer.is_starved = match loader.source() {
            Incoming::Feed(feed) => feed.bytes < kept && !feed.is_complete,
            Incoming::File(_) => false,
        };
        if transfer.is_starved {
            return Ok(None);
        }
        let mut step =
            |core: &mut Core| core.with_snapshots(|it, mut env| it.load(loader, &mut env));
        let loaded = match aside {
            Some(aside) => self.core.load_aside(aside, step),
            None => step(&mut self.core),
        };
        match loaded {
            Ok(Loaded::All) => Ok(Some(loader.selected_db())),
            Ok(loaded) => {
                transfer.is_starved = loaded == Loaded::Starved;
                Ok(None)
            }
            Err(error) => {
                if let Some(words) = loader.describe(&error) {
                    log::warn!("{words}");
                }
                Err(self.failed_load(&error))
            }
        }
    }

    /// Begins to load the new data. Removes the old data first, unless `repl-diskless-load` is
    /// `swapdb`.
    fn begin_transfer_load(
        &mut self,
        source: Incoming,
        bytes: u64,
        id: &ReplicationId,
    ) -> Result<Step, String> {
        self.core.snapshots.cancel_save(&mut self.core.keyspace);
        self.with_aof(crate::aof::Aof::switch_off);
        let keeps_old = self.core.config.repl_diskless_load == ReplDisklessLoad::Swapdb;
        let (mut aside, mut serves_old) = (None, false);
        if keeps_old && matches!(source, Incoming::Feed(_)) {
            // Clients may read the old data during the load if it belongs to the same history.
            serves_old = self.core.replication.history.id == *id;
            aside = Some(self.core.new_aside());
        } else {
            log::info!("MASTER <-> REPLICA sync: Flushing old data");
            self.drop_data();
        }
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        let options = LoadOptions {
            arrives: matches!(source, Incoming::Feed(_)),
            ..self.core.load_options()
        };
        let loader = Loader::open(source, options).map_err(|error| self.failed_load(&error))?;
        self.core.with_snapshots(|it, mut env| it.begin_load(bytes, serves_old, &mut env));
        self.core.settle_expiry();
        Ok(Step::Loads(Box::new(Load { loader, aside })))
    }

    /// Notes that the snapshot cannot be loaded. Returns the message for the server log.
    fn failed_load(&mut self, error: &LoadError) -> String {
        self.note_sync_failure(&format!("The snapshot of the primary cannot be loaded: {error}"));
        format!("Failed trying to load the MASTER synchronization DB, check server logs: {error}")
    }

    /// Removes all data. After that, only a full sync is possible.
    fn drop_data(&mut self) {
        self.close_replicas();
        let free = Free::lazily_if(self.core.config.replica_lazy_flush);
        self.core.keyspace.flush(None, free);
        self.core.scripts.flush_libraries();
        self.core.replication.data = DataState::Removed;
        self.core.replication.history.restart();
    }

    /// Ends a full sync after the snapshot is loaded. Returns the database that the stream of
    /// commands has selected.
    fn finish_transfer(&mut self, transfer: Transfer, db: usize) -> usize {
        let Step::Loads(mut load) = transfer.step else { unreachable!("a load has ended") };
        if let Incoming::File(received) = load.loader.source() {
            match received.install() {
                Ok(replaced) => self.core.reclaimer.drop_later(replaced),
                Err(error) => log::warn!(
                    "Failed trying to rename the temp DB in MASTER <-> REPLICA synchronization: {}",
                    strerror(&error)
                ),
            }
        }
        if let Some(aside) = load.aside {
            log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
            self.core.adopt(aside);
            log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
        }
        self.core.end_load();
        let Position { id, offset } = transfer.position;
        self.core.replication.history = History { id, previous: None };
        self.close_replicas();
        self.core.log.reset(offset);
        log::info!("MASTER <-> REPLICA sync: Finished with success");
        db
    }

    /// Ends a full sync that cannot be completed. Removes the data that was loaded.
    pub(crate) fn give_up_transfer(&mut self, transfer: Transfer) {
        let Step::Loads(load) = transfer.step else { return };
        if !transfer.has_arrived {
            let offset = load.loader.bytes_read();
            log::warn!("Internal error in RDB reading offset {offset} -> the link was lost");
        }
        self.core.end_load();
        match load.aside {
            Some(aside) => {
                self.core.discard_aside(aside);
                log::info!("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            }
            None => self.drop_data(),
        }
    }

    /// The full sync, if its whole snapshot has arrived.
    fn complete_transfer(&self) -> Option<&Transfer> {
        match &self.upstream.as_ref()?.stage {
            Stage::Transfer(transfer) if transfer.has_arrived => Some(transfer),
            _ => None,
        }
    }

    /// Whether a full sync has received its whole snapshot and loads it.
    pub(crate) fn is_loading_transfer(&self) -> bool {
        self.complete_transfer().is_some()
    }

    /// Whether the loader has begun to read a snapshot that has arrived completely.
    pub(crate) fn has_begun_complete_load(&self) -> bool {
        self.complete_transfer().is_some_and(|transfer| matches!(transfer.step, Step::Loads(_)))
    }

    /// Whether [`Node::load_without_link`] has work. No socket wakes the loop for this work.
    pub(crate) fn has_load_without_link(&self) -> bool {
        self.has_begun_complete_load() && self.upstream_token().is_none()
    }

    /// Notes that the data is a copy of the primary's data at the end of the log. The stream of
    /// commands has selected the database `db`.
    fn resume_history(&mut self, db: usize) {
        self.core.replication.data = DataState::Exact;
        if !self.core.log.has_backlog() {
            self.core.follow_changes(Follower::Replicas, true);
        }
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.db = db;
        }
        self.resume_aof();
    }

    /// Starts to run the commands of the primary.
    pub(crate) fn begin_stream(&mut self, db: usize) -> Stage {
        self.resume_history(db);
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.note_synced();
            upstream.link = LinkState::Up;
            (upstream.down_since_ms, upstream.heard_ms) = (None, self.core.now.ms());
        }
        if let Some(token) = self.upstream_token()
            && let Some(client) = self.core.clients.get_mut(token)
        {
            client.db = db;
        }
        Stage::Stream(Box::default())
    }
}
