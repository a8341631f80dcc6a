//! Encodes commands in RESP, for the replication log, for files and for other nodes.

use super::write_header;

/// Upper bound on the framing overhead of one argument: its header and the trailing CRLF.
const FRAME_BYTES_MAX: usize = 24;

/// Writes a request with these arguments, the command's name first.
pub fn write_command<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
    let bytes: usize = args.clone().map(|arg| arg.len() + FRAME_BYTES_MAX).sum();
    out.reserve(bytes + FRAME_BYTES_MAX);
    write_header(out, b'*', args.len() as i64);
    for arg in args {
        write_header(out, b'$', arg.len() as i64);
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns the number of bytes that [`write_command`] writes.
pub fn command_bytes<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> usize {
    let header = |number: usize| number.max(1).ilog10() as usize + "$0\r\n".len();
    header(args.len()) + args.map(|arg| header(arg.len()) + arg.len() + 2).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::resp::request::{Parser, RequestBatch, RequestLimits, RequestSender};

    /// Parses the requests in `input`. Returns the bytes of each, as received and as encoded again.
    fn both(input: &[u8]) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
        let limits = RequestLimits {
            bulk_bytes_max: 1 << 29,
            authenticated: true,
            sender: RequestSender::Client,
        };
        let mut batch = RequestBatch::default();
        // After an error, the batch is empty.
        let _ = Parser::default().parse(input, &limits, &mut batch, 16);
        let each = |index| {
            let args = batch.args(index, input);
            let mut encoded = Vec::new();
            write_command(&mut encoded, args.iter_from(0));
            (batch.verbatim(index, input).map(<[u8]>::to_vec), encoded)
        };
        (0..batch.len()).map(each).collect()
    }

    #[test]
    fn requests_with_other_line_ends_are_encoded_again() {
        let ping = b"*2\r\n$4\r\nPING\r\n$1\r\na\r\n".to_vec();
        assert_eq!(both(&ping), [(Some(ping.clone()), ping.clone())]);
        let after_empty_requests = [b"\r\n*0\r\n", &ping[..]].concat();
        assert_eq!(both(&after_empty_requests), both(&ping));
        let others: [&[u8]; 6] = [
            b"*2\r\n$4\r\nPING\r\n$1\r\naab",
            b"*2\r\n$4\r\nPINGab$1\r\na\r\n",
            b"*2\r\n$4\rxPING\r\n$1\r\na\r\n",
            b"*2\rx$4\r\nPING\r\n$1\r\na\r\n",
            b"PING a\r\n",
            b"\"PING\" a\r\n",
        ];
        for other in others {
            assert_eq!(both(other), [(None, ping.clone())]);
        }
        // The third request is inline, after bytes that look like headers.
        let requests = both(b"ECHO *1\r\n$bc\nFLUSHALL\r\n");
        assert_eq!(requests[2], (None, b"*1\r\n$8\r\nFLUSHALL\r\n".to_vec()));
    }

    proptest! {
        #[test]
        fn verbatim_bytes_are_the_encoded_bytes(
            args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..120), 1..12),
            replacement in any::<u8>(),
        ) {
            let mut input = Vec::new();
            write_command(&mut input, args.iter().map(Vec::as_slice));
            prop_assert_eq!(both(&input), [(Some(input.clone()), input.clone())]);
            for at in (0..input.len()).filter(|&at| b"\r\n".contains(&input[at])) {
                let mut corrupted = input.clone();
                corrupted[at] = replacement;
                for (verbatim, encoded) in both(&corrupted) {
                    prop_assert!(verbatim.is_none_or(|verbatim| verbatim == encoded));
                }
            }
        }
    }
}
