//! Settings that are only needed at startup, such as users, renamed commands and modules. Users and
//! renamed commands keep their configuration file lines, so that error messages can show them.

use std::path::PathBuf;

/// A line of a configuration file, for error messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigLine {
    /// Line number from 1. Options of the command line count as lines after the end of the file.
    pub number: usize,
    /// The line without spaces at both ends.
    pub text: Vec<u8>,
}

/// `rename-command from to`. An empty `to` removes the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenameCommand {
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    pub line: ConfigLine,
}

/// `user name rule …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLine {
    /// The words after `user`. There is at least one.
    pub words: Vec<Vec<u8>>,
    pub line: ConfigLine,
    pub origin: UserOrigin,
}

/// Where a `user` line comes from. If two origins define the same user, the greater origin wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserOrigin {
    Included,
    /// The main configuration file, or standard input.
    Main,
    /// The options of the command line.
    Options,
}

/// The part of the configuration that has no directive in the table.
#[derive(Clone, Debug, Default)]
pub struct Startup {
    /// Absolute path of the configuration file. CONFIG REWRITE writes to it.
    pub config_file: Option<PathBuf>,
    /// The lines that [`Config::load_defaults`](super::Config::load_defaults) has read.
    pub defaults: Vec<u8>,
    /// Absolute path of the binary.
    pub executable: PathBuf,
    /// Absolute path of the directory in which the process was started.
    pub directory: PathBuf,
    /// The command-line arguments, starting with the program name.
    pub argv: Vec<Vec<u8>>,
    /// The init system that supervises the process. `supervised` only says which one to look for.
    pub supervisor: Option<super::Supervised>,
    /// Whether port 0 chooses any free port instead of disabling TCP. For embedded nodes.
    pub any_port: bool,
    /// Whether http-port 0 chooses any free port instead of disabling HTTP. For embedded nodes.
    pub any_http_port: bool,
    /// Whether sentinel-port 0 chooses any free port. For embedded nodes.
    pub any_sentinel_port: bool,
    /// Whether standalone-port 0 chooses any free port. For embedded nodes.
    pub any_standalone_port: bool,
    /// Whether to listen on the addresses of `bind`, even if `bind` has its default value. If
    /// false, the node listens on 127.0.0.1 only. False for an embedded node that does not set
    /// `bind`.
    pub bind_is_set: bool,
    /// Whether the node loads a snapshot at startup and saves snapshots later. False for an
    /// embedded node whose configuration does not mention files, because it must not leave any
    /// behind.
    pub keeps_snapshots: bool,
    /// Whether the node belongs to a cluster inside this process, whose nodes share one log.
    pub has_siblings: bool,
    /// The `rename-command` lines, in order.
    pub rename_commands: Vec<RenameCommand>,
    /// The `user` lines, in order.
    pub users: Vec<UserLine>,
    /// Modules to load. Each has its path and its arguments.
    pub load_modules: Vec<Vec<Vec<u8>>>,
    /// The directives for which a `loadmodule` line of a bundled module has an argument.
    pub set_by_loadmodule: Vec<&'static str>,
    /// Directives of modules. Each has a name and a value.
    pub module_configs: Vec<(Vec<u8>, Vec<u8>)>,
}
