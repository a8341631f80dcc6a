//! Shows how a query was understood, as an indented tree. The format is meant for people.

use std::borrow::Cow;
use std::ops::Bound;

use super::{Circle, Filter, Node, Pattern, Query, Scope, Word};
use crate::schema::Definition;
use crate::schema::arguments::shown;

/// Each line names its fields, so the text could otherwise be far longer than the query.
const SHOWN_FIELDS_MAX: usize = 8;

impl Query {
    /// Each line ends with a line feed.
    pub fn explain(&self, definition: &Definition) -> String {
        let mut writer = Writer { query: self, definition, text: String::new(), depth: 0 };
        match &self.knn {
            Some(knn) => {
                let (field, name) = (writer.name(knn.field), shown(&knn.name));
                writer.unary(&format!("KNN {} @{field} AS {name}", knn.k), &self.root);
            }
            None => writer.node(&self.root),
        }
        writer.text
    }
}

struct Writer<'a> {
    query: &'a Query,
    definition: &'a Definition,
    text: String,
    depth: usize,
}

impl<'a> Writer<'a> {
    fn node(&mut self, node: &Node) {
        match node {
            Node::All => self.line("<WILDCARD>"),
            Node::Nothing => self.line("<EMPTY>"),
            Node::Word(nth) => self.word(&self.query.words[*nth]),
            Node::Pattern(nth) => {
                let (pattern, scope) = &self.query.patterns[*nth];
                self.line(&(self.scope(scope) + &pattern_text(pattern)));
            }
            Node::VectorRange(nth) => {
                let range = &self.query.ranges[*nth];
                self.line(&format!(
                    "VECTOR_RANGE {{@{} {}}}",
                    self.name(range.field),
                    range.radius
                ));
            }
            Node::Field(field, filter) => self.line(&filter_text(&self.name(*field), filter)),
            Node::And(operands, nearness) => {
                let slop = nearness.slop.map(|slop| format!(" SLOP {slop}")).unwrap_or_default();
                let order = if nearness.in_order { " INORDER" } else { "" };
                self.block(&format!("INTERSECT{slop}{order}"), operands);
            }
            Node::Or(operands) => self.block("UNION", operands),
            Node::Not(operand) => self.unary("NOT", operand),
            Node::Optional(operand) => self.unary("OPTIONAL", operand),
            Node::Weighted(operand, weight) => self.unary(&format!("WEIGHT {weight}"), operand),
        }
    }

    fn word(&mut self, word: &Word) {
        let (scope, term) = (self.scope(&word.scope), shown(&word.term));
        let Some(stem) = &word.stem else { return self.line(&format!("{scope}\"{term}\"")) };
        self.line(&format!("{scope}UNION {{"));
        self.line(&format!("  {term}"));
        self.line(&format!("  +{}(expanded)", shown(stem)));
        self.line("}");
    }

    fn unary(&mut self, title: &str, operand: &Node) {
        self.block(title, std::slice::from_ref(operand));
    }

    fn block(&mut self, title: &str, operands: &[Node]) {
        self.line(&format!("{title} {{"));
        self.depth += 1;
        for operand in operands {
            self.node(operand);
        }
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, line: &str) {
        self.text.extend([&"  ".repeat(self.depth.min(32)), line, "\n"]);
    }

    fn scope(&self, scope: &Scope) -> String {
        let Scope::Only(fields) = scope else { return String::new() };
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

fn filter_text(name: &str, filter: &Filter) -> String {
    match filter {
        Filter::Tags { exact, patterns } => {
            let exact = exact.iter().map(|tag| shown(tag).into_owned());
            let tags = Vec::from_iter(exact.chain(patterns.iter().map(pattern_text)));
            format!("TAG:@{name} {{{}}}", tags.join(" | "))
        }
        Filter::Numbers((min, max)) => {
            let parts = |bound, end| match bound {
                Bound::Included(number) => (number, "<="),
                Bound::Excluded(number) => (number, "<"),
                Bound::Unbounded => (end, "<="),
            };
            let (min, above) = parts(*min, f64::NEG_INFINITY);
            let (max, below) = parts(*max, f64::INFINITY);
            format!("NUMERIC {{{min:.6} {above} @{name} {below} {max:.6}}}")
        }
        Filter::Area(Circle { center, radius_m }) => {
            format!("GEO {{@{name} {},{} {radius_m} m}}", center.longitude, center.latitude)
        }
        Filter::Missing => format!("ISMISSING {{@{name}}}"),
    }
}
