"""How the Python programs report their progress. See redis-tests/faults/scenarios/applications.rs."""

import os
import time


def note(file, number):
    with open(file, "a") as out:
        print(number, file=out)


def job(name, number):
    note(f"{name}.begun", number)
    while os.path.exists("hold"):
        time.sleep(0.05)
    note(f"{name}.done", number)
