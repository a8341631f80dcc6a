//! Keeps function libraries in sync across shards. A new shard copies them from another shard
//! (`protocol/libraries.rs`), and every shard applies those that are cluster-wide items
//! (`cluster/protocol/shared/`).
//!
//! A *cluster-wide item* is a named record, such as a function library, that the cluster
//! distributes to all of its nodes. Each change made here is also logged as a FUNCTION command, for
//! the replicas and the AOF.

use std::collections::BTreeMap;

use base::sort::CollectByInserting;
use cluster::LibraryTexts;
use cluster::shared::{Item, ItemKind, ItemValue, SharedItems};
use scripting::Scripts;
use scripting::libraries::{Libraries, RestorePolicy, name_of};
use storage::log::Log;
use storage::rdb::{WriteOptions, dump};

/// The names and source code of this node's libraries, to send to another shard.
pub fn texts_of(scripts: &Scripts) -> LibraryTexts {
    let libraries = scripts.libraries().into_iter().flat_map(Libraries::iter);
    libraries.map(|(name, library)| (name.into(), library.text[..].into())).collect()
}

/// The libraries in the other shard's last answer: their source code by name.
#[derive(Debug, Default)]
pub struct CopiedLibraries(BTreeMap<Box<[u8]>, Box<[u8]>>);

impl CopiedLibraries {
    /// Applies and logs the changes that the other shard has made since its last answer. A library
    /// that a client has loaded, replaced or deleted on this node is left alone.
    pub fn follow(&mut self, texts: &LibraryTexts, scripts: &mut Scripts, log: &mut Log) {
        let own: BTreeMap<_, _> = texts_of(scripts).into_iter().collect_by_inserting();
        let before = std::mem::replace(&mut self.0, texts.iter().cloned().collect_by_inserting());
        // Follow a library if this node still has the previously copied version, and the other
        // shard has changed it since.
        let follows =
            |name: &[u8]| own.get(name) == before.get(name) && own.get(name) != self.0.get(name);

        // Deletions come first, because a function may have moved to another library.
        for name in own.keys().filter(|name| !self.0.contains_key(*name) && follows(name)) {
            scripts.delete_library(name);
            log_change(log, &[b"FUNCTION", b"DELETE", name]);
        }

        for (name, text) in self.0.iter().filter(|(name, _)| follows(name)) {
            match scripts.load_library(text, true) {
                Ok(()) => log_change(log, &[b"FUNCTION", b"LOAD", b"REPLACE", text]),
                Err(error) => log::warn!(
                    "The library {} of another shard cannot be loaded: {error}",
                    name.escape_ascii()
                ),
            }
        }
    }
}

fn log_change(log: &mut Log, args: &[&[u8]]) {
    if log.is_wanted() {
        log.push(0, args.iter().copied());
    }
}

/// Whether a cluster-wide item describes a library that differs from this node's version.
pub fn differs(item: &Item, scripts: &Scripts) -> bool {
    let own = |name| scripts.libraries().and_then(|libraries| libraries.text(name));
    item.value != ItemValue::Forgotten
        && item.subject(ItemKind::Library).is_some_and(|name| own(name) != item.value.text())
}

/// Makes the function libraries match the cluster-wide items, and logs the changes. Returns true if
/// any library differed.
pub fn follow_items(shared: &mut SharedItems, scripts: &mut Scripts, log: &mut Log) -> bool {
    shared.has_checked_libraries = true;
    let items = shared.items().in_force().filter(|item| differs(item, scripts)).cloned();
    let (deleted, set): (Vec<_>, Vec<_>) = items.partition(|item| item.value == ItemValue::Deleted);

    for name in deleted.iter().filter_map(|item| item.subject(ItemKind::Library)) {
        log::info!("Deleting the library {} to match its cluster-wide item.", name.escape_ascii());
        scripts.delete_library(name);
        log_change(log, &[b"FUNCTION", b"DELETE", name]);
    }

    // If a function has moved between libraries, they can only be loaded together. If that fails,
    // load them one by one, so that one bad library does not block the others.
    let are_loaded = set.len() > 1 && load(&set, scripts, log).is_ok();
    for item in &set {
        let outcome =
            if are_loaded { Ok(()) } else { load(std::slice::from_ref(item), scripts, log) };
        shared.note_applied(&item.name, outcome);
    }
    !(deleted.is_empty() && set.is_empty())
}

/// Loads all of the libraries or none. No memory limit applies, since another node has accepted
/// them.
fn load(items: &[Item], scripts: &mut Scripts, log: &mut Log) -> Result<(), String> {
    let mut texts = Vec::new();
    for item in items {
        let text = item.value.text().unwrap_or_default();
        if ItemKind::Library.name(&name_of(text)?) != item.name {
            return Err("the code names another library".into());
        }
        texts.push(text.to_vec());
    }

    let mut libraries = scripts.take_libraries()?;
    libraries.limit_memory(None);
    let loaded = libraries.restore(&texts, RestorePolicy::Replace, false);
    scripts.put_libraries(libraries);
    loaded?;

    let mut payload = Vec::new();
    dump::write_libraries(&mut payload, texts.into_iter(), WriteOptions { compress: false });
    log_change(log, &[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]);
    Ok(())
}
