//! The command line of a subcommand.

use std::fmt::Display;
use std::path::{self, PathBuf};
use std::process;
use std::str::FromStr;

use crate::EXIT_USAGE;

/// An option that takes a value: its long name, its default and its description.
pub type OptionSpec = (&'static str, &'static str, &'static str);

/// The parsed arguments. All methods print the usage and exit if the command line is wrong, so a
/// scenario reads its arguments before it starts any process.
pub struct Arguments {
    matches: getopts::Matches,
    specs: &'static [OptionSpec],
    usage: String,
}

impl Arguments {
    /// Parses the arguments after the subcommand. `operands` describes the positional ones.
    pub fn parse(operands: &str, specs: &'static [OptionSpec]) -> Arguments {
        let mut options = getopts::Options::new();
        for (name, default, description) in specs {
            if default.is_empty() {
                options.optopt("", name, description, "VALUE");
            } else {
                options.optopt("", name, &format!("{description} (default: {default})"), "VALUE");
            }
        }
        options.optflag("h", "help", "print this help");

        let subcommand = std::env::args().nth(1).unwrap_or_default();
        let usage = options.usage(&format!("usage: faults {subcommand} [OPTION...] {operands}"));
        let matches = match options.parse(std::env::args().skip(2)) {
            Ok(matches) => matches,
            Err(error) => exit_with_usage(error, &usage),
        };

        if matches.opt_present("help") {
            print!("{usage}");
            process::exit(0);
        }
        Arguments { matches, specs, usage }
    }

    /// Returns the value of an option, or its default.
    pub fn get<T: FromStr<Err: Display>>(&self, name: &str) -> T {
        let (_, default, _) = self.specs.iter().find(|spec| spec.0 == name).expect("an option");
        let text = self.matches.opt_str(name).unwrap_or_else(|| default.to_string());
        text.parse().unwrap_or_else(|error| self.reject(format_args!("--{name}: {error}")))
    }

    /// Returns the server binary that the operand at `index` names. A path is made absolute,
    /// because each server runs in its own directory. A bare name is looked up in `PATH` later.
    pub fn binary(&self, index: usize) -> PathBuf {
        let Some(operand) = self.matches.free.get(index) else {
            self.reject("a server binary is missing");
        };
        if !operand.contains('/') {
            return operand.into();
        }

        match path::absolute(operand) {
            Ok(path) if path.is_file() => path,
            _ => self.reject(format_args!("{operand} is not a file")),
        }
    }

    /// Returns all operands as server binaries. There must be at least one.
    pub fn binaries(&self) -> Vec<PathBuf> {
        (0..self.matches.free.len().max(1)).map(|index| self.binary(index)).collect()
    }

    /// Returns the operands from `index` on.
    pub fn operands_from(&self, index: usize) -> &[String] {
        self.matches.free.get(index..).unwrap_or_default()
    }

    /// Prints what is wrong with the command line, and exits.
    pub fn reject(&self, problem: impl Display) -> ! {
        exit_with_usage(problem, &self.usage)
    }
}

fn exit_with_usage(problem: impl Display, usage: &str) -> ! {
    eprint!("{problem}\n\n{usage}");
    process::exit(EXIT_USAGE.into())
}
