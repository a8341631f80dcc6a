//! Saves and loads indexes in RDB files. We use AUX fields, because other servers skip them.
//!
//! | field | value (a RESP array of strings) |
//! |---|---|
//! | `search-entry` | the encoded name of a catalog entry, and its text |
//! | `search-postings` | the index name, and a chunk of its documents and postings |
//! | `search-graph` | the index name, the ordinal of one of its VECTOR fields, and a graph chunk |
//!
//! Postings and HNSW graphs are expensive to build, so they are rebuilt from the keys only if the
//! saved ones are missing or unusable.

use base::numbers::parse_u64;
use base::resp::{Error, OwnedArgs, write_command};
use engine::module::SavedDefinition;
use storage::rdb::writer::FileExtras;

use super::Indexes;
use super::catalog::{CatalogKind, CatalogName, take_words};
use super::index::IndexLayout;

const ENTRY: &str = "search-entry";
const POSTINGS: &str = "search-postings";
const GRAPH: &str = "search-graph";

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut value = Vec::new();
    write_command(&mut value, words.iter().copied());
    value
}

/// Adds the catalog and a snapshot of each index to `extras`. The postings and graphs are
/// serialized lazily, one chunk at a time, as the file is written.
pub fn save(indexes: &Indexes, extras: &mut FileExtras) {
    let entries: Vec<_> =
        indexes.catalog().iter().map(|(name, text)| (name.clone(), text.clone())).collect();
    extras.commands.extend(entries.iter().map(|(name, text)| (name.db, text.clone())));
    let fields = entries.into_iter().map(|(name, text)| (ENTRY, encode(&[&name.encode(), &text])));
    extras.fields.push(Box::new(fields));

    for index in indexes.iter() {
        if let Some(chunks) = index.snapshot() {
            let name = index.name.encode();
            extras
                .fields
                .push(Box::new(chunks.map(move |chunk| (POSTINGS, encode(&[&name, &chunk])))));
        }

        for (ordinal, vectors) in index.vectors.iter().enumerate() {
            let Some(mut snapshot) = vectors.snapshot() else { continue };
            let name = index.name.encode();
            let ordinal = ordinal.to_string();
            let next_field = move || {
                let chunk = snapshot.next_chunk()?;
                Some((GRAPH, encode(&[&name, ordinal.as_bytes(), &chunk])))
            };
            extras.fields.push(Box::new(std::iter::from_fn(next_field)));
        }
    }
}

/// Returns the name and text of the catalog entry in an AUX field, or `None` for any other field.
fn entry_in<'a>(field: &[u8], mut value: &'a [u8]) -> Option<(CatalogName, &'a [u8])> {
    if field != ENTRY.as_bytes() {
        return None;
    }
    let [name, text] = take_words(&mut value)?[..] else { return None };
    Some((CatalogName::parse(name)?, text))
}

/// Returns the definition in an AUX field, as the commands that a restore must send.
pub fn read_definition(field: &[u8], value: &[u8]) -> Option<Result<SavedDefinition, Error>> {
    let (name, text) = entry_in(field, value)?;
    Some(definition_of(&name, text))
}

/// Like [`read_definition`], for the encoded name and the text of a catalog entry.
pub fn parse_definition(name: &[u8], text: &[u8]) -> Option<Result<SavedDefinition, Error>> {
    Some(definition_of(&CatalogName::parse(name)?, text))
}

fn definition_of(name: &CatalogName, text: &[u8]) -> Result<SavedDefinition, Error> {
    let commands = IndexLayout::of_entry(name, text).and(name.commands(text))?;

    let delete_words: Vec<&[u8]> = match name.kind {
        CatalogKind::Index => vec![b"FT.DROPINDEX", &name.bytes],
        CatalogKind::Alias => vec![b"FT.ALIASDEL", &name.bytes],
        CatalogKind::Dictionary => {
            let terms = commands.iter().flat_map(|command| command.args().iter_from(2));
            [&b"FT.DICTDEL"[..], &name.bytes].into_iter().chain(terms).collect()
        }
    };

    Ok(SavedDefinition {
        db: name.db,
        rank: name.kind as u8,
        name: name.bytes.to_vec(),
        delete_command: OwnedArgs::from_parts(delete_words.into_iter()),
        commands,
    })
}

/// Loads one AUX field, ignoring those that belong to other modules. An invalid definition is an
/// error, whereas unusable postings and graphs are only logged, because they can be rebuilt.
///
/// Without `builds_indexes`, the postings are skipped, because they may be what does not fit into
/// memory.
pub fn load(
    indexes: &mut Indexes,
    field: &[u8],
    value: &[u8],
    builds_indexes: bool,
) -> Result<(), Error> {
    if field == POSTINGS.as_bytes() && builds_indexes && load_postings(indexes, value).is_none() {
        log::warn!(
            "The saved postings of an index are unusable or outdated. They will be rebuilt."
        );
    }
    if field == GRAPH.as_bytes() && load_graph(indexes, value).is_none() {
        log::warn!("A chunk of a saved HNSW graph is unusable. The graph will be rebuilt.");
    }

    match entry_in(field, value) {
        Some((name, text)) => indexes.define(&name, Some(text)),
        None => Ok(()),
    }
}

fn load_postings(indexes: &mut Indexes, mut value: &[u8]) -> Option<()> {
    let [name, chunk] = take_words(&mut value)?[..] else { return None };
    let name = CatalogName::parse(name)?;
    let serial = indexes.find(name.db, &name.bytes)?.serial;
    indexes.edit(serial).load_chunk(chunk).then_some(())
}

fn load_graph(indexes: &mut Indexes, mut value: &[u8]) -> Option<()> {
    let [name, ordinal, chunk] = take_words(&mut value)?[..] else { return None };
    let name = CatalogName::parse(name)?;
    let serial = indexes.find(name.db, &name.bytes)?.serial;
    let vectors = indexes.edit(serial).vectors.iter_mut().nth(parse_u64(ordinal)? as usize)?;
    vectors.load_chunk(chunk).ok()
}
