#!/usr/bin/env python3
"""Shows that the search in src/consensus/tests/models/shard notices when a rule of the shard protocol is missing.

    shard_mutations.py [NAME...]

This program changes a copy of src/consensus/shard, and compiles the search. Then it prints for each
mutation the violation and the length of its trace, and with names also the traces. It fails if the
search misses a mutation.
"""

import sys

sys.dont_write_bytecode = True
from mutations import main

# A name begins with the number of an invariant in src/consensus/shard/mod.rs. mutations.py has the format.
IS_REPLICA = "self.role == Role::Replica"
MAY_CONFIRM = "is_current && !self.is_dirty && self.members().version.is_some()"
HAS_ALL = "status.position >= self.position"
IS_BEHIND = "status.position <= position"
OFFSET = ".map(|it| it.offset)"
MUTATIONS = [
    ("1-confirm-in-older-term", "members=3 terms=1 writes=1",
     ("mod.rs", f"self.saved.promised == self.term && {IS_REPLICA}", IS_REPLICA)),
    ("1-restart-as-primary", "members=2 writes=1 crashes=1",
     ("mod.rs", "was_primary && saved.lists.members.is_empty()", "was_primary")),
    ("1-confirm-without-list", "members=3 terms=1 writes=1 departures=1 returns=1",
     ("mod.rs", MAY_CONFIRM, f"self.saved.lists.is_empty() || {MAY_CONFIRM}")),
    ("1-return-without-promise", "members=3 terms=1 writes=1 departures=1 returns=1",
     ("mod.rs", "self.promised.is_some()", "false")),
    ("2-compare-only-offsets", "members=2 spares=1 terms=2 writes=1",
     ("mod.rs", HAS_ALL, f"status.position{OFFSET} >= self.position{OFFSET}"),
     ("candidate.rs", IS_BEHIND, f"status.position{OFFSET} <= position{OFFSET}")),
    ("3-commit-with-fewer", "members=3 terms=1 writes=1",
     ("members.rs", "values().filter(|&it| it >= wanted).count() > self.acks", "true")),
    ("3-commit-without-mark", "members=3 terms=3 writes=1",
     ("primary.rs", "offset >= self.mark?", "true")),
    ("4-elect-with-fewer", "members=3 terms=1 writes=1",
     ("members.rs", "complete + self.acks", "complete + self.acks + 1")),
    ("4-ignore-positions", "members=3 terms=1 writes=1",
     ("mod.rs", HAS_ALL, "true"), ("candidate.rs", IS_BEHIND, "true")),
    ("4-promise-before-saving", "members=3 terms=1 writes=1 crashes=1 slow=1",
     ("mod.rs", "(!self.is_dirty)", "true")),
    ("5-count-incomplete", "members=3 terms=1 writes=1 crashes=1",
     ("members.rs", "it == Some(true)", "it.is_some()")),
    ("5-complete-in-full-sync", "members=3 terms=1 writes=1 syncs=1",
     ("mod.rs", "self.position >= self.confirmed_max", "true")),
    ("5-relieved-before-commit", "members=3 terms=2 writes=1 syncs=1",
     ("mod.rs", "self.commit.and_then(|commit| commit.term)", "self.term")),
    ("5-no-election-by-all", "members=2 terms=1 writes=1 crashes=2",
     ("members.rs", "promises().all(|it| it.is_some())", "false")),
    ("5-vouch-while-incomplete", "members=3 vouchers=true terms=1 writes=1 crashes=2",
     ("restart.rs", "self.is_complete()", "true")),
    ("5-vouch-in-full-sync", "members=3 vouchers=true terms=1 writes=1 crashes=2 syncs=1",
     ("restart.rs", "self.position >= it.confirmed_max", "true")),
    ("5-forget-writes-since-start", "members=3 vouchers=true terms=1 writes=1 crashes=1 syncs=1",
     ("mod.rs", "restored.confirmed_max.max(position)", "restored.confirmed_max")),
    ("6-no-joint-quorum", "members=3 spares=1 terms=1 writes=1 changes=1",
     ("primary.rs", "vec![current.clone()]", "Vec::new()")),
    ("6-voters-ignore-lists", "members=2 terms=2 changes=1",
     ("voter.rs", "!is_informed && !demand.is_forced", "false")),
    ("6-drop-member-without-votes", "members=2 spares=2 opening=replaced terms=1 writes=1 departures=2",
     ("primary.rs", "current.needs_votes_for(wanted)", "current.is_empty()")),
    ("6-trust-empty-proposal", "members=3 opening=emptied terms=2",
     ("voter.rs", "may_be_empty.then_some(&self.lists.members.current)", "None")),
    ("6-refuse-repeated-proposal", "members=2 voters=3 terms=2 changes=2",
     ("voter.rs", "lists.electing().any(|quorum| *quorum == proposal.quorum)", "false")),
    ("7-ignore-leases", "members=3 terms=1 ticks=1",
     ("candidate.rs", "now_ms >= end_ms", "true")),
    ("7-files-count-at-once", "members=3 vouchers=true terms=1 crashes=1 ticks=1",
     ("restart.rs", "now_ms >= it.counts_from_ms", "true")),
    ("7-grant-without-saving", "members=3 vouchers=true terms=1 crashes=1 ticks=1",
     ("restart.rs", "left_ms > self.saved.lease_ms", "false")),
    ("7-serve-without-lease", "members=3 terms=1 ticks=1",
     ("primary.rs", "primary.progress(node).lease_until_ms", "u64::MAX")),
    ("7-primary-is-no-member", "members=2 spares=1 opening=outsider terms=1 crashes=2 ticks=1",
     ("candidate.rs", "current.members.insert(self.me)", "false")),
    ("8-members-do-not-vote", "voters=cluster majority=1 members=3 terms=2 changes=1",
     ("voter.rs", "is_majority(members, &counts)", "true")),
    ("8-primaries-do-not-vote", "voters=cluster members=2 terms=2 changes=1",
     ("voter.rs", "!self.electing().all(Quorum::has_own_voters)", "false")),
    ("8-third-member-without-votes",
     "voters=cluster members=2 spares=2 opening=grown terms=1 departures=2",
     ("members.rs", "!keeps_voters", "false")),
    ("backup-never-stands", "members=3 backups=1 writes=1 departures=1",
     ("pacemaker.rs", "self.is_last_resort(shard, outlook)", "false")),
]

if __name__ == "__main__":
    main("shard", "shard", MUTATIONS)
