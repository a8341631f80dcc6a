"""Takes the rules of a state machine out one by one, and runs its search for each.

A mutation is a name, the bounds of the search, and changes. Each change is a file, an expression, and
its replacement. If the expression alone is ambiguous, it stands in «» between its neighbors.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

SWITCH = """
fn is_mutant(name: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("MUTATION").unwrap()) == name
}
"""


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


def serde_options():
    """Builds the library serde with cargo, and returns the options with which rustc finds it."""
    command = "cargo build --package serde --message-format json".split()
    output = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    files = [Path(file) for line in output.splitlines()
             for file in json.loads(line).get("filenames", [])]
    library = next(file for file in files if re.fullmatch(r"libserde(-\w+)?\.rlib", file.name))
    dependencies = next(file.parent for file in files if file.parent.name == "deps")
    return ["--extern", f"serde={library}", "-L", f"dependency={dependencies}"]


def compile_search(copy, module, tests, mutations):
    """Builds one program with all mutations. The variable MUTATION chooses one of them."""
    for part in "src/base", module, "tests/models":
        shutil.copytree(ROOT / part, copy / part)
    for path in (copy / module).iterdir():
        changes = [(name, place, new) for name, _, *changes in mutations
                   for file, place, new in changes if file == path.name]
        path.write_text(add_switches(path.read_text(), changes))
    main_file = copy / tests / "main.rs"
    main_file.write_text(main_file.read_text() + SWITCH)
    options = "--edition 2024 --test -O -C codegen-units=1 -A warnings".split() + serde_options()
    subprocess.run(["rustc", *options, "-o", copy / "search", main_file], check=True)


def main(module, tests, mutations):
    """`module` is the folder under test. `tests` is the folder of the search."""
    names, missed = sys.argv[1:], []
    with tempfile.TemporaryDirectory() as folder:
        compile_search(Path(folder), module, tests, mutations)
        print("| mutation | bounds | steps | violation |\n|---|---|---|---|")
        for name, bounds, *_ in mutations:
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
