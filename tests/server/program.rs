//! The server started from a shell: options, files, log, pid file, exit codes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use common::program::{self, Program, binary, exchange, free_port};
use common::{Client, encode, number, wait_for, wait_until};

fn output(args: &[&str]) -> Output {
    Command::new(binary()).args(args).stdin(Stdio::null()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Starts the server with exactly these arguments, which must make it listen on `port`.
fn start(args: &[&str], stdin: &str, port: u16) -> Program {
    let mut command = Command::new(binary());
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut program = Program::spawn(&mut command, port).unwrap();
    program.child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();
    program
}

/// Reads the output up to the line that contains `word`.
fn lines_until(program: &mut Program, word: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for line in BufReader::new(program.child.stdout.as_mut().unwrap()).lines() {
        lines.push(line.unwrap());
        if lines.last().unwrap().contains(word) {
            return lines;
        }
    }
    panic!("no {word} in {lines:#?}");
}

/// Stops the server with a signal. Returns its exit code.
fn stop(mut program: Program, signal: &str) -> Option<i32> {
    program.signal(signal);
    program.end().code()
}

/// Returns the raw replies to a request and to QUIT.
fn ask(program: &Program, request: &str) -> String {
    program.ask(&format!("{request}\r\nQUIT\r\n"))
}

#[test]
fn default_options_take_passwords_from_other_variables() {
    const PASSWORD: &str = "--a \"b\" 'c' \\n\n${PORT}";
    let directory = tempfile::tempdir().unwrap();
    let port = free_port();
    let mut command = Command::new(binary());
    command.current_dir(&directory).env("PORT", port.to_string()).env(
        "REDIS_RUST_DEFAULTS",
        "--port ${PORT} --logfile log --requirepass ${SECRET} --user app on >${SECRET}",
    );

    let refused = command.env("SECRET", "").output().unwrap();
    assert!(text(&refused.stderr).contains("The variable SECRET is empty or not set"));
    assert_eq!(refused.status.code(), Some(1));

    let _program = Program::spawn(command.env("SECRET", PASSWORD), port).unwrap();
    wait_until("the server", || program::cli(port, &["PING"]).1.starts_with("NOAUTH"));
    for user in ["default", "app"] {
        assert_eq!(program::cli(port, &["AUTH", user, PASSWORD]).1, "OK\n");
    }
}

#[test]
fn version_and_help() {
    for option in ["-v", "--version"] {
        let out = output(&[option]);
        assert!(text(&out.stdout).starts_with("Redis server v=8.12.0 sha="), "{out:?}");
        let own = concat!(" (redis-rust ", env!("CARGO_PKG_VERSION"), ")\n");
        assert!(text(&out.stdout).ends_with(own), "{out:?}");
        assert!(out.status.success());
    }
    for option in ["-h", "--help"] {
        let out = output(&[option]);
        assert!(text(&out.stdout).starts_with("Usage: "), "{out:?}");
        assert!(out.status.success() && out.stderr.is_empty(), "{out:?}");
    }
}

#[test]
fn invalid_options() {
    let cases: &[(&[&str], &str)] = &[
        (
            &["--port", "x"],
            "at line 2\n>>> 'port \"x\"'\nargument couldn't be parsed into an integer\n",
        ),
        (&["--bogus", "x"], "Bad directive or wrong number of arguments\n"),
        (&["-x"], "Bad directive or wrong number of arguments\n"),
        (&["--sentinel"], "Sentinel mode is not supported\n"),
        (&["--rename-command", "bogus", "x"], "No such command in rename-command\n"),
        (&["--rename-command", "ping", "echo"], "Target command name already exists\n"),
    ];
    for (args, words) in cases {
        let out = output(args);
        assert!(text(&out.stderr).ends_with(words), "{args:?}: {out:?}");
        assert_eq!(out.status.code(), Some(1), "{args:?}");
    }
    let free = free_port().to_string();
    let logged: &[(&[&str], &str)] = &[
        (&["/missing.conf"], "# Fatal error, can't open config file '/missing.conf': No such file"),
        (&["--port", "0"], "# Configured to not listen anywhere, exiting."),
        (&["--port", "0", "--tls-port", &free], "# Failed to configure TLS: tls-cert-file"),
        (&["--loadmodule", "m.so"], "# Can't load module from m.so: server aborting"),
    ];
    for (args, words) in logged {
        let out = output(args);
        assert!(text(&out.stdout).contains(words), "{args:?}: {out:?}");
        assert_eq!(out.status.code(), Some(1), "{args:?}");
    }
    let out = Command::new(binary()).arg0("redis-sentinel").output().unwrap();
    assert!(text(&out.stderr).contains("not supported"), "{out:?}");
    assert_eq!(out.status.code(), Some(1));
}

/// Checks that a line has the form `PID:ROLE DD Mon YYYY HH:MM:SS.mmm MARK message`.
fn assert_log_line(line: &str, role: char) {
    let words: Vec<&str> = line.split(' ').collect();
    let (pid, shown_role) = words[0].split_once(':').unwrap();
    assert!(pid.parse::<u32>().is_ok(), "{line}");
    assert_eq!(shown_role, role.to_string(), "{line}");
    let shape: Vec<usize> = words[1..5].iter().map(|word| word.len()).collect();
    assert_eq!(shape, [2, 3, 4, 12], "{line}");
    assert!([".", "-", "*", "#"].contains(&words[5]), "{line}");
}

#[test]
fn the_server_reads_standard_input_and_stops_on_a_signal() {
    let port = free_port();
    let lines = format!("port {port}\nsave \"\"\nrename-command ping pong\n");
    let mut running = start(&["-", "--bind", "127.0.0.1"], &lines, port);
    let lines = lines_until(&mut running, "Ready to accept connections");
    let first = concat!("redis-rust ", env!("CARGO_PKG_VERSION"), ", compatible with Redis 8.12.0");
    assert!(lines[0].ends_with(first), "{lines:#?}");
    assert!(lines.iter().any(|line| line.ends_with("* Reading config from stdin")), "{lines:#?}");
    let starting = lines.iter().find(|l| l.contains("oO0OoO0OoO0Oo Redis is starting")).unwrap();
    assert_log_line(starting, 'C');
    assert!(lines.iter().any(|line| line.ends_with("* Configuration loaded")), "{lines:#?}");
    assert_log_line(lines.last().unwrap(), 'M');
    assert!(ask(&running, "pong").starts_with("+PONG\r\n"));
    assert!(ask(&running, "ping").starts_with("-ERR unknown command 'ping'"));
    assert_eq!(stop(running, "TERM"), Some(0));
}

#[test]
fn config_commands_over_a_socket() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("redis.conf");
    let port = free_port();
    let path = dir.path().canonicalize().unwrap();
    let log = path.join("redis.log");
    fs::write(
        &file,
        format!("port {port}\nbind 127.0.0.1\ndir {}\nlogfile redis.log\n", path.display()),
    )
    .unwrap();
    let running = start(&[file.to_str().unwrap()], "", port);
    assert_eq!(ask(&running, "config set maxmemory 3mb hz 20 timeout 0"), "+OK\r\n+OK\r\n");
    assert!(
        ask(&running, "config get maxmem?ry").starts_with("*2\r\n$9\r\nmaxmemory\r\n$7\r\n3145728")
    );
    assert!(
        ask(&running, "config set maxmemory")
            .starts_with("-ERR wrong number of arguments for 'config|set'")
    );
    assert!(ask(&running, "config set maxmemory 1 hz").starts_with("-ERR syntax error"));
    assert!(ask(&running, "config set port 1 databases 2").starts_with(
        "-ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable"
    ));
    let transaction = ask(&running, "multi\r\nconfig set hz 30\r\nping\r\nexec");
    assert_eq!(transaction, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+PONG\r\n+OK\r\n");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = format!("config set port {}", taken.local_addr().unwrap().port());
    assert!(
        ask(&running, &refused).contains("Unable to listen on this port. Check server logs."),
        "the port is taken"
    );
    drop(taken);
    assert!(ask(&running, "config get port").contains(&port.to_string()), "the old port is back");
    assert_eq!(ask(&running, "config rewrite"), "+OK\r\n+OK\r\n");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("\nmaxmemory 3mb\n") && text.contains("\nhz 30\n"), "{text}");

    // If the log file is renamed, the server creates a new one.
    assert!(fs::read_to_string(&log).unwrap().contains("Ready to accept connections"));
    fs::rename(&log, path.join("old.log")).unwrap();
    assert_eq!(ask(&running, "config set loglevel debug"), "+OK\r\n+OK\r\n");
    ask(&running, "config rewrite");
    wait_for("a new log", || fs::read_to_string(&log).ok().filter(|text| text.contains("REWRITE")));
    assert_eq!(stop(running, "TERM"), Some(0));
}

#[test]
fn the_background_process_writes_a_pid_file() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let options = format!(
        "port {port}\nbind 127.0.0.1\ndaemonize yes\npidfile pid\nlogfile log\nsave \"\"\ndir {}\n",
        dir.path().display()
    );
    let mut parent = start(&["-"], &options, port);
    assert_eq!(parent.end().code(), Some(0), "the parent ends");
    let pid_file = dir.path().join("pid");
    let pid = wait_for("a pid file", || {
        fs::read_to_string(&pid_file).ok().and_then(|text| text.trim().parse::<u32>().ok())
    });
    assert!(ask(&parent, "ping").starts_with("+PONG"));
    let log = fs::read_to_string(dir.path().join("log")).unwrap();
    assert!(log.contains(&format!("{pid}:M ")), "{log}");
    program::signal("TERM", pid);
    let pid = rustix::process::Pid::from_raw(pid as i32).unwrap();
    wait_until("the program ends", || rustix::process::test_kill_process(pid).is_err());
    assert!(!pid_file.exists(), "the pid file is removed");
}

