"""Runs a story with and without the extension, and checks its observations."""

import traceback
from collections.abc import Iterator
from pathlib import Path

from actors.site import Site
from actors.timing import at_once
from servers.stage import Stage

from .manual import PAGE
from .story import SIDES, Observation, Story


class Transcript:
    """What a story observed on one side."""

    def __init__(self, stage: Stage, story: Story, side: str) -> None:
        self.observations: dict[str, Observation] = {}
        self.faults: list[str] = []
        self.is_complete = False
        self._side = side
        own = story.name.replace("_", "-")
        site = Site(stage.shared[side] if story.shared_sides else stage.deployment(own))
        try:
            for observation in story.play(site):
                self._record(observation)
            self.is_complete = True
        except Exception as error:  # noqa: BLE001 - one story's failure must not end the others
            frames = traceback.extract_tb(error.__traceback__)
            ours = [it for it in frames if "/stories/" in it.filename]
            place = " > ".join(f"{Path(it.filename).name}:{it.lineno}" for it in ours)
            self._fault(f"stopped at {place}: {type(error).__name__}: {error}")
        if side == "jeton" and (errors := site.server_errors):
            self._fault(f"{len(errors)} responses with 5xx, first {errors[0]}")

    def _record(self, observation: Observation) -> None:
        name, value, expected = observation
        if name in self.observations:
            self._fault(f"two observations are named {name!r}")
        if expected and value != expected[self._side]:
            self._fault(f"{name}: {value!r}, expected {expected[self._side]!r}")
        self.observations[name] = observation

    def _fault(self, text: str) -> None:
        self.faults.append(f"{SIDES[self._side]}: {text}")


def compare(stock: Transcript, jeton: Transcript, is_listed: bool) -> Iterator[str]:
    if one_sided := stock.observations.keys() ^ jeton.observations.keys():
        yield f"observed on one side only: {sorted(one_sided)}"
        return
    has_intended_difference = False
    for name, alone, expected in stock.observations.values():
        with_jeton = jeton.observations[name].value
        if alone != with_jeton and not expected:
            yield f"{name}: {alone!r} with Keycloak alone, but {with_jeton!r} with Jeton"
        elif alone != with_jeton and expected["stock"] != expected["jeton"]:
            has_intended_difference = True
    if has_intended_difference and not is_listed:
        yield f"the sides differ, but the table in {PAGE} doesn't list this story"
    if is_listed and not has_intended_difference:
        yield f"the table in {PAGE} lists this story, but it shows no intended difference"


def faults_of(stage: Stage, story: Story, is_listed: bool) -> list[str]:
    sides = story.shared_sides or ["jeton"]
    transcripts = at_once(lambda side: Transcript(stage, story, side), sides)
    faults = [fault for transcript in transcripts for fault in transcript.faults]
    if story.kind == "compared" and all(it.is_complete for it in transcripts):
        faults += compare(*transcripts, is_listed)
    return faults
