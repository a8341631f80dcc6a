//! A shutdown of all shards or none.
//!
//! A single server that cannot save keeps running. So that the same holds here, each shard saves
//! and then waits with its writes paused. They all exit once the last one has saved, and they all
//! resume if one has failed.

use std::sync::atomic::Ordering;

use super::{ShardSet, lock};
use crate::core::ShutdownOptions;

/// The latest request to shut down, or its cancellation.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShutdownRound {
    /// Grows with each request and each cancellation.
    pub number: u64,
    /// `None` if the shards are to keep running.
    pub options: Option<ShutdownOptions>,
    unsaved_shards: usize,
}

impl ShutdownRound {
    /// Whether all shards have saved. No other round follows then.
    pub fn is_complete(&self) -> bool {
        self.options.is_some() && self.unsaved_shards == 0
    }
}

impl ShardSet {
    pub fn shutdown_round(&self) -> ShutdownRound {
        *lock(&self.shutdown)
    }

    /// Asks all shards to shut down. This replaces a request with other options, so that SHUTDOWN
    /// NOSAVE can end a shutdown that waits for a busy script.
    pub fn request_shutdown(&self, options: ShutdownOptions) {
        // Like a standalone server, the shards have nobody to hand their slots to.
        let options = Some(ShutdownOptions { failover: false, safe: false, ..options });
        let mut round = lock(&self.shutdown);
        if !round.is_complete() && round.options != options {
            *round =
                ShutdownRound { number: round.number + 1, options, unsaved_shards: self.len() };
            self.notify_all();
        }
    }

    /// Cancels round `number`, unless it is complete or has been replaced.
    pub fn cancel_shutdown(&self, number: u64) {
        let mut round = lock(&self.shutdown);
        if round.number == number && !round.is_complete() {
            *round = ShutdownRound { number: number + 1, ..ShutdownRound::default() };
            self.notify_all();
        }
    }

    /// Records whether a postponed shutdown is to be repeated, and returns the previous value.
    pub fn set_postponed_shutdown(&self, is_wanted: bool) -> bool {
        self.has_postponed_shutdown.swap(is_wanted, Ordering::SeqCst)
    }

    /// Reports that one more shard has saved for round `number`, and accepts no more writes.
    pub fn on_shard_saved(&self, number: u64) {
        let mut round = lock(&self.shutdown);
        if round.number == number && round.options.is_some() {
            round.unsaved_shards -= 1;
            if round.is_complete() {
                self.notify_all();
            }
        }
    }
}
