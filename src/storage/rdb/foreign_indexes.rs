//! What the modules for JSON and search of Redis and Valkey save outside of keys. It is derived
//! from the keys, except for the definitions of indexes. Their formats are not public, so this file
//! only guesses the names of the indexes, for a warning.

use crate::value::extension::{Field, Fields};

const NAMES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 128;

/// Returns the function that reads all data of a module. `None` for other modules.
pub(super) fn reader(module: &str) -> Option<fn(&mut dyn Fields) -> Vec<String>> {
    match module {
        "ft_index0" => Some(of_redis),
        "Vk-Search" => Some(of_valkey),
        "ReJSON-RL" | "scdtype00" => Some(without_indexes),
        _ => None,
    }
}

fn without_indexes(fields: &mut dyn Fields) -> Vec<String> {
    while fields.field().is_some() {}
    Vec::new()
}

fn shown(name: &[u8]) -> String {
    format!("\"{}\"", name[..name.len().min(NAME_BYTES_MAX)].escape_ascii())
}

/// The number of indexes comes first. An index begins with its name, its flags, the number of its
/// attributes, and a string. The type of its keys follows the attributes. Strings end with a zero.
fn of_redis(fields: &mut dyn Fields) -> Vec<String> {
    let count = fields.unsigned().unwrap_or(0).min(NAMES_MAX as u64) as usize;
    let (mut names, mut is_in_attributes) = (Vec::new(), false);
    // The last string, and how many positive numbers have followed it.
    let mut candidate = None;
    while let Some(field) = fields.field() {
        candidate = match (field, candidate) {
            (Field::String(_), Some((name, 2))) if !is_in_attributes && names.len() < count => {
                names.push(name);
                is_in_attributes = true;
                None
            }
            (Field::String(b"HASH\0" | b"JSON\0"), _) => {
                is_in_attributes = false;
                None
            }
            (Field::String([name @ .., 0]), _) => Some((shown(name), 0)),
            (Field::Unsigned(1..), Some((name, numbers @ ..2))) => Some((name, numbers + 1)),
            _ => None,
        };
    }
    names.resize(count, "(unknown name)".into());
    names
}

fn of_valkey(fields: &mut dyn Fields) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(field) = fields.field() {
        if let Field::String(section) = field
            && names.len() < NAMES_MAX
        {
            names.extend(name_in_section(section).map(shown));
        }
    }
    names
}

/// A section is a Protocol Buffer: its type, perhaps a count, and a schema that begins with a name.
fn name_in_section(section: &[u8]) -> Option<&[u8]> {
    fn after_number(bytes: &[u8], tag: u8) -> Option<&[u8]> {
        let rest = bytes.strip_prefix(&[tag])?;
        Some(&rest[rest.iter().position(u8::is_ascii)? + 1..])
    }
    let rest = section.strip_prefix(&[0x08, 1])?;
    let schema = after_number(after_number(rest, 0x10).unwrap_or(rest), 0x1a)?;
    after_number(schema, 0x0a)?.get(..usize::from(schema[1]).min(NAME_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use crate::rdb::{ReadLimits, module};

    fn names(module: &str, mut data: &[u8]) -> String {
        let read = super::reader(module).unwrap();
        let names = module::with_fields(&mut data, ReadLimits::DEFAULT, read).unwrap();
        assert!(data.is_empty());
        names.join(" ")
    }

    #[test]
    fn indexes_are_named_where_possible() {
        let rest = b"\x02\x33\x02\x01\x05\x02f\0\x02\x08\x02\x06\x05\x05HASH\0\x02\x01\x05\x02p\0";
        let data = [&b"\x02\x03\x05\x02a\0"[..], rest, b"\x05\x02b\0", rest, b"\0"].concat();
        assert_eq!(names("ft_index0", &data), r#""a" "b" (unknown name)"#);
        let data = b"\x02\x01\x05\x0a\x08\x01\x10\x02\x1a\x04\x0a\x02ab\x05\x02\x08\x01\0";
        assert_eq!(names("Vk-Search", data), r#""ab""#);
    }
}
