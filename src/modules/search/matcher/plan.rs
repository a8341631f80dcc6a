//! Evaluates a query on the postings.
//!
//! A function returns `None` when the allowance is spent, and its [`Task`] says where to go on.
//! Each call does some work before it looks at the allowance. A task remembers texts and keys, but
//! no numbers of terms, because the index changes between calls.

use std::mem::take;
use std::ops::Range;

use roaring::RoaringBitmap;

use super::{Candidates, Expansion, Forms, TermScan, scan};
use crate::postings::{Dictionary, Postings};
use crate::query::{Circle, Filter, Nearness, Node, Pattern, Query};
use crate::work::Allowance;
use crate::{DocId, DocSet};

/// To judge a document costs about as much as to visit this many entries in a scan.
const VISITS_PER_DOC: u64 = 4;
/// An intersection first tries each scan with this limit, to find a narrow one.
const TRIAL_VISITS: u64 = 1024;

pub struct Planner<'a> {
    pub query: &'a Query,
    pub forms: &'a [Forms],
    pub expansions: &'a mut [Option<Expansion>],
    pub postings: &'a Postings,
    pub ranges: &'a [DocSet],
    pub allowance: &'a mut Allowance,
}

/// The progress in one node.
#[derive(Default)]
pub struct Task {
    /// The operands, tags or ranges of keys that are finished, and their result.
    done: usize,
    docs: DocSet,
    is_inexact: bool,
    operand: Option<Box<Task>>,
    /// The operands of an intersection, the cheapest first. Those that fail their trial come again.
    order: Vec<usize>,
    /// Whether an operand of an intersection has set `docs`.
    is_narrowed: bool,
    terms: TermScan,
    expansion: Option<Expansion>,
    next_key: (u64, DocId),
    visited_keys: u64,
}

enum Outcome {
    Found(Candidates),
    /// Any document may match.
    Unknown,
}

fn found(docs: DocSet, is_exact: bool) -> Outcome {
    Outcome::Found(Candidates { docs, is_exact })
}

