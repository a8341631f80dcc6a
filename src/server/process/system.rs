//! Reads metrics about this process from the operating system, such as its RSS and CPU time.

use std::fs;
use std::sync::OnceLock;

use base::alloc;
use base::io::platform;
use clients::observe::system::{CpuTime, System, SystemFacts};
use nix::sys::resource::{Usage, UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use nix::sys::utsname::uname;

/// Takes a new sample.
pub fn sample() -> System {
    let allocator = alloc::stats();
    let rss_bytes = match alloc::resident_bytes() {
        // Without /proc, the allocator has the best estimate.
        0 => allocator.resident,
        bytes => bytes,
    };
    System {
        facts: facts(),
        rss_bytes,
        used_bytes: alloc::used_memory(),
        allocator,
        cpu: cpu_time(UsageWho::RUSAGE_SELF),
        cpu_children: cpu_time(UsageWho::RUSAGE_CHILDREN),
        cpu_main_thread: thread_cpu_time(),
    }
}

const MULTIPLEXING_API: &str = if platform::IS_LINUX { "epoll" } else { "kqueue" };

fn facts() -> SystemFacts {
    static OS: OnceLock<String> = OnceLock::new();
    static TOTAL_MEMORY: OnceLock<u64> = OnceLock::new();
    SystemFacts {
        process_id: std::process::id(),
        os: OS.get_or_init(os_name),
        total_memory_bytes: *TOTAL_MEMORY.get_or_init(platform::total_memory_bytes),
        multiplexing_api: MULTIPLEXING_API,
        huge_page_bytes: Some(huge_page_bytes),
    }
}

fn os_name() -> String {
    uname().map_or_else(
        |_| String::new(),
        |name| {
            let words = [name.sysname(), name.release(), name.machine()];
            words.map(|word| word.to_string_lossy().into_owned()).join(" ")
        },
    )
}

fn cpu_time(who: UsageWho) -> CpuTime {
    let micros = |time: TimeVal| u64::try_from(time.num_microseconds()).unwrap_or(0);
    let spent = |usage: Usage| CpuTime {
        system_us: micros(usage.system_time()),
        user_us: micros(usage.user_time()),
    };
    getrusage(who).map_or_else(|_| CpuTime::default(), spent)
}

fn thread_cpu_time() -> CpuTime {
    let times = platform::thread_times();
    CpuTime { system_us: times.system.as_micros() as u64, user_us: times.user.as_micros() as u64 }
}

/// Memory of this process in transparent huge pages. This call is slow, because the kernel checks
/// all memory mappings.
fn huge_page_bytes() -> usize {
    let smaps = fs::read_to_string("/proc/self/smaps_rollup").unwrap_or_default();
    let line = smaps.lines().find_map(|line| line.strip_prefix("AnonHugePages:"));
    let kilobytes = line.and_then(|rest| rest.split_ascii_whitespace().next());
    kilobytes.and_then(|n| n.parse::<usize>().ok()).unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_contains_data() {
        let seen = sample();
        assert_eq!(seen.facts.process_id, std::process::id());
        assert_eq!(seen.facts.os.split(' ').count(), 3, "{}", seen.facts.os);
        assert!(seen.facts.total_memory_bytes > 1 << 20);
        assert!(seen.rss_bytes > 1 << 16);
        assert!(seen.cpu.user_us + seen.cpu.system_us > 0);
    }
}
