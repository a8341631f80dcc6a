//! RDB serialization and AOF rewriting. The RDB format was derived from payloads of Redis 8.8:
//!
//! ```text
//! set:      dimensions, length, M << 8 | quantization, flags, [inputs, matrix], element...
//! element:  name, [attributes], body of the vector, number of words, word...
//! words:    ID, version << 24 | top layer, layer..., scales of the vector, [own links...]
//! layer:    number of links, capacity, ID..., [the worst link, in version 1]
//! ```
//!
//! The *body* holds the quantized elements, and the *scales* are the vector's norm and range. A
//! *word* is an unsigned 64-bit integer. A node's *own links* are those that our graph has.
//!
//! Redis refuses a link that has no reverse link. Each list that we write therefore contains the
//! node's own links, followed by the missing reverse links. The counts of own links are appended at
//! the end, where Redis ignores them. We write version 0, for which Redis computes the worst links
//! itself.

use std::ops::Bound;

use hnsw::{LAYERS_MAX, Links, NodeId};
use storage::value::extension::{ModuleField, ModuleFields};

use super::links;
use super::set::{Element, Elements, LINKS_PER_M_MAX, M_RANGE, SetSettings, VectorSet};
use super::vector::{DIMENSIONS_MAX, Projection, Quantization, VectorFormat};

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

