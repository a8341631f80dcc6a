//! The command line of a benchmark.

use std::fmt::Display;
use std::process::ExitCode;
use std::str::FromStr;

use crate::{Result, Spec};

/// An option: its name with the name of its value, if it takes one, its default, and its help.
pub type Opt = (&'static str, &'static str, &'static str);

const OF_ALL: &[Opt] = &[
    ("only PART,...", "", "cases whose name or table contains a PART; ^ is the start"),
    ("help", "", "print this text"),
];
const OF_SERVERS: &[Opt] = &[
    ("ours SERVER", "redis-rust", "the first server"),
    ("directives WORDS", "", "for all servers, such as '--cluster-enabled yes'"),
    ("dir PATH", "", "where the servers keep files, instead of the temporary directory"),
];
const SERVERS: &str = " [SERVER...]

Each SERVER is measured beside ours. It is a program, perhaps with directives, such as
'valkey-server --hz 100'. The program redis-rust is the one that cargo has built.";

/// The option that a [`Table`](crate::Table) needs.
pub const fn rounds(default: &'static str) -> Opt {
    ("rounds N", default, "measurements of each server; the tables show the medians")
}

/// One benchmark.
pub struct Subcommand {
    pub name: &'static str,
    /// The list of subcommands shows only the first line.
    pub about: &'static str,
    pub options: &'static [Opt],
    pub run: fn(&Options) -> Result,
}

/// The arguments of a subcommand.
pub struct Options {
    known: Vec<Opt>,
    given: getopts::Matches,
    /// Ours is the first.
    pub servers: Vec<Spec>,
}

impl Options {
    /// The last value of an option, or its default.
    pub fn get<T: FromStr<Err: Display>>(&self, name: &str) -> Result<T> {
        let known = self.known.iter().find(|it| it.0.split(' ').next() == Some(name));
        let text = self.all(name).pop().unwrap_or(known.expect("a declared option").1.into());
        text.parse().map_err(|error| format!("--{name} {text}: {error}").into())
    }

    /// All values of an option that may be repeated.
    pub fn all(&self, name: &str) -> Vec<String> {
        self.given.opt_strs(name)
    }

    /// Whether an option is given.
    pub fn has(&self, name: &str) -> bool {
        self.given.opt_present(name)
    }

    /// Whether `--only` selects this name.
    pub fn wants(&self, name: &str) -> bool {
        self.all("only").join(",").split(',').any(|part| format!("^{name}").contains(part))
    }
}

/// What the subcommands of a benchmark program measure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Measures {
    /// Server processes: our release binary, and the servers that the command line names.
    Servers,
    /// Functions of our crates, in the process of the benchmark.
    Functions,
}

/// Runs the subcommand that the command line names.
pub fn main(program: &str, measures: Measures, subcommands: &[Subcommand]) -> ExitCode {
    // Cargo adds this argument.
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    let name = args.next().unwrap_or("--help".into());
    let usage = format!("usage: {program}");
    let Some(subcommand) = subcommands.iter().find(|it| it.name == name) else {
        println!("{usage} SUBCOMMAND [--help]\n");
        for Subcommand { name, about, .. } in subcommands {
            println!("    {name:<13}{}", about.lines().next().unwrap_or_default());
        }
        return ExitCode::from(if name == "--help" { 0 } else { 2 });
    };
    if let Err(error) = run(subcommand, args.collect(), measures, &usage) {
        eprintln!("{name}: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(subcommand: &Subcommand, args: Vec<String>, measures: Measures, usage: &str) -> Result {
    let (shared, servers) =
        if measures == Measures::Servers { (OF_SERVERS, SERVERS) } else { (&[][..], "") };
    let (known, mut parser) =
        ([subcommand.options, shared, OF_ALL].concat(), getopts::Options::new());
    for &(name, default, help) in &known {
        let help = if default.is_empty() { help.into() } else { format!("{help} ({default})") };
        match name.split_once(' ') {
            Some((name, value)) => parser.optmulti("", name, &help, value),
            None => parser.optflag("", name, &help),
        };
    }
    let mut options = Options { known, given: parser.parse(args)?, servers: Vec::new() };
    if options.has("help") {
        let Subcommand { name, about, .. } = subcommand;
        print!("{}", parser.usage(&format!("{about}\n\n{usage} {name} [OPTIONS]{servers}")));
        return Ok(());
    }
    if measures == Measures::Servers {
        let names = [vec![options.get("ours")?], options.given.free.clone()].concat();
        for (column, name) in names.iter().enumerate() {
            options.servers.push(Spec::parse(name, column, &options)?);
        }
    } else if let Some(word) = options.given.free.first() {
        return Err(format!("unexpected argument {word}").into());
    }
    (subcommand.run)(&options)
}
