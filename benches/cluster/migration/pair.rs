//! A cluster of two primaries, and the move of slots from one to the other.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use bench::{Core, Result, Server, Spec};
use harness::Client;
use harness::router::slot_of;

use crate::forming::form;

pub const MOVING: Range<u16> = 0..4096;
/// The other slots of the source.
pub const STAYING: Range<u16> = 4096..8192;

const LOOK_EVERY: Duration = Duration::from_millis(2);
const MOVE_TIMEOUT: Duration = Duration::from_secs(300);
/// The source is still freeing keys while its memory shrinks by this much in each step.
const FREED_BYTES_MIN: u64 = 1 << 20;
const FREEING_STEP: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub enum Grammar {
    /// The source gets the commands.
    Valkey,
    /// The target gets the commands.
    Redis,
}

impl Grammar {
    fn status_command(self) -> &'static [&'static str] {
        match self {
            Grammar::Valkey => &["CLUSTER", "GETSLOTMIGRATIONS"],
            Grammar::Redis => &["CLUSTER", "MIGRATION", "STATUS", "ALL"],
        }
    }
}

pub struct Pair {
    pub source: Server,
    pub target: Server,
    /// `None` if the servers can't move slots atomically.
    pub grammar: Option<Grammar>,
}

/// Returns the names with this prefix that belong to `slots`. The names have no hash tags.
pub fn names(prefix: &str, slots: Range<u16>) -> impl Iterator<Item = String> {
    let all = (0u64..).map(move |number| format!("{prefix}:{number:09}"));
    all.filter(move |name| slots.contains(&slot_of(name)))
}

impl Pair {
    /// Chooses the first of `grammars` that the server has.
    pub fn form(spec: &Spec, grammars: [Grammar; 2]) -> Result<Pair> {
        // A node that MIGRATE stops for many seconds must not count as failed. A child process
        // inherits the core of its server, and would have to share it.
        let mut nodes = form(&[&spec.with("--cluster-node-timeout 120000").on(Core::Any); 2], 2)?;
        let (target, source) = (nodes.remove(1), nodes.remove(0));
        let mut client = source.client()?;
        let grammar = grammars.into_iter().find(|it| client.query(it.status_command()).is_ok());
        Ok(Pair { source, target, grammar })
    }

    /// Moves the slots [`MOVING`]. Returns the time from the command until the target serves them.
    pub fn move_slots(&self) -> Result<Duration> {
        let grammar = self.grammar.ok_or("no command moves slots")?;
        let mut target = self.target.client()?;
        let (first, last) = (MOVING.start, MOVING.end - 1);
        let (mut leader, command) = match grammar {
            Grammar::Valkey => {
                let id = target.query(&["CLUSTER", "MYID"])?.text();
                let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {id}");
                (self.source.client()?, command)
            }
            Grammar::Redis => {
                (self.target.client()?, format!("CLUSTER MIGRATION IMPORT {first} {last}"))
            }
        };
        let edges = [first, last].map(|slot| names("edge", slot..slot + 1).next());
        let started = Instant::now();
        leader.query_line(&command)?;
        for look in 1.. {
            if edges.iter().flatten().all(|key| target.query(&["EXISTS", key]).is_ok()) {
                break;
            }
            if look % 100 == 0 {
                check_status(&mut leader, grammar, started)?;
            }
            thread::sleep(LOOK_EVERY);
        }
        Ok(started.elapsed())
    }

    /// Waits until the source's memory no longer shrinks. Freeing the keys may delay clients, too.
    pub fn wait_until_freed(&self) -> Result<()> {
        let (mut source, mut least) = (self.source.client()?, u64::MAX);
        loop {
            let used: u64 = source.info("memory", "used_memory")?.parse()?;
            if used + FREED_BYTES_MIN > least {
                return Ok(());
            }
            least = used;
            thread::sleep(FREEING_STEP);
        }
    }
}

fn check_status(leader: &mut Client, grammar: Grammar, started: Instant) -> Result<()> {
    let status = leader.query(grammar.status_command())?.to_string();
    if status.contains("\"failed\"") || started.elapsed() > MOVE_TIMEOUT {
        return Err(format!("the slots have not moved: {status}").into());
    }
    Ok(())
}
