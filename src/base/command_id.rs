//! The number of a command, for the folders that cannot use the table of commands.

/// The number of a command or subcommand. It is an index into the list of names and the list of
/// statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);
