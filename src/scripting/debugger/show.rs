//! Formats Lua values, commands and replies for the debugger's log. Each function takes the `room`
//! left in the log, in bytes, and stops soon after its output exceeds that.

use base::numbers::write_general_to;
use base::resp::{Args, Output, ReplyReader, Token};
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
    let reader = ReplyReader::of_output(reply);
    let mut text = ReplyText { out: b"<reply> ".to_vec(), room, reader };
    text.value();
    text.out
}

/// Converts a reply to readable text in `out`.
struct ReplyText<'r> {
    out: Vec<u8>,
    room: usize,
    reader: ReplyReader<'r>,
}

impl ReplyText<'_> {
    fn value(&mut self) {
        let Some(token) = self.reader.token() else { return };
        match token {
            Token::Bulk(len) | Token::Verbatim(len) | Token::BulkError(len) => {
                let text = self.reader.string(len).unwrap_or_default();
                self.quoted(b"", text);
            }
            Token::Simple(text) => self.quoted(b"+", text),
            Token::Error(text) => self.quoted(b"-", text),
            Token::Array(len) | Token::Push(len) => self.items("[", len, Self::value, "]"),
            Token::Set(len) => self.items("~(", len, Self::value, ")"),
            Token::Map(len) | Token::Attribute(len) => self.items("{", len, Self::pair, "}"),
            Token::Resp2Null => self.out.extend_from_slice(b"NULL"),
            Token::Null => self.out.extend_from_slice(b"(null)"),
            Token::Boolean(true) => self.out.extend_from_slice(b"#true"),
            Token::Boolean(false) => self.out.extend_from_slice(b"#false"),
            Token::Double(digits) => self.out.extend_from_slice(&[b"(double) ", digits].concat()),
            Token::Integer(digits) | Token::BigNumber(digits) => self.out.extend_from_slice(digits),
        }
    }

    fn quoted(&mut self, prefix: &[u8], text: &[u8]) {
        repr_into(&mut self.out, &[prefix, &text[..text.len().min(self.room)]].concat());
    }

    fn pair(&mut self) {
        self.value();
        self.out.extend_from_slice(b" => ");
        self.value();
    }

    fn items(&mut self, open: &str, count: usize, item: fn(&mut Self), close: &str) {
        self.out.extend_from_slice(open.as_bytes());
        for index in 0..count {
            if self.out.len() > self.room {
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
