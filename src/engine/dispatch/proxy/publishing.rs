//! Recognizes the requests that may publish a message.
//!
//! One client's messages must stay in order, so such requests never run on two nodes at the same
//! time ([`proxy::feeds`]). Treating every script like that would cost a round trip for each
//! one in a pipeline. A script therefore counts only if its source or an argument names the
//! command.

use base::resp::Args;
use clients::Client;
use scripting::{digest, mentions_publish};

use super::Policy;
use crate::core::Core;
use crate::dispatch::Table;
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::execute::Request;

/// Like [`command_publishes`], but looks at the queued commands for EXEC.
#[inline]
pub(super) fn request_publishes(
    core: &Core,
    client: &Client,
    table: &Table,
    request: &Request,
) -> bool {
    let command = request.command();
    match &client.transaction {
        Some(open) if command.flags.contains(Flags::RUNS_QUEUE) => open
            .queue
            .iter()
            .any(|(id, args)| command_publishes(core, table.by_id(id).command, args)),
        _ => command_publishes(core, command, request.args),
    }
}

#[inline]
pub(super) fn command_publishes(core: &Core, command: &Command, args: Args<'_>) -> bool {
    matches!(command.policy, Policy::Publish)
        || (command.flags.intersects(Flags::RUNS_SCRIPT)
            && script_publishes(core, command.flags, args))
}

fn script_publishes(core: &Core, flags: Flags, args: Args<'_>) -> bool {
    let script = args.at(1);
    let in_source = if flags.contains(Flags::RUNS_FUNCTION) {
        core.scripts.libraries().and_then(|libraries| libraries.mentions_publish(script))
    } else if flags.contains(Flags::RUNS_NAMED) {
        digest::parse(script).and_then(|name| Some(core.scripts.script(&name)?.mentions_publish))
    } else {
        Some(mentions_publish(script))
    };

    let is_name = |arg: &[u8]| arg.len() <= b"spublish".len() && mentions_publish(arg);
    // The upstream may have a script that this node lacks.
    in_source.unwrap_or(true) || args.iter_from(3).any(is_name)
}
