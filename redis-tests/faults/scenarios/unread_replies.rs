//! Runs a full node in a container of 128 MB, with 1,000 clients that never read their replies.
//!
//! The node has `maxmemory 80%`. Each load runs over TCP and over a Unix socket, both with and
//! without eviction. Meanwhile, a normal client must still get its replies. The test fails if the
//! node exits, or if its memory, including TCP buffers, reaches the limit of the container.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Client;
use harness::resp::{Reply, encode, encode_line};
use socket2::SockAddr;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::cgroup::{MB, MemoryCgroup};
use crate::support::process::with_scratch_dir;
use crate::support::server::Server;
use crate::support::slow_client::{SlowClient, set_open_file_limit};
use crate::support::wait::{DEFAULT_TIMEOUT, StopFlag, check_interrupt, now};

const OPTIONS: &[OptionSpec] = &[("seconds", "5", "duration of each load")];

const MEMORY_LIMIT: u64 = 128 * MB;
const SLOW_CLIENTS: usize = 1000;
/// On average, each client may reconnect once after the node has disconnected it.
const MAX_CONNECTIONS: usize = 2 * SLOW_CLIENTS;
const OPEN_FILES: usize = 5 * SLOW_CLIENTS;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
const POLICIES: [&str; 2] = ["volatile-lru", "noeviction"];

const MEDIUM_BYTES: usize = 10_000;
/// The keys that the loads read, and the sizes of their values.
const VALUES: [(&str, usize); 3] = [("large", 500_000), ("medium", MEDIUM_BYTES), ("small", 100)];
const MESSAGES_PER_ROUND: usize = 100;
const MESSAGE_BYTES: usize = 400;

/// What each slow client sends in each round.
struct Load {
    name: &'static str,
    commands: &'static [&'static str],
    repetitions: usize,
}

const LOADS: [Load; 5] = [
    Load { name: "large", commands: &["GET large"], repetitions: 20 },
    Load { name: "medium", commands: &["GET medium"], repetitions: 100 },
    Load { name: "small", commands: &["GET small"], repetitions: 500 },
    Load { name: "quit", commands: &["GET large", "QUIT"], repetitions: 1 },
    Load { name: "subscribe", commands: &["SUBSCRIBE news"], repetitions: 1 },
];

#[derive(Clone, Copy, Debug)]
enum Transport {
    Tcp,
    Unix,
}

struct Case<'a> {
    load: &'a Load,
    transport: Transport,
    policy: &'a str,
    duration: Duration,
}

/// Writes until the node refuses, or until it must have started to evict.
fn fill(client: &mut Client) -> Result<()> {
    for (key, bytes) in VALUES {
        client.query(&["SET", key, &"x".repeat(bytes)])?;
    }

    let value = "x".repeat(MEDIUM_BYTES);
    for number in 0..MEMORY_LIMIT / MEDIUM_BYTES as u64 {
        client.try_send(&encode(&["SET", &number.to_string(), &value, "EX", "3600"]))?;
        if client.try_read()?.is_error() {
            break;
        }
    }
    Ok(())
}

/// Runs the slow clients beside the normal `client`. Returns how many connections they opened.
fn apply_load(client: &mut Client, address: &SockAddr, case: &Case<'_>) -> Result<usize> {
    let requests: Vec<u8> = case.load.commands.iter().flat_map(|line| encode_line(line)).collect();
    let requests = requests.repeat(case.load.repetitions);
    let message = "x".repeat(MESSAGE_BYTES);

    let mut connected = Vec::new();
    // A client that never reads does not notice a disconnect, so its socket stays open.
    let mut disconnected = Vec::new();

    let end = now() + case.duration;
    while now() < end {
        check_interrupt()?;

        disconnected.extend(connected.extract_if(.., |slow: &mut SlowClient| slow.is_closed()));
        while connected.len() < SLOW_CLIENTS.min(MAX_CONNECTIONS - disconnected.len()) {
            connected.push(SlowClient::connect(address)?);
        }
        for slow in &connected {
            // The socket buffer may be full, or the node may just have closed the connection.
            let _ = slow.send(&requests);
        }

        if case.load.name == "subscribe" {
            for _ in 0..MESSAGES_PER_ROUND {
                client.query(&["PUBLISH", "news", &message])?;
            }
        }

        let reply = client.query(&["GET", "medium"])?;
        let is_intact = matches!(reply, Reply::Bulk(value) if value.len() == MEDIUM_BYTES);
        ensure!(is_intact, "the normal client got a wrong reply");
    }
    Ok(connected.len() + disconnected.len())
}

