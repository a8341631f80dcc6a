//! The server as a process of the system: signals, systemd, title, processors, OOM score, working
//! directory and limits.

use std::fs;
use std::io::{self, Write};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};

use common::program::{self, Program, binary};
use common::{PATIENCE, number, wait_for_rewrite, wait_until};

#[test]
fn sighup_does_not_stop_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Program::start(dir.path(), &[]);
    program.signal("HUP");
    assert!(program.ask("SET key value\r\nQUIT\r\n").starts_with("+OK"));
    program.signal("TERM");
    assert_eq!(program.end().code(), Some(0), "{}", program::log_in(dir.path()));
    assert!(dir.path().join("dump.rdb").exists());
}

#[test]
fn a_signal_during_the_first_aof_rewrite_takes_effect_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Program::start(dir.path(), &["--save", ""]);
    let mut client = program.connect();
    wait_until("the data is loaded", || !client.run("SET key value").is_error());

    client.expect(&[("CONFIG SET rdb-key-save-delay 3000000", "OK")]);
    client.expect(&[("CONFIG SET appendonly yes", "OK")]);
    program.signal("TERM");
    assert!(program.end().success(), "{}", program::log_in(dir.path()));

    let program = Program::start(dir.path(), &["--appendonly", "yes"]);
    let mut client = program.connect();
    wait_until("the data is loaded", || !client.run("GET key").is_error());
    assert_eq!(client.run("GET key").text(), "value");
}

#[test]
fn shutdown_abort_cancels_a_signal_that_waits_for_the_first_aof_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let program = Program::start(dir.path(), &["--save", ""]);
    let mut client = program.connect();
    wait_until("the data is loaded", || !client.run("SET key value").is_error());

    client.expect(&[("CONFIG SET rdb-key-save-delay 3000000", "OK")]);
    client.expect(&[("CONFIG SET appendonly yes", "OK")]);
    program.signal("TERM");
    let is_postponed = || program::log_in(dir.path()).contains("when the AOF has been written");
    wait_until("the shutdown is postponed", is_postponed);
    client.expect(&[("SHUTDOWN ABORT", "OK")]);

    // The cron would repeat the shutdown.
    wait_for_rewrite(&mut client);
    let uptime = number(&mut client, "uptime_in_seconds");
    wait_until("the cron has run", || number(&mut client, "uptime_in_seconds") > uptime + 1);
    assert_eq!(client.run("GET key").text(), "value");
}

#[test]
fn systemd_is_notified_of_start_and_stop() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = Command::new(binary());
    command
        .args(["--port", "0", "--unixsocket", "socket", "--supervised", "auto", "--dir"])
        .arg(dir.path())
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::null());
    let mut program = Program::spawn(&mut command, 0).unwrap();
    let until = |state: &str| {
        let mut message = [0; 1000];
        loop {
            let length = systemd.recv(&mut message).unwrap_or_else(|e| panic!("no {state}: {e}"));
            if message[..length].split(|&b| b == b'\n').any(|line| line == state.as_bytes()) {
                return;
            }
        }
    };
    until("READY=1");
    let mut client = UnixStream::connect(dir.path().join("socket")).unwrap();
    client.write_all(b"INFO server\r\nQUIT\r\n").unwrap();
    assert!(io::read_to_string(client).unwrap().contains("process_supervised:systemd"));
    program.signal("TERM");
    until("STOPPING=1");
    assert_eq!(program.end().code(), Some(0));
    assert!(!dir.path().join("socket").exists(), "the socket is removed");
}

#[test]
fn files_are_saved_in_the_renamed_directory() {
    let parent = tempfile::tempdir().unwrap();
    let (old, new) = (parent.path().join("old"), parent.path().join("new"));
    fs::create_dir(&old).unwrap();
    let program = Program::start(&old, &["--enable-protected-configs", "yes"]);
    fs::rename(&old, &new).unwrap();
    let reply = program.ask("SAVE\r\nCONFIG GET dir\r\nQUIT\r\n");
    let shown = new.canonicalize().unwrap();
    assert!(reply.starts_with("+OK\r\n") && reply.contains(shown.to_str().unwrap()), "{reply}");
    assert!(new.join("dump.rdb").exists());

    // A refused CONFIG SET does not change the working directory.
    let reply = program.ask("CONFIG SET dir / hz x\r\nSAVE\r\nQUIT\r\n");
    assert!(reply.starts_with("-ERR ") && reply.ends_with("+OK\r\n+OK\r\n"), "{reply}");
    assert!(!Path::new("/dump.rdb").exists());
}

/// These tests need /proc or `prlimit`.
#[cfg(target_os = "linux")]
mod linux {
    use common::{field, wait_until};
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    use super::*;

