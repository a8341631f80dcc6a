//! Tests of MIGRATE with a fake target. The tests inject each kind of connection fault at each
//! request, and check that no key is lost.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::resp::OwnedArgs;
use clients::client::ClientFlags;
use clients::{Client, ClientId};
use config::Config;
use engine::core::unit::Redacted;
use engine::core::{Core, Now};
use engine::dispatch::Table;
use engine::dispatch::execute::{self, RequestOutcome};

use super::Options;

/// A fault at one request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The connection breaks before the request runs.
    Break,
    /// The connection breaks after the request has run, and before its reply.
    BreakAfter,
    /// No more bytes are sent or received.
    Stall,
    /// The target sends an unexpected reply.
    Garble,
}

/// The fake target. It works correctly, but its connection fails once.
#[derive(Default)]
struct World {
    keys: BTreeMap<Vec<u8>, Vec<u8>>,
    /// All requests of all connections, in order.
    received: Vec<Vec<Vec<u8>>>,
    /// Requests that get an error: their first words, and the error.
    refused: Vec<(&'static str, &'static str)>,
    port: u16,
    dials: usize,
    /// The number of requests that have arrived.
    steps: usize,
    fault: Option<(usize, Fault)>,
    /// The maximum number of bytes of one read.
    grain: usize,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<World>>);

impl Shared {
    fn get(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until all connections have ended, and forgets the keys.
    fn reset(&self) {
        // The test and the listener own the other two references.
        while Arc::strong_count(&self.0) > 2 {
            std::thread::yield_now();
        }
        self.get().keys.clear();
    }

    /// Serves one connection until it ends or breaks.
    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut requests = Vec::new();
        let mut buffer = [0; 4096];
        loop {
            let grain = self.get().grain.min(buffer.len());
            let read @ 1.. = stream.read(&mut buffer[..grain])? else { return Ok(()) };
            requests.extend_from_slice(&buffer[..read]);
            while let Some(request) = next_request(&mut requests) {
                let mut world = self.get();
                let fault =
                    world.fault.filter(|(step, _)| *step == world.steps).map(|(_, fault)| fault);
                world.steps += 1;
                if fault == Some(Fault::Break) {
                    return Ok(());
                }
                if fault == Some(Fault::Stall) {
                    drop(world);
                    return io::copy(&mut stream, &mut io::sink()).map(drop);
                }
                let reply = world.serve(&request);
                world.received.push(request);
                drop(world);
                match fault {
                    Some(Fault::BreakAfter) => return Ok(()),
                    Some(Fault::Garble) => stream.write_all(b"$5\r\nhello\r\n")?,
                    _ => {}
                }
                stream.write_all(reply.as_bytes())?;
            }
        }
    }
}

/// Removes a complete request from the front of `bytes`, and returns its arguments.
fn next_request(bytes: &mut Vec<u8>) -> Option<Vec<Vec<u8>>> {
    fn header(bytes: &[u8], at: &mut usize) -> Option<usize> {
        let end = *at + memchr::memchr(b'\n', bytes.get(*at..)?)?;
        let digits = str::from_utf8(&bytes[*at + 1..end - 1]).expect("the header has digits");
        *at = end + 1;
        Some(digits.parse().expect("the header has a number"))
    }
    let mut at = 0;
    let count = header(bytes, &mut at)?;
    let mut args = Vec::new();
    for _ in 0..count {
        let length = header(bytes, &mut at)?;
        args.push(bytes.get(at..at + length)?.to_vec());
        at += length + 2;
    }
    (at <= bytes.len()).then(|| bytes.drain(..at))?;
    Some(args)
}

impl World {
    fn serve(&mut self, request: &[Vec<u8>]) -> String {
        let line = String::from_utf8_lossy(&request.join(&b' ')).into_owned();
        if let Some((_, error)) = self.refused.iter().find(|(words, _)| line.starts_with(words)) {
            return format!("-{error}\r\n");
        }
        if request[0].starts_with(b"RESTORE") {
            let replace = request.get(4).is_some_and(|option| option == b"REPLACE");
            if self.keys.contains_key(&request[1]) && !replace {
                return "-BUSYKEY Target key name already exists.\r\n".into();
            }
            self.keys.insert(request[1].clone(), request[3].clone());
        }
        "+OK\r\n".into()
    }

    fn commands(&self) -> Vec<String> {
        let first = |request: &Vec<Vec<u8>>| String::from_utf8_lossy(&request[0]).into_owned();
        self.received.iter().map(first).collect()
    }
}

