//! Formats Lua values, commands and replies for the debugger's log. Each function takes the `room`
//! left in the log, in bytes, and stops soon after its output exceeds that.

use base::numbers::{parse_i64, write_general_to};
use base::resp::{Args, Output};
use base::text::repr_into;

use crate::raise::Raised;
use crate::stack::{StackValue, TableView, Walk};

/// The maximum nesting depth to show. A limit is needed because a table may contain itself.
const DEPTH_MAX: usize = 10;
/// The maximum number of command arguments to show.
const ARGS_MAX: usize = 10;

/// Appends the text of a Lua value.
pub(super) fn value(out: &mut Vec<u8>, room: usize, walk: &mut Walk<'_>, item: StackValue<'_>) {
    // An error only means that the output is long enough or that the script was killed.
    let _ = ValueText { out, room }.value(walk, item, 0);
}

struct ValueText<'o> {
    out: &'o mut Vec<u8>,
    room: usize,
}

impl ValueText<'_> {
    fn value(
        &mut self,
        walk: &mut Walk<'_>,
        item: StackValue<'_>,
        depth: usize,
    ) -> Result<(), Raised> {
        let room = self.room.checked_sub(self.out.len()).ok_or_else(|| Raised::text("no room"))?;
        match item {
            _ if depth == DEPTH_MAX => self.push(b"<max recursion level reached! Nested table?>"),
            StackValue::Text(text) => repr_into(self.out, &text[..text.len().min(room)]),
            StackValue::Number(number) => write_general_to(self.out, number, 6),
            StackValue::Nil | StackValue::Boolean(_) => self.push(&item.describe()),
            StackValue::Table(table) => self.table(walk, table, depth + 1)?,
            other => repr_into(self.out, other.type_name().as_bytes()),
        }
        Ok(())
    }

    /// A list is shown without its keys.
    fn table(
        &mut self,
        walk: &mut Walk<'_>,
        table: TableView<'_>,
        depth: usize,
    ) -> Result<(), Raised> {
        let mut count = 0.0;
        let is_list = table.all_keys(walk, |key| {
            count += 1.0;
            matches!(key, StackValue::Number(index) if index == count)
        })?;

        self.push(b"{");
        let mut separator: &[u8] = b"";
        table.each(walk, |walk, key, value| {
            self.push(std::mem::replace(&mut separator, b"; "));
            if !is_list {
                self.push(b"[");
                self.value(walk, key, depth)?;
                self.push(b"]=");
            }
            self.value(walk, value, depth)
        })?;
        self.push(b"}");
        Ok(())
    }

    fn push(&mut self, text: &[u8]) {
        self.out.extend_from_slice(text);
    }
}

/// Returns the log line for a command that the script runs.
pub(super) fn command(args: Args<'_>, room: usize) -> Vec<u8> {
    let mut out = b"<redis>".to_vec();
    for arg in args.iter_from(0).take(ARGS_MAX) {
        out.push(b' ');
        out.extend_from_slice(&arg[..arg.len().min(room.saturating_sub(out.len()))]);
    }
    if args.len() > ARGS_MAX {
        out.extend_from_slice(format!(" ... ({} more)", args.len() - ARGS_MAX).as_bytes());
    }
    out
}

/// Returns the log line for a reply.
pub(super) fn reply(reply: &Output, room: usize) -> Vec<u8> {
    // The encoding of a reply is at most four times as long as its text.
    let start: Vec<u8> = reply.iter().flatten().take(4 * room + 64).copied().collect();
    let mut text = ReplyText { out: b"<reply> ".to_vec(), rest: &start };
    text.value();
    text.out
}

/// Converts the RESP bytes in `rest`, which may be cut off, to readable text in `out`.
struct ReplyText<'r> {
    out: Vec<u8>,
    rest: &'r [u8],
}

impl<'r> ReplyText<'r> {
    /// Takes `len` bytes, and skips the line break after them.
    fn take(&mut self, len: usize) -> &'r [u8] {
        let taken = &self.rest[..len.min(self.rest.len())];
        self.rest = self.rest.get(len + 2..).unwrap_or_default();
        taken
    }

    fn value(&mut self) {
        let line = self.take(memchr::memchr(b'\r', self.rest).unwrap_or(self.rest.len()));
        let Some((&kind, content)) = line.split_first() else { return };
        let len = parse_i64(content).and_then(|len| usize::try_from(len).ok());
        match (kind, len) {
            (b'$' | b'=', Some(len)) => {
                let text = self.take(len);
                repr_into(&mut self.out, text);
            }
            (b'*' | b'>', Some(len)) => self.items("[", len, Self::value, "]"),
            (b'~', Some(len)) => self.items("~(", len, Self::value, ")"),
            (b'%' | b'|', Some(len)) => self.items("{", len, Self::pair, "}"),
            (b'$' | b'*', None) => self.out.extend_from_slice(b"NULL"),
            (b'_', _) => self.out.extend_from_slice(b"(null)"),
            (b'#', _) if content == b"t" => self.out.extend_from_slice(b"#true"),
            (b'#', _) => self.out.extend_from_slice(b"#false"),
            (b',', _) => self.out.extend_from_slice(&[b"(double) ", content].concat()),
            (b':' | b'(', _) => self.out.extend_from_slice(content),
            _ => repr_into(&mut self.out, line),
        }
    }

    fn pair(&mut self) {
        self.value();
        self.out.extend_from_slice(b" => ");
        self.value();
    }

    fn items(&mut self, open: &str, count: usize, item: fn(&mut Self), close: &str) {
        self.out.extend_from_slice(open.as_bytes());
        for index in 0..count {
            if self.rest.is_empty() {
                return;
            }
            if index > 0 {
                self.out.push(b',');
            }
            item(self);
        }
        self.out.extend_from_slice(close.as_bytes());
    }
}
