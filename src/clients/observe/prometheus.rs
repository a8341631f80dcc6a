//! Writes metrics in the text format of Prometheus, or in OpenMetrics. The two formats differ in
//! counter names in TYPE lines, in numeric label values, and in the last line.

use crate::observe::fields::{FieldValue, Fields};

/// How a metric changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// It goes up and down.
    Gauge,
    /// It only grows, except after a restart or CONFIG RESETSTAT.
    Counter,
    /// Counts in buckets.
    Histogram,
}

/// The capacity of a new response in bytes. Most responses are shorter. Unused pages take no
/// physical memory.
const TEXT_BYTES: usize = 128 * 1024;

/// Formats a value of INFO for a sample or a label.
pub fn text_of(value: &FieldValue) -> String {
    match value {
        FieldValue::Status(works, _) => u8::from(*works).to_string(),
        value => value.to_string(),
    }
}

/// Formats the value of a field. A missing field is empty.
pub fn field(fields: &Fields, name: &str) -> String {
    fields.get(name).map_or_else(String::new, text_of)
}

/// The value of a field that counts something. A missing or negative field is 0.
pub fn count(fields: &Fields, name: &str) -> u64 {
    match fields.get(name) {
        Some(&FieldValue::Integer(number)) => u64::try_from(number).unwrap_or(0),
        _ => 0,
    }
}

/// The text of a response to `/metrics`.
#[derive(Debug)]
pub struct MetricsText {
    out: Vec<u8>,
    is_openmetrics: bool,
}

impl MetricsText {
    /// An empty text in one of the two formats.
    pub fn new(is_openmetrics: bool) -> Self {
        MetricsText { out: Vec::with_capacity(TEXT_BYTES), is_openmetrics }
    }

    pub fn finish(mut self) -> Vec<u8> {
        if self.is_openmetrics {
            self.out.extend_from_slice(b"# EOF\n");
        }
        self.out
    }

    /// Appends the parts. Inlined, because the compiler can then copy constant parts without a
    /// call. A response has thousands of them.
    #[inline(always)]
    fn push<const N: usize>(&mut self, parts: [&str; N]) {
        for part in parts {
            self.out.extend_from_slice(part.as_bytes());
        }
    }

    /// Begins a metric. All its samples must follow. The prefix `redis_` is added to all names.
    pub fn begin(&mut self, name: &str, kind: MetricKind, help: &str) {
        let stem = name.strip_suffix("_total");
        let (family, kind) = match (self.is_openmetrics, kind, stem) {
            (true, MetricKind::Counter, Some(stem)) => (stem, "counter"),
            // In OpenMetrics, the names of counters must end in `_total`.
            (true, MetricKind::Counter, None) => (name, "unknown"),
            (false, MetricKind::Counter, _) => (name, "counter"),
            (_, MetricKind::Gauge, _) => (name, "gauge"),
            (_, MetricKind::Histogram, _) => (name, "histogram"),
        };
        self.push(["# HELP redis_", family, " ", help]);
        self.push(["\n# TYPE redis_", family, " ", kind, "\n"]);
    }

    /// A sample without labels. `value` is a number.
    pub fn sample(&mut self, name: &str, value: &str) {
        self.push(["redis_", name, " ", value, "\n"]);
    }

    /// A metric with one sample without labels.
    pub fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: impl itoa::Integer) {
        self.begin(name, kind, help);
        self.sample(name, itoa::Buffer::new().format(value));
    }

    /// A sample with labels.
    #[inline]
    pub fn labelled(&mut self, name: &str, labels: &[(&str, &str)], value: &str) {
        self.push(["redis_", name]);
        for (index, (label, text)) in labels.iter().enumerate() {
            self.push([if index == 0 { "{" } else { "," }, label, "=\""]);
            self.escaped(text);
            self.push(["\""]);
        }
        self.push(["} ", value, "\n"]);
    }

    /// A sample of a command.
    pub fn command(&mut self, name: &str, command: &str, value: u64) {
        let mut number = itoa::Buffer::new();
        let value = number.format(value);
        self.push(["redis_", name, "{cmd=\"", command, "\"} ", value, "\n"]);
    }

    /// The buckets of a command's histogram: pairs of a bound and the number of calls up to it.
    /// In OpenMetrics, numeric label values have a decimal point.
    pub fn buckets(
        &mut self,
        name: &str,
        command: &str,
        buckets: impl Iterator<Item = (u64, u64)>,
    ) {
        let start = ["redis_", name, "_bucket{cmd=\"", command, "\",le=\""].concat();
        let mut digits = itoa::Buffer::new();
        for (bound, count) in buckets {
            self.push([&start, digits.format(bound)]);
            if self.is_openmetrics {
                self.push([".0"]);
            }
            self.push(["\"} ", digits.format(count), "\n"]);
        }
    }

    /// Appends a label value, escaping backslashes, quotes and line feeds.
    fn escaped(&mut self, text: &str) {
        if !text.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
            self.push([text]);
            return;
        }
        for byte in text.bytes() {
            match byte {
                b'\\' | b'"' => self.out.extend_from_slice(&[b'\\', byte]),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                _ => self.out.push(byte),
            }
        }
    }
}
