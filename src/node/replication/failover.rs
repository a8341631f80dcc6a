//! FAILOVER: a primary pauses writes, waits until a replica has all changes, and asks this replica
//! to become the primary. Then it continues as a replica of the new primary.

use super::{Action, Env, Replication, Session};
use crate::config::ReplicaOf;

/// The arguments of FAILOVER.
#[derive(Clone, Default)]
pub struct FailoverRequest {
    /// `None` for the first replica that has all changes.
    pub target: Option<ReplicaOf>,
    /// The deadline for the replica to catch up.
    pub until_ms: Option<u64>,
    /// Whether the target becomes the primary at `until_ms` even if it lacks changes. Otherwise the
    /// failover is aborted then.
    pub is_forced: bool,
}

pub(super) enum Failover {
    WaitsForReplica(FailoverRequest),
    /// This node is a replica of the target already, and waits for the answer to PSYNC FAILOVER.
    HandsOver(ReplicaOf),
}

impl Replication {
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// The caller pauses writes. The error is the reply to FAILOVER.
    pub fn begin_failover(&mut self, request: FailoverRequest) -> Result<(), &'static str> {
        let target = request.target.as_ref();
        let find = |target: &ReplicaOf| self.sessions.iter().find(|it| it.listens_at() == *target);
        Err(match target.map(find) {
            _ if self.is_failing_over() => "FAILOVER already in progress.",
            _ if self.is_replica() => "FAILOVER is not valid when server is a replica.",
            _ if self.sessions.is_empty() => "FAILOVER requires connected replicas.",
            _ if request.is_forced && (request.until_ms.is_none() || target.is_none()) => {
                "FAILOVER with force option requires both a timeout and target HOST and IP."
            }
            Some(None) => "FAILOVER target HOST and PORT is not a replica.",
            Some(Some(session)) if !session.is_online() => "FAILOVER target replica is not online.",
            Some(Some(_)) | None => {
                log::info!("FAILOVER requested to {}.", shown(target));
                self.failover = Some(Failover::WaitsForReplica(request));
                return Ok(());
            }
        })
    }

    pub(super) fn hands_over(&self) -> bool {
        matches!(self.failover, Some(Failover::HandsOver(_)))
    }

    /// Hands the role over as soon as a replica has all changes. Runs in each cron.
    pub fn failover_cron(&mut self, env: &mut Env<'_>) {
        let Some(Failover::WaitsForReplica(request)) = &self.failover else { return };
        let wanted = request.target.as_ref();
        let target = if request.until_ms.is_some_and(|until_ms| until_ms <= env.now.ms()) {
            let target = match wanted {
                Some(target) if request.is_forced => target,
                _ => return self.abort_failover("Replica never caught up before timeout", env),
            };
            log::info!("FAILOVER to {} time out exceeded, failing over.", shown(wanted));
            target.clone()
        } else {
            let synced = self.online_sessions().filter(|it| it.acked() == env.log.end());
            let found = synced.map(Session::listens_at).find(|at| wanted.is_none_or(|it| it == at));
            let Some(target) = found else { return };
            log::info!("Failover target {} is synced, failing over.", shown(Some(&target)));
            target
        };
        self.failover = Some(Failover::HandsOver(target.clone()));
        env.actions.push(Action::Follow(Some(target)));
    }

    /// This node stays the primary, or becomes the primary again.
    pub fn abort_failover(&mut self, reason: &str, env: &mut Env<'_>) {
        let target = match &self.failover {
            None => return,
            Some(Failover::WaitsForReplica(request)) => request.target.as_ref(),
            Some(Failover::HandsOver(target)) => {
                env.actions.push(Action::Follow(None));
                Some(target)
            }
        };
        log::info!("FAILOVER to {} aborted: {reason}", shown(target));
        self.end_failover(env);
    }

    pub(super) fn end_failover(&mut self, env: &mut Env<'_>) {
        self.failover = None;
        env.actions.push(Action::ResumeWrites);
    }
}

fn shown(target: Option<&ReplicaOf>) -> String {
    target.map_or("any replica".into(), |ReplicaOf { host, port }| {
        format!("{}:{port}", String::from_utf8_lossy(host))
    })
}