#[test]
fn a_local_cluster_runs_until_it_is_interrupted() {
    // A port that is taken must not stop a newcomer.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let mut running = start(&["--local-cluster", "--port", &port, "--cluster-port", &port], "", 0);
    let lines = lines_until(&mut running, "Ctrl-C");
    let after = |words: &str| lines.iter().find_map(|line| line.split_once(words)).unwrap().1;
    let address = format!("127.0.0.1:{}", after("redis-cli -c -p "));
    let mut client = Client::connect(address.parse().unwrap());
    client.expect(&[("SET {la2} 1", "OK"), ("WAIT 1 0", "(integer) 1")]);
    let nodes = client.run("CLUSTER NODES").text();
    assert_eq!((nodes.matches("master").count(), nodes.matches("slave").count()), (3, 3));
    let dir = client.run("CONFIG GET dir").texts().remove(1);
    let page = exchange(after("http://").parse().unwrap(), "GET /readyz HTTP/1.0\r\n\r\n").unwrap();
    assert!(page.lines().next().unwrap().contains("200"));
    assert_eq!(stop(running, "INT"), Some(0));
    assert!(!Path::new(&dir).exists());
}

#[test]
fn one_directive_changes_the_version_that_clients_see() {
    for (directives, version, number) in
        [(&[][..], "8.12.0", 0x08_0c00), (&["--redis-version", "8.4.1"], "8.4.1", 0x08_0401)]
    {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(dir.path(), directives);
        let mut client = program.connect();
        assert_eq!(client.info("server", "redis_version").unwrap(), version);
        assert_eq!(client.run("HELLO 2").items()[3].text(), version);
        assert_eq!(client.call(&["EVAL", "return redis.REDIS_VERSION", "0"]).text(), version);
        assert_eq!(client.call(&["EVAL", "return redis.REDIS_VERSION_NUM", "0"]).int(), number);
    }
    assert!(text(&output(&["--redis-version", "8"]).stderr).contains("three numbers"));
}

