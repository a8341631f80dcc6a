//! An operator enables and disables the AOF of a single node, and mixes that with saves and
//! rewrites, until the node crashes. Whichever file is newer, a start with `appendonly yes` must
//! succeed and find every write that the node has reported as durable. `persistence::aof::outdated`
//! describes the protocol under test.

use base::io::simulated::{self, Crash};
use base::rng::Rng;

use super::plan::pick;
use super::{Connection, Reply, Simulation, address, for_each_seed, ms, sleep};

/// How often a node crashes and restarts in one run.
const CRASHES: usize = 4;
/// The most requests between two crashes.
const REQUESTS_MAX: u64 = 60;
/// The crash comes before one of this many writes to a socket or to the disk, or else at the end.
const EFFECTS_MAX: u64 = 400;

/// Appends the numbers from 0 to a list, and keeps track of how many of them must survive.
struct Operator {
    client: Connection,
    /// The length of the list.
    written: usize,
    durable: usize,
    /// The length of the list when the running background save began.
    saving: Option<usize>,
    /// The length of the list when the running rewrite began.
    rewriting: Option<usize>,
}

impl Operator {
    /// Sends random requests until the node is gone. Returns how many elements are durable.
    async fn work(length: usize, mut rng: Rng) -> usize {
        let Ok(client) = Connection::open(address(0), ms(5000)).await else { return length };
        let mut operator =
            Operator { client, written: length, durable: length, saving: None, rewriting: None };

        for _ in 0..rng.below(REQUESTS_MAX) {
            if operator.step(&mut rng).await.is_err() {
                break;
            }
        }
        operator.durable
    }

    async fn step(&mut self, rng: &mut Rng) -> std::io::Result<()> {
        match rng.below(10) {
            0 => _ = self.client.call("CONFIG SET appendonly yes").await?,
            1 | 2 => {
                // Disabling the AOF cancels a rewrite.
                self.rewriting = None;
                self.client.call("CONFIG SET appendonly no").await?;
            }
            3 => {
                if !self.client.call("SAVE").await?.is_error() {
                    self.durable = self.written;
                }
                // So does a save that overtakes it.
                self.rewriting = None;
            }
            4 => {
                if !self.client.call("BGSAVE").await?.is_error() {
                    self.saving = Some(self.written);
                }
            }
            5 => {
                if self.client.call("BGREWRITEAOF").await?.to_string().ends_with("started") {
                    self.rewriting = Some(self.written);
                }
            }
            6 => sleep(ms(rng.below(200))).await,
            _ => {
                let reply = self.client.call(&format!("RPUSH list {}", self.written)).await?;
                self.written += 1;
                assert_eq!(reply, Reply::Integer(self.written as i64));
            }
        }
        self.observe_progress().await
    }

    /// Raises `durable` by what a monitoring tool would conclude from INFO.
    async fn observe_progress(&mut self) -> std::io::Result<()> {
        let info = self.client.call("INFO persistence").await?;
        let is_rewriting = info.field("aof_rewrite_in_progress") == "1"
            || info.field("aof_rewrite_scheduled") == "1";

        if info.field("rdb_bgsave_in_progress") == "0"
            && let Some(saved) = self.saving.take()
        {
            assert_eq!(info.field("rdb_last_bgsave_status"), "ok");
            self.durable = self.durable.max(saved);
        }
        if !is_rewriting && let Some(rewritten) = self.rewriting.take() {
            assert_eq!(info.field("aof_last_bgrewrite_status"), "ok");
            self.durable = self.durable.max(rewritten);
        }
        if !is_rewriting && info.field("aof_enabled") == "1" {
            self.durable = self.written;
        }
        Ok(())
    }
}

#[test]
fn a_start_finds_the_durable_writes_in_whichever_file_has_them() {
    for_each_seed(0..60, |seed| {
        let mut rng = Rng::seeded(!seed);
        let simulation = Simulation::new(seed);
        simulation.start_and_load(simulation.add("appendonly yes\nappendfsync always"));

        let mut length = 0;
        for _ in 0..CRASHES {
            let crash = pick(&mut rng, &[Crash::Kill, Crash::PowerLoss]);
            let worker_lag = ms(pick(&mut rng, &[0, 3, 30]));
            let effects = rng.below(EFFECTS_MAX);
            simulated::host(0, |host| {
                host.worker_lag = worker_lag;
                host.crashes_after = Some((effects, crash));
            });
            let durable = simulation.block_on(Operator::work(length, Rng::seeded(rng.next_u64())));

            simulated::host(0, |host| host.crashes_after = None);
            simulated::crash(0, crash);
            simulation.run_until("the end of the process", ms(5000), || simulation.has_ended(0));
            simulation.start_and_load(0);

            let list = simulation.call(0, "LRANGE list 0 -1");
            let found = Vec::from_iter(list.elements().iter().map(ToString::to_string));
            length = found.len();
            assert!(length >= durable, "{length} of {durable} durable writes are there");
            assert_eq!(found, Vec::from_iter((0..length).map(|number| number.to_string())));
        }
    });
}
