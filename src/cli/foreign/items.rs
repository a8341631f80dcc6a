//! The functions, users and indexes of the source, which are polled with ordinary commands.

use std::collections::BTreeSet;

use node::change_feed::wire::{FeedItem, FeedItemKind};

use crate::tool::{NodeConnection, Result};
use crate::value::ReplyValue;

/// Returns an empty list if the server lacks the command.
fn list_if_known(node: &mut NodeConnection, line: &str) -> Result<ReplyValue> {
    match node.ask(line) {
        Err(error) if error.message().contains("ERR unknown command") => Ok(ReplyValue::Nil),
        reply => reply,
    }
}

pub(super) fn fetch(node: &mut NodeConnection, includes_users: bool) -> Result<Vec<FeedItem>> {
    let library = |entry: &ReplyValue| {
        let name = entry.get("library_name")?.bytes()?.to_vec();
        let value = entry.get("library_code")?.bytes()?.to_vec();
        Some(FeedItem { kind: FeedItemKind::Function, name, value })
    };
    let user = |line: &ReplyValue| {
        let mut parts = line.bytes()?.strip_prefix(b"user ")?.splitn(2, |&byte| byte == b' ');
        let name = parts.next()?.to_vec();
        Some(FeedItem { kind: FeedItemKind::User, name, value: parts.next()?.to_vec() })
    };

    let libraries = list_if_known(node, "FUNCTION LIST WITHCODE")?;
    let users = if includes_users { node.ask("ACL LIST")? } else { ReplyValue::Nil };
    let items = libraries.items().iter().map(library).chain(users.items().iter().map(user));
    items.collect::<Option<_>>().ok_or_else(|| node.fatal("Unexpected list of functions or users"))
}

/// The names of the indexes in the selected database. No command returns their definitions.
pub(super) fn index_names(node: &mut NodeConnection) -> Result<BTreeSet<String>> {
    Ok(list_if_known(node, "FT._LIST")?.items().iter().map(ReplyValue::text).collect())
}
