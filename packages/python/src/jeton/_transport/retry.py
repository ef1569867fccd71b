"""The retry policy: which failures are retried, with what backoff, and the final error.

* A request that was never sent, or is reported as `not_executed`, had no effect.
* Broken connections, timeouts, overload, `UNAVAILABLE` and `CANCELLED` are retried with the same
  request ID. The outcome of such an attempt is unknown, unless the request was never sent or is
  reported as `not_executed`.
* A call that exceeds a family's rate limit for rotations is retried only if an earlier attempt had
  an unknown outcome.
* Other failures are final. `INTERNAL` makes the outcome unknown.

Once an attempt's outcome is unknown, later failed attempts cannot change that. Only a response
shows whether the operation took effect.

Backoff is exponential with jitter, and respects the cluster's retry delay. The first redirect to a
leader skips the backoff. Later redirects do not, because two nodes may point to each other.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

from jeton import errors
from jeton._transport.failure import (
    CallError,
    CallFailed,
    Code,
    ConnectionLost,
    Failure,
    PipelineFull,
    TimedOut,
)

REDIRECTS_MAX = 3
"""Maximum number of leader redirects per operation."""
_BACKOFF_INITIAL = 0.01
_BACKOFF_MAX = 0.2
_ATTEMPT_TIME_MIN = 0.05
"""After a failure from the cluster, the client retries only if this many seconds remain."""
_TRANSIENT_CODES = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)


def is_node_specific(error: CallError) -> bool:
    """Returns whether the request might succeed on another node."""
    if isinstance(error, CallFailed):
        return error.failure.code in _TRANSIENT_CODES
    return not isinstance(error, PipelineFull)


@dataclass(slots=True)
class RetryDecision:
    """The decision to retry."""

    backoff: float
    """Seconds to wait before the next attempt."""
    leader: str | None = None
    """The leader's address that the failed node reported, if any.

    The client has not yet checked this address against the member list.
    """


class Retry:
    """The retry state of one operation."""

    def __init__(self, is_write: bool, deadline: float, attempt_timeout: float) -> None:
        self._is_write = is_write
        self.deadline = deadline
        self._attempt_timeout = attempt_timeout
        self._attempts = 0
        self._timeouts = 0
        """The number of attempts that timed out."""
        self._attempt_deadline = deadline
        """The deadline of the current attempt."""
        self._redirects = 0
        self._has_reached_node = False
        self._is_outcome_unknown = False
        self._cluster_message = ""
        """The message of the cluster's latest failure."""
        self._previous_error = ""
        """The error message of the previous attempt."""

    def begin(self, now: float) -> float:
        """Starts an attempt, and returns its deadline.

        The attempt timeout doubles after each attempt that timed out. If it doubled after every
        failure, a few quick failures would let one unresponsive node use up the remaining time.
        """
        self._attempts += 1
        self._attempt_deadline = min(
            now + self._attempt_timeout * (1 << min(self._timeouts, 16)), self.deadline
        )
        return self._attempt_deadline

    def redirect(self, backoff: float) -> float:
        """Counts a redirect to the leader, and returns the seconds to wait before following it.

        The delay is 0 for a call's first redirect, and `backoff` for later redirects.
        """
        self._redirects += 1
        return backoff if self._redirects > 1 else 0.0

    def decide(self, error: CallError, now: float) -> RetryDecision:
        """Decides how to retry a failed attempt. Raises `errors.Error` if the failure is final."""
        # A node reports `DEADLINE_EXCEEDED` slightly before the attempt's deadline, so count that
        # failure as a timeout even if the deadline has not passed yet.
        is_late = isinstance(error, CallFailed) and error.failure.code == Code.DEADLINE_EXCEEDED
        # `TimedOut` counts even before the deadline, because timers can fire slightly early.
        self._timeouts += is_late or isinstance(error, TimedOut) or now >= self._attempt_deadline
        if isinstance(error, CallFailed):
            return self._decide_on_failure(error.failure, now)
        if isinstance(error, PipelineFull) and not self._is_outcome_unknown:
            raise errors.Overloaded(f"{error}: wait for some, or use another client")

        if isinstance(error, TimedOut):
            self._has_reached_node = True
        if isinstance(error, ConnectionLost) or (isinstance(error, TimedOut) and error.sent):
            self._mark_outcome_unknown()
        return self._back_off(0.0, str(error), now)

    def _decide_on_failure(self, failure: Failure, now: float) -> RetryDecision:
        self._has_reached_node = True
        is_transient = failure.code in _TRANSIENT_CODES
        is_rate_limited = failure.reason == "RATE_LIMITED"
        is_overloaded = failure.code == Code.RESOURCE_EXHAUSTED and not is_rate_limited
        if not failure.not_executed and (
            is_transient or is_overloaded or failure.code == Code.INTERNAL
        ):
            self._mark_outcome_unknown()
        if not (is_transient or is_overloaded or (is_rate_limited and self._is_outcome_unknown)):
            error = failure.error()
            # An earlier attempt may have taken effect, even though this one did not.
            error.outcome_known = not self._is_outcome_unknown
            raise error

        self._cluster_message = failure.message
        hint = (
            failure.metadata.get("leader")
            if is_transient and self._redirects < REDIRECTS_MAX
            else None
        )
        try:
            decision = self._back_off(failure.retry_after or 0.0, failure.message, now)
        except errors.Error:
            # No time remains for a backoff, so the call normally fails here. But if the node
            # redirects this call to the leader for the first time, follow the redirect, because a
            # first redirect needs no backoff.
            if not hint or self._redirects or now >= self.deadline:
                raise
            decision = RetryDecision(max(0.0, self.deadline - now))

        decision.leader = hint
        return decision

    def _back_off(self, at_least: float, reason: str, now: float) -> RetryDecision:
        jitter_max = _BACKOFF_INITIAL * (1 << min(max(self._attempts - 1, 0), 16))
        backoff = at_least + random.uniform(0, min(jitter_max, _BACKOFF_MAX))

        # If little time remains, report the cluster's last failure. Another attempt would probably
        # time out, and leave the outcome unknown.
        reserved_time = (
            _ATTEMPT_TIME_MIN if self._cluster_message and not self._is_outcome_unknown else 0.0
        )
        if now + backoff + reserved_time < self.deadline:
            self._previous_error = reason
            return RetryDecision(backoff)

        # Include an earlier attempt's error in the message. If the last attempt merely timed out,
        # the earlier error explains more.
        previous_error = self._cluster_message or self._previous_error
        if previous_error and previous_error != reason:
            reason = f"{reason}; before it: {previous_error}"
        raise self.final_error(reason)

    def final_error(self, reason: str) -> errors.Error:
        """Returns the error to raise when no further attempt is possible."""
        if not self._has_reached_node:
            return errors.Unavailable(f"no node can be reached: {reason}")
        tries = f"{self._attempts} attempt{'s' if self._attempts > 1 else ''}"
        outcome = (
            "whether it happened is unknown: repeat it, with the same request_id if it has one"
            if self._is_outcome_unknown
            else "it did not happen"
        )
        error = errors.DeadlineExceeded(f"the deadline passed after {tries} ({reason}); {outcome}")
        error.outcome_known = not self._is_outcome_unknown
        return error

    def _mark_outcome_unknown(self) -> None:
        self._has_reached_node = True
        self._is_outcome_unknown = self._is_outcome_unknown or self._is_write
