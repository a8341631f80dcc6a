//! A recursive-descent parser for the operators of a query.
//!
//! | dialect | precedence, from highest to lowest |
//! |---|---|
//! | 1 | a run of words; `-` and `~`; union; `@field:`; intersection |
//! | 2 | `-`, `~` and `@field:`; intersection; union |

use base::budget::Budget;
use base::resp::Error;

use super::scanner::{Scanner, word_length};
use super::words::Matching;
use super::{FieldFilter, FieldScope, Pattern, Proximity, Query, QueryNode, QueryOptions};
use crate::schema::arguments::error;
use crate::schema::text::{escape, unescape};
use crate::schema::{FieldFlags, IndexDefinition};

/// The maximum nesting depth. Real queries can be deep, because the query builders of client
/// libraries add parentheses for each operator.
pub(super) const DEPTH_MAX: usize = 256;
/// The time and the memory of one clause, here and in the matcher, without its text.
const CLAUSE_UNITS: usize = 20;
const CLAUSE_BYTES: usize = 200;

/// The result of parsing a clause. `None` means that the clause consists only of stop words, and
/// the enclosing operators ignore it.
pub(super) type Parsed = Result<Option<QueryNode>, Error>;

pub(super) struct Parser<'a> {
    pub scanner: Scanner<'a>,
    pub options: &'a QueryOptions,
    pub definition: &'a IndexDefinition,
    /// The query under construction. Nodes refer to its words, patterns and ranges by position.
    pub query: Query,
    /// The fields given by INFIELDS, or all fields.
    default_scope: FieldScope,
    /// The positions of the PHONETIC fields.
    pub phonetic_fields: Vec<usize>,
    /// Set while parsing the operand of `@field:`.
    field_scope: Option<FieldScope>,
    /// Set while parsing the operand of an odd number of `-` operators.
    pub is_negated: bool,
    depth: usize,
    pub budget: &'a mut Budget,
}

impl Query {
    /// Parses the text of a query and adds the FILTER and GEOFILTER options to it. Fails for a
    /// syntax error, an unknown field or parameter, or a query that exceeds the budget.
    pub fn parse(
        text: &[u8],
        options: &QueryOptions,
        definition: &IndexDefinition,
        budget: &mut Budget,
    ) -> Result<Query, Error> {
        budget
            .spend((options.in_fields.len() + options.filters.len()) * definition.lookup_units())?;
        let language = options.language.unwrap_or(definition.language);
        let default_scope = match &options.in_fields[..] {
            [] => FieldScope::All,
            names => FieldScope::of(
                names.iter().filter_map(|name| definition.field_named(name)).collect(),
            ),
        };
        let fields = 0..definition.fields.len();
        let phonetic_fields = fields.filter(|&nth| definition.fields[nth].kind.is_phonetic());
        let mut parser = Parser {
            scanner: Scanner::new(text, options),
            options,
            definition,
            query: Query { scorer: options.scorer(), language, ..Query::default() },
            default_scope,
            phonetic_fields: phonetic_fields.collect(),
            field_scope: None,
            is_negated: false,
            depth: 0,
            budget,
        };

        let mut operands = vec![parser.whole_query()?.unwrap_or_default()];
        for (name, filter) in &options.filters {
            parser.charge_clause()?;
            operands.push(parser.filter_node(name, filter.clone())?);
        }
        let root = intersection(operands, Proximity::default()).unwrap_or_default();
        Ok(Query { root, ..parser.query })
    }
}

