//! The directive `shards`: several event loops in one process.

mod files;
mod serving;

use std::path::Path;
use std::process::Command;

use common::program::{Process, binary, exchange, log_in};
use common::{Client, wait_until};

const KEYS: u64 = 500;

/// Starts the server in `dir`, and waits until it is ready. The error is all that it has printed.
/// If `dir` has a redis.conf, the server reads it.
fn try_start(dir: &Path, options: &str) -> Result<Process, String> {
    try_start_until(dir, options, "Ready to accept connections")
}

fn try_start_until(dir: &Path, options: &str, log_line: &str) -> Result<Process, String> {
    std::fs::write(dir.join("log"), "").unwrap();
    let mut command = Command::new(binary());
    command.args(Some(dir.join("redis.conf")).filter(|file| file.exists()));
    let options =
        Vec::from_iter(["--logfile", "log"].into_iter().chain(options.split_whitespace()));
    Process::launch(&mut command, dir, &options, |_| log_in(dir).contains(log_line))
        .map_err(|error| format!("{error}\n{}", log_in(dir)))
}

#[track_caller]
fn start(dir: &Path, options: &str) -> Process {
    let started = match try_start(dir, options) {
        // Another process may have taken the port.
        Err(output) if output.contains("Failed listening") => try_start(dir, options),
        started => started,
    };
    started.unwrap_or_else(|output| panic!("{output}"))
}

#[track_caller]
fn assert_refused(dir: &Path, options: &str, reason: &str) {
    let output = try_start(dir, options).err().expect("the server refuses to start");
    assert!(output.contains(reason), "{output}");
}

#[track_caller]
fn stop(mut server: Process) {
    server.signal("TERM");
    assert!(server.end().success());
}

fn fill(client: &mut Client) {
    client.load_lines(KEYS, |key| format!("SET key:{key} {key}")).unwrap();
}

#[track_caller]
fn assert_filled(client: &mut Client) {
    let keys = String::from_iter((0..KEYS).map(|key| format!(" key:{key}")));
    let values = Vec::from_iter((0..KEYS).map(|key| key.to_string()));
    assert_eq!(client.run(&format!("MGET{keys}")).texts(), values);
}

/// Returns the whole response to an HTTP request.
fn http_get(port: u16, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    exchange(common::program::loopback(port), &request).unwrap()
}

#[track_caller]
fn wait_for_http(port: u16, path: &str, text: &str) {
    wait_until(text, || http_get(port, path).contains(text));
}