    fn proc_file(process: impl std::fmt::Display, name: &str) -> String {
        let path = format!("/proc/{process}/{name}");
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn processors(process: impl std::fmt::Display) -> String {
        let status = proc_file(process, "status");
        let line = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
        line.trim().to_owned()
    }

    #[test]
    fn the_title_hides_passwords() {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(dir.path(), &["--masterauth", "secret"]);
        let title = || proc_file(program.id(), "cmdline").trim_end_matches('\0').to_owned();
        assert!(title().starts_with(&format!("{} 127.0.0.1:", binary())), "{}", title());
        let long = "x".repeat(300);
        for (template, shown) in
            [("{server-mode} short", "short"), (&long, &long), ("a {{b}", "a {b}")]
        {
            let reply =
                program.ask(&format!("CONFIG SET proc-title-template '{template}'\r\nQUIT\r\n"));
            assert_eq!(reply, "+OK\r\n+OK\r\n");
            assert_eq!(title(), shown);
        }
    }

    #[test]
    fn processors_and_oom_score_are_set() {
        let dir = tempfile::tempdir().unwrap();
        let allowed = processors("self");
        let first = allowed.split([',', '-']).next().unwrap();
        let score =
            |process: &str| proc_file(process, "oom_score_adj").trim().parse::<i32>().unwrap();
        let before = score("self");
        let lists = ["--server_cpulist", first, "--bio_cpulist", first];
        let scores = ["--oom-score-adj", "yes", "--oom-score-adj-values", "10", "20", "30"];
        let program = Program::start(dir.path(), &[&lists[..], &scores[..]].concat());
        let id = program.id().to_string();
        assert_eq!(processors(&id), first);
        assert_eq!(score(&id), (before + 10).min(1000));
        program.ask("CONFIG SET oom-score-adj-values '40 50 60'\r\nQUIT\r\n");
        assert_eq!(score(&id), (before + 40).min(1000));
        program.ask("CONFIG SET oom-score-adj no\r\nQUIT\r\n");
        assert_eq!(score(&id), before);
    }

    #[test]
    fn saving_works_while_clients_use_all_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(dir.path(), &[]);
        let mut client = program.connect();
        // After the first reply, the node has accepted the connection.
        assert_eq!(client.ask("PING"), "PONG");
        let descriptors = format!("/proc/{}/fd", program.id());
        let open = || fs::read_dir(&descriptors).unwrap().count();
        let before = open();
        let free = (0..).find(|fd| !Path::new(&descriptors).join(fd.to_string()).exists());
        let limit = Rlimit { current: free, maximum: free };
        prlimit(Pid::from_raw(program.id() as i32), Resource::Nofile, limit).unwrap();
        for _ in 0..2 {
            assert_eq!(client.ask("SAVE"), "OK", "{}", program::log_in(dir.path()));
            // The node opens its spare descriptor again, for the next save.
            wait_until("the spare descriptor is open", || open() == before);
        }
    }

    #[test]
    fn a_limit_for_file_sizes_works_like_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(
            dir.path(),
            &["--appendonly", "yes", "--rdbcompression", "no", "--save", ""],
        );
        let limit_files = |current| {
            let limit = Rlimit { current, ..rustix::process::getrlimit(Resource::Fsize) };
            prlimit(Pid::from_raw(program.id() as i32), Resource::Fsize, limit).unwrap().current
        };
        let usual = limit_files(Some(100_000));
        let (mut writer, mut client) = (program.connect(), program.connect());
        writer.send(&["SET", "key", &"x".repeat(200_000)]);
        wait_until("the write fails", || field(&mut client, "aof_last_write_status") == "err");
        assert!(client.run("SET other 1").error().ends_with("File too large"));
        assert!(client.run("SAVE").is_error());

        // A reader of the unwritten key waits. If it gives up, its connection is closed.
        program.connect().send(&["STRLEN", "key"]);
        wait_until("the read has run", || client.ask("INFO commandstats").contains("strlen"));
        wait_until("the reader is closed", || field(&mut client, "connected_clients") == "2");

        limit_files(usual);
        assert!(!writer.read().is_error());
        assert_eq!(client.ask("SAVE"), "OK");
    }
}

#[cfg(target_os = "macos")]
mod macos {
    use super::*;

    #[test]
    fn the_title_hides_passwords() {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(dir.path(), &["--masterauth", "hunter2"]);
        let options = ["-ww", "-o", "command=", "-p", &program.id().to_string()];
        let output = Command::new("ps").args(options).output().unwrap();
        let title = String::from_utf8_lossy(&output.stdout);
        assert!(title.contains(" 127.0.0.1:") && !title.contains("hunter2"), "{title}");
    }

    #[test]
    fn directives_that_need_linux_are_refused() {
        for option in
            [["--bio_cpulist", "0"], ["--socket-mark-id", "1"], ["--oom-score-adj", "yes"]]
        {
            let output =
                Command::new(binary()).args(["--port", "0"]).args(option).output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("only supported on Linux"), "{output:?}");
        }
    }
}
