//! Crashes of the server: the report in the server log, and restarts by DEBUG.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use common::program::{Program, log_in};
use tempfile::TempDir;

const SIGABRT: i32 = 6;
/// The signal for a write to a read-only page: SIGSEGV, or SIGBUS on macOS.
const FAULT: i32 = if cfg!(target_os = "macos") { 10 } else { 11 };

/// Starts a program in its own directory, with DEBUG enabled.
fn start(directives: &[&str]) -> (Program, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let all = [&["--enable-debug-command", "yes", "--save", ""], directives].concat();
    (Program::start(dir.path(), &all), dir)
}

/// Sends a request that ends the server. Returns the server log and the exit status.
#[track_caller]
fn crash(directives: &[&str], request: &str) -> (String, ExitStatus) {
    let (mut program, dir) = start(directives);
    program.ask(request);
    let status = program.end();
    (log_in(dir.path()), status)
}

#[track_caller]
fn assert_report(log: &str, command: &str) {
    let parts = [
        "=== REDIS BUG REPORT START: Cut & paste starting from here ===",
        "------ STACK TRACE ------",
        "::server::",
        "------ INFO OUTPUT ------",
        "redis_version:8.12.0",
        "------ CLIENT LIST OUTPUT ------",
        "------ CURRENT CLIENT INFO ------",
        "argv[0]: '\"DEBUG\"'",
        command,
        "=== REDIS BUG REPORT END.",
    ];
    let mut rest = log;
    for part in parts {
        let found = rest.find(part).unwrap_or_else(|| panic!("{part} is missing in {log}"));
        rest = &rest[found + part.len()..];
    }
    assert_eq!(log.matches("BUG REPORT START").count(), 1);
}

#[test]
fn a_fatal_signal_is_reported() {
    let (log, status) = crash(&[], "DEBUG SEGFAULT\r\n");
    assert_eq!(status.signal(), Some(FAULT));
    assert!(log.contains(&format!("Redis 8.12.0 crashed by signal: {FAULT}, si_code: ")), "{log}");
    assert!(log.contains("Accessing address: 0x"), "{log}");
    assert_report(&log, "argv[1]: '\"SEGFAULT\"'");
}

#[test]
fn a_panic_is_reported_once() {
    let (log, status) = crash(&[], "DEBUG PANIC\r\n");
    assert_eq!(status.signal(), Some(SIGABRT));
    assert!(log.contains("Guru Meditation: DEBUG PANIC called at Unix time "), "{log}");
    assert_report(&log, "argv[1]: '\"PANIC\"'");
}

#[test]
fn a_failed_allocation_is_reported() {
    let (log, status) = crash(&[], "DEBUG OOM\r\n");
    assert_eq!(status.signal(), Some(SIGABRT));
    assert!(log.contains("Out Of Memory allocating "), "{log}");
    assert_report(&log, "argv[1]: '\"OOM\"'");
}

#[test]
fn reports_can_be_switched_off() {
    let (log, status) = crash(&["--crash-log-enabled", "no"], "DEBUG SEGFAULT\r\n");
    assert_eq!(status.signal(), Some(FAULT));
    assert!(!log.contains("BUG REPORT"), "{log}");
    let (log, status) = crash(&["--use-exit-on-panic", "yes"], "DEBUG ASSERT\r\n");
    assert_eq!(status.code(), Some(1));
    assert!(log.contains("=== ASSERTION FAILED ==="), "{log}");
}

#[test]
fn debug_restarts_the_process() {
    for word in ["CRASH-AND-RECOVER", "RESTART"] {
        let (program, _dir) = start(&[]);
        let id = format!("process_id:{}\r\n", program.id());
        assert_eq!(program.ask("SET key value\r\nQUIT\r\n"), "+OK\r\n+OK\r\n");
        assert_eq!(program.ask(&format!("DEBUG {word} 10\r\n")), "");
        assert_eq!(program.ask("DBSIZE\r\nQUIT\r\n"), ":0\r\n+OK\r\n");
        // The restart keeps the process id.
        assert!(program.ask("INFO server\r\nQUIT\r\n").contains(&id));
    }
}

#[test]
fn the_watchdog_reports_a_loop_that_stands_still() {
    let (program, dir) = start(&[]);
    let mut client = program.connect();
    let reports = || log_in(dir.path()).matches("WATCHDOG TIMER EXPIRED").count();
    client.expect(&[("CONFIG SET watchdog-period 200", "OK"), ("DEBUG SLEEP 0.4", "OK")]);
    client.expect(&[("CONFIG SET watchdog-period 0", "OK")]);
    let before = reports();
    assert!(before > 0);
    client.expect(&[("DEBUG SLEEP 0.4", "OK")]);
    assert_eq!(reports(), before);
}
