"""Takes all deployments of a platform through the steps, side by side, and prints the table."""

import dataclasses
import logging
import time
import typing
from operator import methodcaller

from deployment import Deployment
from processes import require, side_by_side

# While a deployment should serve, a longer pause is a failure. The limit leaves room for an
# election after a node timeout of 15 s, and for a DNS that keeps old answers for 30 s.
LONGEST_PAUSE_S = 60


@dataclasses.dataclass
class Step:
    title: str
    # It is called with each subject.
    action: typing.Callable
    subjects: list
    # The subjects may lose writes, unless they are lossless.
    crashes: bool = False
    # The subjects may pause for any time.
    stops: bool = False


def steps_of(platform):
    changed = [each for each in platform.deployments if each.name != "neighbor"]
    replicated = [each for each in changed if each.shape.kind != "single"]
    return [
        Step("form", Deployment.form, platform.deployments),
        Step("grow", Deployment.grow, replicated),
        Step("apply again", Deployment.apply_again, changed),
        Step("shrink", methodcaller("shrink"), replicated),
        Step("update the image", Deployment.update_image, changed),
        Step("change password and secret", methodcaller("change_password_and_secret"), replicated),
        *platform.machine_steps(changed),
        Step("lose a primary's volume", Deployment.lose_volume, replicated, crashes=True),
        Step("stop all, start again", Deployment.stop_and_start, changed, stops=True),
        Step("grow on the old volumes", Deployment.grow, replicated),
        *platform.own_steps(replicated),
    ]


def print_row(title, seconds, cells):
    print(f"| {title:<26} | {seconds:>5} |", *(f"{cell:>15} |" for cell in cells), flush=True)


def take(step, deployments):
    logging.info("=== %s", step.title)
    began, results = time.monotonic(), dict.fromkeys(deployments)
    side_by_side(step.action, step.subjects)
    side_by_side(lambda each: results.update({each: each.check()}), deployments)
    cells = ["{pause_s:.1f} s, {lost} lost".format(**result) for result in results.values()]
    print_row(step.title, f"{time.monotonic() - began:.0f} s", cells)
    for each, result in results.items():
        may_lose = step.crashes and each in step.subjects and not each.shape.lossless
        may_pause = step.stops and each in step.subjects
        require(may_lose or not result["lost"], f"{each.name} has lost acknowledged writes")
        require(may_pause or result["pause_s"] < LONGEST_PAUSE_S, f"{each.name} paused too long")
        require(not result["foreign"], f"{each.name} has the keys {result['foreign']}")


def test(platform):
    deployments = platform.deployments
    try:
        print("Each cell has the client's longest pause, and its lost acknowledged writes.\n")
        print_row("step", "time", [each.name for each in deployments])
        print_row("---", "---:", ["---:"] * len(deployments))
        for step in steps_of(platform):
            take(step, deployments)
        print_row("acknowledged writes", "", [each.tell("writes") for each in deployments])
    except BaseException:
        side_by_side(Deployment.save_logs, deployments)
        raise
