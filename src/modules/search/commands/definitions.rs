//! The commands that modify or list the catalog: indexes, aliases, synonyms and dictionaries.
//!
//! Each modifying handler passes `change` a function that computes catalog edits without applying
//! them. In a cluster, the edits are published as *cluster-wide items*, the named values that all
//! nodes share, and each node updates its catalog from those.

use std::collections::BTreeSet;

use base::resp::{Error, Reply};
use config::acl::Access;
use engine::module::Context;
use engine::module::scatter_gather::parts_of;

use super::{check_dictionary, check_permissions, documents, find_index, index_of, missing_index};
use crate::catalog::{CatalogEdit, CatalogKind, CatalogName, SYNUPDATE, take_words};
use crate::index::{IndexLayout, IndexSerial};
use crate::schema::IndexFlags;
use crate::schema::arguments::error;
use crate::work::WorkBudget;
use crate::{ParkedCommand, SearchAccess, scheduling, shared_items};

/// The catalog edits that a command wants to make, and its integer reply (`None` for `OK`).
type Plan = (Vec<CatalogEdit>, Option<usize>);

/// Calls `plan` and applies its edits: to the cluster-wide items in a cluster, and otherwise
/// directly to the local catalog.
fn change(
    ctx: &mut Context<'_>,
    plan: fn(&mut Context) -> Result<Plan, Error>,
) -> Result<(), Error> {
    let reply = |number: Option<usize>, out: &mut Reply| match number {
        Some(number) => out.int(number as i64),
        None => out.ok(),
    };

    let is_cluster = ctx.core.keyspace().is_cluster();
    if is_cluster && ctx.client.must_obey() {
        // The command is being replayed from a rewritten AOF. Ignore it, because the cluster-wide
        // items are more recent. A new node has no items, so its AOF is from a standalone server.
        if ctx.core.keyspace().conversion != storage::keyspace::Conversion::Forbidden {
            let name = ctx.command.full_name;
            log::warn!("Ignoring {name} in the AOF. Define the index again in the cluster.");
        }
        ctx.client.reply.ok();
        return Ok(());
    }

    ctx.update_indexes();
    if is_cluster {
        return ctx.share_definitions(|ctx, out| {
            let (edits, number) = plan(ctx)?;
            // Validate each text before it is published to the other nodes.
            for (name, text) in &edits {
                if let Some(text) = text {
                    IndexLayout::of_entry(name, text)?;
                }
            }
            reply(number, out);
            Ok(shared_items::values(edits))
        });
    }

    let (edits, number) = plan(ctx)?;
    // A plan with several edits only removes entries, which cannot fail, so an error never leaves a
    // plan partly applied.
    for (name, text) in &edits {
        ctx.core.search_mut().indexes.define(name, text.as_deref())?;
    }
    ctx.update_indexes();
    ctx.core.keyspace_mut().dirty += 1;
    ctx.propagate_anyway();
    reply(number, &mut ctx.client.reply);
    Ok(())
}

/// Returns the catalog name that the first argument denotes in the client's database.
fn named(ctx: &Context<'_>, kind: CatalogKind) -> CatalogName {
    CatalogName::new(ctx.client.db, kind, ctx.args.at(1))
}

/// Returns a plan that sets one entry and replies `OK`.
fn set(name: CatalogName, text: Vec<u8>) -> Result<Plan, Error> {
    Ok((vec![(name, Some(text))], None))
}

/// The access to the keys of an index that a user needs to create, change or drop it. Each of these
/// affects the other users of those keys: their results, or the cost of their writes.
const TO_CHANGE: Access = Access::all();

/// Resolves the argument at position `at`, which may be an alias, to the name of an index.
fn index_name(ctx: &mut Context<'_>, at: usize, access: Access) -> Result<CatalogName, Error> {
    find_index(ctx, at, access).map(|serial| index_of(ctx.core, serial).name.clone())
}

fn text_of<'c>(ctx: &'c Context<'_>, index: &CatalogName) -> &'c [u8] {
    ctx.core.search().indexes.catalog().text(index).expect("each index has its entry")
}

// ---- indexes

