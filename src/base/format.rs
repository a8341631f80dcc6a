//! The serialization format for all data that only redis-rust reads: its own cluster bus messages,
//! its log entries, and its additions to nodes.conf. An encoded value consists of the format
//! number, a space, and the JSON that `serde` derives from the type, for example `1
//! {"stranger":{"term":{"epoch":4,"primary":"…"}}}`.
//!
//! Two releases run side by side during a rolling upgrade, which leads to these rules:
//!
//! - A reader ignores the fields that it does not know. A release may add a field that has
//!   `#[serde(default)]`, and keep the format number.
//! - A reader refuses a text with a variant that it does not know.
//! - A release that renames a field or a variant, or changes its meaning, must raise [`FORMAT`].
//!   Older releases then refuse the text with [`Error::Newer`].
//!
//! Input is untrusted, so types validate their values during deserialization: see `bounds.rs` and
//! [`line`]. Memory use is proportional to the input length, and `serde_json` limits the recursion
//! depth.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::bounds::Bounds;
use super::integrity::{self, CHECKSUM_DIGITS, ChecksumMismatch};

/// The format that this release writes, and the newest format that it reads.
pub const FORMAT: u32 = 1;

/// The greatest length of the reason in [`Error::Invalid`]. A reason may quote the text.
const REASON_CHARS_MAX: usize = 200;

/// The start of the JSON in a file. The checksum follows.
const CHECKSUM_FIELD: &[u8] = br#"{"checksum":""#;

/// Why a text cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A newer release has written the text, in this format.
    Newer(u32),
    /// The text is corrupt, or a value is out of bounds. The reason fits on one log line.
    Invalid(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Newer(format) => write!(
                f,
                "a newer release has written format {format}, and this release reads only up to \
                 format {FORMAT}"
            ),
            Error::Invalid(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for Error {}

/// Returns the text for `value`. The text is UTF-8, and has no line break and no zero byte.
///
/// # Panics
///
/// If `value` has a map whose keys are not strings, IDs or numbers. JSON has no such maps.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut text = Vec::with_capacity(1024);
    text.extend_from_slice(itoa::Buffer::new().format(FORMAT).as_bytes());
    text.push(b' ');
    serde_json::to_writer(&mut text, value).expect("the type has a form in JSON");
    text
}

/// Like [`encode`], for a struct that is the whole content of a file. Its first field is a checksum
/// of the rest, which earlier releases ignore.
pub fn encode_file(value: &impl Serialize) -> Vec<u8> {
    let text = encode(value);
    let brace = text.iter().position(|&byte| byte == b'{').expect("the value is a struct");
    with_checksum(&text[..brace], &text[brace + 1..])
}

/// Joins the format number and the fields of a struct, with their checksum in between.
fn with_checksum(format: &[u8], fields: &[u8]) -> Vec<u8> {
    let checksum = integrity::checksum(&[format, fields].concat());
    [format, CHECKSUM_FIELD, checksum.as_bytes(), b"\",", fields].concat()
}

/// Reads the output of [`encode_file`], or a file from a release that wrote no checksum.
pub fn decode_file<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    let (format, json) = text.split_at(text.len().min(format!("{FORMAT} ").len()));
    if integrity::begins_like(json, CHECKSUM_FIELD) {
        let fields = json.get(CHECKSUM_FIELD.len() + CHECKSUM_DIGITS + "\",".len()..);
        if fields.is_none_or(|fields| with_checksum(format, fields) != text) {
            return Err(Error::Invalid(ChecksumMismatch.to_string()));
        }
    }
    decode(text)
}

/// Reads a text whose counters need no limit, such as a text that this node has saved itself.
pub fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    decode_within(text, Bounds::OWN).map(|(value, _)| value)
}

/// Reads a text of a peer, whose counters must be within `bounds`. The returned bounds know the
/// greatest epoch in the text.
pub fn decode_within<T: DeserializeOwned>(
    text: &[u8],
    bounds: Bounds,
) -> Result<(T, Bounds), Error> {
    let json = match split_format(text) {
        Some((FORMAT, json)) => json,
        Some((format, _)) if format > FORMAT => return Err(Error::Newer(format)),
        _ => return Err(Error::Invalid("no format number".into())),
    };

    match bounds.apply_to(|| serde_json::from_str(json)) {
        (Ok(value), bounds) => Ok((value, bounds)),
        (Err(error), _) => {
            let reason = without_controls(&error.to_string());
            Err(Error::Invalid(reason.chars().take(REASON_CHARS_MAX).collect()))
        }
    }
}

