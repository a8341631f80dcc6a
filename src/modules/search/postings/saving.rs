//! Saves the postings in a snapshot, and loads them again.
//!
//! The postings are saved as a fixed sequence of *sections*, which follows from the schema. Each
//! section consists of small *items*, such as a term or a document, so that both saving and loading
//! proceed in bounded steps. `index/snapshot.rs` packs the items into chunks. A method that saves
//! an item takes a position, which starts at 0, and returns the next one, or `None` after the last
//! item. A method that loads an item consumes it from its input, and returns `None` if it is
//! corrupt. All integers are varints.
//!
//! A checksum only proves that a file is what some node has written. But writes rely on the forward
//! and the inverted index agreeing with each other, and a restart should repair an index that a bug
//! has damaged. The loader therefore also proves that agreement, with a [`PostingBalance`].

use super::content::Fingerprints;
use super::dictionary::DictionarySection;
use super::field::Inverted;
use super::record::{FieldSection, ForwardRecord};
use super::{FieldIndex, Posting, Postings, TermId};
use crate::compact::{is_dense_enough, varint};
use crate::schema::{FIELDS_MAX, IndexDefinition, Language};
use crate::{DocId, DocSet};

// The flags that tell what a saved document has in a field.
const IS_PRESENT: u8 = 1;
const HAS_FIRST_VALUE: u8 = 1 << 1;
const HAS_SORT_TEXT: u8 = 1 << 2;
const IS_NOT_IN_COLUMN: u8 = 1 << 3;

/// The numbers are positions in the schema.
#[derive(Clone, Copy)]
enum Section {
    Terms(DictionarySection),
    Tags(usize, DictionarySection),
    SortTexts(usize, DictionarySection),
    /// An item is a bucket of the pairs of a NUMERIC or GEO field.
    Ordered(usize),
    /// An item is a document: its ID, the bits of its score, its language, the number of its
    /// fingerprints and each as a little-endian 64-bit word, the bits of its top frequency and its
    /// record. Each field that has any flags follows as its position plus one, the flags, and the
    /// first value and the sort text if it has them. A 0 ends the list.
    Documents,
}

fn sections_of(postings: &Postings) -> Vec<Section> {
    use DictionarySection::{Order, Stems, Terms};

    let mut sections = Vec::from([Terms, Order, Stems].map(Section::Terms));
    for (position, field) in postings.fields.iter().enumerate() {
        if field.tags().is_some() {
            sections.extend([Terms, Order].map(|part| Section::Tags(position, part)));
        }
        if field.sort_texts.is_some() {
            sections.extend([Terms, Order].map(|part| Section::SortTexts(position, part)));
        }
        if field.ordered().is_some() {
            sections.push(Section::Ordered(position));
        }
    }
    sections.push(Section::Documents);
    sections
}

/// A point-in-time copy of the postings, which can be saved on any thread.
pub struct PostingsSaver {
    postings: Postings,
    sections: Vec<Section>,
}

impl PostingsSaver {
    pub fn new(postings: &Postings) -> PostingsSaver {
        PostingsSaver { postings: postings.clone(), sections: sections_of(postings) }
    }

    /// Returns the seed of the fingerprints and stems, which the loader needs.
    pub fn seed(&self) -> u64 {
        self.postings.fingerprinter.seed
    }

    pub fn section_count(&self) -> usize {
        self.sections.len()
    }

    pub fn save_item(&self, section: usize, position: u32, out: &mut Vec<u8>) -> Option<u32> {
        let fields = &self.postings.fields;
        match self.sections[section] {
            Section::Terms(part) => self.postings.terms().save_item(part, position, out),
            Section::Tags(field, part) => fields[field].tags()?.save_item(part, position, out),
            Section::SortTexts(field, part) => {
                fields[field].sort_texts()?.save_item(part, position, out)
            }
            Section::Ordered(field) => fields[field].ordered()?.save_bucket(position, out),
            Section::Documents => self.save_document(position, out),
        }
    }

