//! Parts of our server, in this process:
//! `cargo bench -p benches --bench parts -- --help`.

mod bus;
mod founding;
mod http;
mod network;
mod planner;
mod resp;
mod strings;
mod table;
mod timing;

use bench::Measures;

fn main() -> std::process::ExitCode {
    redis_rust::testing::register_modules();

    let subcommands = [
        table::SUBCOMMAND,
        resp::SUBCOMMAND,
        strings::SUBCOMMAND,
        http::SUBCOMMAND,
        bus::SUBCOMMAND,
        planner::SUBCOMMAND,
    ];
    bench::main("parts", Measures::Functions, &subcommands)
}
