//! Parses KNN and VECTOR_RANGE clauses, and query attributes (`=>{$name: value; …}`).

use std::collections::BTreeSet;
use std::sync::Arc;

use base::budget::Budget;
use base::numbers::parse_i64;
use base::resp::Error;

use super::parser::{Parsed, Parser};
use super::{HybridPolicy, Knn, Proximity, QueryNode, VectorRange};
use crate::schema::FieldType;
use crate::schema::arguments::{error, keyword, parse_count, parse_up_to, shown};
use crate::schema::text::unescape;
use crate::vectors::VectorSpec;

/// A query vector is kept in several forms, which take at most this much memory per element.
const VECTOR_BYTES_PER_DIMENSION: usize = 32;

struct Attribute<'a> {
    name: Vec<u8>,
    value: &'a [u8],
}

impl<'a> Parser<'a> {
    /// Applies the attributes that follow a clause, if there are any.
    pub fn with_attributes(&mut self, node: Option<QueryNode>) -> Parsed {
        let attributes = self.attributes()?;
        let Some(mut node) = node else { return Ok(None) };

        let mut weight = None;
        for attribute in attributes {
            match (&keyword(&attribute.name)[..], &mut node) {
                ("WEIGHT", _) => weight = Some(attribute.number()?),
                ("PHONETIC", node) => self.set_phonetic(node, attribute.boolean()?)?,
                ("EPSILON", QueryNode::VectorRange(nth)) => {
                    self.query.ranges[*nth].epsilon = Some(attribute.number()?);
                }
                ("YIELD_DISTANCE_AS", QueryNode::VectorRange(nth)) => {
                    self.query.ranges[*nth].name = Some(unescape(attribute.value));
                }
                (_, QueryNode::And(_, proximity)) => attribute.apply_to_text(proximity)?,
                // Only an intersection has a proximity, so just validate the attribute.
                _ => attribute.apply_to_text(&mut Proximity::default())?,
            }
        }

        Ok(Some(match weight {
            Some(weight) => QueryNode::Weighted(Box::new(node), weight),
            None => node,
        }))
    }

    fn attributes(&mut self) -> Result<Vec<Attribute<'a>>, Error> {
        let mut attributes = Vec::new();
        while self.scanner.take_all(&["=>", "{"]) {
            while self.scanner.take("$") {
                self.charge_clause()?;
                let name = self.scanner.word()?;
                self.scanner.expect(":")?;
                attributes.push(Attribute { name, value: self.scanner.argument()? });
                self.scanner.take(";");
            }
            self.scanner.expect("}")?;
        }
        Ok(attributes)
    }

    /// Reads `[KNN k @field $blob …]` and its attributes.
    pub fn knn(&mut self) -> Result<Knn, Error> {
        self.scanner.expect("[")?;
        self.scanner.expect("KNN")?;
        let k = parse_count(self.scanner.argument()?).ok_or_else(|| self.scanner.syntax_error())?;
        let field_name = self.field_name()?;
        let (field, blob) = self.vector(&field_name)?;

        let mut knn = Knn::new(field, &field_name, k, blob);
        while !self.scanner.take("]") {
            self.charge_clause()?;
            let name = self.scanner.word()?;
            Attribute { name, value: self.scanner.argument()? }.apply_to_knn(&mut knn)?;
        }
        for attribute in self.attributes()? {
            attribute.apply_to_knn(&mut knn)?;
        }
        Ok(knn)
    }

    /// Reads `radius $blob`.
    pub fn vector_range(&mut self, field_name: &[u8]) -> Result<QueryNode, Error> {
        let attribute = Attribute { name: b"radius".into(), value: self.scanner.argument()? };
        let radius = attribute.required(parse_up_to(attribute.value, f64::INFINITY))?;
        let (field, blob) = self.vector(field_name)?;
        self.query.ranges.push(VectorRange { field, radius, blob, epsilon: None, name: None });
        Ok(QueryNode::VectorRange(self.query.ranges.len() - 1))
    }

    /// Resolves a VECTOR field, and reads the `$blob` parameter that is compared with it.
    fn vector(&mut self, field_name: &[u8]) -> Result<(usize, Arc<[u8]>), Error> {
        let field = self.known_field(field_name)?;
        let FieldType::Vector(spec) = &self.definition.fields[field].kind else {
            return Err(self.scanner.error_near("Expected a VECTOR field", field_name));
        };

        let blob = self.scanner.param()?;
        check_query_vector(spec, blob, self.budget)?;
        Ok((field, blob.clone()))
    }

    /// Fails if two vector clauses return their distance under the same name.
    pub fn check_distance_names(&self) -> Result<(), Error> {
        let range_names = self.query.ranges.iter().filter_map(|range| range.name.as_ref());
        let mut seen = BTreeSet::new();
        for name in range_names.chain(self.query.knn.iter().map(|knn| &knn.name)) {
            if !seen.insert(name) {
                let name = shown(name);
                return Err(error(format_args!("Property `{name}` specified more than once")));
            }
        }
        Ok(())
    }
}

