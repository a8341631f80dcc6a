//! Chooses the generation that restores a time.

use std::ops::RangeInclusive;
use std::str::FromStr;

use super::chunk::ChunkHeader;
use super::generation::Generation;
use crate::store::Location;
use crate::tool::time::{format_time, parse_time};
use crate::tool::{Result, ToolError};

/// The option `--cluster-at`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RestoreTime {
    /// The last time at which all slots are known.
    #[default]
    Latest,
    /// The last known state of each slot, even if the slots end at different times.
    End,
    /// A Unix time in milliseconds. Changes in that millisecond are included.
    At(u64),
}

impl FromStr for RestoreTime {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<RestoreTime, Self::Err> {
        match text {
            "latest" => Ok(RestoreTime::Latest),
            "end" => Ok(RestoreTime::End),
            _ => parse_time(text).map(RestoreTime::At).ok_or(
                "Option --cluster-at takes latest, end, or a time with a zone, such as \
                 2027-01-05T09:30:00.250Z.",
            ),
        }
    }
}

/// A time in a generation. Its meaning stays the same while an archiver adds chunks.
pub(super) struct RestorePoint {
    pub(super) generation: Generation,
    /// The header and hash of the last chunk that counts.
    pub(super) header: ChunkHeader,
    pub(super) hash: String,
    pub(super) time: RestoreTime,
}

impl RestorePoint {
    /// Fails with the nearest valid times if the archive cannot restore `time`.
    pub(super) fn find(archive: &Location, time: RestoreTime) -> Result<RestorePoint> {
        match time {
            RestoreTime::At(time_ms) => RestorePoint::at(archive, time_ms),
            RestoreTime::Latest | RestoreTime::End => RestorePoint::newest(archive, time),
        }
    }

    fn at(archive: &Location, time_ms: u64) -> Result<RestorePoint> {
        let mut windows = Vec::new();
        let mut error =
            archive.error(format_args!("The archive cannot restore {}.", format_time(time_ms)));

        for generation in Generation::list(archive)? {
            let status = generation.status()?;
            if let Some(damage) = &status.damage {
                error = error.with(damage.message());
            }

            let Some((header, hash)) = status.last else { continue };
            windows.extend(header.timeline.windows());
            if windows.iter().any(|window| window.contains(&time_ms)) {
                return Ok(RestorePoint {
                    generation,
                    header,
                    hash,
                    time: RestoreTime::At(time_ms),
                });
            }
        }
        Err(with_nearest_times(error, &windows, time_ms))
    }

    fn newest(archive: &Location, time: RestoreTime) -> Result<RestorePoint> {
        let mut best: Option<RestorePoint> = None;
        let mut damage = None;

        for generation in Generation::list(archive)? {
            let status = generation.status()?;
            let is_restorable = status.timeline().is_some();
            if best.is_none() {
                damage = damage.or(status.damage);
            }
            let (true, Some((header, hash))) = (is_restorable, status.last) else { continue };

            let point = RestorePoint { generation, header, hash, time };
            let Some(newer) = &best else {
                best = Some(point);
                continue;
            };

            // The newest generation may still have been catching up with this one.
            if !point.header.is_final && point.reach_ms() > newer.reach_ms() {
                best = Some(point);
            }
            break;
        }

        let Some(point) = best else {
            return Err(
                damage.unwrap_or_else(|| archive.error("The archive has no complete snapshot yet"))
            );
        };
        if point.header.is_final {
            damage
                .get_or_insert(point.generation.directory.error("The next generation is missing"));
        }
        match damage {
            Some(error) => {
                Err(with_nearest_times(error, &point.header.timeline.windows(), u64::MAX))
            }
            None => Ok(point),
        }
    }

    fn reach_ms(&self) -> u64 {
        let timeline = &self.header.timeline;
        let latest_ms = timeline.latest_ms().unwrap_or(0);
        if self.time == RestoreTime::End {
            latest_ms.max(timeline.last_change_ms)
        } else {
            latest_ms
        }
    }

    /// Each slot stops before its first record later than this Unix time.
    pub(super) fn limit_ms(&self) -> u64 {
        let timeline = &self.header.timeline;
        // Any position of a single log is a consistent state, even in the middle of a millisecond.
        let is_one_log = timeline.cursor.0.iter().count() == 1
            && timeline.latest_ms() == Some(timeline.cursor.resolved_ms());

        match self.time {
            RestoreTime::At(time_ms) => time_ms,
            RestoreTime::Latest if !is_one_log => self.reach_ms(),
            RestoreTime::Latest | RestoreTime::End => u64::MAX,
        }
    }

    /// The same for items. Those from an open gap may come from a source that has restarted empty.
    pub(super) fn items_limit_ms(&self) -> u64 {
        self.limit_ms().min(self.header.timeline.open_gap.map_or(u64::MAX, |gap| gap.from_ms))
    }

    /// The restored time, for messages.
    pub(super) fn describe(&self) -> String {
        let latest = format_time(self.header.timeline.latest_ms().unwrap_or(0));
        match self.time {
            RestoreTime::At(time_ms) => format_time(time_ms),
            RestoreTime::Latest => latest,
            RestoreTime::End => format!("the end of each slot, at or after {latest}"),
        }
    }

    /// What a user who has not named a time should know about the result.
    pub(super) fn warnings(&self) -> Vec<String> {
        let timeline = &self.header.timeline;
        let mut warnings = Vec::new();
        if self.time == RestoreTime::Latest && timeline.last_change_ms > self.limit_ms() {
            let last = format_time(timeline.last_change_ms);
            warnings
                .push(format!("Only some slots have changes up to {last}. See --cluster-at end."));
        }
        if !matches!(self.time, RestoreTime::At(_)) && timeline.has_diverged() {
            warnings.push(
                "The source may have lost data that an earlier time has. See --cluster list."
                    .to_owned(),
            );
        }
        warnings
    }
}

/// Adds the times in `windows` that are closest to `time_ms`.
pub(super) fn with_nearest_times(
    mut error: ToolError,
    windows: &[RangeInclusive<u64>],
    time_ms: u64,
) -> ToolError {
    let earlier = windows.iter().map(|window| *window.end()).filter(|&end| end < time_ms).max();
    let later = windows.iter().map(|window| *window.start()).filter(|&start| start > time_ms).min();

    for (side, nearest) in [("earlier", earlier), ("later", later)] {
        if let Some(time) = nearest.map(format_time) {
            error = error.with(&format!("The nearest {side} time is --cluster-at {time}"));
        }
    }
    error
}
