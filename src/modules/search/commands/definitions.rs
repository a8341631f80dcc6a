//! The commands that change or list the catalog of indexes.

use std::collections::BTreeSet;

use base::resp::{Error, Reply};
use node::acl::Access;
use node::dispatch::{Context, sharing};
use node::module::scatter_gather::parts_of;
use storage::keyspace::Free;
use storage::keyspace::events::EventClass;

use super::{check_rights, find_index, index_of, missing_index};
use crate::Parked;
use crate::catalog::{Edit, Kind, Name, SYNUPDATE, take_words};
use crate::index::{Layout, Serial};
use crate::schema::IndexFlags;
use crate::schema::arguments::error;
use crate::work::Allowance;
use crate::{SearchAccess, scheduling, shared_items};

/// What a command changes, and the number that it replies in the place of OK.
type Plan = (Vec<Edit>, Option<usize>);

/// Changes the catalog of this node, or the shared items of a cluster.
fn change(
    ctx: &mut Context<'_>,
    plan: fn(&mut Context) -> Result<Plan, Error>,
) -> Result<(), Error> {
    let reply = |number: Option<usize>, out: &mut Reply| match number {
        Some(number) => out.int(number as i64),
        None => out.ok(),
    };
    let is_cluster = ctx.core.keyspace.is_cluster();
    if is_cluster && ctx.client.is_obeyed() {
        // The command comes from a rewritten file. The shared items are newer.
        ctx.client.reply.ok();
        return Ok(());
    }
    ctx.core.update_indexes(Some(ctx.client));
    if is_cluster {
        return sharing::run_for_slot(
            ctx,
            sharing::slot_of_db(ctx.core, ctx.client.db),
            |ctx, out| {
                let (edits, number) = plan(ctx)?;
                for (name, text) in &edits {
                    text.iter().try_for_each(|text| Layout::of_entry(name, text).map(drop))?;
                }
                reply(number, out);
                Ok(shared_items::values(edits))
            },
        );
    }
    let (edits, number) = plan(ctx)?;
    // Only a single edit can fail.
    edits
        .iter()
        .try_for_each(|(name, text)| ctx.core.search_mut().indexes.define(name, text.as_deref()))?;
    ctx.core.update_indexes(Some(ctx.client));
    ctx.core.keyspace.dirty += 1;
    ctx.propagate_anyway();
    reply(number, &mut ctx.client.reply);
    Ok(())
}

fn named(ctx: &Context<'_>, kind: Kind) -> Name {
    Name::new(ctx.client.db, kind, ctx.args.at(1))
}

fn set(name: Name, text: Vec<u8>) -> Result<Plan, Error> {
    Ok((vec![(name, Some(text))], None))
}

/// The name of the index for which the argument `at` stands.
fn index_name(ctx: &mut Context<'_>, at: usize) -> Result<Name, Error> {
    find_index(ctx, at, Access::READ).map(|serial| index_of(ctx.core, serial).name.clone())
}

fn text_of<'c>(ctx: &'c Context<'_>, index: &Name) -> &'c [u8] {
    ctx.core.search().indexes.catalog().text(index).expect("each index has its entry")
}

// ---- indexes

/// FT.CREATE index [option...] SCHEMA field...
pub fn create(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let name = named(ctx, Kind::Index);
        if ctx.core.search().indexes.find(name.db, &name.bytes).is_some() {
            return Err(error("Index already exists"));
        }
        let text = name.command(Kind::Index.command(), ctx.args.iter_from(2));
        let layout = Layout::of_entry(&name, &text)?.expect("the entry is an index");
        check_rights(ctx, &layout, Access::READ)?;
        set(name, text)
    })?;
    // A node of a cluster cannot know which keys are older than the index.
    if !ctx.core.keyspace.is_cluster() {
        let serial = find_index(ctx, 1, Access::READ)?;
        let index = ctx.core.search_mut().indexes.edit(serial);
        if index.layout().definition.flags.contains(IndexFlags::SKIPINITIALSCAN) {
            index.end_scan();
        }
    }
    Ok(())
}

/// FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field...
pub fn alter(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let (serial, mut args) = (find_index(ctx, 1, Access::READ)?, ctx.cursor(2));
        args.take_word("SKIPINITIALSCAN");
        if !args.take_word("SCHEMA") || !args.take_word("ADD") {
            return Err(error("ALTER must be followed by SCHEMA ADD"));
        }
        let index = index_of(ctx.core, serial);
        let (name, mut wanted) = (index.name.clone(), index.layout().definition.clone());
        wanted.add_fields(&mut args.clone())?;
        let mut synonyms = text_of(ctx, &name);
        let words = take_words(&mut synonyms).expect("the text is checked").into_iter().skip(2);
        let words = words.chain(ctx.args.iter_from(args.position()));
        let text = [&name.command(Kind::Index.command(), words), synonyms].concat();
        if !Layout::of_entry(&name, &text)
            .is_ok_and(|it| it.is_some_and(|it| it.definition == wanted))
        {
            return Err(error("A new field has an invalid path, or the name of an option"));
        }
        set(name, text)
    })
}

/// FT.DROPINDEX index [DD]
pub fn dropindex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut args = ctx.cursor(2);
    let deletes_keys = args.take_word("DD");
    // redis-py sends an empty argument in the place of DD.
    args.take_word("");
    args.end().map_err(|_| error("Unknown argument"))?;
    if deletes_keys && !delete_documents(ctx)? {
        return Ok(());
    }
    // The log has got the deletions, and a command that waits must not repeat them.
    ctx.args = ctx.args.take(2);
    change(ctx, |ctx| {
        let name = index_name(ctx, 1)?;
        let aliases: Vec<Name> =
            ctx.core.search().indexes.catalog().aliases(&name).cloned().collect();
        Ok((aliases.into_iter().chain([name]).map(|name| (name, None)).collect(), None))
    })
}

/// Returns true if the index can be dropped now. Otherwise the command has replied, or waits.
fn delete_documents(ctx: &mut Context<'_>) -> Result<bool, Error> {
    let parked = ctx.core.search_mut().queries.take(ctx.client.id.0);
    let gathered = ctx.core.gathered.take(ctx.client.id);
    let serial = find_index(ctx, 1, Access::all())?;
    let fingerprint = index_of(ctx.core, serial).layout().fingerprint;
    if let Some(replies) = gathered {
        return parts_of(replies, Some(fingerprint), missing_index(ctx, 1)).map(|_| true);
    }
    match parked {
        Parked::Deletion(begun) if begun != serial => {
            return Err(Error::err("The name has passed to another index. Some keys are deleted"));
        }
        Parked::Nothing if ctx.core.keyspace.is_cluster() && !ctx.is_shard() => {
            sharing::check_ready(ctx, sharing::slot_of_db(ctx.core, ctx.client.db))?;
        }
        _ => {}
    }
    if ctx.is_entry() {
        return ctx.ask_shards().map(|()| false);
    }
    match scheduling::in_slice(ctx, &mut |ctx, allowance| {
        delete_some(ctx, serial, allowance).transpose()
    })
    .transpose()?
    {
        None => scheduling::pause(ctx, Parked::Deletion(serial)),
        Some(()) if !ctx.is_shard() => return Ok(true),
        Some(()) => {
            ctx.begin_part(fingerprint);
            ctx.client.reply.bulk(b"");
        }
    }
    Ok(false)
}

/// Returns `Some` if no document is left.
fn delete_some(
    ctx: &mut Context<'_>,
    serial: Serial,
    allowance: &mut Allowance,
) -> Result<Option<()>, Error> {
    const KEYS_PER_STEP: usize = 32;
    if !scheduling::catch_up(ctx, serial, allowance)? {
        return Ok(None);
    }
    let index = index_of(ctx.core, serial);
    let ids = (index.postings.all() - index.hidden()).into_iter().take(KEYS_PER_STEP);
    let names: Vec<_> = ids.filter_map(|id| Some(index.documents.get(id)?.key.clone())).collect();
    for name in &names {
        let (key, db) = (ctx.core.keyspace.key(name), ctx.client.db);
        ctx.core.keyspace.remove(db, &key, Free::Lazily);
        ctx.core.keyspace.report_change(db, &key, (EventClass::GENERIC, "del"), 1);
        ctx.propagate(&[b"UNLINK", name]);
    }
    ctx.core.announce_changes(Some(ctx.client));
    Ok((names.len() < KEYS_PER_STEP).then_some(()))
}

/// FT._LIST
pub fn list(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.update_indexes(Some(ctx.client));
    let own = ctx.core.search().indexes.iter().filter(|index| index.name.db == ctx.client.db);
    let may_read =
        |layout: &Layout| layout.prefixes().all(|it| ctx.may_use_prefix(it, Access::READ));
    let indexes: Vec<_> = own.filter(|index| may_read(index.layout())).collect();
    match ctx.client.query_protocol() == ctx.client.reply.protocol {
        true => ctx.client.reply.set(indexes.len()),
        false => ctx.client.reply.array(indexes.len()),
    }
    indexes.iter().for_each(|index| ctx.client.reply.bulk(&index.name.bytes));
    Ok(())
}

