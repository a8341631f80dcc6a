//! The definition of a VECTOR field.

use std::fmt::Display;

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error};
use hnsw::{DIMENSIONS_MAX, ElementType, GraphParams, Metric};

const ALGORITHMS: [(&str, Algorithm); 2] = [("FLAT", Algorithm::Flat), ("HNSW", Algorithm::Hnsw)];
const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];
const ELEMENTS: [(&str, ElementType); 6] = [
    ("FLOAT32", ElementType::F32),
    ("FLOAT64", ElementType::F64),
    ("FLOAT16", ElementType::F16),
    ("BFLOAT16", ElementType::Bf16),
    ("INT8", ElementType::I8),
    ("UINT8", ElementType::U8),
];
const MANDATORY: [&str; 3] = ["TYPE", "DIM", "DISTANCE_METRIC"];
const M_MAX: usize = 512;
const EF_CONSTRUCTION_MAX: usize = 4096;
const EF_RUNTIME_MAX: usize = 1_000_000;
const UNKNOWN: &str = "Unknown argument";
const NO_NUMBER: &str = "Could not convert argument to expected type";
const OUT_OF_BOUNDS: &str = "Value is outside acceptable bounds";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Algorithm {
    Flat,
    Hnsw,
}

/// The parameters of a VECTOR field. Each of its vectors is a *blob* of `dimensions` little-endian
/// numbers of the type `element`.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorSpec {
    pub algorithm: Algorithm,
    pub element: ElementType,
    pub dimensions: usize,
    pub metric: Metric,
    pub m: usize,
    pub ef_construction: usize,
    /// The default for KNN.
    pub ef_runtime: usize,
    /// The default for VECTOR_RANGE.
    pub epsilon: f64,
}

/// A value in the reply of FT.INFO.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum InfoValue {
    Text(&'static str),
    Number(i64),
}

impl VectorSpec {
    /// Parses `FLAT|HNSW count name value ...`, where `count` is the number of words after it.
    pub fn parse(cursor: &mut Cursor<'_>) -> Result<VectorSpec, Error> {
        let algorithm = choice(&ALGORITHMS, cursor.next().unwrap_or_default())
            .map_err(|reason| bad("algorithm", reason))?;
        let count = integer(cursor.next().unwrap_or_default(), 0, usize::MAX)
            .map_err(|reason| bad("number of parameters", reason))?;
        if count % 2 == 1 {
            return Err(error(format!(
                "Bad number of arguments for vector similarity index: got {count} but expected \
                 even number"
            )));
        }
        if count > cursor.remaining() {
            let expected = count / 2;
            let got = cursor.remaining() / 2;
            return Err(error(format!("Expected {expected} parameters but got {got}")));
        }

        let mut spec = VectorSpec {
            algorithm,
            element: ElementType::F32,
            dimensions: 0,
            metric: Metric::L2,
            m: 16,
            ef_construction: 200,
            ef_runtime: 10,
            epsilon: 0.01,
        };
        let kind = name_of(&ALGORITHMS, algorithm);
        let mut missing = MANDATORY.to_vec();
        for _ in 0..count / 2 {
            let name = String::from_utf8_lossy(cursor.required()?).to_ascii_uppercase();
            spec.set(&name, cursor.required()?)
                .map_err(|reason| bad(format_args!("{kind} index {name:.64}"), reason))?;
            missing.retain(|&mandatory| mandatory != name);
        }

        match missing.first() {
            None => Ok(spec),
            Some(name) => Err(error(format!(
                "Missing mandatory parameter: cannot create {kind} index without specifying \
                 {name} argument"
            ))),
        }
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), &'static str> {
        match name {
            "TYPE" => self.element = choice(&ELEMENTS, value)?,
            "DIM" => self.dimensions = integer(value, 1, DIMENSIONS_MAX)?,
            "DISTANCE_METRIC" => self.metric = choice(&METRICS, value)?,
            // Validated for compatibility, but unused.
            "INITIAL_CAP" | "BLOCK_SIZE" => _ = integer(value, 0, usize::MAX)?,
            _ if self.algorithm == Algorithm::Flat => return Err(UNKNOWN),
            "M" => self.m = integer(value, 1, M_MAX)?,
            "EF_CONSTRUCTION" => self.ef_construction = integer(value, 1, EF_CONSTRUCTION_MAX)?,
            "EF_RUNTIME" => self.ef_runtime = integer(value, 1, EF_RUNTIME_MAX)?,
            "EPSILON" => match parse_f64(value).ok_or(NO_NUMBER)? {
                epsilon @ 0.0..=f64::MAX => self.epsilon = epsilon,
                _ => return Err(OUT_OF_BOUNDS),
            },
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }

