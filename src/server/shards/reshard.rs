//! Divides the existing data among another number of shards, before the server accepts clients.
//!
//! The first start, the import of a single node's files, a new number of shards and the merge back
//! into a single node are all the same procedure. The *sources* load the old files as in any start,
//! but without clients and without eviction. Each key is then written to the RDB file of its new
//! owner. Unlike a live slot migration, this holds no key in memory twice, and its safety does not
//! depend on the persistence settings. `directory` makes the switch to the new files atomic.

use std::io::{self, BufWriter};
use std::path::Path;
use std::time::Duration;

use base::alloc;
use base::io::clock;
use base::io::disk::{File, Replacement};
use cluster::shared::{ItemText, ItemValue, ItemVersion, SharedItems};
use node::aof::{Aof, NewestFile};
use node::config::version::{REDIS_VERSION, VERSION};
use node::config::{Config, MaxMemory, NodePurpose, Supervised};
use node::core::Core;
use node::core::value_limits::load_options;
use node::migration::libraries;
use node::shards::{owner_of, slots_of};
use node::{module, snapshot};
use storage::keyspace::Sharding;
use storage::rdb::ReadLimits;
use storage::rdb::reader::{RdbItem, RdbReader};
use storage::rdb::writer::{FileExtras, FileFormat, FileOptions, RecordWriter};

use super::directory::{DataDirectory, Layout, NODES_FILE, failed, write_file};
use super::{create_nodes, placeholder};
use crate::Node;
use crate::bus::shared_file;

const WRITE_BUFFER_BYTES: usize = 256 << 10;
/// The number of keys between two progress lines in the log.
const PROGRESS_KEYS: u64 = 1_000_000;
const IDLE_WAIT: Duration = Duration::from_millis(2);
/// How long loaded shards may take to agree on their function libraries and index definitions.
const AGREEMENT_MS: u64 = 120_000;

/// Makes the directory hold the data of `count` shards, or of a single node if that is 1.
pub(super) fn prepare(directory: &DataDirectory, count: usize) -> io::Result<Layout> {
    let old = directory.settle()?;
    let mut new = Layout::new(count, &directory.config);
    let is_empty = old.is_none() && directory.single_node_files().is_empty();
    match &old {
        None if count == 1 => return Ok(new),
        Some(old) if old.shards == count && old.cluster_databases == new.cluster_databases => {
            return Ok(old.clone());
        }
        Some(old) => directory.refuse_links(old)?,
        None => {}
    }

    let _placeholder = if is_empty { None } else { Some(placeholder::start(&directory.config)?) };
    match &old {
        Some(old) => log::info!("Resharding from {} to {count} shards.", old.shards),
        None if is_empty => log::info!("Creating {count} shards."),
        None => {
            log::info!("Resharding the data of a single node into {count} shards.");
            new.move_imported_to = Some(format!("before-shards-{}", clock::unix_ms()));
        }
    }

    let started_ms = clock::now_ms();
    let sources = load_sources(directory, old.as_ref())?;
    let written = write_shards(directory, &new, &sources);
    drop(sources);
    alloc::purge();

    // After a failure, settling frees the disk space of the incomplete files.
    let committed = written.and_then(|()| directory.commit_new(&new));
    committed.and(directory.settle())?;
    if !is_empty {
        let seconds = (clock::now_ms() - started_ms) as f64 / 1e3;
        log::info!("Resharding: done in {seconds:.3} seconds.");
    }
    Ok(new)
}

