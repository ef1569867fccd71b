from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import pytest
from harnesses import AsyncHarness, BlockingHarness, Harness
from nodes import Cluster, cluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="leave out most tests on real nodes")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "always: runs with --quick, too, though it needs real nodes")


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails the run in CI if any test was skipped, such as for a missing framework."""
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("CI") and reporter and reporter.stats.get("skipped"):
        reporter.write_line("\nCI is set, so no test may be skipped", red=True)
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--quick"):
        real = {"nodes", "private_nodes", "guarded_nodes", "endpoint"}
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
    """Returns a function that selects the number of rounds of a race test.

    The function returns `few` with --quick, and otherwise `many`. The environment variable
    JETON_ROUNDS overrides both.
    """

    def chosen(many: int, few: int) -> int:
        usual = few if pytestconfig.getoption("--quick") else many
        return int(os.environ.get("JETON_ROUNDS", usual))

    return chosen


@pytest.fixture(params=[AsyncHarness, BlockingHarness], ids=["asyncio", "threads"])
def harness(request: pytest.FixtureRequest) -> Harness:
    created: Harness = request.param()
    return created


@pytest.fixture(scope="session")
def nodes() -> Iterator[Cluster]:
    """A shared three-node cluster. A test that kills a node must restart it."""
    with cluster(3) as created:
        yield created


@pytest.fixture
def private_nodes() -> Iterator[Cluster]:
    """A three-node cluster for a single test."""
    with cluster(3) as created:
        yield created