    fn save_document(&self, position: u32, out: &mut Vec<u8>) -> Option<u32> {
        let postings = &self.postings;
        let id = postings.all.range(position..).next()?;
        let fingerprints = postings.attributes.fingerprints(id).expect("the document exists");
        varint::write(out, id.into());
        varint::write(out, postings.score(id).to_bits().into());
        varint::write(out, postings.language(id).0.into());
        out.push(1 + u8::from(fingerprints.text.is_some()));
        for fingerprint in [fingerprints.whole].into_iter().chain(fingerprints.text) {
            out.extend(fingerprint.to_le_bytes());
        }
        varint::write(out, postings.top_frequency(id).to_bits().into());
        varint::write_bytes(out, postings.records.get(id));

        for (position, field) in postings.fields.iter().enumerate() {
            let first_value = field.first_values.get(id);
            let sort_text = field.sort_texts.as_ref().and_then(|texts| texts.ids.get(id));
            let is_present = field.present().is_some_and(|present| present.contains(id));
            let flags = (u8::from(is_present) * IS_PRESENT)
                | (u8::from(first_value.is_some()) * HAS_FIRST_VALUE)
                | (u8::from(sort_text.is_some()) * HAS_SORT_TEXT)
                | (u8::from(field.not_in_column.contains(id)) * IS_NOT_IN_COLUMN);

            if flags != 0 {
                varint::write(out, position as u64 + 1);
                out.push(flags);
                for value in first_value.into_iter().chain(sort_text) {
                    varint::write(out, value);
                }
            }
        }
        out.push(0);
        Some(id + 1)
    }
}

/// Where a value of a document is indexed.
#[derive(Clone, Copy)]
enum Place {
    /// The ordinal of a TEXT field.
    Text(usize),
    /// The position of a TAG, NUMERIC or GEO field.
    Value(usize),
    SortText(usize),
}

/// Compares the postings of the inverted index with those that the forward index implies, in
/// constant memory. The hash of each posting is added for one side and subtracted for the other.
/// The hash has secret keys, so in practice the sum is 0 only if both sides have the same postings.
struct PostingBalance {
    keys: [u64; 2],
    sum: u64,
}

impl PostingBalance {
    #[inline]
    fn hash(&self, place: Place, value: u64, doc: DocId) -> u64 {
        let place = match place {
            Place::Value(position) => position,
            Place::SortText(position) => FIELDS_MAX + position,
            Place::Text(ordinal) => 2 * FIELDS_MAX + ordinal,
        };
        let location = ((place as u64) << DocId::BITS) | u64::from(doc);
        let product = u128::from(value ^ self.keys[0]) * u128::from(location ^ self.keys[1]);
        (product >> u64::BITS) as u64 ^ product as u64
    }

    #[inline]
    fn add_inverted(&mut self, place: Place, value: u64, doc: DocId, count: u32) {
        self.sum = self.sum.wrapping_add(self.hash(place, value, doc).wrapping_mul(count.into()));
    }

    #[inline]
    fn subtract_forward(&mut self, place: Place, value: u64, doc: DocId) {
        self.sum = self.sum.wrapping_sub(self.hash(place, value, doc));
    }
}

/// Builds postings from their saved items, which must arrive in the order of their sections.
pub struct PostingsLoader {
    postings: Postings,
    sections: Vec<Section>,
    balance: PostingBalance,
    docs_loaded: usize,
    last_doc: Option<DocId>,
    /// A reusable buffer for the values of one field.
    values: Vec<u64>,
}

impl PostingsLoader {
    pub fn new(definition: &IndexDefinition, seed: u64) -> PostingsLoader {
        let postings = Postings::with_seed(definition, seed);
        let keys = [b"first balance key", b"other balance key"].map(|name| base::hash::hash(name));
        PostingsLoader {
            sections: sections_of(&postings),
            postings,
            balance: PostingBalance { keys, sum: 0 },
            docs_loaded: 0,
            last_doc: None,
            values: Vec::new(),
        }
    }

    pub fn section_count(&self) -> usize {
        self.sections.len()
    }

    /// Returns the documents that have been loaded so far.
    pub fn docs(&self) -> &DocSet {
        self.postings.all()
    }

    pub fn load_item(&mut self, section: usize, input: &mut &[u8]) -> Option<()> {
        let balance = &mut self.balance;
        let fields = &mut self.postings.fields;
        let mut add_tag = |place, tag: TermId, posting: Posting<'_>| {
            balance.add_inverted(place, tag.into(), posting.doc, 1);
        };

