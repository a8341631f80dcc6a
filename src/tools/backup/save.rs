//! `--cluster backup`. Each snapshot is streamed to the store by its own thread, because a primary
//! has to keep copies of modified keys until its snapshot has been read.

use std::path::Path;
use std::time::Duration;

use base::io::clock;
use base::io::worker::Thread;
use base::text::hex;
use persistence::replication::{SnapshotFrame, SnapshotFraming};
use sha2::{Digest, Sha256};

use super::directory::{BackupDraft, BackupSeries, snapshot_path};
use super::manifest::{Manifest, SharedItem};
use super::point_in_time::Primaries;
use super::snapshot::check_coverage;
use super::{Result, ToolError};
use crate::link::lost;
use crate::options::CliOptions;
use crate::store::Location;
use crate::tool::{NodeConnection, topology};
use crate::value::ReplyValue;

/// How long transient failures are retried without `--cluster-wait`.
const DEFAULT_WAIT: Duration = Duration::from_secs(600);
/// The delay before retrying an attempt that has not paused writes. It must be shorter than the
/// time for which a node honors `REPLCONF BACKUP RESERVE`, so that the next attempt renews it.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before retrying an attempt that has paused writes. It doubles with each retry.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) fn run(options: &CliOptions, path: &Path) -> Result<String> {
    let directory = &Location::parse(path)?;

    // Fail immediately, rather than retrying, if the address is wrong.
    NodeConnection::first(options)?.is_cluster()?;

    let series = options.backup.keep.map(|keep| BackupSeries::open(directory, keep)).transpose()?;
    let directory =
        series.as_ref().map_or_else(|| directory.to_owned(), BackupSeries::next_directory);
    let draft = BackupDraft::create(&directory)?;
    let manifest = save_with_retries(options, &draft)?;
    draft.commit(&manifest)?;
    report_completion(options);
    if let Some(series) = series {
        series.prune()?;
    }

    let shards = manifest.sha256.len();
    let items = manifest.items.len();
    Ok(format!("Saved {directory} (shards: {shards}, cluster-wide items: {items})."))
}

/// Updates the deployment's `backup_last_time`. The backup is valid even if this fails.
fn report_completion(options: &CliOptions) {
    let reported =
        NodeConnection::first(options).and_then(|mut node| node.ask("REPLCONF BACKUP DONE"));

    // Redis and Valkey refuse the option, which is no reason for a warning.
    match reported {
        Err(ToolError::Fatal(reason)) if !reason.contains("NOPERM") => {}
        Err(error) => eprintln!("Cannot update backup_last_time: {}", error.message()),
        Ok(_) => {}
    }
}

/// Downloads the snapshots into `draft`, retrying transient failures until the time is up.
fn save_with_retries(options: &CliOptions, draft: &BackupDraft<'_>) -> Result<Manifest> {
    let started = clock::instant();
    let wait = options.backup.wait.unwrap_or(DEFAULT_WAIT);
    let mut backoff = FIRST_BACKOFF;
    let mut last_reason = String::new();
    loop {
        let mut delay = POLL_INTERVAL;
        let saved = prepare(options).and_then(|(primaries, items)| {
            delay = backoff;
            backoff *= 2;
            draft.clear()?;
            Ok(Manifest { sha256: download_all(primaries.begin()?, draft.directory)?, items })
        });
        match saved {
            Err(ToolError::Transient(reason)) if clock::instant() - started + delay < wait => {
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

/// Connects to all primaries and fetches the cluster-wide items (users, directives and libraries).
/// This does not pause writes yet.
fn prepare(options: &CliOptions) -> Result<(Primaries, Vec<SharedItem>)> {
    let addresses = topology::primaries(NodeConnection::first(options)?, options)?;
    let primaries = Primaries::prepare(options, &addresses)?;

    // Every change to a cluster-wide item starts at the owner of slot 0, so it has the latest ones.
    let items = shared_items(&mut NodeConnection::open(options, addresses[0].clone())?)?;
    Ok((primaries, items))
}

/// Fetches the cluster-wide items worth restoring. A server without CLUSTER SHARED has none.
fn shared_items(node: &mut NodeConnection) -> Result<Vec<SharedItem>> {
    let unknown = ["ERR unknown", "cluster support disabled"];
    let list = match node.ask("CLUSTER SHARED LIST") {
        Err(error) if unknown.iter().any(|text| error.message().contains(text)) => {
            return Ok(Vec::new());
        }
        reply => reply?,
    };

    let parse = |map: &ReplyValue| {
        let get = |name| map.items().chunks_exact(2).find(|pair| pair[0].text() == name);
        let name = get("name")?[1].bytes()?;
        let value = get("value")?[1].bytes();
        Some(SharedItem { name: name.to_vec(), value: value.map(<[u8]>::to_vec) })
    };

    let items: Option<Vec<SharedItem>> = list.items().iter().map(parse).collect();
    let mut items = items.ok_or_else(|| node.fatal("Unexpected reply to CLUSTER SHARED LIST"))?;
    items.retain(|item| item.kind().is_some());
    Ok(items)
}

/// Downloads all snapshots in parallel, and returns the checksums of the files.
fn download_all(streams: Vec<NodeConnection>, directory: &Location) -> Result<Vec<String>> {
    let paths = Vec::from_iter((0..streams.len()).map(|shard| snapshot_path(directory, shard)));
    let threads = streams.into_iter().zip(paths.clone()).map(|(node, path)| {
        Thread::named("backup").run(move || download(node, &path)).map_err(directory.failed())
    });
    // Join all threads before returning an error, so that none of them keeps writing.
    let ended = Vec::from_iter(Vec::from_iter(threads).into_iter().map(|thread| thread?.join()));
    let checksums = ended.into_iter().collect::<Result<_>>()?;
    check_coverage(&paths)?;
    Ok(checksums)
}

/// Writes one snapshot durably to `path`. Returns its SHA-256 in hexadecimal.
fn download(mut node: NodeConnection, path: &Location) -> Result<String> {
    let mut file = path.upload()?;
    let mut framing = SnapshotFraming::Header;
    let mut digest = Sha256::new();
    loop {
        let mut rest = node.link.outgoing.input();
        while let Some(frame) = framing.next(&mut rest).map_err(|why| node.transient(why))? {
            match frame {
                SnapshotFrame::Begin(_) => {}
                SnapshotFrame::Data(bytes) => {
                    digest.update(bytes);
                    file.write(bytes)?;
                }
                SnapshotFrame::End => {
                    file.finish()?;
                    return Ok(hex(&digest.finalize()));
                }
            }
        }

        let used = node.link.outgoing.input().len() - rest.len();
        node.link.outgoing.consume(used);
        node.link.read_more().map_err(|error| node.transient(lost(error)))?;
    }
}
