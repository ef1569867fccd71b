"""Example users. A real server loads them from a database or a directory."""

import hmac
from dataclasses import dataclass, field
from hashlib import scrypt


@dataclass(frozen=True)
class User:
    """A user with a password."""

    id: str
    salt: str = field(repr=False)
    password_hash: str = field(repr=False)


def hash_password(password: str, salt: str) -> str:
    """Hashes a password with a deliberately slow function, to resist offline guessing."""
    return scrypt(password.encode(), salt=bytes.fromhex(salt), n=2**14, r=8, p=1).hex()


def authenticate(name: str, password: str) -> User | None:
    """Returns the user, or None if the name or the password is wrong."""
    user = USERS.get(name)
    # An unknown name takes as long as a wrong password, which prevents user enumeration.
    known = user or _NOBODY
    is_right = hmac.compare_digest(hash_password(password, known.salt), known.password_hash)
    return user if is_right else None


_NOBODY = User("", "00" * 16, "")
# The passwords are "wonderland" and "builder".
USERS = {
    user.id: user
    for user in (
        User(
            "alice",
            "fabd96365747c6637024987d9e36c87d",
            "dde2caf199861d3afcd170a10f35c4761fc7055d57003c2a459eb9ce64af1eba"
            "64fa60cb5a73af533badede0cf88858bf61c09e1a509e4379e1e141fb4a1d22f",
        ),
        User(
            "bob",
            "85b0d7bded83b26883802a36b165da32",
            "8a0dfdc69d5c8e38fe8095e2c0421ef5fa4b351e995f0ebb4d6d2081fe583ae9"
            "cf74933b7d7ec68c2cee58b2969cb8b65cbd833a647ade6a2e6385f7391b0160",
        ),
    )
}
