//! Writes destructive commands to the server log, with their user and address.
//!
//! [`Command::audited`](super::Command::audited) puts [`run`] in place of a command's handler. That
//! covers every way in which the command can run (EXEC, scripts, links from proxy nodes), and costs
//! other commands nothing. The line is written first, because the command may end the process or
//! turn off the log.

use base::redact;
use base::resp::{Args, Error};
use base::text::repr;
use clients::observe::command_log::REDACTED;

use super::Context;
use crate::core::Actor;
use crate::core::audit_limits::display_name;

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

/// Who runs the command, and from where. For a forwarded request, that is the original client.
fn describe_caller(ctx: &Context<'_>) -> String {
    let client = &*ctx.client;
    let user = quote(client.user_name(&ctx.core.acl));
    let address = client.origin().as_bytes().escape_ascii();
    let mut caller = format!("user={user} addr={address} db={}", client.db);

    // The proxy node is the only witness of the original address.
    if client.is_link() {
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
