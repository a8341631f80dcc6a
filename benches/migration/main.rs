//! Moves slots between two nodes, with our server and any number of other servers. The part `keys`
//! moves many keys while clients write. The other parts move one big value, with its slot or with
//! MIGRATE, while clients send PING.
//!
//! Run by hand: `cargo bench --bench migration -- --help`. Not part of `cargo test`.

mod big;
#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
mod keys;
#[path = "../common/measure.rs"]
#[allow(dead_code)] // other benches use the other functions
mod measure;
mod pair;

use big::{Kind, Way};
use common::{ANY_CORE, Result, Spec, in_path, median};
use measure::Rows;
use pair::{Grammar, Pair};

const USAGE: &str = "\
usage: cargo bench --bench migration -- [options] SERVER...
  SERVER             the path of a redis-server or a valkey-server
  --ours PATH        the first server (the release binary)
  --rounds N         measurements of each server; the tables show the medians (3)
  --percent N        the size of all data, in percent of the full size (100)
  --grammar redis    use CLUSTER MIGRATION where a server also has CLUSTER MIGRATESLOTS
  --only PART        parts whose name contains PART; the option may be repeated
      keys           4,096 slots with a million keys of 200 bytes, under writes
      atomic-KIND    the slot of one big value: string, zset
      migrate-KIND   MIGRATE of one big value: string, text, zset, hash, list, set
  A string has 500 MB of random bytes, a text has 500 MB that compress well, and the other values
  have 5 million elements. The exit status is 1 if a move has failed or has lost data.";

/// A node that MIGRATE stops for many seconds must not count as failed.
const CLUSTER: [&str; 4] = ["--cluster-enabled", "yes", "--cluster-node-timeout", "120000"];

#[derive(Clone, Copy)]
enum Part {
    Keys,
    Big(Way, Kind),
}

const PARTS: [(&str, Part); 9] = [
    ("keys", Part::Keys),
    ("atomic-string", Part::Big(Way::Atomic, Kind::String)),
    ("atomic-zset", Part::Big(Way::Atomic, Kind::Zset)),
    ("migrate-string", Part::Big(Way::Migrate, Kind::String)),
    ("migrate-text", Part::Big(Way::Migrate, Kind::Text)),
    ("migrate-zset", Part::Big(Way::Migrate, Kind::Zset)),
    ("migrate-hash", Part::Big(Way::Migrate, Kind::Hash)),
    ("migrate-list", Part::Big(Way::Migrate, Kind::List)),
    ("migrate-set", Part::Big(Way::Migrate, Kind::Set)),
];

struct Options {
    /// Our program is the first.
    programs: Vec<String>,
    rounds: usize,
    percent: usize,
    /// In the order of preference.
    grammars: [Grammar; 2],
    only: Vec<String>,
}

fn parse_options() -> Result<Options> {
    let mut options = Options {
        programs: vec![env!("CARGO_BIN_EXE_redis-rust").into()],
        rounds: 3,
        percent: 100,
        grammars: [Grammar::Valkey, Grammar::Redis],
        only: Vec::new(),
    };
    let mut given = std::env::args().skip(1).filter(|arg| arg != "--bench");
    while let Some(arg) = given.next() {
        let mut value = || given.next().ok_or_else(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--ours" => options.programs[0] = value()?,
            "--rounds" => options.rounds = value()?.parse::<usize>()?.max(1),
            "--percent" => options.percent = value()?.parse::<usize>()?.max(1),
            "--grammar" if value()? == "redis" => {
                options.grammars = [Grammar::Redis, Grammar::Valkey];
            }
            "--only" => options.only.push(value()?),
            _ if arg.starts_with('-') => {
                println!("{USAGE}");
                std::process::exit(if arg == "--help" || arg == "-h" { 0 } else { 2 });
            }
            _ => options.programs.push(arg),
        }
    }
    Ok(options)
}

/// Returns no rows if the part needs a command that the server lacks.
fn measure_once(spec: &Spec, part: Part, options: &Options) -> Result<Rows> {
    let pair = Pair::form(spec, options.grammars)?;
    match part {
        Part::Keys | Part::Big(Way::Atomic, _) if pair.grammar.is_none() => Ok(Rows::new()),
        Part::Keys => keys::measure(&pair, options.percent),
        Part::Big(way, kind) => big::measure(&pair, way, kind, options.percent),
    }
}

/// `results` has the rounds of each server.
fn print_table(part: &str, titles: &[String], results: &[Vec<Rows>]) {
    let Some(names) = results.iter().flatten().next() else { return };
    println!("\n| {part} | {} |\n|---|{}", titles.join(" | "), "---:|".repeat(titles.len()));
    for (row, &(name, _, unit)) in names.iter().enumerate() {
        let decimals = match unit {
            "s" => 2,
            "ms" => 1,
            _ => 0,
        };
        let cell = |rounds: &Vec<Rows>| match median(rounds.iter().map(|it| it[row].1).collect()) {
            middle if middle.is_nan() => "-".into(),
            middle => format!("{middle:.decimals$}"),
        };
        let cells: Vec<String> = results.iter().map(cell).collect();
        let comma = if unit.is_empty() { "" } else { ", " };
        println!("| {name}{comma}{unit} | {} |", cells.join(" | "));
    }
}

fn main() -> Result<()> {
    let options = parse_options()?;
    let (mut specs, mut titles, mut has_failed) = (Vec::new(), Vec::new(), false);
    for program in &options.programs {
        let (program, options) = (in_path(program)?, CLUSTER.map(String::from).into());
        // A child process inherits the core of its server, and would have to share it.
        let spec = Spec { name: "server", program, options, core: ANY_CORE, preload: None };
        titles.push(if specs.is_empty() { "redis-rust".into() } else { spec.title()? });
        specs.push(spec);
    }
    for (name, part) in PARTS {
        if !options.only.is_empty() && !options.only.iter().any(|word| name.contains(word)) {
            continue;
        }
        let mut results = vec![Vec::new(); specs.len()];
        // The servers take turns, because the speed of a machine changes.
        for server in (0..options.rounds).flat_map(|_| 0..specs.len()) {
            match measure_once(&specs[server], part, &options) {
                Ok(rows) if rows.is_empty() => {}
                Ok(rows) => {
                    // The table shows only medians, which would hide one bad round.
                    let figures: Vec<f64> = rows.iter().map(|row| row.1).collect();
                    eprintln!("{name}, {}: {figures:.2?}", titles[server]);
                    results[server].push(rows);
                }
                Err(error) => {
                    eprintln!("{name}, {}: FAILED: {error}", titles[server]);
                    has_failed = true;
                }
            }
        }
        print_table(name, &titles, &results);
    }
    if has_failed { Err("a measurement has failed".into()) } else { Ok(()) }
}
