//! Writes destructive commands to the server log, with their user and address.
//!
//! [`Command::audited`](super::Command::audited) puts [`run`] in place of a command's handler. That
//! covers every way in which the command can run (EXEC, scripts, links from proxy nodes), and costs
//! other commands nothing. The line is written first, because the command may end the process or
//! turn off the log.
//!
//! The rate is limited for each pair of a user and a command, so that a flood of one command cannot
//! hide another command, or the same command from another user.

use std::collections::BTreeMap;

use base::log_limit::LogLimit;
use base::resp::{Args, Error};
use base::text::repr;
use base::{CommandId, redact};

use super::Context;
use crate::core::{Actor, Core};
use crate::observe::command_log::REDACTED;

/// One user's calls of one command get this many lines at once.
const BURST_LINES: u64 = 50;
/// The time between further lines.
const LINE_INTERVAL_MS: u64 = 1000;
/// The maximum number of separate limits. Further users share one limit per command.
const LIMITS_MAX: usize = 256;
/// Arguments and user names are truncated to this length.
const WORD_BYTES_MAX: usize = 100;
/// Arguments are left out beyond this length of a line, which the server log would cut off anyway.
const LINE_BYTES_MAX: usize = 950;

/// Which calls of a command are logged, and with which arguments.
#[derive(Clone, Copy, Debug)]
pub struct Audit {
    /// Whether a call is logged. The arity has been checked, but nothing else.
    pub applies: fn(Args<'_>) -> bool,
    /// Whether the argument at an index is certain to be no secret, even in an invalid call.
    pub shows: fn(Args<'_>, usize) -> bool,
}

impl Audit {
    /// Logs every call with all of its arguments.
    pub const ALL: Audit = Audit { applies: |_| true, shows: |_, _| true };
    /// Logs every call, but hides its arguments.
    pub const NAME_ONLY: Audit = Audit::showing(|_, _| false);

    /// Logs only some calls.
    pub const fn when(applies: fn(Args<'_>) -> bool) -> Audit {
        Audit { applies, ..Audit::ALL }
    }

    /// Logs every call, but only some arguments.
    pub const fn showing(shows: fn(Args<'_>, usize) -> bool) -> Audit {
        Audit { shows, ..Audit::ALL }
    }

    /// Whether the argument after the subcommand is one of `words`, in any case.
    pub fn has_action(args: Args<'_>, words: &[&str]) -> bool {
        let action = args.get(2).unwrap_or_default();
        words.iter().any(|word| action.eq_ignore_ascii_case(word.as_bytes()))
    }
}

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
    pub(super) is_resuming: bool,
}

impl AuditLog {
    /// Returns whether a call may be logged.
    fn admit(&mut self, command: CommandId, user: &[u8], caller: &str, now_ms: u64) -> bool {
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

/// The handler of every audited command. It logs the call, and runs the declared handler.
pub(super) fn run(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (audit, handler) = ctx.command.audit.expect("only audited commands have this handler");
    // A command from the primary or the AOF was logged where a client sent it.
    if ctx.client.must_obey() || ctx.core.audit_log.is_resuming || !(audit.applies)(ctx.args) {
        return handler(ctx);
    }

    let caller = describe_caller(ctx);
    let user = ctx.client.user_name(&ctx.core.acl);
    if !ctx.core.audit_log.admit(ctx.command_id, user, &caller, ctx.core.now.ms()) {
        return handler(ctx);
    }

    let name = display_name(ctx.command.full_name);
    let mut line = format!("Audit: {caller} runs {name}");
    let first = 1 + usize::from(ctx.command.full_name.contains('|'));
    append_arguments(&mut line, ctx.args, first, audit);
    log::info!("{line}");

    let result = handler(ctx);
    if result.is_err() {
        // The text of the error may quote a secret.
        log::info!("Audit: {caller} gets an error for {name}");
    }
    result
}

fn display_name(full_name: &str) -> String {
    full_name.replace('|', " ").to_uppercase()
}

/// Who runs the command, and from where. For a forwarded request, that is the original client.
fn describe_caller(ctx: &Context<'_>) -> String {
    let client = &*ctx.client;
    let user = quote(client.user_name(&ctx.core.acl));
    let address = client.origin().as_bytes().escape_ascii();
    let mut caller = format!("user={user} addr={address} db={}", client.db);

    // The proxy node is the only witness of the original address.
    if client.link.is_some() {
        caller += &format!(" proxy={}", client.peer.as_bytes().escape_ascii());
    }
    match ctx.unit.actor {
        Actor::Exec => caller += " via=multi",
        Actor::Script(_) => caller += " via=script",
        Actor::Client | Actor::Loader | Actor::Primary => {}
    }
    caller
}

/// Appends the arguments from the index `first` on, as far as they fit.
fn append_arguments(line: &mut String, args: Args<'_>, first: usize, audit: Audit) {
    for index in first..args.len() {
        let word = if (audit.shows)(args, index) {
            quote(args.at(index))
        } else {
            String::from_utf8_lossy(REDACTED).into_owned()
        };
        if line.len() + word.len() > LINE_BYTES_MAX {
            line.push_str(&format!(" ... ({} more arguments)", args.len() - index));
            return;
        }
        line.push(' ');
        line.push_str(&word);
    }
}

/// Quotes and escapes what a client has chosen, so that it cannot forge a line or a field.
fn quote(word: &[u8]) -> String {
    let word = redact::for_log(word);
    let shown = &word[..word.len().min(WORD_BYTES_MAX)];
    let ellipsis = if shown.len() < word.len() { "..." } else { "" };
    format!("{}{ellipsis}", String::from_utf8_lossy(&repr(shown)))
}
