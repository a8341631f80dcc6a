//! The modules of this build.

/// Makes the modules known to the process.
pub fn register() {
    storage::value::extension::register(node::types::ALL.iter().map(|&(kind, _)| kind));
}