impl Parser<'_> {
    fn whole_query(&mut self) -> Parsed {
        let text = self.scanner.skip_separators();
        if text.is_empty() {
            return Ok(None);
        }

        let root = self.expression()?;
        if self.scanner.take("=>") {
            self.query.knn = Some(self.knn()?);
        } else if self.options.is_dialect_1() && text == b"(*)" {
            // Redis rejects this query in dialect 1, and client libraries use that to detect the
            // dialect.
            return Err(self.scanner.syntax_error());
        }

        if !self.scanner.skip_separators().is_empty() {
            return Err(self.scanner.syntax_error());
        }
        self.check_distance_names()?;
        Ok(root)
    }

    fn expression(&mut self) -> Parsed {
        if self.options.is_dialect_1() {
            self.sequence(|parser| parser.alternatives(Self::operand))
        } else {
            self.alternatives(|parser| parser.sequence(Self::operand))
        }
    }

    /// Parses a union: operands separated by `|`.
    fn alternatives(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut operands = Vec::new();
        loop {
            operands.extend(operand(self)?);
            self.scanner.skip_separators();
            if !self.scanner.take("|") {
                return Ok(union(operands));
            }
        }
    }

    /// Parses an intersection: operands that follow each other without an operator.
    fn sequence(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut operands = Vec::new();
        loop {
            operands.extend(operand(self)?);
            if let [] | [b')' | b'|' | b'=', ..] = self.scanner.skip_separators() {
                return Ok(intersection(operands, self.options.proximity));
            }
        }
    }

    /// Parses an operand and its attributes. All recursion passes through here, so this is where
    /// the depth is limited.
    fn operand(&mut self) -> Parsed {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(error(format_args!("A query is limited to {DEPTH_MAX} levels")));
        }

        let node = match self.scanner.skip_separators() {
            [b'-', ..] => self.negation(),
            [b'~', ..] => self.unary(QueryNode::Optional),
            [b'(', ..] => self.group(),
            [b'@', ..] => self.field_clause(),
            _ => self.leaf(),
        }?;
        self.depth -= 1;
        self.with_attributes(node)
    }

    fn negation(&mut self) -> Parsed {
        self.is_negated = !self.is_negated;
        let node = self.unary(QueryNode::Not);
        self.is_negated = !self.is_negated;
        node
    }

    fn unary(&mut self, operator: fn(Box<QueryNode>) -> QueryNode) -> Parsed {
        self.charge_clause()?;
        self.scanner.advance(1);
        Ok(self.operand()?.map(Box::new).map(operator))
    }

    fn group(&mut self) -> Parsed {
        self.scanner.advance(1);
        let node = self.expression()?;
        self.scanner.expect(")")?;
        Ok(node)
    }

    fn field_clause(&mut self) -> Parsed {
        self.charge_clause()?;
        if self.field_scope.is_some() && !self.options.is_dialect_1() {
            return Err(self.scanner.syntax_error());
        }
        let name = self.field_name()?;
        if let Some(node) = self.filter(&name)? {
            return Ok(Some(node));
        }

        // It is a text search, so parse the operand with its scope restricted to the named fields.
        let scope = self.text_fields(&name)?;
        let outer = self.field_scope.replace(scope);
        let mut operands = Vec::from_iter(self.operand()?);
        while self.options.is_dialect_1() && self.take_bar_before_text() {
            operands.extend(self.operand()?);
        }
        self.field_scope = outer;
        Ok(union(operands))
    }

    pub fn field_name(&mut self) -> Result<Vec<u8>, Error> {
        self.budget.spend(2 * self.definition.lookup_units())?;
        self.scanner.expect("@")?;
        self.scanner.word()
    }

    /// Reads the rest of `@first|second:`.
    fn text_fields(&mut self, first: &[u8]) -> Result<FieldScope, Error> {
        let mut fields = Vec::from_iter(self.find_field(first, "TEXT")?);
        while self.scanner.take("|") {
            self.charge_clause()?;
            self.budget.spend(self.definition.lookup_units())?;
            self.scanner.take("@");
            let name = self.scanner.word()?;
            fields.extend(self.find_field(&name, "TEXT")?);
        }
        self.scanner.expect(":")?;
        fields.retain(|&field| self.default_scope.contains(field));
        Ok(FieldScope::of(fields))
    }

    /// Consumes a `|` if text follows it. In dialect 1, such a union stays within the scope of
    /// `@field:`.
    fn take_bar_before_text(&mut self) -> bool {
        let mut ahead = self.scanner;
        ahead.take("|") && (ahead.take("\"") || is_at_term(ahead)) && self.scanner.take("|")
    }

    /// Parses an operand without subexpressions: `ismissing(@field)`, `*`, or text.
    fn leaf(&mut self) -> Parsed {
        if self.scanner.take_all(&["ismissing", "("]) {
            self.charge_clause()?;
            let name = self.field_name()?;
            self.scanner.expect(")")?;
            return self.filter_node(&name, FieldFilter::Missing).map(Some);
        }
        if !is_at_term(self.scanner) && self.field_scope.is_none() && self.scanner.take("*") {
            self.charge_clause()?;
            return Ok(Some(QueryNode::All));
        }

        // In dialect 1, consecutive words bind more tightly than any operator.
        let is_word_run = self.options.is_dialect_1() && is_at_term(self.scanner);
        let mut operands = Vec::from_iter(self.term()?);
        while is_word_run && is_at_term(self.scanner) {
            operands.extend(self.term()?);
        }
        Ok(intersection(operands, self.options.proximity))
    }

    /// Reads a word, a phrase or a pattern.
    fn term(&mut self) -> Parsed {
        if self.scanner.skip_separators().starts_with(b"%") {
            return self.fuzzy();
        }
        if let Some(wildcard) = self.scanner.wildcard()? {
            return self.wildcard(wildcard);
        }

        let star_before = self.scanner.take_adjacent("*");
        let quoted = self.scanner.quoted();
        let text = match quoted {
            Some(content) => content.into(),
            None => self.scanner.text_or_param()?,
        };
        let star_after = self.scanner.take_adjacent("*");

        let affix = Matching::Affix { star_before, star_after };
        match (star_before || star_after, quoted) {
            (true, _) if text.is_empty() => {
                self.pattern(Pattern::affix(star_before, b"", star_after)?)
            }
            (true, Some(content)) => self.all_of(&escape(&unescape(content)), affix),
            (true, None) => self.all_of(&text, affix),
            (false, _) if text.is_empty() => {
                self.check_indexes_empty(self.scope())?;
                self.word(b"", false)
            }
            (false, Some(content)) => self.phrase(content),
            (false, None) => self.bare_word(&text),
        }
    }

    /// Parses `%word%`. The number of `%` signs on each side is the Levenshtein distance.
    fn fuzzy(&mut self) -> Parsed {
        const DISTANCE_MAX: u8 = 3;

        let mut distance = 0;
        while distance < DISTANCE_MAX && self.scanner.take("%") {
            distance += 1;
        }
        let text = self.scanner.text_or_param()?;
        for _ in 0..distance {
            self.scanner.expect("%")?;
        }
        if text.is_empty() {
            return self.pattern(Pattern::fuzzy(b"", distance)?);
        }
        self.all_of(&text, Matching::Fuzzy(distance))
    }

    pub fn scope(&self) -> &FieldScope {
        self.field_scope.as_ref().unwrap_or(&self.default_scope)
    }

    /// Resolves a field that must have the type `kind`. Returns `None` if no document can match,
    /// because the field is NOINDEX. Dialect 1 also returns `None`, instead of an error, for an
    /// unknown field or the wrong type.
    pub fn find_field(&self, name: &[u8], kind: &str) -> Result<Option<usize>, Error> {
        match self.required_field(name, kind) {
            Ok(field) if self.has_flag(field, FieldFlags::NOINDEX) => Ok(None),
            Ok(field) => Ok(Some(field)),
            Err(_) if self.options.is_dialect_1() => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn required_field(&self, name: &[u8], kind: &str) -> Result<usize, Error> {
        let field = self.known_field(name)?;
        if self.definition.fields[field].kind.keyword() != kind {
            let problem = format!("Syntax error: Expected a {kind} field");
            return Err(self.scanner.error_near(&problem, name));
        }
        Ok(field)
    }

    pub fn known_field(&self, name: &[u8]) -> Result<usize, Error> {
        let field = self.definition.field_named(name);
        field.ok_or_else(|| self.scanner.error_near("Unknown field", name))
    }

    pub fn has_flag(&self, field: usize, flag: FieldFlags) -> bool {
        self.definition.fields[field].flags.contains(flag)
    }

    /// Fails if a search for the empty string is restricted to fields of which none has INDEXEMPTY.
    pub fn check_indexes_empty(&self, scope: &FieldScope) -> Result<(), Error> {
        let FieldScope::Only(fields) = scope else { return Ok(()) };
        if fields.iter().any(|&field| self.has_flag(field, FieldFlags::INDEXEMPTY)) {
            return Ok(());
        }
        Err(error("Use `INDEXEMPTY` in field creation in order to index and query empty strings"))
    }

    pub fn charge_clause(&mut self) -> Result<(), Error> {
        self.charge(CLAUSE_UNITS, CLAUSE_BYTES)
    }

    /// Also charges the parameters that were substituted since the last call, because a short query
    /// can copy a long parameter many times.
    pub fn charge(&mut self, units: usize, bytes: usize) -> Result<(), Error> {
        let substituted = std::mem::take(&mut self.scanner.substituted_bytes);
        // Converting text to lower case is the slowest use of a parameter.
        self.budget.spend(units + substituted)?;
        Ok(self.budget.hold(bytes + substituted)?)
    }
}

/// Whether a word or a pattern comes next.
fn is_at_term(mut ahead: Scanner<'_>) -> bool {
    match ahead.skip_separators() {
        [b'%' | b'$', ..] | [b'*', b'$' | b'"', ..] => true,
        [b'*', word @ ..] => word_length(word) > 0,
        word => word_length(word) > 0 && !ahead.take_all(&["ismissing", "("]),
    }
}

pub(super) fn union(mut operands: Vec<QueryNode>) -> Option<QueryNode> {
    if operands.len() > 1 { Some(QueryNode::Or(operands)) } else { operands.pop() }
}

pub(super) fn intersection(
    mut operands: Vec<QueryNode>,
    proximity: Proximity,
) -> Option<QueryNode> {
    if operands.len() > 1 { Some(QueryNode::And(operands, proximity)) } else { operands.pop() }
}
