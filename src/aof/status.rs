//! The size and the errors of the append-only file. Commands, gates and INFO read this state. The
//! threads that write the file belong to `node`, which updates this state.

use crate::core::Core;
use crate::resp::Error;

/// Whether the append-only file is switched on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AofState {
    /// It is switched off.
    #[default]
    Off,
    /// It was switched on and has no base yet (Redis: AOF_WAIT_REWRITE).
    WaitsForBase,
    /// It is switched on.
    On,
}

/// Figures about rewrites, for INFO.
#[derive(Clone, Copy, Debug)]
pub struct Rewrites {
    /// The start of the running rewrite, in seconds since the epoch.
    pub started_s: Option<u64>,
    /// Whether a rewrite begins as soon as possible.
    pub scheduled: bool,
    /// Whether the last rewrite succeeded.
    pub last_ok: bool,
    /// The duration of the last rewrite in seconds.
    pub last_seconds: Option<u64>,
    /// The most memory that the last rewrite needed for copies, in bytes.
    pub last_held_bytes: u64,
    /// The number of rewrites that were begun.
    pub begun: u64,
    /// The number of failures since the last success.
    pub failures: u32,
}

/// The state of the append-only file.
#[derive(Debug)]
pub struct AppendOnly {
    /// Whether the file is switched on.
    pub state: AofState,
    /// Whether replies still wait for a file that was switched off.
    pub is_closing: bool,
    /// Whether the writing thread is adding the first base to the manifest. The next start may load
    /// the new file even before the loop hears of the result. So replies already wait for the file.
    pub is_opening: bool,
    /// The system's error message if the file cannot be written or may have lost data.
    pub trouble: Option<String>,
    /// The size of the file in bytes: the sum of its parts.
    pub current_bytes: u64,
    /// The size after the last rewrite. After a start, the size of the base.
    pub base_bytes: u64,
    /// The number of bytes that wait to be written.
    pub buffered_bytes: u64,
    /// The file is synced to disk up to this offset of the log. `None` without a complete file.
    pub synced: Option<u64>,
    /// Whether a sync of the file is running.
    pub is_syncing: bool,
    /// How often a slow disk delayed replies under `appendfsync everysec`.
    pub delayed_syncs: u64,
    /// Figures about rewrites.
    pub rewrites: Rewrites,
}

impl Default for AppendOnly {
    fn default() -> Self {
        AppendOnly {
            state: AofState::Off,
            is_closing: false,
            is_opening: false,
            trouble: None,
            current_bytes: 0,
            base_bytes: 0,
            buffered_bytes: 0,
            synced: None,
            is_syncing: false,
            delayed_syncs: 0,
            rewrites: Rewrites {
                started_s: None,
                scheduled: false,
                last_ok: true,
                last_seconds: None,
                last_held_bytes: 0,
                begun: 0,
                failures: 0,
            },
        }
    }
}

impl AppendOnly {
    /// Whether replies wait for the threads that write the file now.
    pub fn holds_replies(&self) -> bool {
        match self.state {
            AofState::Off => false,
            AofState::WaitsForBase => self.is_opening,
            AofState::On => true,
        }
    }
}

impl Core {
    /// Returns the error for writes while the append-only file cannot be written.
    pub fn aof_error(&self) -> Option<Error> {
        let words = self.append_only.trouble.as_ref()?;
        Some(Error::Custom(format!("MISCONF Errors writing to the AOF file: {words}").into()))
    }
}
