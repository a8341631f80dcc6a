//! Makes the users, directives, function libraries and index definitions of a target equal to a
//! list, by comparing the list with the target's own CHANGES ITEMS.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::sort::{CollectByInserting, CompactSort};
use change_feed::wire::{FeedItem, FeedItemKind, ItemCommands};

use crate::options::CliOptions;
use crate::tool::{NodeConnection, Result, ToolError, topology};
use crate::value::ReplyValue;

/// Which of the target's items may change.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ItemPolicy {
    pub(crate) kinds: Vec<FeedItemKind>,
    /// Whether existing items may be replaced and deleted. Otherwise, only missing ones are added.
    pub(crate) overwrites: bool,
    /// Whether the tool's own user stays as it is, so that it can connect again. Otherwise, that
    /// user is changed last. It is never deleted.
    pub(crate) keeps_own_user: bool,
}

impl ItemPolicy {
    /// Those of `kinds` that the command line asks for.
    pub(crate) fn requested(options: &CliOptions, kinds: &[FeedItemKind]) -> ItemPolicy {
        let is_requested = |kind: &FeedItemKind| match kind {
            FeedItemKind::User => options.backup.restores_users,
            FeedItemKind::Directive => options.backup.restores_directives,
            FeedItemKind::Function | FeedItemKind::Index => true,
        };
        let kinds = kinds.iter().copied().filter(is_requested).collect();
        ItemPolicy { kinds, overwrites: true, keeps_own_user: true }
    }

    pub(super) fn limited_to(&self, kinds: &[FeedItemKind]) -> ItemPolicy {
        let mut limited = self.clone();
        limited.kinds.retain(|kind| kinds.contains(kind));
        limited
    }
}

/// A node's items in sorted order, without those of kinds that this release does not know.
pub(super) fn fetch(node: &mut NodeConnection) -> Result<Vec<FeedItem>> {
    let parse = |item: &ReplyValue| {
        let [kind, name, value, ..] = item.items() else { return None };
        FeedItem::parse(kind.bytes()?, name.bytes()?, value.bytes()?)
    };

    let ReplyValue::Array(reply) = node.ask("CHANGES ITEMS")? else {
        return Err(node.fatal("Unexpected reply to CHANGES ITEMS"));
    };
    let mut items = Vec::from_iter(reply.iter().filter_map(parse));
    items.compact_sort();
    Ok(items)
}

/// An item that a node refuses does not keep the others from being applied.
pub(super) fn apply(
    primaries: &mut [NodeConnection],
    options: &CliOptions,
    wanted: &[FeedItem],
    policy: &ItemPolicy,
) -> Result<()> {
    let own_user = options.user.as_deref().unwrap_or(b"default");
    let mut update = ItemUpdate { wanted, own_user, refusal: None };

    // Changes on the proxy mode port survive restarts, and reach the nodes that join later.
    if let Some(mut proxy) = open_proxy(&mut primaries[0], options)? {
        update.run(&mut proxy, policy)?;
        return update.refusal.map_or(Ok(()), Err);
    }

    // Indexes are cluster-wide on any port, and functions reach the replicas through the log.
    let per_node = policy.limited_to(&[FeedItemKind::User, FeedItemKind::Directive]);
    let per_shard =
        policy.limited_to(&[FeedItemKind::User, FeedItemKind::Directive, FeedItemKind::Function]);
    for (index, primary) in primaries.iter_mut().enumerate() {
        let replicas = topology::replicas(&primary.ask("INFO replication")?.text());
        update.run(primary, if index == 0 { policy } else { &per_shard })?;
        if !per_node.kinds.is_empty() {
            for address in replicas {
                update.run(&mut primary.open_peer(options, address)?, &per_node)?;
            }
        }
    }
    update.refusal.map_or(Ok(()), Err)
}

fn open_proxy(node: &mut NodeConnection, options: &CliOptions) -> Result<Option<NodeConnection>> {
    let directive = if options.uses_tls { "standalone-tls-port" } else { "standalone-port" };
    node.send(&format!("CONFIG GET {directive}"))?;
    let reply = node.receive_any()?;
    let Some(Ok(port @ 1..)) = reply.items().get(1).map(|port| port.text().parse::<u16>()) else {
        return Ok(None);
    };
    node.open_peer(options, (node.address.0.clone(), port)).map(Some)
}