/// A node without an event loop.
struct Source {
    core: Core,
    client: Client,
    table: &'static Table,
    /// The port of the fake target.
    port: String,
}

impl Source {
    fn new(world: &Shared, config: Config) -> Source {
        let table = crate::table(&config).expect("the default names are valid");
        let core = Core::new(config, table.full_names(), crate::PLUGINS, NOW);
        let mut client = Client::new(ClientId(1), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED;
        Source { core, client, table, port: world.get().port.to_string() }
    }

    fn run(&mut self, args: &[&[u8]]) -> String {
        let args: Vec<&[u8]> = args
            .iter()
            .map(|&arg| match arg {
                b"host" => &b"127.0.0.1"[..],
                b"other" => b"localhost",
                b"port" => self.port.as_bytes(),
                _ => arg,
            })
            .collect();
        let args = OwnedArgs::from_parts(args.iter().copied());
        // After a slow command, the node has read the real clock.
        self.core.set_now(NOW);
        let prepared = execute::Request::new(&self.core, self.table, args.args());
        let outcome =
            execute::process(&mut self.core, &mut self.client, self.table, None, &prepared);
        assert_eq!(outcome, RequestOutcome::Done);
        let reply = self.client.reply.output.tail();
        String::from_utf8_lossy(&std::mem::take(reply)).into_owned()
    }

    fn ask(&mut self, line: &str) -> String {
        let args: Vec<&[u8]> = line
            .split(' ')
            .map(|word| if word == "''" { &b""[..] } else { word.as_bytes() })
            .collect();
        self.run(&args)
    }

    fn has(&mut self, key: &str) -> bool {
        self.ask(&format!("EXISTS {key}")) == ":1\r\n"
    }
}

const NOW: Now = Now::at(1_000_000_000_000);
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn world() -> Shared {
    let world = Shared::default();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    world.get().port = listener.local_addr().expect("the listener has an address").port();
    world.get().grain = usize::MAX;
    let shared = world.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let world = shared.clone();
            world.get().dials += 1;
            std::thread::spawn(move || world.serve(stream));
        }
    });
    world
}

fn source_with_keys(world: &Shared) -> Source {
    let mut source = Source::new(world, Config::default());
    for key in KEYS {
        source.ask(&format!("SET {key} value-of-{key}"));
    }
    source
}

/// Tests each fault at each request, with a new connection and with a kept connection.
#[test]
fn no_fault_loses_a_key() {
    for grain in [13, usize::MAX] {
        for kept in [false, true] {
            let mut step = 0;
            // The loop ends when MIGRATE finishes without reaching the faulty request.
            while fail_at(step, grain, kept) {
                step += 1;
            }
            assert!(step > KEYS.len(), "{step} steps");
        }
    }
}

fn fail_at(step: usize, grain: usize, kept: bool) -> bool {
    let mut failed = false;
    let world = world();
    for fault in [Fault::Break, Fault::BreakAfter, Fault::Stall, Fault::Garble] {
        for options in ["", "COPY", "REPLACE", "AUTH secret"] {
            world.reset();
            let mut source = source_with_keys(&world);
            if kept {
                source.ask("SET z z");
                assert_eq!(source.ask("MIGRATE host port z 0 9000"), "+OK\r\n");
            }
            {
                let mut world = world.get();
                world.fault = Some((world.steps + step, fault));
                world.grain = grain;
            }
            let options = if options.is_empty() { String::new() } else { format!("{options} ") };
            let timeout_ms = if fault == Fault::Stall { 20 } else { 60_000 };
            let reply =
                source.ask(&format!("MIGRATE host port '' 0 {timeout_ms} {options}KEYS a b c d"));
            let came = |world: &World| world.fault.is_some_and(|(step, _)| step < world.steps);
            failed |= came(&world.get());
            check(&mut source, &world, &options, &format!("{fault:?} at {step}: {reply}"));
            // After any fault, the next MIGRATE succeeds.
            world.get().fault = None;
            let reply =
                source.ask(&format!("MIGRATE host port '' 0 9000 {options}REPLACE KEYS a b c d"));
            assert!(reply == "+OK\r\n" || reply == "+NOKEY\r\n", "{reply}");
            check(&mut source, &world, &options, "after the second MIGRATE");
            assert_eq!(world.get().keys.len(), KEYS.len() + usize::from(kept));
        }
    }
    failed
}

