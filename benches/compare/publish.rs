//! The pub/sub load of `compare`: one publisher, and many subscribers that read all messages.
//! Measures the server's processor time per delivered message.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Result, Server, resp};
use crate::loads::{self, Load, VALUE_BYTES};
use crate::{Plan, Sample, print_header, print_load, run_load, take_turns};

const RECEIVERS: u64 = 100;
const CHANNEL: &str = "news";
/// The longest wait for the last messages.
const PATIENCE: Duration = Duration::from_secs(60);

/// The subscribers of one server. Their threads end when the server stops.
struct Receivers {
    bytes: Arc<AtomicU64>,
}

impl Receivers {
    fn subscribe(server: &Server) -> Result<Self> {
        let bytes = Arc::new(AtomicU64::new(0));
        for _ in 0..RECEIVERS {
            let mut client = server.client()?;
            client.query(&["SUBSCRIBE", CHANNEL])?;
            let bytes = bytes.clone();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(n @ 1..) = client.input.read(&mut buffer) {
                    bytes.fetch_add(n as u64, Relaxed);
                }
            });
        }
        Ok(Receivers { bytes })
    }

    /// Waits until each subscriber has received `messages` messages.
    fn wait_for(&self, messages: u64) -> Result<()> {
        let length = resp::encode(&["message", CHANNEL, &"x".repeat(VALUE_BYTES)]).len() as u64;
        let expected = messages * RECEIVERS * length;
        let started = Instant::now();
        while self.bytes.load(Relaxed) < expected {
            if started.elapsed() > PATIENCE {
                return Err(format!("{CHANNEL}: messages are missing").into());
            }
            thread::sleep(Duration::from_micros(200));
        }
        self.bytes.store(0, Relaxed);
        Ok(())
    }
}

fn run(server: &Server, receivers: &Receivers, load: &Load, requests: u64) -> Result<Sample> {
    let (before, started) = (server.cpu_seconds()?, Instant::now());
    run_load(server, load, requests)?;
    receivers.wait_for(requests)?;
    let delivered = (requests * RECEIVERS) as f64;
    Ok(Sample {
        requests_per_s: delivered / started.elapsed().as_secs_f64(),
        cpu_us: (server.cpu_seconds()? - before) * 1e6 / delivered,
    })
}

/// Runs the selected loads and prints their results.
pub fn compare(plan: &Plan) -> Result<()> {
    let mut loads = [1, 16].map(|pipeline| loads::publish(pipeline, CHANNEL)).to_vec();
    loads.retain(|load| plan.wants(&load.name));
    if loads.is_empty() {
        return Ok(());
    }
    print_header(plan, &format!("to {RECEIVERS} clients"), "msg/s");
    for load in &loads {
        let start = |which: usize| {
            let server = plan.specs[which].start()?;
            Ok((Receivers::subscribe(&server)?, server))
        };
        let samples = take_turns(plan, plan.specs.len(), start, |_, (receivers, server)| {
            run(server, receivers, load, plan.requests(load))
        })?;
        print_load(plan, &load.name, &samples);
    }
    println!("µs: processor time of the server per message and receiver.");
    Ok(())
}
