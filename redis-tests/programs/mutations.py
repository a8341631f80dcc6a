"""Disables the rules of a state machine one at a time, and runs its model checker for each.

A mutation consists of a name, the bounds for the model checker, and one or more changes. Each
change is a file, an expression and its replacement. If the expression alone is ambiguous, put it in
«» and surround it with enough of the neighboring text.

With --check, a script only verifies that each pattern occurs exactly once, and compiles nothing.
Running `mutations.py --check` does that for the shard protocol, the slot map and the change feed.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

SWITCH = """
fn is_mutant(name: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("MUTATION").unwrap()) == name
}
"""


def split_pattern(pattern):
    """Returns the text before the expression, the expression, and the text after it."""
    return re.split("[«»]", pattern) if "«" in pattern else ("", pattern, "")


def add_switches(text, changes):
    """Returns the text of a file, in which each expression depends on the chosen mutation."""
    edits = []
    for name, place, new in changes:
        before, old, after = split_pattern(place)
        if text.count(before + old + after) != 1:
            sys.exit(f"{name} needs this text once: {place}")
        start = text.index(before + old + after) + len(before)
        edits.append((start, -len(old), f'(if crate::is_mutant("{name}") {{ {new} }} else {{ '))
        edits.append((start + len(old), -len(text), " })"))
    for at, _, addition in sorted(edits, reverse=True):
        text = text[:at] + addition + text[at:]
    return text


def copy_project():
    """Returns the directory of a fresh copy of the project, to which switches can be added."""
    copy = ROOT / "target/mutations"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns("target", ".git", ".cargo"))
    return copy


def check_patterns(directory, mutations):
    """Exits with an error unless each pattern occurs exactly once in its file."""
    errors = []
    for name, _, *changes in mutations:
        for file, pattern, _ in changes:
            path = directory / file
            count = path.read_text().count("".join(split_pattern(pattern)))
            if count != 1:
                errors.append(f"{name}: {file} has this text {count} times: {pattern!r}")
    if errors:
        sys.exit("\n".join(errors))


def compile_checker(module, mutations):
    """Builds one test program with all mutations, and returns its path. The variable MUTATION
    chooses one of them."""
    copy = copy_project()
    for path in (copy / "src/consensus" / module).iterdir():
        changes = [(name, place, new) for name, _, *changes in mutations
                   for file, place, new in changes if file == path.name]
        path.write_text(add_switches(path.read_text(), changes))
    with open(copy / "src/consensus/lib.rs", "a") as library:
        library.write(SWITCH)

    options = "--release -p redis-rust-consensus --test models".split()
    options += ["--config", "profile.release.package.redis-rust-consensus.opt-level=3"]
    return build_tests(copy, options)


def build_tests(copy, options):
    """Builds the one test program that the options of `cargo test` select, and returns its path."""
    command = ["cargo", "test", "--no-run", *options]
    command += ["--message-format=json-render-diagnostics", "--target-dir", ROOT / "target"]
    output = subprocess.run(command, cwd=copy, stdout=subprocess.PIPE, text=True, check=True).stdout
    messages = map(json.loads, output.splitlines())
    return next(message["executable"] for message in messages
                if message.get("executable") and message["profile"]["test"])


def main(module, model, mutations):
    """`module` is the consensus module under test, and `model` is its model checker."""
    names = sys.argv[1:]
    check_patterns(ROOT / "src/consensus" / module, mutations)
    if names == ["--check"]:
        print(f"{module}: all {len(mutations)} mutations apply")
        return

    checker = compile_checker(module, mutations)
    missed = []
    print("| mutation | bounds | steps | violation |\n|---|---|---|---|")
    for name, bounds, *_ in mutations:
        if names and name not in names:
            continue
        env = dict(os.environ, MUTATION=name, BOUNDS=bounds)
        command = [checker, f"{model}::chosen_bounds"]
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
    if sys.argv[1:] != ["--check"]:
        sys.exit("usage: mutations.py --check")
    for script in ["shard_mutations.py", "slot_mutations.py", "feed_mutations.py"]:
        command = [sys.executable, Path(__file__).with_name(script), "--check"]
        if subprocess.run(command).returncode != 0:
            sys.exit(1)
