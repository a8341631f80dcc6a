//! The formats of the server log, and what it hides.

use std::process::{Command, Stdio};

use common::program::{Program, binary, free_port, log_in};
use common::wait_for;

const MESSAGE: &str = "a \"b\"\nc\\";

/// The line that a program with these directives logs for `MESSAGE`, and the whole log.
fn logged(directives: &[&str], changes: &[&str]) -> (String, String) {
    let dir = tempfile::tempdir().unwrap();
    let all = [&["--enable-debug-command", "yes", "--always-show-logo", "yes"], directives];
    let program = Program::start(dir.path(), &all.concat());
    let mut client = program.connect();
    client.call(&[&["CONFIG", "SET", "loglevel", "notice"], changes].concat());
    client.call(&["DEBUG", "LOG", MESSAGE]);
    client.call(&["DEBUG", "LOG", &"ä".repeat(1000)]);
    let log = log_in(dir.path());
    let line = log.lines().find(|line| line.contains("DEBUG LOG")).unwrap();
    (line.replacen(&program.id().to_string(), "1", 1), log)
}

#[test]
fn every_line_is_json() {
    let (line, log) = logged(&["--log-format", "json"], &["log-timestamp-format", "milliseconds"]);
    for line in log.lines() {
        serde_json::from_str::<serde_json::Value>(line).expect(line);
    }
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let time = line["timestamp"].as_str().unwrap();
    assert!(time.parse::<u64>().unwrap() > 1_700_000_000_000);
    let message = format!("DEBUG LOG: {MESSAGE}");
    let expected = serde_json::json!({
        "pid": 1, "role": "primary", "timestamp": time, "level": "warning", "message": message
    });
    assert_eq!(line, expected);
}

#[test]
fn a_message_of_logfmt_stays_inside_its_quotes() {
    let (line, _) = logged(&[], &["log-format", "logfmt"]);
    assert!(line.starts_with("pid=1 role=primary timestamp=\""), "{line}");
    assert!(line.ends_with(r#"" level=warning message="DEBUG LOG: a 'b' c\\""#), "{line}");
}

#[test]
fn iso_times_name_their_zone() {
    let mut command = Command::new(binary());
    command.args(["--log-timestamp-format", "iso8601", "--port", "0"]).env("TZ", "NST3:30");
    let out = String::from_utf8(command.stdin(Stdio::null()).output().unwrap().stdout).unwrap();
    let time = out.split(' ').nth(1).unwrap();
    assert!(time.ends_with("-03:30"), "{time}");
    assert_eq!(time.replace(|c: char| c.is_ascii_digit(), "0"), "0000-00-00T00:00:00.000-00:00");
}

/// Makes a program log requests, clients and a crash. Returns the lines that show user data.
fn lines_with_user_data(hides: &str) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let directives = ["--enable-debug-command", "yes", "--loglevel", "verbose", "--save", ""];
    let mut program = Program::start(dir.path(), &directives);
    let mut client = program.connect();
    client.call(&["CONFIG", "SET", "hide-user-data-from-log", hides]);
    client.run("ACL SETUSER private-user on nopass +@all ~*");
    client.run("HELLO 2 AUTH private-user any SETNAME private-name");
    client.run("SET SEGFAULT private-value");
    client.run(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    program.ask("*2\r\n$3\r\nGET\r\nprivate-key\r\n");
    wait_for("the error", || log_in(dir.path()).find("Protocol error"));
    client.send_line("DEBUG SEGFAULT");
    program.end();
    let log = log_in(dir.path());
    assert!(log.contains("argv[0]: '\"DEBUG\"'") && log.contains("Object type"), "{log}");
    let shows = |line: &&str| line.contains("private-") || line.contains("SEGFAULT");
    log.lines().filter(shows).map(str::to_owned).collect()
}

#[test]
fn user_data_is_hidden_on_request() {
    let shown = lines_with_user_data("no").join("\n");
    for place in ["user request from", "Protocol error", "argv[1]", "found in DB"] {
        assert!(shown.contains(place), "{place}: {shown}");
    }
    assert_eq!(lines_with_user_data("yes"), [""; 0]);
}

#[test]
fn the_key_of_a_corrupt_snapshot_is_hidden_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let twice = b"REDIS0011\0\x07private\x01v\0\x07private\x01v\xff\0\0\0\0\0\0\0\0";
    let bad_length = b"REDIS0011\0\x07private\xc9";
    for file in [&twice[..], bad_length] {
        std::fs::write(dir.path().join("dump.rdb"), file).unwrap();
        for (hides, is_shown) in [("no", true), ("yes", false)] {
            let mut command = Command::new(binary());
            command.args(["--port", &free_port().to_string(), "--hide-user-data-from-log", hides]);
            let out = command.current_dir(dir.path()).output().unwrap();
            let log = String::from_utf8_lossy(&out.stdout);
            assert_eq!(log.contains("private'") || log.contains("private\""), is_shown, "{log}");
        }
    }
}

/// Scripts and test containers wait for these lines.
#[test]
fn start_and_end_have_the_lines_of_redis() {
    for signal in ["TERM", "INT"] {
        let dir = tempfile::tempdir().unwrap();
        let mut program = Program::start(dir.path(), &["--save", "3600 1"]);
        program.signal(signal);
        assert_eq!(program.end().code(), Some(0));
        let log = log_in(dir.path());
        for line in [
            "Configuration loaded",
            "Server initialized",
            "Ready to accept connections tcp",
            &format!("Received SIG{signal} scheduling shutdown..."),
            "User requested shutdown...",
            "Saving the final RDB snapshot before exiting.",
            "DB saved on disk",
            "Redis is now ready to exit, bye bye...",
        ] {
            assert!(log.contains(line), "no {line} in {log}");
        }
    }
}
