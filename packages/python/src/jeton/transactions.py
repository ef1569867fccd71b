"""Several operations at one position: all of them take effect, or none does."""

from __future__ import annotations

from collections.abc import Coroutine, Generator, Sequence
from dataclasses import dataclass
from inspect import getcoroutinelocals
from typing import TYPE_CHECKING, Any

from jeton._operations.asker import Asker, Key, given, key_digest
from jeton._operations.families import Families
from jeton._operations.records import Records
from jeton._operations.revocations import Revocations
from jeton._operations.sessions import Sessions
from jeton._wire import messages as m
from jeton._wire.codec import Message, Operation, Q, R
from jeton.errors import ProtocolError, invalid
from jeton.locks import Lease
from jeton.model import Refusal, Seconds, Superseded, family_id, listed
from jeton.model import Stopped as Stopped
from jeton.tokens import OpaqueToken

if TYPE_CHECKING:
    from jeton.tenant import Tenant

Step = Coroutine[Any, Any, Any]
"""An operation of a transaction, as `Tenant.step` makes it."""
_PARTS = frozenset(m.TransactOperation.__slots__)


class When:
    """Something that must hold, checked before anything is changed."""

    def __init__(self, message: m.Comparison) -> None:
        self._message = message

    @classmethod
    def record_exists(cls, kind: str, key: Key) -> When:
        """A read shows the record: a consumed one, too."""
        return cls(m.Comparison(record_exists=m.RecordKey(kind=kind, key=key_digest(key))))

    @classmethod
    def record_absent(cls, kind: str, key: Key) -> When:
        """A read doesn't show the record."""
        return cls(m.Comparison(record_absent=m.RecordKey(kind=kind, key=key_digest(key))))

    @classmethod
    def record_version(
        cls, kind: str, key: Key, version: int, *, created: int | None = None
    ) -> When:
        """A read shows the record at this version; with `created` the one created there."""
        record = m.RecordAtVersion(
            kind=kind, key=key_digest(key), version=version, created_position=created
        )
        return cls(m.Comparison(record_version=record))

    @classmethod
    def family_alive(cls, family: bytes | str) -> When:
        """The family is neither revoked, nor suspended, nor expired."""
        return cls(m.Comparison(family_alive=family_id(family)))

    @classmethod
    def held(cls, lease: Lease) -> When:
        """This very grant of the lock is still held: a previous holder changes nothing."""
        return cls(m.Comparison(lock_held=m.HeldLock(lock=lease.lock, fence=lease.fence)))


@dataclass(frozen=True, slots=True)
class Transacted:
    """All operations of a branch took effect. It is true even if a condition was `unmet`."""

    position: int
    answers: tuple[Any, ...]
    """What each of them answered, in order. None is a refusal."""
    unmet: int | None
    """The first condition that did not hold, so that `otherwise` was done."""


@dataclass(slots=True)
class _Question:
    """A step's request. Awaiting it returns the answer that the transaction gives it."""

    operation: Operation[Any, Any]
    message: Message

    def __await__(self) -> Generator[_Question, Any, Any]:
        return (yield self)


class Steps(Families, Sessions, Records, Revocations):
    """The operations of a tenant, to be done together: see `Tenant.transact`."""

    def __init__(self, name: str, is_strict: bool = False) -> None:
        self.name = name
        self._is_strict = is_strict

    async def _ask(
        self,
        operation: Operation[Q, R],
        message: Q,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
        began: float | None = None,
    ) -> R:
        if timeout is not None or request_id is not None:
            error = invalid("step", "takes no timeout or request_id: leave them out")
            self._raise_if_strict(error, "only the transaction's timeout counts")
        answer: R = await _Question(operation, message)
        return answer


class _Branch:
    """The operations of a branch, each waiting for its answer."""

    def __init__(self, field: str, steps: Sequence[Step]) -> None:
        self._steps = list(steps)
        self.operations: list[m.TransactOperation] = []
        for place, step in enumerate(steps):
            # A call of the tenant itself would take effect as soon as it is started.
            owner = getcoroutinelocals(step).get("self")
            if isinstance(owner, Asker) and not isinstance(owner, Steps):
                raise invalid(f"{field}[{place}]", "is a call: make steps with `tenant.step`")
            try:
                question = step.send(None)
            except StopIteration:
                # The step's text is no token. An unknown token stops only a branch that runs.
                self._steps[place] = Steps("").touch(OpaqueToken())
                question = self._steps[place].send(None)
            name = question.operation.name if isinstance(question, _Question) else "this"
            if name not in _PARTS:
                raise invalid(f"{field}[{place}]", f"{name} can't be part of a transaction")
            self.operations.append(m.TransactOperation(**{name: question.message}))

    def finish(self, place: int, answer: m.TransactAnswer) -> Any:
        """What a step makes of its answer."""
        if place >= len(self._steps):
            raise ProtocolError("there are more answers than operations")
        name = next(it for it in _PARTS if getattr(self.operations[place], it) is not None)
        response = getattr(answer, name)
        if response is None:
            raise ProtocolError("an answer is of another kind than its operation")
        try:
            self._steps[place].send(response)
        except StopIteration as done:
            return done.value
        raise ProtocolError("an operation of a transaction asked twice")


async def transact(
    tenant: Tenant,
    then: Sequence[Step],
    when: Sequence[When],
    otherwise: Sequence[Step],
    timeout: Seconds | None,
) -> Transacted | Stopped | Refusal:
    """See `Tenant.transact`."""
    otherwise = listed(otherwise, "otherwise")  # A generator can be read only once.
    try:
        branches = _Branch("then", then), _Branch("otherwise", otherwise)
        request = m.TransactRequest(
            compare=[it._message for it in listed(when, "when")],
            then=branches[0].operations,
            otherwise=branches[1].operations,
        )
        answer = await tenant._ask(m.TRANSACT, request, timeout)
        branch = branches[answer.unmet is not None]
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        if answer.stopped is not None:
            place = answer.stopped.operation
            refused = branch.finish(place, answer.stopped.answer or m.TransactAnswer())
            if not isinstance(refused, (Refusal, Superseded)):
                raise ProtocolError("a transaction was stopped by what was not refused")
            return Stopped(answer.position, place, refused, answer.unmet)
        done = given(answer.done, "outcome").answers
        if len(done) != len(branch.operations):
            raise ProtocolError("there are not as many answers as operations")
        answers = tuple(branch.finish(place, it) for place, it in enumerate(done))
        return Transacted(answer.position, answers, answer.unmet)
    finally:
        for step in (*then, *otherwise):
            step.close()