/// Fails if a query vector does not fit its field, or if the budget has no memory for it.
pub fn check_query_vector(
    spec: &VectorSpec,
    blob: &[u8],
    budget: &mut Budget,
) -> Result<(), Error> {
    let size = blob.len();
    let expected = spec.blob_bytes();
    if size != expected {
        return Err(error(format_args!(
            "Error parsing vector similarity query: query vector blob size ({size}) does not \
             match index's expected size ({expected})."
        )));
    }
    Ok(budget.hold(spec.dimensions * VECTOR_BYTES_PER_DIMENSION)?)
}

impl Knn {
    /// Creates a clause that has no options.
    pub fn new(field: usize, field_name: &[u8], k: usize, blob: Arc<[u8]>) -> Knn {
        let name = [b"__", field_name, b"_score"].concat();
        Knn { field, k, blob, name, ef_runtime: None, policy: None }
    }

    /// Applies an option such as EF_RUNTIME. Fails if its name or its value is invalid.
    pub fn set_option(&mut self, name: &str, value: &[u8]) -> Result<(), Error> {
        Attribute { name: name.into(), value }.apply_to_knn(self)
    }
}

impl Attribute<'_> {
    /// Applies SLOP or INORDER. A negative SLOP means no limit.
    fn apply_to_text(&self, proximity: &mut Proximity) -> Result<(), Error> {
        match &keyword(&self.name)[..] {
            "SLOP" => proximity.slop = self.required(parse_i64(self.value))?.try_into().ok(),
            "INORDER" => proximity.in_order = self.boolean()?,
            _ => return Err(self.unknown()),
        }
        Ok(())
    }

    fn apply_to_knn(&self, knn: &mut Knn) -> Result<(), Error> {
        match &keyword(&self.name)[..] {
            "AS" | "YIELD_DISTANCE_AS" => knn.name = unescape(self.value),
            "EF_RUNTIME" | "SEARCH_WINDOW_SIZE" => {
                let count = parse_count(self.value).filter(|&count| count > 0);
                knn.ef_runtime = Some(self.required(count)?);
            }
            "HYBRID_POLICY" => match &keyword(self.value)[..] {
                "ADHOC_BF" => knn.policy = Some(HybridPolicy::Exact),
                "BATCHES" => knn.policy = Some(HybridPolicy::Batches),
                _ => return Err(self.invalid()),
            },
            // These tune algorithms that are specific to Redis. We validate and ignore them.
            "BATCH_SIZE" | "SHARD_K_RATIO" | "EPSILON" | "SEARCH_BUFFER_CAPACITY" => {
                self.number()?;
            }
            "USE_SEARCH_HISTORY" => match &keyword(self.value)[..] {
                "ON" | "OFF" | "AUTO" => {}
                _ => return Err(self.invalid()),
            },
            _ => return Err(self.unknown()),
        }
        Ok(())
    }

    fn number(&self) -> Result<f64, Error> {
        self.required(parse_up_to(self.value, f64::MAX))
    }

    fn boolean(&self) -> Result<bool, Error> {
        match &keyword(self.value)[..] {
            "TRUE" | "1" => Ok(true),
            "FALSE" | "0" => Ok(false),
            _ => Err(self.invalid()),
        }
    }

    fn required<T>(&self, parsed: Option<T>) -> Result<T, Error> {
        parsed.ok_or_else(|| self.invalid())
    }

    fn invalid(&self) -> Error {
        error(format_args!("Invalid value ({}) for `{}`", shown(self.value), shown(&self.name)))
    }

    fn unknown(&self) -> Error {
        error(format_args!("Invalid attribute {}", shown(&self.name)))
    }
}
