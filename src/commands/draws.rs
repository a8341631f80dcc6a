//! Draws random elements with repetitions, for HRANDFIELD, SRANDMEMBER and ZRANDMEMBER with a
//! negative count. The reply for such a count may not fit in memory.

use crate::resp::{Error, Reply};

/// The greatest count for a client without an output limit. Larger replies would fill the memory of
/// most machines before anything is sent.
const UNLIMITED_MAX: u64 = 1 << 27;
/// The number of elements between two checks of the output size.
const ELEMENTS_PER_CHECK: u64 = 1024;

/// Returns an error if the count is greater than `UNLIMITED_MAX` and the client has no output
/// limit. `bytes_max` is the result of `Core::output_bytes_max`.
pub(super) fn check(count: u64, bytes_max: Option<u64>) -> Result<(), Error> {
    let refused = count > UNLIMITED_MAX && bytes_max.is_none();
    if refused { Err(Error::ValueOutOfRange) } else { Ok(()) }
}

/// Draws `count` elements. Stops when the output exceeds the client's limit, because the client
/// will then be closed. Draws nothing if CLIENT REPLY has turned replies off.
pub(super) fn repeat(
    reply: &mut Reply,
    count: u64,
    bytes_max: Option<u64>,
    mut draw: impl FnMut(&mut Reply, usize),
) {
    let mut left = count;
    while left > 0
        && !reply.muted
        && bytes_max.is_none_or(|most| (reply.output.pending() as u64) < most)
    {
        let some = left.min(ELEMENTS_PER_CHECK);
        draw(reply, some as usize);
        left -= some;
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
