//! The commands that set, merge, clear or delete whole values.

use std::collections::BTreeMap;
use std::mem::take;

use base::resp::{Cursor, Error};
use node::dispatch::Context;
use node::module::values::{changed, of_record, store, write};
use storage::keyspace::{FreeMode, Key};

use super::{PathArg, check_args_max, no_key};
use crate::document::{
    Change, Document, EditBatch, JsonPath, JsonRef, JsonView, Location, MergePatch, Number,
    Precision,
};

/// The NX (`IfMissing`) or XX (`IfPresent`) option of JSON.SET.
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

/// Checks that the key holds a document. Unlike [`write`], this does not force a running snapshot
/// to preserve the value.
fn exists(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let record = ctx.core.keyspace.lookup_write(ctx.client.db, key);
    record.map_or(Ok(false), |record| of_record::<Document>(&record).map(|_| true))
}

/// Validates and applies `edits`. Returns whether there were any.
pub fn apply(edits: EditBatch<'_>, document: &mut Document) -> Result<bool, Error> {
    let has_edits = !edits.is_empty();
    edits.check()?;
    edits.apply(document);
    Ok(has_edits)
}

/// JSON.SET key path value [NX | XX] [FPHA type]
pub fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let path = PathArg::at(ctx, 2)?.path;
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
            Some(document) => {
                let name = path.last_name();
                let edits = plan_set(document.root(), &path, name, value.root(), condition)?;
                apply(edits, document)?
            }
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
    let mut condition = Condition::Always;
    let mut precision = None;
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

/// Plans the replacement of all matches. If there is none, plans to add the member instead,
/// provided that its parent object exists.
fn plan_set<'v>(
    root: JsonRef<'_>,
    path: &JsonPath,
    last_name: Option<&'v [u8]>,
    value: JsonRef<'v>,
    condition: Condition,
) -> Result<EditBatch<'v>, Error> {
    let mut edits = EditBatch::default();
    let matches = path.locations(root)?;
    if !condition.allows(!matches.is_empty()) {
        return Ok(edits);
    }
    if !matches.is_empty() {
        for (location, _) in matches {
            edits.push(location, Change::Replace(value));
        }
        return Ok(edits);
    }

    if !path.is_singular() {
        return Err(Error::err("wrong static path"));
    }
    let name = last_name.ok_or_else(|| Error::err("array index out of range"))?;
    if let Some((location, parent)) = path.parents(root)?.pop()
        && let Some(object) = parent.as_object()
    {
        edits.push_inside(&location, object.len(), Change::Add(name, value));
    }
    Ok(edits)
}

/// The pending changes of JSON.MSET to one key: an optional new document, and edits on top of it.
#[derive(Default)]
struct Staged<'v> {
    document: Option<Document>,
    edits: EditBatch<'v>,
}

impl<'v> Staged<'v> {
    fn set(
        &mut self,
        stored: Option<&Document>,
        path: &JsonPath,
        last_name: Option<&'v [u8]>,
        value: &'v Document,
    ) -> Result<(), Error> {
        if path.is_root() {
            *self = Staged { document: Some(value.clone()), edits: EditBatch::default() };
            return Ok(());
        }

        // This path must see the earlier edits to the same key. Apply them to a copy, because the
        // command may still fail.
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
    // Fail unless the arguments are whole triples.
    check_args_max(ctx, ctx.args.len() - (ctx.args.len() - 1) % 3)?;

    let mut triples = Vec::new();
    let mut staged = BTreeMap::<_, Staged>::new();
    for at in (1..ctx.args.len()).step_by(3) {
        // Paths are parsed again below, because keeping their patterns could use a lot of memory.
        let name = PathArg::at(ctx, at + 1)?.path.last_name().map(<[u8]>::to_vec);
        triples.push((ctx.key(at), name, Document::parse(ctx.args.at(at + 2))?));
    }

    // Plan and validate every change first, so that a failure leaves all keys untouched.
    for ((key, name, value), at) in triples.iter().zip((2..).step_by(3)) {
        let path = PathArg::at(ctx, at)?.path;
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

/// JSON.MERGE key path value. If the path has no match, this behaves like JSON.SET.
pub fn merge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let path = PathArg::at(ctx, 2)?.path;
    let value = Document::parse(ctx.args.at(3))?;

    match write::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)? {
        None if path.is_root() => store(ctx, &key, Box::new(value)),
        None => return Err(not_at_root()),
        Some(document) => {
            let matches = path.locations(document.root())?;
            if matches.is_empty() {
                let name = path.last_name();
                let edits =
                    plan_set(document.root(), &path, name, value.root(), Condition::Always)?;
                if !apply(edits, document)? {
                    ctx.client.reply.null();
                    return Ok(());
                }
            } else {
                apply(MergePatch::new(value.root()).edits(matches)?, document)?;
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
    let key = ctx.key(1);
    let path = PathArg::at(ctx, 2)?.path;
    let db = ctx.client.db;

    let count = if path.is_root() {
        let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_user_del);
        i64::from(exists(ctx, &key)? && ctx.core.keyspace.remove(db, &key, free))
    } else {
        match write(&mut ctx.core.keyspace, db, &key)? {
            Some(document) => change_outermost(document, &path, |_| Some(Change::Remove(1)))?,
            None => 0,
        }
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
    let key = ctx.key(1);
    let path = PathArg::at(ctx, 2)?.path;

    let document = write(&mut ctx.core.keyspace, ctx.client.db, &key)?.ok_or_else(no_key)?;
    let count = change_outermost(document, &path, |node| match node.view() {
        JsonView::Array(array) if !array.is_empty() => Some(Change::Replace(JsonRef::EMPTY_ARRAY)),
        JsonView::Object(object) if !object.is_empty() => {
            Some(Change::Replace(JsonRef::EMPTY_OBJECT))
        }
        JsonView::Number(number) if number != Number::Int(0) => {
            Some(Change::SetNumber(Number::Int(0)))
        }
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
    path: &JsonPath,
    change: fn(JsonRef<'_>) -> Option<Change<'static>>,
) -> Result<i64, Error> {
    let mut matches: Vec<(Location, _)> = path.locations(document.root())?;
    matches.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    // After sorting, a value comes directly before the values inside it.
    matches.dedup_by(|inner, outer| inner.0.starts_with(&outer.0));

    let mut edits = EditBatch::default();
    let mut count = 0;
    for (location, node) in matches {
        if let Some(change) = change(node) {
            edits.push(location, change);
            count += 1;
        }
    }
    apply(edits, document).map(|_| count)
}
