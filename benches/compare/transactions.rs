//! The load of `compare` that redis-benchmark cannot send: transactions of five commands.

use std::time::Instant;

use crate::common::resp::encode_into;
use crate::common::{Client, Result, Server};
use crate::loads::{VALUE_BYTES, requests_for};
use crate::{Plan, Sample, print_header, print_load, take_turns};

const CONNECTIONS: usize = 50;
/// Number of commands in a transaction, including MULTI and EXEC. Each command counts as one
/// request.
const COMMANDS: u64 = 7;

/// Connections that all send the same transactions.
struct Senders {
    clients: Vec<Client>,
    request: Vec<u8>,
    reply: Vec<u8>,
}

impl Senders {
    fn connect(server: &Server, pipeline: usize) -> Result<Self> {
        let value = "x".repeat(VALUE_BYTES);
        let mut request = Vec::new();
        encode_into(&mut request, &["MULTI"]);
        encode_into(&mut request, &["SET", "{t}:string", &value]);
        encode_into(&mut request, &["GET", "{t}:string"]);
        encode_into(&mut request, &["HSET", "{t}:hash", "field", &value]);
        encode_into(&mut request, &["HGET", "{t}:hash", "field"]);
        encode_into(&mut request, &["EXISTS", "{t}:string"]);
        encode_into(&mut request, &["EXEC"]);
        let bulk = format!("${VALUE_BYTES}\r\n{value}\r\n");
        let queued = "+QUEUED\r\n".repeat(5);
        let reply = format!("+OK\r\n{queued}*5\r\n+OK\r\n{bulk}:0\r\n{bulk}:1\r\n");
        server.client()?.query(&["HSET", "{t}:hash", "field", &value])?;
        let clients = (0..CONNECTIONS).map(|_| server.client()).collect::<Result<_>>()?;
        let (request, reply) = (request.repeat(pipeline), reply.repeat(pipeline).into_bytes());
        Ok(Senders { clients, request, reply })
    }

    /// Sends the pipeline once on every connection. Then reads and checks the replies of all
    /// connections.
    fn send_all(&mut self) -> Result<()> {
        for client in &mut self.clients {
            client.try_send(&self.request)?;
        }
        for client in &mut self.clients {
            client.receive_exactly(&self.reply)?;
        }
        Ok(())
    }
}

fn run(server: &Server, senders: &mut Senders, rounds: u64, requests: u64) -> Result<Sample> {
    let (before, started) = (server.cpu_seconds()?, Instant::now());
    for _ in 0..rounds {
        senders.send_all()?;
    }
    let (rate, cpu) = (requests as f64 / started.elapsed().as_secs_f64(), server.cpu_seconds()?);
    Ok(Sample { requests_per_s: rate, cpu_us: (cpu - before) * 1e6 / requests as f64 })
}

/// Runs the selected loads and prints their results.
pub fn compare(plan: &Plan) -> Result<()> {
    let name = |pipeline: usize| format!("multi of 5 -P {pipeline}");
    let mut pipelines = [1, 16, 128].to_vec();
    pipelines.retain(|&pipeline| plan.wants(&name(pipeline)));
    if !pipelines.is_empty() {
        print_header(plan, "transactions", "req/s");
    }
    for pipeline in pipelines {
        let start = |which: usize| {
            let server = plan.specs[which].start()?;
            Ok((Senders::connect(&server, pipeline)?, server))
        };
        let in_a_round = CONNECTIONS as u64 * pipeline as u64 * COMMANDS;
        let rounds = (requests_for(pipeline as u64) * plan.scale / 100 / in_a_round).max(1);
        let samples = take_turns(plan, plan.specs.len(), start, |_, (senders, server)| {
            run(server, senders, rounds, rounds * in_a_round)
        })?;
        print_load(plan, &name(pipeline), &samples);
    }
    Ok(())
}