        match self.sections[section] {
            Section::Terms(part) => {
                self.postings.text.terms.load_item(part, input, |term, posting| {
                    posting.occurrences.for_each(|ordinal, count| {
                        balance.add_inverted(Place::Text(ordinal), term.into(), posting.doc, count);
                    });
                })
            }
            Section::Tags(position, part) => {
                let Inverted::Tags { tags, .. } = &mut fields[position].inverted else {
                    return None;
                };
                tags.load_item(part, input, |tag, posting| {
                    add_tag(Place::Value(position), tag, posting);
                })
            }
            Section::SortTexts(position, part) => {
                let texts = &mut fields[position].sort_texts.as_mut()?.dictionary;
                texts.load_item(part, input, |text, posting| {
                    add_tag(Place::SortText(position), text, posting);
                })
            }
            Section::Ordered(position) => {
                let (Inverted::Numbers(pairs) | Inverted::Geo(pairs)) =
                    &mut fields[position].inverted
                else {
                    return None;
                };
                for (key, doc) in pairs.load_bucket(input)? {
                    balance.add_inverted(Place::Value(position), key, doc.try_into().ok()?, 1);
                }
                Some(())
            }
            Section::Documents => self.load_document(input),
        }
    }

    fn load_document(&mut self, input: &mut &[u8]) -> Option<()> {
        let id: DocId = varint::read_as(input)?;
        let score = f32::from_bits(varint::read_as(input)?);
        let language = Language(varint::read_as(input)?);
        let has_text_fingerprint = *input.split_off_first()? > 1;
        let mut read_word = || Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?));
        let whole = read_word()?;
        let text = if has_text_fingerprint { Some(read_word()?) } else { None };
        let fingerprints = Fingerprints { whole, text };
        let top_frequency = f32::from_bits(varint::read_as(input)?);
        let record = varint::read_bytes(input)?;
        if !language.is_natural() || score.is_nan() || !is_dense_enough(id, self.docs_loaded) {
            return None;
        }
        if self.last_doc.replace(id) >= Some(id) {
            return None;
        }
        self.postings.all.insert(id);
        self.docs_loaded += 1;

        let mut last_position = None;
        while let Some(position) = varint::read_as::<usize>(input)?.checked_sub(1) {
            if last_position.replace(position) >= Some(position) {
                return None;
            }
            let field = self.postings.fields.get_mut(position)?;
            load_field(field, position, id, input, &mut self.balance)?;
        }
        self.check_record(id, record)?;

        let postings = &mut self.postings;
        postings.records.set(id, record);
        postings.attributes.set(id, score, language, Some(fingerprints));
        let length = postings.text.length_of(ForwardRecord(record));
        postings.text.set_statistics(id, length, top_frequency);
        Some(())
    }

    /// Checks the syntax of a record, and enters its values in the balance. The first values of the
    /// document must have been loaded.
    fn check_record(&mut self, id: DocId, mut record: &[u8]) -> Option<()> {
        let mut last_position = None;
        while !record.is_empty() {
            let section = FieldSection::read(&mut record)?;
            if last_position.replace(section.field) >= Some(section.field) {
                return None;
            }

            // Words are found by their bytes, so each number must have its shortest encoding.
            self.values.clear();
            self.values.extend(section.values());
            let shortest: usize = self.values.iter().map(|&value| varint::len(value)).sum();
            if shortest != section.bytes() || shortest == 0 {
                return None;
            }

            if let Some(text) = self.postings.text.field(section.field) {
                for term in self.values.iter().filter_map(|value| value.checked_sub(1)) {
                    self.balance.subtract_forward(Place::Text(text.ordinal), term, id);
                }
                continue;
            }

            let field = self.postings.fields.get_mut(section.field)?;
            let first_value = field.first_values.get(id)?;
            field.multi_valued.insert(id);
            self.values.sort_unstable();
            self.values.dedup();
            for &value in self.values.iter().filter(|&&value| value != first_value) {
                self.balance.subtract_forward(Place::Value(section.field), value, id);
            }
        }
        Some(())
    }

    /// Returns the postings if they are complete and consistent.
    pub fn finish(self) -> Option<Postings> {
        let fields = self.postings.fields.iter();
        let dictionaries = fields.flat_map(|field| [field.tags(), field.sort_texts()]).flatten();
        let are_sorted =
            dictionaries.chain([self.postings.terms()]).all(|terms| terms.texts().is_loaded());
        if are_sorted && self.balance.sum == 0 { Some(self.postings) } else { None }
    }
}

fn load_field(
    field: &mut FieldIndex,
    position: usize,
    id: DocId,
    input: &mut &[u8],
    balance: &mut PostingBalance,
) -> Option<()> {
    let flags = *input.split_off_first()?;
    if flags & IS_PRESENT != 0 {
        field.present.as_mut()?.insert(id);
    }
    if flags & HAS_FIRST_VALUE != 0 {
        let value = varint::read(input)?;
        field.first_values.set(id, Some(value));
        balance.subtract_forward(Place::Value(position), value, id);
    }
    if flags & HAS_SORT_TEXT != 0 {
        let text = varint::read(input)?;
        field.sort_texts.as_mut()?.ids.set(id, Some(text));
        balance.subtract_forward(Place::SortText(position), text, id);
    }
    if flags & IS_NOT_IN_COLUMN != 0 {
        if !field.has_column() {
            return None;
        }
        field.not_in_column.insert(id);
    }
    Some(())
}
