#!/usr/bin/env python3
"""Disables each invariant of the change feed in turn. A model check, a simulator seed or a test
must fail for each, and pass without the mutation.

    feed_mutations.py [--check] [NAME...]

A name begins with the number of its invariant, as listed in src/guide/testing.md. All mutations go
into one copy of the project, so each test program is built once.
"""

import sys

sys.dont_write_bytecode = True
from mutations import LONG_TESTS, MODELS, SIMULATOR, run_with_tests

SEEDS = 10

SERVER = f"{LONG_TESTS} --test change_feed"
CLI = "-p redis-rust-tools --lib"

RULES = "consensus/lineage/"
NODE = "change_feed/"


# Each of these returns the runs to try, as a test program, a filter and environment variables.

def model(bounds):
    return [(MODELS, "feed::chosen_bounds", {"BOUNDS": bounds})]


def seeds(name, variants):
    return [(SIMULATOR, f"simulation::random::{name}",
             {"FEED": "only", "SEEDS": str(seed), "VARIANT": str(variant)})
            for seed in range(SEEDS) for variant in variants]


def test(program, name):
    return [(program, name, {})]


SINGLE = seeds("single", variants=[1])
# These standbys have a single node as their source, which is the quickest to simulate.
STANDBY = seeds("standby", variants=range(4))

# A name, the runs, and changes that consist of a file, an expression and its replacement.
MUTATIONS = [
    ("1-skips-the-rest-of-a-span", model("writes=1 moves=1"),
     (RULES + "decision.rs", "end == position", "true")),
    ("1-reads-past-a-span", model("moves=1 flushes=1"),
     (RULES + "decision.rs", "end == position", "false"),
     (RULES + "decision.rs", "«ReadDecision::Here { end }»\n", "ReadDecision::Here { end: None }")),
    ("1-continues-after-a-reshard", model("writes=1 reshards=1"),
     (RULES + "decision.rs", "|span| «!span.continues»", "false")),
    ("1-repeats-a-unit", SINGLE,
     (NODE + "reader/scan.rs", "Some(unit) if «start < from»", "unit.end < from")),
    ("2-splits-transactions", SINGLE,
     (NODE + "wire/units.rs", 'is_in_transaction = «command.is("MULTI")»', "false")),
    ("3-shows-uncommitted-accepts", model("moves=1 failovers=1"),
     (RULES + "decision.rs", "span.start.offset < visible", "true")),
    ("3-shows-uncommitted-changes", test(SERVER, "uncommitted_changes_hold_back"),
     (NODE + "reader/visibility.rs", "commit_point(&core.aof, &quorum)", "Some(u64::MAX)")),
    ("3-shows-uncommitted-snapshots", test(SERVER, "uncommitted_changes_hold_back"),
     (NODE + "reader/copy.rs", "job.position.offset > visible", "false")),
    ("4-compares-only-offsets", model("writes=1 losses=1"),
     (RULES + "history.rs", "position.id == self.id_at(end.id, position.offset)", "true")),
    ("4-names-the-next-id", model("failovers=2"),
     (RULES + "history.rs", "| «offset <= end»)", "offset < end")),
    ("4-ignores-the-end-of-a-span", model("writes=1 moves=1 losses=1"),
     (RULES + "decision.rs", "is_in_log(end)", "true")),
    ("4-calls-the-unknown-behind", model("sections=3 losses=1"),
     (RULES + "decision.rs", "ResetReason::Diverged", "ResetReason::Behind")),
    ("5-migrates-no-lineage", model("moves=1"),
     (RULES + "shard.rs", "= «change.offered»", "None")),
    ("5-migrates-no-forks", model("moves=1 failovers=1"),
     (RULES + "shard.rs", "offered.forks.clone()", "Forks::default()")),
    ("5-flush-keeps-the-lineage", model("moves=1 flushes=1"),
     (RULES + "shard.rs", "(«!old.as_ref()?.is_serving()»)", "false")),
    ("5-import-outlasts-a-loss", model("reshards=1 losses=1"),
     (RULES + "shard.rs", "if «may_have_lost_writes» {", "false")),
    ("5-migrates-no-standby-state", STANDBY,
     (NODE + "standby/ownership.rs", "if «roles.is_empty()» { None }", "true")),
    ("6-scripts-bypass-the-log", SINGLE,
     ("engine/core/replication.rs", "|| «self.data_rules().needs_complete_log»", "false")),
    ("7-parses-from-the-cursor", test(SERVER, "a_cursor_cannot_point_into"),
     (NODE + "reader/scan.rs", "boundary.ok_or(LogReadError::Behind)",
      "boundary.map(|mut forged| { forged.offset = from; forged }).ok_or(LogReadError::Behind)")),
    ("8-applies-without-comparing", STANDBY,
     (NODE + "standby/apply.rs", "slot.cursor == header.from", "true")),
    ("8-standby-expires-keys", test(SERVER, "expired_data_and_the_cursor_survive"),
     ("engine/core/replication.rs", "else if «self.is_standby()»", "false")),
    ("9-apply-demotes", STANDBY,
     (NODE + "standby/apply.rs", "«check_primary(ctx.core)»?", "super::demote(ctx.core)")),
    ("10-counts-incomplete-generations", test(CLI, "restores_match_the_history"),
     ("tools/archive/retention.rs", "usize::from(«status.is_complete()»)", "true")),
]


if __name__ == "__main__":
    run_with_tests("change_feed", MUTATIONS)
