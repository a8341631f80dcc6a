//! Cursors of FT.AGGREGATE, whose rows stay on the shards until they are read.

use std::collections::BTreeSet;

use base::io::simulated::{Crash, HostId};
use engine::core::ModuleCore;
use search::SearchAccess;

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::{Reply, for_each_seed, for_each_variant, operator};

const SHARDS: usize = 3;
/// One hash tag for each shard.
const TAGS: [&str; SHARDS] = ["b", "c", "a"];
const KEYS_PER_TAG: usize = 100;
/// The replica of the first shard.
const COORDINATOR: HostId = SHARDS;

impl Scenario {
    fn with_documents(seed: u64) -> Scenario {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);
        scenario.order(0, "FT.CREATE i FILTER exists(@n) SCHEMA n NUMERIC");
        for (shard, tag) in TAGS.iter().enumerate() {
            let script =
                format!("for n=1,{KEYS_PER_TAG} do redis.call('HSET', KEYS[1]..n, 'n', n) end");
            scenario.order(shard, &format!("EVAL \"{script}\" 1 {{{tag}}}"));
        }
        scenario
    }

    /// Adds the rows of a cursor's reply to `keys`, and returns the ID of the cursor, or the error.
    fn read_rows(&self, request: &str, keys: &mut BTreeSet<String>) -> Result<i64, String> {
        let request = request.to_owned();
        let reply = self.block_on(async move { operator::order(COORDINATOR, &request).await });
        let reply = reply.map_err(|error| error.to_string())?;
        let [batch, Reply::Integer(id)] = reply.elements() else { panic!("no cursor: {reply}") };
        for row in &batch.elements()[1..] {
            assert!(keys.insert(row.to_string()), "{row} comes twice");
        }
        Ok(*id)
    }

    fn open_cursor(&self, keys: &mut BTreeSet<String>) -> String {
        let id = self.read_rows("FT.AGGREGATE i * LOAD 1 @__key WITHCURSOR COUNT 1", keys);
        assert_eq!(self.shard_cursors(), SHARDS);
        format!("FT.CURSOR READ i {} COUNT 999", id.unwrap())
    }

    fn shard_cursors(&self) -> usize {
        let count = |node| {
            self.nodes.look(node, |server| {
                ModuleCore::of(&server.core).search().queries.shard_cursor_count()
            })
        };
        self.running().into_iter().filter_map(count).sum()
    }
}

#[test]
fn shard_cursors_live_as_long_as_their_coordinator() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_documents(seed);
        let mut keys = BTreeSet::new();
        let read = scenario.open_cursor(&mut keys);
        scenario.run_for(10 * TIMEOUT);
        assert_eq!(scenario.read_rows(&read, &mut keys), Ok(0));
        assert_eq!(keys.len(), SHARDS * KEYS_PER_TAG);

        scenario.open_cursor(&mut BTreeSet::new());
        scenario.stop(COORDINATOR, Crash::Kill);
        scenario.run_until("the end of the cursors", 6 * TIMEOUT, || scenario.shard_cursors() == 0);
    });
}

/// A primary fails over, or a slot moves away and back, so that the shard has the same slots again.
#[test]
fn a_cursor_fails_instead_of_skipping_rows() {
    for_each_variant(&[true, false], 0..1, |fails_over, seed| {
        let scenario = Scenario::with_documents(seed);
        let mut keys = BTreeSet::new();
        let read = scenario.open_cursor(&mut keys);

        if fails_over {
            scenario.stop(1, Crash::Kill);
            scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(1 + SHARDS));
            scenario.start(1);
            scenario.converge();
        } else {
            for [from, to] in [[1, 2], [2, 1]] {
                scenario.begin_reshard(TAGS[1], SHARDS, [from, to]);
                scenario.wait_for_tasks();
                scenario.run_until("the move", MAX_WAIT, || {
                    scenario.owner(slot_of(TAGS[1])) == Some(to)
                });
            }
        }
        scenario.run_for(TIMEOUT);

        let error = scenario.read_rows(&read, &mut keys).unwrap_err();
        assert!(error.starts_with("The cursor is lost"), "{error}");
        scenario.run_until("the end of the cursors", TIMEOUT, || scenario.shard_cursors() == 0);
    });
}
