//! How modules with a derived index take part in dispatch: they can postpone writes while they are
//! far behind, and adapt a query before it is forwarded.

use std::sync::OnceLock;

use base::resp::{Args, OwnedArgs};
use clients::Client;

use super::Command;
use super::execute::Request;
use crate::core::{Core, ModuleCore};

/// The part of a module's `IndexHooks` that concerns requests.
pub(crate) struct RequestHooks {
    /// The groups of the module's commands.
    pub groups: &'static [&'static str],
    pub write_must_wait: fn(&ModuleCore, &Client, &Request<'_>) -> bool,
    pub adapt_request: fn(&Client, &Command, Args<'_>) -> Option<OwnedArgs>,
}

static HOOKS: OnceLock<Vec<RequestHooks>> = OnceLock::new();

pub(crate) fn register(hooks: Vec<RequestHooks>) {
    HOOKS.get_or_init(|| hooks);
}

fn all() -> impl Iterator<Item = &'static RequestHooks> {
    HOOKS.get().into_iter().flatten()
}

/// Returns true if a write must be postponed, because the background work of an index is far
/// behind.
#[cold]
pub(super) fn write_must_wait(core: &Core, client: &Client, request: &Request<'_>) -> bool {
    all().any(|hooks| (hooks.write_must_wait)(ModuleCore::of(core), client, request))
}

/// Whether a command belongs to a module with a derived index. Only such commands adapt to the
/// library of their client.
pub(super) fn uses_derived_index(command: &Command) -> bool {
    all().any(|hooks| hooks.groups.contains(&command.group.name()))
}

/// Returns other arguments for a request if the library of its client needs them.
pub(super) fn adapt(client: &Client, command: &Command, args: Args<'_>) -> Option<OwnedArgs> {
    all().find_map(|hooks| (hooks.adapt_request)(client, command, args))
}
