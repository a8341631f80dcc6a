//! Determines whether a compiled script assigns to a global variable. A script without a SETGLOBAL
//! instruction cannot change its globals, so it can skip the read-only proxy that `sandbox.lua`
//! puts in front of them. The input is the output of Lua 5.1's `lua_dump` in this same process.

const HEADER_BYTES: usize = 12;
const OPCODE_MASK: u32 = 0x3f;
const OP_SETGLOBAL: u32 = 7;

/// The types of constants.
const NIL: u8 = 0;
const BOOLEAN: u8 = 1;
const NUMBER: u8 = 3;
const STRING: u8 = 4;

/// Whether it is certain that no function of the chunk assigns to a global variable.
pub(super) fn only_reads_globals(dump: &[u8]) -> bool {
    let mut reader = Reader(dump);
    reader.take(HEADER_BYTES).is_some() && reader.function().is_some() && reader.0.is_empty()
}

/// The unread rest of the bytecode. Its methods return `None` if the input ends early.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads a function with its inner functions. Returns `None` at an assignment to a global.
    /// Lua's parser limits the depth to 200.
    fn function(&mut self) -> Option<()> {
        // The source, the first and the last line, and four sizes.
        self.string()?;
        self.take(2 * size_of::<u32>() + 4)?;

        // The instructions, the constants and the nested functions. An instruction has its opcode
        // in the lowest six bits.
        self.list(|reader| (reader.int()? & OPCODE_MASK != OP_SETGLOBAL).then_some(()))?;
        self.list(|reader| match reader.take(1)?[0] {
            NIL => Some(&[][..]),
            BOOLEAN => reader.take(1),
            NUMBER => reader.take(size_of::<f64>()),
            STRING => reader.string(),
            _ => None,
        })?;
        self.list(Reader::function)?;

        // The lines, the local variables, and the names of upvalues.
        self.list(Reader::int)?;
        self.list(|reader| reader.string().and_then(|_| reader.take(2 * size_of::<u32>())))?;
        self.list(Reader::string)
    }

    /// Reads a count, and then that many items.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<()> {
        for _ in 0..self.int()? {
            item(self)?;
        }
        Some(())
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let len = self.take(size_of::<usize>())?.try_into().ok()?;
        self.take(usize::from_ne_bytes(len))
    }

    fn int(&mut self) -> Option<u32> {
        self.take(size_of::<u32>())?.try_into().ok().map(u32::from_ne_bytes)
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::interpreter::Interpreter;

    #[test]
    fn assignments_to_globals_are_found_at_any_depth() {
        let interpreter = Interpreter::new().expect("a state");
        let cases = [
            ("return redis.call('get', KEYS[1])", true),
            ("local a = {x = 1.5}\n\n\n\n\n\na.y = a == nil or a == true return #a", true),
            ("local a local function f(b) return function() a = b end end _G.x = 1", true),
            ("redis = 1", false),
            ("local a a, KEYS = 1, 2", false),
            ("function type() end", false),
            ("local function f() end return function() return function() x = 'a' end end", false),
        ];
        for (text, expected) in cases {
            let dump = interpreter.lua().load(text).into_function().expect(text).dump(false);
            assert_eq!(only_reads_globals(&dump), expected, "{text}");
            assert!(!only_reads_globals(&dump[..dump.len() - 1]));
        }
    }
}