pub fn save(set: &VectorSet, out: &mut dyn FnMut(ModuleField<'_>)) {
    save_header(set, out);
    for node in set.elements().nodes() {
        let element = set.elements().at(node);
        out(ModuleField::String(element.name));
        if set.elements().with_attributes() > 0 {
            out(ModuleField::String(element.attributes));
        }
        out(ModuleField::String(element.vector.body()));
        let words = words_of(set, node);
        out(ModuleField::Unsigned(words.len() as u64));
        for word in words {
            out(ModuleField::Unsigned(word));
        }
    }
}

fn save_header(set: &VectorSet, out: &mut dyn FnMut(ModuleField<'_>)) {
    let SetSettings { format, m, projection } = set.settings();
    for number in [format.dimensions, set.len(), (m << 8) | format.quantization as usize] {
        out(ModuleField::Unsigned(number as u64));
    }

    let flags = if set.elements().with_attributes() > 0 { HAS_ATTRIBUTES } else { 0 };
    let Some(projection) = projection else {
        out(ModuleField::Unsigned(flags));
        return;
    };
    out(ModuleField::Unsigned(flags | HAS_PROJECTION));
    out(ModuleField::Unsigned(projection.inputs as u64));
    out(ModuleField::String(&projection.matrix));
}

/// Returns the `words` of an element, in the format above. IDs in the file start at 1.
fn words_of(set: &VectorSet, node: NodeId) -> Vec<u64> {
    let links = set.graph().links();
    let id = |node| u64::from(node) + 1;
    let height = links.height(node);
    let mut words = vec![id(node), height as u64 - 1];

    for layer in 0..height {
        let own = links.of(layer, node).iter().copied();
        let list = Vec::from_iter(own.chain(set.graph().one_way_sources(layer, node)).map(id));
        let capacity = set.settings().m * if layer == 0 { 2 } else { 1 };
        words.extend([list.len() as u64, list.len().max(capacity) as u64]);
        words.extend(list);
    }

    words.push(set.elements().at(node).vector.scales());
    words.extend((0..height).map(|layer| links.of(layer, node).len() as u64));
    words
}

/// Emits the logical contents only, without the links and the node order, which can differ between
/// equal sets.
pub fn contents(set: &VectorSet, out: &mut dyn FnMut(ModuleField<'_>)) {
    save_header(set, out);
    for Element { name, vector, attributes } in set.elements().sorted_from(Bound::Unbounded) {
        for bytes in [name, vector.0, attributes] {
            out(ModuleField::String(bytes));
        }
    }
}

pub fn load(fields: &mut dyn ModuleFields) -> Option<VectorSet> {
    let dimensions = fields.unsigned()? as usize;
    let len = NodeId::try_from(fields.unsigned()?).ok()?;
    let m_and_quantization = fields.unsigned()? as usize;
    let flags = fields.unsigned()?;
    let m = m_and_quantization >> 8;
    let quantization = *Quantization::ALL.get(m_and_quantization & 0xff)?;
    let is_known = flags <= (HAS_PROJECTION | HAS_ATTRIBUTES);
    if !(is_known && len > 0 && M_RANGE.contains(&m) && (1..=DIMENSIONS_MAX).contains(&dimensions))
    {
        return None;
    }

    let projection = if flags & HAS_PROJECTION == 0 {
        None
    } else {
        let inputs = fields.unsigned()? as usize;
        Some(Projection::of_matrix(inputs, dimensions, fields.string()?)?)
    };

    let format = VectorFormat { quantization, dimensions };
    let mut elements = Elements::new(format);
    let mut links = LinksById::default();
    for node in 0..len {
        let name = fields.string()?.to_vec();
        let attributes = if flags & HAS_ATTRIBUTES == 0 { &[] } else { fields.string()? }.to_vec();
        let body = fields.string()?.to_vec();
        let words: Option<Vec<_>> = (0..fields.unsigned()?).map(|_| fields.unsigned()).collect();
        let mut scales = links.read(node, &words?, m * LINKS_PER_M_MAX)?;
        if quantization != Quantization::Byte {
            // Redis writes arbitrary bits for the range when it is unused.
            scales &= u64::from(u32::MAX);
        }
        let vector = [&scales.to_le_bytes(), &body[..]].concat();
        let vector = format.check(&vector)?;
        elements.push(Element { name: &name, vector, attributes: &attributes })?;
    }
    VectorSet::of_parts(SetSettings { format, m, projection }, elements, links.resolve()?)
}

/// The links read from a file. They are resolved at the end, as they may refer to later elements.
#[derive(Default)]
struct LinksById {
    /// The ID of each element in the file, and its node ID in the set.
    nodes: Vec<(u64, NodeId)>,
    /// A node, a layer, and the IDs of the neighbours.
    lists: Vec<(NodeId, usize, Box<[u64]>)>,
}

impl LinksById {
    /// Records the links in an element's words, and returns the scales of its vector.
    fn read(&mut self, node: NodeId, words: &[u64], links_max: usize) -> Option<u64> {
        let (&[id, head], mut words) = words.split_first_chunk()?;
        let version @ 0..=1 = (head >> 24) as usize else { return None };
        let mut lists = Vec::new();
        for _ in 0..=head & 0xff {
            let len = words.split_off(..2)?[0] as usize;
            lists.push(words.split_off(..len)?);
            // Skip the worst link, which takes one word in version 1 and none in version 0.
            words.split_off(..version)?;
        }
        let (&scales, own_counts) = words.split_first()?;

        for (layer, list) in lists.into_iter().enumerate().take(LAYERS_MAX) {
            let own = match own_counts.get(layer) {
                Some(&count) if version == 0 => list.get(..count as usize)?,
                _ => list,
            };
            self.lists.push((node, layer, own[..own.len().min(links_max)].into()));
        }
        self.nodes.push((id, node));
        Some(scales)
    }

    /// Translates the file's IDs to node IDs. Returns `None` if an ID is repeated or unknown.
    fn resolve(mut self) -> Option<Links> {
        self.nodes.sort_unstable();
        if !self.nodes.is_sorted_by(|a, b| a.0 < b.0) {
            return None;
        }

        // IDs in our own files are consecutive, which avoids the binary search.
        let node_of = |id: &u64| match self.nodes.get(id.wrapping_sub(1) as usize) {
            Some((found, node)) if found == id => Some(*node),
            _ => Some(self.nodes[self.nodes.binary_search_by_key(id, |entry| entry.0).ok()?].1),
        };
        let mut links = Links::default();
        for (node, layer, ids) in self.lists {
            let list: Vec<_> = ids.iter().map(node_of).collect::<Option<_>>()?;
            links.set(layer, node, Some(&list));
        }
        Some(links)
    }
}

/// Emits one VADD per element. Quantization and projection are irreversible, so the commands use
/// the options STORED and MATRIX, which are our own extensions. MATRIX is the projection in the
/// command that creates the set, and the links of the element in all others (`links.rs`).
pub fn rewrite(set: &VectorSet, key: &[u8], out: &mut dyn FnMut(&[&[u8]])) {
    let SetSettings { format, m, projection } = set.settings();
    let inputs = projection.as_ref().map_or(format.dimensions, |projection| projection.inputs);
    let [dimensions, inputs, m] = [format.dimensions, inputs, *m].map(|number| number.to_string());
    // A non-standard matrix is sent once, with the command that creates the set.
    let custom_projection = projection.as_ref().filter(|projection| {
        **projection != Projection::standard(projection.inputs, format.dimensions)
    });

    for node in set.elements().nodes() {
        let Element { name, vector, attributes } = set.elements().at(node);
        let mut args = vec![b"VADD", key];
        if projection.is_some() {
            args.extend([b"REDUCE", dimensions.as_bytes()]);
        }
        args.extend([b"STORED", inputs.as_bytes(), vector.0, name]);
        args.extend([format.quantization.option(), "M", &m].map(str::as_bytes));
        if !attributes.is_empty() {
            args.extend([b"SETATTR", attributes]);
        }

        // The first element is added twice, because its layers matter although it has no links yet.
        if node == 0 {
            match custom_projection {
                Some(projection) => out(&[&args[..], &[b"MATRIX", &projection.matrix]].concat()),
                None => out(&args),
            }
        }
        if set.settings().m <= links::M_MAX {
            let links = links::encode(&set.graph().earlier_links(node));
            out(&[&args[..], &[b"MATRIX", &links]].concat());
        } else if node > 0 {
            out(&args);
        }
    }
}
