//! The commands that set, merge, clear or delete whole values.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use base::budget::Budget;
use base::resp::{Cursor, Error};
use engine::module::Context;
use engine::module::values::{changed_at, of_record, store, write};
use storage::keyspace::{FreeMode, Key};

use super::auto_create::{creator_for, logged_path, propagate_creation};
use super::{PathArg, check_args_max, no_key, open};
use crate::document::{
    Change, Document, EditBatch, JsonPath, JsonRef, JsonView, Location, MergePatch, Number,
    PathCreator, Precision, WriteTarget,
};

/// What each triple of JSON.MSET adds to the budget. A change inside a large container copies the
/// few hundred entries around it.
const TRIPLE_UNITS: usize = 1000;
const TRIPLE_BYTES: usize = 1024;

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

/// Returns the document for a new key, with `value` at a path other than the root.
fn new_document(creator: Option<&PathCreator<'_>>, value: &Document) -> Result<Document, Error> {
    if let Some(creator) = creator
        && let Some(document) = creator.new_document(value.root())?
    {
        return Ok(document);
    }
    Err(Error::err("new objects must be created at the root"))
}

/// Checks that the key holds a document. Unlike [`write`], this does not force a running snapshot
/// to preserve the value.
fn exists(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let record = ctx.core.keyspace_mut().lookup_write(ctx.client.db, key);
    record.map_or(Ok(false), |record| of_record::<Document>(&record).map(|_| true))
}

/// Returns the room for the copies of a value that a command writes to the matches of `path`.
pub fn room_for(ctx: &Context<'_>, path: &JsonPath) -> usize {
    if path.is_singular() { usize::MAX } else { ctx.room_bytes() }
}

/// Validates `edits` to `root`. Returns by how many bytes they enlarge it at least, beyond the
/// values in the request, and fails if that is more than `room_bytes`.
fn check(
    edits: &EditBatch<'_>,
    root: JsonRef<'_>,
    room_bytes: usize,
    budget: &mut Budget,
) -> Result<usize, Error> {
    let held_before = budget.held_bytes();
    edits.check(budget)?;

    // The copies may replace all that the document contains.
    let growth = (budget.held_bytes() - held_before).saturating_sub(root.bytes());
    if growth > room_bytes { Err(Error::OutOfMemory) } else { Ok(growth) }
}

/// Applies one batch of edits to a stored document, and reports where it has changed.
pub struct Editor {
    /// See [`room_for`].
    room_bytes: usize,
    has_indexes: bool,
    /// Empty if the whole document counts as changed.
    changed_paths: Vec<Vec<u8>>,
}

impl Editor {
    pub fn new(ctx: &Context<'_>, room_bytes: usize) -> Editor {
        let has_indexes = ctx.core.keyspace().effects.journal.has_indexes();
        Editor { room_bytes, has_indexes, changed_paths: Vec::new() }
    }

    /// Validates and applies `edits`. Returns whether there were any.
    pub fn apply(
        &mut self,
        edits: EditBatch<'_>,
        document: &mut Document,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let has_edits = !edits.is_empty();
        check(&edits, document.root(), self.room_bytes, budget)?;
        self.apply_checked(edits, document);
        Ok(has_edits)
    }

    fn apply_checked(&mut self, edits: EditBatch<'_>, document: &mut Document) {
        if self.has_indexes {
            assert!(self.changed_paths.is_empty(), "an editor applies one batch");
            self.changed_paths = edits.changed_paths(document.root());
        }
        edits.apply(document);
    }

    /// Reports the change of the key, and emits the keyspace event.
    pub fn report(self, ctx: &mut Context<'_>, key: &Key<'_>, event: &'static str) {
        changed_at(ctx, key, event, &self.changed_paths);
    }
}

