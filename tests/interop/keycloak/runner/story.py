"""A story is a generator that gets a `Site`, and yields what it observes there."""

import importlib
import pkgutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import stories
from actors.site import Site

SIDES = {"stock": "Keycloak alone", "jeton": "with Jeton"}


class Observation(NamedTuple):
    name: str
    value: object
    # The expected value for each side. If there is none, the sides only have to agree.
    expected: dict[str, object]


def note(name: str, value: object) -> Observation:
    """Returns an observation whose expected value is the result on stock Keycloak."""
    return Observation(name, value, {})


def expect(name: str, value: object, expected: object) -> Observation:
    return Observation(name, value, dict.fromkeys(SIDES, expected))


def differs(name: str, value: object, *, alone: object, with_jeton: object) -> Observation:
    """An intended difference, whose story the manual must list."""
    return Observation(name, value, {"stock": alone, "jeton": with_jeton})


@dataclass
class Story:
    play: Callable[[Site], Iterator[Observation]]
    # The story is part of --quick, so its result must not depend on the machine's speed.
    quick: bool = False
    # The story waits for timeouts or many responses, so it runs concurrently with all others.
    waits: bool = False
    # The story stops nodes or changes the tenant, so it runs alone.
    disrupts: bool = False
    servers: int = 1

    @property
    def name(self) -> str:
        return self.play.__name__

    @property
    def kind(self) -> str:
        """The story's folder."""
        return self.play.__module__.split(".")[1]

    @property
    def shared_sides(self) -> list[str]:
        return {"compared": list(SIDES), "with_jeton": ["jeton"], "procedures": []}[self.kind]


def story(**traits: int) -> Callable[[Callable], Story]:
    return lambda play: Story(play, **traits)


def all_stories() -> dict[str, Story]:
    found: dict[str, Story] = {}
    for module in pkgutil.walk_packages(stories.__path__, "stories."):
        for value in vars(importlib.import_module(module.name)).values():
            if isinstance(value, Story) and found.setdefault(value.name, value) is not value:
                raise SystemExit(f"two stories are named {value.name}")
    return found
