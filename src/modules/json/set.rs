//! The commands that put whole values into a document, or take them out.

use std::collections::BTreeMap;
use std::mem::take;

use base::resp::{Cursor, Error};
use node::dispatch::Context;
use node::module::values::{changed, of_record, store, write};
use storage::keyspace::{Free, Key};

use super::{Target, check_args_max, no_key};
use crate::document::{Change, Document, Edits, Node, Number, Patch, Path, Place, Precision, View};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfMissing,
    IfPresent,
}

impl Condition {
    fn allows(self, exists: bool) -> bool {
        self != if exists { Condition::IfMissing } else { Condition::IfPresent }
    }
}

fn not_at_root() -> Error {
    Error::err("new objects must be created at the root")
}

/// Unlike [`write`], this does not make a snapshot keep the value.
fn exists(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let record = ctx.core.keyspace.lookup_write(ctx.client.db, key);
    record.map_or(Ok(false), |record| of_record::<Document>(&record).map(|_| true))
}

/// Returns whether there was any edit.
pub fn apply(edits: Edits<'_>, document: &mut Document) -> Result<bool, Error> {
    let has_edits = !edits.is_empty();
    edits.check()?;
    edits.apply(document);
    Ok(has_edits)
}

/// JSON.SET key path value [NX | XX] [FPHA type]
pub fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, path) = (ctx.key(1), Target::at(ctx, 2)?.path);
    let (condition, precision) = parse_options(ctx.cursor(4))?;
    let mut value = Document::parse(ctx.args.at(3))?;
    if let Some(precision) = precision {
        value = value.root().rounded(precision)?;
    }
    let is_set = if path.is_root() {
        let is_allowed = condition.allows(exists(ctx, &key)?);
        if is_allowed {
            store(ctx, &key, Box::new(value));
        }
        is_allowed
    } else {
        match write::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)? {
            Some(document) => apply(
                plan_set(document.root(), &path, path.last_name(), value.root(), condition)?,
                document,
            )?,
            None if condition == Condition::IfPresent => false,
            None => return Err(not_at_root()),
        }
    };
    if is_set {
        changed(ctx, &key, "json.set");
        ctx.client.reply.ok();
    } else {
        ctx.client.reply.null();
    }
    Ok(())
}

fn parse_options(mut cursor: Cursor<'_>) -> Result<(Condition, Option<Precision>), Error> {
    use Precision::{BF16, F16, F32, F64};
    let (mut condition, mut precision) = (Condition::Always, None);
    while cursor.remaining() > 0 {
        if condition == Condition::Always && cursor.take_word("NX") {
            condition = Condition::IfMissing;
        } else if condition == Condition::Always && cursor.take_word("XX") {
            condition = Condition::IfPresent;
        } else if cursor.take_word("FPHA") {
            let types = [("BF16", BF16), ("FP16", F16), ("FP32", F32), ("FP64", F64)];
            let found = types.into_iter().find(|(name, _)| cursor.take_word(name));
            precision = Some(found.ok_or_else(|| Error::err("invalid FPHA type"))?.1);
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((condition, precision))
}

/// Replaces all matches. Without a match, adds a member if its object exists.
fn plan_set<'v>(
    root: Node<'_>,
    path: &Path,
    last_name: Option<&'v [u8]>,
    value: Node<'v>,
    condition: Condition,
) -> Result<Edits<'v>, Error> {
    let (mut edits, matches) = (Edits::default(), path.places(root)?);
    if !condition.allows(!matches.is_empty()) {
        return Ok(edits);
    }
    if !matches.is_empty() {
        matches.into_iter().for_each(|(place, _)| edits.push(place, Change::Replace(value)));
        return Ok(edits);
    }
    if !path.is_singular() {
        return Err(Error::err("wrong static path"));
    }
    let name = last_name.ok_or_else(|| Error::err("array index out of range"))?;
    if let Some((place, parent)) = path.parents(root)?.pop()
        && let Some(object) = parent.as_object()
    {
        edits.push_inside(&place, object.len(), Change::Add(name, value));
    }
    Ok(edits)
}

/// What JSON.MSET will do to a key: first store a document, then edit the key.
#[derive(Default)]
struct Staged<'v> {
    document: Option<Document>,
    edits: Edits<'v>,
}

impl<'v> Staged<'v> {
    fn set(
        &mut self,
        stored: Option<&Document>,
        path: &Path,
        last_name: Option<&'v [u8]>,
        value: &'v Document,
    ) -> Result<(), Error> {
        if path.is_root() {
            *self = Staged { document: Some(value.clone()), edits: Edits::default() };
            return Ok(());
        }
        // The path must see the earlier edits of the same key, but the command may still fail.
        if !self.edits.is_empty() {
            self.document = self.document.take().or_else(|| stored.cloned());
            take(&mut self.edits).apply(self.document.as_mut().expect("edits have a document"));
        }
        let root = self.document.as_ref().or(stored).ok_or_else(not_at_root)?.root();
        self.edits = plan_set(root, path, last_name, value.root(), Condition::Always)?;
        Ok(self.edits.check()?)
    }
}

