//! All servers load and save the same RDB file, which has values of many types.

use std::fs;
use std::path::{Path, PathBuf};

use bench::measure::timed;
use bench::{Options, Result, Rows, Spec, Subcommand, Table, rounds};
use tempfile::TempDir;

use crate::data::text;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "rdb",
    about: "Time to load and save a snapshot.",
    options: &[
        rounds("3"),
        ("mb N", "1024", "the size of the file; the first SERVER creates it, or else ours"),
        ("file PATH", "", "an existing file, instead of a new one"),
    ],
    run,
};

const FILE: &str = "dump.rdb";

fn run(options: &Options) -> Result {
    let compare = |file: PathBuf| Table::new("", options).measure("", |spec| measure(spec, &file));
    if options.has("file") {
        return compare(options.get("file")?);
    }
    let dir = generate(options.servers.get(1).unwrap_or(&options.servers[0]), options.get("mb")?)?;
    compare(dir.path().join(FILE))
}

/// Most commands create a small value. Some add to a large hash or list.
fn command(n: u64) -> String {
    let (key, big) = (format!("object:{n:010}"), n / 1_000_000);
    let many =
        |count, words: &dyn Fn(u64) -> String| Vec::from_iter((0..count).map(words)).join(" ");
    match n % 20 {
        0..6 => format!("SET {key} {}", text(n, 20 + (n % 180) as usize)),
        6..8 => format!("SET {key} {n}"),
        8 => format!("SET {key} {} PXAT 4102444800000", text(n, 10)),
        9 => format!("SET {key} {}", text(n, 4000)),
        10..14 => format!("HSET {key} {}", many(6, &|i| format!("field{i} {}", text(n + i, 24)))),
        14..16 => format!("RPUSH {key} {}", many(20, &|i| text(n + i, 16))),
        16 => format!("SADD {key} {}", many(16, &|i| (n * 7 + i * i).to_string())),
        17 => format!("SADD {key} {}", many(40, &|i| format!("member:{:08}", n * 31 + i))),
        18 => format!("HSET hash:{big} {}", many(20, &|i| format!("f{n}:{i} {}", text(n + i, 16)))),
        _ => format!("RPUSH list:{big} {}", many(20, &|i| text(n + i, 40))),
    }
}

fn megabytes(file: &Path) -> Result<f64> {
    Ok(fs::metadata(file)?.len() as f64 / 1e6)
}

fn generate(spec: &Spec, mb: f64) -> Result<TempDir> {
    let server = spec.start()?;
    let (mut client, mut sent, mut step) = (server.client()?, 0, 20_000);
    loop {
        client.load_lines(step, |i| command(sent + i))?;
        sent += step;
        client.query(&["SAVE"])?;
        let have = megabytes(&server.dir().join(FILE))?;
        if have >= mb {
            return Ok(server.into_dir());
        }
        // The number of commands for the missing megabytes, and a few more.
        step = ((mb / have - 1.0) * sent as f64 * 1.01) as u64 + 1000;
    }
}

fn measure(spec: &Spec, file: &Path) -> Result<Rows> {
    let dir = spec.new_dir()?;
    let copy = dir.path().join(FILE);
    fs::hard_link(file, &copy).or_else(|_| fs::copy(file, &copy).map(drop))?;
    let (server, load_s) = timed(|| spec.launch_in(dir))?;
    let load_cpu_s = server.cpu_seconds()?;
    let (_, save_s) = timed(|| Ok(server.client()?.query(&["SAVE"])?))?;
    Ok(vec![
        ("load, s", load_s),
        ("processor time of the load, s", load_cpu_s),
        ("save, s", save_s),
        ("processor time of the save, s", server.cpu_seconds()? - load_cpu_s),
        ("saved file, MB", megabytes(&copy)?),
    ])
}
