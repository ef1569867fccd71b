import pytest
from person import Person
from registered import Api, Endpoints, Notes

from deployment import deployment, free_port


@pytest.fixture(scope="session")
def system():
    with deployment(free_port()) as made:
        yield made


@pytest.fixture(scope="session")
def endpoints(system):
    return Endpoints(system.issuer)


@pytest.fixture(scope="session")
def api(endpoints):
    return Api(endpoints)


@pytest.fixture(scope="session")
def alice(system):
    return Person(system.issuer, "alice")


@pytest.fixture(scope="session")
def log_in(endpoints):
    """Returns a function that logs a user in to the Notes client."""

    def run(person):
        notes = Notes(endpoints)
        notes.redeem(person.decide(notes.address)[0])
        return notes

    return run


@pytest.fixture(scope="session", autouse=True)
def stolen(log_in, alice):
    """Provides a user's tokens, and a spent token that the last test replays."""
    notes = log_in(alice)
    first = notes.token["refresh_token"]
    notes.refresh_token()
    notes.refresh_token()
    return notes, first
