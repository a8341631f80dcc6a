//! Function libraries in RDB files and FUNCTION DUMP payloads. Each is a type byte followed by the
//! source code of the library.

use super::opcode::{FUNCTION, FUNCTION_PRE_GA};
use super::output::MemoryOutput;
use super::{ReadLimits, WriteOptions, string};

/// The reason why libraries cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidLibraries {
    /// The format is that of a release candidate.
    PreGa,
    /// The type byte is not that of a library.
    OtherType,
    /// The string with the source code is truncated or corrupt.
    Text,
}

/// Appends one library with the source code `text`.
pub fn write(out: &mut Vec<u8>, text: &[u8], options: WriteOptions) {
    out.push(FUNCTION);
    string::write(&mut MemoryOutput { bytes: out, options }, text);
}

/// Reads the source code of all libraries in `encoded`.
pub fn read_all(mut encoded: &[u8], limits: ReadLimits) -> Result<Vec<Vec<u8>>, InvalidLibraries> {
    let mut texts = Vec::new();
    while let Some((&kind, rest)) = encoded.split_first() {
        encoded = rest;
        match kind {
            FUNCTION => {}
            FUNCTION_PRE_GA => return Err(InvalidLibraries::PreGa),
            _ => return Err(InvalidLibraries::OtherType),
        }

        let mut text = Vec::new();
        let read = string::read(&mut encoded, limits).map_err(|_| InvalidLibraries::Text)?;
        read.write_over(&mut text);
        texts.push(text);
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_survive_a_round_trip() {
        let texts = [b"#!lua name=a\n".repeat(20), b"12".to_vec()];
        let mut encoded = Vec::new();
        for text in texts.iter() {
            write(&mut encoded, text, WriteOptions { compress: true });
        }
        assert!(encoded.len() < 100);
        assert_eq!(read_all(&encoded, ReadLimits::DEFAULT), Ok(texts.to_vec()));
        for (bytes, why) in [
            (&[246u8][..], InvalidLibraries::PreGa),
            (&[0, 1], InvalidLibraries::OtherType),
            (&[245], InvalidLibraries::Text),
            (&[245, 5, 1], InvalidLibraries::Text),
        ] {
            assert_eq!(read_all(bytes, ReadLimits::DEFAULT), Err(why), "{bytes:?}");
        }
    }
}
