//! Checks for system settings that hurt the server's performance or reliability. The server logs
//! the problems at startup, and `--check-system` prints all results.

use std::fs;
use std::path::Path;

use base::io::{clock, platform};
use config::{Config, MaxMemory};

const CLOCK_SOURCES: &str = "/sys/devices/system/clocksource/clocksource0";
const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";
const OVERCOMMIT: &str = "/proc/sys/vm/overcommit_memory";
const SOMAXCONN: &str = "/proc/sys/net/core/somaxconn";

/// Duration of the test that reads the clock.
const CLOCK_TEST_US: u64 = 50_000;
/// A smaller `maxmemory` is probably a mistake.
const MAXMEMORY_MIN: u64 = 1 << 20;

/// The result of a check. An error describes the problem and its fix. `None` means that the system
/// does not have the setting.
type Outcome = Option<Result<(), String>>;
type Check = fn() -> Outcome;

/// The checks of `--check-system`, with the names that Redis prints.
const CHECKS: [(&str, Check); 4] = [
    ("slow-clocksource", slow_clock),
    ("xen-clocksource", xen_clock),
    ("overcommit", overcommit),
    ("THP", huge_pages),
];

/// `--check-system`: prints the result of each check. Returns false if there is a problem.
pub fn print() -> bool {
    let mut fine = true;
    for (name, check) in CHECKS {
        match check() {
            None => println!("[{name}]...skipped"),
            Some(Ok(())) => println!("[{name}]...OK"),
            Some(Err(message)) => {
                println!("[{name}]...WARNING:\n{message}");
                fine = false;
            }
        }
    }
    fine
}

/// Logs warnings at startup. `huge_pages_off` says that THP is already disabled for this process.
pub fn warn(config: &Config, huge_pages_off: bool) {
    let pages = if huge_pages_off { None } else { huge_pages() };
    let outcomes = [overcommit(), pages, xen_clock(), backlog(config), small_maxmemory(config)];
    for message in outcomes.into_iter().flatten().filter_map(Result::err) {
        log::warn!("WARNING {message}");
    }
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

/// Returns the outcome of a check that has found a problem if `fault` is true.
fn fault_if(fault: bool, message: impl FnOnce() -> String) -> Outcome {
    Some(if fault { Err(message()) } else { Ok(()) })
}

/// Checks whether reading the clock needs a system call, which would slow down every event-loop
/// iteration.
fn slow_clock() -> Outcome {
    // Only Linux has a choice of clock sources.
    if !platform::IS_LINUX {
        return None;
    }

    let before = platform::thread_times();
    let end = clock::unix_us() + CLOCK_TEST_US;
    while clock::unix_us() < end {}
    let after = platform::thread_times();

    // The clock is slow if more than a tenth of the CPU time was spent in the kernel.
    let system = after.system.saturating_sub(before.system);
    let user = after.user.saturating_sub(before.user);
    fault_if(system * 10 > system + user, || {
        let source = |name| read(Path::new(CLOCK_SOURCES).join(name)).unwrap_or_default();
        format!(
            "Reading the clock is slow, which slows every request down. Clock source: {}. \
             Available: {}. If tsc is available, run 'echo tsc > {CLOCK_SOURCES}/\
             current_clocksource' as root, and set the kernel parameter 'clocksource=tsc'.",
            source("current_clocksource"),
            source("available_clocksource")
        )
    })
}

fn xen_clock() -> Outcome {
    let source = read(Path::new(CLOCK_SOURCES).join("current_clocksource"))?;
    fault_if(source == "xen", || {
        "The clock source 'xen' may be slow. Run redis-rust with --check-system to find out."
            .to_owned()
    })
}

/// With the value 2, the kernel refuses memory that it cannot guarantee, even if the memory is
/// never used. Unlike in Redis, the value 0 is fine, because snapshots do not fork.
fn overcommit() -> Outcome {
    fault_if(read(OVERCOMMIT)? == "2", || {
        "Memory overcommit is off: allocations may fail although memory is free. Add \
         'vm.overcommit_memory = 1' to /etc/sysctl.conf, and run 'sysctl vm.overcommit_memory=1'."
            .to_owned()
    })
}

fn huge_pages() -> Outcome {
    fault_if(read(HUGE_PAGES)?.contains("[always]"), || {
        format!(
            "Transparent huge pages are enabled for all programs. They cost latency and memory. \
             Run 'echo madvise > {HUGE_PAGES}' as root, also after each boot, and restart."
        )
    })
}

fn backlog(config: &Config) -> Outcome {
    let somaxconn = read(SOMAXCONN)?.parse::<u32>().ok()?;
    fault_if(somaxconn < config.tcp_backlog, || {
        format!(
            "The TCP backlog setting of {} cannot be enforced because {SOMAXCONN} is set to the \
             lower value of {somaxconn}.",
            config.tcp_backlog
        )
    })
}

fn small_maxmemory(config: &Config) -> Outcome {
    let MaxMemory::Bytes(bytes) = config.maxmemory else { return None };
    fault_if((1..MAXMEMORY_MIN).contains(&bytes), || {
        format!("maxmemory is only {bytes} bytes. Is a unit missing?")
    })
}
