//! Votes for replicas that want to replace their failed primary. Called by `receive`. A vote is
//! sent only when nodes.conf is on disk, because a node must not vote twice in an epoch, even after
//! a crash.

use super::wire::{Header, MessageFlags};
use super::{Cluster, Env, NodeIndex, Todo};

/// Shortest pause between two votes for replicas of the same primary. In this time, the candidate
/// and the voters write nodes.conf to the disk.
const VOTE_PAUSE_MS_MIN: u64 = 1000;

impl Cluster {
    /// The pause between two votes for replicas of the same primary. In this time, the winner of an
    /// election tells all nodes that it is the new primary. Redis waits four times as long. With
    /// the shorter pause, the next election after split votes begins sooner.
    pub(super) fn vote_pause_ms(&self) -> u64 {
        (self.settings.node_timeout_ms / 2).max(VOTE_PAUSE_MS_MIN)
    }

    /// Processes a vote request of a known node (Redis: clusterSendFailoverAuthIfNeeded).
    pub(super) fn on_auth_request(&mut self, sender: NodeIndex, header: &Header, env: Env) {
        if self.me().is_replica() {
            self.let_rival_ask(sender, header, env);
            return self.on_consent_request(sender, header, env);
        }
        // Only primaries with slots vote.
        if !self.me().is_primary() || self.slots.count_of(self.myself) == 0 {
            return;
        }
        let node = &self.nodes[sender];
        let (id, name) = (node.id, node.human_name.clone());
        match self.check_vote_request(sender, header, env.now_ms) {
            Ok(primary) => {
                self.last_vote_epoch = self.current_epoch;
                self.nodes[primary].voted_ms = env.now_ms;
                self.mark(Todo::SAVE | Todo::FSYNC);
                let epoch = self.current_epoch;
                self.run.saving.promise_vote(id, epoch);
                log::info!("Failover auth granted to {id} ({name}) for epoch {epoch}");
            }
            Err(reason) => log::warn!("Failover auth denied to {id} ({name}): {reason}"),
        }
    }

    /// Checks whether this node may vote for a candidate. Returns the candidate's primary, or the
    /// reason why this node refuses to vote.
    fn check_vote_request(
        &self,
        sender: NodeIndex,
        header: &Header,
        now_ms: u64,
    ) -> Result<NodeIndex, String> {
        let (asked, current) = (header.current_epoch, self.current_epoch);
        if self.unsaved {
            return Err("nodes.conf cannot be written".into());
        }
        if asked < current {
            return Err(format!("reqEpoch ({asked}) < curEpoch({current})"));
        }
        if self.last_vote_epoch == current {
            return Err(format!("already voted for epoch {current}"));
        }
        if self.nodes[sender].is_primary() {
            return Err("it is a master node".into());
        }
        let Some(primary) = self.nodes[sender].replica_of else {
            return Err("I don't know its master".into());
        };
        let forced = header.message_flags.contains(MessageFlags::FORCE_ACK);
        if !self.nodes[primary].has_failed() && !forced {
            return Err("its master is up".into());
        }
        let pause_ms = self.vote_pause_ms();
        let voted_ms = self.nodes[primary].voted_ms;
        let since_ms = now_ms.saturating_sub(voted_ms);
        if voted_ms != 0 && since_ms < pause_ms && !forced {
            let left = pause_ms - since_ms;
            return Err(format!("can't vote about this master before {left} milliseconds"));
        }
        self.check_claims(header)?;
        Ok(primary)
    }

    /// Returns an error if another node owns one of the candidate's slots with a greater epoch.
    fn check_claims(&self, header: &Header) -> Result<(), String> {
        let asked = header.config_epoch;
        for slot in header.slots.iter().filter(|&slot| !self.slots.unclaimed.contains(slot)) {
            let Some(owner) = self.slots.owner(slot) else { continue };
            let epoch = self.nodes[owner].config_epoch;
            if epoch > asked {
                return Err(format!("slot {} epoch ({epoch}) > reqEpoch ({asked})", slot.0));
            }
        }
        Ok(())
    }
}
