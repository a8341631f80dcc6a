//! The library `cjson`: converts Lua values to JSON and back. As in Redis, its settings apply to
//! all scripts until SCRIPT FLUSH.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use super::raise::Raised;
use super::stack::{self, Args, Item, Results};
use crate::base::limits::CJSON_DEPTH_MAX;

/// How infinite numbers and NaN are encoded. JSON does not have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Odd {
    Refused,
    Kept,
    Null,
}

/// The settings of one instance of the library (`cjson.new`).
#[derive(Clone, Copy, Debug)]
struct Settings {
    /// Whether sparse arrays become objects. Otherwise they are an error.
    sparse_convert: bool,
    /// An array is sparse if its length is greater than the number of items multiplied by this
    /// ratio. 0 means that arrays are never sparse.
    sparse_ratio: i64,
    /// Arrays up to this length are never sparse.
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    encode_odd_numbers: Odd,
    decodes_odd_numbers: bool,
    /// The number of significant digits.
    precision: i64,
    /// This setting has no effect, because buffers are always freed.
    keeps_buffer: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: CJSON_DEPTH_MAX as i64,
            decode_depth_max: CJSON_DEPTH_MAX as i64,
            encode_odd_numbers: Odd::Refused,
            decodes_odd_numbers: true,
            precision: 14,
            keeps_buffer: true,
        }
    }
}

type Shared = Rc<Cell<Settings>>;
type Configure = fn(Args<'_>, &mut Results<'_>, &mut Settings) -> Result<(), Raised>;

/// The functions that read and change settings, with their maximum number of arguments.
const CONFIGURING: &[(&str, usize, Configure)] = &[
    ("encode_sparse_array", 3, |args, results, settings| {
        switch(args, &mut settings.sparse_convert)?;
        integer(args, 2, (0, i32::MAX), &mut settings.sparse_ratio)?;
        integer(args, 3, (0, i32::MAX), &mut settings.sparse_safe)?;
        results.boolean(settings.sparse_convert);
        results.number(settings.sparse_ratio as f64);
        results.number(settings.sparse_safe as f64);
        Ok(())
    }),
    ("encode_max_depth", 1, |args, results, settings| {
        integer(args, 1, (1, i32::MAX), &mut settings.encode_depth_max)?;
        results.number(settings.encode_depth_max as f64);
        Ok(())
    }),
    ("decode_max_depth", 1, |args, results, settings| {
        integer(args, 1, (1, i32::MAX), &mut settings.decode_depth_max)?;
        results.number(settings.decode_depth_max as f64);
        Ok(())
    }),
    ("encode_number_precision", 1, |args, results, settings| {
        integer(args, 1, (1, 14), &mut settings.precision)?;
        results.number(settings.precision as f64);
        Ok(())
    }),
    ("encode_keep_buffer", 1, |args, results, settings| {
        switch(args, &mut settings.keeps_buffer)?;
        results.boolean(settings.keeps_buffer);
        Ok(())
    }),
    ("encode_invalid_numbers", 1, |args, results, settings| {
        match args.get(1) {
            Item::Absent | Item::Nil => {}
            Item::Boolean(on) => {
                settings.encode_odd_numbers = if on { Odd::Kept } else { Odd::Refused };
            }
            item => {
                let words = [("off", Odd::Refused), ("on", Odd::Kept), ("null", Odd::Null)];
                settings.encode_odd_numbers = choice(item, &words)?;
            }
        }
        match settings.encode_odd_numbers {
            Odd::Refused => results.boolean(false),
            Odd::Kept => results.boolean(true),
            Odd::Null => results.text(b"null"),
        }
        Ok(())
    }),
    ("decode_invalid_numbers", 1, |args, results, settings| {
        switch(args, &mut settings.decodes_odd_numbers)?;
        results.boolean(settings.decodes_odd_numbers);
        Ok(())
    }),
];

/// Creates an instance of the library with its own settings.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let settings: Shared = Rc::default();
    let table = lua.create_table()?;
    let shared = settings.clone();
    let encode = stack::function(lua, move |args, results| {
        let item = only_argument(args)?;
        let text = encode::encode(&mut results.walk(), item, &shared.get())?;
        results.text(&text);
        Ok(())
    })?;
    let shared = settings.clone();
    let decode = stack::function(lua, move |args, results| {
        only_argument(args)?;
        decode::decode(results, &args.bytes(1)?, &shared.get())
    })?;
    table.raw_set("encode", encode)?;
    table.raw_set("decode", decode)?;
    for &(name, most, configure) in CONFIGURING {
        let shared = settings.clone();
        let function = stack::function(lua, move |args, results| {
            if args.len() > most {
                return Err(Raised::argument(most + 1, "found too many arguments"));
            }
            let mut changed = shared.get();
            configure(args, results, &mut changed)?;
            shared.set(changed);
            Ok(())
        })?;
        table.raw_set(name, function)?;
    }
    table.raw_set("new", lua.create_function(|lua, _: MultiValue| library(lua))?)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

fn only_argument(args: Args<'_>) -> Result<Item<'_>, Raised> {
    match args.len() {
        1 => Ok(args.get(1)),
        _ => Err(Raised::argument(1, "expected 1 argument")),
    }
}

fn switch(args: Args<'_>, setting: &mut bool) -> Result<(), Raised> {
    *setting = match args.get(1) {
        Item::Absent | Item::Nil => *setting,
        Item::Boolean(on) => on,
        item => choice(item, &[("off", false), ("on", true)])?,
    };
    Ok(())
}

fn choice<T: Copy>(item: Item<'_>, words: &[(&str, T)]) -> Result<T, Raised> {
    let Some(word) = item.to_bytes() else {
        let found = item.type_name();
        return Err(Raised::argument(1, format!("string expected, got {found}")));
    };
    let found = words.iter().find(|(known, _)| known.as_bytes() == &*word);
    found.map(|&(_, meaning)| meaning).ok_or_else(|| {
        let shown = String::from_utf8_lossy(&word);
        Raised::argument(1, format!("invalid option '{shown}'"))
    })
}

fn integer(
    args: Args<'_>,
    index: usize,
    (min, max): (i32, i32),
    setting: &mut i64,
) -> Result<(), Raised> {
    let value = args.integer_or(index, *setting)?;
    if !(i64::from(min)..=i64::from(max)).contains(&value) {
        let words = format!("expected integer between {min} and {max}");
        return Err(Raised::argument(1, words));
    }
    *setting = value;
    Ok(())
}