/// FT.CREATE index [option...] SCHEMA field...
pub fn create(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let name = named(ctx, CatalogKind::Index);
        if ctx.core.search().indexes.find(name.db, &name.bytes).is_some() {
            return Err(error("Index already exists"));
        }

        let text = name.command(CatalogKind::Index.command(), ctx.args.iter_from(2));
        let layout = IndexLayout::of_entry(&name, &text)?.expect("the entry is an index");
        check_permissions(ctx, &layout, TO_CHANGE)?;
        check_budget(ctx, &layout)?;
        set(name, text)
    })?;

    // SKIPINITIALSCAN is ignored in a cluster, because a node cannot know which of its keys are
    // older than the index.
    if !ctx.core.keyspace().is_cluster() && ctx.core.config().build_indexes {
        let serial = find_index(ctx, 1, Access::READ)?;
        let index = ctx.core.search_mut().indexes.edit(serial);
        if index.layout().definition.flags.contains(IndexFlags::SKIPINITIALSCAN) {
            index.end_backfill();
        }
    }
    Ok(())
}

/// FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field...
pub fn alter(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let serial = find_index(ctx, 1, TO_CHANGE)?;
        let mut args = ctx.cursor(2);
        args.take_word("SKIPINITIALSCAN");
        if !args.take_word("SCHEMA") || !args.take_word("ADD") {
            return Err(error("ALTER must be followed by SCHEMA ADD"));
        }

        let index = index_of(ctx.core, serial);
        let name = index.name.clone();
        let mut wanted = index.layout().definition.clone();
        wanted.add_fields(&mut args.clone())?;

        // Append the new fields to the stored FT.CREATE command. Taking that command from the front
        // of the text leaves the FT.SYNUPDATE commands, which stay as they are.
        let mut synonyms = text_of(ctx, &name);
        let words = take_words(&mut synonyms).expect("the text is checked").into_iter().skip(2);
        let words = words.chain(ctx.args.iter_from(args.position()));
        let text = [&name.command(CatalogKind::Index.command(), words), synonyms].concat();

        // The combined command can parse differently, for example if the name of a new field is
        // taken for an option of the field before it.
        match IndexLayout::of_entry(&name, &text) {
            Ok(Some(layout)) if layout.definition == wanted => check_budget(ctx, &layout)?,
            _ => return Err(error("A new field has an invalid path, or the name of an option")),
        }
        set(name, text)
    })
}

/// Refuses an index definition that is too expensive to compile. A replayed command, such as one
/// from the primary or the AOF, is exempt because a primary has already accepted it.
fn check_budget(ctx: &Context<'_>, layout: &IndexLayout) -> Result<(), Error> {
    if layout.is_over_budget && !ctx.client.replays() {
        return Err(Error::err("The definition of the index exceeds its budget"));
    }
    Ok(())
}

/// FT.DROPINDEX index [DD]
pub fn dropindex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut args = ctx.cursor(2);
    let deletes_keys = args.take_word("DD");
    // redis-py sends an empty argument instead of omitting DD.
    args.take_word("");
    args.end().map_err(|_| error("Unknown argument"))?;

    if deletes_keys && !delete_documents(ctx)? {
        return Ok(());
    }

    // Strip DD: the deletions have already been propagated, and must not be repeated if the command
    // blocks and is executed again.
    ctx.args = ctx.args.take(2);
    change(ctx, |ctx| {
        let name = index_name(ctx, 1, TO_CHANGE)?;
        let aliases: Vec<CatalogName> =
            ctx.core.search().indexes.catalog().aliases(&name).cloned().collect();
        Ok((aliases.into_iter().chain([name]).map(|name| (name, None)).collect(), None))
    })
}

