//! Data of modules. Each number or string is preceded by a tag for its kind, so the data can be
//! skipped without the module. Called by `reader` and `unsupported`.

use super::{Corrupt, ReadLimits, Source, length, string};

/// The type bytes of module values. The second one is an old format without kinds.
pub(super) const VALUE: u8 = 7;
pub(super) const VALUE_PRE_RELEASE: u8 = 6;

/// The kinds of data (Redis: RDB_MODULE_OPCODE_EOF and following).
const END: u64 = 0;
const SIGNED: u64 = 1;
pub(super) const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// Skips the data of a module. An unknown kind counts as a kind without data, as in Redis.
pub(super) fn skip(source: &mut impl Source, limits: ReadLimits) -> Result<(), Corrupt> {
    loop {
        match length::read_plain(source)? {
            END => return Ok(()),
            SIGNED | UNSIGNED => _ = length::read_plain(source)?,
            FLOAT => _ = source.take(4)?,
            DOUBLE => _ = source.take(8)?,
            STRING => _ = string::read_value(source, limits)?,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_skipped() {
        let data = b"\x01\x05\x02\x40\xff\x03abcd\x04abcdefgh\x05\x03xyz\x05\xc0\x07\x06\0rest";
        let mut rest = &data[..];
        assert_eq!(skip(&mut rest, ReadLimits::DEFAULT), Ok(()));
        assert_eq!(rest, b"rest");
        for cut in 0..data.len() - 5 {
            let cut_off = skip(&mut &data[..cut], ReadLimits::DEFAULT);
            assert_eq!(cut_off, Err(Corrupt::Truncated), "{cut}");
        }
    }
}