/// Starts the node, fills it and applies the load. Returns a summary.
fn exercise(node: &mut Server, case: &Case<'_>) -> Result<String> {
    let socket_path = node.dir.join("socket");
    node.reply_timeout = DEFAULT_TIMEOUT;
    node.add_args(["--save", "", "--maxmemory-policy", case.policy]);
    node.add_directives("--maxmemory 80% --tcp-backlog 4096 --unixsocket");
    node.add_args([&socket_path]);
    node.start_and_wait()?;

    let mut client = node.connect()?;
    fill(&mut client)?;

    let address = match case.transport {
        Transport::Tcp => node.address.into(),
        Transport::Unix => SockAddr::unix(socket_path)?,
    };
    let connections = apply_load(&mut client, &address, case)?;
    Ok(format!("{connections} connections, {} keys left", client.query(&["DBSIZE"])?.int()))
}

fn sample_peak_memory(cgroup: &MemoryCgroup, stop: &StopFlag) -> Result<u64> {
    let mut peak = 0;
    while !stop.is_set() {
        peak = peak.max(cgroup.used_bytes()?);
        thread::sleep(SAMPLE_INTERVAL);
    }
    Ok(peak)
}

/// Prints the result of one case, and returns whether it passed.
fn run_case(binary: &Path, case: &Case<'_>, dir: &Path) -> Result<bool> {
    let cgroup = MemoryCgroup::create(MEMORY_LIMIT)?;
    cgroup.count_tcp_buffers()?;
    let mut node = Server::on_loopback(binary, dir);
    node.launcher = cgroup.launcher();

    let stop = StopFlag::default();
    let (outcome, peak) = thread::scope(|scope| {
        let sampler = scope.spawn(|| sample_peak_memory(&cgroup, &stop));
        let outcome = stop.set_after(|| exercise(&mut node, case));
        (outcome, sampler.join().expect("the sampler does not panic"))
    });
    check_interrupt()?;

    let peak = peak?;
    let passed = outcome.is_ok() && peak < MEMORY_LIMIT;
    let verdict = if passed { "ok" } else { "FAILED" };
    let details = match outcome {
        Ok(summary) => summary,
        Err(error) => format!("{error:#}, killed {} times", cgroup.oom_kills()?),
    };

    let Case { load, transport, policy, .. } = case;
    println!("{verdict:6} {} {transport:?} {policy} peak {} MB, {details}", load.name, peak / MB);
    Ok(passed)
}

/// Runs the subcommand `unread-replies`.
pub fn run() -> Result<()> {
    let names = LOADS.map(|load| load.name);
    let arguments = Arguments::parse(&format!("SERVER [{}]...", names.join(" | ")), OPTIONS);
    let binary = arguments.binary(0);
    let duration = Duration::from_secs_f64(arguments.get("seconds"));

    let mut loads = Vec::new();
    for name in arguments.operands_from(1) {
        match LOADS.iter().find(|load| load.name == name) {
            Some(load) => loads.push(load),
            None => arguments.reject(format_args!("there is no load {name}")),
        }
    }
    if loads.is_empty() {
        loads.extend(&LOADS);
    }

    set_open_file_limit(OPEN_FILES)?;
    with_scratch_dir("unread_replies", |dir| {
        let mut failures = 0;
        for load in loads {
            for transport in [Transport::Tcp, Transport::Unix] {
                for policy in POLICIES {
                    if !run_case(&binary, &Case { load, transport, policy, duration }, dir)? {
                        failures += 1;
                    }
                }
            }
        }
        ensure!(failures == 0, "{failures} cases failed");
        Ok(())
    })
}
