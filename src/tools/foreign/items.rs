//! The functions, users and indexes of the source, which are polled with ordinary commands.

use std::collections::BTreeSet;

use change_feed::wire::{FeedItem, FeedItemKind};

use crate::tool::{NodeConnection, Result, field};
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

/// The database and the name of each index. Redis allows indexes only in database 0, whereas Valkey
/// has separate ones in each database, even in one without keys.
pub(super) fn all_indexes(node: &mut NodeConnection) -> Result<Vec<(u64, String)>> {
    let ReplyValue::Array(names) = list_if_known(node, "FT._LIST")? else { return Ok(Vec::new()) };
    let mut indexes = Vec::from_iter(names.iter().map(|name| (0, name.text())));
    if field(&node.ask("INFO server")?.text(), "valkey_version").is_empty() {
        return Ok(indexes);
    }

    for db in 1.. {
        node.send(&format!("SELECT {db}"))?;
        match node.receive_any()? {
            // There is no such database. A lack of permissions has another code.
            ReplyValue::Error(text) if text.starts_with(b"ERR") => break,
            ReplyValue::Error(text) => return Err(node.refusal(&String::from_utf8_lossy(&text))),
            _ => indexes.extend(index_names(node)?.into_iter().map(|name| (db, name))),
        }
    }
    node.ask("SELECT 0")?;
    Ok(indexes)
}