/// JSON.SET key path value [NX | XX] [FPHA type]
pub fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let budget = &mut ctx.budget();
    let path = PathArg::at(ctx, 2, budget)?.path;
    let mut editor = Editor::new(ctx, room_for(ctx, &path));
    let (condition, precision) = parse_options(ctx.cursor(4))?;
    let mut value = Document::parse(ctx.args.at(3))?;
    if let Some(precision) = precision {
        value = value.root().rounded(precision)?;
    }

    let creator = creator_for(ctx, 2, &path);
    let creator = creator.as_ref();
    let is_set = if path.is_root() {
        let is_allowed = condition.allows(exists(ctx, &key)?);
        if is_allowed {
            store(ctx, &key, Box::new(value));
        }
        is_allowed
    } else {
        match write::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
            Some(document) => {
                let root = open(document, budget);
                let edits = plan_set(root, &path, creator, value.root(), condition, budget)?;
                editor.apply(edits, document, budget)?
            }
            None if condition == Condition::IfPresent => false,
            None => {
                store(ctx, &key, Box::new(new_document(creator, &value)?));
                true
            }
        }
    };

    if is_set {
        editor.report(ctx, &key, "json.set");
        propagate_creation(ctx, creator);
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
/// provided that its parent object exists. With a creator, the path is added wherever it is
/// missing.
fn plan_set<'v>(
    root: JsonRef<'_>,
    path: &'v JsonPath,
    creator: Option<&'v PathCreator<'_>>,
    value: JsonRef<'v>,
    condition: Condition,
    budget: &mut Budget,
) -> Result<EditBatch<'v>, Error> {
    let mut edits = EditBatch::default();
    if let Some(creator) = creator {
        for target in creator.targets(root, budget)? {
            match target {
                WriteTarget::Existing(location, _) if condition.allows(true) => {
                    edits.push(location, Change::Replace(value));
                }
                WriteTarget::Missing(missing) if condition.allows(false) => {
                    creator.create(missing, value, &mut edits)?;
                }
                WriteTarget::Existing(..) | WriteTarget::Missing(_) => {}
            }
        }
        return Ok(edits);
    }

    let matches = path.locations(root, budget)?;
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
    let name = path.last_name().ok_or_else(|| Error::err("array index out of range"))?;
    if let Some((location, parent)) = path.parents(root, budget)?.pop()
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
    /// Stages one triple. Returns whether it has any effect.
    fn set(
        &mut self,
        stored: Option<&Document>,
        (path, creator): (&'v JsonPath, Option<&'v PathCreator<'_>>),
        value: &'v Document,
        room_bytes: &mut usize,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        if path.is_root() {
            budget.allow_for_data(value.root().bytes());
            *self = Staged { document: Some(value.clone()), edits: EditBatch::default() };
            return Ok(true);
        }

        // This path must see the earlier edits to the same key. Apply them to a copy, because the
        // command may still fail.
        if !self.edits.is_empty() {
            self.document = self.document.take().or_else(|| stored.cloned());
            let document = self.document.as_mut().expect("edits have a document");
            budget.spend(take(&mut self.edits).apply(document))?;
        }

        let Some(root) = self.document.as_ref().or(stored).map(Document::root) else {
            budget.allow_for_data(value.root().bytes());
            self.document = Some(new_document(creator, value)?);
            return Ok(true);
        };
        self.edits = plan_set(root, path, creator, value.root(), Condition::Always, budget)?;
        *room_bytes -= check(&self.edits, root, *room_bytes, budget)?;
        Ok(!self.edits.is_empty())
    }
}

/// JSON.MSET key path value [key path value ...]
pub fn mset(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Fail unless the arguments are whole triples.
    check_args_max(ctx, ctx.args.len() - (ctx.args.len() - 1) % 3)?;

    let budget = &mut ctx.budget();
    let mut triples = Vec::new();
    for at in (1..ctx.args.len()).step_by(3) {
        budget.allow(TRIPLE_UNITS, TRIPLE_BYTES);
        let path = PathArg::at(ctx, at + 1, budget)?.path;
        triples.push((ctx.key(at), path, Document::parse(ctx.args.at(at + 2))?));
    }

    let mut creators = Vec::new();
    for (index, (_, path, _)) in triples.iter().enumerate() {
        creators.push(creator_for(ctx, 2 + 3 * index, path));
    }

    // Plan and validate every change first, so that a failure leaves all keys untouched.
    let mut room_bytes = ctx.room_bytes();
    let mut staged = BTreeMap::<_, Staged>::new();
    let mut has_effect = Vec::new();
    for ((key, path, value), creator) in triples.iter().zip(&creators) {
        let record = ctx.core.keyspace_mut().lookup_write(ctx.client.db, key);
        let stored: Option<&Document> = record.as_deref().map(of_record).transpose()?;
        let changes = staged.entry(key.bytes()).or_insert_with(|| {
            budget.allow_for_data(stored.map_or(0, |document| document.root().bytes()));
            Staged::default()
        });
        let target = (path, creator.as_ref());
        has_effect.push(changes.set(stored, target, value, &mut room_bytes, budget)?);
    }

    for (key, ..) in &triples {
        let mut editor = Editor::new(ctx, usize::MAX);
        match staged.remove(key.bytes()) {
            Some(Staged { document: Some(mut document), edits }) => {
                edits.apply(&mut document);
                store(ctx, key, Box::new(document));
            }
            Some(Staged { edits, .. }) if !edits.is_empty() => {
                let document = write(ctx.core.keyspace_mut(), ctx.client.db, key)?;
                editor.apply_checked(edits, document.ok_or_else(no_key)?);
            }
            _ => continue,
        }
        editor.report(ctx, key, "json.mset");
    }
    propagate_mset(ctx, &creators, &has_effect);
    ctx.client.reply.ok();
    Ok(())
}

