//! Pauses of clients: CLIENT PAUSE, and the pauses during a shutdown, a failover, a backup or a
//! slot migration.

use super::ClientId;

/// Which commands a pause delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseMode {
    /// Commands that may change data or be replicated. Expiry and eviction stop too.
    Write,
    All,
}

/// The origin of a pause. Each origin has its own pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseBy {
    /// CLIENT PAUSE.
    Command,
    /// A shutdown that waits for replicas.
    Shutdown,
    Failover,
    /// The start of a backup of several shards.
    Backup,
    /// The end of a slot migration from this node.
    Migration,
}

/// All pauses. The strictest one counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pause {
    /// The strictest mode of all pauses. Every request reads it.
    mode: Option<PauseMode>,
    /// The mode and the end of each pause, by [`PauseBy`].
    pauses: [Option<(PauseMode, u64)>; 5],
    /// The client that has started the last pause for a backup.
    backup_client: ClientId,
}

impl Pause {
    /// Starts a pause until `until_ms`. As in Redis, this can only extend a pause with the same
    /// origin or make it stricter.
    pub fn start(&mut self, by: PauseBy, mode: PauseMode, until_ms: u64) {
        let pause = &mut self.pauses[by as usize];
        let (old_mode, old_until_ms) = pause.unwrap_or((mode, until_ms));
        *pause = Some((old_mode.max(mode), old_until_ms.max(until_ms)));
        self.update_mode();
    }

    /// Pauses writes for the backup of `client`.
    pub fn start_backup(&mut self, client: ClientId, until_ms: u64) {
        self.backup_client = client;
        self.start(PauseBy::Backup, PauseMode::Write, until_ms);
    }

    /// The client for whose backup writes are paused.
    pub fn backup_client(&self) -> Option<ClientId> {
        self.pauses[PauseBy::Backup as usize].and(Some(self.backup_client))
    }

    /// Ends a pause. Returns whether there was one.
    pub fn end(&mut self, by: PauseBy) -> bool {
        let existed = self.pauses[by as usize].take().is_some();
        self.update_mode();
        existed
    }

    fn update_mode(&mut self) {
        self.mode = self.pauses.iter().flatten().map(|&(mode, _)| mode).max();
    }

    /// Returns the mode of the strictest pause, if any.
    #[inline]
    pub fn mode(&self) -> Option<PauseMode> {
        self.mode
    }

    /// Returns the origin, the mode and the end of the strictest pause. Among equally strict
    /// pauses, the last one to end is returned.
    pub fn strictest(&self) -> Option<(PauseBy, PauseMode, u64)> {
        let origins = [
            PauseBy::Command,
            PauseBy::Shutdown,
            PauseBy::Failover,
            PauseBy::Backup,
            PauseBy::Migration,
        ];
        let pauses = origins.into_iter().filter_map(|by| Some((by, self.pauses[by as usize]?)));
        pauses.max_by_key(|&(_, pause)| pause).map(|(by, (mode, until_ms))| (by, mode, until_ms))
    }

    /// Whether writes are paused for a failover. Until a replica has taken over, nothing may be
    /// added to the log.
    pub fn is_for_failover(&self) -> bool {
        self.pauses[PauseBy::Failover as usize].is_some()
    }

    /// Returns true if the log must not grow. A slot migration's pause applies only to ordinary
    /// clients, so that two nodes can migrate slots to each other at the same time.
    #[inline]
    pub fn freezes_log(&self) -> bool {
        // `Migration` is the last origin, so this covers all others.
        self.pauses[..PauseBy::Migration as usize].iter().any(Option::is_some)
    }

    /// Returns when the last pause ends.
    #[cfg(testing)]
    pub fn until_ms(&self) -> Option<u64> {
        self.pauses.iter().flatten().map(|&(_, until_ms)| until_ms).max()
    }

    /// Ends the pauses whose time has passed. Returns whether a pause ended.
    pub fn end_if_over(&mut self, now_ms: u64) -> bool {
        let before = self.pauses;
        for pause in &mut self.pauses {
            *pause = pause.filter(|&(_, until_ms)| until_ms > now_ms);
        }
        self.update_mode();
        before != self.pauses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strictest_pause_counts() {
        let mut pause = Pause::default();
        pause.start(PauseBy::Command, PauseMode::All, 100);
        pause.start(PauseBy::Shutdown, PauseMode::Write, 200);
        assert_eq!((pause.mode(), pause.until_ms()), (Some(PauseMode::All), Some(200)));
        assert!(!pause.end_if_over(99) && pause.end_if_over(100));
        assert_eq!(pause.mode(), Some(PauseMode::Write));
        assert!(!pause.end(PauseBy::Command) && pause.end(PauseBy::Shutdown));
        assert_eq!((pause.mode(), pause.until_ms()), (None, None));
    }
}
