//! Converts between Unix times in milliseconds and the text of RFC 3339.

use tz::UtcDateTime;

/// The part of a time before its fraction and its offset, with 0 for each digit.
const PATTERN: &str = "0000-00-00T00:00:00";

/// Formats a time such as `2027-01-05T09:30:00.250Z`.
pub(crate) fn format_time(unix_ms: u64) -> String {
    let Ok(time) = UtcDateTime::from_timespec((unix_ms / 1000) as i64, 0) else {
        return unix_ms.to_string();
    };
    let day = format!("{}-{:02}-{:02}", time.year(), time.month(), time.month_day());
    let clock = format!("{:02}:{:02}:{:02}", time.hour(), time.minute(), time.second());
    format!("{day}T{clock}.{:03}Z", unix_ms % 1000)
}

/// Parses a time, and rounds it down to milliseconds. It must end with `Z` or an offset such as
/// `+01:00`, because guessing the zone could restore the wrong hour.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    let (whole, mut zone) = text.split_at_checked(PATTERN.len())?;
    if with_zeros(whole) != PATTERN {
        return None;
    }
    let pair = |start: usize| whole[start..start + 2].parse::<u8>().ok();
    let year = whole[..4].parse().ok()?;
    let time =
        UtcDateTime::new(year, pair(5)?, pair(8)?, pair(11)?, pair(14)?, pair(17)?, 0).ok()?;

    let mut milliseconds: i64 = 0;
    if let Some(fraction) = zone.strip_prefix('.') {
        zone = fraction.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let digits = &fraction[..fraction.len() - zone.len()];
        milliseconds = format!("{digits:0<3.3}").parse().ok()?;
    }

    u64::try_from((time.unix_time() - offset_seconds(zone)?) * 1000 + milliseconds).ok()
}

fn offset_seconds(zone: &str) -> Option<i64> {
    let sign = match with_zeros(zone).as_str() {
        "Z" => return Some(0),
        "+00:00" => 1,
        "-00:00" => -1,
        _ => return None,
    };
    let hours = zone[1..3].parse::<i64>().ok().filter(|&hours| hours < 24)?;
    let minutes = zone[4..].parse::<i64>().ok().filter(|&minutes| minutes < 60)?;
    Some(sign * (hours * 60 + minutes) * 60)
}

/// Replaces each digit with 0.
pub(crate) fn with_zeros(text: &str) -> String {
    text.replace(|letter: char| letter.is_ascii_digit(), "0")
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
        for text in ["2027-01-05T09:30:00", "2027-02-30T09:30:00Z", "2027-01-05T09:30:0é", ""] {
            assert_eq!(normalize(text), None);
        }
    }
}
