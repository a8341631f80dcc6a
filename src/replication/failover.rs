//! FAILOVER: a primary pauses writes, waits until a replica has all changes, and asks this replica
//! to become the primary. Then it continues as a replica of the new primary.

use super::{Failover, Replication};
use crate::clients::pause::PauseBy;
use crate::config::ReplicaOf;
use crate::server::Node;

impl Replication {
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// The caller pauses writes. The error is the reply to FAILOVER.
    pub fn begin_failover(&mut self, failover: Failover) -> Result<(), &'static str> {
        let target = failover.target.as_ref();
        let find = |target: &ReplicaOf| self.sessions.iter().find(|it| it.listens_at() == *target);
        Err(match target.map(find) {
            _ if self.is_failing_over() => "FAILOVER already in progress.",
            _ if self.is_replica() => "FAILOVER is not valid when server is a replica.",
            _ if self.sessions.is_empty() => "FAILOVER requires connected replicas.",
            _ if failover.is_forced && (failover.until_ms.is_none() || target.is_none()) => {
                "FAILOVER with force option requires both a timeout and target HOST and IP."
            }
            Some(None) => "FAILOVER target HOST and PORT is not a replica.",
            Some(Some(session)) if !session.is_online() => "FAILOVER target replica is not online.",
            Some(Some(_)) | None => {
                log::info!("FAILOVER requested to {}.", target.map_or("any replica".into(), shown));
                self.failover = Some(failover);
                return Ok(());
            }
        })
    }
}

impl Node {
    /// Once per run of the cron: begins the failover as soon as a replica has all changes.
    pub(crate) fn failover_cron(&mut self) {
        let Some(failover) = self.core.replication.failover.as_ref().filter(|it| !it.has_begun)
        else {
            return;
        };
        if failover.until_ms.is_some_and(|until_ms| until_ms <= self.core.now.ms()) {
            return match failover.target.clone().filter(|_| failover.is_forced) {
                Some(target) => {
                    log::info!("FAILOVER to {} time out exceeded, failing over.", shown(&target));
                    self.hand_over_to(target);
                }
                None => self.abort_failover("Replica never caught up before timeout"),
            };
        }
        if let Some(target) = self.ready_replica(failover.target.as_ref()) {
            log::info!("Failover target {} is synced, failing over.", shown(&target));
            self.hand_over_to(target);
        }
    }

    /// Returns the address of a replica that has all changes. If `wanted` is given, only that
    /// replica is considered.
    fn ready_replica(&self, wanted: Option<&ReplicaOf>) -> Option<ReplicaOf> {
        let end = self.core.log.end();
        let synced = self.core.replication.online_sessions().filter(|it| it.acked() == end);
        let mut places = synced.map(|replica| replica.listens_at());
        places.find(|place| wanted.is_none_or(|wanted| wanted == place))
    }

    fn hand_over_to(&mut self, target: ReplicaOf) {
        if let Some(failover) = &mut self.core.replication.failover {
            failover.target = Some(target.clone());
            failover.has_begun = true;
        }
        self.follow(Some(target));
    }

    /// Ends a failover. This node stays the primary, or becomes the primary again.
    pub(crate) fn abort_failover(&mut self, reason: &str) {
        let Some(failover) = &self.core.replication.failover else { return };
        let target = failover.target.as_ref().map_or("any replica".into(), shown);
        log::info!("FAILOVER to {target} aborted: {reason}");
        if failover.has_begun {
            self.follow(None);
        }
        self.end_failover();
    }

    /// Lets the clients continue after a failover.
    pub(crate) fn end_failover(&mut self) {
        self.core.replication.failover = None;
        if self.core.clients.pause_mut().end(PauseBy::Failover) {
            self.core.settle_expiry();
            self.resume_postponed();
        }
    }
}

fn shown(node: &ReplicaOf) -> String {
    format!("{}:{}", String::from_utf8_lossy(&node.host), node.port)
}
