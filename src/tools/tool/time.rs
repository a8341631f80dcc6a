//! Converts between Unix times in milliseconds and the text of RFC 3339.

use jiff::Timestamp;

/// Formats a time such as `2027-01-05T09:30:00.250Z`.
pub(crate) fn format_time(unix_ms: u64) -> String {
    match i64::try_from(unix_ms).map(Timestamp::from_millisecond) {
        Ok(Ok(time)) => format!("{time:.3}"),
        _ => unix_ms.to_string(),
    }
}

/// Parses a time, and rounds it down to milliseconds. It must end with `Z` or an offset such as
/// `+01:00`, because guessing the zone could restore the wrong hour.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    // jiff accepts a named zone after the offset, but ignores it even if the two disagree.
    if text.contains('[') {
        return None;
    }

    let time: Timestamp = text.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_a_zone_and_are_rounded_down() {
        let normalize = |text| parse_time(text).map(format_time);
        for text in [
            "2027-01-05T09:30:00.25Z",
            "2027-01-05T11:00:00.250999+01:30",
            "2027-01-04T23:30:00.250-10:00",
        ] {
            assert_eq!(normalize(text).unwrap(), "2027-01-05T09:30:00.250Z");
        }
        assert_eq!(format_time(0), "1970-01-01T00:00:00.000Z");
        for text in ["2027-01-05T09:30:00", "2027-02-30T09:30:00Z", "2027-01-05T09:30:0é", ""] {
            assert_eq!(normalize(text), None);
        }
        assert_eq!(normalize("2027-01-05T09:30:00Z[Europe/Berlin]"), None);
    }
}
