//! A primary's answer to SYNC and PSYNC: whether the replica can continue from the log (a partial
//! sync) or needs a snapshot (a full sync).

use std::ops::RangeInclusive;

use clients::ClientId;
use storage::log::{ReplicationHistory, ReplicationId};

use super::session::ReplicaSession;
use super::{Replication, ReplicationAction, ReplicationEnv};

/// The arguments of PSYNC: where a replica wants to continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PsyncRequest {
    /// The replication ID of the replica's data. `?` if the replica has no data.
    pub id: Box<[u8]>,
    /// The number of the next byte that the replica needs. The first byte of the log has number 1,
    /// and offset 0.
    pub next: i64,
}

/// The reason why a partial sync is not possible.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Refusal {
    Requested,
    /// This node does not know the replication ID.
    OtherHistory,
    /// The replica has the previous ID of this node, but also changes that this node never had.
    /// `end` is the number of the first byte that differs.
    Diverged {
        end: u64,
    },
    /// The log does not have the next byte of the replica.
    NotInLog,
}

/// Returns the offset of the log from which a replica can continue. `kept` is the range of offsets
/// from the oldest byte in the log to the end of the log.
fn resume(
    history: &ReplicationHistory,
    kept: &RangeInclusive<u64>,
    request: &PsyncRequest,
) -> Result<u64, Refusal> {
    if request.id.starts_with(b"?") {
        return Err(Refusal::Requested);
    }

    let id = ReplicationId::parse(&request.id.to_ascii_lowercase());
    let id = id.ok_or(Refusal::OtherHistory)?;
    let offset = u64::try_from(request.next).ok().and_then(|next| next.checked_sub(1));
    if !history.shares(&id, offset.unwrap_or(0)) {
        return Err(match &history.previous {
            Some((previous, end)) if *previous == id => Refusal::Diverged { end: end + 1 },
            _ => Refusal::OtherHistory,
        });
    }

    offset.filter(|offset| kept.contains(offset)).ok_or(Refusal::NotInLog)
}

impl Replication {
    /// Makes a client a replica. `peer` is its address. `request` is `None` for SYNC.
    pub fn open_session(
        &mut self,
        client: ClientId,
        peer: &str,
        request: Option<&PsyncRequest>,
        env: &mut ReplicationEnv<'_>,
    ) {
        let options = self.announced.remove(&client).unwrap_or_default();
        let mut session = ReplicaSession::new(client, peer, options, env.now.ms());
        session.uses_sync = request.is_none();
        log::info!("Replica {} asks for synchronization", session.name());

        if let Some(next) =
            request.and_then(|request| self.try_partial_sync(&session.name(), request, env))
        {
            let reply = if session.options.takes_new_id {
                format!("+CONTINUE {}\r\n", self.history.id)
            } else {
                "+CONTINUE\r\n".into()
            };
            session.output.append(reply.as_bytes());
            session.resume(next, env.log);
        } else {
            env.stats.full_syncs += 1;
            if env.config.repl_disable_tcp_nodelay {
                env.actions.push(ReplicationAction::DelaySmallPackets(client));
            }
            self.open_backlog(env);
            self.join_running_snapshot(&mut session, env);
        }

        self.has_had_replica = true;
        // A node has one link to its primary, so an older connection of this node is dead.
        if let Some(node) = session.options.node {
            self.close_sessions(env, |older| older.options.node == Some(node));
        }

        // The log may contain uncommitted entries from a time without replicas, such as a term's
        // no-op entry.
        self.wants_acks |= env.config.min_replicas_to_ack.is_on() || session.options.term.is_some();
        self.sessions.push(session);
        self.start_wanted_snapshot(env);
    }

    /// Returns the offset from which the replica `name` continues, and logs the decision.
    fn try_partial_sync(
        &self,
        name: &str,
        request: &PsyncRequest,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<u64> {
        let history = &self.history;
        let kept = self.kept_log(env.log);
        let resumed = match resume(history, &kept, request) {
            Ok(_) if !env.log.has_backlog() => Err(Refusal::NotInLog),
            resumed => resumed,
        };

        let asked = String::from_utf8_lossy(&request.id);
        let next = request.next;
        match &resumed {
            Ok(offset) => log::info!(
                "Partial resynchronization request from {name} accepted. Sending {} bytes of \
                 backlog starting from offset {next}.",
                kept.end() - offset
            ),
            Err(Refusal::Requested) => log::info!("Full resync requested by replica {name}"),
            Err(Refusal::OtherHistory) => log::info!(
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked \
                 for '{asked}', my replication IDs are '{}' and '{}')",
                history.id,
                history.previous_id()
            ),
            Err(Refusal::Diverged { end }) => log::info!(
                "Partial resynchronization not accepted: Requested offset for second ID was \
                 {next}, but I can reply up to {end}"
            ),
            Err(Refusal::NotInLog) => log::info!(
                "Unable to partial resync with replica {name} for lack of backlog (Replica \
                 request was: {next})."
            ),
        }

        match resumed {
            Ok(_) => env.stats.partial_syncs += 1,
            Err(Refusal::Requested) => {}
            Err(_) => env.stats.partial_syncs_refused += 1,
        }
        resumed.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_continues_if_the_log_has_its_next_byte() {
        let mut history = ReplicationHistory::default();
        let first = history.id.to_string();
        history.fork(150);
        let second = history.id.to_string();
        let resume = |id: &str, next| {
            let request = PsyncRequest { id: id.as_bytes().into(), next };
            resume(&history, &(100..=200), &request)
        };
        assert_eq!(resume(&second, 101), Ok(100));
        assert_eq!(resume(&second.to_uppercase(), 201), Ok(200));
        assert_eq!(resume(&second, 202), Err(Refusal::NotInLog));
        assert_eq!(resume(&second, 100), Err(Refusal::NotInLog));
        assert_eq!(resume(&second, i64::MIN), Err(Refusal::NotInLog));
        assert_eq!(resume(&first, 151), Ok(150));
        assert_eq!(resume(&first, 152), Err(Refusal::Diverged { end: 151 }));
        assert_eq!(resume("?", -1), Err(Refusal::Requested));
        assert_eq!(resume(&"0".repeat(40), 101), Err(Refusal::OtherHistory));
        assert_eq!(resume("short", 101), Err(Refusal::OtherHistory));
    }
}
