//! The cost of the standalone port, beside a direct request and a proxy. All servers share one
//! core.

use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::process::free_port;

use crate::forming::form;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "forwarding",
    about: "A GET through the standalone port of another node, and through twemproxy.\n\
            Needs the program nutcracker. The time is that of both processes together.",
    options: &[rounds("5"), ("requests N", "100000", "of each round without a pipeline")],
    run,
};

const KEYS: u64 = 100_000;

struct Servers {
    /// The upstream, which owns all slots, and its replica.
    nodes: Vec<Server>,
    /// The standalone port of the replica.
    port: u16,
    proxy: Server,
}

fn run(options: &Options) -> Result {
    let (table, requests) = (Table::new("µs for a GET", options), options.get::<u64>("requests")?);
    table.measure_started("no pipeline", start, |_, it| measure(it, requests, 1))?;
    table.measure_started("pipelines of 16", start, |_, it| measure(it, 8 * requests, 16))
}

fn start(spec: &Spec) -> Result<Servers> {
    let (port, proxy_port, dir) = (free_port(), free_port(), spec.new_dir()?);
    let nodes = form(&[spec, &spec.with(&format!("--standalone-port {port}"))], 1)?;
    nodes[0].client()?.load_lines(KEYS, |key| format!("SET key:{key:012} {key:064}"))?;
    let pool = format!(
        "pool:\n  listen: 127.0.0.1:{proxy_port}\n  redis: true\n  servers:\n    - {}:1\n",
        nodes[0].address()
    );
    std::fs::write(dir.path().join("pool.yml"), pool)?;
    let command = format!("nutcracker -c pool.yml -o log -a 127.0.0.1 -s {}", free_port());
    Ok(Servers { nodes, port, proxy: Server::of_command(&command, proxy_port, dir)? })
}

fn measure(Servers { nodes, port, proxy }: &Servers, requests: u64, pipeline: u64) -> Result<Rows> {
    let (owner, args) = (&nodes[0], format!("-t get -r {KEYS} -P {pipeline}"));
    let through = |entry: &Server, port| -> Result<f64> {
        let before = entry.cpu_seconds()?;
        let owner_us = owner.benchmark_at(port, requests, &args)?.cpu_us;
        Ok(owner_us + (entry.cpu_seconds()? - before) * 1e6 / Server::rounded(requests) as f64)
    };
    let direct = owner.benchmark(requests, &args)?.cpu_us;
    let forwarded = through(&nodes[1], *port)?;
    Ok(vec![
        ("direct", direct),
        ("forwarded", forwarded),
        ("twemproxy", through(proxy, proxy.port)?),
        ("forwarded / direct", forwarded / direct),
    ])
}