// ---- aliases

fn has_entry(ctx: &Context<'_>, kind: Kind) -> bool {
    ctx.core.search().indexes.catalog().text(&named(ctx, kind)).is_some()
}

/// FT.ALIASADD alias index
pub fn aliasadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| match has_entry(ctx, Kind::Alias) {
        true => Err(error("Alias already exists")),
        false => set_alias(ctx),
    })
}

/// FT.ALIASUPDATE alias index
pub fn aliasupdate(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, set_alias)
}

fn set_alias(ctx: &mut Context<'_>) -> Result<Plan, Error> {
    let (alias, index) = (named(ctx, Kind::Alias), index_name(ctx, 2)?);
    if *index.bytes != *ctx.args.at(2) {
        return Err(error("Unknown index name (or name is an alias itself)"));
    } else if has_entry(ctx, Kind::Index) {
        return Err(error("Alias conflicts with an existing index name"));
    }
    check_old_target(ctx)?;
    let text = alias.command(Kind::Alias.command(), ctx.args.iter_from(2));
    set(alias, text)
}

/// Only a user of an index may take its alias away.
fn check_old_target(ctx: &mut Context<'_>) -> Result<(), Error> {
    let layout =
        ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(1)).map(|it| it.layout().clone());
    layout.map_or(Ok(()), |layout| check_rights(ctx, &layout, Access::READ))
}

/// FT.ALIASDEL alias
pub fn aliasdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| match has_entry(ctx, Kind::Alias) {
        true => check_old_target(ctx).map(|()| (vec![(named(ctx, Kind::Alias), None)], None)),
        false => Err(error("Alias does not exist")),
    })
}

// ---- synonyms and dictionaries

/// FT.SYNUPDATE index group [SKIPINITIALSCAN] term...
pub fn synupdate(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| {
        let (name, mut terms) = (index_name(ctx, 1)?, ctx.cursor(3));
        // Queries apply the synonyms, so they need no scan.
        while terms.take_word("SKIPINITIALSCAN") {}
        terms.peek().ok_or_else(|| Error::WrongArity(ctx.command.full_name.into()))?;
        let words = ctx.args.iter_from(2).take(1).chain(ctx.args.iter_from(terms.position()));
        let (update, mut text) = (name.command(SYNUPDATE, words), text_of(ctx, &name).to_vec());
        // Many applications send their synonyms at each start.
        if memchr::memmem::find(&text, &update).is_none() {
            text.extend(update);
        }
        set(name, text)
    })
}

/// FT.SYNDUMP index
pub fn syndump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let terms = index_of(ctx.core, serial).layout().definition.synonyms.groups_by_term();
    let out = &mut ctx.client.reply;
    out.map(terms.len());
    for (term, groups) in terms {
        out.bulk(term);
        out.array(groups.len());
        groups.iter().for_each(|group| out.bulk(group));
    }
    Ok(())
}

/// FT.DICTADD dictionary term...
pub fn dictadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| Ok(edit_dictionary(ctx, |old, named| old | named)))
}

/// FT.DICTDEL dictionary term...
pub fn dictdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    change(ctx, |ctx| Ok(edit_dictionary(ctx, |old, named| old - named)))
}

type Terms<'a> = BTreeSet<&'a [u8]>;

fn edit_dictionary(
    ctx: &Context<'_>,
    edit: for<'a> fn(&Terms<'a>, &Terms<'a>) -> Terms<'a>,
) -> Plan {
    let name = named(ctx, Kind::Dictionary);
    let old: Terms =
        ctx.core.search().indexes.catalog().words(&name).into_iter().flatten().collect();
    let new = edit(&old, &ctx.args.iter_from(2).collect());
    let count = old.len().abs_diff(new.len());
    let text =
        (!new.is_empty()).then(|| name.command(Kind::Dictionary.command(), new.iter().copied()));
    (Vec::from_iter((count > 0).then_some((name, text))), Some(count))
}

/// FT.DICTDUMP dictionary
pub fn dictdump(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.update_indexes(Some(ctx.client));
    let terms = ctx
        .core
        .search()
        .indexes
        .catalog()
        .words(&named(ctx, Kind::Dictionary))
        .unwrap_or_default();
    ctx.client.reply.set(terms.len());
    terms.into_iter().for_each(|term| ctx.client.reply.bulk(term));
    Ok(())
}