/// Loads the shards of `layout`, or else the files of a single node. Returns the stopped nodes.
fn load_sources(directory: &DataDirectory, layout: Option<&Layout>) -> io::Result<Vec<Node>> {
    let mut config = Config {
        maxmemory: MaxMemory::Bytes(0),
        save: Vec::new(),
        auto_aof_rewrite_percentage: 0,
        build_indexes: false,
        activedefrag: false,
        supervised: Supervised::No,
        ..directory.config.clone()
    };
    config.startup.purpose = NodePurpose::ReshardingSource;

    let mut nodes = if let Some(layout) = layout {
        directory.refuse_other_aofs(layout)?;
        let has_aof = directory.has_aof(layout) && !directory.has_newer_snapshots(layout);
        if has_aof && !config.appendonly {
            return Err(io::Error::other(
                "The shards have AOFs, which a resharding with 'appendonly no' would delete \
                 unread. If the AOF was off when the server last ran, they are outdated: move them \
                 away. Otherwise start with 'appendonly yes', which discards the RDB files.",
            ));
        }
        config.appendonly = has_aof;
        config.cluster_databases = layout.cluster_databases;
        create_nodes(config, directory, layout, &[])?.1
    } else {
        let has_aof = Aof::has_files(&config)? && NewestFile::of(&config) != NewestFile::Rdb;
        if has_aof && !config.appendonly {
            return Err(io::Error::other(
                "The directory has an AOF, which an import with 'appendonly no' would leave out. \
                 Move it away if it is outdated, or else start with 'appendonly yes'.",
            ));
        }
        config.appendonly = has_aof;
        vec![Node::bind(config)?]
    };

    run_until_loaded(&mut nodes)?;
    for node in &mut nodes {
        if node.core.change_feed.is_standby() {
            return Err(io::Error::other(
                "A standby can't be resharded. Promote it first, or start with an empty directory.",
            ));
        }
        module::follow_shared_items(&mut node.core);
        node.stop_without_saving()?;
    }
    Ok(nodes)
}

/// Runs the event loops of all nodes in turn on this thread.
fn run_until_loaded(nodes: &mut [Node]) -> io::Result<()> {
    for node in nodes.iter_mut() {
        let _prefix = node.enter_log();
        node.start()?;
    }

    let mut loading_ms = clock::now_ms();
    while !nodes.iter().all(|node| is_complete(&node.core, &nodes[0].core)) {
        if nodes.iter().any(|node| node.core.is_loading()) {
            loading_ms = clock::now_ms();
        } else if clock::now_ms() - loading_ms > AGREEMENT_MS {
            return Err(io::Error::other(
                "The old shards have not become ready. Is the disk full?",
            ));
        } else {
            clock::sleep(IDLE_WAIT);
        }

        for node in nodes.iter_mut() {
            let _prefix = node.enter_log();
            node.turn(Duration::ZERO)?;
            if !node.core.lifecycle.is_serving() {
                return Err(io::Error::other("The old files could not be loaded completely."));
            }
        }
    }
    Ok(())
}

/// Whether a node has all its keys, and the same libraries and definitions as `first`. After a
/// crash, the cluster-wide items can be newer than the data files, and can differ among the shards.
fn is_complete(core: &Core, first: &Core) -> bool {
    let Some((cluster, first)) = core.cluster.as_ref().zip(first.cluster.as_ref()) else {
        return !core.is_loading();
    };

    let shared = cluster.shared();
    let lacks_library =
        shared.items().in_force().any(|item| libraries::differs(item, &core.scripts));
    crate::event_loop::shard::serves_own_slots(core)
        && shared.digest() == first.shared().digest()
        && !shared.is_behind(cluster.nodes())
        && !lacks_library
}

/// Writes, fsyncs and verifies all files of the new layout.
fn write_shards(directory: &DataDirectory, layout: &Layout, sources: &[Node]) -> io::Result<()> {
    let first = &*sources[0].core;
    let targets = directory.begin_new(layout)?;
    if layout.shards > 1 {
        let items = definition_items(first)?;
        for (index, config) in targets.iter().enumerate() {
            let path = config.path(NODES_FILE.as_bytes());
            write_file(&path, nodes_conf(layout, index).as_bytes())?;
            shared_file::create(&path, &items.to_file(layout.node_id(index)))?;
        }
    }

    let mut files = Vec::new();
    for config in &targets {
        files.push(Replacement::create(config.path(b"temp-reshard.rdb"))?);
    }
    let counts = write_keys(&files, layout, sources).map_err(failed("write", files[0].path()))?;

    let limits = load_options(first).limits;
    for (index, (file, config)) in files.into_iter().zip(&targets).enumerate() {
        let path = config.path(&config.dbfilename);
        file.commit(&path).map_err(io::Error::from).map_err(failed("write", &path))?;
        verify(&path, counts[index], limits).map_err(failed("verify", &path))?;
        if counts[index] > 0 {
            log::info!("Resharding: verified the {} keys of shard {index}.", counts[index]);
        }
    }
    Ok(())
}

