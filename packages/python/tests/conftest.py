from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import pytest
from faces import AsyncFace, BlockingFace, Face
from nodes import Cluster, cluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="leave out most tests on real nodes")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "always: runs with --quick, too, though it needs real nodes")


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails the run if CI is set and a test was skipped, as for a framework that is missing."""
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("CI") and reporter and reporter.stats.get("skipped"):
        reporter.write_line("\nCI is set, so no test may be skipped", red=True)
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--quick"):
        real = {"nodes", "mortal_nodes", "guarded_nodes", "endpoint"}
        slow = [
            item
            for item in items
            if real & set(getattr(item, "fixturenames", ()))
            and not item.get_closest_marker("always")
        ]
        config.hook.pytest_deselected(items=slow)
        items[:] = [item for item in items if item not in slow]


@pytest.fixture
def rounds(pytestconfig: pytest.Config) -> Callable[[int, int], int]:
    """How often a race is tried: less with --quick. JETON_ROUNDS overrides both numbers."""

    def chosen(many: int, few: int) -> int:
        usual = few if pytestconfig.getoption("--quick") else many
        return int(os.environ.get("JETON_ROUNDS", usual))

    return chosen


@pytest.fixture(params=[AsyncFace, BlockingFace], ids=["asyncio", "threads"])
def face(request: pytest.FixtureRequest) -> Face:
    made: Face = request.param()
    return made


@pytest.fixture(scope="session")
def nodes() -> Iterator[Cluster]:
    """Three real nodes. A test that kills one starts it again."""
    with cluster(3) as made:
        yield made


@pytest.fixture
def mortal_nodes() -> Iterator[Cluster]:
    """Three real nodes of a test's own."""
    with cluster(3) as made:
        yield made
