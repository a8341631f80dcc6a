//! A workload that detects lost writes and measures downtime. One client appends increasing numbers
//! to a list, and sends each number only once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use harness::resp::{Reply, encode};
use harness::{Client, router};

use super::wait::{StopFlag, now};

const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// What the writer has seen so far. All times are on the clock of [`now`].
#[derive(Default)]
pub struct WriteLog {
    /// Each acknowledged number, and when its reply arrived.
    pub acknowledged: Vec<(u64, Duration)>,
    /// The text of each error reply.
    pub errors: Vec<String>,
    /// The server of the current connection, and the time of its first acknowledgement.
    pub connection: Option<(SocketAddr, Duration)>,
}

impl WriteLog {
    /// Returns the acknowledged numbers.
    pub fn numbers(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|&(number, _)| number).collect()
    }

    /// Returns the gaps between consecutive acknowledgements, counting only time after `start`.
    pub fn gaps_since(&self, start: Duration) -> impl Iterator<Item = Duration> {
        self.acknowledged.windows(2).map(move |pair| pair[1].1.saturating_sub(pair[0].1.max(start)))
    }
}

#[derive(Default)]
struct Shared {
    log: Mutex<WriteLog>,
    stop: StopFlag,
}

impl Shared {
    fn log(&self) -> MutexGuard<'_, WriteLog> {
        self.log.lock().expect("the writer does not panic")
    }
}

/// The thread of the client. Dropping this value stops it.
pub struct SequenceWriter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl SequenceWriter {
    /// Starts appending to the list `key`. The writer keeps its connection until an error or a
    /// timeout, and then calls `choose_server` for the next address to try.
    pub fn start(
        key: &'static str,
        timeout: Duration,
        mut choose_server: impl FnMut() -> Result<SocketAddr> + Send + 'static,
    ) -> SequenceWriter {
        let shared = Arc::new(Shared::default());
        let mut task = WriterTask { shared: shared.clone(), key, timeout, next_number: 0 };

        let thread = thread::spawn(move || {
            while !task.shared.stop.is_set() {
                // Connection errors are expected during a fault. They show as gaps in the log.
                let _ = choose_server().and_then(|address| task.write_to(address));
                task.shared.log().connection = None;
                thread::sleep(WRITE_INTERVAL);
            }
        });
        SequenceWriter { shared, thread: Some(thread) }
    }

    /// Returns the log. The writer is blocked until the guard is dropped.
    pub fn log(&self) -> MutexGuard<'_, WriteLog> {
        self.shared.log()
    }

    /// Stops the writer, and waits for its last request to finish.
    pub fn stop(&mut self) {
        self.shared.stop.set();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the writer does not panic");
        }
    }
}

impl Drop for SequenceWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

struct WriterTask {
    shared: Arc<Shared>,
    key: &'static str,
    timeout: Duration,
    next_number: u64,
}

impl WriterTask {
    /// Writes on one connection until the first error.
    fn write_to(&mut self, address: SocketAddr) -> Result<()> {
        let mut client = router::connect(address, self.timeout)?;

        while !self.shared.stop.is_set() {
            let number = self.next_number;
            self.next_number += 1;

            client.try_send(&encode(&["RPUSH", self.key, &number.to_string()]))?;
            if let Reply::Error(error) = client.try_read()? {
                self.shared.log().errors.push(error);
                break;
            }

            let mut log = self.shared.log();
            log.acknowledged.push((number, now()));
            log.connection.get_or_insert((address, now()));
            drop(log);

            thread::sleep(WRITE_INTERVAL);
        }
        Ok(())
    }
}

/// Reads a list of numbers.
pub fn read_numbers(client: &mut Client, key: &str) -> Result<Vec<u64>> {
    let items = client.query(&["LRANGE", key, "0", "-1"])?.texts();
    Ok(items.iter().map(|item| item.parse()).collect::<Result<_, _>>()?)
}

/// Returns the acknowledged numbers that are missing from `stored`.
pub fn lost_numbers(acknowledged: &[u64], stored: &[u64]) -> Vec<u64> {
    let stored: BTreeSet<u64> = stored.iter().copied().collect();
    acknowledged.iter().copied().filter(|number| !stored.contains(number)).collect()
}

/// Returns how many items repeat an earlier one.
pub fn count_duplicates(numbers: &[u64]) -> usize {
    numbers.len() - numbers.iter().collect::<BTreeSet<_>>().len()
}
