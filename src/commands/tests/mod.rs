//! Tests of the whole command table. `tests/commands/` has the tests of single commands.

mod permissions;
mod table;
