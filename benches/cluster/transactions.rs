//! Pipelined transactions on the standalone port, at their owner and through another node.

use std::net::SocketAddr;
use std::time::Instant;

use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::process::free_port;

use crate::forming::form;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "transactions",
    about: "1,000 pipelined transactions on the standalone ports of a primary and of its replica.",
    options: &[rounds("21")],
    run,
};

const TRANSACTIONS: usize = 1000;
const REQUESTS: &str = "MULTI\r\nSET {job}data 1\r\nSET {job}state queued\r\nEXEC\r\n";
const REPLIES: &str = "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n";

fn run(options: &Options) -> Result {
    let table = Table::new("ms for 1,000 transactions", options);
    for (name, directives) in [
        ("in memory", ""),
        (
            "with fsync and a quorum",
            "--appendonly yes --appendfsync always --min-replicas-to-ack 1",
        ),
    ] {
        table.measure_started(
            name,
            |spec| start(spec, directives),
            |_, (_, ports)| measure(*ports),
        )?;
    }
    Ok(())
}

/// Returns the primary and its replica, and their standalone ports.
fn start(spec: &Spec, directives: &str) -> Result<(Vec<Server>, [u16; 2])> {
    let ports = [free_port(), free_port()];
    let specs = ports.map(|port| spec.with(&format!("--standalone-port {port} {directives}")));
    Ok((form(&specs.each_ref(), 1)?, ports))
}

fn measure([owner_port, other_port]: [u16; 2]) -> Result<Rows> {
    let direct = pipeline_ms(owner_port)?;
    let forwarded = pipeline_ms(other_port)?;
    Ok(vec![("at the owner", direct), ("forwarded", forwarded), ("ratio", forwarded / direct)])
}

fn pipeline_ms(port: u16) -> Result<f64> {
    let mut client = Client::open(SocketAddr::from(([127, 0, 0, 1], port)))?;
    client.query_line("SET {job}state new")?;
    let requests = REQUESTS.repeat(TRANSACTIONS);
    let replies = REPLIES.repeat(TRANSACTIONS);

    let started = Instant::now();
    client.try_send(requests.as_bytes())?;
    client.receive_exactly(replies.as_bytes())?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}
