//! Finds cliffs: calls that cost much more than on another server, or than their documentation
//! says. A *case* is one load on one kind of data, at one size, in one setting.
//!
//! `data.txt` has the kinds of data, and `loads.txt` the loads. `plan.rs` reads both, and checks
//! them against the command table. `template.rs` makes their requests. `node.rs` drives one server,
//! and `fixture.rs` lets all servers take turns. `report.rs` evaluates the costs.

mod fixture;
mod node;
mod plan;
mod report;
mod template;

use bench::{Core, Options, Result, Subcommand};
use fixture::Fixture;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use plan::{Data, Load, Plan, Setting};
use report::{Case, Report};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "cliffs",
    about: "Each command on each encoding, at several sizes: the worst ratios, growth and stalls.",
    options: &[
        ("data PART,...", "", "kinds of data whose name contains a PART"),
        ("sizes N,...", "5,500,50000", "numbers of elements"),
        ("settings NAME,...", "primary,replica,cluster,peak", "where the loads run"),
        ("peak N", "50000", "elements at the peak, but at least twice the size"),
        ("all", "", "print each case as soon as it is measured"),
    ],
    run,
};

/// To save time, only a primary runs the loads that copy bigger data, unless `--sizes` is given.
const COPIED_MAX: u64 = 10_000;

fn run(options: &Options) -> Result {
    // The kernel updates a thread's CPU time when it leaves the core. So only a reader on the
    // same core gets exact times.
    Core::Server.enter()?;
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
    let plan = Plan::read(&mut options.servers[0].launch()?.client()?)?;
    let (parts, settings): (String, String) = (options.get("data")?, options.get("settings")?);
    let settings = settings.split(',').map(Setting::parse).collect::<Result<Vec<_>>>()?;
    let sizes: String = options.get("sizes")?;
    let sizes = sizes.split(',').map(|it| Ok(it.parse()?)).collect::<Result<Vec<u64>>>()?;
    let mut report = Report::new(options);
    for setting in settings {
        for data in plan.data.iter().filter(|it| parts.split(',').any(|p| it.name.contains(p))) {
            let is_wanted = |it: &&Load| it.runs_on(data, setting) && options.wants(it.text);
            let loads = Vec::from_iter(plan.loads.iter().filter(is_wanted));
            if loads.is_empty() {
                continue;
            }
            if let Err(error) = explore(options, data, setting, &sizes, &loads, &mut report) {
                report.fail(format!("{}, {}: {error}", data.name, setting.name()));
            }
        }
    }
    report.finish()
}

fn explore<'a>(
    options: &'a Options,
    data: &'a Data,
    setting: Setting,
    sizes: &[u64],
    loads: &[&'a Load],
    report: &mut Report<'a>,
) -> Result {
    let mut fixture = Fixture::start(options, data, setting)?;
    for size in data.sizes(sizes) {
        let new_case = |load| Case::new(load, data, size, setting, options.servers.len());
        let mut filling = new_case(&plan::FILLING);
        filling.longest_ms = fixture.fill(size)?;
        if filling.stalls() {
            filling.confirm_stall(&fixture.restart()?);
        }
        report.add(filling);
        let may_copy = size <= COPIED_MAX || setting == Setting::Primary || options.has("sizes");
        for load in loads.iter().filter(|load| may_copy || !load.copies()) {
            let mut case = new_case(load);
            case.smaller_us = report.smaller_us(&case);
            match fixture.measure(&mut case) {
                Ok(()) => report.add(case),
                Err(error) => {
                    report.fail(format!("{}: {error}", case.name()));
                    fixture.restart()?;
                }
            }
        }
    }
    Ok(())
}
