//! The interface through which a module extends a node. It is a boundary of Rust traits and tables,
//! not Redis's C API: modules are crates under `src/modules/` that are linked into the binary.
//!
//! A [`Module`] can use four parts of the interface:
//!
//! 1. **Value types**, which implement [`storage::value::Extension`]. [`values`] looks them up.
//!    A type can have an index of its own keys ([`storage::value::extension::KeyIndex`]).
//! 2. **Commands and directives**, declared in the same form as the built-in ones. A command that
//!    follows references between values also declares its
//!    [linked keys](crate::dispatch::linked_keys).
//! 3. **A derived index** ([`IndexHooks`]): state that is computed from the keys, follows their
//!    changes, and is saved with snapshots.
//! 4. **Scatter-gather** ([`scatter_gather`]): a command runs on all shards, such that the replies
//!    cover each slot exactly once.
//!
//! Its handlers and hooks get a [`ModuleCore`], which hides the rest of the node.
//!
//! The root crate calls [`register`] once, before it reads a configuration. The crates below the
//! root learn of the modules only through that call, which hands each of them the part that it
//! uses.

mod index;
pub mod scatter_gather;
pub mod values;

use std::sync::OnceLock;

use config::Directive;
use config::module_registry::{self, IncludedModule, OmittedModule};
use storage::value::extension::{self, ModuleType};

pub use self::index::{
    IndexHooks, SavedDefinition, flush_with_definitions, index_hooks, poll, sleep_limit,
};
use crate::core::indexes::{self, IndexKind};
pub use crate::core::{ModuleCore, ModuleParts};
pub use crate::dispatch::command::ModuleHandler as Handler;
use crate::dispatch::index_requests::{self, RequestHooks};
use crate::dispatch::{self, Command};

/// The parameters of a module's handler.
pub type Context<'a> = dispatch::Context<'a, ModuleCore>;

/// Everything that a module adds to a node.
pub struct Module {
    /// The name in MODULE LIST. Client libraries look for the names of Redis's modules. Modules
    /// that Redis ships as one have the same name, and are registered next to each other.
    pub name: &'static str,
    /// The version in MODULE LIST, as `major * 10_000 + minor * 100 + patch`.
    pub version: u32,
    /// The names that its commands use in `Group::Extension`. Each is also an ACL category.
    pub groups: &'static [&'static str],
    pub types: &'static [&'static ModuleType],
    pub commands: &'static [Command],
    /// Directives that were made with [`Directive::of_module`].
    pub directives: &'static [&'static Directive],
    pub index: Option<IndexHooks>,
}

impl Module {
    /// Whether the module implements a core type of Redis. Clients do not see it as a module.
    pub fn is_native(&self) -> bool {
        self.types.iter().any(|kind| kind.native.is_some())
    }

    fn names(&self) -> IncludedModule {
        let Module { name, version, groups, directives, .. } = *self;
        IncludedModule { name, version, groups, directives, is_native: self.is_native() }
    }
}

static INCLUDED: OnceLock<&'static [&'static Module]> = OnceLock::new();

/// Sets the modules of this process. Only the first call has an effect, and it must come before the
/// first configuration is read. Without a call there are no modules, as in most unit tests.
pub fn register(included: &'static [&'static Module], omitted: &'static [OmittedModule]) {
    INCLUDED.get_or_init(|| {
        extension::register(included.iter().flat_map(|module| module.types.iter().copied()));
        module_registry::register(included.iter().map(|module| module.names()).collect(), omitted);

        let mut index_kinds = Vec::new();
        let mut request_hooks = Vec::new();
        for module in included {
            let Some(hooks) = &module.index else { continue };
            let IndexHooks { create, follow_shared_items, write_must_wait, adapt_request, .. } =
                *hooks;
            index_kinds.push(IndexKind { create, follow_shared_items });
            request_hooks.push(RequestHooks {
                groups: module.groups,
                write_must_wait,
                adapt_request,
            });
        }
        indexes::register(index_kinds);
        index_requests::register(request_hooks);

        included
    });
}

/// Returns the modules of this build.
pub fn all() -> &'static [&'static Module] {
    INCLUDED.get().copied().unwrap_or_default()
}
