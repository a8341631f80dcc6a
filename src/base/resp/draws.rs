//! The count argument of SRANDMEMBER and similar commands. A negative count samples with
//! replacement, so the reply is not bounded by the size of the collection and may not fit in
//! memory.

use super::cursor::parse_range;
use super::{Args, Error, Overflow, Reply};

/// The greatest count for a client without an output limit. Larger replies would fill the memory of
/// most machines before anything is sent.
const UNLIMITED_MAX: u64 = 1 << 27;
/// The number of elements between two checks of the output size.
const ELEMENTS_PER_CHECK: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draw {
    /// Without a count: one element, not in an array.
    One,
    /// A positive count: distinct elements, or all elements if there are fewer.
    Different(usize),
    /// A negative count: this number of elements, with repetitions.
    Repeated(u64),
}

/// Parses `[count [option]]` after the key. Also returns whether the option is given, which asks
/// for the value or the score of each element.
pub fn parse(
    args: &Args<'_>,
    option: &[u8],
    bytes_max: Option<u64>,
) -> Result<(Draw, bool), Error> {
    let Some(count) = args.get(2) else { return Ok((Draw::One, false)) };
    let count = parse_range(count, -i64::MAX, i64::MAX)?;
    let with_pairs = match args.get(3) {
        Some(word) if args.len() == 4 && word.eq_ignore_ascii_case(option) => true,
        Some(_) => return Err(Error::Syntax),
        None => false,
    };
    if with_pairs && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Error::ValueOutOfRange);
    }

    if count >= 0 {
        return Ok((Draw::Different(usize::try_from(count).unwrap_or(usize::MAX)), with_pairs));
    }
    check(count.unsigned_abs(), bytes_max)?;
    Ok((Draw::Repeated(count.unsigned_abs()), with_pairs))
}

/// Returns an error if the count is greater than `UNLIMITED_MAX` and the client has no output
/// limit. `bytes_max` is the result of `Client::output_bytes_max`.
fn check(count: u64, bytes_max: Option<u64>) -> Result<(), Error> {
    if count > UNLIMITED_MAX && bytes_max.is_none() {
        return Err(Error::ValueOutOfRange);
    }
    Ok(())
}

/// Draws `count` elements. Cuts the reply off when the output exceeds the client's limit.
/// Draws nothing if CLIENT REPLY has turned replies off.
pub fn repeat(
    reply: &mut Reply,
    count: u64,
    bytes_max: Option<u64>,
    mut draw: impl FnMut(&mut Reply, usize),
) {
    let mut left = count;
    while left > 0 && !reply.muted {
        if bytes_max.is_some_and(|limit| reply.output.pending() as u64 >= limit) {
            reply.cut_off(Overflow::OutputLimit);
            return;
        }

        let batch = left.min(ELEMENTS_PER_CHECK);
        draw(reply, batch as usize);
        left -= batch;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawing_stops_at_the_output_limit() {
        let drawn = |count, bytes_max, muted| {
            let mut reply = Reply { muted, ..Reply::default() };
            let mut drawn = 0;
            repeat(&mut reply, count, bytes_max, |reply, some| {
                drawn += some;
                (0..some).for_each(|_| reply.bulk(b"0123"));
            });
            drawn
        };
        assert_eq!(drawn(5000, None, false), 5000);
        assert_eq!(drawn(5000, Some(1_000_000), false), 5000);
        assert_eq!(drawn(u64::MAX, Some(100_000), false), 10 * 1024);
        assert_eq!(drawn(u64::MAX, None, true), 0);
        assert!(check(u64::MAX, Some(1)).is_ok() && check(u64::MAX, None).is_err());
    }
}
