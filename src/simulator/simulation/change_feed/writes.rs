//! The writes that a run with the feed adds to its `workload`: the remaining data types, expiry
//! that is cancelled at the last moment, and commands that affect whole databases.

use std::rc::Rc;

use base::io::simulated;
use base::rng::Rng;

use super::Source;
use crate::simulation::faults::up_to;
use crate::simulation::plan::pick;
use crate::simulation::sleep;
use crate::simulation::workload::{Client, fill};

/// No other client uses this database or the next one, so they can be flushed.
pub const SCRATCH_DB: usize = 2;

/// `@` stands for the tag, each `#` for a random digit, and `|` separates consecutive requests.
const ALL_TYPES: &[&str] = &[
    "JSON.SET @json $ [] NX|JSON.ARRAPPEND @json $ #|JSON.NUMINCRBY @json $[0] 0.#",
    "BF.INSERT @bloom CAPACITY 4 ITEMS ## ##",
    "CF.INSERT @cuckoo CAPACITY 16 ITEMS ## #|CF.DEL @cuckoo #",
    "CMS.INITBYDIM @sketch 3 2|CMS.INCRBY @sketch # 1#",
    "TOPK.RESERVE @top 3 2 2 0.9|TOPK.ADD @top # # ##",
    "TDIGEST.CREATE @digest COMPRESSION 2|TDIGEST.ADD @digest # 1# 2##",
    "TS.ADD @series * # ON_DUPLICATE SUM|TS.CREATE @sums|\
     TS.CREATERULE @series @sums AGGREGATION sum 500",
    "VADD @vectors VALUES 3 1 # # v##|VREM @vectors v##",
    "ARRING @array 5 # a#",
    "FT.SUGADD @words w## 1 INCR",
    "GEOADD @places 1#.# 4#.# p#",
    "BITFIELD @bits INCRBY u13 1## 1#",
    "INCR @visitor#|BLESS SET @visitor# NO-EVICT",
    "SADDEX @members PX 1## MEMBERS 2 m# m#|SPERSIST @members MEMBERS 2 m# m#",
    "HSET @fields f# # g #|HPEXPIRE @fields 1## FIELDS 1 g|HPERSIST @fields FIELDS 1 g",
    "APPEND @saved #|PEXPIRE @saved 9#|PERSIST @saved",
    "APPEND @renewed #|PEXPIRE @renewed 1###",
    "MSET @left ## @right ##|DEL @left @visitor#",
    "EVAL \"for _, key in ipairs(KEYS) do redis.call('INCR', key) end\" 2 @first @second",
    "EVAL \"redis.set_repl(redis.REPL_NONE) redis.call('INCR', KEYS[1])\" 1 @unlogged",
    // A reader must not take a value for a command.
    "SET @trap \"\\r\\n*1\\r\\n$8\\r\\nFLUSHALL\\r\\n\"",
];

const FLUSHES: &[&str] = &["EVAL \"redis.call('INCR', KEYS[1]) redis.call('FLUSHDB') \
                            redis.call('INCR', KEYS[1])\" 1 @flushes"];

/// A sharded source refuses these, and a sharded standby cannot apply them.
const ACROSS_SLOTS: &[&str] = &["SWAPDB 2 3", "INCR @moved#|MOVE @moved# 3"];

/// The writes for one database.
pub fn templates(db: usize, may_cross_slots: bool) -> Vec<&'static str> {
    let mut templates = ALL_TYPES.to_vec();
    if db == SCRATCH_DB {
        templates.extend(FLUSHES);
        if may_cross_slots {
            templates.extend(ACROSS_SLOTS);
        }
    }
    templates
}

/// Sends random writes until the faults end, and ignores their errors.
pub async fn run(source: Rc<Source>, mut client: Client, templates: Vec<&str>, mut rng: Rng) {
    while simulated::now() < source.end {
        let tag = pick(&mut rng, source.plan.tags());
        for template in pick(&mut rng, &templates).split('|') {
            client.request(tag, fill(template, tag, &mut rng)).await;
        }
        sleep(up_to(2 * source.plan.client_pause, &mut rng)).await;
    }
}
