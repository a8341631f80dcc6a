//! Whether expired keys are removed, hidden or served, which depends on the node's role and state.

/// How lookups treat expired keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpireMode {
    /// Reads and writes remove them.
    #[default]
    Remove,
    /// They are hidden but not removed. Used while clients are paused. Also used on a read-only
    /// replica, because its primary removes the keys.
    Hide,
    /// Reads hide them, writes remove them. Used on a writable replica.
    RemoveOnWrite,
    /// Reads hide them, writes remove them, and nothing else removes them. Used in `import-mode`.
    Import,
    /// They count as normal keys. Used while loading, and for commands from the primary.
    Ignore,
    /// They count as normal keys until their deletion is in the log, which this node is not allowed
    /// to write at the moment. Replaces `Hide` if writes need a quorum (`min-replicas-to-ack`).
    Await,
}

impl ExpireMode {
    /// Whether a write removes an expired key.
    #[inline]
    pub(crate) fn removes_on_write(self) -> bool {
        matches!(self, ExpireMode::Remove | ExpireMode::RemoveOnWrite | ExpireMode::Import)
    }
}
