//! `--cluster backup`. The snapshots go to the disk as they arrive, each in a thread of its own,
//! because a primary keeps copies of changed keys until its snapshot is read.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use base::io::clock;
use base::io::worker::Thread;
use base::limits::SLOTS;
use base::text::hex;
use node::replication::{Frame, Framing};
use sha2::{Digest, Sha256};

use super::connection::{Address, Connection, field};
use super::folder::{Draft, Series, snapshot_path};
use super::manifest::{Item, Manifest};
use super::moment::Primaries;
use super::snapshot::check_coverage;
use super::{Error, Result, at};
use crate::cli::link::lost;
use crate::cli::options::Options;
use crate::cli::value::Value;

const DEFAULT_WAIT: Duration = Duration::from_secs(600);
/// Must be shorter than the reservation of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An attempt that has paused writes is repeated after this time, which doubles each time.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// The longest chain of replicas that leads to a primary.
const HOPS_MAX: usize = 8;

pub(super) fn run(options: &Options, folder: &Path) -> Result<String> {
    // A wrong address is not worth any wait.
    Connection::first(options)?.is_cluster()?;
    let series = options.backup.keep.map(|keep| Series::open(folder, keep)).transpose()?;
    let folder = series.as_ref().map_or_else(|| folder.to_owned(), Series::next_folder);
    let draft = Draft::create(&folder)?;
    let manifest = save_patiently(options, &draft)?;
    draft.commit(&manifest)?;
    if let Some(series) = series {
        series.prune()?;
    }
    let (shards, items) = (manifest.sha256.len(), manifest.items.len());
    Ok(format!("Saved {} (shards: {shards}, shared items: {items}).", folder.display()))
}

fn save_patiently(options: &Options, draft: &Draft<'_>) -> Result<Manifest> {
    let (started, wait) = (clock::instant(), options.backup.wait.unwrap_or(DEFAULT_WAIT));
    let (mut backoff, mut last_reason) = (FIRST_BACKOFF, String::new());
    loop {
        let mut delay = POLL_INTERVAL;
        let saved = prepare(options).and_then(|(primaries, items)| {
            (delay, backoff) = (backoff, backoff * 2);
            draft.clear()?;
            Ok(Manifest { sha256: download_all(primaries.begin()?, draft.folder)?, items })
        });
        match saved {
            Err(Error::Transient(reason)) if clock::instant() - started + delay < wait => {
                if reason != last_reason {
                    eprintln!("Waiting: {reason}");
                }
                last_reason = reason;
                clock::sleep(delay);
            }
            ended => return ended,
        }
    }
}

fn prepare(options: &Options) -> Result<(Primaries, Vec<Item>)> {
    let mut first = Connection::first(options)?;
    let addresses = match first.is_cluster()? {
        true => owners_of_slots(&mut first)?,
        false => vec![primary_of(first, options)?],
    };
    let primaries = Primaries::prepare(options, &addresses)?;
    // Each change of a shared item begins at the owner of slot 0.
    Ok((primaries, shared_items(&mut Connection::open(options, addresses[0].clone())?)?))
}

/// The primaries in the order of their first slots.
fn owners_of_slots(node: &mut Connection) -> Result<Vec<Address>> {
    let parse = |range: &Value| {
        let [first, last, owner, ..] = range.items() else { return None };
        let [host, port, ..] = owner.items() else { return None };
        let number = |value: &Value| value.text().parse::<u16>().ok();
        Some((number(first)?..=number(last)?, host.text(), number(port)?))
    };
    let (mut owners, mut slots) = (Vec::new(), BTreeSet::new());
    for (range, host, port) in node.ask("CLUSTER SLOTS")?.items().iter().filter_map(parse) {
        // A node that does not know its own address leaves the host out.
        let owner = (if host.is_empty() { node.address.0.clone() } else { host }, port);
        if !owners.contains(&owner) {
            owners.push(owner);
        }
        slots.extend(range);
    }
    if slots.len() == SLOTS { Ok(owners) } else { Err(node.transient("Some slots have no owner")) }
}

fn primary_of(mut node: Connection, options: &Options) -> Result<Address> {
    for _ in 0..HOPS_MAX {
        let info = node.ask("INFO replication")?.text();
        if field(&info, "role") == "master" {
            return Ok(node.address);
        }
        let Ok(port @ 1..) = field(&info, "master_port").parse::<u16>() else { break };
        node = Connection::open(options, (field(&info, "master_host").to_owned(), port))?;
    }
    Err(node.transient("The node knows no primary"))
}

fn shared_items(node: &mut Connection) -> Result<Vec<Item>> {
    let unknown = ["ERR unknown", "cluster support disabled"];
    let list = match node.ask("CLUSTER SHARED LIST") {
        Err(error) if unknown.iter().any(|it| error.words().contains(it)) => return Ok(Vec::new()),
        reply => reply?,
    };
    let parse = |map: &Value| {
        let get = |name| map.items().chunks_exact(2).find(|pair| pair[0].text() == name);
        let (name, value) = (get("name")?[1].bytes()?, get("value")?[1].bytes());
        Some(Item { name: name.to_vec(), value: value.map(<[u8]>::to_vec) })
    };
    let items: Option<Vec<Item>> = list.items().iter().map(parse).collect();
    let mut items = items.ok_or_else(|| node.fatal("Unexpected reply to CLUSTER SHARED LIST"))?;
    items.retain(|item| item.kind().is_some());
    Ok(items)
}

/// Returns the checksums of the files.
fn download_all(streams: Vec<Connection>, folder: &Path) -> Result<Vec<String>> {
    let paths = Vec::from_iter((0..streams.len()).map(|shard| snapshot_path(folder, shard)));
    let threads = streams.into_iter().zip(paths.clone()).map(|(node, path)| {
        Thread::named("backup").run(move || download(node, &path)).map_err(at(folder))
    });
    // No thread may write after an error, so all of them are joined first.
    let ended = Vec::from_iter(Vec::from_iter(threads).into_iter().map(|thread| thread?.join()));
    let checksums = ended.into_iter().collect::<Result<_>>()?;
    check_coverage(&paths)?;
    Ok(checksums)
}

fn download(mut node: Connection, path: &Path) -> Result<String> {
    let mut file = File::create_new(path).map_err(at(path))?;
    let (mut framing, mut digest) = (Framing::Header, Sha256::new());
    loop {
        let mut rest = node.link.outgoing.input();
        while let Some(frame) = framing.next(&mut rest).map_err(|why| node.transient(why))? {
            match frame {
                Frame::Begin(_) => {}
                Frame::Data(bytes) => {
                    digest.update(bytes);
                    file.write_all(bytes).map_err(at(path))?;
                }
                Frame::End => {
                    file.sync_all().map_err(at(path))?;
                    return Ok(hex(&digest.finalize()));
                }
            }
        }
        let used = node.link.outgoing.input().len() - rest.len();
        node.link.outgoing.consume(used);
        node.link.read_more().map_err(|error| node.transient(lost(error)))?;
    }
}