/// Deletes the keys of an index for `FT.DROPINDEX ... DD`. Returns true if all are deleted and the
/// index can be dropped now. If it returns false, the command has either replied or blocked.
fn delete_documents(ctx: &mut Context<'_>) -> Result<bool, Error> {
    let parked = ctx.core.search_mut().queries.take(ctx.client.id.0);
    let gathered = ctx.take_shard_replies();
    ctx.check_writable()?;
    let serial = find_index(ctx, 1, TO_CHANGE)?;
    let fingerprint = index_of(ctx.core, serial).layout().fingerprint;

    // On the coordinator, the shards have finished deleting their keys.
    if let Some(replies) = gathered {
        return parts_of(replies, Some(fingerprint), missing_index(ctx, 1)).map(|_| true);
    }

    match parked {
        ParkedCommand::Deletion(begun) if begun != serial => {
            return Err(Error::err("The name has passed to another index. Some keys are deleted"));
        }
        ParkedCommand::Nothing if ctx.core.keyspace().is_cluster() && !ctx.is_shard() => {
            ctx.check_may_share_definitions()?;
        }
        _ => {}
    }
    if ctx.is_coordinator() {
        return ctx.fan_out(None).map(|()| false);
    }

    let outcome =
        scheduling::in_slice(ctx, &mut |ctx, budget| delete_some(ctx, serial, budget).transpose());
    // If keys remain, pause. Otherwise a shard confirms to the coordinator with an empty result,
    // and a node that acts alone goes on to drop the index.
    match outcome.transpose()? {
        None => scheduling::pause(ctx, ParkedCommand::Deletion(serial)),
        Some(()) if !ctx.is_shard() => return Ok(true),
        Some(()) => {
            ctx.begin_part(fingerprint);
            ctx.client.reply.bulk(b"");
        }
    }
    Ok(false)
}

/// Deletes the next batch of indexed keys. Returns `Some` when none are left.
fn delete_some(
    ctx: &mut Context<'_>,
    serial: IndexSerial,
    budget: &mut WorkBudget,
) -> Result<Option<()>, Error> {
    const KEYS_PER_STEP: usize = 32;

    if !scheduling::catch_up(ctx, serial, budget)? {
        return Ok(None);
    }

    let index = index_of(ctx.core, serial);
    let ids = (index.postings.all() - index.hidden()).into_iter().take(KEYS_PER_STEP);
    let names: Vec<_> = ids.filter_map(|id| Some(index.documents.get(id)?.key.to_vec())).collect();
    for name in &names {
        documents::unlink(ctx, &ctx.core.keyspace().key(name));
    }
    ctx.announce_changes();

    let is_done = names.len() < KEYS_PER_STEP;
    Ok(is_done.then_some(()))
}

/// FT._LIST
pub fn list(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.update_indexes();
    let in_db = ctx.core.search().indexes.iter().filter(|index| index.name.db == ctx.client.db);
    let may_read = |layout: &IndexLayout| {
        layout.prefixes().all(|prefix| ctx.may_use_prefix(prefix, Access::READ))
    };
    let indexes: Vec<_> = in_db.filter(|index| may_read(index.layout())).collect();

    if ctx.client.query_protocol() == ctx.client.reply.protocol {
        ctx.client.reply.set(indexes.len());
    } else {
        ctx.client.reply.array(indexes.len());
    }
    for index in indexes {
        ctx.client.reply.bulk(&index.name.bytes);
    }
    Ok(())
}

// ---- aliases

fn has_entry(ctx: &Context<'_>, kind: CatalogKind) -> bool {
    ctx.core.search().indexes.catalog().text(&named(ctx, kind)).is_some()
}

/// FT.ALIASADD alias index
pub fn aliasadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        if has_entry(ctx, CatalogKind::Alias) {
            return Err(error("Alias already exists"));
        }
        set_alias(ctx)
    })
}

/// FT.ALIASUPDATE alias index
pub fn aliasupdate(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, set_alias)
}

fn set_alias(ctx: &mut Context<'_>) -> Result<Plan, Error> {
    let alias = named(ctx, CatalogKind::Alias);
    let index = index_name(ctx, 2, TO_CHANGE)?;
    if *index.bytes != *ctx.args.at(2) {
        return Err(error("Unknown index name (or name is an alias itself)"));
    }
    if has_entry(ctx, CatalogKind::Index) {
        return Err(error("Alias conflicts with an existing index name"));
    }
    check_old_target(ctx)?;

    let text = alias.command(CatalogKind::Alias.command(), ctx.args.iter_from(2));
    set(alias, text)
}

/// Fails if the alias currently refers to an index that the user may not change, so that a user
/// cannot take an alias away from someone else's index.
fn check_old_target(ctx: &mut Context<'_>) -> Result<(), Error> {
    let Some(index) = ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(1)) else {
        return Ok(());
    };
    let layout = index.layout().clone();
    check_permissions(ctx, &layout, TO_CHANGE)
}

