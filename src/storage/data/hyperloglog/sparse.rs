//! The sparse encoding: run-length encoded registers, with one or two bytes per run. Adjacent runs
//! are merged in the same cases as in Redis, so that the same operations produce the same bytes.
//!
//! Offsets count from the start of the whole string, whose header ends at [`HEADER_BYTES`]. The
//! runs of a forged string may cover too few or too many registers.

use arrayvec::ArrayVec;
use base::alloc::size_class;

use super::{Corrupt, HEADER_BYTES};

/// The XZERO opcode, a long run of zeros: `01xxxxxx xxxxxxxx`.
const OP_XZERO: u8 = 0x40;
/// The VAL opcode, a run of a non-zero value: `1vvvvvxx`.
const OP_VAL: u8 = 0x80;
/// The longest run of zeros in one byte (`00xxxxxx`).
const ZEROS_MAX: usize = 64;
/// The longest run of a non-zero value.
const VALUES_MAX: usize = 4;
/// The greatest value of a register in this form.
pub(super) const VALUE_MAX: u8 = 32;
/// After a change, this many runs are checked for merging (Redis: scanlen).
const JOINED_RUNS_MAX: usize = 5;

/// A run: neighbouring registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The value. Only runs of zeros have 0.
    pub value: u8,
    pub registers: usize,
    /// Bytes of the run in the string: 2 for a long run of zeros, otherwise 1.
    pub bytes: usize,
}

impl Run {
    /// Returns the run at the start of `bytes`, which are not empty. A missing second byte counts
    /// as zero.
    fn read(bytes: &[u8]) -> Run {
        let first = bytes[0];
        if first & OP_VAL != 0 {
            let registers = usize::from(first & 3) + 1;
            Run { value: ((first >> 2) & 31) + 1, registers, bytes: 1 }
        } else if first & OP_XZERO != 0 {
            let second = bytes.get(1).copied().unwrap_or(0);
            let registers = usize::from(u16::from_be_bytes([first & 0x3F, second])) + 1;
            Run { value: 0, registers, bytes: 2 }
        } else {
            Run { value: 0, registers: usize::from(first) + 1, bytes: 1 }
        }
    }
}

pub fn runs(string: &[u8]) -> impl Iterator<Item = Run> {
    let mut rest = string.get(HEADER_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || {
        let run = (!rest.is_empty()).then(|| Run::read(rest))?;
        rest = rest.get(run.bytes..).unwrap_or_default();
        Some(run)
    })
}

/// Appends a run of zeros, unless it is empty.
pub(super) fn push_zeros(out: &mut impl Extend<u8>, registers: usize) {
    let [high, low] = (registers as u16).wrapping_sub(1).to_be_bytes();
    if registers > ZEROS_MAX {
        out.extend([high | OP_XZERO, low]);
    } else if registers > 0 {
        out.extend([low]);
    }
}

/// Appends a run, unless it is empty.
fn push_values(out: &mut impl Extend<u8>, value: u8, registers: usize) {
    if value == 0 {
        push_zeros(out, registers);
    } else if registers > 0 {
        out.extend([OP_VAL | ((value - 1) << 2) | (registers - 1) as u8]);
    }
}

/// The position of a run, and the index of its first register.
#[derive(Clone, Copy, Debug)]
struct RunPosition {
    at: usize,
    first: usize,
}

const BEGIN: RunPosition = RunPosition { at: HEADER_BYTES, first: 0 };

/// The starting point for the next search, when registers are raised in ascending order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hint {
    /// The run at which the search begins.
    from: RunPosition,
    /// The run before `from`, at which merging may have to begin.
    before: Option<RunPosition>,
}

impl Default for Hint {
    fn default() -> Self {
        Hint { from: BEGIN, before: None }
    }
}

/// The result of raising a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raised {
    /// The register already had this value or a greater value.
    No,
    /// The register now has the value.
    Yes,
    /// Nothing has changed, because the string would exceed its limit.
    TooLong,
}

/// Raises a register to a value from 1 to [`VALUE_MAX`], in a string of at most `bytes_max` bytes.
/// Updates `hint`, which must come from a lower register of the same string.
pub(super) fn raise(
    string: &mut Vec<u8>,
    hint: &mut Hint,
    index: usize,
    value: u8,
    bytes_max: usize,
) -> Result<Raised, Corrupt> {
    // The run that contains the register, the previous run, and the run before the previous run.
    let mut position = hint.from;
    let mut before = hint.before;
    let mut earlier = None;
    let run = loop {
        let rest = string.get(position.at..).filter(|rest| !rest.is_empty()).ok_or(Corrupt)?;
        let run = Run::read(rest);
        if index < position.first + run.registers {
            break run;
        }
        earlier = before;
        before = Some(position);
        position =
            RunPosition { at: position.at + run.bytes, first: position.first + run.registers };
    };
    if position.at + run.bytes > string.len() {
        return Err(Corrupt);
    }

    let next = match (before, earlier) {
        (Some(from), Some(_)) => Hint { from, before: earlier },
        _ => Hint::default(),
    };
    if run.value >= value {
        // No run has moved, so the old hint is still valid.
        if next.from.at > hint.from.at {
            *hint = next;
        }
        return Ok(Raised::No);
    }

    // Split the run into the registers before `index`, the raised register, and those after it.
    let mut new_runs = ArrayVec::<u8, 5>::new();
    push_values(&mut new_runs, run.value, index - position.first);
    push_values(&mut new_runs, value, 1);
    push_values(&mut new_runs, run.value, position.first + run.registers - 1 - index);
    if new_runs.len() > run.bytes && string.len() + new_runs.len() - run.bytes > bytes_max {
        return Ok(Raised::TooLong);
    }

    if string.capacity() - string.len() < new_runs.len() {
        string.reserve_exact(size_class(string.len() + new_runs.len()) - string.len());
    }
    string.splice(position.at..position.at + run.bytes, new_runs);
    merge_runs(string, before.unwrap_or(BEGIN).at);
    // No run before `next.from` has changed.
    *hint = next;
    Ok(Raised::Yes)
}

/// Merges neighbouring runs of the same value if one run can hold them. Checks only the next few
/// runs.
fn merge_runs(string: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOINED_RUNS_MAX {
        let Some(rest) = string.get(at..).filter(|rest| !rest.is_empty()) else { return };
        let run = Run::read(rest);
        let next = rest.get(run.bytes..).filter(|rest| !rest.is_empty()).map(Run::read);
        match next {
            Some(next)
                if run.value != 0
                    && next.value == run.value
                    && run.registers + next.registers <= VALUES_MAX =>
            {
                string.remove(at);
                let joined = run.registers + next.registers;
                string[at] = OP_VAL | ((run.value - 1) << 2) | (joined - 1) as u8;
            }
            _ => at += run.bytes,
        }
    }
}
