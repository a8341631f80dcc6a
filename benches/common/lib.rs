//! What the benchmarks share. A [`Subcommand`] gets its [`Options`], which name the servers. It
//! gives a [`Table`] a function that starts one [`Server`] and measures it. The table lets the
//! servers take turns, and prints the medians.

pub mod measure;
mod options;
mod server;
mod table;

pub use options::{Measures, Opt, Options, Subcommand, main, rounds};
pub use server::{Core, Sample, Server, Spec, proc_bytes};
pub use table::{Rows, Table, figure, median, print_head, print_row};

/// The error is a message for the user.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
