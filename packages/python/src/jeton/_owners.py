"""Finds the user who owns a web session, and warns if the adapter looks in the wrong place."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from jeton.errors import InvalidRequest, mistyped

UserOption = bool | str | Callable[[Any], object]
"""The type of an adapter's option `user`, which says where a session holds its user's ID.

True searches `_USUAL_KEYS`, and False stores no owners. A string names one session key. A function
receives the session's values, and returns the user.
"""

_USUAL_KEYS = ("user_id", "_user_id", "user")
_FRAMEWORK_KEYS = {"_flashes", "_fresh", "_permanent"}
"""Keys of Flask and Flask-Login that never identify a user."""
_OWNERLESS_SESSIONS_MAX = 100
"""The number of new sessions after which an adapter warns if none has had an owner."""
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
        """The keys whose removal logs the user out."""
        self.is_automatic = user is True or callable(user)
        """Whether the option `user` is True or a function.

        If the option names a session key instead, the adapter keeps the defaults of release 0.3.0.
        """
        self.are_named = user is not False
        """Whether the cluster learns the users' IDs."""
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

        Any added key is suspect until the adapter has found an owner in some session, because the
        option `user` may point to the wrong place.
        """
        new_keys = after.keys() - before.keys() - _FRAMEWORK_KEYS
        return self.is_automatic and not self._has_seen_owner and bool(new_keys)

    def check_ownerless(self, values: Mapping[str, Any], *, is_new: bool) -> bool:
        """Returns whether a session without an owner is anonymous, and warns if it may not be."""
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
    """Returns the user ID under each of `_USUAL_KEYS` for which the session has one."""
    users = {key: _subject_or_text(values.get(key)) for key in _USUAL_KEYS}
    return {key: user for key, user in users.items() if user}


def _subject_or_text(user: object) -> str:
    """Converts any value to a subject, because release 0.3.0 accepted any value under a key."""
    try:
        return subject_of(user)
    except InvalidRequest:
        return str(user)
