//! Writes that a replica must confirm. Each client waits for its reply before it writes again. The
//! primary has its own core. The replicas share the other core with the clients.

use std::io::{ErrorKind, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::common::resp::encode;
use crate::common::{CLIENT_CORE, Result, Server, Spec, cluster, run_as_client};
use crate::measure::Rows;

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

pub fn measure(spec: &Spec, replicas: usize, seconds: u64) -> Result<Rows> {
    let mut nodes = vec![spec.launch()?];
    for _ in 0..replicas {
        nodes.push(Spec { core: CLIENT_CORE, ..spec.clone() }.launch()?);
    }
    cluster::form(&nodes, 1)?;
    run_as_client()?;
    // A replica counts only after its first acknowledgement.
    thread::sleep(WARM_UP);
    let holds_replies = spec.options.iter().any(|word| word == "--min-replicas-to-ack");
    let mut load = Load::start(&nodes[0], !holds_replies)?;
    load.run_for(WARM_UP)?;
    let cpu_before_s = nodes[0].cpu_seconds()?;
    let writes = load.run_for(Duration::from_secs(seconds))? as f64;
    let cpu_us = (nodes[0].cpu_seconds()? - cpu_before_s) * 1e6;
    Ok(vec![
        ("writes per second", writes / seconds as f64, ""),
        ("primary's processor time per write", cpu_us / writes, "µs"),
    ])
}
