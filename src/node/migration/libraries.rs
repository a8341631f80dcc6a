//! Gives a new shard the function libraries of another shard (`protocol/libraries.rs`), and
//! gives each shard those of the shared items (`cluster/protocol/shared/`).

use std::collections::BTreeMap;

use cluster::LibraryTexts;
use cluster::shared::{Item, Kind, Shared, Value};
use scripting::Scripts;
use scripting::libraries::{Libraries, Policy, name_of};
use storage::log::Log;
use storage::rdb::{WriteOptions, dump};

/// The libraries of this node, for another shard.
pub fn texts_of(scripts: &Scripts) -> LibraryTexts {
    let libraries = scripts.libraries().into_iter().flat_map(Libraries::iter);
    libraries.map(|(name, library)| (name.into(), library.text[..].into())).collect()
}

/// The texts that the other shard had in its last answer, by their names.
#[derive(Debug, Default)]
pub struct CopiedLibraries(BTreeMap<Box<[u8]>, Box<[u8]>>);

impl CopiedLibraries {
    /// Loads, replaces and deletes libraries as the other shard has since its last answer, and logs
    /// that. A library that a client has loaded, replaced or deleted on this node stays as it is.
    pub fn follow(&mut self, texts: &LibraryTexts, scripts: &mut Scripts, log: &mut Log) {
        let own: BTreeMap<_, _> = texts_of(scripts).into_iter().collect();
        let before = std::mem::replace(&mut self.0, texts.iter().cloned().collect());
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

/// Whether an item describes a library otherwise than this node has it.
pub fn differs(item: &Item, scripts: &Scripts) -> bool {
    let own = |name| scripts.libraries().and_then(|libraries| libraries.text(name));
    item.value != Value::Forgotten
        && item.subject(Kind::Library).is_some_and(|name| own(name) != item.value.text())
}

/// Makes the function libraries match the shared items, and writes the changes to the log.
/// Returns true if a library differed from its item.
pub fn follow_items(shared: &mut Shared, scripts: &mut Scripts, log: &mut Log) -> bool {
    shared.has_checked_libraries = true;
    let items = shared.items().in_force().filter(|item| differs(item, scripts)).cloned();
    let (deleted, set): (Vec<_>, Vec<_>) = items.partition(|item| item.value == Value::Deleted);
    for name in deleted.iter().filter_map(|item| item.subject(Kind::Library)) {
        log::info!("Deleting the library {}, as its shared item says.", name.escape_ascii());
        scripts.delete_library(name);
        log_change(log, &[b"FUNCTION", b"DELETE", name]);
    }
    // Libraries that have exchanged functions load only together. But a library that cannot be
    // loaded must not stop the others.
    let are_loaded = set.len() > 1 && load(&set, scripts, log).is_ok();
    for item in &set {
        let outcome =
            if are_loaded { Ok(()) } else { load(std::slice::from_ref(item), scripts, log) };
        shared.note_applied(&item.name, outcome);
    }
    !(deleted.is_empty() && set.is_empty())
}

/// Loads all libraries or none. Another node has accepted them, so no limit applies.
fn load(items: &[Item], scripts: &mut Scripts, log: &mut Log) -> Result<(), String> {
    let mut texts = Vec::new();
    for item in items {
        let text = item.value.text().unwrap_or_default();
        if Kind::Library.name(&name_of(text)?) != item.name {
            return Err("the code names another library".into());
        }
        texts.push(text.to_vec());
    }
    let mut libraries = scripts.take_libraries()?;
    libraries.limit_memory(None);
    let loaded = libraries.restore(&texts, Policy::Replace, false);
    scripts.put_libraries(libraries);
    loaded?;
    let mut payload = Vec::new();
    dump::write_libraries(&mut payload, texts.into_iter(), WriteOptions { compress: false });
    log_change(log, &[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]);
    Ok(())
}
