//! The commands that a primary sends after the synchronization. The server runs them
//! (`event_loop/primary_link.rs`), and their bytes then go to the log. A command that fails ends
//! the link before its bytes reach the log. So the replica never acknowledges that command.

use base::resp::request::{Batch, Limits, Parser, Progress, Sender};
use base::resp::{ProtocolError, write_command};
use storage::log::Log;

use super::primary_link::{PrimaryLink, State};
use super::{Action, Env, Replication};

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
    /// The replica [owes a confirmation](Replication::owes_confirmation), and may have more of the
    /// log safe by now. If not, nothing is sent.
    Progress,
}

/// A command from the primary or from the append-only file that has failed.
#[derive(Debug)]
pub struct FailedCommand {
    /// The command's name and its error, without keys and values.
    pub words: String,
    /// Whether the command is valid, so that the data has caused the error.
    pub is_understood: bool,
}

impl Replication {
    fn command_stream(&mut self) -> (&mut CommandStream, &mut usize) {
        match self.link_mut() {
            Some(PrimaryLink { state: State::Up { stream, .. }, db, .. }) => (stream, db),
            _ => unreachable!("commands of the primary run only while the link is up"),
        }
    }

    /// Parses at most `count_max` commands from the start of `input`. The link must be up.
    pub fn parse_commands(
        &mut self,
        input: &[u8],
        batch: &mut Batch,
        count_max: usize,
    ) -> Result<Progress, ProtocolError> {
        let limits =
            Limits { bulk_bytes_max: i64::MAX, authenticated: true, sender: Sender::Primary };
        self.command_stream().0.parser.parse(input, &limits, batch, count_max)
    }

    /// The commands in `applied` have taken effect, and have left the database `db` selected. The
    /// bytes `open` follow, and belong to a transaction without its EXEC. The link must be up.
    ///
    /// The log must have every command that has run. Otherwise the command would run again after a
    /// lost link, or after the base of a rewrite.
    pub fn on_commands(&mut self, applied: &[u8], open: &[u8], db: usize, log: &mut Log) {
        let (stream, selected_db) = self.command_stream();
        if !applied.is_empty() {
            *selected_db = db;
            stream.open.extend_from_slice(applied);
            log.append(&mut stream.open);
        }
        stream.open.extend_from_slice(open);
    }

    /// Notes for INFO how much input of the primary is not parsed yet. The link must be up.
    pub fn set_unparsed_bytes(&mut self, bytes: usize) {
        let (stream, _) = self.command_stream();
        stream.unapplied_bytes = (stream.open.len() + bytes) as u64;
    }

    /// In a transaction, the first of the worst failures counts.
    pub fn note_failed_command(&mut self, failed: FailedCommand) {
        let known = self.failed_command.as_ref();
        if known.is_none_or(|known| known.is_understood && !failed.is_understood) {
            self.failed_command = Some(failed);
        }
    }

    /// Call this after each request from the append-only file.
    #[inline]
    pub fn take_failed_command(&mut self) -> Option<FailedCommand> {
        self.failed_command.take()
    }

    /// Returns why the last command of the primary has left this replica with other data. On a
    /// writable replica, errors about the data are expected, because clients change the data.
    #[inline]
    pub fn take_divergence(&mut self, is_read_only: bool) -> Option<String> {
        let failed = self.failed_command.take()?;
        (is_read_only || !failed.is_understood).then_some(failed.words)
    }

    /// Whether the primary has asked about changes that this replica has not confirmed yet.
    #[inline]
    pub fn owes_confirmation(&self) -> bool {
        let state = self.link().map(|link| &link.state);
        matches!(state, Some(State::Up { stream, .. }) if stream.confirmed < stream.asked)
    }

    /// Sends the offsets of this replica to the primary: `REPLCONF ACK processed [FACK synced]
    /// [SAFE confirmed]`. SAFE is left out if the replica confirms all that it has processed. Redis
    /// and Valkey look for FACK only in the second place, and ignore all other pairs.
    pub fn acknowledge(&mut self, reason: AckReason, env: &mut Env<'_>) {
        let processed = env.log.end();
        let may_confirm =
            env.cluster.as_ref().is_none_or(|cluster| cluster.members().may_confirm());
        let confirmed = if may_confirm { env.aof_kept.min(processed) } else { 0 };
        let Some(PrimaryLink { state: State::Up { stream, .. }, .. }) = self.link_mut() else {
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
        env.actions.push(Action::SendToPrimary(bytes));
    }
}
