//! The rate limits of the audit log (`dispatch/audit_log.rs`).
//!
//! The rate is limited for each pair of a user and a command, so that a flood of one command cannot
//! hide another command, or the same command from another user.

use std::collections::BTreeMap;

use base::CommandId;
use base::log_limit::LogLimit;

use super::Core;

/// One user's calls of one command get this many lines at once.
const BURST_LINES: u64 = 50;
/// The time between further lines.
const LINE_INTERVAL_MS: u64 = 1000;
/// The maximum number of separate limits. Further users share one limit per command.
const LIMITS_MAX: usize = 256;

/// The rate limit for one user and one command.
#[derive(Debug)]
struct CallLimit {
    lines: LogLimit,
    /// The user and address of the last call that was not logged.
    last_omitted: String,
}

/// The state of the audit log.
#[derive(Debug, Default)]
pub struct AuditLog {
    /// The key has the user's name, or `None` for users beyond [`LIMITS_MAX`].
    limits: BTreeMap<(CommandId, Option<Vec<u8>>), CallLimit>,
    /// Set while a blocked command runs again. It was logged when it first ran.
    pub(crate) is_resuming: bool,
}

impl AuditLog {
    /// Returns whether a call may be logged.
    pub(crate) fn admit(
        &mut self,
        command: CommandId,
        user: &[u8],
        caller: &str,
        now_ms: u64,
    ) -> bool {
        let mut key = (command, Some(user.to_vec()));
        if self.limits.len() >= LIMITS_MAX && !self.limits.contains_key(&key) {
            key = (command, None);
        }

        let limit = self.limits.entry(key).or_insert_with(|| CallLimit {
            lines: LogLimit::new(BURST_LINES, LINE_INTERVAL_MS),
            last_omitted: String::new(),
        });
        let is_admitted = limit.lines.admit(now_ms);
        if !is_admitted {
            caller.clone_into(&mut limit.last_omitted);
        }
        is_admitted
    }
}

/// Reports the calls that were not logged, and drops unused limits. Call this once per second.
pub fn cron(core: &mut Core) {
    let now_ms = core.now.ms();
    let names = &core.identity.command_names;
    core.audit_log.limits.retain(|(command, _), limit| {
        if let omitted @ 1.. = limit.lines.take_omitted() {
            let name = display_name(names[command.0 as usize]);
            let caller = &limit.last_omitted;
            log::info!("Audit: {omitted} calls of {name} are not shown, the last by {caller}");
        }
        !limit.lines.is_rested(now_ms)
    });
}

/// The name of a command as the audit log shows it.
pub(crate) fn display_name(full_name: &str) -> String {
    full_name.replace('|', " ").to_uppercase()
}
