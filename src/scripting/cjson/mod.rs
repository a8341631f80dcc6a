//! The library `cjson`: converts Lua values to JSON and back. Changed settings apply until the
//! script ends.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use base::limits::CJSON_DEPTH_MAX;
use mlua::{Lua, Table};

use super::raise::Raised;
use super::stack::{self, Args, Method, Results, StackValue};

/// How to encode infinities and NaN, which JSON cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NonFinite {
    Refused,
    Kept,
    Null,
}

/// The settings of one instance of the library (`cjson.new`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Whether sparse arrays become objects. Otherwise they are an error.
    sparse_convert: bool,
    /// An array is sparse if its length is greater than the number of items multiplied by this
    /// ratio. 0 means that arrays are never sparse.
    sparse_ratio: i64,
    /// Arrays up to this length are never sparse.
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    encode_invalid_numbers: NonFinite,
    decodes_invalid_numbers: bool,
    /// The number of significant digits.
    precision: i64,
    /// This setting has no effect, because buffers are always freed.
    keeps_buffer: bool,
    /// Whether decoded arrays get [`ARRAY_MARK`].
    marks_arrays: bool,
}

/// A table whose metatable has this field is encoded as an array, even if the table is empty.
const ARRAY_MARK: &str = "__is_cjson_array";

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: CJSON_DEPTH_MAX as i64,
            decode_depth_max: CJSON_DEPTH_MAX as i64,
            encode_invalid_numbers: NonFinite::Refused,
            decodes_invalid_numbers: true,
            precision: 14,
            keeps_buffer: true,
            marks_arrays: false,
        }
    }
}

type Outcome = Result<(), Raised>;

/// The functions of an instance. Those that change a setting return its new value.
const METHODS: &[(&str, Method<Settings>)] = &[
    ("encode", |args, results, settings| {
        let item = only_argument(args)?;
        let text = encode::encode(&mut results.walk(), item, &settings.get())?;
        results.text(&text);
        Ok(())
    }),
    ("decode", |args, results, settings| {
        only_argument(args)?;
        decode::decode(results, &args.bytes(1)?, &settings.get())
    }),
    ("new", |_, results, _| {
        push_instance(results);
        Ok(())
    }),
    ("encode_sparse_array", |args, results, settings| {
        let settings = configure(args, 3, settings, |settings| {
            read_bool(args, &mut settings.sparse_convert)?;
            read_integer(args, 2, (0, i32::MAX), &mut settings.sparse_ratio)?;
            read_integer(args, 3, (0, i32::MAX), &mut settings.sparse_safe)
        })?;
        results.boolean(settings.sparse_convert);
        results.number(settings.sparse_ratio as f64);
        results.number(settings.sparse_safe as f64);
        Ok(())
    }),
    ("encode_max_depth", |args, results, settings| {
        let change =
            |new: &mut Settings| read_integer(args, 1, (1, i32::MAX), &mut new.encode_depth_max);
        results.number(configure(args, 1, settings, change)?.encode_depth_max as f64);
        Ok(())
    }),
    ("decode_max_depth", |args, results, settings| {
        let change =
            |new: &mut Settings| read_integer(args, 1, (1, i32::MAX), &mut new.decode_depth_max);
        results.number(configure(args, 1, settings, change)?.decode_depth_max as f64);
        Ok(())
    }),
    ("encode_number_precision", |args, results, settings| {
        let change = |new: &mut Settings| read_integer(args, 1, (1, 14), &mut new.precision);
        results.number(configure(args, 1, settings, change)?.precision as f64);
        Ok(())
    }),
    ("encode_keep_buffer", |args, results, settings| {
        let change = |new: &mut Settings| read_bool(args, &mut new.keeps_buffer);
        results.boolean(configure(args, 1, settings, change)?.keeps_buffer);
        Ok(())
    }),
    ("encode_invalid_numbers", |args, results, settings| {
        let settings = configure(args, 1, settings, |settings| {
            settings.encode_invalid_numbers = match args.get(1) {
                StackValue::Absent | StackValue::Nil => settings.encode_invalid_numbers,
                StackValue::Boolean(true) => NonFinite::Kept,
                StackValue::Boolean(false) => NonFinite::Refused,
                item => read_option(
                    item,
                    &[
                        ("off", NonFinite::Refused),
                        ("on", NonFinite::Kept),
                        ("null", NonFinite::Null),
                    ],
                )?,
            };
            Ok(())
        })?;
        match settings.encode_invalid_numbers {
            NonFinite::Refused => results.boolean(false),
            NonFinite::Kept => results.boolean(true),
            NonFinite::Null => results.text(b"null"),
        }
        Ok(())
    }),
    ("decode_array_with_array_mt", |args, results, settings| {
        let change = |new: &mut Settings| read_bool(args, &mut new.marks_arrays);
        results.boolean(configure(args, 1, settings, change)?.marks_arrays);
        Ok(())
    }),
    ("decode_invalid_numbers", |args, results, settings| {
        let change = |new: &mut Settings| read_bool(args, &mut new.decodes_invalid_numbers);
        results.boolean(configure(args, 1, settings, change)?.decodes_invalid_numbers);
        Ok(())
    }),
];

