//! `math.random` and `math.randomseed`. The same seed gives the same numbers on every machine. They
//! are the numbers of `lrand48` (Redis: rand.c).

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, Table};

use super::raise::Raised;
use super::stack;

/// A linear congruential generator modulo 2^48.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Generator(u64);

/// The lowest 16 bits of the state after seeding, as in `srand48`.
const LOW_BITS: u64 = 0x330E;
/// The state of a generator that was never seeded.
const START: u64 = 0x1234_ABCD_330E;
/// The divisor that scales a random number to a fraction below 1.
const NUMBERS: u32 = i32::MAX as u32;

impl Generator {
    fn seeded(seed: i32) -> Self {
        Generator(u64::from(seed as u32) << 16 | LOW_BITS)
    }

    /// The next 31 random bits.
    fn next(&mut self) -> u32 {
        let next = self.0.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB);
        self.0 = next & ((1 << 48) - 1);
        (self.0 >> 17) as u32
    }
}

/// The random numbers of a Lua state.
#[derive(Debug)]
pub(super) struct Random {
    /// The default generator, whose state carries over from script to script. Scripts cannot seed
    /// it.
    shared: Cell<Generator>,
    /// The sequence of a script that has called `math.randomseed`.
    seeded: Cell<Option<Generator>>,
}

impl Default for Random {
    fn default() -> Self {
        Random { shared: Cell::new(Generator(START)), seeded: Cell::new(None) }
    }
}

impl Random {
    /// Forgets the seed of the last script.
    pub fn reset(&self) {
        self.seeded.set(None);
    }

    fn next(&self) -> u32 {
        let mut generator = self.seeded.get().unwrap_or(self.shared.get());
        let number = generator.next();
        match self.seeded.get() {
            Some(_) => self.seeded.set(Some(generator)),
            None => self.shared.set(generator),
        }
        number
    }
}

/// Adds both functions to `native`. `sandbox.lua` moves them to `math`.
pub(super) fn replace_random(lua: &Lua, native: &Table, numbers: &Rc<Random>) -> mlua::Result<()> {
    let generator = numbers.clone();
    let random = stack::function(lua, move |args, results| {
        let fraction = f64::from(generator.next() % NUMBERS) / f64::from(NUMBERS);
        let (low, high) = match args.len() {
            0 => {
                results.number(fraction);
                return Ok(());
            }
            1 => (1, args.number(1)? as i32),
            2 => (args.number(1)? as i32, args.number(2)? as i32),
            _ => return Err(Raised::library("wrong number of arguments")),
        };

        if low > high {
            return Err(Raised::argument(args.len(), "interval is empty"));
        }
        let width = f64::from(high) - f64::from(low) + 1.0;
        results.number((fraction * width).floor() + f64::from(low));
        Ok(())
    })?;

    let numbers = numbers.clone();
    let randomseed = stack::function(lua, move |args, _| {
        numbers.seeded.set(Some(Generator::seeded(args.number(1)? as i64 as i32)));
        Ok(())
    })?;

    native.raw_set("random", random)?;
    native.raw_set("randomseed", randomseed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_the_same_as_from_lrand48() {
        let mut generator = Generator::seeded(0);
        let numbers: Vec<u32> = (0..3).map(|_| generator.next()).collect();
        assert_eq!(numbers, [366_850_414, 1_610_402_240, 206_956_554]);
    }
}
