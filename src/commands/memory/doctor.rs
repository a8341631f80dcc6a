//! MEMORY DOCTOR: explains problems with the memory use. The report depends only on the given
//! metrics.

use base::alloc;
use clients::memory::MemoryUsage;
use clients::observe::system::{Excess, System};

/// The report gives no advice if less memory is in use.
const USED_BYTES_MIN: usize = 5 << 20;
/// The smallest overhead to report, in bytes.
const EXCESS_BYTES_MIN: i64 = 10 << 20;
/// The maximum average memory per client. The report mentions a higher average.
const CLIENT_BYTES_MAX: usize = 200 << 10;

const EMPTY: &str = "Hi Sam, this instance is empty or is using very little memory, my issues \
    detector can't be used in these conditions. Please, leave for your mission on Earth and fill \
    it with some data. The new Sam and I will be back to our programming as soon as I finished \
    rebooting.\n";
const HEALTHY: &str = "Hi Sam, I can't find any memory issue in your instance. I can only account \
    for what occurs on this base.\n";
const INTRODUCTION: &str =
    "Sam, I detected a few issues in this Redis instance memory implants:\n\n";
const FAREWELL: &str = "I'm here to keep you safe, Sam. I want to help you.\n";

const BIG_PEAK: &str = "Peak memory: In the past this instance used more than 150% of the memory \
    that it is using now. The allocator usually cannot release memory after a peak, so the \
    fragmentation ratio may be high. This is harmless: new data will use the memory again. If you \
    need a lower Resident Set Size (RSS), try MEMORY PURGE. If that is not enough, restart the \
    instance.";
const HIGH_FRAGMENTATION: &str = "High total RSS: The Resident Set Size of this instance is more \
    than 1.4 times the memory that it has allocated. The cause is either a large memory peak in \
    the past, or a workload that fragments memory. If there was a peak, this report mentions it. \
    If not, make sure that the allocator is Jemalloc.";
const HIGH_ALLOCATOR_FRAGMENTATION: &str = "High allocator fragmentation: The pages of the \
    allocator are more than 1.1 times as large as the data in them. The cause is either a large \
    memory peak in the past, or a workload that fragments memory. If there was a peak, this \
    report mentions it.";
const HIGH_ALLOCATOR_RSS: &str = "High allocator RSS overhead: The Resident Set Size of the \
    allocator is more than 1.1 times the size of the pages that it uses. The usual cause is a \
    large memory peak in the past. MEMORY PURGE may release the memory.";
const HIGH_PROCESS_RSS: &str = "High process RSS overhead: The Resident Set Size of the process \
    is more than 1.1 times the Resident Set Size of the allocator. The process uses memory that \
    is not data.";
const BIG_CLIENTS: &str = "Big client buffers: The clients of this instance use more than 200K \
    each on average. Possible causes are clients that read their replies too slowly, large \
    replies, and long pipelines. CLIENT LIST shows the memory of each client.";

pub(super) fn report(usage: &MemoryUsage, system: &System, clients: usize) -> String {
    if usage.used_bytes < USED_BYTES_MIN {
        return EMPTY.to_owned();
    }

    let exceeds =
        |excess: Excess, ratio: f64| excess.ratio > ratio && excess.bytes > EXCESS_BYTES_MIN;
    let findings = [
        (usage.peak_bytes as f64 / usage.used_bytes as f64 > 1.5, BIG_PEAK),
        (exceeds(system.fragmentation(), 1.4), HIGH_FRAGMENTATION),
        (exceeds(system.allocator_frag(), 1.1), HIGH_ALLOCATOR_FRAGMENTATION),
        (exceeds(system.allocator_rss(), 1.1), HIGH_ALLOCATOR_RSS),
        (exceeds(system.rss_overhead(), 1.1), HIGH_PROCESS_RSS),
        (usage.clients_bytes / clients.max(1) > CLIENT_BYTES_MAX, BIG_CLIENTS),
    ];

    let mut report = String::new();
    for (_, message) in findings.into_iter().filter(|(found, _)| *found) {
        report.push_str(&format!(" * {message}"));
        if message == HIGH_FRAGMENTATION {
            report.push_str(&format!(" This instance uses \"{}\".", alloc::name()));
        }
        report.push_str("\n\n");
    }

    if report.is_empty() {
        return HEALTHY.to_owned();
    }
    format!("{INTRODUCTION}{report}{FAREWELL}")
}

#[cfg(test)]
mod tests {
    use base::alloc::AllocatorStats;

    use super::*;

    const MIB: usize = 1 << 20;

    fn healthy() -> (MemoryUsage, System) {
        let usage =
            MemoryUsage { used_bytes: 100 * MIB, peak_bytes: 110 * MIB, ..Default::default() };
        let allocator = AllocatorStats {
            allocated: 100 * MIB,
            active: 104 * MIB,
            resident: 106 * MIB,
            metadata: 0,
        };
        let system =
            System { rss_bytes: 108 * MIB, used_bytes: 100 * MIB, allocator, ..Default::default() };
        (usage, system)
    }

    #[test]
    fn an_almost_empty_instance_gets_no_advice() {
        let usage = MemoryUsage { used_bytes: 5 * MIB - 1, ..Default::default() };
        assert!(
            report(&usage, &System::default(), 1).starts_with("Hi Sam, this instance is empty")
        );
    }

    #[test]
    fn a_healthy_instance_has_no_issues() {
        let (usage, system) = healthy();
        assert!(report(&usage, &system, 1).starts_with("Hi Sam, I can't find any memory issue"));
    }

    #[test]
    fn every_issue_is_reported() {
        let (mut usage, mut system) = healthy();
        usage.peak_bytes = 200 * MIB;
        usage.clients_bytes = 10 * MIB;
        system.rss_bytes = 300 * MIB;
        system.allocator.active = 150 * MIB;
        system.allocator.resident = 200 * MIB;
        let text = report(&usage, &system, 10);
        let issues: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix(" * "))
            .map(|line| line.split(':').next().unwrap())
            .collect();
        let expected = [
            "Peak memory",
            "High total RSS",
            "High allocator fragmentation",
            "High allocator RSS overhead",
            "High process RSS overhead",
            "Big client buffers",
        ];
        assert_eq!(issues, expected);
    }
}