impl Planner<'_> {
    pub fn plan(&mut self, task: &mut Task) -> Option<Candidates> {
        Some(match self.operand(&self.query.root, task, u64::MAX)? {
            Outcome::Found(candidates) => candidates,
            Outcome::Unknown => Candidates { docs: self.postings.all().clone(), is_exact: false },
        })
    }

    /// A scan in the operand gives up after about `limit` visits.
    fn operand(&mut self, node: &Node, parent: &mut Task, limit: u64) -> Option<Outcome> {
        let outcome = self.node(node, parent.operand.get_or_insert_default(), limit)?;
        parent.operand = None;
        self.allowance.spend(20);
        if let Outcome::Found(Candidates { docs, .. }) = &outcome {
            // This pays for the parent, which combines the two sets.
            self.allowance.spend((docs.serialized_size() + parent.docs.serialized_size()) / 16);
        }
        Some(outcome)
    }

    fn node(&mut self, node: &Node, task: &mut Task, limit: u64) -> Option<Outcome> {
        let all = self.postings.all();
        match node {
            Node::All | Node::Optional(_) => Some(found(all.clone(), true)),
            Node::Nothing => Some(found(DocSet::new(), true)),
            Node::Word(nth) => Some(self.word(*nth)),
            Node::Pattern(nth) => self.pattern(*nth, task, limit),
            Node::VectorRange(nth) => Some(found(&self.ranges[*nth] & all, false)),
            Node::Field(field, filter) => self.filter(*field, filter, task, limit),
            Node::And(operands, nearness) => {
                task.is_inexact |= *nearness != Nearness::default();
                self.intersection(operands, task, limit)
            }
            Node::Or(operands) => self.union(operands, task, limit),
            Node::Not(operand) => Some(match self.operand(operand, task, limit)? {
                Outcome::Found(Candidates { docs, is_exact: true }) => found(all - docs, true),
                _ => Outcome::Unknown,
            }),
            Node::Weighted(operand, _) => self.node(operand, task, limit),
        }
    }

    fn intersection(&mut self, operands: &[Node], task: &mut Task, limit: u64) -> Option<Outcome> {
        if task.order.is_empty() {
            task.order.extend(0..operands.len());
            task.order.sort_by_key(|&nth| Effort::of(&operands[nth]));
        }
        while let Some(&nth) = task.order.get(task.done) {
            let judging = if task.is_narrowed { task.docs.len() * VISITS_PER_DOC } else { limit };
            let limit = limit.min(judging);
            let is_trial = task.done < operands.len()
                && limit > TRIAL_VISITS
                && Effort::of(&operands[nth]) == Effort::Scan;
            match self.operand(&operands[nth], task, if is_trial { TRIAL_VISITS } else { limit })? {
                Outcome::Unknown if is_trial => task.order.push(nth),
                Outcome::Unknown => task.is_inexact = true,
                Outcome::Found(Candidates { docs, is_exact }) => {
                    task.docs = if task.is_narrowed { take(&mut task.docs) & docs } else { docs };
                    task.is_narrowed = true;
                    task.is_inexact |= !is_exact;
                    if task.docs.is_empty() {
                        return Some(found(DocSet::new(), true));
                    }
                }
            }
            self.finish_part(task)?;
        }
        Some(if task.is_narrowed { task.finish() } else { Outcome::Unknown })
    }

    fn union(&mut self, operands: &[Node], task: &mut Task, limit: u64) -> Option<Outcome> {
        while let Some(operand) = operands.get(task.done) {
            let Outcome::Found(candidates) = self.operand(operand, task, limit)? else {
                return Some(Outcome::Unknown);
            };
            task.docs |= candidates.docs;
            task.is_inexact |= !candidates.is_exact;
            self.finish_part(task)?;
        }
        Some(task.finish())
    }

    /// The postings of a term know neither fields nor languages. So they are exact only if neither
    /// matters.
    fn word(&mut self, nth: usize) -> Outcome {
        let (forms, scope) = (&self.forms[nth], &self.query.words[nth].scope);
        let mut docs = DocSet::new();
        for term in forms.all() {
            self.allowance.spend(self.postings.terms().term(term).docs.add_to(&mut docs));
        }
        let in_each_field = self.postings.text_fields().all(|(field, text)| {
            self.allowance.spend(1);
            scope.contains(field) && (text.is_stemmed || forms.others.is_empty())
        });
        let languages = self.postings.languages();
        found(docs, in_each_field && forms.others.iter().all(|form| languages & !form.1 == 0))
    }

    fn pattern(&mut self, nth: usize, task: &mut Task, limit: u64) -> Option<Outcome> {
        let ((pattern, scope), terms) = (&self.query.patterns[nth], self.postings.terms());
        let version = terms.version();
        task.expansion.get_or_insert(Expansion { terms: RoaringBitmap::new(), version });
        // To judge a pattern means to visit all terms of the document.
        let limit = limit.saturating_mul(1 + (self.postings.mean_length() as u32 / 8) as u64);
        if !self.scan_terms(terms, pattern, task, limit)? {
            return Some(Outcome::Unknown);
        }
        self.expansions[nth] = task.expansion.take();
        task.is_inexact = !self.postings.text_fields().all(|(field, _)| scope.contains(field));
        Some(task.finish())
    }

    fn filter(
        &mut self,
        field: usize,
        filter: &Filter,
        task: &mut Task,
        limit: u64,
    ) -> Option<Outcome> {
        match filter {
            Filter::Missing => {
                let present = self.postings.present(field).expect("the parser checks fields");
                Some(found(self.postings.all() - present, true))
            }
            Filter::Numbers(interval) => {
                self.scan_keys(field, &[scan::number_keys(*interval)], None, task, limit)
            }
            Filter::Area(circle) => {
                self.scan_keys(field, &scan::geohashes(*circle), Some(circle), task, limit)
            }
            Filter::Tags { exact, patterns } => {
                let tags = self.postings.tag_dictionary(field).expect("the parser checks fields");
                while let Some(tag) = exact.get(task.done) {
                    let cost = tags.find(tag).map(|id| tags.term(id).docs.add_to(&mut task.docs));
                    self.allowance.spend(50 + cost.unwrap_or(0));
                    self.finish_part(task)?;
                }
                while let Some(pattern) = patterns.get(task.done - exact.len()) {
                    if !self.scan_terms(tags, pattern, task, limit)? {
                        return Some(Outcome::Unknown);
                    }
                    task.terms = TermScan::default();
                    self.finish_part(task)?;
                }
                Some(task.finish())
            }
        }
    }

    /// Returns false if the scan gives up.
    fn scan_terms(
        &mut self,
        terms: &Dictionary,
        pattern: &Pattern,
        task: &mut Task,
        limit: u64,
    ) -> Option<bool> {
        let mut add = |id| {
            if let Some(expansion) = &mut task.expansion {
                expansion.terms.insert(id);
            }
            30 + terms.term(id).docs.add_to(&mut task.docs)
        };
        while !task.terms.step(terms, pattern, self.allowance, &mut add) {
            if task.terms.visited > limit {
                return Some(false);
            }
            self.go_on()?;
        }
        Some(true)
    }

    fn scan_keys(
        &mut self,
        field: usize,
        ranges: &[Range<u64>],
        circle: Option<&Circle>,
        task: &mut Task,
        limit: u64,
    ) -> Option<Outcome> {
        let keys = self.postings.ordered(field).expect("the parser checks fields");
        while let Some(range) = ranges.get(task.done) {
            self.allowance.spend(30);
            let rest = keys.iter_from(task.next_key.max((range.start, 0)));
            for (key, id) in rest.take_while(|&(key, _)| key < range.end) {
                task.visited_keys += 1;
                if task.visited_keys > limit {
                    return Some(Outcome::Unknown);
                }
                if circle.is_none_or(|circle| circle.contains(key)) {
                    task.docs.insert(id);
                }
                task.next_key = (key, id + 1);
                self.allowance.spend(if circle.is_some() { 20 } else { 6 });
                self.go_on()?;
            }
            task.next_key = (0, 0);
            self.finish_part(task)?;
        }
        Some(task.finish())
    }

    fn finish_part(&self, task: &mut Task) -> Option<()> {
        task.done += 1;
        self.go_on()
    }

    fn go_on(&self) -> Option<()> {
        (!self.allowance.is_spent()).then_some(())
    }
}

impl Task {
    fn finish(&mut self) -> Outcome {
        found(take(&mut self.docs), !self.is_inexact)
    }
}

/// The order in which an intersection takes its operands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Effort {
    Lookup,
    Scan,
    Compound,
    /// The operand seldom rules out many documents.
    Wide,
}

impl Effort {
    fn of(node: &Node) -> Effort {
        match node {
            Node::Nothing | Node::Word(_) | Node::VectorRange(_) => Effort::Lookup,
            Node::Field(_, filter) => match &**filter {
                Filter::Missing => Effort::Lookup,
                Filter::Tags { patterns, .. } if patterns.is_empty() => Effort::Lookup,
                Filter::Tags { .. } | Filter::Numbers(_) | Filter::Area(_) => Effort::Scan,
            },
            Node::Pattern(_) => Effort::Scan,
            Node::And(..) | Node::Or(_) | Node::Weighted(..) => Effort::Compound,
            Node::All | Node::Optional(_) | Node::Not(_) => Effort::Wide,
        }
    }
}