fn split_format(text: &[u8]) -> Option<(u32, &str)> {
    let (format, json) = str::from_utf8(text).ok()?.split_once(' ')?;
    Some((format.parse().ok()?, json))
}

/// Reads a string that must fit into one line of INFO, of nodes.conf or of the server log. Use it
/// as `#[serde(deserialize_with = "format::line")]`.
pub fn line<'de, D: Deserializer<'de>, T: From<String>>(input: D) -> Result<T, D::Error> {
    Ok(without_controls(&String::deserialize(input)?).into())
}

/// A string that is read with [`line()`].
#[derive(Deserialize)]
struct Line(#[serde(deserialize_with = "line")] String);

/// Like [`line()`], for each string of a list.
pub fn lines<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::deserialize(input)?.into_iter().map(|Line(text)| text).collect())
}

/// Like [`line()`], for a string that may be absent.
pub fn optional_line<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(Option::deserialize(input)?.map(|Line(text)| text))
}

fn without_controls(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Sample {
        #[serde(deserialize_with = "bounds::epoch")]
        epoch: u64,
        #[serde(default, deserialize_with = "line")]
        note: String,
    }

    #[test]
    fn a_release_may_add_fields() {
        let sample = Sample { epoch: 7, note: String::new() };
        assert_eq!(encode(&sample), br#"1 {"epoch":7,"note":""}"#);
        assert_eq!(decode(br#"1 {"later":[{"a":1}],"epoch":7}"#), Ok(sample));
    }

    #[test]
    fn a_newer_format_is_distinguished_from_corruption() {
        assert_eq!(decode::<Sample>(b"2 anything"), Err(Error::Newer(2)));
        for text in ["", "1", "1 {}", r#"0 {"epoch":7}"#, r#"{"epoch":7}"#, r#"1 {"epoch":7} 8"#] {
            assert!(matches!(decode::<Sample>(text.as_bytes()), Err(Error::Invalid(_))), "{text}");
        }
    }

    #[test]
    fn every_flipped_bit_in_a_file_is_detected() {
        let sample = || Sample { epoch: 7, note: "text".into() };
        let file = encode_file(&sample());
        assert_eq!(decode_file(&file), Ok(sample()));
        // Both directions of an upgrade work.
        assert_eq!(decode(&file), Ok(sample()));
        assert_eq!(decode_file(&encode(&sample())), Ok(sample()));

        for bit in 0..8 * file.len() {
            let mut corrupt = file.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode_file::<Sample>(&corrupt), Err(Error::Invalid(_))), "{bit}");
        }
    }

    #[test]
    fn only_the_counters_of_peers_have_a_limit() {
        let text = |epoch| encode(&Sample { epoch, ..Sample::default() });
        let (_, bounds) = decode_within::<Sample>(&text(7), Bounds::at(0)).unwrap();
        assert_eq!(bounds.greatest_epoch(), 7);
        assert!(decode_within::<Sample>(&text(u64::MAX), Bounds::at(0)).is_err());
        assert!(decode::<Sample>(&text(1 << 63)).is_ok());
        assert!(decode::<Sample>(&text(u64::MAX)).is_err());
    }

    #[test]
    fn a_peer_cannot_add_lines_to_a_log() {
        let sample: Sample = decode(br#"1 {"epoch":7,"note":"a\r\nb"}"#).unwrap();
        assert_eq!(sample.note, "a  b");
        let text = format!(r#"1 {{"\n{}":0}}"#, "a".repeat(1000));
        let reason = decode::<Result<u8, u8>>(text.as_bytes()).unwrap_err().to_string();
        assert!(reason.len() == REASON_CHARS_MAX && !reason.contains('\n'), "{reason}");
    }

    #[test]
    fn deep_nesting_does_not_exhaust_the_stack() {
        let nested = "[".repeat(1 << 20) + &"]".repeat(1 << 20);
        assert!(decode::<Sample>(format!(r#"1 {{"epoch":7,"a":{nested}}}"#).as_bytes()).is_ok());
        assert!(decode::<serde_json::Value>(format!("1 {nested}").as_bytes()).is_err());
    }
}
