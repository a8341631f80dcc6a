"""Runs commands, and waits for conditions."""

import logging
import pathlib
import queue
import shlex
import subprocess
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
DOCKER_FILES = HERE.parents[1] / ".docker"
# The time for one command or one wait. It is long enough for a rolling update on a busy machine.
LIMIT_S = 420
# The kernel kills a command with this prefix when its parent ends, even after SIGKILL.
MORTAL = ["setpriv", "--pdeathsig", "KILL"]


class Failure(Exception):
    """A command or a check has failed."""


def require(condition, message):
    if not condition:
        raise Failure(message)


def run(*command, text="", check=True):
    """Runs a command with `text` as its input, and returns its output."""
    words = [str(word) for word in command]
    line = shlex.join(words)
    logging.info("%s", line)
    try:
        done = subprocess.run(MORTAL + words, input=text, capture_output=True, text=True,
                              timeout=LIMIT_S)
    except subprocess.TimeoutExpired as late:
        raise Failure(f"not within {LIMIT_S} s: {line}\n{late.stdout}\n{late.stderr}") from None
    require(done.returncode == 0 or not check, f"{line}\n{done.stdout}{done.stderr}")
    return done.stdout


def start(log, *command):
    """Starts a command that appends its output to the file `log`. It ends with this thread."""
    with open(log, "a") as output:
        return subprocess.Popen([*MORTAL, *command], stdin=subprocess.DEVNULL,
                                stdout=output, stderr=output)


def retry(function, *arguments):
    """Calls a function until it raises no `Failure`, and returns its result."""
    until, break_s = time.monotonic() + LIMIT_S, 0.25
    while True:
        try:
            return function(*arguments)
        except Failure as failure:
            logging.info("waiting: %s", failure)
            require(time.monotonic() < until, f"still after {LIMIT_S} s: {failure}")
        time.sleep(break_s)
        break_s = min(2 * break_s, 3)


def side_by_side(function, items):
    """Calls a function with each item in a thread. Raises the first error without waiting."""
    errors = queue.Queue()

    def call(item):
        try:
            function(item)
            errors.put(None)
        except Exception as error:
            errors.put(error)

    for item in items:
        threading.Thread(target=call, args=[item], daemon=True).start()
    for _ in items:
        if error := errors.get():
            raise error
