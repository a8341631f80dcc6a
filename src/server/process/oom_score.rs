//! The process's score for the kernel's OOM killer (`oom-score-adj`).

use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use base::text::strerror;
use config::{Config, OomScoreAdj};

const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
/// Lowest and highest score that the kernel accepts.
const OOM_SCORES: (i32, i32) = (-1000, 1000);

/// The process's score before a node changed it.
static OOM_SCORE_BEFORE: Mutex<Option<i32>> = Mutex::new(None);

/// Sets the process's score as `oom-score-adj` defines it, or restores the old score if it is `no`.
/// If the kernel refuses, logs the error and returns false.
pub fn adjust(config: &Config) -> bool {
    let mut before = OOM_SCORE_BEFORE.lock().unwrap_or_else(PoisonError::into_inner);
    write_oom_score(config, &mut before)
        .inspect_err(|error| log::warn!("Unable to set oom_score_adj: {}", strerror(error)))
        .is_ok()
}

/// `before` holds the original score while it is overridden. That score is the base for `relative`,
/// and is restored for `no`.
fn write_oom_score(config: &Config, before: &mut Option<i32>) -> io::Result<()> {
    // Redis uses the third value for forked children, which this server does not have.
    let [primary, replica, _] = config.oom_score_adj_values.0;
    let wanted = if config.replicaof.is_some() { replica } else { primary };
    let score = match (config.oom_score_adj, *before) {
        (OomScoreAdj::No, None) => return Ok(()),
        (OomScoreAdj::No, Some(score)) => {
            *before = None;
            score
        }
        (mode, known) => {
            let base = known.map_or_else(read_oom_score, Ok)?;
            *before = Some(base);
            if mode == OomScoreAdj::Relative { base + wanted } else { wanted }
        }
    };
    fs::write(OOM_SCORE_FILE, score.clamp(OOM_SCORES.0, OOM_SCORES.1).to_string())
}

fn read_oom_score() -> io::Result<i32> {
    fs::read_to_string(OOM_SCORE_FILE)?.trim().parse().map_err(io::Error::other)
}
