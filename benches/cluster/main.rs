//! Clusters side by side: `cargo bench -p benches --bench cluster -- --help`.

mod forming;
mod forwarding;
mod idle;
mod migration;
mod restart;
mod search;
mod transactions;
mod writes;

use bench::Measures;

fn main() -> std::process::ExitCode {
    let subcommands = [
        idle::SUBCOMMAND,
        restart::SUBCOMMAND,
        writes::SUBCOMMAND,
        migration::SUBCOMMAND,
        forwarding::SUBCOMMAND,
        transactions::SUBCOMMAND,
        search::SUBCOMMAND,
    ];
    bench::main("cluster", Measures::Servers, &subcommands)
}
