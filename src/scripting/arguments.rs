//! Converts the arguments of `redis.call` to a request. `api.rs` reuses the buffers between calls,
//! so that a typical call does not allocate.

use base::limits::BIG_ARG_BYTES;
use base::numbers;
use base::resp::{Args, Blob, Output, Span};

use super::raise::Raised;
use super::stack::{self, StackValue, Walk};

/// The buffers of a request and its reply.
#[derive(Debug, Default)]
pub(super) struct Arguments {
    /// The bytes of all short arguments, one after another.
    buffer: Vec<u8>,
    /// For each argument, its position in `buffer` or its index in `blobs`.
    spans: Vec<Span>,
    /// Long arguments. The command can store them without another copy.
    blobs: Vec<Blob>,
    reply: Output,
}

/// A buffer larger than `RETAINED_BYTES_MAX` is freed after the call.
const RETAINED_BYTES_MAX: usize = 64 * 1024;

impl Arguments {
    /// Fills the buffers with the arguments of a Lua function. `walk` enforces the script's memory
    /// limit.
    #[inline(always)]
    pub fn fill(&mut self, walk: &Walk<'_>, values: stack::Args<'_>) -> Result<(), Raised> {
        self.buffer.clear();
        self.spans.clear();
        self.blobs.clear();
        if values.len() == 0 {
            let message = "Please specify at least one argument for this redis lib call";
            return Err(Raised::redis(message));
        }

        for index in 1..values.len() + 1 {
            let start = self.buffer.len();
            match values.text(index) {
                Some(text) if text.len() >= BIG_ARG_BYTES => {
                    self.push_blob(walk, text)?;
                    continue;
                }
                Some(text) => {
                    walk.reserve(&mut self.buffer, text.len())?;
                    self.buffer.extend_from_slice(text);
                }
                None => write_number(&mut self.buffer, values.get(index))?,
            }

            let len = self.buffer.len() - start;
            let (Ok(start), Ok(len)) = (u32::try_from(start), u32::try_from(len)) else {
                return Err(too_long());
            };
            self.spans.push(Span { start, len });
        }
        Ok(())
    }

    #[cold]
    fn push_blob(&mut self, walk: &Walk<'_>, text: &[u8]) -> Result<(), Raised> {
        if u32::try_from(text.len()).is_err() {
            return Err(too_long());
        }
        walk.admit(text.len())?;
        self.spans.push(Span::blob(self.blobs.len()));
        self.blobs.push(Blob::new(text.to_vec()));
        Ok(())
    }

    /// The request, and an empty buffer for its reply. Call `fill` first.
    pub fn parts(&mut self) -> (Args<'_>, &mut Output) {
        (Args::with_blobs(&self.buffer, &self.spans, &self.blobs), &mut self.reply)
    }

    /// Frees the blobs and the reply, and the buffer if it is large.
    #[inline]
    pub fn release(&mut self) {
        self.blobs.clear();
        self.reply.reset();
        if self.buffer.capacity() > RETAINED_BYTES_MAX {
            self.buffer = Vec::new();
        }
    }
}

fn too_long() -> Raised {
    Raised::redis("arguments of a command are too long")
}

/// Writes a number as an argument: as an integer if possible, otherwise as the shortest text that
/// parses back to the same number.
#[inline(never)]
fn write_number(out: &mut Vec<u8>, value: StackValue<'_>) -> Result<(), Raised> {
    let StackValue::Number(value) = value else {
        return Err(Raised::redis("Lua redis lib command arguments must be strings or integers"));
    };

    let n = value as i64;
    // The cast saturates, so 2^63 would otherwise be mistaken for `i64::MAX`.
    if n as f64 == value && n != i64::MAX {
        out.extend_from_slice(itoa::Buffer::new().format(n).as_bytes());
    } else {
        numbers::write_shortest(out, value);
    }
    Ok(())
}
