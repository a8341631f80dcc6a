//! Parses conditions on TAG, NUMERIC, GEO and GEOSHAPE fields.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use base::numbers::parse_f64;
use base::resp::Error;
use storage::data::geohash::Point;

use super::parser::Parser;
use super::{Circle, FieldFilter, FieldScope, Pattern, QueryNode};
use crate::schema::arguments::{error, keyword, parse_up_to, shown};
use crate::schema::text::{fold, unescape};
use crate::schema::{FieldFlags, FieldType};
use crate::shapes::{Relation, Shape, ShapeClause, ShapeError};

/// The time and the memory of one tag in a list, without its text.
const TAG_UNITS: usize = 10;
const TAG_BYTES: usize = 32;

enum Tag {
    Exact(Vec<u8>),
    Pattern(Pattern),
}

impl Parser<'_> {
    /// Parses the condition that follows `@name`. If it is a text search instead, returns `None`
    /// and consumes nothing.
    pub fn filter(&mut self, name: &[u8]) -> Result<Option<QueryNode>, Error> {
        if self.scanner.take_all(&[":", "{"]) {
            self.tags(name).map(Some)
        } else if self.scanner.take_all(&[":", "["]) {
            let node = self.bracketed(name)?;
            self.scanner.expect("]")?;
            Ok(Some(node))
        } else {
            let mut operators = ["==", "!=", "<=", ">=", "<", ">"].into_iter();
            let operator = operators.find(|operator| self.scanner.take(operator));
            operator.map(|operator| self.comparison(name, operator)).transpose()
        }
    }

    /// Builds the node for a condition on the field `name`, after checking that the field supports
    /// it.
    pub fn filter_node(&self, name: &[u8], filter: FieldFilter) -> Result<QueryNode, Error> {
        let field = match filter {
            FieldFilter::Tags { .. } => self.find_field(name, "TAG")?,
            FieldFilter::Numbers(_) => self.find_field(name, "NUMERIC")?,
            FieldFilter::Area(_) => self.find_field(name, "GEO")?,
            FieldFilter::Missing => {
                let field = self.known_field(name)?;
                if !self.has_flag(field, FieldFlags::INDEXMISSING) {
                    return Err(error(format_args!(
                        "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                        shown(name)
                    )));
                }
                Some(field)
            }
        };
        Ok(field.map_or(QueryNode::Nothing, |field| QueryNode::Field(field, Box::new(filter))))
    }

    /// Parses the rest of `{tag | tag | …}`.
    fn tags(&mut self, name: &[u8]) -> Result<QueryNode, Error> {
        let field = self.find_field(name, "TAG")?;
        let keeps_case = field.is_some_and(|field| self.has_flag(field, FieldFlags::CASESENSITIVE));

        let mut exact = Vec::new();
        let mut patterns = Vec::new();
        loop {
            match self.tag(keeps_case)? {
                Tag::Exact(tag) => exact.push(tag),
                Tag::Pattern(pattern) => {
                    self.charge_clause()?;
                    patterns.push(pattern);
                }
            }
            self.charge(TAG_UNITS, TAG_BYTES)?;
            if !self.scanner.take("|") {
                break;
            }
        }
        self.scanner.expect("}")?;

        exact.sort_unstable();
        exact.dedup();
        if let Some(field) = field
            && exact.first().is_some_and(Vec::is_empty)
        {
            self.check_indexes_empty(&FieldScope::of(vec![field]))?;
        }
        self.filter_node(name, FieldFilter::Tags { exact, patterns })
    }

    fn tag(&mut self, keeps_case: bool) -> Result<Tag, Error> {
        let normalize = |text: Vec<u8>| if keeps_case { text } else { fold(&text).into_owned() };
        self.scanner.skip_blanks();
        if let Some(wildcard) = self.scanner.wildcard()? {
            return Pattern::wildcard(&normalize(wildcard.into())).map(Tag::Pattern);
        }

        let star_before = self.scanner.take_adjacent("*");
        let text = normalize(self.tag_text()?);
        let star_after = self.scanner.take_adjacent("*");
        if star_before || star_after {
            return Pattern::affix(star_before, &text, star_after).map(Tag::Pattern);
        }
        Ok(Tag::Exact(text))
    }

    fn tag_text(&mut self) -> Result<Vec<u8>, Error> {
        if let Some(content) = self.scanner.quoted() {
            return Ok(unescape(content));
        }
        if self.scanner.rest().starts_with(b"$") {
            return self.scanner.word_or_param();
        }

        let text = self.scanner.until(b"{|}*");
        let trimmed = text.trim_ascii_end();
        if trimmed.is_empty() {
            return Err(self.scanner.syntax_error());
        }
        // An odd number of trailing backslashes escapes the first whitespace character that was
        // trimmed.
        let escaped_space = trimmed.iter().rev().take_while(|&&byte| byte == b'\\').count() % 2;
        Ok(unescape(&text[..text.len().min(trimmed.len() + escaped_space)]))
    }

    /// Parses what follows `@name:[`: a vector range, a numeric range, a radius or a shape.
    fn bracketed(&mut self, name: &[u8]) -> Result<QueryNode, Error> {
        if self.scanner.take("VECTOR_RANGE") {
            return self.vector_range(name);
        }
        for relation in Relation::ALL {
            if self.scanner.take(relation.keyword()) {
                return self.shape(name, relation);
            }
        }

        let mut values = Vec::new();
        while values.len() < 4 && !self.scanner.skip_blanks().starts_with(b"]") {
            values.push(self.number_text()?);
            self.scanner.take(",");
        }

        let filter = match &values[..] {
            [only] if !only.starts_with(b"(") => {
                FieldFilter::Numbers((self.bound(only)?, self.bound(only)?))
            }
            [min, max] => FieldFilter::Numbers((self.bound(min)?, self.bound(max)?)),
            [longitude, latitude, radius, unit] => parse_area([longitude, latitude, radius, unit])?,
            _ => return Err(self.scanner.syntax_error()),
        };
        self.filter_node(name, filter)
    }

    /// Reads the `$shape` parameter with which a GEOSHAPE field is compared.
    fn shape(&mut self, name: &[u8], relation: Relation) -> Result<QueryNode, Error> {
        let text = self.scanner.param()?.clone();
        let Some(field) = self.find_field(name, "GEOSHAPE")? else { return Ok(QueryNode::Nothing) };
        let FieldType::GeoShape(space) = self.definition.fields[field].kind else {
            unreachable!("the type of the field was checked")
        };

        let shape = Shape::parse(&text, space, self.budget).map_err(|reason| match reason {
            ShapeError::Invalid(reason) => {
                error(format_args!("Error querying geoshape index: {reason}"))
            }
            ShapeError::OverBudget(over_budget) => over_budget.into(),
        })?;
        self.query.shapes.push(ShapeClause { field, space, relation, shape }.into());
        Ok(QueryNode::Shape(self.query.shapes.len() - 1))
    }

    fn comparison(&mut self, name: &[u8], operator: &str) -> Result<QueryNode, Error> {
        let number = parse_f64(&self.number_text()?).ok_or_else(|| self.scanner.syntax_error())?;
        let interval = match operator {
            "<" => (Unbounded, Excluded(number)),
            "<=" => (Unbounded, Included(number)),
            ">" => (Excluded(number), Unbounded),
            ">=" => (Included(number), Unbounded),
            _ => (Included(number), Included(number)),
        };
        let node = self.filter_node(name, FieldFilter::Numbers(interval))?;
        Ok(if operator == "!=" { QueryNode::Not(Box::new(node)) } else { node })
    }

    /// Reads a numeric argument such as `(-$name`, and returns its text with the parameter
    /// substituted.
    fn number_text(&mut self) -> Result<Vec<u8>, Error> {
        let mut text = Vec::new();
        if self.scanner.take("(") {
            text.push(b'(');
        }

        let is_negated = !self.scanner.take("+") && self.scanner.take("-");
        match self.scanner.argument()? {
            number if !is_negated => text.extend(number),
            [b'-', digits @ ..] => text.extend(digits),
            [b'+', digits @ ..] | digits => text.extend([b"-", digits].concat()),
        }
        Ok(text)
    }

    fn bound(&self, text: &[u8]) -> Result<Bound<f64>, Error> {
        parse_bound(text).ok_or_else(|| self.scanner.error_near("Syntax error", text))
    }
}

/// Parses one end of a numeric range. A leading `(` makes it exclusive.
pub fn parse_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text {
        [b'(', number @ ..] => parse_f64(number).map(Excluded),
        number => parse_f64(number).map(Included),
    }
}

pub fn parse_area([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<FieldFilter, Error> {
    let center = parse_f64(longitude)
        .zip(parse_f64(latitude))
        .map(|(longitude, latitude)| Point { longitude, latitude })
        .filter(|center| center.longitude.abs() <= 180.0 && center.latitude.abs() <= 90.0)
        .ok_or_else(|| error("Invalid GeoFilter lat/lon"))?;
    let radius = parse_up_to(radius, f64::MAX).ok_or_else(|| error("Invalid GeoFilter radius"))?;
    let unit_m = match &keyword(unit)[..] {
        "M" => 1.0,
        "KM" => 1000.0,
        "FT" => 0.3048,
        "MI" => 1609.34,
        _ => return Err(error("Invalid GeoFilter unit")),
    };
    Ok(FieldFilter::Area(Circle { center, radius_m: radius * unit_m }))
}