#[test]
fn a_scan_continues_on_another_node_with_the_same_hash_seed() {
    let start = |seed: &str, more_keys: u64| {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::start(dir.path(), &["--hash-seed", seed]);
        let set = |n, out: &mut Vec<u8>| out.extend(encode(&["SET", &format!("{n}"), "v"]));
        program.connect().load(500 + more_keys, set).unwrap();
        (program, dir)
    };
    let nodes = [start("one", 0), start("one", 3000), start("two", 0)];
    let mut clients = nodes.each_ref().map(|(program, _)| program.connect());
    assert_ne!(clients[0].run("SCAN 0"), clients[2].run("SCAN 0"));
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for turn in 0.. {
        let reply = clients[turn % 2].call(&["SCAN", &cursor]);
        seen.extend(reply.items()[1].texts());
        cursor = reply.items()[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert!((0..500).all(|n| seen.contains(&n.to_string())));
}

#[test]
fn the_unix_socket_gets_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let own = fs::metadata(dir.path()).unwrap();
    // Only root may choose a group that it is not in.
    let group = if own.uid() == 0 { 4321 } else { own.gid() };
    let directives = ["--unixsocket", "socket", "--unixsocketgroup", &group.to_string()];
    let _program = Program::start(dir.path(), &directives);
    let socket = dir.path().join("socket");
    assert_eq!(fs::metadata(&socket).unwrap().gid(), group);
    let socket = socket.with_extension("2").display().to_string();
    let out = output(&["--port", "0", "--unixsocket", &socket, "--unixsocketgroup", "no such"]);
    assert!(text(&out.stdout).contains("the group \"no such\" does not exist"), "{out:?}");
}

#[test]
fn a_turn_accepts_no_more_connections_than_configured() {
    let dir = tempfile::tempdir().unwrap();
    let program = Program::start(dir.path(), &["--max-new-connections-per-cycle", "1"]);
    let mut control = program.connect();
    let before = number(&mut control, "eventloop_cycles");
    program.signal("STOP");
    let mut waiting: Vec<Client> = (0..100).map(|_| program.connect()).collect();
    program.signal("CONT");
    assert_eq!(waiting[99].run("PING").text(), "PONG");
    assert!(number(&mut control, "eventloop_cycles") - before >= 100);
}

#[cfg(feature = "modules")]
#[test]
fn arguments_of_loadmodule_set_directives() {
    use common::values::converse;

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("redis.conf");
    let lines = "
        ts-duplicate-policy max
        loadmodule ./redistimeseries.so RETENTION_POLICY 5000 DUPLICATE_POLICY LAST
        loadmodule ./redisbloom.so INITIAL_SIZE 400 CF_MAX_EXPANSIONS 7
        loadmodule ./redisearch.so NOGC MAXSEARCHRESULTS -1 OSS_GLOBAL_PASSWORD hunter2";
    fs::write(&file, lines).unwrap();

    let running = Program::start_from(&file, dir.path());
    let log = program::log_in(dir.path());
    assert!(log.contains("loadmodule have no effect here: NOGC OSS_GLOBAL_PASSWORD\n"), "{log}");
    let requests = r#"
        CONFIG GET ts-retention-policy => ["ts-retention-policy", "5000"]
        CONFIG GET ts-duplicate-policy => ["ts-duplicate-policy", "max"]
        CONFIG GET bf-initial-size => ["bf-initial-size", "400"]
        CONFIG GET cf-max-expansions => ["cf-max-expansions", "7"]
        CONFIG GET search-max-search-results => ["search-max-search-results", "2147483647"]
        CONFIG SET ts-retention-policy 0
        CONFIG REWRITE"#;
    converse(&mut Client::connect(running.address()), requests);
    assert_eq!(stop(running, "TERM"), Some(0));

    // The argument is still in the file, but must not replace the default that was set.
    let running = Program::start_from(&file, dir.path());
    let request = r#"CONFIG GET ts-retention-policy => ["ts-retention-policy", "0"]"#;
    converse(&mut Client::connect(running.address()), request);

    let out = output(&["--port", "0", "--loadmodule", "redisbloom.so", "INITIAL_SIZE", "many"]);
    assert!(text(&out.stderr).contains("INITIAL_SIZE ...'\nargument couldn't be"), "{out:?}");
}

#[cfg(feature = "modules")]
#[test]
fn patterns_match_the_directives_of_modules() {
    let dir = tempfile::tempdir().unwrap();
    let running = Program::start(dir.path(), &[]);

    let reply = ask(&running, "CONFIG GET ts-* search-*");
    for name in ["ts-retention-policy", "ts-encoding", "search-timeout", "search-on-timeout"] {
        assert!(reply.contains(name), "{name}: {reply}");
    }
}
