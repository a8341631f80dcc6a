//! The library `bit`: operations on 32-bit integers, as in LuaBitOp. Arguments are reduced modulo
//! 2^32, and results are signed.

use mlua::{Lua, Table};

use super::stack;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    add_unary(lua, &table, "tobit", |n| n)?;
    add_unary(lua, &table, "bnot", |n| !n)?;
    add_unary(lua, &table, "bswap", i32::swap_bytes)?;
    add_variadic(lua, &table, "band", |a, b| a & b)?;
    add_variadic(lua, &table, "bor", |a, b| a | b)?;
    add_variadic(lua, &table, "bxor", |a, b| a ^ b)?;
    add_shift(lua, &table, "lshift", |n, by| n.wrapping_shl(by))?;
    add_shift(lua, &table, "rshift", |n, by| (n as u32).wrapping_shr(by) as i32)?;
    add_shift(lua, &table, "arshift", |n, by| n.wrapping_shr(by))?;
    add_shift(lua, &table, "rol", |n, by| n.rotate_left(by & 31))?;
    add_shift(lua, &table, "ror", |n, by| n.rotate_right(by & 31))?;
    let tohex = stack::function(lua, |args, results| {
        let n = to_bits(args.number(1)?);
        let digits = if args.len() < 2 { 8 } else { to_bits(args.number(2)?) };
        results.text(&hex(n, digits));
        Ok(())
    })?;
    table.raw_set("tohex", tohex)?;
    Ok(table)
}

/// The lowest 32 bits of a number. Fractions are rounded. As in LuaBitOp, this holds up to 2^51.
fn to_bits(n: f64) -> i32 {
    // Adding 2^52 + 2^51 aligns the mantissa so that its lowest bits hold the rounded integer.
    (n + (3u64 << 51) as f64).to_bits() as i32
}

fn add_unary(lua: &Lua, table: &Table, name: &str, run: fn(i32) -> i32) -> mlua::Result<()> {
    let function = stack::function(lua, move |args, results| {
        results.number(run(to_bits(args.number(1)?)).into());
        Ok(())
    })?;
    table.raw_set(name, function)
}

/// Adds a function that combines one or more arguments with `join`.
fn add_variadic(
    lua: &Lua,
    table: &Table,
    name: &str,
    join: fn(i32, i32) -> i32,
) -> mlua::Result<()> {
    let function = stack::function(lua, move |args, results| {
        let mut joined = to_bits(args.number(1)?);
        for index in 2..=args.len() {
            joined = join(joined, to_bits(args.number(index)?));
        }
        results.number(joined.into());
        Ok(())
    })?;
    table.raw_set(name, function)
}

/// Adds a shift or a rotation. Only the lowest five bits of the distance are used.
fn add_shift(lua: &Lua, table: &Table, name: &str, run: fn(i32, u32) -> i32) -> mlua::Result<()> {
    let function = stack::function(lua, move |args, results| {
        let n = to_bits(args.number(1)?);
        let by = to_bits(args.number(2)?) as u32 & 31;
        results.number(run(n, by).into());
        Ok(())
    })?;
    table.raw_set(name, function)
}

/// The lowest hex digits of a number, at most eight. If `digits` is negative, the letters are
/// capitals.
fn hex(n: i32, digits: i32) -> Vec<u8> {
    let kept = digits.unsigned_abs().min(8) as usize;
    let text = if digits < 0 { format!("{n:08X}") } else { format!("{n:08x}") };
    text.as_bytes()[8 - kept..].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_reduced_modulo_two_to_the_32() {
        assert_eq!(to_bits(4_294_967_295.0), -1);
        assert_eq!(to_bits(4_294_967_296.0 + 5.0), 5);
        assert_eq!(to_bits(-1.0), -1);
        assert_eq!(to_bits(2.5), 2);
        assert_eq!(to_bits(f64::NAN), 0);
    }

    #[test]
    fn hex_digits() {
        assert_eq!(hex(65535, 8), b"0000ffff");
        assert_eq!(hex(65535, -4), b"FFFF");
        assert_eq!(hex(-1, 3), b"fff");
        assert_eq!(hex(65535, i32::MIN), b"0000FFFF");
        assert_eq!(hex(1, 0), b"");
    }
}
