//! Decides whether a write creates the missing objects in its path.
//!
//! A replica or a later process may have another value of `json-auto-create-deep-paths`, so the log
//! records the decision: a path at which something was created gets the prefix [`MARKER`]. All
//! other paths stay as they are, so that Redis and older nodes can still replay them.

use std::borrow::Cow;
use std::sync::Once;

use engine::module::Context;

use super::AUTO_CREATE;
use crate::document::{JsonPath, PathCreator};

/// No valid path begins like this. It is accepted from clients too, because tools replay logs.
pub const MARKER: &[u8] = b"(create)";

static AMBIGUITY_WARNING: Once = Once::new();

/// Returns a creator if a write should add the missing objects in `path`, the argument at `index`.
pub fn creator_for<'p>(
    ctx: &Context<'_>,
    index: usize,
    path: &'p JsonPath,
) -> Option<PathCreator<'p>> {
    let is_marked = ctx.args.get(index).is_some_and(|text| text.starts_with(MARKER));

    if !is_marked && AUTO_CREATE.text(ctx.core.config()) != "yes" {
        return None;
    }
    let creator = PathCreator::new(path)?;

    // Redis writes no markers, so its logs need the directive. For a singular path, that cannot
    // affect our own logs: they have such a write unmarked only if it worked without a creator.
    if !is_marked && ctx.client.replays() && !path.is_singular() {
        AMBIGUITY_WARNING.call_once(|| {
            log::warn!(
                "A replayed JSON write with several matches creates no missing members. If it \
                 comes from a Redis with json-auto-create-deep-paths, the document may now differ."
            );
        });
        return None;
    }
    Some(creator)
}

/// Returns the text under which the path of a successful write is logged.
pub fn logged_path<'a>(text: &'a [u8], creator: Option<&PathCreator<'_>>) -> Cow<'a, [u8]> {
    if creator.is_some_and(PathCreator::has_created) && !text.starts_with(MARKER) {
        Cow::Owned([MARKER, text].concat())
    } else {
        Cow::Borrowed(text)
    }
}

/// Call this after a successful write whose path, if it has one, is argument 2.
pub fn propagate_creation(ctx: &mut Context<'_>, creator: Option<&PathCreator<'_>>) {
    if let Some(text) = ctx.args.get(2)
        && let Cow::Owned(path) = logged_path(text, creator)
    {
        ctx.propagate_with(&[(2, &path[..])]);
    }
}