#[track_caller]
fn check(source: &mut Source, world: &Shared, options: &str, what: &str) {
    for key in KEYS {
        let there = world.get().keys.contains_key(key.as_bytes());
        let here = source.has(key);
        assert!(here || there, "{key} is lost: {what}");
        assert!(here || options != "COPY ", "{key} must not be deleted: {what}");
    }
}

#[test]
fn requests_are_the_same_as_in_redis() {
    let world = world();
    let mut source = Source::new(&world, Config::default());
    source.ask("SET a 1 PXAT 1000005000");
    source.ask("SET b 2 PXAT 1000000000");
    source.ask("SET c 3");
    let reply = source.ask("MIGRATE host port '' 7 9000 REPLACE AUTH2 user word KEYS a b none c");
    assert_eq!(reply, "+OK\r\n");
    let received: Vec<String> = world
        .get()
        .received
        .iter()
        .map(|request| {
            String::from_utf8_lossy(
                &[&request[..3.min(request.len())], &request[request.len().min(4)..]]
                    .concat()
                    .join(&b' '),
            )
            .into_owned()
        })
        .collect();
    let expected = [
        "AUTH user word",
        "SELECT 7",
        "RESTORE a 5000 REPLACE",
        "RESTORE b 1 REPLACE",
        "RESTORE c 0 REPLACE",
    ];
    assert_eq!(received, expected);
    assert_eq!(source.core.keyspace.dirty, 6);
    // In a cluster, the target is still importing the slot. It only accepts RESTORE-ASKING.
    let config = Config { cluster_enabled: true, ..Config::default() };
    let mut source = Source::new(&world, config);
    source.ask("SET d 1");
    source.ask("MIGRATE host port d 0 9000");
    assert_eq!(world.get().commands().last().map(String::as_str), Some("RESTORE-ASKING"));
}

#[test]
fn the_database_is_selected_only_if_necessary() {
    let world = world();
    let mut source = source_with_keys(&world);
    for (line, expected) in [
        ("MIGRATE host port a 3 9000 COPY REPLACE", &["SELECT", "RESTORE"][..]),
        ("MIGRATE host port a 3 9000 COPY REPLACE", &["RESTORE"]),
        ("MIGRATE host port a 4 9000 COPY REPLACE", &["SELECT", "RESTORE"]),
        // This command fails. The next command must select the database again.
        ("MIGRATE host port a 4 9000 COPY", &["RESTORE"]),
        ("MIGRATE host port a 4 9000 COPY REPLACE", &["SELECT", "RESTORE"]),
        ("MIGRATE other port a 4 9000 COPY REPLACE", &["SELECT", "RESTORE"]),
        ("MIGRATE host port none 9 9000", &[]),
    ] {
        world.get().received.clear();
        source.ask(line);
        assert_eq!(world.get().commands(), expected, "{line}");
    }
    assert_eq!((world.get().dials, source.core.migration.kept()), (2, 2));
}

#[test]
fn errors_of_the_target_are_returned() {
    let busy =
        "-ERR Target instance replied with error: BUSYKEY Target key name already exists.\r\n";
    let world = world();
    let mut source = source_with_keys(&world);
    world.get().keys.insert(b"b".to_vec(), b"other".to_vec());
    // The other keys are moved.
    assert_eq!(source.ask("MIGRATE host port '' 0 9000 KEYS a b c d"), busy);
    assert_eq!(KEYS.map(|key| source.has(key)), [false, true, false, false]);
    assert_eq!(world.get().keys[&b"b"[..]], b"other");
    // The reply contains only the first of several errors.
    world.get().refused = vec![("RESTORE y", "MOVED 1 host:2"), ("RESTORE x", "OOM no memory")];
    source.ask("MSET x 1 y 1");
    let reply = source.ask("MIGRATE host port '' 0 9000 REPLACE KEYS x b y");
    assert_eq!(reply, "-ERR Target instance replied with error: OOM no memory\r\n");
    assert_eq!(["x", "b", "y"].map(|key| source.has(key)), [true, false, true]);
}

#[test]
fn no_key_is_moved_if_auth_or_select_fails() {
    for (words, error) in [("AUTH", "WRONGPASS no"), ("SELECT", "ERR DB index is out of range")] {
        let world = world();
        let mut source = source_with_keys(&world);
        world.get().refused = vec![(words, error)];
        let reply = source.ask("MIGRATE host port '' 20 9000 AUTH word KEYS a b");
        assert_eq!(reply, format!("-ERR Target instance replied with error: {error}\r\n"));
        assert!(source.has("a") && source.has("b"));
    }
}