struct ItemUpdate<'a> {
    wanted: &'a [FeedItem],
    own_user: &'a [u8],
    /// The first item that could not be applied.
    refusal: Option<ToolError>,
}

impl ItemUpdate<'_> {
    fn run(&mut self, node: &mut NodeConnection, policy: &ItemPolicy) -> Result<()> {
        let mut present = fetch(node)?;
        if policy.overwrites && self.delete_obsolete(node, &present, policy)? {
            // An index takes its aliases with it.
            present = fetch(node)?;
        }

        let present = by_name(&present);
        let mut creations = Vec::new();
        for item in self.wanted.iter().filter(|item| policy.kinds.contains(&item.kind)) {
            let is_needed = present
                .get(&(item.kind, &item.name))
                .is_none_or(|value| policy.overwrites && *value != item.value);
            let is_protected = policy.keeps_own_user && self.is_own_user(item);
            if is_needed && !is_protected {
                creations.extend(self.prepare(item, item.create_commands()));
            }
        }

        creations.compact_sort_by_key(|(item, commands)| (self.is_own_user(item), commands.rank));
        self.send(node, &creations)
    }

    /// Returns whether there was anything to delete.
    fn delete_obsolete(
        &mut self,
        node: &mut NodeConnection,
        present: &[FeedItem],
        policy: &ItemPolicy,
    ) -> Result<bool> {
        let wanted = by_name(self.wanted);
        let listed_kinds =
            self.wanted.iter().map(|item| item.kind).collect_by_inserting::<BTreeSet<_>>();

        let mut deletions = Vec::new();
        for item in present.iter().filter(|item| policy.kinds.contains(&item.kind)) {
            let value = wanted.get(&(item.kind, &item.name));
            let is_obsolete = match item.kind {
                // A list without even the default user means that the source hides its users.
                FeedItemKind::User => {
                    value.is_none() && listed_kinds.contains(&item.kind) && !self.is_own_user(item)
                }
                FeedItemKind::Directive => false,
                FeedItemKind::Function => value.is_none(),
                FeedItemKind::Index => value.is_none_or(|value| *value != item.value),
            };
            if is_obsolete {
                deletions.extend(self.prepare(item, item.delete_commands()));
            }
        }

        deletions.compact_sort_by_key(|(_, commands)| Reverse(commands.rank));
        self.send(node, &deletions)?;
        Ok(!deletions.is_empty())
    }

    fn is_own_user(&self, item: &FeedItem) -> bool {
        item.kind == FeedItemKind::User && item.name == self.own_user
    }

    fn prepare<'a>(
        &mut self,
        item: &'a FeedItem,
        commands: std::result::Result<ItemCommands, base::resp::Error>,
    ) -> Option<(&'a FeedItem, ItemCommands)> {
        if commands.is_err() {
            self.refuse(item, ToolError::Fatal("This build cannot read a definition.".to_owned()));
        }
        Some((item, commands.ok()?))
    }

    fn send(
        &mut self,
        node: &mut NodeConnection,
        changes: &[(&FeedItem, ItemCommands)],
    ) -> Result<()> {
        for (item, change) in changes {
            let db = change.db.to_string();
            let mut requests = vec![vec![&b"SELECT"[..], db.as_bytes()]];
            requests.extend(
                change.commands.iter().map(|command| command.args().iter_from(0).collect()),
            );

            for request in requests {
                node.link.outgoing.request(&request);
                if let ReplyValue::Error(text) = node.receive_any()? {
                    self.refuse(item, node.refusal(&String::from_utf8_lossy(&text)));
                    break;
                }
            }
        }
        Ok(())
    }

    fn refuse(&mut self, item: &FeedItem, error: ToolError) {
        let context =
            format!("The {} {} was not applied.", item.kind.name(), item.name.escape_ascii());
        self.refusal.get_or_insert(error.with(&context));
    }
}

fn by_name(items: &[FeedItem]) -> BTreeMap<(FeedItemKind, &[u8]), &[u8]> {
    items.iter().map(|item| ((item.kind, &item.name[..]), &item.value[..])).collect_by_inserting()
}
