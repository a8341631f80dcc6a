//! Writes that a replica must confirm. Each client waits for its reply before it writes again. The
//! primary has its own core. The replicas share the other core with the clients.

use std::io::{ErrorKind, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use bench::{Core, Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::resp::encode;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::forming::form;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "writes",
    about: "Writes that a replica must confirm.\n\
            The first server has min-replicas-to-ack 1. The others get WAIT 1 0 with each write.",
    options: &[rounds("3"), ("seconds N", "5", "of each round")],
    run,
};

const CLIENTS: usize = 50;
const WARM_UP: Duration = Duration::from_secs(1);

struct Writer {
    stream: TcpStream,
    request: Vec<u8>,
    /// The number of replies to the request that have not arrived. Each reply is one line.
    missing: usize,
}

/// All clients, in one thread.
struct Load {
    poll: Poll,
    writers: Vec<Writer>,
    replies_per_write: usize,
}

impl Load {
    fn start(primary: &Server, sends_wait: bool) -> Result<Load> {
        let replies_per_write = 1 + usize::from(sends_wait);
        let mut load = Load { poll: Poll::new()?, writers: Vec::new(), replies_per_write };
        for number in 0..CLIENTS {
            let mut request = encode(&["SET", &format!("key:{number}"), "value"]);
            if sends_wait {
                request.extend(encode(&["WAIT", "1", "0"]));
            }
            let mut stream = primary.client()?.input.into_inner();
            stream.write_all(&request)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            load.poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            load.writers.push(Writer { stream, request, missing: replies_per_write });
        }
        Ok(load)
    }

    /// Returns the number of confirmed writes.
    fn run_for(&mut self, time: Duration) -> Result<u64> {
        let (mut events, mut buffer) = (Events::with_capacity(CLIENTS), [0; 256]);
        let (started, mut writes) = (Instant::now(), 0);
        while let Some(left) = time.checked_sub(started.elapsed()) {
            self.poll.poll(&mut events, Some(left))?;
            for event in &events {
                let writer = &mut self.writers[event.token().0];
                let input = match writer.stream.read(&mut buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                    length => &buffer[..length?],
                };
                if input.is_empty() || input.contains(&b'-') {
                    return Err(format!("a write has failed: {}", input.escape_ascii()).into());
                }
                writer.missing -= input.iter().filter(|&&byte| byte == b'\n').count();
                if writer.missing == 0 {
                    writer.stream.write_all(&writer.request)?;
                    writer.missing = self.replies_per_write;
                    writes += 1;
                }
            }
        }
        Ok(writes)
    }
}

fn run(options: &Options) -> Result {
    Core::Client.enter()?;
    let (table, seconds) = (Table::new("confirmed by", options), options.get("seconds")?);
    table.measure("1 of 1 replica", |spec| measure(spec, 1, seconds))?;
    table.measure("1 of 2 replicas", |spec| measure(spec, 2, seconds))
}

fn measure(spec: &Spec, replicas: usize, seconds: u64) -> Result<Rows> {
    let spec = spec.with(if spec.is_ours() { "--min-replicas-to-ack 1" } else { "" });
    let nodes = form(&[vec![&spec], vec![&spec.on(Core::Client); replicas]].concat(), 1)?;
    // A replica counts only after its first acknowledgement.
    thread::sleep(WARM_UP);
    let holds_replies = spec.directives.iter().any(|word| word == "--min-replicas-to-ack");
    let mut load = Load::start(&nodes[0], !holds_replies)?;
    load.run_for(WARM_UP)?;
    let cpu_before_s = nodes[0].cpu_seconds()?;
    let writes = load.run_for(Duration::from_secs(seconds))? as f64;
    let cpu_us = (nodes[0].cpu_seconds()? - cpu_before_s) * 1e6;
    Ok(vec![
        ("writes per second", writes / seconds as f64),
        ("primary's processor time per write, µs", cpu_us / writes),
    ])
}
