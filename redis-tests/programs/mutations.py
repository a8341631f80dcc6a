"""Disables the rules of a state machine one at a time, and runs its model checker for each.

A mutation consists of a name, the bounds for the model checker, and one or more changes. Each
change is a file, an expression and its replacement. If the expression alone is ambiguous, put it in
«» and surround it with enough of the neighboring text.

With --check, a script only verifies that each pattern occurs exactly once, and compiles nothing.
Running `mutations.py --check` does that for all scripts.
"""

import functools
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Cargo cannot tell a copy from the project. With a common target directory, the project's next
# build would reuse the mutated crates.
WORK = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "mutations"

LONG_TESTS = "--config .cargo/long-tests.toml --features long-tests"
SIMULATOR = f"{LONG_TESTS} --test simulator"
MODELS = f"{LONG_TESTS} --test models"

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
    copy = WORK / "source"
    shutil.rmtree(copy, ignore_errors=True)
    # New modification times keep Cargo from reusing the mutations of another script.
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns("target", ".git"),
                    copy_function=shutil.copy)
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

    # The model checker itself has to notice a mutation, so no debug assertion may come first.
    options = "--release -p redis-rust-consensus --features long-tests --test models".split()
    options += ["--config", "profile.release.package.redis-rust-consensus.opt-level=3"]
    return build_tests(copy, options)


def build_tests(copy, options):
    """Builds the one test program that the options of `cargo test` select, and returns its path."""
    command = ["cargo", "test", "--no-run", *options]
    command += ["--message-format=json-render-diagnostics", "--target-dir", WORK / "target"]
    output = subprocess.run(command, cwd=copy, stdout=subprocess.PIPE, text=True, check=True).stdout
    messages = map(json.loads, output.splitlines())
    return next(message["executable"] for message in messages
                if message.get("executable") and message["profile"]["test"])


def patch(project, mutations):
    """Edits a copy of the project so that the variable MUTATION chooses the missing rule."""
    changes_by_file = {}
    for name, _, *changes in mutations:
        for file, place, new in changes:
            changes_by_file.setdefault(file, []).append((name, place, new))

    for file, changes in changes_by_file.items():
        path = project / "src" / file
        path.write_text("#![allow(unused_parens)]\n" + add_switches(path.read_text(), changes))
    for crate in {file.split("/")[0] for file in changes_by_file}:
        with open(project / "src" / crate / "lib.rs", "a") as library:
            library.write(SWITCH)


def find_failure(program_of, mutation, run):
    """Returns why a run fails, or None if it passes."""
    program, name, variables = run
    env = dict(os.environ, MUTATION=mutation, **variables)
    result = subprocess.run([program_of(program), name], env=env, cwd=ROOT, capture_output=True)
    if b"running 0 tests" in result.stdout:
        sys.exit(f"no test matches {name}")
    if result.returncode == 0:
        return None

    output = result.stdout.decode(errors="replace")
    for pattern in [r"(violation after .*)", r"acknowledged:\n *(.*)", r"panicked at .*\n(.*)"]:
        if found := re.search(pattern, output):
            return found[1][:100]
    return f"exit code {result.returncode}"


def try_mutations(program_of, mutations):
    """Prints a line for each mutation, and returns the names of those that nothing has noticed."""
    missed = []
    for name, runs, *_ in mutations:
        for run in runs:
            failure = find_failure(program_of, name, run)
            if failure and not find_failure(program_of, "none", run):
                print(f"{name}: {run[1]} {run[2] or ''}: {failure}", flush=True)
                break
        else:
            missed.append(name)
    return missed


def choose(title, directory, mutations):
    """Checks the patterns, and returns the mutations that the command line names, or else all."""
    names = sys.argv[1:]
    check_patterns(directory, mutations)
    if names == ["--check"]:
        print(f"{title}: all {len(mutations)} mutations apply")
        sys.exit()

    if unknown := set(names) - {name for name, *_ in mutations}:
        sys.exit(f"no such mutation: {', '.join(unknown)}")
    return [mutation for mutation in mutations if not names or mutation[0] in names]


def run_with_tests(title, mutations):
    """For mutations anywhere in src. In place of bounds, each has a list of runs, of which one must
    fail. A run consists of the options of `cargo test`, a filter and environment variables."""
    chosen = choose(title, ROOT / "src", mutations)
    copy = copy_project()
    patch(copy, chosen)

    program_of = functools.cache(lambda program: build_tests(copy, program.split()))
    if missed := try_mutations(program_of, chosen):
        sys.exit(f"not noticed: {', '.join(missed)}")


def main(module, model, mutations):
    """`module` is the consensus module under test, and `model` is its model checker."""
    chosen = choose(module, ROOT / "src/consensus" / module, mutations)
    checker = compile_checker(module, mutations)
    missed = []
    print("| mutation | bounds | steps | violation |\n|---|---|---|---|")
    for name, bounds, *_ in chosen:
        env = dict(os.environ, MUTATION=name, BOUNDS=bounds)
        command = [checker, f"{model}::chosen_bounds"]
        output = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True).stdout
        found = re.search(r"violation after (\d+) steps: (.*)", output)
        steps, violation = found.groups() if found else ("", "NONE")
        print(f"| {name} | {bounds} | {steps} | {violation} |", flush=True)
        if sys.argv[1:]:
            print(output)
        if not found:
            missed.append(name)
    if missed:
        sys.exit(f"not noticed: {', '.join(missed)}")


if __name__ == "__main__":
    if sys.argv[1:] != ["--check"]:
        sys.exit("usage: mutations.py --check")
    for script in sorted(Path(__file__).parent.glob("*_mutations.py")):
        if subprocess.run([sys.executable, script, "--check"]).returncode != 0:
            sys.exit(1)
