"""Decides which stories run concurrently, and prints their results."""

import threading
import time

from actors.timing import at_once
from servers.stage import Stage

from .judge import faults_of
from .story import Story


def start_shared_servers(stage: Stage, stories: list[Story]) -> None:
    def start(side: str) -> None:
        stage.share(side, max(it.servers for it in stories if side in it.shared_sides))

    if sides := {side for story in stories for side in story.shared_sides}:
        at_once(start, list(sides))


def run(stage: Stage, stories: list[Story], listed: set[str]) -> int:
    """Returns how many stories passed."""
    passed = []

    def play(lane: list[Story]) -> None:
        for story in lane:
            began = time.monotonic()
            faults = faults_of(stage, story, story.name in listed)
            title = (
                f"{'FAIL' if faults else 'ok':4} {story.name} ({time.monotonic() - began:.0f} s)"
            )
            print("\n       ".join([title, *faults]) + "\n", end="", flush=True)
            if not faults:
                passed.append(story)

    busy = [it for it in stories if not it.waits and not it.disrupts]
    lanes = [[it] for it in stories if it.waits]
    lanes += [[it for it in busy if it.shared_sides], [it for it in busy if not it.shared_sides]]
    threads = [threading.Thread(target=play, args=[lane], daemon=True) for lane in lanes]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for story in stories:
        if story.disrupts:
            play([story])
            stage.nodes.recover()
    return len(passed)