    /// The pairs that follow `type VECTOR` in FT.INFO.
    pub fn info(&self) -> Vec<(&'static str, InfoValue)> {
        let mut pairs = vec![
            ("algorithm", InfoValue::Text(name_of(&ALGORITHMS, self.algorithm))),
            ("data_type", InfoValue::Text(name_of(&ELEMENTS, self.element))),
            ("dim", InfoValue::Number(self.dimensions as i64)),
            ("distance_metric", InfoValue::Text(name_of(&METRICS, self.metric))),
        ];
        if self.algorithm == Algorithm::Hnsw {
            pairs.push(("M", InfoValue::Number(self.m as i64)));
            pairs.push(("ef_construction", InfoValue::Number(self.ef_construction as i64)));
        }
        pairs
    }

    /// Returns the parameters of the graph. M is raised to 4, because with fewer links per node the
    /// graph would become disconnected.
    pub(super) fn shape(&self) -> GraphParams {
        GraphParams { m: self.m.max(4), ef_construction: self.ef_construction }
    }

    pub fn has_graph(&self) -> bool {
        self.algorithm == Algorithm::Hnsw
    }

    pub fn blob_bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// Fails if a blob has the wrong length. Any bytes of the right length are a valid vector.
    pub fn check(&self, blob: &[u8]) -> Result<(), Error> {
        let got = blob.len();
        let expected = self.blob_bytes();
        if got == expected {
            return Ok(());
        }
        Err(error(format!("Could not add vector with blob size {got} (expected size {expected})")))
    }

    /// Converts the numbers of a JSON array to a blob. Fails if their count is wrong, or if a
    /// number does not fit into an integer element type.
    pub fn encode(&self, numbers: impl Iterator<Item = f64>) -> Result<Vec<u8>, Error> {
        let mut blob = Vec::with_capacity(self.blob_bytes());
        for (index, number) in numbers.enumerate() {
            if !self.element.append(number, &mut blob) {
                return Err(error(format!("Invalid vector element at index {index}")));
            }
        }

        let got = blob.len() / self.element.bytes();
        let expected = self.dimensions;
        if got != expected {
            return Err(error(format!("Invalid vector length. Expected {expected}, got {got}")));
        }
        Ok(blob)
    }
}

fn choice<T: Copy>(choices: &[(&str, T)], word: &[u8]) -> Result<T, &'static str> {
    let found = choices.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    found.map(|&(_, value)| value).ok_or(UNKNOWN)
}

fn name_of<T: PartialEq>(choices: &[(&'static str, T)], value: T) -> &'static str {
    choices.iter().find(|choice| choice.1 == value).expect("each value has a name").0
}

fn integer(word: &[u8], min: usize, max: usize) -> Result<usize, &'static str> {
    match usize::try_from(parse_i64(word).ok_or(NO_NUMBER)?) {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        _ => Err(OUT_OF_BOUNDS),
    }
}

fn bad(subject: impl Display, reason: &str) -> Error {
    error(format!("Bad arguments for vector similarity {subject}: {reason}"))
}

fn error(text: String) -> Error {
    Error::Custom(text.into())
}
