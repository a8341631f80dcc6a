//! FAILOVER: a primary pauses writes, waits until a replica has all changes, and asks this replica
//! to become the primary. Then it continues as a replica of the new primary.

use config::ReplicaOf;

use super::{ReplicaSession, Replication, ReplicationAction, ReplicationEnv};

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

/// The stage of a running FAILOVER.
pub(super) enum Failover {
    WaitingForReplica(FailoverRequest),
    /// This node is a replica of the target already, and waits for the answer to PSYNC FAILOVER.
    HandingOver(ReplicaOf),
}

impl Replication {
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// Starts a failover, after which the caller must pause writes. An error is the reply to
    /// FAILOVER.
    pub fn begin_failover(&mut self, request: FailoverRequest) -> Result<(), &'static str> {
        if self.is_failing_over() {
            return Err("FAILOVER already in progress.");
        }
        if self.is_replica() {
            return Err("FAILOVER is not valid when server is a replica.");
        }
        if self.sessions.is_empty() {
            return Err("FAILOVER requires connected replicas.");
        }

        let target = request.target.as_ref();
        if request.is_forced && (request.until_ms.is_none() || target.is_none()) {
            return Err(
                "FAILOVER with force option requires both a timeout and target HOST and IP.",
            );
        }
        if let Some(target) = target {
            let session = self.sessions.iter().find(|session| session.listens_at() == *target);
            let session = session.ok_or("FAILOVER target HOST and PORT is not a replica.")?;
            if !session.is_online() {
                return Err("FAILOVER target replica is not online.");
            }
        }

        log::info!("FAILOVER requested to {}.", describe_target(target));
        self.failover = Some(Failover::WaitingForReplica(request));
        Ok(())
    }

    /// Whether the next PSYNC must ask the target to become the primary.
    pub(super) fn hands_over(&self) -> bool {
        matches!(self.failover, Some(Failover::HandingOver(_)))
    }

    /// Hands over the primary role as soon as a replica has caught up. Runs on every cron tick.
    pub fn failover_cron(&mut self, env: &mut ReplicationEnv<'_>) {
        let Some(Failover::WaitingForReplica(request)) = &self.failover else { return };
        let wanted = request.target.as_ref();
        let target = if request.until_ms.is_some_and(|until_ms| until_ms <= env.now.ms()) {
            let target = match wanted {
                Some(target) if request.is_forced => target,
                _ => return self.abort_failover("Replica never caught up before timeout", env),
            };
            log::info!("FAILOVER to {} time out exceeded, failing over.", describe_target(wanted));
            target.clone()
        } else {
            let synced = self.online_sessions().filter(|session| session.acked() == env.log.end());
            let found = synced
                .map(ReplicaSession::listens_at)
                .find(|address| wanted.is_none_or(|wanted| wanted == address));
            let Some(target) = found else { return };
            log::info!(
                "Failover target {} is synced, failing over.",
                describe_target(Some(&target))
            );
            target
        };

        self.failover = Some(Failover::HandingOver(target.clone()));
        env.actions.push(ReplicationAction::Follow(Some(target)));
    }

    /// Aborts a running failover, so that this node stays the primary or becomes it again.
    pub fn abort_failover(&mut self, reason: &str, env: &mut ReplicationEnv<'_>) {
        let target = match &self.failover {
            None => return,
            Some(Failover::WaitingForReplica(request)) => request.target.as_ref(),
            Some(Failover::HandingOver(target)) => {
                env.actions.push(ReplicationAction::Follow(None));
                Some(target)
            }
        };
        log::info!("FAILOVER to {} aborted: {reason}", describe_target(target));
        self.end_failover(env);
    }

    pub(super) fn end_failover(&mut self, env: &mut ReplicationEnv<'_>) {
        self.failover = None;
        env.actions.push(ReplicationAction::ResumeWrites);
    }
}

fn describe_target(target: Option<&ReplicaOf>) -> String {
    target.map_or("any replica".into(), |ReplicaOf { host, port }| {
        format!("{}:{port}", String::from_utf8_lossy(host))
    })
}
