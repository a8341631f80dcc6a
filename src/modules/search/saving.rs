//! Indexes in snapshots. They are AUX fields, which other servers skip.
//!
//! | field | value, as an array of strings in RESP |
//! |---|---|
//! | `search-entry` | the encoded name of an entry of the catalog, and its text |
//! | `search-graph` | the name of an index, the number of one of its VECTOR fields, and a chunk |
//!
//! The postings are built again after a load. So is a graph that is missing or damaged.

use base::numbers::parse_u64;
use base::resp::{Error, write_command};
use node::module::SavedDefinition;
use storage::rdb::writer::Extras;

use super::Indexes;
use super::catalog::{Name, take_words};
use super::index::Layout;

const ENTRY: &str = "search-entry";
const GRAPH: &str = "search-graph";

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut value = Vec::new();
    write_command(&mut value, words.iter().copied());
    value
}

pub fn save(indexes: &Indexes, extras: &mut Extras) {
    let entries = Vec::from_iter(indexes.catalog().iter().map(|it| (it.0.clone(), it.1.clone())));
    extras.commands.extend(entries.iter().map(|(name, text)| (name.db, text.clone())));
    let fields = entries.into_iter().map(|(name, text)| (ENTRY, encode(&[&name.encode(), &text])));
    extras.fields.push(Box::new(fields));
    for index in indexes.iter() {
        for (nth, vectors) in index.vectors.iter().enumerate() {
            let Some(mut image) = vectors.image() else { continue };
            let (name, nth) = (index.name.encode(), nth.to_string());
            let next =
                move || Some((GRAPH, encode(&[&name, nth.as_bytes(), &image.next_chunk()?])));
            extras.fields.push(Box::new(std::iter::from_fn(next)));
        }
    }
}

/// Returns the entry of the catalog that an AUX field has, if it has one.
fn entry_in<'a>(field: &[u8], mut value: &'a [u8]) -> Option<(Name, &'a [u8])> {
    if field != ENTRY.as_bytes() {
        return None;
    }
    let [name, text] = take_words(&mut value)?[..] else { return None };
    Some((Name::parse(name)?, text))
}

/// Returns the definition in an AUX field, as the commands that a restore must send.
pub fn read_definition(field: &[u8], value: &[u8]) -> Option<Result<SavedDefinition, Error>> {
    let (name, text) = entry_in(field, value)?;
    let commands = Layout::of_entry(&name, text).and(name.commands(text));

    Some(commands.map(|commands| SavedDefinition {
        db: name.db,
        rank: name.kind as u8,
        name: name.bytes.to_vec(),
        commands,
    }))
}

/// Takes any AUX field. Fails for an invalid definition.
pub fn load(indexes: &mut Indexes, field: &[u8], value: &[u8]) -> Result<(), Error> {
    if field == GRAPH.as_bytes() && load_chunk(indexes, value).is_none() {
        log::warn!("A part of a saved graph of vectors is unusable. The graph is built again.");
    }
    entry_in(field, value).map_or(Ok(()), |(name, text)| indexes.define(&name, Some(text)))
}

fn load_chunk(indexes: &mut Indexes, mut value: &[u8]) -> Option<()> {
    let [name, nth, chunk] = take_words(&mut value)?[..] else { return None };
    let name = Name::parse(name)?;
    let serial = indexes.find(name.db, &name.bytes)?.serial;
    indexes.edit(serial).vectors.iter_mut().nth(parse_u64(nth)? as usize)?.load_chunk(chunk).ok()
}