/// Writes an RDB file for each new shard, and returns their numbers of keys.
fn write_keys(files: &[Replacement], layout: &Layout, sources: &[Node]) -> io::Result<Vec<u64>> {
    let first = &*sources[0].core;
    let keyspaces = Vec::from_iter(sources.iter().map(|node| &node.core.keyspace));
    let sharded_dbs = if layout.shards > 1 { Some(layout.cluster_databases) } else { None };
    let functions = first.scripts.library_texts();
    let mut writers = Vec::new();
    for file in files {
        let file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file.file());
        let options = file_options(&first.config);
        writers.push(RecordWriter::begin(file, options, &keyspaces, sharded_dbs, &functions));
    }

    let sharding = Sharding::new(layout.cluster_databases as usize);
    let total: u64 = keyspaces.iter().map(|keyspace| keyspace.total_keys()).sum();
    let mut counts = vec![0; layout.shards];
    let mut written = 0;
    for db in 0..first.keyspace.databases() {
        for (record, used) in keyspaces.iter().flat_map(|keyspace| keyspace.iter_with_access(db)) {
            let owner = owner_of(sharding.slot_of(db, record.key()), layout.shards);
            writers[owner].write(db, record, used)?;
            counts[owner] += 1;
            written += 1;
            if written % PROGRESS_KEYS == 0 || written == total {
                log::info!("Resharding: wrote {written} of {total} keys.");
            }
        }
    }
    assert_eq!(written, total, "the sources have no hidden keys");

    let definitions = definition_fields(first);
    for writer in writers {
        writer.finish(&definitions)?;
    }
    Ok(counts)
}

fn file_options(config: &Config) -> FileOptions {
    FileOptions {
        form: FileFormat::Rdb { is_base: false, dialect: snapshot::file_dialect(config) },
        compress: config.rdbcompression,
        checksum: true,
        redis_version: REDIS_VERSION,
        own_version: VERSION,
        created_s: clock::unix_ms() / 1000,
        used_memory: 0,
        position: None,
        has_keys: true,
        shard_entries: Vec::new(),
        divisor: 1,
    }
}

/// Reads a file back, and checks its checksum and its number of keys.
fn verify(path: &Path, expected_keys: u64, limits: ReadLimits) -> io::Result<()> {
    let mut reader = RdbReader::new(File::open(path)?, true, limits).map_err(io::Error::other)?;
    let mut keys = 0;
    loop {
        match reader.next_item().map_err(io::Error::other)? {
            RdbItem::Key(_) => keys += 1,
            RdbItem::End(_) if keys == expected_keys => return Ok(()),
            RdbItem::End(_) => {
                return Err(io::Error::other(format!("it has {keys} of {expected_keys} keys")));
            }
            _ => {}
        }
    }
}

/// The AUX fields that define the indexes. Their contents are rebuilt for the new set of keys.
fn definition_fields(core: &Core) -> Vec<(&'static str, Vec<u8>)> {
    let mut extras = FileExtras::default();
    for index in core.indexes.iter() {
        index.save(&mut extras);
    }

    let is_definition = |(name, value): &(&str, Vec<u8>)| {
        module::index_hooks().any(|hooks| (hooks.read_definition)(name.as_bytes(), value).is_some())
    };
    extras.fields.into_iter().flatten().filter(is_definition).collect()
}

/// The definitions of the indexes as cluster-wide items, without which a shard would drop them.
fn definition_items(core: &Core) -> io::Result<SharedItems> {
    let definitions = core.indexes.iter().flat_map(|index| index.definitions());
    let values = definitions
        .map(|definition| (definition.item, ItemValue::Set(ItemText(definition.text.to_vec()))));

    let mut items = SharedItems::default();
    let version = ItemVersion { epoch: 0, number: clock::unix_ms() };
    items.write(values.collect(), version, |_| false, 0).map_err(io::Error::other)?;
    Ok(items)
}

/// The nodes.conf of a complete cluster. The ports are placeholders, which every start replaces.
fn nodes_conf(layout: &Layout, own_index: usize) -> String {
    let mut text = String::new();
    for index in 0..layout.shards {
        let id = layout.node_id(index);
        let flags = if index == own_index { "myself,master" } else { "master" };
        let epoch = index + 1;
        let slots = slots_of(index, layout.shards);
        text += &format!(
            "{id} 127.0.0.1:{epoch}@{epoch},,shard-id={id} {flags} - 0 0 {epoch} connected {}-{}\n",
            slots.start,
            slots.end - 1
        );
    }
    text + &format!("vars currentEpoch {} lastVoteEpoch 0\n", layout.shards)
}
