//! Gives a new shard the function libraries of another shard (`cluster/libraries.rs`).

use std::collections::BTreeMap;

use crate::cluster::LibraryTexts;
use crate::log::Log;
use crate::scripting::Scripts;
use crate::scripting::libraries::Libraries;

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
        let mut log_change = |args: &[&[u8]]| {
            if log.is_wanted() {
                log.push(0, args.iter().copied());
            }
        };
        // Deletions come first, because a function may have moved to another library.
        for name in own.keys().filter(|name| !self.0.contains_key(*name) && follows(name)) {
            scripts.delete_library(name);
            log_change(&[b"FUNCTION", b"DELETE", name]);
        }
        for (name, text) in self.0.iter().filter(|(name, _)| follows(name)) {
            match scripts.load_library(text, true) {
                Ok(()) => log_change(&[b"FUNCTION", b"LOAD", b"REPLACE", text]),
                Err(error) => log::warn!(
                    "The library {} of another shard cannot be loaded: {error}",
                    name.escape_ascii()
                ),
            }
        }
    }
}
