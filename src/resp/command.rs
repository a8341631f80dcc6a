//! Requests as this node writes them: to its log, to files and to other nodes.

use super::write_header;

/// The most bytes that the header and the line end of an argument need.
const FRAME_BYTES_MAX: usize = 24;

/// Returns the length of the header that [`write_header`] writes for a number: a byte for the kind,
/// the digits and the line end.
#[inline]
pub(super) fn header_bytes(n: usize) -> usize {
    let digits = match n {
        0..10 => 1,
        10..100 => 2,
        100..1000 => 3,
        _ => n.ilog10() as usize + 1,
    };
    digits + 3
}

/// Expects the header `*<args>` at the offset `at` of `bytes`. Returns the offset after the header,
/// or `None` if the header is not there.
#[inline]
pub(super) fn skip_count(bytes: &[u8], at: usize, args: usize) -> Option<usize> {
    let end = at + header_bytes(args);
    let header = bytes.get(at..end)?;
    let is_there = match args {
        0..10 => header == [b'*', b'0' + args as u8, b'\r', b'\n'],
        _ => {
            let mut digits = itoa::Buffer::new();
            let rest = header.strip_prefix(b"*")?.strip_prefix(digits.format(args).as_bytes())?;
            rest == b"\r\n"
        }
    };
    is_there.then_some(end)
}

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
