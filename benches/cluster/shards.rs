//! How well `--shards` divides the work of plain clients. It compares CPU time rather than
//! throughput, so it needs no more cores than the other benchmarks.

use std::thread;
use std::time::Duration;

use bench::{Core, Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "shards",
    about: "The CPU time of the busiest event loop with --shards, beside that of a single node.",
    options: &[
        rounds("5"),
        ("shards N", "4", "event loops"),
        ("clients N", "48", "connections"),
        ("requests N", "1000000", "of each round with a pipeline"),
    ],
    run,
};

const KEYS: u64 = 1_000_000;
/// INFO shows the CPU time of the last cron run.
const SAMPLE_DELAY: Duration = Duration::from_millis(250);

fn run(options: &Options) -> Result {
    let table = Table::new("µs of CPU time for a request", options);
    let shards: usize = options.get("shards")?;
    let clients: usize = options.get("clients")?;
    let requests: u64 = options.get("requests")?;

    for (pipeline, requests) in [(1, requests / 8), (16, requests), (64, requests)] {
        for command in ["get", "set"] {
            let args = format!("-t {command} -r {KEYS} -d 64 -c {clients} -P {pipeline}");
            table.measure_started(
                &format!("{command}, pipelines of {pipeline}"),
                |spec| Ok([start(spec, 1)?, start(spec, shards)?]),
                |_, servers| compare(servers, shards, requests, &args),
            )?;
        }
    }
    Ok(())
}

fn start(spec: &Spec, shards: usize) -> Result<Server> {
    // Without a core for each loop and one for the clients, the loops share the server's core.
    let has_cores = thread::available_parallelism()?.get() > shards + 1;
    let core = if has_cores { Core::Any } else { Core::Server };
    let server = spec.on(core).with(&format!("--shards {shards}")).launch()?;
    server.client()?.load_lines(KEYS, |key| format!("SET key:{key:012} {key:064}"))?;
    Ok(server)
}

fn compare(servers: &[Server; 2], shards: usize, requests: u64, args: &str) -> Result<Rows> {
    let single = measure(&servers[0], 1, requests, args)?[0];
    let loops = measure(&servers[1], shards, requests, args)?;
    let busiest = loops.iter().copied().fold(0.0, f64::max);
    Ok(vec![
        ("single node", single),
        ("all loops", loops.iter().sum()),
        ("busiest loop", busiest),
        ("busiest / single", busiest / single),
    ])
}

/// Returns the microseconds that each event loop has spent for a request.
fn measure(server: &Server, shards: usize, requests: u64, args: &str) -> Result<Vec<f64>> {
    let before = loop_seconds(server, shards)?;
    server.benchmark(requests, args)?;
    let after = loop_seconds(server, shards)?;

    let requests = Server::rounded(requests) as f64;
    Ok(after.iter().zip(before).map(|(after, before)| (after - before) * 1e6 / requests).collect())
}

fn loop_seconds(server: &Server, shards: usize) -> Result<Vec<f64>> {
    thread::sleep(SAMPLE_DELAY);
    let mut client = server.client()?;
    let mut seconds = Vec::new();
    for index in 0..shards {
        if shards > 1 {
            client.query_line(&format!("REPLCONF SHARD {index}"))?;
        }
        let system: f64 = client.info("cpu", "used_cpu_sys_main_thread")?.parse()?;
        let user: f64 = client.info("cpu", "used_cpu_user_main_thread")?.parse()?;
        seconds.push(system + user);
    }
    Ok(seconds)
}
