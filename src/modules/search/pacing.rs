//! Leaves other clients their share of the event loop while long queries run.
//!
//! A time slice bounds how long another client waits. But a client that sends one request after
//! another would get only one of them in per slice, and lose nearly all of its throughput. So if
//! other commands arrive while queries are busy, the queries *rest* for as long as they have run.
//!
//! A rest is wasted if the other clients have little to send. After such a rest, we skip the next
//! ones, and more of them each time, so that light traffic costs the queries almost nothing.

use std::time::Duration;

/// Queries that take less than this in an event-loop iteration do not count as busy.
const BUSY_TURN_US_MIN: u64 = 100;
/// The bounds on the length of a rest. The event loop cannot sleep for less than a millisecond.
const REST_US_MIN: u64 = 1000;
const REST_US_MAX: u64 = 4000;
/// A rest is worth its time if it serves other commands in this many iterations, and in two more
/// for each query that has to wait.
const USEFUL_TURNS_MIN: usize = 2;
const SKIPPED_RESTS_MAX: u32 = 15;

#[derive(Default)]
pub struct Pacing {
    /// The node's count of processed commands at the end of the last iteration.
    commands_before: u64,
    /// The number and the duration of the query slices in this iteration.
    turn_queries: u64,
    turn_us: u64,
    /// For how long queries have been busy since a rest was last due.
    busy_us: u64,
    /// The iterations that have served other commands, since a rest was last due.
    serving_turns: usize,
    /// When the current rest ends, in microseconds of the monotonic clock.
    rest_until_us: Option<u64>,
    /// How many rests were to be skipped after the last one, and how many of them are left.
    backoff: u32,
    skips_left: u32,
}

impl Pacing {
    pub fn count_query(&mut self) {
        self.turn_queries += 1;
    }

    pub fn charge(&mut self, elapsed_us: u64) {
        self.turn_us += elapsed_us;
    }

    pub fn is_resting(&self) -> bool {
        self.rest_until_us.is_some()
    }

    pub fn rest_left(&self, clock_us: impl Fn() -> u64) -> Duration {
        let left_us = self.rest_until_us.map(|until_us| until_us.saturating_sub(clock_us()));
        Duration::from_micros(left_us.unwrap_or(0))
    }

    /// Call this when the clients of an iteration have been served. `commands` is the node's count
    /// of processed commands, and `waiting` is the number of paused queries.
    pub fn end_requests(&mut self, commands: u64, waiting: usize, clock_us: impl Fn() -> u64) {
        if commands > self.commands_before + self.turn_queries {
            self.serving_turns += 1;
        }

        if self.rest_until_us.take_if(|until_us| clock_us() >= *until_us).is_some() {
            let was_useful = self.serving_turns >= USEFUL_TURNS_MIN + 2 * waiting;
            self.backoff = if was_useful { 0 } else { SKIPPED_RESTS_MAX.min(self.backoff + 1) };
            self.skips_left = self.backoff;
        }
    }

    /// Call this when the paused queries have had their slices too. It may begin a rest.
    pub fn end_turn(&mut self, commands: u64, clock_us: impl Fn() -> u64) {
        if self.turn_us >= BUSY_TURN_US_MIN && !self.is_resting() {
            self.busy_us += self.turn_us;
        }
        self.commands_before = commands;
        self.turn_queries = 0;
        self.turn_us = 0;
        if self.busy_us < REST_US_MIN {
            return;
        }

        if self.skips_left > 0 {
            self.skips_left -= 1;
        } else if self.serving_turns > 0 {
            self.rest_until_us = Some(clock_us() + self.busy_us.min(REST_US_MAX));
        }
        self.busy_us = 0;
        self.serving_turns = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an endless query for a second, beside a client that sends each request `think_us` after
    /// the last reply. Returns the number of its requests, and the milliseconds of the query.
    fn simulate(think_us: u64) -> (u64, u64) {
        let mut pacing = Pacing::default();
        let mut now_us = 0;
        let mut request_us = 0;
        let mut requests = 0;
        let mut query_ms = 0;
        while now_us < 1_000_000 {
            let is_served = request_us <= now_us;
            requests += u64::from(is_served);
            pacing.end_requests(requests, 1, || now_us);
            if !pacing.is_resting() {
                pacing.count_query();
                pacing.charge(1000);
                now_us += 1000;
                query_ms += 1;
            }
            pacing.end_turn(requests, || now_us);

            if is_served {
                request_us = now_us + think_us;
            }
            let rest_us = pacing.rest_left(|| now_us).as_micros() as u64;
            now_us = request_us.clamp(now_us, now_us + rest_us);
        }
        (requests, query_ms)
    }

    #[test]
    fn a_busy_client_and_a_query_share_the_time() {
        let (requests, query_ms) = simulate(50);
        assert!(requests >= 9000 && query_ms >= 480, "{requests} {query_ms}");
    }

    #[test]
    fn light_traffic_costs_a_query_little() {
        assert!(simulate(1500).1 >= 900);
        assert!(simulate(u64::from(u32::MAX)).1 >= 999);
    }
}