/// FT.ALIASDEL alias
pub fn aliasdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        if !has_entry(ctx, CatalogKind::Alias) {
            return Err(error("Alias does not exist"));
        }
        check_old_target(ctx)?;
        Ok((vec![(named(ctx, CatalogKind::Alias), None)], None))
    })
}

/// FT.ALIASLIST index
pub fn aliaslist(ctx: &mut Context<'_>) -> Result<(), Error> {
    let index = index_name(ctx, 1, Access::READ)?;
    // As in Redis, the index cannot be named by an alias here.
    if *index.bytes != *ctx.args.at(1) {
        return Err(super::missing_index(ctx, 1));
    }

    let aliases: Vec<_> = ctx.core.search().indexes.catalog().aliases(&index).collect();
    ctx.client.reply.set(aliases.len());
    for alias in aliases {
        ctx.client.reply.bulk(&alias.bytes);
    }
    Ok(())
}

// ---- synonyms and dictionaries

/// FT.SYNUPDATE index group [SKIPINITIALSCAN] term...
pub fn synupdate(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let name = index_name(ctx, 1, TO_CHANGE)?;
        let mut terms = ctx.cursor(3);
        // Synonyms are expanded at query time, so there is no backfill to skip.
        while terms.take_word("SKIPINITIALSCAN") {}
        if terms.peek().is_none() {
            return Err(Error::WrongArity(ctx.command.full_name.into()));
        }

        let words = ctx.args.iter_from(2).take(1).chain(ctx.args.iter_from(terms.position()));
        let update = name.command(SYNUPDATE, words);
        let mut text = text_of(ctx, &name).to_vec();
        // Many applications resend their synonyms on every start, which must not grow the entry.
        if memchr::memmem::find(&text, &update).is_none() {
            text.extend(update);
        }
        set(name, text)
    })
}

/// FT.SYNDUMP index
pub fn syndump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let index = index_of(ctx.core, serial);
    let synonyms = &index.layout().definition.synonyms;

    // The name of a group is repeated for each of its terms.
    let mut budget = ctx.budget();
    budget.allow_for_data(text_of(ctx, &index.name).len());
    let mut terms = Vec::new();
    for (term, groups) in synonyms.groups_by_term() {
        budget.hold(groups.iter().map(|name| name.len()).sum())?;
        terms.push((term, groups));
    }

    let out = &mut ctx.client.reply;
    out.map(terms.len());
    for (term, groups) in terms {
        out.bulk(term);
        out.array(groups.len());
        for group in groups {
            out.bulk(group);
        }
    }
    Ok(())
}

/// FT.DICTADD dictionary term...
pub fn dictadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| edit_dictionary(ctx, |old, given| old | given))
}

/// FT.DICTDEL dictionary term...
pub fn dictdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| edit_dictionary(ctx, |old, given| old - given))
}

type Terms<'a> = BTreeSet<&'a [u8]>;

/// Plans FT.DICTADD or FT.DICTDEL. `edit` combines the current terms with those in the arguments.
fn edit_dictionary(
    ctx: &mut Context<'_>,
    edit: for<'a> fn(&Terms<'a>, &Terms<'a>) -> Terms<'a>,
) -> Result<Plan, Error> {
    check_dictionary(ctx, 1, TO_CHANGE)?;

    let name = named(ctx, CatalogKind::Dictionary);
    let old: Terms =
        ctx.core.search().indexes.catalog().words(&name).into_iter().flatten().collect();
    let new = edit(&old, &ctx.args.iter_from(2).collect());
    let count = old.len().abs_diff(new.len());
    if count == 0 {
        return Ok((Vec::new(), Some(0)));
    }

    // A dictionary without terms is removed.
    let text = if new.is_empty() {
        None
    } else {
        Some(name.command(CatalogKind::Dictionary.command(), new.iter().copied()))
    };
    Ok((vec![(name, text)], Some(count)))
}

/// FT.DICTDUMP dictionary
pub fn dictdump(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_dictionary(ctx, 1, Access::READ)?;
    ctx.update_indexes();
    let terms = ctx
        .core
        .search()
        .indexes
        .catalog()
        .words(&named(ctx, CatalogKind::Dictionary))
        .unwrap_or_default();
    ctx.client.reply.set(terms.len());
    for term in terms {
        ctx.client.reply.bulk(term);
    }
    Ok(())
}
