//! Identifies a command in crates that cannot depend on the command table.

/// Identifies a command or subcommand by its index in the lists of command names and statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);
