//! Injects faults into real server processes, and checks or measures what their clients see.
//!
//! Each subcommand is a module of [`scenarios`], and takes the server binary as an argument. The
//! modules of [`support`] provide the processes, networks and workloads that the scenarios share.
//! Run `cargo run -p faults` for the list of subcommands.
//!
//! The exit code is 1 if a check fails, 2 for a wrong command line, and 77 if the machine lacks the
//! namespaces or tools that the scenario needs.

mod scenarios;
mod support;

use std::process::ExitCode;

use anyhow::Result;
use scenarios::{
    applications, autopilot, cluster, failover_time, full_container, group, reshard_time,
    sentinel_clients, unread_replies, upgrade,
};
use support::network::Unsupported;

const EXIT_USAGE: u8 = 2;
/// The exit code of a skipped test in Automake. The Tcl suite follows that convention.
const EXIT_SKIPPED: u8 = 77;

/// The name, the entry point and the summary of a subcommand.
type Subcommand = (&'static str, fn() -> Result<()>, &'static str);

const SUBCOMMANDS: &[Subcommand] = &[
    ("cluster", cluster::run, "kill, pause and partition the nodes of a cluster under load"),
    ("autopilot", autopilot::run, "grow, restart and shrink a cluster under load"),
    ("upgrade", upgrade::run, "upgrade a failover group and a cluster node by node"),
    ("sentinel-clients", sentinel_clients::run, "fail over while Sentinel clients write"),
    ("applications", applications::run, "run job queues and caches in proxy mode"),
    ("full-container", full_container::run, "run a node whose container is always full"),
    ("unread-replies", unread_replies::run, "run a full node with clients that never read"),
    ("group", group::run, "compare downtime and lost writes with those of Redis Sentinel"),
    ("failover-time", failover_time::run, "measure the downtime after SIGKILL of a primary"),
    ("reshard-time", reshard_time::run, "measure how long redis-cli takes to move slots"),
];

fn print_usage() {
    eprintln!("usage: faults SUBCOMMAND [--help | ARGUMENT...]\n");
    for (name, _, summary) in SUBCOMMANDS {
        eprintln!("    {name:18}{summary}");
    }
}

fn main() -> ExitCode {
    let requested = std::env::args().nth(1).unwrap_or_default();
    let Some((_, run, _)) = SUBCOMMANDS.iter().find(|(name, ..)| *name == requested) else {
        print_usage();
        return EXIT_USAGE.into();
    };

    match support::wait::catch_interrupts().and_then(|()| run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<Unsupported>() => {
            println!("skipped: {error}");
            EXIT_SKIPPED.into()
        }
        Err(error) => {
            eprintln!("FAILED: {error:#}");
            ExitCode::FAILURE
        }
    }
}
