//! Data of modules. Each number or string is preceded by a tag for its kind, so the data can be
//! skipped without the module. The further types have this format.

use super::opcode::{MODULE_VERSION_BITS, module_id};
use super::string::Text;
use super::{Corrupt, Output, ReadLimits, Source, length, string};
use crate::value::Value;
use crate::value::extension::{Extension, Field, Fields, kinds};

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

pub(super) fn write(out: &mut impl Output, value: &dyn Extension) {
    length::write(out.bytes(), module_id(value.kind().name, value.kind().version));
    value.save(&mut |field| {
        let kind = match field {
            Field::Unsigned(_) => UNSIGNED,
            Field::Float(_) => FLOAT,
            Field::Double(_) => DOUBLE,
            Field::String(_) | Field::Pages(_) => STRING,
        };
        length::write(out.bytes(), kind);
        match field {
            Field::Unsigned(number) => length::write(out.bytes(), number),
            Field::Float(number) => out.bytes().extend(number.to_le_bytes()),
            Field::Double(number) => out.bytes().extend(number.to_le_bytes()),
            Field::String(bytes) => string::write(out, bytes),
            Field::Pages(pages) => out.pages(pages),
        }
        out.end_element();
    });
    length::write(out.bytes(), END);
}

/// Reads a value after its type byte. After [`Corrupt::Module`], the caller may [`skip`] the rest.
pub(super) fn read(source: &mut impl Source, limits: ReadLimits) -> Result<Value, Corrupt> {
    let id = length::read_plain(source)?;
    let version = (id % (1 << MODULE_VERSION_BITS)) as u16;
    let kind = kinds().find(|kind| version <= kind.version && module_id(kind.name, version) == id);
    let load = kind.ok_or(Corrupt::Module(id))?.load;
    let value = with_fields(source, limits, |fields| {
        let value = load(fields, version)?;
        fields.field().is_none().then_some(value)
    })?;
    value.map(Value::Extension).ok_or(Corrupt::Elements)
}

pub(super) fn skip(source: &mut impl Source, limits: ReadLimits) -> Result<(), Corrupt> {
    with_fields(source, limits, |fields| while fields.field().is_some() {})
}

/// Lets `read` take fields. Fails if they have ended because of damage.
pub(super) fn with_fields<T>(
    source: &mut impl Source,
    limits: ReadLimits,
    read: impl FnOnce(&mut dyn Fields) -> T,
) -> Result<T, Corrupt> {
    let mut reader = FieldReader { source, limits, buffer: Vec::new(), end: None };
    let result = read(&mut reader);
    reader.end.unwrap_or(Ok(())).map(|()| result)
}

struct FieldReader<'s, S> {
    source: &'s mut S,
    limits: ReadLimits,
    buffer: Vec<u8>,
    end: Option<Result<(), Corrupt>>,
}

impl<S: Source> Fields for FieldReader<'_, S> {
    fn field(&mut self) -> Option<Field<'_>> {
        if self.end.is_none() {
            match read_field(self.source, &mut self.buffer, self.limits) {
                Ok(Some(field)) => return Some(field),
                ended => self.end = Some(ended.map(drop)),
            }
        }
        None
    }
}

/// An unknown kind counts as a kind without data, as in Redis.
fn read_field<'a>(
    source: &'a mut impl Source,
    buffer: &'a mut Vec<u8>,
    limits: ReadLimits,
) -> Result<Option<Field<'a>>, Corrupt> {
    loop {
        return Ok(Some(match length::read_plain(source)? {
            END => return Ok(None),
            SIGNED | UNSIGNED => Field::Unsigned(length::read_plain(source)?),
            FLOAT => Field::Float(f32::from_le_bytes(string::take_array(source)?)),
            DOUBLE => Field::Double(f64::from_le_bytes(string::take_array(source)?)),
            STRING => match string::read_content(length::read(source)?, source, limits)? {
                Text::Borrowed(bytes) => Field::String(bytes),
                text => {
                    text.write_over(buffer);
                    Field::String(buffer)
                }
            },
            _ => continue,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_like_one_string() {
        use string::Long;
        let pages: &[&[u8]] = &[b"abc", b"def", b"g"];
        for bytes in 1..9 {
            let parts = pages.ranges(bytes).flat_map(|it| pages.part(it, &mut Vec::new()).to_vec());
            assert_eq!(Vec::from_iter(parts), b"abcdefg");
        }
    }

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
