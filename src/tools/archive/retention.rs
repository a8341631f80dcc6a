//! `--cluster-keep` for an archive.

use std::num::NonZeroUsize;

use super::generation::{Generation, GenerationStatus};
use super::timeline::Timeline;
use crate::store::Location;
use crate::tool::{Result, ToolError, signals};

/// Deletes the generations that have `keep` complete successors, and returns lines for the log.
/// Generations after `oldest_open` do not count, because they have not caught up yet.
///
/// If the source has diverged, for example by restarting empty, its later snapshots do not replace
/// the data that it has lost. Up to `keep` of the generations in which that happened therefore stay
/// in addition. The limit is for sources that lose a few writes with every failover.
pub(super) fn prune(
    archive: &Location,
    keep: NonZeroUsize,
    oldest_open: u32,
) -> Result<Vec<String>> {
    let mut generations = Generation::list(archive)?;
    generations.retain(|generation| generation.number <= oldest_open);
    if generations.len() <= keep.get() {
        return Ok(Vec::new());
    }

    let mut complete = 0;
    let mut diverged = 0;
    let mut notices = Vec::new();
    for generation in generations {
        let status = generation.status()?;
        let directory = &generation.directory;

        if complete == 0 && status.is_complete() {
            match find_corruption(&generation, &status)? {
                None => complete += 1,
                Some(error) => {
                    notices.push(format!("{}. That generation replaces no other.", error.message()))
                }
            }
        } else if complete < keep.get() {
            complete += usize::from(status.is_complete());
        } else if diverged < keep.get() && status.timeline().is_some_and(Timeline::has_diverged) {
            diverged += 1;
            notices.push(format!(
                "Keeping {directory}, which may have data that the source has lost."
            ));
        } else {
            generation.delete()?;
            notices.push(format!("Deleted {directory}."));
        }
    }
    Ok(notices)
}

/// Reads every chunk, because a status vouches only for the last one. One intact generation must
/// stay, and the newest is the cheapest to check, since it is normally little more than a snapshot.
fn find_corruption(
    generation: &Generation,
    status: &GenerationStatus,
) -> Result<Option<ToolError>> {
    let last = status.last.as_ref().map_or(0, |(header, _)| header.number);
    for number in 0..last {
        signals::check()?;
        if let Err(error) = generation.decode(number, generation.chunk(number).read()?) {
            return Ok(Some(error));
        }
    }
    Ok(None)
}
