"""What may be repeated, when, and which error to return in the end.

| what came | again? | may it have happened? |
|---|---|---|
| never sent, or the cluster reports `not_executed` | yes | no |
| connection broke, or the attempt's time is over | yes, under the same name | yes |
| `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED` | the same | yes |
| the family's rotation limit | after an attempt that may have happened | – |
| one of these, and it names a leader | at once, there | the same |
| anything else | no | as before; yes if it is `INTERNAL` |

Once an attempt may have happened, no later failure takes that back: only an answer settles it.

Pauses are random below a bound that doubles, so that many clients of one failed node don't return
together. A pause that the cluster names is kept. It is meant for retries at the same node, so the
first call to a leader that a failure names has none; before further ones there is one, since two
nodes may name each other.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

from jeton import errors
from jeton._transport.failure import CallError, Code, Failed, Failure, Full, Lost, TimedOut

HOPS_MAX = 3
"""How often one operation goes where a failure pointed."""
_PAUSE_FIRST = 0.01
_PAUSE_MAX = 0.2
_LAST_TRY = 0.05
"""What an attempt needs at least, if the cluster has answered one before it."""
_PASSING = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)


def is_local(error: CallError) -> bool:
    """Whether another node may do better."""
    if isinstance(error, Failed):
        return error.failure.code in _PASSING
    return not isinstance(error, Full)


@dataclass(slots=True)
class Again:
    """Try again."""

    pause: float
    """Seconds to wait first."""
    leader: str | None = None
    """The leader's address in the failure: call it if that is allowed."""


class Retry:
    """The attempts at one operation so far."""

    def __init__(self, named: bool, deadline: float, pace: float) -> None:
        self._named = named
        self.deadline = deadline
        self._pace = pace
        self._attempts = 0
        self._timeouts = 0
        """Attempts that took all their time."""
        self._end = deadline
        """When the latest attempt has to end."""
        self._hops = 0
        self._reached = False
        self._unknown = False
        self._said = ""
        """The cluster's last answer."""
        self._before = ""
        """What the attempt before ended with."""

    def begin(self, now: float) -> float:
        """Begins an attempt; returns when it ends.

        Only after attempts that took all their time it gets more: after quick failures a silent
        node must not get the time in which another one would answer.
        """
        self._attempts += 1
        self._end = min(now + self._pace * (1 << min(self._timeouts, 16)), self.deadline)
        return self._end

    def hop(self, pause: float) -> float:
        """The next attempt goes where the failure pointed. Returns the pause before it."""
        self._hops += 1
        return pause if self._hops > 1 else 0.0

    def judge(self, error: CallError, now: float) -> Again:
        """What to do after an attempt that ended `now`.

        Raises `errors.Error` if it is over.
        """
        # A node reports that the time is over a little before the attempt has to end.
        is_late = isinstance(error, Failed) and error.failure.code == Code.DEADLINE_EXCEEDED
        # Timers may be early, too.
        self._timeouts += is_late or isinstance(error, TimedOut) or now >= self._end
        if isinstance(error, Failed):
            return self._judge_failure(error.failure, now)
        if isinstance(error, Full) and not self._unknown:
            raise errors.Overloaded(f"{error}: wait for some, or use another client")
        if isinstance(error, TimedOut):
            self._reached = True
        if isinstance(error, Lost) or (isinstance(error, TimedOut) and error.sent):
            self._may_have_happened()
        return self._again(0.0, str(error), now)

    def _judge_failure(self, failure: Failure, now: float) -> Again:
        self._reached = True
        is_passing = failure.code in _PASSING
        is_limit = failure.reason == "RATE_LIMITED"
        is_load = failure.code == Code.RESOURCE_EXHAUSTED and not is_limit
        if not failure.not_executed and (is_passing or is_load or failure.code == Code.INTERNAL):
            self._may_have_happened()
        if not (is_passing or is_load or (is_limit and self._unknown)):
            error = failure.error()
            # What an earlier attempt did is not known: a plain "nothing happened" would lie.
            error.outcome_known = not self._unknown
            raise error
        self._said = failure.message
        hint = failure.metadata.get("leader") if is_passing and self._hops < HOPS_MAX else None
        try:
            again = self._again(failure.retry_after or 0.0, failure.message, now)
        except errors.Error:
            # There is no time for the pause, but the way to a leader has none.
            if not hint or self._hops or now >= self.deadline:
                raise
            again = Again(max(0.0, self.deadline - now))
        again.leader = hint
        return again

    def _again(self, at_least: float, why: str, now: float) -> Again:
        bound = _PAUSE_FIRST * (1 << min(max(self._attempts - 1, 0), 16))
        pause = at_least + random.uniform(0, min(bound, _PAUSE_MAX))
        # The cluster's answer is worth more than a last attempt without time.
        spare = _LAST_TRY if self._said and not self._unknown else 0.0
        if now + pause + spare < self.deadline:
            self._before = why
            return Again(pause)
        # A last attempt that was too short for an answer hides none that came before.
        before = self._said or self._before
        if before and before != why:
            why = f"{why}; before it: {before}"
        raise self.over(why)

    def over(self, why: str) -> errors.Error:
        """The caller's error if there is no further attempt."""
        if not self._reached:
            return errors.Unavailable(f"no node can be reached: {why}")
        tries = f"{self._attempts} attempt{'s' if self._attempts > 1 else ''}"
        outcome = (
            "whether it happened is unknown: repeat it, with the same request_id if it has one"
            if self._unknown
            else "it did not happen"
        )
        error = errors.DeadlineExceeded(f"the deadline passed after {tries} ({why}); {outcome}")
        error.outcome_known = not self._unknown
        return error

    def _may_have_happened(self) -> None:
        self._reached = True
        self._unknown = self._unknown or self._named
