//! The commands that list terms of an index: FT.TAGVALS and FT.SPELLCHECK.

use std::collections::{BTreeMap, BTreeSet};

use base::resp::{Cursor, Error, Protocol, Reply};

use super::tally::{self, Census, Sums};
use super::{CommonOptions, Setup, Task, View};
use crate::DocSet;
use crate::catalog::{self, Name};
use crate::matcher::TermScan;
use crate::postings::Dictionary;
use crate::query::{Pattern, Query};
use crate::schema::Kind;
use crate::schema::arguments::{count, error, shown, value};
use crate::work::Allowance;

/// The greatest DISTANCE of FT.SPELLCHECK, as in Redis.
const DISTANCE_MAX: usize = 4;
/// The most dictionaries in one request.
const DICTIONARIES_MAX: usize = 16;
/// The name of the sum of all documents. Other names of FT.SPELLCHECK begin with a number.
const DOCUMENTS: &[u8] = b"documents";

/// Counts the visible documents of each term that matches a pattern.
struct Listing {
    pattern: Pattern,
    /// Begins the name of each sum.
    prefix: Vec<u8>,
    scan: TermScan,
}

impl Listing {
    fn step(
        &mut self,
        terms: &Dictionary,
        view: View,
        sums: &mut Sums,
        allowance: &mut Allowance,
    ) -> bool {
        self.scan.step(terms, &self.pattern, allowance, &mut |id| {
            let (term, hidden, mut docs) = (terms.term(id), view.index.hidden(), DocSet::new());
            let units = if hidden.is_empty() { 0 } else { term.docs.add_to(&mut docs) };
            if let visible @ 1.. = term.docs.len() as u64 - docs.intersection_len(hidden) {
                sums.add(&[&self.prefix, term.text()].concat(), visible as f64);
            }
            40 + units
        })
    }
}

/// The position of a TAG field, and the search for its tags.
struct TagValues(usize, Listing);

pub fn begin_tag_values(mut args: Cursor<'_>, setup: Setup<'_>) -> Result<Box<dyn Task>, Error> {
    let definition = &setup.index.layout().definition;
    let field = definition.field_named(args.required()?).ok_or_else(|| error("No such field"))?;
    if !matches!(definition.fields[field].kind, Kind::Tag { .. }) {
        return Err(error("Not a tag field"));
    }
    let all = Listing {
        pattern: Pattern::Glob(b"*".into()),
        prefix: Vec::new(),
        scan: TermScan::default(),
    };
    Ok(tally::begin(Box::new(TagValues(field, all)), setup.role))
}

impl Census for TagValues {
    fn count(&mut self, view: View<'_>, sums: &mut Sums, allowance: &mut Allowance) -> bool {
        let tags = view.index.postings.tag_dictionary(self.0);
        tags.is_none_or(|tags| self.1.step(tags, view, sums, allowance))
    }

    fn write(&self, _: View<'_>, sums: &Sums, out: &mut Reply) {
        out.set(sums.under(b"").count());
        sums.under(b"").for_each(|(tag, _)| out.bulk(tag));
    }
}

struct Spelling {
    /// The words of the query, each with the search for similar terms.
    words: Vec<(Vec<u8>, Listing)>,
    /// The terms of `TERMS INCLUDE`.
    included: Vec<Vec<u8>>,
    /// The next word, and the next included term for it.
    next: (usize, usize),
}

/// `query [DISTANCE distance] [TERMS INCLUDE|EXCLUDE dictionary]... [DIALECT dialect]`
pub fn begin_spelling(mut args: Cursor<'_>, setup: Setup<'_>) -> Result<Box<dyn Task>, Error> {
    let (text, mut common, mut distance) = (args.required()?, CommonOptions::new(&setup), 1);
    let mut dictionaries = BTreeMap::new();
    while args.remaining() > 0 {
        if args.take_word("DISTANCE") {
            distance = count(&mut args, "DISTANCE")?;
        } else if dictionaries.len() < DICTIONARIES_MAX && args.take_word("TERMS") {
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
    let (mut included, mut skipped) = (Vec::new(), BTreeSet::new());
    for (name, includes) in dictionaries {
        let entry = Name::new(setup.index.name.db, catalog::Kind::Dictionary, name);
        let missing = || error(format_args!("Dict does not exist: {}", shown(name)));
        let terms =
            setup.catalog.words(&entry).ok_or_else(missing)?.into_iter().map(<[u8]>::to_vec);
        if includes { included.extend(terms) } else { skipped.extend(terms) }
    }
    let mut words = Vec::new();
    for word in Query::parse(text, &common.query, &setup.index.layout().definition)?.words {
        if skipped.insert(word.term.clone()) {
            let pattern = Pattern::fuzzy(&word.term, distance as u8)?;
            let prefix = format!("{} ", words.len()).into();
            words.push((word.term, Listing { pattern, prefix, scan: TermScan::default() }));
        }
    }
    Ok(tally::begin(Box::new(Spelling { words, included, next: (0, 0) }), setup.role))
}

impl Census for Spelling {
    fn count(&mut self, view: View<'_>, sums: &mut Sums, allowance: &mut Allowance) -> bool {
        while let Some((_, listing)) = self.words.get_mut(self.next.0) {
            if allowance.is_spent() {
                return false;
            } else if let Some(term) = self.included.get(self.next.1) {
                if listing.pattern.matches(term, allowance) {
                    sums.add(&[&listing.prefix[..], term].concat(), 0.0);
                }
                self.next.1 += 1;
            } else if listing.step(view.index.postings.terms(), view, sums, allowance) {
                self.next = (self.next.0 + 1, 0);
            }
        }
        sums.add(DOCUMENTS, view.index.visible_count() as f64);
        true
    }

    fn write(&self, _: View<'_>, sums: &Sums, out: &mut Reply) {
        let is_unknown =
            |it: &&(Vec<u8>, Listing)| sums.get(&[&it.1.prefix[..], &it.0].concat()) == 0.0;
        let unknown: Vec<_> = self.words.iter().filter(is_unknown).collect();
        let is_map = out.protocol == Protocol::Resp3;
        out.raw(if is_map { b"%1\r\n+results\r\n" } else { b"" });
        if is_map {
            out.map(unknown.len())
        } else {
            out.array(unknown.len())
        }
        for (word, listing) in unknown {
            let mut similar: Vec<_> = sums.under(&listing.prefix).collect();
            similar.sort_by(|a, b| b.1.total_cmp(&a.1));
            out.raw(if is_map { b"" } else { b"*3\r\n$4\r\nTERM\r\n" });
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