#[test]
fn a_key_that_is_given_twice_is_not_lost() {
    let world = world();
    let mut source = source_with_keys(&world);
    assert_eq!(source.ask("MIGRATE host port '' 0 9000 REPLACE KEYS a a"), "+OK\r\n");
    assert!(!source.has("a") && world.get().keys.contains_key(&b"a"[..]));
    let reply = source.ask("MIGRATE host port '' 0 9000 KEYS b b");
    assert!(reply.contains("BUSYKEY"), "{reply}");
    assert!(!source.has("b") && world.get().keys.contains_key(&b"b"[..]));
}

#[test]
fn a_broken_kept_connection_is_replaced() {
    let world = world();
    let mut source = source_with_keys(&world);
    assert_eq!(source.ask("MIGRATE host port a 0 9000"), "+OK\r\n");
    // The kept connection looks alive, but breaks at the next request.
    let next = world.get().steps;
    world.get().fault = Some((next, Fault::Break));
    assert_eq!(source.ask("MIGRATE host port b 0 9000"), "+OK\r\n");
    assert_eq!(world.get().dials, 2);
    assert_eq!(source.core.migration.kept(), 1);
}

#[test]
fn many_keys_are_moved_by_one_command() {
    let world = world();
    world.get().grain = 1000;
    let mut source = Source::new(&world, Config::default());
    let value = vec![b'v'; 300];
    let names: Vec<String> = (0..5000).map(|n| format!("key:{n}")).collect();
    source.ask("CONFIG SET rdbcompression no");
    for name in &names {
        source.run(&[b"SET", name.as_bytes(), &value]);
    }
    let mut args: Vec<&[u8]> = vec![b"MIGRATE", b"host", b"port", b"", b"0", b"9000", b"KEYS"];
    args.extend(names.iter().map(|name| name.as_bytes()));
    assert_eq!(source.run(&args), "+OK\r\n");
    assert_eq!((source.ask("DBSIZE"), world.get().keys.len()), (":0\r\n".into(), 5000));
}

#[test]
fn options_are_parsed() {
    let parsed = |line: &str| {
        let args = OwnedArgs::from_parts(line.split(' ').map(str::as_bytes));
        let mut redacted = Redacted::default();
        let options = Options::parse(args.args(), &mut redacted);
        let shown = options.map(|options| {
            let login = options.auth_args().unwrap_or_default().join(&b' ');
            let login = String::from_utf8(login).expect("the arguments are text");
            (options.copy, options.replace, login, options.keys)
        });
        let hidden: Vec<usize> = (0..10).filter(|&index| redacted.contains(index)).collect();
        (shown.map_err(|error| error.to_string()), hidden)
    };
    let ok = |copy, replace, login: &str, keys| Ok((copy, replace, login.to_string(), keys));
    let syntax = || Err("ERR syntax error".to_string());
    assert_eq!(parsed("MIGRATE h 1 k 0 0"), (ok(false, false, "", 3..4), vec![]));
    assert_eq!(
        parsed("MIGRATE h 1 k 0 0 copy AUTH p replace"),
        (ok(true, true, "p", 3..4), vec![8])
    );
    assert_eq!(
        parsed("MIGRATE h 1  0 0 AUTH2 u p KEYS a b"),
        (ok(false, false, "u p", 10..12), vec![7, 8])
    );
    // Words after KEYS are keys.
    assert_eq!(parsed("MIGRATE h 1  0 0 KEYS COPY").0, ok(false, false, "", 7..8));
    assert_eq!(parsed("MIGRATE h 1  0 0 KEYS").0, ok(false, false, "", 7..7));
    for line in ["MIGRATE h 1 k 0 0 AUTH", "MIGRATE h 1 k 0 0 AUTH2 u", "MIGRATE h 1 k 0 0 x"] {
        assert_eq!(parsed(line), (syntax(), vec![]), "{line}");
    }
    assert_eq!(parsed("MIGRATE h 1 k 0 0 AUTH p x"), (syntax(), vec![7]));
    let words = "ERR When using MIGRATE KEYS option, the key argument must be set to the empty \
                 string";
    assert_eq!(parsed("MIGRATE h 1 k 0 0 KEYS a").0, Err(words.to_string()));
}
