//! Moves one big value while a client of each node sends PING.

use std::io::Write;
use std::time::{Duration, Instant};

use bench::measure::probed;
use bench::{Result, Rows};
use harness::Client;
use harness::resp::encode_into;

use super::pair::{MOVING, Pair, names};

const STRING_BYTES: usize = 500_000_000;
const ELEMENTS: usize = 5_000_000;
const ELEMENTS_PER_COMMAND: usize = 100;

#[derive(Clone, Copy)]
pub enum Way {
    Atomic,
    Migrate,
}

#[derive(Clone, Copy)]
pub enum Kind {
    /// Random bytes.
    String,
    /// A string that compresses well.
    Text,
    Zset,
    Hash,
    List,
    Set,
}

impl Kind {
    /// The command that adds to a value, and the command that returns its size.
    fn commands(self) -> (&'static str, &'static str) {
        match self {
            Kind::String | Kind::Text => ("SET", "STRLEN"),
            Kind::Zset => ("ZADD", "ZCARD"),
            Kind::Hash => ("HSET", "HLEN"),
            Kind::List => ("RPUSH", "LLEN"),
            Kind::Set => ("SADD", "SCARD"),
        }
    }
}

fn noise(number: usize) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes())
}

/// Creates the value, and returns its size.
fn store(client: &mut Client, key: &str, kind: Kind, percent: usize) -> Result<usize> {
    let (add, _) = kind.commands();
    if let Kind::String | Kind::Text = kind {
        let size = STRING_BYTES / 100 * percent;
        let mut bytes = Vec::with_capacity(size + 64);
        while bytes.len() < size {
            let noise = noise(bytes.len());
            match kind {
                Kind::Text => write!(bytes, r#"{{"user":{},"state":"active"}},"#, noise >> 40)?,
                _ => bytes.extend(noise.to_le_bytes()),
            }
        }
        client.query(&[add.as_bytes(), key.as_bytes(), &bytes[..size]])?;
        return Ok(size);
    }
    let size = ELEMENTS / 100 * percent;
    client.load((size / ELEMENTS_PER_COMMAND) as u64, |command, out| {
        let mut args = vec![add.to_string(), key.to_string()];
        for element in (command as usize * ELEMENTS_PER_COMMAND..).take(ELEMENTS_PER_COMMAND) {
            let (name, number) = (format!("member:{element:09}"), noise(element) >> 24);
            match kind {
                Kind::Zset => args.extend([number.to_string(), name]),
                Kind::Hash => args.extend([name, number.to_string()]),
                _ => args.push(name),
            }
        }
        encode_into(out, &args);
    })?;
    Ok(size)
}

/// Moves the key as `redis-cli --cluster` does. Returns the duration of MIGRATE.
fn migrate(pair: &Pair, key: &str) -> Result<Duration> {
    let (mut source, mut target) = (pair.source.client()?, pair.target.client()?);
    let slot = source.query(&["CLUSTER", "KEYSLOT", key])?.int().to_string();
    let source_id = source.query(&["CLUSTER", "MYID"])?.text();
    let target_id = target.query(&["CLUSTER", "MYID"])?.text();
    target.query(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source_id])?;
    source.query(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target_id])?;
    let started = Instant::now();
    source.query(&["MIGRATE", "127.0.0.1", &pair.target.port.to_string(), key, "0", "300000"])?;
    let time = started.elapsed();
    for node in [&mut target, &mut source] {
        node.query(&["CLUSTER", "SETSLOT", &slot, "NODE", &target_id])?;
    }
    Ok(time)
}

pub fn measure(pair: &Pair, way: Way, kind: Kind, percent: usize) -> Result<Rows> {
    let key = &names("big", MOVING).next().ok_or("no name")?;
    let size = store(&mut pair.source.client()?, key, kind, percent)?;
    pair.source.settled_memory()?;
    let work = || {
        let time = match way {
            Way::Atomic => pair.move_slots()?,
            Way::Migrate => migrate(pair, key)?,
        };
        pair.wait_until_freed()?;
        Ok(time)
    };
    let ((time, at_target), at_source) =
        probed(&pair.source, "PING", || probed(&pair.target, "PING", work))?;
    let found = pair.target.client()?.query(&[kind.commands().1, key])?.int();
    if found != size as i64 {
        return Err(format!("the value has the size {found} instead of {size}").into());
    }
    Ok(vec![
        ("until the target serves, s", time.as_secs_f64()),
        ("longest PING at the source, ms", at_source.ms(1.0)),
        ("longest PING at the target, ms", at_target.ms(1.0)),
    ])
}