/// JSON.MSET key path value [key path value ...]
pub fn mset(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, ctx.args.len() - (ctx.args.len() - 1) % 3)?;
    let (mut triples, mut staged) = (Vec::new(), BTreeMap::<_, Staged>::new());
    for at in (1..ctx.args.len()).step_by(3) {
        // The paths are not kept, because their patterns may take much memory.
        let name = Target::at(ctx, at + 1)?.path.last_name().map(<[u8]>::to_vec);
        triples.push((ctx.key(at), name, Document::parse(ctx.args.at(at + 2))?));
    }
    for ((key, name, value), at) in triples.iter().zip((2..).step_by(3)) {
        let path = Target::at(ctx, at)?.path;
        let record = ctx.core.keyspace.lookup_write(ctx.client.db, key);
        let stored = record.as_deref().map(of_record).transpose()?;
        staged.entry(key.bytes()).or_default().set(stored, &path, name.as_deref(), value)?;
    }
    for (key, ..) in &triples {
        match staged.remove(key.bytes()) {
            Some(Staged { document: Some(mut document), edits }) => {
                edits.apply(&mut document);
                store(ctx, key, Box::new(document));
            }
            Some(Staged { edits, .. }) if !edits.is_empty() => {
                edits.apply(write(&mut ctx.core.keyspace, ctx.client.db, key)?.ok_or_else(no_key)?);
            }
            _ => continue,
        }
        changed(ctx, key, "json.mset");
    }
    ctx.client.reply.ok();
    Ok(())
}

/// JSON.MERGE key path value. Where nothing exists, it works like JSON.SET.
pub fn merge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, path) = (ctx.key(1), Target::at(ctx, 2)?.path);
    let value = Document::parse(ctx.args.at(3))?;
    match write::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)? {
        None if path.is_root() => store(ctx, &key, Box::new(value)),
        None => return Err(not_at_root()),
        Some(document) => {
            let matches = path.places(document.root())?;
            if !matches.is_empty() {
                apply(Patch::new(value.root()).edits(matches)?, document)?;
            } else if !apply(
                plan_set(
                    document.root(),
                    &path,
                    path.last_name(),
                    value.root(),
                    Condition::Always,
                )?,
                document,
            )? {
                ctx.client.reply.null();
                return Ok(());
            }
        }
    }
    changed(ctx, &key, "json.merge");
    ctx.client.reply.ok();
    Ok(())
}

/// JSON.DEL key [path], and JSON.FORGET
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let (key, path, db) = (ctx.key(1), Target::at(ctx, 2)?.path, ctx.client.db);
    let count = if path.is_root() {
        let free = Free::lazily_if(ctx.core.config.lazyfree_lazy_user_del);
        i64::from(exists(ctx, &key)? && ctx.core.keyspace.remove(db, &key, free))
    } else {
        let document = write(&mut ctx.core.keyspace, db, &key)?;
        document.map_or(Ok(0), |it| change_outermost(it, &path, |_| Some(Change::Remove(1))))?
    };
    if count > 0 {
        changed(ctx, &key, "json.del");
    }
    ctx.client.reply.int(count);
    Ok(())
}

/// JSON.CLEAR key [path]
pub fn clear(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let (key, path) = (ctx.key(1), Target::at(ctx, 2)?.path);
    let document = write(&mut ctx.core.keyspace, ctx.client.db, &key)?.ok_or_else(no_key)?;
    let count = change_outermost(document, &path, |node| match node.view() {
        View::Array(array) if !array.is_empty() => Some(Change::Replace(Node::EMPTY_ARRAY)),
        View::Object(object) if !object.is_empty() => Some(Change::Replace(Node::EMPTY_OBJECT)),
        View::Number(number) if number != Number::Int(0) => Some(Change::SetNumber(Number::Int(0))),
        _ => None,
    })?;
    if count > 0 {
        changed(ctx, &key, "json.clear");
    }
    ctx.client.reply.int(count);
    Ok(())
}

/// Changes the matches that are not inside another match. Returns the number of changes.
fn change_outermost(
    document: &mut Document,
    path: &Path,
    change: fn(Node<'_>) -> Option<Change<'static>>,
) -> Result<i64, Error> {
    let mut matches: Vec<(Place, _)> = path.places(document.root())?;
    matches.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    matches.dedup_by(|inner, outer| inner.0.starts_with(&outer.0));
    let (mut edits, mut count) = (Edits::default(), 0);
    for (place, change) in matches.into_iter().filter_map(|(place, it)| Some((place, change(it)?)))
    {
        edits.push(place, change);
        count += 1;
    }
    apply(edits, document).map(|_| count)
}
