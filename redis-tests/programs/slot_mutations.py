#!/usr/bin/env python3
"""Shows that the search in tests/slot_model notices when a rule of src/slot_map is missing.

    slot_mutations.py [NAME...]

This program changes a copy of src/slot_map, and compiles the search with rustc. Then it prints for
each mutation the violation and the length of its trace, and with names also the traces. It fails if
the search misses a mutation.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
from shard_mutations import ROOT, SWITCH

# A name begins with the number of an invariant in src/slot_map/mod.rs. The case follows, and then
# the changes. Each change is a file, an expression, and its replacement.
# If the expression alone is ambiguous, it stands in «» between its neighbors.
MUTATIONS = [
    ("1-greater-wins", "members-2",
     ("slot.rs", "Some(version) > self.known", "true"),
     ("mod.rs", "new.known >= old.known", "true")),
    ("1-terms-travel", "plain-2",
     ("mod.rs", "shard == self.me", "false")),
    ("2-commit-first", "members-2",
     ("mod.rs", "self.update(&records, |slot, _| slot.work.uncommitted += 1)",
      "self.update(&records, |slot, _| slot.work.uncommitted += 1);"
      "self.announce(&records.filter_map(|record| record.version))")),
    ("2-log-has-versions", "members-2",
     ("mod.rs", "slot.record = record",
      "slot.record = Record { version: record.stamp(), ..record }")),
    ("2-term-in-version", "plain-2",
     ("formats.rs", "self.epoch.max(term)", "self.epoch"),
     ("rules.rs", "if «newest.epoch < self.term()» { Duty::Renew", "false")),
    ("3-serve-after-take", "members-2",
     ("slot.rs", "=> «Route::Waiting»", "Route::Local")),
    ("3-migrating-keeps-stamp", "plain-keys",
     ("rules.rs", "if is_partial { «self.slot.record.keys» }",
      "Keys::Stamped { stamp: take, migrating_to: self.slot.record.migrating_to() }")),
    ("4-winner-renews", "plain-2",
     ("rules.rs", "self.is_taken() && self.newest().epoch < self.term()", "false")),
    ("4-renew-only-takes", "members-2",
     ("rules.rs", "«self.is_taken()» && self.newest().epoch", "self.slot.owner() == Some(self.me)")),
    ("5-giver-keeps", "members-2",
     ("rules.rs", "=> «self.give(to, Some(self.me))»",
      "self.give(to, Some(self.me)); self.give_up_copy(Keys::Discarded)")),
    ("5-empty-giver-keeps", "members-2",
     ("rules.rs", "«self.set_target(None)»;\n        self.give(",
      "self.slot.record.keys = Keys::Unstamped")),
    ("5-take-on-connection", "members-2",
     ("rules.rs", "match «self.duty()» {",
      "if self.slot.is_arriving() && self.slot.owner() == Some(self.me) {"
      "self.slot.work.migration = None; self.take() } self.duty()")),
    ("5-import-needs-no-stamp", "plain-2",
     ("rules.rs", "require(«self.slot.record.stamp().is_none()»", "true"),
     ("rules.rs", "require(«!self.has_keys», Reason::HasKeys)?;\n        self.slot.record", "true")),
    ("6-search", "members-2",
     ("rules.rs", "!self.awaits_answers()", "true")),
    ("6-search-all", "plain-2",
     ("rules.rs", "«shard != self.me» && can_answer",
      "shard != self.me && self.newest().keeper() == Some(shard)")),
    ("6-wait-for-keeper", "members-2",
     ("rules.rs", "let is_keeper = «self.newest().keeper() == Some(shard)»", "false")),
    ("6-newest-copy", "members-3",
     ("rules.rs", "newer.max()", "newer.min()")),
    ("6-renew-before-search", "plain-3",
     ("rules.rs", "=> «self.give(self.me, self.newest().keeper())»",
      "if !self.awaits_answers() { self.end_search() }"),
     ("rules.rs", "match («self.duty()», self.slot",
      "self.duty().map(|it| if it == Duty::Renew { Duty::Search } else { it })")),
    ("6-empty-copy-stays", "members-keys",
     ("rules.rs", "match «self.newer_copy()» {", "self.newer_copy().map(|it| (it.0, true))")),
    ("6-empty-copy-counts", "members-2",
     ("rules.rs", "if «has_copy» =>", "false")),
    ("6-wait-for-source", "foreign-upgrade",
     ("rules.rs", "self.slot.record.keys == Keys::Importing { from: shard }", "false")),
    ("7-ask-before-delete", "plain-2",
     ("rules.rs", "if «self.slot.is_claimed_by(self.me)» {",
      "if self.slot.record.stamp().is_some() && self.newest().kind == Kind::Take"
      "&& self.newest().owner != self.me {"
      "self.slot.work.answers.insert(self.newest().owner, Answer::Delete); }"
      "self.slot.is_claimed_by(self.me)")),
    ("7-deletion-has-version", "plain-twice",
     ("rules.rs", "self.slot.write(self.newest(), keys)", "self.slot.record.keys = keys"),
     ("slot.rs", "self.record.stamp().is_some()", "true")),
    ("7-newer-copy-wins", "plain-keys",
     ("rules.rs", "Some(stamp) > own", "false")),
    ("8-answer-when-committed", "members-keys",
     ("rules.rs", "!self.slot.is_committed() || !self.cx.has_lease", "false"),
     ("mod.rs", "«slot.newest()» == Some(version)", "slot.known")),
    ("8-answers-expire", "members-2",
     ("slot.rs", "self.work.answers.clear()", "()")),
    ("8-answers-name-process", "plain-late",
     ("mod.rs", "self.role != (Role::Primary { nonce: answers.nonce })", "!self.is_primary()")),
    ("9-stay-with-stamp", "members-leave",
     ("rules.rs", "!is_keeper", "true"),
     ("rules.rs", "!self.has_keys || self.slot.record.keys == Keys::Discarded", "true")),
    ("9-pass-on", "members-leave",
     ("mod.rs", "self.pass_on()", "()")),
    ("9-take-back", "plain-operator",
     ("rules.rs", "self.is_forgotten(newest.owner)", "false")),
    ("9-forgotten-skips-nobody", "members-forget",
     ("rules.rs", "self.cx.is_cluster_up && «self.newest().owner == self.me»", "true")),
    ("10-forces-count", "plain-force",
     ("rules.rs", "«Version { forces, ..self.next(self.me, Kind::Take) }»\n",
      "Version { epoch: newest.epoch + 1, ..self.next(self.me, Kind::Take) }")),
    ("10-force-stamps", "plain-commands",
     ("rules.rs", "self.slot.write(take, Keys::Stamped { stamp: take, migrating_to })",
      "self.write_take(take)")),
    ("10-open-keys-survive", "members-commands",
     ("rules.rs", "if «is_forced» &&", "false")),
    ("10-flush-spares-keeper", "members-commands",
     ("mod.rs", "«is_kept» ||", "false")),
    ("10-flush-spares-import", "members-commands",
     ("mod.rs", "is_kept || «slot.is_arriving()»", "false")),
    ("10-claim-ends-view", "members-commands",
     ("mod.rs", "«slot.view = None»;", "()")),
    ("11-force-has-new-epoch", "foreign-joins",
     ("rules.rs", "newest.forces.max(self.cx.current_epoch)", "newest.forces")),
    ("11-claim-matches-take", "foreign-joins",
     ("mod.rs", "take.forces == cx.config_epoch", "true")),
    ("11-take-follows-epoch", "foreign-joins",
     ("rules.rs", "self.newest().forces < self.cx.config_epoch", "false")),
    ("11-epoch-follows-take", "foreign-joins",
     ("mod.rs", "take.forces > cx.config_epoch", "false")),
    ("11-claim-releases-copy", "foreign-joins",
     ("rules.rs", "newest.kind == Kind::Claim", "false")),
    ("11-winner-takes-claim", "foreign-upgrade",
     ("rules.rs", "if «self.slot.is_claimed_by(self.me)» {", "false")),
    ("11-keeper-takes-back", "foreign-replica",
     ("rules.rs", "self.slot.view == Some(View::Unclaimed)", "false")),
    ("11-empty-keeper-waits", "foreign-joins",
     ("rules.rs", "Some(View::Unclaimed) && «self.has_keys»", "true")),
    ("11-successor-is-asked", "foreign-upgrade",
     ("rules.rs", "config_epoch >= self.terms.of(shard)", "true")),
    ("11-late-claim", "foreign-late",
     ("mod.rs", "= «is_native» ||", "false")),
    ("11-forgotten-claim", "foreign-forget",
     ("mod.rs", "is_replaced || «self.ended.contains_key(&shard)»", "false")),
    ("11-replaced-claim", "foreign-late",
     ("mod.rs", "config_epoch < self.terms.of(shard)", "false")),
    ("11-given-is-vacant", "foreign-bumps",
     ("mod.rs", "return «matches!(kind, Kind::Give { .. })»", "false")),
    ("11-unclaimed-is-vacant", "foreign-commands",
     ("mod.rs", "Some(View::Unclaimed) => «true»", "false")),
    ("11-unassigned-is-vacant", "foreign-commands",
     ("mod.rs", "if «is_own» ||", "false")),
    ("11-viewed-is-vacant", "foreign-commands",
     ("mod.rs", "is_own || «kind == Kind::Claim»", "false")),
    ("11-forgotten-is-vacant", "foreign-forget",
     ("mod.rs", "self.ended.get(&owner) == Some(&End::Forgotten)", "false")),
]


def add_switches(text, changes):
    """Returns the text of a file, in which each expression depends on the chosen mutation."""
    edits = []
    for name, place, new in changes:
        before, old, after = re.split("[«»]", place) if "«" in place else ("", place, "")
        if text.count(before + old + after) != 1:
            sys.exit(f"{name} needs this text once: {place}")
        start = text.index(before + old + after) + len(before)
        edits.append((start, -len(old), f'(if crate::is_mutant("{name}") {{ {new} }} else {{ '))
        edits.append((start + len(old), -len(text), " })"))
    for at, _, addition in sorted(edits, reverse=True):
        text = text[:at] + addition + text[at:]
    return text


def compile_search(copy):
    """Builds one program with all mutations. The variable MUTATION chooses one of them."""
    for part in "src/slot_map", "tests/slot_model", "tests/shard_model":
        shutil.copytree(ROOT / part, copy / part)
    for path in (copy / "src/slot_map").iterdir():
        changes = [(name, place, new) for name, _, *changes in MUTATIONS
                   for file, place, new in changes if file == path.name]
        path.write_text(add_switches(path.read_text(), changes))
    main_file = copy / "tests/slot_model/main.rs"
    main_file.write_text(main_file.read_text() + SWITCH)
    options = "--edition 2024 --test -O -C codegen-units=1 -A warnings".split()
    subprocess.run(["rustc", *options, "-o", copy / "search", main_file], check=True)


def main():
    names, missed = sys.argv[1:], []
    with tempfile.TemporaryDirectory() as folder:
        compile_search(Path(folder))
        print("| mutation | case | steps | violation |\n|---|---|---|---|")
        for name, case, *_ in MUTATIONS:
            if names and name not in names:
                continue
            env = dict(os.environ, MUTATION=name, BOUNDS=case)
            command = [Path(folder) / "search", "chosen_bounds"]
            output = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True).stdout
            found = re.search(r"violation after (\d+) steps: (.*)", output)
            steps, violation = found.groups() if found else ("", "NONE")
            print(f"| {name} | {case} | {steps} | {violation} |", flush=True)
            if names:
                print(output)
            if not found:
                missed.append(name)
    if missed:
        sys.exit(f"not noticed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
