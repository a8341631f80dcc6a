//! A list of named, typed values. INFO, CLUSTER INFO and `/metrics` are all written from such
//! lists, so they cannot disagree.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter, Write};

use base::numbers::bytes_to_human;

/// The value of a field. `Display` writes it as INFO does.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldValue {
    /// A count, a size or a time. A `bool` becomes 0 or 1.
    Integer(i128),
    /// A number, and how many decimals are shown.
    Decimal(f64, usize),
    /// Whether something is healthy, and the word that INFO shows. The metric is 1 or 0.
    Status(bool, &'static str),
    /// Text without line breaks.
    Text(String),
    /// The fields of one of several items, with the item's key. In INFO, the key follows the
    /// field's name: `db0:keys=1,expires=0`.
    Group(String, Fields),
}

impl FieldValue {
    /// The status `ok` or `err`.
    pub fn ok_or_err(is_ok: bool) -> FieldValue {
        FieldValue::Status(is_ok, if is_ok { "ok" } else { "err" })
    }
}

macro_rules! from_integers {
    ($($integer:ty),*) => {$(
        impl From<$integer> for FieldValue {
            fn from(number: $integer) -> FieldValue {
                FieldValue::Integer(number as i128)
            }
        }
    )*};
}
from_integers!(bool, u8, u16, u32, u64, usize, i32, i64);

impl From<&str> for FieldValue {
    fn from(text: &str) -> FieldValue {
        FieldValue::Text(text.to_owned())
    }
}

impl From<String> for FieldValue {
    fn from(text: String) -> FieldValue {
        FieldValue::Text(text)
    }
}

impl Display for FieldValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            FieldValue::Integer(number) => number.fmt(f),
            FieldValue::Decimal(number, decimals) => write!(f, "{number:.decimals$}"),
            FieldValue::Status(_, word) => f.write_str(word),
            FieldValue::Text(text) => f.write_str(text),
            FieldValue::Group(_, parts) => {
                for (index, (name, value)) in parts.iter().enumerate() {
                    write!(f, "{}{name}={value}", if index == 0 { "" } else { "," })?;
                }
                Ok(())
            }
        }
    }
}

/// Fields in the order in which they were added. `Display` writes a line `name:value` for each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fields(Vec<(Cow<'static, str>, FieldValue)>);

impl Fields {
    /// Appends a field. Hundreds of places call this function, so it is not inlined.
    #[inline(never)]
    pub fn add(&mut self, name: impl Into<Cow<'static, str>>, value: impl Into<FieldValue>) {
        self.0.push((name.into(), value.into()));
    }

    /// Appends a size in bytes, and a `<name>_human` field with the same size in readable units.
    pub fn add_size(&mut self, name: &'static str, bytes: u64) {
        self.add(name, bytes);
        self.add([name, "_human"].concat(), bytes_to_human(bytes));
    }

    /// Appends a [`FieldValue::Group`] with the fields that `fill` adds.
    pub fn add_group(
        &mut self,
        name: &'static str,
        key: impl Display,
        fill: impl FnOnce(&mut Fields),
    ) {
        let mut parts = Fields::default();
        fill(&mut parts);
        self.add(name, FieldValue::Group(key.to_string(), parts));
    }

    /// Appends the lines of `Display` to a text, and removes all fields.
    pub fn drain_into(&mut self, text: &mut String) {
        self.write(text).expect("a string takes any text");
        self.0.clear();
    }

    fn write(&self, out: &mut impl Write) -> fmt::Result {
        for (name, value) in self.iter() {
            out.write_str(name)?;
            if let FieldValue::Group(key, _) = value {
                out.write_str(key)?;
            }
            out.write_char(':')?;
            match value {
                // Most values are integers, for which `write!` takes several times as long.
                FieldValue::Integer(number) => {
                    out.write_str(itoa::Buffer::new().format(*number))?
                }
                _ => write!(out, "{value}")?,
            }
            out.write_str("\r\n")?;
        }
        Ok(())
    }

    /// The names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &FieldValue)> + Clone {
        self.0.iter().map(|(name, value)| (&**name, value))
    }

    /// The first value with this name.
    pub fn get(&self, name: &str) -> Option<&FieldValue> {
        self.iter().find_map(|(known, value)| (known == name).then_some(value))
    }

    /// The key and the fields of each group with this name.
    pub fn groups(&self, name: &'static str) -> impl Iterator<Item = (&str, &Fields)> + Clone {
        self.iter().filter_map(move |field| match field {
            (known, FieldValue::Group(key, parts)) if known == name => Some((key.as_str(), parts)),
            _ => None,
        })
    }
}

impl Display for Fields {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.write(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_is_a_line() {
        let mut fields = Fields::default();
        fields.add("loading", true);
        fields.add_size("used", 2048);
        fields.add("status", FieldValue::ok_or_err(false));
        fields.add_group("db", 3, |db| {
            db.add("keys", -1);
            db.add("share", FieldValue::Decimal(0.5, 2));
        });
        let text = "loading:1\r\nused:2048\r\nused_human:2.00K\r\nstatus:err\r\n\
                    db3:keys=-1,share=0.50\r\n";
        assert_eq!(fields.to_string(), text);
        let keys: Vec<_> = fields.groups("db").map(|(key, db)| (key, db.get("keys"))).collect();
        assert_eq!(keys, [("3", Some(&FieldValue::Integer(-1)))]);
    }
}
