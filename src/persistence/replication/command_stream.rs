//! The stream of commands that a primary sends after a sync.
//!
//! The server executes the commands (`event_loop/primary_link.rs`), and only then are their bytes
//! appended to the log. A failed command closes the link before its bytes are logged, so the
//! replica never acknowledges it.
//!
//! The *log* is the replica's own copy of the replication stream. An offset is *processed* once its
//! command has run, and *confirmed* once it is also stored as durably as this node's settings
//! demand. Only confirmed offsets count for `min-replicas-to-ack`.

use base::resp::request::{ParseProgress, Parser, RequestBatch};
use base::resp::{ProtocolError, write_command};
use storage::log::Log;

use super::log_parser::LIMITS;
use super::primary_link::{LinkState, PrimaryLink};
use super::{Replication, ReplicationAction, ReplicationEnv};

/// The state of parsing and acknowledging on one connection to the primary.
#[derive(Default)]
pub(super) struct CommandStream {
    parser: Parser,
    /// The bytes of a transaction whose EXEC has not arrived. The log gets only whole transactions.
    open: Vec<u8>,
    /// The number of received bytes whose commands have not run yet.
    pub(super) unapplied_bytes: u64,
    /// The end of the log when the primary last asked for an acknowledgement.
    asked: u64,
    /// The greatest offset that this replica has confirmed on this connection.
    pub(super) confirmed: u64,
}

/// The reason for an acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AckReason {
    /// The primary has sent REPLCONF GETACK, or the link is new.
    Asked,
    /// The primary must see that this replica is alive.
    Heartbeat,
    /// The replica [owes a confirmation](Replication::owes_confirmation), and more of the log may
    /// have become durable. Nothing is sent if that is not the case.
    Progress,
}

/// A failed command from the primary or from the AOF.
#[derive(Debug)]
pub struct FailedCommand {
    /// The command's name and its error, without keys and values.
    pub words: String,
    /// Whether the command itself is valid, which means that the data caused the error.
    pub is_understood: bool,
}

impl Replication {
    /// Returns the stream and the database that it has selected. The link must be up.
    fn command_stream(&mut self) -> (&mut CommandStream, &mut usize) {
        match self.link_mut() {
            Some(PrimaryLink { state: LinkState::Up { stream, .. }, db, .. }) => (stream, db),
            _ => unreachable!("commands of the primary run only while the link is up"),
        }
    }

    /// Parses at most `count_max` commands from the start of `input`. The link must be up.
    pub fn parse_commands(
        &mut self,
        input: &[u8],
        batch: &mut RequestBatch,
        count_max: usize,
    ) -> Result<ParseProgress, ProtocolError> {
        self.command_stream().0.parser.parse(input, &LIMITS, batch, count_max)
    }

    /// Records that the commands in `applied` have taken effect and left the database `db`
    /// selected. `open` holds the bytes after them, which belong to a transaction whose EXEC is
    /// still missing. The link must be up.
    ///
    /// Every executed command must reach the log. Otherwise, it would run a second time after a
    /// reconnect, or after the base file of an AOF rewrite.
    pub fn on_commands(&mut self, applied: &[u8], open: &[u8], db: usize, log: &mut Log) {
        let (stream, selected_db) = self.command_stream();
        if !applied.is_empty() {
            stream.open.extend_from_slice(applied);
            log.append(&mut stream.open, *selected_db);
            *selected_db = db;
        }
        stream.open.extend_from_slice(open);
    }

    /// Notes for INFO how much input of the primary is not parsed yet. The link must be up.
    pub fn set_unparsed_bytes(&mut self, bytes: usize) {
        let (stream, _) = self.command_stream();
        stream.unapplied_bytes = (stream.open.len() + bytes) as u64;
    }

    /// Records a failed command. Within a transaction, the first failure is kept, except that an
    /// invalid command takes precedence over an error caused by the data.
    pub fn note_failed_command(&mut self, failed: FailedCommand) {
        let known = self.failed_command.as_ref();
        if known.is_none_or(|known| known.is_understood && !failed.is_understood) {
            self.failed_command = Some(failed);
        }
    }

    /// Call this after each command from the AOF.
    #[inline]
    pub fn take_failed_command(&mut self) -> Option<FailedCommand> {
        self.failed_command.take()
    }

    /// If the primary's last command has made this replica diverge, returns the reason. A writable
    /// replica tolerates errors caused by the data, since its own clients change that data.
    #[inline]
    pub fn take_divergence(&mut self, is_read_only: bool) -> Option<String> {
        let failed = self.failed_command.take()?;
        (is_read_only || !failed.is_understood).then_some(failed.words)
    }

    /// Whether the primary has asked about changes that this replica has not confirmed yet.
    #[inline]
    pub fn owes_confirmation(&self) -> bool {
        let state = self.link().map(|link| &link.state);
        matches!(state, Some(LinkState::Up { stream, .. }) if stream.confirmed < stream.asked)
    }

    /// Sends this replica's offsets to the primary: `REPLCONF ACK processed [FACK synced] [SAFE
    /// confirmed]`.
    ///
    /// SAFE is omitted if the replica confirms everything that it has processed. Redis and Valkey
    /// only recognize FACK as the second pair, and ignore all other pairs.
    pub fn acknowledge(&mut self, reason: AckReason, env: &mut ReplicationEnv<'_>) {
        let processed = env.log.end();
        let may_confirm =
            env.cluster.as_ref().is_none_or(|cluster| cluster.members().may_confirm());
        let confirmed = if may_confirm { env.aof_kept.min(processed) } else { 0 };

        let Some(PrimaryLink { state: LinkState::Up { stream, .. }, .. }) = self.link_mut() else {
            return;
        };
        match reason {
            AckReason::Asked => stream.asked = processed,
            AckReason::Progress if confirmed <= stream.confirmed => return,
            AckReason::Progress | AckReason::Heartbeat => {}
        }
        stream.confirmed = stream.confirmed.max(confirmed);

        let safe = (confirmed < processed).then_some(confirmed);
        let pairs = [("ACK", Some(processed)), ("FACK", env.aof_synced), ("SAFE", safe)]
            .map(|(name, offset)| Some((name, offset?.to_string())));
        let mut args: Vec<&[u8]> = vec![b"REPLCONF"];
        for (name, offset) in pairs.iter().flatten() {
            args.extend([name.as_bytes(), offset.as_bytes()]);
        }

        let mut bytes = Vec::new();
        write_command(&mut bytes, args.into_iter());
        env.actions.push(ReplicationAction::SendToPrimary(bytes));
    }
}