/// Marks the paths that were created, and leaves out the triples without an effect, which could
/// have one on a node with another `json-auto-create-deep-paths`.
fn propagate_mset(
    ctx: &mut Context<'_>,
    creators: &[Option<PathCreator<'_>>],
    has_effect: &[bool],
) {
    let has_created = creators.iter().flatten().any(PathCreator::has_created);
    if !has_created && !has_effect.contains(&false) {
        return;
    }

    let mut args = vec![Cow::Borrowed(ctx.args.at(0))];
    for (index, creator) in creators.iter().enumerate() {
        if has_effect[index] {
            let at = 1 + 3 * index;
            args.push(Cow::Borrowed(ctx.args.at(at)));
            args.push(logged_path(ctx.args.at(at + 1), creator.as_ref()));
            args.push(Cow::Borrowed(ctx.args.at(at + 2)));
        }
    }

    if args.len() > 1 {
        let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
        ctx.propagate(&args);
    }
}

/// JSON.MERGE key path value. If the path has no match, this behaves like JSON.SET.
pub fn merge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let budget = &mut ctx.budget();
    let path = PathArg::at(ctx, 2, budget)?.path;
    let mut editor = Editor::new(ctx, room_for(ctx, &path));
    let value = Document::parse(ctx.args.at(3))?;
    let creator = creator_for(ctx, 2, &path);
    let creator = creator.as_ref();

    match write::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
        None if path.is_root() => store(ctx, &key, Box::new(value)),
        None => store(ctx, &key, Box::new(new_document(creator, &value)?)),
        Some(document) => {
            let root = open(document, budget);
            let matches = path.locations(root, budget)?;
            if matches.is_empty() {
                let edits =
                    plan_set(root, &path, creator, value.root(), Condition::Always, budget)?;
                if !editor.apply(edits, document, budget)? {
                    ctx.client.reply.null();
                    return Ok(());
                }
            } else {
                let patch = MergePatch::new(value.root());
                let mut edits = patch.edits(matches, budget)?;
                if let Some(creator) = creator {
                    create_beside_matches(creator, root, value.root(), &mut edits, budget)?;
                }
                editor.apply(edits, document, budget)?;
            }
        }
    }

    editor.report(ctx, &key, "json.merge");
    propagate_creation(ctx, creator);
    ctx.client.reply.ok();
    Ok(())
}

/// Plans to add `value` where the path is missing, except inside its matches, because the patch may
/// add a member with the same name there.
fn create_beside_matches<'v>(
    creator: &'v PathCreator<'_>,
    root: JsonRef<'_>,
    value: JsonRef<'_>,
    edits: &mut EditBatch<'v>,
    budget: &mut Budget,
) -> Result<(), Error> {
    const LOOKUP_UNITS: usize = 20;

    let mut matches = BTreeSet::new();
    let mut all_missing = Vec::new();
    for target in creator.targets(root, budget)? {
        match target {
            WriteTarget::Existing(location, _) => _ = matches.insert(location),
            WriteTarget::Missing(missing) => all_missing.push(missing),
        }
    }

    for missing in all_missing {
        let location = &missing.location;
        budget.spend(location.len() * (LOOKUP_UNITS + location.len()))?;
        if !(0..location.len()).any(|len| matches.contains(&location[..len])) {
            creator.create(missing, value, edits)?;
        }
    }
    Ok(())
}

/// JSON.DEL key [path], and JSON.FORGET
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let key = ctx.key(1);
    let budget = &mut ctx.budget();
    let path = PathArg::at(ctx, 2, budget)?.path;
    let db = ctx.client.db;
    let mut editor = Editor::new(ctx, usize::MAX);

    let count = if path.is_root() {
        let free = FreeMode::lazily_if(ctx.core.config().lazyfree_lazy_user_del);
        i64::from(exists(ctx, &key)? && ctx.core.keyspace_mut().remove(db, &key, free))
    } else {
        match write(ctx.core.keyspace_mut(), db, &key)? {
            Some(document) => {
                change_outermost(&mut editor, document, &path, budget, |_| Some(Change::Remove(1)))?
            }
            None => 0,
        }
    };

    if count > 0 {
        editor.report(ctx, &key, "json.del");
    }
    ctx.client.reply.int(count);
    Ok(())
}

/// JSON.CLEAR key [path]
pub fn clear(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let key = ctx.key(1);
    let budget = &mut ctx.budget();
    let path = PathArg::at(ctx, 2, budget)?.path;
    let mut editor = Editor::new(ctx, usize::MAX);

    let document = write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(no_key)?;
    let count = change_outermost(&mut editor, document, &path, budget, |node| match node.view() {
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
        editor.report(ctx, &key, "json.clear");
    }
    ctx.client.reply.int(count);
    Ok(())
}

/// Changes the matches that are not inside another match. Returns the number of changes.
fn change_outermost(
    editor: &mut Editor,
    document: &mut Document,
    path: &JsonPath,
    budget: &mut Budget,
    change: fn(JsonRef<'_>) -> Option<Change<'static>>,
) -> Result<i64, Error> {
    let mut matches: Vec<(Location, _)> = path.locations(open(document, budget), budget)?;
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
    editor.apply(edits, document, budget).map(|_| count)
}
