//! A set in a file, as payloads of Redis 8.8 show it:
//!
//! ```text
//! set:      dimensions, length, M << 8 | quantization, flags, [inputs, matrix], element...
//! element:  name, [attributes], body of the vector, number of words, word...
//! words:    ID, version << 24 | top layer, layer..., scales of the vector, [own links...]
//! layer:    number of links, capacity, ID..., [the worst link, in version 1]
//! ```
//!
//! The *body* has the quantized numbers. A *word* is an unsigned integer of 64 bits.
//!
//! Redis refuses a link without an opposite one. So each list that we write has the node's own
//! links first, and then the missing opposites. The numbers of own links follow at the end, where
//! Redis ignores them. We write version 0, for which Redis finds the worst links itself.

use std::ops::Bound;

use hnsw::{LAYERS_MAX, Links, Node};
use storage::value::extension::{Field, Fields};

use super::set::{Element, Elements, M_RANGE, Settings, VectorSet};
use super::vector::{DIMENSIONS_MAX, Format, Projection, Quantization};

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
/// A loaded list is cut to M times this. The check of a list takes quadratic time.
const LINKS_PER_M_MAX: usize = 4;

pub fn save(set: &VectorSet, out: &mut dyn FnMut(Field<'_>)) {
    save_header(set, out);
    for node in set.elements().nodes() {
        let element = set.elements().at(node);
        out(Field::String(element.name));
        if set.elements().with_attributes() > 0 {
            out(Field::String(element.attributes));
        }
        out(Field::String(element.vector.body()));
        let words = words_of(set, node);
        out(Field::Unsigned(words.len() as u64));
        words.into_iter().map(Field::Unsigned).for_each(&mut *out);
    }
}

fn save_header(set: &VectorSet, out: &mut dyn FnMut(Field<'_>)) {
    let Settings { format, m, projection } = set.settings();
    for number in [format.dimensions, set.len(), m << 8 | format.quantization as usize] {
        out(Field::Unsigned(number as u64));
    }
    let flags = if set.elements().with_attributes() > 0 { HAS_ATTRIBUTES } else { 0 };
    let Some(projection) = projection else { return out(Field::Unsigned(flags)) };
    out(Field::Unsigned(flags | HAS_PROJECTION));
    out(Field::Unsigned(projection.inputs as u64));
    out(Field::String(&projection.matrix));
}

fn words_of(set: &VectorSet, node: Node) -> Vec<u64> {
    let (links, id) = (set.graph().links(), |node| u64::from(node) + 1);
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

/// Leaves out the links and the order of the nodes.
pub fn contents(set: &VectorSet, out: &mut dyn FnMut(Field<'_>)) {
    save_header(set, out);
    for Element { name, vector, attributes } in set.elements().sorted_from(Bound::Unbounded) {
        [name, vector.0, attributes].into_iter().map(Field::String).for_each(&mut *out);
    }
}

pub fn load(fields: &mut dyn Fields) -> Option<VectorSet> {
    let (dimensions, len) = (fields.unsigned()? as usize, Node::try_from(fields.unsigned()?).ok()?);
    let (shape, flags) = (fields.unsigned()? as usize, fields.unsigned()?);
    let (m, quantization) = (shape >> 8, *Quantization::ALL.get(shape & 0xff)?);
    let is_known = flags <= HAS_PROJECTION | HAS_ATTRIBUTES;
    if !(is_known && len > 0 && M_RANGE.contains(&m) && (1..=DIMENSIONS_MAX).contains(&dimensions))
    {
        return None;
    }
    let projection = match flags & HAS_PROJECTION {
        0 => None,
        _ => {
            Some(Projection::of_matrix(fields.unsigned()? as usize, dimensions, fields.string()?)?)
        }
    };
    let format = Format { quantization, dimensions };
    let (mut elements, mut links) = (Elements::new(format), LinksById::default());
    for node in 0..len {
        let name = fields.string()?.to_vec();
        let attributes = if flags & HAS_ATTRIBUTES == 0 { &[] } else { fields.string()? }.to_vec();
        let body = fields.string()?.to_vec();
        let words: Option<Vec<_>> = (0..fields.unsigned()?).map(|_| fields.unsigned()).collect();
        let mut scales = links.read(node, &words?, m * LINKS_PER_M_MAX)?;
        if quantization != Quantization::Byte {
            // Redis writes any bits in place of an unused range.
            scales &= u64::from(u32::MAX);
        }
        let vector = [&scales.to_le_bytes(), &body[..]].concat();
        let vector = format.check(&vector)?;
        elements.push(Element { name: &name, vector, attributes: &attributes })?;
    }
    VectorSet::of_parts(Settings { format, m, projection }, elements, links.resolve()?)
}

/// The links of a file, which may name elements that come later.
#[derive(Default)]
struct LinksById {
    nodes: Vec<(u64, Node)>,
    /// A node, a layer, and the IDs of the neighbours.
    lists: Vec<(Node, usize, Box<[u64]>)>,
}

impl LinksById {
    /// Takes the words of an element. Returns the scales of its vector.
    fn read(&mut self, node: Node, words: &[u64], links_max: usize) -> Option<u64> {
        let (&[id, head], mut words) = words.split_first_chunk()?;
        let version @ 0..=1 = (head >> 24) as usize else { return None };
        let mut lists = Vec::new();
        for _ in 0..=head & 0xff {
            let len = words.split_off(..2)?[0] as usize;
            lists.push(words.split_off(..len)?);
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

    fn resolve(mut self) -> Option<Links> {
        self.nodes.sort_unstable();
        if !self.nodes.is_sorted_by(|a, b| a.0 < b.0) {
            return None;
        }
        // The IDs of our own files have no gaps, which saves the search.
        let node_of = |id: &u64| match self.nodes.get(id.wrapping_sub(1) as usize) {
            Some((found, node)) if found == id => Some(*node),
            _ => Some(self.nodes[self.nodes.binary_search_by_key(id, |it| it.0).ok()?].1),
        };
        let mut links = Links::default();
        for (node, layer, ids) in self.lists {
            let list: Vec<_> = ids.iter().map(node_of).collect::<Option<_>>()?;
            links.set(layer, node, Some(&list));
        }
        Some(links)
    }
}

/// Writes a VADD for each element. Quantization and projection cannot be undone, so the commands
/// have the options STORED and MATRIX, which Redis lacks.
pub fn rewrite(set: &VectorSet, key: &[u8], out: &mut dyn FnMut(&[&[u8]])) {
    let Settings { format, m, projection } = set.settings();
    let inputs = projection.as_ref().map_or(format.dimensions, |it| it.inputs);
    let [dimensions, inputs, m] = [format.dimensions, inputs, *m].map(|it| it.to_string());
    let mut unusual =
        projection.as_ref().filter(|it| **it != Projection::standard(it.inputs, format.dimensions));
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
        if let Some(projection) = unusual.take() {
            args.extend([b"MATRIX", &*projection.matrix]);
        }
        out(&args);
    }
}
