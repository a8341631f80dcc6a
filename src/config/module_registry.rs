//! What the code below the module interface needs to know about modules: the names and directives
//! of those in this build, and the names that belong to those that it leaves out.

use std::sync::OnceLock;

use super::Directive;

/// A module in this build.
pub struct IncludedModule {
    /// The name in MODULE LIST.
    pub name: &'static str,
    /// The version in MODULE LIST.
    pub version: u32,
    /// The groups of its commands, which are also ACL categories.
    pub groups: &'static [&'static str],
    pub directives: &'static [&'static Directive],
    /// Whether the module implements a core type of Redis. Clients do not see it as a module.
    pub is_native: bool,
}

/// A module that this build leaves out. The node must still recognize its data, because it refuses
/// to load what it would lose with its next snapshot.
pub struct OmittedModule {
    /// The cargo feature that adds the module, for error messages.
    pub feature: &'static str,
    /// Its ACL categories. A rule may name them, but allows nothing.
    pub groups: &'static [&'static str],
    /// Its commands, in upper case. A name that ends with a dot stands for all with that prefix.
    pub commands: &'static [&'static str],
    /// The name of its value type. Unless it also has index definitions, its commands change only
    /// keys of that type.
    pub type_name: Option<&'static str>,
    /// The AUX fields of a snapshot that contain its index definitions.
    pub definition_fields: &'static [&'static str],
    /// The prefix of the cluster-wide items that store these definitions in a cluster.
    pub item_prefix: Option<&'static str>,
}

impl OmittedModule {
    /// Whether `name`, in any case, is a command of the module.
    pub fn has_command(&self, name: &[u8]) -> bool {
        let name = name.to_ascii_uppercase();
        self.commands.iter().any(|known| {
            if known.ends_with('.') {
                name.starts_with(known.as_bytes())
            } else {
                name == known.as_bytes()
            }
        })
    }
}

struct Registry {
    included: Vec<IncludedModule>,
    omitted: &'static [OmittedModule],
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// Sets the modules of this process. Only the first call has an effect.
pub fn register(included: Vec<IncludedModule>, omitted: &'static [OmittedModule]) {
    REGISTRY.get_or_init(|| Registry { included, omitted });
}

/// Returns the modules of this build.
pub fn included() -> &'static [IncludedModule] {
    REGISTRY.get().map_or(&[], |registry| &registry.included)
}

/// Returns the modules that MODULE LIST shows, in its order, and one for each name.
pub fn listed() -> impl Iterator<Item = &'static IncludedModule> {
    let by_name = included().chunk_by(|left, right| left.name == right.name);
    by_name.map(|namesakes| &namesakes[0]).filter(|module| !module.is_native)
}

/// Returns the modules that this build leaves out.
pub fn omitted() -> &'static [OmittedModule] {
    REGISTRY.get().map_or(&[], |registry| registry.omitted)
}

/// Returns the omitted module whose index definition is in the AUX field `name`, if there is one.
pub fn omitted_owner_of_field(name: &[u8]) -> Option<&'static OmittedModule> {
    let owns_field = |module: &&OmittedModule| {
        module.definition_fields.iter().any(|field| field.as_bytes() == name)
    };
    omitted().iter().find(owns_field)
}
