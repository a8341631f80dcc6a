//! Prints a parsed query as an indented tree for FT.EXPLAIN. The format is meant for humans.

use std::borrow::Cow;
use std::ops::Bound;

use base::budget::{Budget, OverBudget};

use super::{Circle, FieldFilter, FieldScope, Pattern, Query, QueryNode, Word};
use crate::schema::IndexDefinition;
use crate::schema::arguments::shown;

/// The maximum number of field names per line. Every line repeats its fields, so without a limit
/// the output could be far longer than the query.
const SHOWN_FIELDS_MAX: usize = 8;
const INDENT_LEVELS_MAX: usize = 32;
/// The cost of formatting a line, without its length.
const LINE_UNITS: usize = 30;

impl Query {
    /// Returns the output of FT.EXPLAIN. Every line ends with a line feed.
    pub fn explain(
        &self,
        definition: &IndexDefinition,
        budget: &mut Budget,
    ) -> Result<String, OverBudget> {
        let mut writer = Writer { query: self, definition, text: String::new(), depth: 0, budget };
        match &self.knn {
            Some(knn) => {
                let field = writer.name(knn.field);
                let name = shown(&knn.name);
                writer.unary(&format!("KNN {} @{field} AS {name}", knn.k), &self.root);
            }
            None => writer.node(&self.root),
        }
        writer.budget.check().map(|()| writer.text)
    }
}

struct Writer<'a> {
    query: &'a Query,
    definition: &'a IndexDefinition,
    text: String,
    depth: usize,
    budget: &'a mut Budget,
}

impl<'a> Writer<'a> {
    fn node(&mut self, node: &QueryNode) {
        if self.budget.check().is_err() {
            return;
        }

        match node {
            QueryNode::All => self.line("<WILDCARD>"),
            QueryNode::Nothing => self.line("<EMPTY>"),
            QueryNode::Word(nth) => self.word(&self.query.words[*nth]),
            QueryNode::Pattern(nth) => {
                let (pattern, scope) = &self.query.patterns[*nth];
                self.line(&(self.scope(scope) + &pattern_text(pattern)));
            }
            QueryNode::VectorRange(nth) => {
                let range = &self.query.ranges[*nth];
                self.line(&format!(
                    "VECTOR_RANGE {{@{} {}}}",
                    self.name(range.field),
                    range.radius
                ));
            }
            QueryNode::Shape(nth) => {
                let clause = &self.query.shapes[*nth];
                let relation = clause.relation.keyword();
                self.line(&format!("GEOSHAPE {{@{} {relation}}}", self.name(clause.field)));
            }
            QueryNode::Field(field, filter) => self.line(&filter_text(&self.name(*field), filter)),
            QueryNode::And(operands, proximity) => {
                let slop = proximity.slop.map(|slop| format!(" SLOP {slop}")).unwrap_or_default();
                let order = if proximity.in_order { " INORDER" } else { "" };
                self.block(&format!("INTERSECT{slop}{order}"), operands);
            }
            QueryNode::Or(operands) => self.block("UNION", operands),
            QueryNode::Not(operand) => self.unary("NOT", operand),
            QueryNode::Optional(operand) => self.unary("OPTIONAL", operand),
            QueryNode::Weighted(operand, weight) => {
                self.unary(&format!("WEIGHT {weight}"), operand)
            }
        }
    }

    fn word(&mut self, word: &Word) {
        let scope = self.scope(&word.scope);
        let term = shown(&word.term);
        if word.is_phonetic() {
            self.line(&format!("{scope}{term}(phonetic)"));
            return;
        }
        let Some(stem) = &word.stem else {
            self.line(&format!("{scope}\"{term}\""));
            return;
        };

        self.line(&format!("{scope}UNION {{"));
        self.line(&format!("  {term}"));
        self.line(&format!("  +{}(expanded)", shown(stem)));
        self.line("}");
    }

    fn unary(&mut self, title: &str, operand: &QueryNode) {
        self.block(title, std::slice::from_ref(operand));
    }

    fn block(&mut self, title: &str, operands: &[QueryNode]) {
        self.line(&format!("{title} {{"));
        self.depth += 1;
        for operand in operands {
            self.node(operand);
        }
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, line: &str) {
        // `node` stops at the verdict. Long numbers make formatting cost a unit per byte.
        _ = self.budget.spend(LINE_UNITS + line.len()).and(self.budget.hold(line.len()));
        self.text.extend([&"  ".repeat(self.depth.min(INDENT_LEVELS_MAX)), line, "\n"]);
    }

    fn scope(&self, scope: &FieldScope) -> String {
        let FieldScope::Only(fields) = scope else { return String::new() };
        let names = fields.iter().take(SHOWN_FIELDS_MAX).map(|&field| self.name(field));
        let more = if fields.len() > SHOWN_FIELDS_MAX { "|..." } else { "" };
        format!("@{}{more}:", Vec::from_iter(names).join("|"))
    }

    fn name(&self, field: usize) -> Cow<'a, str> {
        shown(&self.definition.fields[field].name)
    }
}

fn pattern_text(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Glob(glob) => format!("PATTERN {{{}}}", shown(glob)),
        Pattern::Fuzzy { word, distance } => {
            format!("FUZZY {distance} {{{}}}", String::from_iter(word))
        }
    }
}

fn filter_text(name: &str, filter: &FieldFilter) -> String {
    match filter {
        FieldFilter::Tags { exact, patterns } => {
            let exact = exact.iter().map(|tag| shown(tag).into_owned());
            let tags = Vec::from_iter(exact.chain(patterns.iter().map(pattern_text)));
            format!("TAG:@{name} {{{}}}", tags.join(" | "))
        }
        FieldFilter::Numbers((min, max)) => {
            let limit_and_operator = |bound, infinity| match bound {
                Bound::Included(number) => (number, "<="),
                Bound::Excluded(number) => (number, "<"),
                Bound::Unbounded => (infinity, "<="),
            };
            let (min, above) = limit_and_operator(*min, f64::NEG_INFINITY);
            let (max, below) = limit_and_operator(*max, f64::INFINITY);
            format!("NUMERIC {{{min:.6} {above} @{name} {below} {max:.6}}}")
        }
        FieldFilter::Area(Circle { center, radius_m }) => {
            format!("GEO {{@{name} {},{} {radius_m} m}}", center.longitude, center.latitude)
        }
        FieldFilter::Missing => format!("ISMISSING {{@{name}}}"),
    }
}
