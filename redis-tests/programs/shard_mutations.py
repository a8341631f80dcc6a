#!/usr/bin/env python3
"""Shows that the search in tests/shard_model notices when a rule of the shard protocol is missing.

    shard_mutations.py [NAME...]

This program changes a copy of src/shard, and compiles the search with rustc. Then it prints for each
mutation the violation and the length of its trace, and with names also the traces. It fails if the
search misses a mutation.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# A name begins with the number of an invariant in src/shard/mod.rs. The bounds follow, and then the
# changes. Each change is a file, an expression, and its replacement.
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
    ("5-no-election-by-all", "members=2 terms=1 writes=1 crashes=2",
     ("members.rs", "promises().all(|it| it.is_some())", "false")),
    ("6-no-joint-quorum", "members=2 spares=1 terms=1 writes=1 changes=1",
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
    ("7-serve-without-lease", "members=3 terms=1 ticks=1",
     ("primary.rs", "primary.progress(node).lease_until_ms", "u64::MAX")),
    ("7-primary-is-no-member", "members=2 spares=1 opening=outsider terms=1 crashes=2 ticks=1",
     ("candidate.rs", "current.members.insert(self.me)", "false")),
]

SWITCH = """
fn is_mutant(name: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("MUTATION").unwrap()) == name
}
"""


def compile_search(copy):
    """Builds one program with all mutations. The variable MUTATION chooses one of them."""
    for part in "src/shard", "tests/shard_model":
        shutil.copytree(ROOT / part, copy / part)
    for name, _, *changes in MUTATIONS:
        for file, old, new in changes:
            path = copy / "src/shard" / file
            if (ROOT / "src/shard" / file).read_text().count(old) != 1:
                sys.exit(f"{file} must have this text once: {old}")
            switch = f'(if crate::is_mutant("{name}") {{ {new} }} else {{ {old} }})'
            path.write_text(path.read_text().replace(old, switch))
    main_file = copy / "tests/shard_model/main.rs"
    main_file.write_text(main_file.read_text() + SWITCH)
    options = "--edition 2024 --test -O -C codegen-units=1 -A warnings".split()
    subprocess.run(["rustc", *options, "-o", copy / "search", main_file], check=True)


def main():
    names, missed = sys.argv[1:], []
    with tempfile.TemporaryDirectory() as folder:
        compile_search(Path(folder))
        print("| mutation | bounds | steps | violation |\n|---|---|---|---|")
        for name, bounds, *_ in MUTATIONS:
            if names and name not in names:
                continue
            env = dict(os.environ, MUTATION=name, BOUNDS=bounds)
            command = [Path(folder) / "search", "chosen_bounds"]
            output = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True).stdout
            found = re.search(r"violation after (\d+) steps: (.*)", output)
            steps, violation = found.groups() if found else ("", "NONE")
            print(f"| {name} | {bounds} | {steps} | {violation} |", flush=True)
            if names:
                print(output)
            if not found:
                missed.append(name)
    if missed:
        sys.exit(f"not noticed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
