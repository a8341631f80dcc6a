//! The commands that list terms of an index: FT.TAGVALS and FT.SPELLCHECK.
//!
//! Both produce named sums, one for each term, which the coordinator adds up over all shards (see
//! `tally.rs`). Documents in slots that are hidden from clients are not counted.

use std::collections::{BTreeMap, BTreeSet};

use base::resp::{Cursor, Error, Protocol, Reply};
use base::sort::CompactSort;

use super::tally::{self, Sums, TallyCommand};
use super::{CommonOptions, IndexView, QueryTask, TaskSetup};
use crate::catalog::{self, CatalogName};
use crate::expression::BYTES_PER_UNIT;
use crate::matcher::TermScan;
use crate::postings::TermDictionary;
use crate::query::{Pattern, Query};
use crate::schema::FieldType;
use crate::schema::arguments::{count, error, shown, value};
use crate::schema::text::{TokenKind, normalize, tokens};
use crate::work::WorkBudget;

/// The maximum DISTANCE of FT.SPELLCHECK, as in Redis.
const DISTANCE_MAX: usize = 4;
/// The name of the sum that counts all documents. It cannot collide with the other sums of
/// FT.SPELLCHECK, because their names start with a digit.
const DOCUMENTS: &[u8] = b"documents";

/// Counts the visible documents of each term that matches a pattern.
struct TermCounter {
    pattern: Pattern,
    /// Prepended to each term to form the name of its sum.
    prefix: Vec<u8>,
    scan: TermScan,
}

impl TermCounter {
    /// Counts the next batch of terms. Returns true when the scan of the dictionary is complete.
    fn step(
        &mut self,
        terms: &TermDictionary,
        view: IndexView,
        sums: &mut Sums,
        budget: &mut WorkBudget,
    ) -> bool {
        self.scan.step(terms, &self.pattern, budget, &mut |id| {
            let term = terms.term(id);
            let hidden = view.index.hidden();
            let (visible, units) = term.docs.count_except(hidden);
            if visible > 0 {
                sums.add(&[&self.prefix, term.text].concat(), visible as f64);
            }
            40 + units + term.text.len() / BYTES_PER_UNIT
        })
    }
}

/// FT.TAGVALS for the TAG field at position `field`.
struct TagValues {
    field: usize,
    counter: TermCounter,
}

pub fn begin_tag_values(
    mut args: Cursor<'_>,
    setup: TaskSetup<'_>,
    _: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    let definition = &setup.index.layout().definition;
    let field = definition.field_named(args.required()?).ok_or_else(|| error("No such field"))?;
    if !matches!(definition.fields[field].kind, FieldType::Tag { .. }) {
        return Err(error("Not a tag field"));
    }

    let counter = TermCounter {
        pattern: Pattern::Glob(b"*".into()),
        prefix: Vec::new(),
        scan: TermScan::default(),
    };
    Ok(tally::begin(Box::new(TagValues { field, counter }), setup.role))
}

impl TallyCommand for TagValues {
    fn count(&mut self, view: IndexView<'_>, sums: &mut Sums, budget: &mut WorkBudget) -> bool {
        let tags = view.index.postings.field(self.field).tags();
        tags.is_none_or(|tags| self.counter.step(tags, view, sums, budget))
    }

    fn write(&self, _: IndexView<'_>, sums: &Sums, out: &mut Reply) {
        out.set(sums.under(b"").count());
        for (tag, _) in sums.under(b"") {
            out.bulk(tag);
        }
    }
}

struct SpellCheck {
    /// The words of the query, each with the scan for similar terms.
    words: Vec<(Vec<u8>, TermCounter)>,
    /// The terms of `TERMS INCLUDE`.
    included: Vec<Vec<u8>>,
    /// The position in `words` of the word that is being checked.
    next_word: usize,
    /// The position in `included` of the next term to compare with that word.
    next_included: usize,
}

