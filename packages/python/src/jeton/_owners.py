"""Finds the user who owns a web session, and warns if the option `user` seems to be wrong."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from jeton.errors import InvalidRequest, mistyped

UserOption = bool | str | Callable[[Any], object]
"""The type of an adapter's option `user`, which says where a session holds its user's ID.

If the option is True, the adapter looks under the keys in `_USUAL_KEYS`. If it is a string, the
adapter looks under that key. If it is a function, the function receives the session's values, and
returns the user. If it is False, the adapter stores no owners.
"""

_USUAL_KEYS = ("user_id", "_user_id", "user")
_FRAMEWORK_KEYS = {"_flashes", "_fresh", "_permanent"}
"""Keys of Flask and Flask-Login that never identify a user."""
_OWNERLESS_SESSIONS_MAX = 100
"""An adapter logs a warning after this many new sessions, if no session has had an owner."""
_ADVICE = "Set the option `user` to the key of the user's ID, or to False if nobody logs in"


def subject_of(user: object) -> str:
    """Converts a user or their ID to a subject. None becomes "", but the number 0 is a valid ID.

    Raises `InvalidRequest` unless `user` is an ID, or has an `id` or a `sub`.
    """
    if user is None:
        return ""
    if isinstance(user, str | int | UUID) and not isinstance(user, bool):
        return str(user)
    for name in ("id", "sub"):
        found = user.get(name) if isinstance(user, Mapping) else getattr(user, name, None)
        if found is not None:
            return subject_of(found)
    raise mistyped("user", user, "a function as the option `user` that returns the user's ID")


class Owners:
    """Finds the owner of each session, in the way that the adapter's option `user` specifies."""

    def __init__(self, user: UserOption, advice: str = _ADVICE) -> None:
        if not isinstance(user, bool | str) and not callable(user):
            raise mistyped("user", user, "True, False, a key of the session or a function")
        self.keys = (user,) if isinstance(user, str) else _USUAL_KEYS
        """The session keys that hold the user's ID. Removing such a key logs the user out."""
        self.is_automatic = user is True or callable(user)
        """Whether the option `user` is True or a function.

        If the option names a session key instead, the adapter keeps the defaults of release 0.3.0.
        """
        self.are_named = user is not False
        """Whether the adapter sends users' IDs to the cluster as the owners of sessions."""
        self._user = user
        self._advice = advice
        self._has_seen_owner = False
        self._ownerless_sessions = 0
        self._has_warned = False

    def find(self, values: Mapping[str, Any]) -> str:
        """Returns the subject that owns a session with these values, or "" if there is none."""
        if self._user is False or not values:
            return ""
        if self._user is True:
            subjects = (subject_of(values.get(key)) for key in _USUAL_KEYS)
            owner = next((subject for subject in subjects if subject), "")
        elif isinstance(self._user, str):
            owner = _subject_or_text(values.get(self._user))
        else:
            owner = subject_of(self._user(values))
        self._has_seen_owner |= bool(owner)
        return owner

    def may_hide_login(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
        """Returns whether a request may have logged a user in under an unknown session key.

        Until the adapter has found an owner in some session, the option `user` may be wrong. During
        that time, any key that a request adds to its session could hold a user's ID.
        """
        new_keys = after.keys() - before.keys() - _FRAMEWORK_KEYS
        return self.is_automatic and not self._has_seen_owner and bool(new_keys)

    def check_ownerless(self, values: Mapping[str, Any], *, is_new: bool) -> bool:
        """Returns whether a session without an owner is anonymous.

        Logs a warning if the session may belong to a user whom the option `user` fails to find.
        """
        if self._user is False:
            return False
        if users := usual_users(values):
            self._warn(f"a session has no owner, although it has the key {next(iter(users))!r}")
            return False

        if is_new:
            self._ownerless_sessions += 1
        if self._has_seen_owner or self._ownerless_sessions < _OWNERLESS_SESSIONS_MAX:
            return True
        self._warn(f"none of {_OWNERLESS_SESSIONS_MAX} new sessions has had an owner")
        return False

    def _warn(self, problem: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logging.getLogger("jeton").warning(
                "%s. A logout of the user can't end such a session. %s", problem, self._advice
            )


def usual_users(values: Mapping[str, Any]) -> dict[str, str]:
    """Returns the user IDs that a session holds under the keys in `_USUAL_KEYS`, by key."""
    users = {key: _subject_or_text(values.get(key)) for key in _USUAL_KEYS}
    return {key: user for key, user in users.items() if user}


def _subject_or_text(user: object) -> str:
    """Like `subject_of`, but converts an unsupported value with `str` instead of raising.

    This keeps compatibility with release 0.3.0, which accepted any value as a user's ID.
    """
    try:
        return subject_of(user)
    except InvalidRequest:
        return str(user)
