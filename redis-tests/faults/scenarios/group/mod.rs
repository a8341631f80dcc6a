//! Compares a failover group with Redis Sentinel. For each of seven faults, it measures the
//! downtime and the lost writes of three nodes, and prints the results as a Markdown table.
//!
//! Our server runs a failover group, with and without `min-replicas-to-ack`. Redis runs a primary
//! and two replicas, with a Sentinel beside each and a quorum of two. Each machine has a network
//! namespace and a small volume with an AOF. Each fault hits the machine of the primary.
//!
//! A client writes about 100 times per second. After an error or a timeout, it asks the Sentinels
//! in turn. The downtime is the sum of the gaps between its acknowledgements. A write is lost if it
//! was acknowledged but the last primary lacks it. Each cell of the table shows the median downtime
//! and the greatest loss of all rounds.

mod machine;
mod trial;

use std::path::{self, Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use trial::{FAULTS, Fault, Measurement, Setup, Trial};

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::network::{Requirement, enter_namespace};
use crate::support::process::with_scratch_dir;
use crate::support::stats::median;

const OPTIONS: &[OptionSpec] = &[
    ("rounds", "3", "trials for each cell of the table"),
    ("timeout", "2000", "cluster-node-timeout, down-after-milliseconds and busy-reply-threshold"),
    ("acks", "majority", "min-replicas-to-ack"),
    ("only", "", "run only the faults whose name contains this text"),
    ("logs", "", "a new directory in which to keep the server logs"),
];

/// Trials mostly wait, so this many run at the same time.
const PARALLEL_TRIALS: usize = 6;

/// One cell of the table.
struct Cell<'a> {
    fault_name: &'static str,
    fault: Fault,
    setup: &'a Setup,
    /// The result of each round. `None` means that service did not resume.
    results: Mutex<Vec<Option<Measurement>>>,
}

fn summarize(results: &[Option<Measurement>]) -> String {
    let downtimes: Vec<_> = results.iter().flatten().map(|result| result.downtime).collect();
    let Some(downtime) = median(&downtimes) else {
        return "no service".into();
    };
    let lost = results.iter().flatten().map(|result| result.lost_writes).max().unwrap_or(0);

    let mut summary = format!("{:.1} s, {lost} lost", downtime.as_secs_f64());
    let failures = results.len() - downtimes.len();
    if failures > 0 {
        summary += &format!(", no service in {failures} of {} rounds", results.len());
    }
    summary
}

fn run_trial(cell: &Cell<'_>, timeout: Duration, dir: &Path) -> Result<()> {
    let mut trial = Trial::new(timeout, dir)?;
    let name = format!("{}: {}, {}", trial.ips()[0], cell.fault_name, cell.setup);

    let result = trial.start(cell.setup).and_then(|()| trial.measure(cell.fault));
    let result = result.with_context(|| name.clone())?;

    eprintln!("{name}: {}", summarize(&[result]));
    cell.results.lock().expect("no trial panics").push(result);
    Ok(())
}

fn run_trials(cells: &[Cell<'_>], rounds: usize, timeout: Duration, dir: &Path) -> Result<()> {
    let queue = Mutex::new(cells.iter().cycle().take(rounds * cells.len()));
    let next_cell = || queue.lock().expect("no trial panics").next();
    let work = || {
        while let Some(cell) = next_cell() {
            run_trial(cell, timeout, dir)?;
        }
        Ok(())
    };

    thread::scope(|scope| {
        let workers: Vec<_> = (0..PARALLEL_TRIALS).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no trial panics"))
    })
}

fn print_table(cells: &[Cell<'_>], setups: &[Setup]) {
    let titles: Vec<_> = setups.iter().map(Setup::to_string).collect();
    println!("| fault | {} |", titles.join(" | "));
    println!("|---|{}", "---:|".repeat(setups.len()));

    for row in cells.chunks(setups.len()) {
        print!("| {} |", row[0].fault_name);
        for cell in row {
            print!(" {} |", summarize(&cell.results.lock().expect("no trial panics")));
        }
        println!();
    }
}

/// Runs the subcommand `group`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("OUR_SERVER REDIS_SERVER", OPTIONS);
    let rounds = arguments.get("rounds");
    let timeout = Duration::from_millis(arguments.get("timeout"));
    let only: String = arguments.get("only");
    let log_dir: PathBuf = arguments.get("logs");
    let setups = [
        Setup::Group { binary: arguments.binary(0), acks: Some(arguments.get("acks")) },
        Setup::Group { binary: arguments.binary(0), acks: None },
        Setup::Sentinel { binary: arguments.binary(1) },
    ];

    let mut cells = Vec::new();
    for &(fault_name, fault) in FAULTS.iter().filter(|(name, _)| name.contains(&only)) {
        for setup in &setups {
            cells.push(Cell { fault_name, fault, setup, results: Mutex::default() });
        }
    }

    enter_namespace(&[Requirement::Mounts])?;
    if log_dir.as_os_str().is_empty() {
        with_scratch_dir("group_faults", |dir| run_trials(&cells, rounds, timeout, dir))?;
    } else {
        run_trials(&cells, rounds, timeout, &path::absolute(log_dir)?)?;
    }

    print_table(&cells, &setups);
    Ok(())
}