/// `query [DISTANCE distance] [TERMS INCLUDE|EXCLUDE dictionary]... [DIALECT dialect]`
pub fn begin_spell_check(
    mut args: Cursor<'_>,
    setup: TaskSetup<'_>,
    budget: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    let text = args.required()?;
    let mut common = CommonOptions::new(&setup);
    let mut distance = 1;
    let mut dictionaries = BTreeMap::new();
    while args.remaining() > 0 {
        if args.take_word("DISTANCE") {
            distance = count(&mut args, "DISTANCE")?;
        } else if args.take_word("TERMS") {
            let includes = args.take_word("INCLUDE");
            if !includes && !args.take_word("EXCLUDE") {
                return Err(Error::Syntax);
            }
            dictionaries.insert(value(&mut args, "TERMS")?, includes);
        } else {
            common.parse_next(&mut args)?;
        }
    }
    if !(1..=DISTANCE_MAX).contains(&distance) {
        return Err(error(format_args!("The distance must be between 1 and {DISTANCE_MAX}")));
    }

    let mut included = Vec::new();
    let mut skipped = BTreeSet::new();
    for (name, includes) in dictionaries {
        let entry = CatalogName::new(setup.index.name.db, catalog::CatalogKind::Dictionary, name);
        let missing = || error(format_args!("Dict does not exist: {}", shown(name)));
        budget.add_data(setup.catalog.text(&entry).map_or(0, <[u8]>::len));
        let terms = setup.catalog.words(&entry).ok_or_else(missing)?.into_iter();
        if includes {
            included.extend(terms.map(<[u8]>::to_vec));
        } else {
            skipped.extend(terms.map(normalize));
        }
    }

    // Check each distinct word that is not excluded. Its position is the prefix of its sums.
    let mut words = Vec::new();
    let definition = &setup.index.layout().definition;
    for word in Query::parse(text, &common.query, definition, &mut budget.limit)?.words {
        // A bigram is not a word, so it cannot be misspelled.
        let is_word = tokens(&word.term).all(|token| token.kind == TokenKind::Word);
        if is_word && !word.is_phonetic() && skipped.insert(word.term.clone()) {
            let pattern = Pattern::fuzzy(&word.term, distance as u8)?;
            let prefix = format!("{} ", words.len()).into();
            words.push((word.term, TermCounter { pattern, prefix, scan: TermScan::default() }));
        }
    }
    let spell_check = SpellCheck { words, included, next_word: 0, next_included: 0 };
    Ok(tally::begin(Box::new(spell_check), setup.role))
}

impl TallyCommand for SpellCheck {
    fn count(&mut self, view: IndexView<'_>, sums: &mut Sums, budget: &mut WorkBudget) -> bool {
        while let Some((_, counter)) = self.words.get_mut(self.next_word) {
            if budget.is_spent() {
                return false;
            }

            if let Some(term) = self.included.get(self.next_included) {
                budget.begin_item(term.len());
                // Adding 0 makes the term a suggestion even if no document contains it.
                if counter.pattern.matches(term, budget) {
                    sums.add(&[&counter.prefix[..], term].concat(), 0.0);
                }
                self.next_included += 1;
            } else if counter.step(view.index.postings.terms(), view, sums, budget) {
                self.next_word += 1;
                self.next_included = 0;
            }
        }

        sums.add(DOCUMENTS, view.index.visible_count() as f64);
        true
    }

    fn write(&self, _: IndexView<'_>, sums: &Sums, out: &mut Reply) {
        // Only words that occur in no document get suggestions.
        let unknown: Vec<_> = self
            .words
            .iter()
            .filter(|(word, counter)| sums.get(&[&counter.prefix[..], word].concat()) == 0.0)
            .collect();

        let is_map = out.protocol == Protocol::Resp3;
        if is_map {
            out.raw(b"%1\r\n+results\r\n");
            out.map(unknown.len());
        } else {
            out.array(unknown.len());
        }

        for (word, counter) in unknown {
            let mut similar: Vec<_> = sums.under(&counter.prefix).collect();
            similar.compact_sort_by(|(_, a_docs), (_, b_docs)| b_docs.total_cmp(a_docs));

            if !is_map {
                out.raw(b"*3\r\n$4\r\nTERM\r\n");
            }
            out.bulk(word);
            out.array(similar.len());
            for (term, docs) in similar {
                write_suggestion(term, docs / sums.get(DOCUMENTS).max(1.0), out);
            }
        }
    }
}

fn write_suggestion(term: &[u8], score: f64, out: &mut Reply) {
    out.map(1);
    if out.protocol == Protocol::Resp3 {
        out.bulk(term);
        out.double(score);
    } else {
        out.double(score);
        out.bulk(term);
    }
}