/// Creates the instance that all scripts share. The engine resets its settings.
pub(super) fn library(lua: &Lua, settings: &Rc<Cell<Settings>>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for &(name, method) in METHODS {
        let settings = settings.clone();
        let function = stack::function(lua, move |args, results| method(args, results, &settings));
        table.raw_set(name, function?)?;
    }
    table.raw_set("null", mlua::Value::NULL)?;
    for (name, text) in TEXTS {
        table.raw_set(name, text)?;
    }
    Ok(table)
}

const TEXTS: [(&str, &str); 2] = [("_NAME", "cjson"), ("_VERSION", "2.1.0")];

/// Pushes an instance with its own settings.
fn push_instance(results: &mut Results<'_>) {
    results.object(Settings::default(), METHODS);
    results.null();
    results.put_field("null");
    for (name, text) in TEXTS {
        results.text(text.as_bytes());
        results.put_field(name);
    }
}

/// Changes the settings for a function with at most `args_max` arguments. Returns the new settings.
fn configure(
    args: Args<'_>,
    args_max: usize,
    settings: &Cell<Settings>,
    change: impl FnOnce(&mut Settings) -> Outcome,
) -> Result<Settings, Raised> {
    if args.len() > args_max {
        return Err(Raised::argument(args_max + 1, "found too many arguments"));
    }
    let mut changed = settings.get();
    change(&mut changed)?;
    settings.set(changed);
    Ok(changed)
}

fn only_argument(args: Args<'_>) -> Result<StackValue<'_>, Raised> {
    match args.len() {
        1 => Ok(args.get(1)),
        _ => Err(Raised::argument(1, "expected 1 argument")),
    }
}

/// Updates a setting from the first argument, which is a boolean, "on" or "off". A missing argument
/// keeps the setting.
fn read_bool(args: Args<'_>, setting: &mut bool) -> Result<(), Raised> {
    *setting = match args.get(1) {
        StackValue::Absent | StackValue::Nil => *setting,
        StackValue::Boolean(on) => on,
        item => read_option(item, &[("off", false), ("on", true)])?,
    };
    Ok(())
}

/// Returns the meaning of an argument that must be one of `words`.
fn read_option<T: Copy>(item: StackValue<'_>, words: &[(&str, T)]) -> Result<T, Raised> {
    let Some(word) = item.to_bytes() else {
        let found = item.type_name();
        return Err(Raised::argument(1, format!("string expected, got {found}")));
    };
    let found = words.iter().find(|(known, _)| known.as_bytes() == &*word);
    found.map(|&(_, meaning)| meaning).ok_or_else(|| {
        let shown = String::from_utf8_lossy(&word[..word.len().min(1024)]);
        Raised::argument(1, format!("invalid option '{shown}'"))
    })
}

/// Updates a setting from the argument at `index`. A missing argument keeps the setting.
fn read_integer(
    args: Args<'_>,
    index: usize,
    (min, max): (i32, i32),
    setting: &mut i64,
) -> Result<(), Raised> {
    let value = args.integer_or(index, *setting)?;
    if !(i64::from(min)..=i64::from(max)).contains(&value) {
        let message = format!("expected integer between {min} and {max}");
        return Err(Raised::argument(1, message));
    }
    *setting = value;
    Ok(())
}
